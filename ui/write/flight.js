// Replays one recorded write in slow motion, with its real times. The marker moves the response of the *same* write to
// another acknowledgement. The reader's own write stays until they ask for another; otherwise samples follow each other.
import { atLeader, get } from "../core/api.js";
import { emit, latest, on } from "../core/bus.js";
import { $, onArrows, reducedMotion, say, set } from "../core/dom.js";
import { clamp, count, listed, nearest } from "../core/numbers.js";
import { notify } from "../shell/notice.js";
import { planOf, responseAt } from "./plan.js";
import { drawFrame, drawMarker, layOut, numberPositions } from "./scene.js";

const PAUSE_MS = 2500;
const RECENT_MAX = 200;
/** A row is complete when the slowest follower has acknowledged and synced, or WRITE_TIMEOUT is over. */
const ROW_WAIT_MS = 10_000;
const FRAME_MS = 30;
const waterfall = $("waterfall");
const recent = [];
const shown = new WeakSet();
/** @type {import("./plan.js").Plan | null} */
let plan = null;
/** The position of the replay, in microseconds since the write arrived. */
let now = 0;
/** The reader's write, while it is shown. */
let own = null;
let isPlaying = !reducedMotion.matches;
let isSeen = false;
let frame = 0;
let frameAt = 0;
let source = "";

/** @type {() => number} */
const markedQuorum = () => Math.min(latest.pick ?? plan.flight.quorum, plan.acks.length);
/** @type {() => number} */
const markedInstant = () => Math.min(responseAt(plan, markedQuorum()), plan.end);
/** @type {() => void} */
const draw = () => drawFrame(plan, markedQuorum(), now);

/**
 * Without newer writes, the one that is shown may be from a cluster that had more followers.
 * @type {() => void}
 */
function showSource() {
  const isDown = (name) => latest.status?.nodes.some(({ node_id, state }) => node_id === name && state === "down");
  const lost = plan.flight.followers.filter(({ node_id, ack_us }) => ack_us !== null && isDown(node_id));
  const age = lost.length ? `, from before ${listed(lost.map(({ node_id }) => node_id))} went down` : "";
  say($("flight-source"), source + age, plan.flight.version);
}

/** @type {(flight: import("./plan.js").Flight, reason?: string) => void} */
function load(flight, reason) {
  plan = planOf(flight);
  now = isPlaying ? -plan.lead : markedInstant();
  shown.add(flight);
  waterfall.closest("figure").hidden = false;
  const which = `version ${count(flight.version)}, key ${flight.key}`;
  const kind = flight.sampled === "1 of 1" ? "A recorded write" : `A sample, ${flight.sampled} writes`;
  const sample = `${kind}${reason ? ` (${reason})` : ""}`;
  source = `${flight === own ? "Your write" : sample}: ${which}`;
  showSource();
  say($("clock"), plan.slower === 1 ? "real time" : `${count(plan.slower)} times slower`, plan.slower);
  layOut(plan);
  drawMarker(plan, markedQuorum());
  draw();
}

/** @type {(time: number) => void} */
function tick(time) {
  frame = requestAnimationFrame(tick);
  if (time - frameAt < FRAME_MS) return;
  now += (Math.min(100, time - frameAt) * 1000) / plan.slower;
  frameAt = time;
  if (now > plan.end + (PAUSE_MS * 1000) / plan.slower) load(own ?? recent.at(-1));
  else draw();
}

/** @type {(wanted: boolean) => void} */
function setPlaying(wanted) {
  isPlaying = wanted;
  cancelAnimationFrame(frame);
  say($("play"), isPlaying ? "Pause" : "Play");
  set($("moment"), { "aria-live": isPlaying ? "off" : "polite" });
  frameAt = performance.now();
  if (isPlaying && isSeen && plan) frame = requestAnimationFrame(tick);
}

/**
 * Stops the replay at the new response, so that the stage shows who has the write by then.
 * @type {(quorum: number) => void}
 */
function moveMarker(quorum) {
  setPlaying(false);
  emit("pick", clamp(quorum, 1, plan.acks.length));
  now = markedInstant();
  draw();
}

/** @type {(event: PointerEvent) => void} */
function drag(event) {
  if (!(event.buttons & 1)) return;
  if (event.type === "pointerdown") waterfall.setPointerCapture(event.pointerId);
  const x = event.clientX - waterfall.getBoundingClientRect().left;
  const xs = numberPositions(plan);
  const quorum = xs.indexOf(nearest(xs, (each) => Math.abs(each - x))) + 1;
  if (quorum !== markedQuorum() || event.type === "pointerdown") moveMarker(quorum);
}

onArrows(waterfall, (step) => moveMarker(markedQuorum() + step));
waterfall.onpointerdown = drag;
waterfall.onpointermove = drag;
$("play").onclick = () => setPlaying(!isPlaying);
$("play").hidden = reducedMotion.matches;
$("step").onclick = () => {
  setPlaying(false);
  now = plan.steps.find(([instant]) => instant > now)?.[0] ?? 0;
  draw();
};
$("replay").onclick = () => {
  now = reducedMotion.matches ? 0 : -plan.lead;
  setPlaying(!reducedMotion.matches);
  draw();
};
// Writes that timed out come first, then those that a follower never acknowledged, then the slowest.
$("interesting").onclick = () => {
  const isLost = (each) => each.followers.some(({ ack_us }) => ack_us === null);
  const latency = (each) => (each.answered_us === null ? Infinity : responseAt(planOf(each), each.quorum));
  const rank = (each) => (latency(each) === Infinity ? 2 : isLost(each) ? 1 : 0);
  const order = (a, b) => rank(b) - rank(a) || latency(b) - latency(a);
  const [next] = recent.filter((each) => !shown.has(each)).sort(order);
  const reasons = ["the slowest not shown yet", "a follower never acknowledged it", "it timed out"];
  if (!next) return;
  own = null;
  load(next, reasons[rank(next)]);
};
$("flight").onkeydown = (event) => {
  if (event.key !== " " || event.target.closest("button, summary")) return;
  event.preventDefault();
  $("play").click();
};

on("flight", (next) => {
  if (!next.followers.length) return;
  recent.push(next);
  if (recent.length > RECENT_MAX) recent.shift();
  if (!plan) load(next);
});
// The replay stands still in other views, while newer writes come.
on("view", ({ name }) => name === "write" && plan && load(own ?? recent.at(-1)));
on("status", () => plan && showSource());
// Under load the stream brings only a sample, so the row is asked for.
on("sent", async (version) => {
  for (const end = Date.now() + ROW_WAIT_MS; version && latest.sent === version; ) {
    const { status, json } = await get(atLeader(`/predict/rows?version=${version}`));
    if (latest.sent !== version) return;
    if (json.followers?.length) {
      own = json;
      return load(own);
    }
    if (status !== 200 || Date.now() > end) return notify("Your write was not recorded, so it cannot be replayed.");
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
});
on("pick", () => plan && drawMarker(plan, markedQuorum()));
new IntersectionObserver((entries) => {
  isSeen = entries.at(-1).isIntersecting;
  setPlaying(isPlaying);
}).observe($("stage"));
new ResizeObserver(() => plan && drawMarker(plan, markedQuorum())).observe(waterfall.parentElement);
