// "Try it": one write, read or delete, as a form and as a curl command, and its outcome.
import { atLeader, call, outcomeOf, urlOf } from "../core/api.js";
import { emit, on } from "../core/bus.js";
import { $, copyOnClick, el, say, set } from "../core/dom.js";
import { nodeLabel } from "../core/nodes.js";
import { count, counted, ms } from "../core/numbers.js";
import { hasLogin } from "../core/token.js";
import { confirmTaking, findLock } from "../keys/lock.js";

const form = $("command");

/**
 * Valid JSON goes out as it was typed, with all its digits; anything else is a string.
 * @type {(text: string) => string}
 */
function asJson(text) {
  try {
    JSON.parse(text);
    return text;
  } catch {
    return JSON.stringify(text);
  }
}

/**
 * A read goes to the serving node, and a change to the leader.
 * @type {() => {op: string, method: string, path: string, body?: string}}
 */
function request() {
  const { op, key, value, ...options } = Object.fromEntries(new FormData(form));
  const given = Object.entries(options).flatMap(([name, text]) => (text.trim() ? [[name, text.trim()]] : []));
  if (op === "read") return { op, method: "GET", path: `/read?${new URLSearchParams([["key", key], ...given])}` };
  given.push(["trace", "true"]);
  const body = op === "write" ? `{"key":${JSON.stringify(key)},"value":${asJson(value)}}` : JSON.stringify({ key });
  return { op, method: "POST", path: atLeader(`/${op}${given.length ? `?${new URLSearchParams(given)}` : ""}`), body };
}

/** @type {() => void} */
function showRequest() {
  for (const part of form.querySelectorAll("[data-for]")) {
    const isUnused = !part.dataset.for.includes(form.op.value);
    Object.assign(part, { hidden: isUnused, disabled: isUnused });
  }
  const { op, path, body } = request();
  const quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const curl = hasLogin() ? 'curl --oauth2-bearer "$QUORATE_TOKEN"' : "curl";
  say($("curl"), `${curl} ${body ? `--json ${quote(body)} ` : ""}${quote(urlOf(path))}`);
  say($("send"), { write: "Write", read: "Read", delete: "Delete" }[op]);
}

/**
 * The fsyncs that a traced `disk` write has waited for, in their order.
 * @type {(json: Record<string, any>) => Array<{node_id: string, ms: number}>}
 */
const syncsOf = ({ acknowledged_by = [], acks }) =>
  acknowledged_by
    .flatMap(({ node_id, synced_ms }) => (synced_ms === undefined ? [] : [{ node_id, ms: synced_ms }]))
    .sort((a, b) => a.ms - b.ms)
    .slice(0, acks);

/** @type {(op: string, reply: import("../core/api.js").Reply) => string} */
function describe(op, { status, json }) {
  if (status === 0 && op !== "read") return `${json.message} If a linearizable read shows the change, it is stored.`;
  if (status !== 200 || !json.node_id) return json.message;
  if (op === "read") return `${json.node_id} returned version ${count(json.version)} of this key.`;
  const verb = syncsOf(json).length ? "had it on disk" : "acknowledged";
  const order = json.acks > 1 ? ` They ${verb} in this order:` : "";
  const after = json.latency_ms === undefined ? "." : ` after ${ms(json.latency_ms)}.${order}`;
  return `Version ${count(json.version)} is on the leader and on ${counted(json.acks, "follower")}${after}`;
}

form.onsubmit = async (event) => {
  event.preventDefault();
  if ($("send").ariaDisabled) return;
  const { op, method, path, body } = request();
  set($("send"), { "aria-disabled": "true" }); // `disabled` would take the focus away
  const key = form.key.value;
  const lock = op !== "read" && (await findLock(key));
  const isWanted = !lock || confirmTaking(op === "write" ? "Overwrite" : "Delete", key, lock);
  const reply = isWanted && (await call(method, path, body));
  set($("send"), { "aria-disabled": null });
  if (!reply) return;
  const outcome = op === "read" ? null : outcomeOf(reply);
  // The `version` of a rejection is that of another write.
  if (outcome) emit("sent", outcome === "nowhere" ? undefined : reply.json.version);
  for (const item of $("outcome").querySelectorAll("[data-outcome]")) {
    set(item, { "aria-current": item.dataset.outcome === outcome && "true" });
  }
  say($("answer-sentence"), describe(op, reply), reply.json.version);
  const acknowledgement = (ack) => el("li", {}, nodeLabel(ack.node_id), say(el("span"), ` ${ms(ack.ms)}`, ack.ms));
  const syncs = syncsOf(reply.json);
  $("acks").replaceChildren(...(syncs.length ? syncs : (reply.json.acknowledged_by ?? [])).map(acknowledgement));
  say($("answer"), reply.text).hidden = false;
};

copyOnClick($("copy"), $("curl"));

form.oninput = showRequest;
on("status", showRequest);
showRequest();
