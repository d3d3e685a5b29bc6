// "Break a link": first the prediction for faults on the leader's links, then what recorded writes say once they apply.
import { atLeader, call, get } from "../core/api.js";
import { isShown, latest, on } from "../core/bus.js";
import { $, fillTable, say } from "../core/dom.js";
import { keepNodes, leaderNode, nodeName } from "../core/nodes.js";
import { counted, median, ms, percent } from "../core/numbers.js";
import { askFaults, faults } from "../core/survey.js";
import { areFaultsOff } from "./faults.js";

/** @typedef {{low: string, high: string, loss: string, cut: string}} Fields */

const NO_FAULT = { low: "", high: "", loss: "", cut: "none" };
const MEASURED_MAX = 2000;
const form = $("fault-form");
/** The last prediction, and what was measured after it was applied. */
let trial = null;
/** For more writes. */
let isWaiting = false;
let shownFaults = "";

/**
 * 5 to 9 ms, or as much more as this cluster is slower.
 * @type {() => Partial<Fields>}
 */
function slow() {
  const factor = Math.max(1, Math.round((latest.predict?.quorums.at(-1)?.p50_ms?.value ?? 0) / 5));
  return { low: String(5 * factor), high: String(9 * factor) };
}

/** @type {Record<string, (nth: number, links: number) => Partial<Fields> | false>} */
const PRESETS = {
  slow: (nth) => nth === 0 && slow(),
  all: slow,
  minority: (nth, links) => nth < Math.floor(links / 2) && { cut: "both" },
  mute: (nth) => nth === 0 && { cut: "from" },
};

/** @type {() => HTMLTableRowElement[]} */
const rows = () => [...$("fault-links").tBodies[0].rows];
/** @type {(row: Element) => HTMLInputElement[]} */
const inputs = (row) => [...row.querySelectorAll("[data-name]")];
/** @type {(row: Element) => Fields} */
const readRow = (row) =>
  Object.fromEntries(inputs(row).map(({ dataset, value }) => [dataset.name, value.trim().replace(",", ".")]));

/** @type {(row: Element, fields: Fields) => void} */
function writeRow(row, fields) {
  for (const input of inputs(row)) input.value = fields[input.dataset.name];
}

/** @type {(name: string) => Fields} */
function inForce(name) {
  const fault = leaderNode() && faults.get(nodeName(leaderNode()))?.find(({ node_id }) => node_id === name);
  if (!fault) return NO_FAULT;
  const loss = fault.loss ? String(Number((fault.loss * 100).toPrecision(4))) : "";
  return { low: String(fault.delay_min_ms ?? ""), high: String(fault.delay_max_ms ?? ""), loss, cut: fault.cut };
}

/** @type {() => void} */
function showInForce() {
  shownFaults = JSON.stringify(rows().map(({ dataset }) => [dataset.key, inForce(dataset.key)]));
  for (const row of rows()) writeRow(row, inForce(row.dataset.key));
}

/** @type {() => void} */
function showLinks() {
  if (!latest.status) return;
  const followers = leaderNode() ? latest.status.nodes.filter(({ role }) => role !== "leader") : [];
  keepNodes("fault-links", followers);
  // What the reader has typed stays until the faults in force change.
  if (shownFaults !== JSON.stringify(followers.map(nodeName).map((name) => [name, inForce(name)]))) showInForce();
  $("apply").disabled = areFaultsOff() || !leaderNode();
  say($("fault-note"), areFaultsOff() ? "Faults need ALLOW_FAULTS=1." : leaderNode() ? "" : "There is no leader.");
}

/**
 * Says so if a field is no number.
 * @type {() => boolean}
 */
function checkRows() {
  const isWrong = ({ low, high, loss }) => [low, high, loss].some((text) => !(Number(text) >= 0));
  const wrong = rows().find((row) => isWrong(readRow(row)));
  if (wrong) say($("fault-sentence"), `The delay and the loss of ${wrong.dataset.key} must be numbers.`);
  return !wrong;
}

/** @type {(text: string) => void} */
function endTrial(text) {
  trial = null;
  say($("fault-sentence"), text);
  $("fault-table").replaceChildren();
}

