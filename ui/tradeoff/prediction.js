// The prediction that the charts show, emitted as `prediction`, and the quorum that is picked in it.
import { emit, latest, on, pickedQuorum } from "../core/bus.js";
import { clamp } from "../core/numbers.js";

/** @typedef {{quorum: number, stale: Array<Record<string, number>>} & Record<string, any>} Quorum */

/** While there is no new prediction, the last one stays this long, faded and with its age. */
const KEPT_MS = 60_000;
/** A gap as short as this, after a change of the latencies, is not worth a warning. */
const UNNOTICED_MS = 3000;
let last = null;
let receivedAt = 0;

/**
 * The fewest of so many followers that a write can wait for: raft commits only with a majority.
 * @type {(mode: string, followers: number) => number}
 */
export const smallestQuorum = (mode, followers) => (mode === "raft" ? Math.ceil(followers / 2) : 1);

/** @type {(predict?: ?Record<string, any>) => Quorum[]} */
export const quorumsOf = (predict) =>
  predict?.quorums.filter(({ quorum }) => quorum >= smallestQuorum(predict.mode, predict.n)) ?? [];

/** @type {() => Quorum[]} */
export const quorums = () => quorumsOf(latest.prediction?.predict);

/** @type {() => Quorum} */
export const picked = () => quorums().find((each) => each.quorum === pickedQuorum()) ?? quorums()[0];

/** @type {(quorum: number) => void} */
export const pick = (quorum) => emit("pick", clamp(Math.round(quorum), quorums()[0].quorum, quorums().at(-1).quorum));

/**
 * With followers down, a quorum may never be reached: it has no latency, and no response to be fresh after.
 * @type {(each: Quorum) => boolean}
 */
export const isReached = (each) => each.stale.length > 0;

/**
 * Why no new writes can be recorded, if so.
 * @type {() => string}
 */
function outage() {
  const { status } = latest;
  if (status?.writes.state === "stopped") return "No writes are recorded while writes are stopped.";
  if (status?.isCutOff) return "Predictions come from the leader, which this node does not follow.";
  return status && status.role !== "leader"
    ? "Predictions come from the leader, and there is no contact with one."
    : "";
}

/** @type {() => void} */
function publish() {
  const age = Date.now() - receivedAt;
  const shortage = outage() || (age > UNNOTICED_MS && latest.predict?.message) || "";
  const predict = shortage && age > KEPT_MS ? null : last;
  emit("prediction", { predict, receivedAt, shortage, isOutage: outage() !== "" });
}

on("predict", (next) => {
  if (next.quorums.length && !outage()) [last, receivedAt] = [next, Date.now()];
  publish();
});
on("status", () => (outage() || latest.prediction?.isOutage) && publish());
