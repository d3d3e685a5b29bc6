// Everything that sends a command: try a write, break a link, change the members. Each part tells the server's answer.
import { $, call, count, el, emit, fillTable, keepNodes, keepRows, latest, median, ms, nodeLabel, nodeName, on, percent,
  pickedQuorum, say, set, urlOf } from "./page.js";

// ---- Try it
const form = $("command");
function request() {
  const { op, key, value, ...options } = Object.fromEntries(new FormData(form));
  const given = Object.entries(options).map(([name, text]) => [name, text.trim()]).filter(([, text]) => text);
  if (op === "read") return { op, method: "GET", path: `/read?${new URLSearchParams([["key", key], ...given])}` };
  if (op === "write") given.push(["trace", "true"]);
  let json = value;
  // Valid JSON goes out as it was typed, all digits included; anything else is a text.
  try { JSON.parse(value); } catch { json = JSON.stringify(value); }
  const body = op === "write" ? `{"key":${JSON.stringify(key)},"value":${json}}` : JSON.stringify({ key });
  return { op, method: "POST", path: `/${op}${given.length ? `?${new URLSearchParams(given)}` : ""}`, body };
}
function showRequest() {
  for (const part of form.querySelectorAll("[data-for]")) {
    part.hidden = part.disabled = !part.dataset.for.includes(form.op.value);
  }
  const { op, path, body } = request(), quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  say($("curl"), `curl ${body ? `--json ${quote(body)} ` : ""}${quote(urlOf(path))}`);
  say($("send"), { write: "Write", read: "Read", delete: "Delete" }[op]);
}
showRequest();
form.oninput = showRequest;
$("copy").onclick = async () => {
  getSelection().selectAllChildren($("curl")); // the clipboard is closed to a page that came over plain HTTP
  await navigator.clipboard?.writeText($("curl").textContent).then(() => say($("copy"), "Copied"), () => {});
  setTimeout(() => say($("copy"), "Copy"), 1500);
};

/** An error promises that nothing was stored, unless it is a time-out, a 500, or a 5xx of a proxy, which names no node. */
const isRejected = (status, json) => (json.node_id ? ![500, 504].includes(status) : status >= 400 && status < 499 && status !== 408);
const outcomeOf = (status, json) => (status === 200 && json.node_id ? "stored" : isRejected(status, json) ? "nowhere" : "unknown");
function describe(op, status, json) {
  if (status !== 200 || !json.node_id) return json.message + (status === 0 && op !== "read" ? " Read the key to find out." : "");
  if (op === "read") return `${json.node_id} answered version ${count(json.version)} of this key.`;
  const after = json.latency_ms === undefined ? "" : ` after ${ms(json.latency_ms)}. They acknowledged in this order:`;
  return `Version ${count(json.version)} is on the leader and on ${json.acks} followers${after || "."}`;
}
form.onsubmit = async (event) => {
  event.preventDefault();
  const { op, method, path, body } = request();
  $("send").disabled = true;
  const { status, json, text } = await call(method, path, body), outcome = op === "read" ? null : outcomeOf(status, json);
  $("send").disabled = false;
  if (outcome) emit("sent", json.version); // it is replayed as soon as its row comes
  $("outcome").querySelectorAll("[data-outcome]").forEach((item) =>
    set(item, { "aria-current": item.dataset.outcome === outcome && "true" }));
  say($("answer-sentence"), describe(op, status, json), json.version);
  const namesLeader = status === 421 && /^https?:/.test(json.leader);
  if (namesLeader) $("answer-sentence").append(" ", el("a", { href: json.leader }, "Open the leader's page"));
  const acknowledgement = (ack) => el("li", {}, nodeLabel(ack.node_id), say(el("span"), ` ${ms(ack.ms)}`, ack.ms));
  $("acks").replaceChildren(...(json.acknowledged_by ?? []).map(acknowledgement));
  say($("answer"), text).hidden = false;
};