/** @type {() => Promise<void>} */
async function predict() {
  [trial, isWaiting] = [null, false];
  if (!checkRows()) return;
  const wanted = rows().map((row) => [row.dataset.key, readRow(row)]);
  const config = latest.status.mode === "quorum" ? (await get(atLeader("/config"))).json : {};
  const usual = config.max_delay ? `${config.min_delay}..${config.max_delay}` : "0ms";
  const query = new URLSearchParams({ r: 1, t_ms: 0 });
  for (const [name, { low, high, cut }] of wanted) {
    if (cut !== "none") query.append("if", `${name}:down`);
    else if (Number(high || low) > 0) query.append("if", `${name}:delay=${low || 0}ms..${high || low}ms`);
    else if (Number(inForce(name).high) > 0) query.append("if", `${name}:delay=${usual}`);
  }
  const before = latest.predict;
  const { status, json } = await get(atLeader(`/predict?${query}`));
  if (status === 200 && json.quorums.length && before?.quorums.length === json.quorums.length) {
    trial = { before, predicted: json, measured: [], since: Infinity };
    return showTrial();
  }
  isWaiting = status === 200;
  endTrial(isWaiting ? "A prediction needs more recorded writes: switch the load on." : json.message);
}

/** @type {() => void} */
function showTrial() {
  const { predicted, before, measured, since } = trial;
  const running = predicted.write_quorum;
  const here = predicted.quorums[running - 1];
  const isLate = ({ not_in_time }) => not_in_time.value > 0.5;
  const predictedMedian = (each) => (isLate(each) ? "timeout" : [ms(each.p50_ms?.value), each.p50_ms?.value]);
  const measuredMedian = (quorum) => {
    const middle = median(measured.map((acks) => acks[quorum - 1]));
    return middle === undefined ? "–" : middle === Infinity ? "timeout" : [ms(middle / 1000), middle / 1000];
  };
  const cost = isLate(here)
    ? "most writes would time out"
    : `the median at the leader would be ${ms(here.p50_ms?.value)}`;
  const [stale] = isLate(here) ? [] : here.stale;
  const benefit = stale ? `, and ${percent(1 - stale.p)} of all followers would show a write at its response` : "";
  const prediction = `Prediction: with quorum ${running}, ${cost}${benefit}. Loss is not predicted.`;
  const progress = `Applied. ${counted(measured.length, "write was", "writes were")} measured since then.`;
  say($("fault-sentence"), since < Infinity ? progress : prediction);
  const row = (each, i) => [
    String(each.quorum),
    predictedMedian(before.quorums[i]),
    predictedMedian(each),
    measuredMedian(each.quorum),
  ];
  fillTable($("fault-table"), ["Quorum", "Median before", "predicted", "measured after"], () =>
    predicted.quorums.map(row),
  );
}

form.onsubmit = async (event) => {
  event.preventDefault();
  if (!checkRows()) return;
  const wanted = rows().map((row) => [row.dataset.key, readRow(row)]);
  if (!trial || trial.since < Infinity) await predict();
  isWaiting = false;
  for (const [name, fields] of wanted) {
    if (JSON.stringify(fields) === JSON.stringify(inForce(name))) continue;
    const { low, high, loss, cut } = fields;
    const delay = Number(high || low) > 0 ? { delay_min: `${low || 0}ms`, delay_max: `${high || low}ms` } : {};
    const body = { ...delay, loss: Number(loss) / 100, cut };
    const { status, json } = await call("PUT", atLeader(`/faults/${encodeURIComponent(name)}`), body);
    if (status !== 200) return endTrial(json.message);
  }
  const [{ json }] = await Promise.all([get(atLeader("/api/status")), leaderNode() && askFaults(leaderNode())]);
  if (!trial || json.version === undefined) return endTrial("Applied.");
  Object.assign(trial, { since: json.version, measured: [] });
  showTrial();
};
form.onchange = predict;
$("presets").onclick = ({ target: { value } }) => {
  if (!value) return;
  for (const [nth, row] of rows().entries()) writeRow(row, { ...NO_FAULT, ...PRESETS[value](nth, rows().length) });
  predict();
};
$("heal").addEventListener("click", () => {
  isWaiting = false;
  showInForce();
  endTrial("Change a link to see what it would do.");
});

on("status", showLinks);
on("faults", showLinks);
on("predict", ({ quorums }) => isWaiting && quorums.length && isShown("cluster") && predict());
on("flight", ({ version, commit_us, mode, followers }) => {
  if (!trial || version <= trial.since || trial.measured.length >= MEASURED_MAX) return;
  // In raft mode a response also waits for the commit.
  const commit = mode === "raft" ? (commit_us ?? Infinity) : 0;
  trial.measured.push(followers.map(({ ack_us }) => Math.max(commit, ack_us ?? Infinity)).sort((a, b) => a - b));
  showTrial();
});
