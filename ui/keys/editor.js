// Creates, edits and deletes one key. Every change is a compare-and-swap on the version that the form was filled from.
import { atLeader, call, get, outcomeOf } from "../core/api.js";
import { isShown, latest, on } from "../core/bus.js";
import { $, el, say, set } from "../core/dom.js";
import { count, counted, duration, exactDuration } from "../core/numbers.js";
import { poll } from "../core/poll.js";
import { beforeLeaving, replaceParameters } from "../shell/views.js";
import { refreshList } from "./list.js";
import { confirmTaking, describeLock, describeQueue, lockOf } from "./lock.js";
import { bytesOf, findLeases, readCopy, rewrap } from "./store.js";

/** @typedef {import("./store.js").Copy & {lease?: string, lock?: import("./lock.js").Lock}} Held */

const form = $("editor");
/** The open key, or "" for a new one. An <input> cannot hold every key: it drops line breaks. */
let key = null;
/** @type {Held | null} What the form was filled from. */
let base = null;
/** @type {Held | null} What the store has now. */
let current = null;
let isEdited = false;
/** A new key's format follows its text, as with `quorate put`, until the reader chooses one. */
let isFormatGuessed = false;
/** @type {string | null} The envelope whose text is in the form. */
let envelope = null;
/** The value that the form was filled with. Until that is edited, its JSON is saved byte for byte. */
let filled = { json: "", format: "", text: "" };
/** Counts the reader's actions: a read that began before one is out of date. */
let actions = 0;

/** @type {(text: string, isError?: boolean) => void} */
function tell(text, isError = false) {
  set(say($("editor-result"), text), { class: isError ? "bad" : null });
}

/** @type {(held: Held | null) => string} */
const ttlLeft = (held) => (held?.expiresAt ? `${Math.max(1, Math.ceil((held.expiresAt - Date.now()) / 1000))}s` : "");

/** @type {(text: string) => boolean} */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** @type {(held: Held | null) => void} */
function fill(held) {
  [base, isEdited] = [held, false];
  isFormatGuessed = held?.value === undefined;
  const json = held?.value ?? '""';
  const text = json.startsWith('"') ? JSON.parse(json) : (held.text ?? null);
  // A <textarea> would turn a carriage return into a line feed.
  const isText = text !== null && !text.includes("\r") && text.isWellFormed();
  envelope = isText && held?.text !== undefined ? json : null;
  form.format.value = isText ? "text" : "json";
  form.value.value = isText ? text : json;
  filled = { json, format: form.format.value, text: form.value.value };
  // A write replaces the TTL and the lease, so they are sent again.
  form.ttl.defaultValue = ttlLeft(held);
  form.ttl.value = form.ttl.defaultValue;
  form.lease.value = held?.lease ?? "";
}

/** @type {() => string} */
function describe() {
  if (!key) return "It is created only if there is no such key.";
  if (!current) return "Reading…";
  if (current.error) return `It cannot be read: ${current.error}`;
  if (!current.version) return base.version ? "It was deleted meanwhile." : "There is no such key.";
  if (current.version !== base.version) return `It was changed to version ${count(current.version)} meanwhile.`;
  const expiry = current.expiresAt ? `, expires in ${duration(current.expiresAt - Date.now())}` : "";
  const leaseEnd = current.leaseEndsAt ? `, which ends in ${duration(current.leaseEndsAt - Date.now())}` : "";
  const lease =
    current.lease === undefined ? ", lease unknown" : current.lease && `, lease ${current.lease}${leaseEnd}`;
  const size = current.size === undefined ? "" : `, ${counted(current.size, "byte")}`;
  const flags = current.flags ? `, flags ${current.flags}` : "";
  const lock = current.lock ? `, ${describeLock(current.lock)}` : "";
  return `Version ${count(current.version)}${size}${flags}${lock}${expiry}${lease}.${describeQueue(current.lock)}`;
}

/** @type {() => void} */
function show() {
  say($("editor-title"), current?.lock ? "Edit a lock" : key ? "Edit a key" : "New key");
  say($("editor-state"), describe(), current?.version);
  const create = key ? "Save if absent" : "Create";
  say($("editor-save"), base?.version ? `Save if at version ${count(base.version)}` : create).disabled = !base;
  $("editor-delete").disabled = !base?.version;
  $("editor-reload").disabled = !key || !isEdited;
  $("editor-download").hidden = current?.size === undefined;
  $("editor-new").disabled = !key;
  form.key.readOnly = Boolean(key);
}

/**
 * The leader's copy, or else the serving node's.
 * @type {(name: string) => Promise<Held>}
 */
async function read(name) {
  let held = await readCopy(atLeader("/read"), name);
  if (held.error) held = await readCopy("/read", name);
  if (!held.version) return { ...held, lease: "" };
  const isKnown = current?.version === held.version && current.lease !== undefined;
  // The serving node lists the leases, and may not have this version yet.
  const isListed = isKnown || (await readCopy("/read", name)).version === held.version;
  const lease = isKnown ? current.lease : isListed ? (await findLeases())(name, held.version) : undefined;
  const left = lease && (await get(`/lease?${new URLSearchParams({ lease })}`, 2000)).json.expires_in_ms;
  const lock = await lockOf(name, held);
  return { ...held, lease, lock, leaseEndsAt: left ? Date.now() + left : undefined };
}

const refresh = poll(
  async () => {
    if (!isShown("keys") || !key || !latest.status) return;
    const before = actions;
    const held = await read(key);
    if (before !== actions) return;
    current = held;
    const isSame = base && held.version === base.version && held.lease === base.lease;
    if (!held.error && !isSame && (!isEdited || !base)) fill(held);
    show();
  },
  () => (key && !current ? 100 : 1000),
);