// ---- Race: a write, and a read at a follower some time after its answer, a hundred times
const RUNS = 100, followersOf = ({ nodes }) => nodes.filter(({ role }) => role === "follower");
let race = 0;
$("race").elements.after.append(...[0, 1, 2, 5, 10, 20, 50].map((t) => el("option", { value: t }, `${t} ms`)));
on("status", (status) => keepRows($("race").follower, ["", ...followersOf(status).map(nodeName)], String,
  (name) => el("option", { value: name }, name || "any follower"), () => {}));
$("race").onsubmit = async (event) => {
  event.preventDefault();
  const own = ++race, { after, follower } = Object.fromEntries(new FormData(event.target)), quorum = pickedQuorum();
  const names = followersOf(latest.status).filter(({ state }) => state === "up").map(nodeName), reads = [];
  let predicted = null;
  say($("race-count"), "…");
  while (reads.length < RUNS) {
    const body = { follower: follower || names[Math.floor(Math.random() * names.length)], after: `${after}ms`, quorum };
    const { status, json } = await call("POST", "/predict/probe", JSON.stringify(body));
    if (own !== race) return; // another race has begun
    const isRead = status === 200 && json.stale !== null;
    say($("race-answer"), isRead ? "" : json.message ?? `${body.follower} did not answer.`);
    if (!isRead) return;
    reads.push(json);
    // Reads are a little later than planned, and the prediction is for when they really were.
    if ([1, RUNS].includes(reads.length)) predicted = await predictRace(reads, quorum, follower);
    showRace(reads, predicted);
  }
};
async function predictRace(reads, quorum, follower) {
  const instant = reads.reduce((sum, { sent_ms, seen_ms }) => sum + (sent_ms + seen_ms) / 2, 0) / reads.length;
  const query = new URLSearchParams({ t_ms: instant.toFixed(3), ...(follower && { follower }) });
  const { json } = await call("GET", `/predict?${query}`);
  return json.quorums?.find((each) => each.quorum === quorum)?.stale[0];
}
/** Both bars grow towards each other: what is measured ends where the ring of the prediction should be. */
function showRace(reads, predicted) {
  const stale = reads.filter((read) => read.stale).length, fresh = reads.length - stale;
  const [, saw, missed, band, ring] = $("race-track").children, at = (share) => `${share * 100}%`;
  $("race-result").hidden = false;
  say($("race-count"), `${stale} of ${reads.length}`, stale);
  set(missed, { width: `${stale}%` });
  set(saw, { x: `${RUNS - fresh}%`, width: `${fresh}%` });
  if (!predicted) return say($("race-sentence"), "reads missed the write. There are too few writes for a prediction.");
  const { t_ms, p, low, high } = predicted;
  set(band, { x1: at(low), x2: at(high) });
  set(ring, { cx: at(p) });
  say($("race-sentence"), `reads missed the write. Predicted, ${ms(t_ms)} after the answer: ${percent(p)} `
    + `(${percent(low)} to ${percent(high)}).`, p);
}

// ---- Break it: first the prediction for a setting, then what the recorded writes say once it is applied
const NO_FAULT = { low: "", high: "", loss: "", cut: "none" };
/** 5 to 9 ms, or as much more as this cluster is slower. */
const factor = () => Math.max(1, Math.round((latest.predict?.quorums.at(-1)?.p50_ms?.value ?? 0) / 5));
const slow = () => ({ low: String(5 * factor()), high: String(9 * factor()) });
const PRESETS = {
  slow: (i) => i === 0 && slow(),
  all: slow,
  minority: (i, n) => i < Math.floor(n / 2) && { cut: "both" },
  mute: (i) => i === 0 && { cut: "from" },
};
/** What is in force, as the fields show it; and the last prediction with what was measured after it was applied. */
const inForce = new Map();
let trial = null, isWaiting = false, usualDelay = "0ms";
const rows = () => [...$("fault-links").tBodies[0].rows], fields = (row) => [...row.querySelectorAll("[data-name]")];
const readFault = (row) => Object.fromEntries(fields(row).map((field) => [field.dataset.name, field.value.trim()]));
const writeFault = (row, fault) => fields(row).forEach((field) => { field.value = fault[field.dataset.name]; });

