// "Race": a write, then a read at a follower, a hundred times; compared with the prediction for those very reads.
//
// A read reaches its follower later than planned, by a millisecond on a busy machine, and staleness falls steeply with time.
// So the prediction is for the same quorum, follower and instants, and its band is that of a hundred trials.
import { atLeader, call, get } from "../core/api.js";
import { latest, on, pickedQuorum } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { nodeName } from "../core/nodes.js";
import { binomialQuantile, clamp, median, ms } from "../core/numbers.js";
import { quorumsOf, smallestQuorum } from "./prediction.js";

/** @typedef {{stale: boolean, sent_ms: number, seen_ms: number, expected?: ?number}} Read */
/**
 * Counts of stale reads among RUNS.
 * @typedef {{expected: number, band: number[], clocks: number[], atResponse: number, instant: number}} Expectation
 */

const RUNS = 100;
/** The quantiles that stand for the instants of all reads. `/predict` takes 64 times at once. */
const INSTANTS = 20;
const WAIT_MAX_S = 8;
const form = $("race");
let race = 0;

/** @type {() => import("../core/nodes.js").ClusterNode[]} */
const followers = () => latest.status.nodes.filter(({ role }) => role === "follower");

/** @type {() => number} */
const racedQuorum = () => Math.max(pickedQuorum(), smallestQuorum(latest.status.mode, followers().length));

/** @type {(reads: Read[], quorum: number, follower: string) => Promise<Expectation | null>} */
async function predict(reads, quorum, follower) {
  const quantiles = (instant) => {
    const sorted = reads.map(instant).sort((a, b) => a - b);
    const nth = (i) => sorted[Math.floor(((i + 0.5) * sorted.length) / INSTANTS)];
    return Array.from({ length: INSTANTS }, (_, i) => Number(nth(i).toFixed(3)));
  };
  // The follower was read somewhere between the departure of the read and its return.
  const early = quantiles((read) => read.sent_ms);
  const halfway = quantiles((read) => (read.sent_ms + read.seen_ms) / 2);
  const late = quantiles((read) => read.seen_ms);
  const times = [...new Set([0, ...early, ...halfway, ...late])].sort((a, b) => a - b);
  const query = new URLSearchParams({ t_ms: times, ...(follower && { follower }) });
  const { json } = await get(atLeader(`/predict?${query}`));
  const stale = (follower || !json.quorums ? json.quorums : quorumsOf(json))?.find(
    (each) => each.quorum === quorum,
  )?.stale;
  if (!stale?.length) return null;
  const mean = (instants, name) => instants.reduce((sum, t) => sum + stale[times.indexOf(t)][name], 0) / INSTANTS;
  const counts = (low, high) => [binomialQuantile(RUNS, low, 0.025), binomialQuantile(RUNS, high, 0.975)];
  // A read's own probability is better than the curve's, because it comes from the writes just before it.
  const isEachExpected = reads.every(({ expected }) => Number.isFinite(expected));
  const p = isEachExpected ? reads.reduce((sum, { expected }) => sum + expected, 0) / RUNS : mean(halfway, "p");
  const [low, high] = ["low", "high"].map((end) => clamp(p + mean(halfway, end) - mean(halfway, "p"), 0, 1));
  return {
    expected: RUNS * p,
    band: counts(low, high),
    clocks: counts(Math.min(low, mean(late, "clock_low")), Math.max(high, mean(early, "clock_high"))),
    atResponse: RUNS * stale[0].p,
    instant: median(halfway),
  };
}

/**
 * Both bars grow towards each other: they should meet inside the band.
 * @type {(reads: Read[]) => void}
 */
function showCount(reads) {
  const stale = reads.filter((read) => read.stale).length;
  const fresh = reads.length - stale;
  say($("race-count"), `${stale} of ${reads.length}`, stale);
  set($("race-track").querySelector(".missed"), { width: `${stale}%` });
  set($("race-track").querySelector(".saw"), { x: `${RUNS - fresh}%`, width: `${fresh}%` });
}

/** @type {(stale: number, quorum: number, expectation: Expectation | null) => void} */
function showComparison(stale, quorum, expectation) {
  const fact = `reads missed a write with quorum ${quorum}.`;
  if (!expectation) {
    say($("race-sentence"), `${fact} Too few writes were recorded for a prediction: start the load, and race again.`);
    return;
  }
  const { expected, band, clocks, atResponse, instant } = expectation;
  const holds = ([low, high]) => low <= stale && stale <= high;
  let verdict = "The count is outside that band: the cluster behaved differently during the race.";
  if (holds(clocks))
    verdict = `The count is outside that band, but within the clock uncertainty (${clocks.join(" to ")}).`;
  if (holds(band)) verdict = "The count is inside that band.";
  for (const [name, [low, high]] of Object.entries({ band, clocks })) {
    set($("race-track").querySelector(`.${name}`), { x1: `${low}%`, x2: `${high}%`, "data-value": `${low},${high}` });
  }
  set($("race-track").querySelector(".ring"), { cx: `${expected}%` });
  const sentences = [
    `${fact} They reached the follower about ${ms(instant)} after the response.`,
    `Predicted for such reads: ${Math.round(expected)}, and ${band.join(" to ")} in 95 % of races. ${verdict}`,
    `At the very instant of the response it would be ${Math.round(atResponse)}.`,
  ];
  say($("race-sentence"), sentences.join(" "), expected);
}

form.onsubmit = async (event) => {
  event.preventDefault();
  const own = ++race;
  const { after, follower } = Object.fromEntries(new FormData(form));
  const quorum = racedQuorum();
  const up = followers().filter(({ state }) => state === "up");
  const names = follower ? [follower] : up.map(nodeName);
  const reads = [];
  showCount(reads);
  say($("race-sentence"), "reads missed the write.");
  say($("race-error"), names.length ? "" : "No follower is up.");
  $("overtake").scrollIntoView({ block: "nearest" }); // the first result appears below the end of the page
  while (names.length && reads.length < RUNS) {
    const body = { follower: names[reads.length % names.length], after: `${after}ms`, quorum };
    const { status, json } = await call("POST", atLeader("/predict/probe"), body);
    if (own !== race) return; // another race has begun
    if (status !== 200 || json.stale === null) {
      say($("race-error"), json.message ?? `${body.follower} did not respond.`);
      return;
    }
    reads.push(json);
    showCount(reads);
  }
  if (!reads.length) return;
  let expectation = await predict(reads, quorum, follower);
  // The race itself may change the latencies, and then the leader needs some more writes.
  for (let waited = 0; !expectation && waited < WAIT_MAX_S && latest.rates?.writes_per_s > 0; waited++) {
    await new Promise((resolve) => setTimeout(resolve, 1000));
    expectation = await predict(reads, quorum, follower);
  }
  if (own === race) showComparison(reads.filter((read) => read.stale).length, quorum, expectation);
};

/** @type {() => void} */
function showForm() {
  const option = (name) => el("option", { value: name }, name || "any follower");
  keepRows(form.follower, ["", ...followers().map(nodeName)], String, option);
  say($("race-quorum"), String(racedQuorum()));
}

form.elements.after.append(...[0, 1, 2, 5, 10, 20, 50].map((t) => el("option", { value: t }, `${t} ms`)));
on("status", showForm);
on("pick", () => latest.status && showForm());
