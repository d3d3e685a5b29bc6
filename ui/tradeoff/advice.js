// "Which quorum do you need?": the reader's answers, and the leader's advice on them, which is emitted as `advice`.
import { atLeader, get } from "../core/api.js";
import { emit, isShown, latest, on } from "../core/bus.js";
import { $, say } from "../core/dom.js";
import { followerNodes } from "../core/nodes.js";
import { counted } from "../core/numbers.js";
import { poll } from "../core/poll.js";

/** @typedef {{survive?: number, tolerate?: number, p99_ms?: number, max_stale?: number, t_ms?: number}} Needs */

const form = $("slo");

/**
 * The fields that are filled in, as `/predict/recommend` takes them.
 * @type {() => Needs}
 */
function readNeeds() {
  const given = [...new FormData(form)].filter(([, text]) => text.trim());
  const number = (name, text) => Number(text.replace(",", ".")) / (name === "max_stale" ? 100 : 1);
  return Object.fromEntries(given.map(([name, text]) => [name, number(name, text)]));
}

/** @type {(needs: Needs) => string} */
function obstacle({ survive, tolerate, p99_ms = 1, max_stale = 1, t_ms = 0 }) {
  if (latest.status.role !== "leader") return "The advice comes from the leader, and there is no contact with one.";
  if (![survive, tolerate].every((failures) => Number.isSafeInteger(failures) && failures >= 0)) {
    return "Answer both questions with a whole number.";
  }
  const areValid = t_ms >= 0 && max_stale >= 0 && max_stale <= 1 && p99_ms > 0;
  return areValid ? "" : "The limits must be times in milliseconds, and a percentage from 0 to 100.";
}

/** @type {(advice: {quorum: ?number, why: string, write_quorum: number, eligible: number[]}) => string} */
function describe({ quorum, why, write_quorum, eligible }) {
  if (quorum === null) return why;
  const up = followerNodes().filter(({ state }) => state === "up").length;
  const verdict = eligible.includes(write_quorum) ? "also withstands" : "does not withstand";
  const running = quorum === write_quorum ? "it" : `${write_quorum}, which ${verdict} these failures`;
  const outage = up < quorum ? ` With ${counted(up, "follower")} up, quorum ${quorum} cannot be reached now.` : "";
  return `${why} The cluster runs with ${running}.${outage}`;
}

/** @type {() => Promise<void>} */
async function ask() {
  if (!isShown("tradeoff") || !latest.status) return;
  const needs = readNeeds();
  const message = obstacle(needs);
  const path = atLeader(`/predict/recommend?${new URLSearchParams(needs)}`);
  const { json } = message ? { json: { message } } : await get(path);
  if (JSON.stringify(needs) !== JSON.stringify(readNeeds())) return;
  say($("advice"), json.eligible ? describe(json) : json.message, json.quorum);
  if (json.eligible) emit("advice", { ...json, needs });
}

const refresh = poll(ask, () => 3000);
form.onsubmit = (event) => event.preventDefault();
form.oninput = refresh;
on("view", refresh);
on("prediction", ({ predict, isOutage }) => predict && !isOutage && $("plane").matches(".empty") && refresh());
// The first answers are what a majority withstands. From then on, only the reader changes the form.
on("status", ({ role, mode }) => {
  if (role !== "leader" || form.survive.defaultValue) return;
  const half = followerNodes().length / 2;
  form.survive.defaultValue = mode === "raft" ? Math.floor(half) : Math.ceil(half);
  form.tolerate.defaultValue = Math.floor(half);
  refresh();
});