on("status", ({ nodes }) => keepNodes("fault-links", nodes.filter(({ role }) => role !== "leader"), () => {}));
$("presets").onclick = ({ target: { value } }) => {
  if (!value) return;
  rows().forEach((row, i, { length }) => writeFault(row, { ...NO_FAULT, ...PRESETS[value](i, length) }));
  predictFaults();
};

/** Learns what is in force. Says why, where this page can only predict. */
async function askFaults() {
  const { status, json } = await call("GET", "/faults"), { mode, nodes } = latest.status;
  const isLeader = nodes.some(({ node_id, role }) => role === "leader" && node_id === json.node_id);
  const canApply = status === 200 && isLeader, text = (value) => String(value ?? "");
  for (const { node_id, delay_min_ms, delay_max_ms, loss, cut } of canApply ? json.faults : []) {
    const percentage = loss ? Number((loss * 100).toPrecision(4)) : "";
    inForce.set(node_id, { low: text(delay_min_ms), high: text(delay_max_ms), loss: text(percentage), cut });
  }
  $("apply").disabled = $("heal").disabled = !canApply;
  say($("fault-note"), canApply ? "" : isLeader ? "To apply a change, start the cluster with ALLOW_FAULTS=1."
    : "Changes are applied on the leader's page.");
  if (canApply && mode === "quorum") {
    const { min_delay, max_delay } = (await call("GET", "/config")).json;
    if (max_delay) usualDelay = `${min_delay}..${max_delay}`;
  }
  return canApply;
}
const showFaults = async () =>
  await askFaults() && rows().forEach((row) => writeFault(row, inForce.get(row.dataset.key) ?? NO_FAULT));
new IntersectionObserver(([{ isIntersecting }], observer) => { // not before: without ALLOW_FAULTS the answer is an error
  if (!isIntersecting || !latest.status) return;
  observer.disconnect();
  showFaults();
}).observe($("faults"));

async function predictFaults() {
  const query = new URLSearchParams([["r", 1], ["t_ms", 0]]);
  for (const row of rows()) {
    const { low, high, cut } = readFault(row), id = row.dataset.key;
    if (cut !== "none") query.append("if", `${id}:down`);
    else if (Number(high) > 0) query.append("if", `${id}:delay=${low || 0}ms..${high}ms`);
    else if (Number(inForce.get(id)?.high) > 0) query.append("if", `${id}:delay=${usualDelay}`);
  }
  const before = latest.predict, { status, json } = await call("GET", `/predict?${query}`);
  const hasPrediction = status === 200 && json.quorums.length > 0 && before?.quorums.length > 0;
  trial = hasPrediction ? { before, predicted: json, measured: [], since: Infinity } : null;
  isWaiting = status === 200 && !hasPrediction; // for more writes
  if (trial) showTrial();
  else say($("fault-sentence"), json.message ?? "There is no prediction for this setting.");
}
function showTrial() {
  const { predicted, before, measured, since } = trial, running = latest.status.write_quorum;
  const find = ({ quorums }, quorum) => quorums.find((each) => each.quorum === quorum), here = find(predicted, running);
  const isLate = ({ not_in_time }) => not_in_time.value > 0.5;
  const predictedMedian = (each) => (isLate(each) ? "no answer" : [ms(each.p50_ms?.value), each.p50_ms?.value]);
  const measuredMedian = (quorum) => {
    const middle = median(measured.map((acks) => acks[quorum - 1]));
    return middle === undefined ? "–" : middle === Infinity ? "no answer" : [ms(middle / 1000), middle / 1000];
  };
  const cost = isLate(here) ? "most writes would not be answered in time"
    : `half of all writes would take at most ${ms(here.p50_ms?.value)}`;
  const benefit = isLate(here) || !here.stale.length ? ""
    : `, and ${percent(1 - here.stale[0].p)} of reads would be fresh right after`;
  say($("fault-sentence"), since < Infinity ? `Applied. ${measured.length} writes were measured since then.`
    : `Prediction: with quorum ${running}, ${cost}${benefit}. Loss is not predicted.`);
  fillTable($("fault-table"), ["Quorum", "Median before", "predicted", "measured after"], () =>
    predicted.quorums.map((each) => [
      String(each.quorum), predictedMedian(find(before, each.quorum)), predictedMedian(each), measuredMedian(each.quorum)]));
}
on("flight", ({ version, followers }) => {
  if (!trial || version <= trial.since) return;
  trial.measured.push(followers.map(({ ack_us }) => ack_us ?? Infinity).sort((a, b) => a - b));
  showTrial();
});