/** @type {(op: "write" | "delete", options: Record<string, string>, body: string) => Promise<boolean>} */
async function change(op, options, body) {
  tell("");
  const query = new URLSearchParams({ if_version: base.version, ...options });
  const reply = await call("POST", atLeader(`/${op}?${query}`), body);
  const { json } = reply;
  const outcome = outcomeOf(reply);
  actions++;
  if (outcome === "stored") {
    tell(op === "write" ? `Saved as version ${count(json.version)}.` : "Deleted.");
    [base, isEdited] = [{ version: op === "write" ? json.version : 0 }, false];
    current = null;
  } else if (json.error === "version_mismatch") {
    const found = json.version ? `the key is at version ${count(json.version)}` : "the key was deleted";
    tell(`Nothing was stored: ${found}. Your text is kept${key ? "; Reload replaces it" : ""}.`, true);
  } else tell(outcome === "unknown" ? `The outcome is unknown: ${json.message}` : json.message, true);
  show();
  refresh();
  refreshList();
  return outcome === "stored";
}

/**
 * Drops an edit if the reader agrees. Returns whether none is left.
 * @type {() => boolean}
 */
function discardEdit() {
  if (!isEdited) return true;
  if (!confirm(`Discard your unsaved edit of ${key || "the new key"}?`)) return false;

  current = null;
  fill(key ? null : { version: 0 });
  tell("");
  return true;
}

/**
 * Opens a key with an earlier value and TTL in the form. Save stores them only if the key is still at `version`.
 * @type {(name: string, state: import("./store.js").State, version: number) => void}
 */
export function editEarlier(name, state, version) {
  if (!discardEdit()) return;
  replaceParameters({ key: name });

  fill({ ...state, version, lease: "" });
  form.ttl.value = state.ttlMs ? exactDuration(state.ttlMs) : "";
  isEdited = true;

  tell("This is the old value. Nothing is stored until you save it.");
  show();
  form.scrollIntoView({ block: "start" });
  $("editor-save").focus({ preventScroll: true });
}

form.onsubmit = async (event) => {
  event.preventDefault();
  const name = key || form.key.value;
  const encode = (text) => (envelope ? rewrap(envelope, text) : JSON.stringify(text));
  const typed = form.format.value === "text" ? encode(form.value.value) : form.value.value;
  const value = form.format.value === filled.format && form.value.value === filled.text ? filled.json : typed;
  try {
    JSON.parse(value);
  } catch (error) {
    return tell(`The value is not JSON (${error.message}). Correct it, or choose Text.`, true);
  }
  // An edit of an envelope's text keeps its session.
  const keepsLock = envelope && form.format.value === "text";
  if (current?.lock && !keepsLock && !confirmTaking("Overwrite", key, current.lock)) return;
  // The time spent editing does not prolong the key's life.
  if (base.expiresAt && form.ttl.value === form.ttl.defaultValue) {
    form.ttl.defaultValue = ttlLeft(base);
    form.ttl.value = form.ttl.defaultValue;
  }
  const given = ["ttl", "lease"].map((field) => [field, form[field].value.trim()]).filter(([, text]) => text);
  const isStored = await change("write", Object.fromEntries(given), `{"key":${JSON.stringify(name)},"value":${value}}`);
  if (!isStored || key || !isShown("keys")) return;
  key = name;
  replaceParameters({ key });
};
form.oninput = ({ target }) => {
  isEdited = true;
  if (target.name === "value" && isFormatGuessed) form.format.value = isJson(target.value) ? "json" : "text";
  show();
};
// A click on the format that is selected already is a choice too, but causes no `input` event.
form.onclick = ({ target }) => {
  if (target.name === "format") isFormatGuessed = false;
};
$("editor-delete").onclick = () => {
  const isConfirmed = current?.lock ? confirmTaking("Delete", key, current.lock) : confirm(`Delete ${key}?`);
  if (isConfirmed) change("delete", {}, JSON.stringify({ key }));
};
$("editor-download").onclick = () => {
  // Not a link to /kv, which could send neither the token nor `accept`.
  const href = URL.createObjectURL(new Blob([bytesOf(current.value)], { type: "application/octet-stream" }));
  el("a", { href, download: key.split("/").at(-1) || "value" }).click();
  URL.revokeObjectURL(href);
};
$("editor-reload").onclick = () => {
  if (current && !current.error) fill(current);
  tell("");
  show();
};
$("editor-new").onclick = () => {
  replaceParameters({ key: "" });
  form.key.focus();
};

beforeLeaving(({ name, parameters }) => {
  if (name === "keys") return (parameters.key ?? "") === key || discardEdit();

  // The form keeps its edit while another view is shown.
  const question = `Leave your unsaved edit of ${key || "the new key"}? The Back button returns to it.`;
  return !isEdited || !isShown("keys") || confirm(question);
});
// With a revoked token nothing can be saved, and the page must return to the login.
addEventListener("beforeunload", (event) => isEdited && !latest.revoked && event.preventDefault());

on("view", ({ name, parameters }) => {
  if (name !== "keys") return;
  if ((parameters.key ?? "") !== key) {
    [key, current] = [parameters.key ?? "", null];
    actions++;
    fill(key ? null : { version: 0 });
    form.key.value = key;
    tell("");
    // On a narrow screen the editor is below the list.
    if (key && form.getBoundingClientRect().top > innerHeight / 2) form.scrollIntoView({ block: "start" });
  }
  if (!key && !isEdited) form.key.value = parameters.prefix ?? "";
  show();
  refresh();
});