on("predict", () => isWaiting && predictFaults());
$("fault-form").onchange = predictFaults;
$("fault-form").onsubmit = async (event) => {
  event.preventDefault();
  if (!trial || trial.since < Infinity) await predictFaults();
  if (!(await askFaults())) return;
  for (const row of rows()) {
    const id = row.dataset.key, path = `/faults/${encodeURIComponent(id)}`;
    const wanted = readFault(row), { low, high, loss, cut } = wanted;
    if (JSON.stringify(wanted) === JSON.stringify(inForce.get(id))) continue;
    const delay = Number(high) > 0 ? { delay_min: `${low || 0}ms`, delay_max: `${high}ms` } : {};
    // What the body leaves out is as without a fault.
    const { status, json } = await call("PUT", path, JSON.stringify({ ...delay, loss: Number(loss) / 100, cut }));
    if (status !== 200) return say($("fault-sentence"), json.message);
  }
  const [{ json: { version } }] = await Promise.all([call("GET", "/api/status"), showFaults()]);
  if (!trial || !version) return;
  Object.assign(trial, { since: version, measured: [] });
  showTrial();
};
$("heal").onclick = () => {
  rows().forEach((row) => writeFault(row, NO_FAULT));
  trial = null; // What was predicted last is not what is applied now.
  $("fault-form").requestSubmit();
};

// ---- Members, in raft mode
async function changeMembers(done, method, path, body) {
  const { status, json } = await call(method, path, body && JSON.stringify(body));
  say($("member-answer"), status === 200 ? done : json.message);
}
function prepareMember({ lastElementChild: { children: [lead, remove] } }, name) {
  const path = `/cluster/members/${encodeURIComponent(name)}`;
  lead.onclick = () => changeMembers(`${name} was asked to lead.`, "POST", "/cluster/leader", { to: name });
  remove.onclick = () => confirm(`Remove ${name} from the cluster?`) && changeMembers(`${name} was removed.`, "DELETE", path);
}
/** What each member says of itself, by name. This page may not ask the others, so its node does. */
const members = new Map();
on("status", async ({ mode, nodes }) => {
  if (mode !== "raft") return;
  keepNodes("member-list", nodes, (row, node) => {
    const [, role, vote, match, commit, applied, sync, change] = row.children, own = members.get(nodeName(node)) ?? {};
    const candidate = [...members.values()].find(({ storage_id }) => storage_id === own.voted_for);
    say(role, node.role);
    say(vote, candidate?.node_id ?? "–");
    say(match, count(node.match_index), node.match_index);
    say(commit, count(own.commit_index), own.commit_index);
    say(applied, count(own.last_applied), own.last_applied);
    say(sync, ms(own.commit_p99_us / 1000), own.commit_p99_us);
    change.firstChild.disabled = node.role !== "follower";
  }, prepareMember);
  for (const name of nodes.map(nodeName)) {
    const { status, json } = await call("GET", `/api/status/${encodeURIComponent(name)}`);
    members.set(name, status === 200 ? json : {});
  }
});
$("add-member").onsubmit = (event) => {
  event.preventDefault();
  changeMembers(`${event.target.url.value} was added.`, "POST", "/cluster/members", { url: event.target.url.value });
};
