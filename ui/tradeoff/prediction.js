// The prediction that the charts show, emitted as `prediction`, and the quorum that is picked in it.
import { emit, latest, on, pickedQuorum } from "../core/bus.js";
import { followerNodes } from "../core/nodes.js";
import { clamp } from "../core/numbers.js";

/** @typedef {{quorum: number, stale: Array<Record<string, number>>} & Record<string, any>} Quorum */

/** While there is no new prediction, the last one stays this long, faded and with its age. */
const KEPT_MS = 60_000;
/** A gap as short as this, after a change of the latencies, is not worth a warning. */
const UNNOTICED_MS = 3000;
/** With fewer reads, a measured share says too little to be compared with its prediction. */
export const READS_MIN = 20;
let last = null;
let receivedAt = 0;

/**
 * The fewest of so many followers that a write can wait for: raft commits only with a majority.
 * @type {(mode: string, followers: number) => number}
 */
export const smallestQuorum = (mode, followers) => (mode === "raft" ? Math.ceil(followers / 2) : 1);

/**
 * `/predict` counts a read at a failed follower as stale. This leaves such reads out; `absent` is their share.
 * A write that k followers never acknowledge misses exactly the k largest quorums, which gives that share.
 * @type {(each: Quorum, index: number, all: Quorum[]) => Quorum}
 */
function atConnectedFollowers(each, index, all) {
  const late = each.not_in_time.value;
  const missed = all.slice(index + 1).reduce((sum, { not_in_time }) => sum + not_in_time.value - late, 0);
  if (!missed) return each;
  const absent = missed / (1 - late) / all.length;
  // The shares arrive rounded, and their difference must not pass for a few stale reads.
  const rescale = (share) => clamp(Number(((share - absent) / (1 - absent)).toFixed(3)), 0, 1);
  const stale = each.stale.map(({ t_ms, ...shares }) => ({
    t_ms,
    ...Object.fromEntries(Object.entries(shares).map(([name, share]) => [name, rescale(share)])),
  }));
  return { ...each, stale, absent };
}

/** @type {(predict: Record<string, any>) => Quorum[]} */
export const quorumsOf = ({ quorums: all, mode, n }) =>
  all.map(atConnectedFollowers).filter(({ quorum }) => quorum >= smallestQuorum(mode, n));

/**
 * Whether too many followers are down for a quorum. Only a leader's status tells.
 * @type {(each: {quorum: number}) => boolean}
 */
export const lacksFollowers = ({ quorum }) =>
  latest.status?.role === "leader" && quorum > followerNodes().filter(({ state }) => state !== "down").length;

/**
 * Drops the figures of a quorum that lacks followers. `/predict` has them for as long as its writes are from
 * before the failure, which on an idle cluster is for ever.
 * @type {(each: Quorum) => Quorum}
 */
export function ifAvailable(each) {
  if (!lacksFollowers(each)) return each;
  return { quorum: each.quorum, not_in_time: each.not_in_time, stale: [], isUnavailable: true };
}

/** @type {() => Quorum[]} */
export const quorums = () => latest.prediction?.predict?.quorums ?? [];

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
  const kept = shortage && age > KEPT_MS ? null : last;
  const predict = kept && { ...kept, quorums: kept.quorums.map(ifAvailable) };
  emit("prediction", { predict, receivedAt, shortage, isOutage: outage() !== "" });
}

on("predict", (next) => {
  if (next.quorums.length && !outage()) [last, receivedAt] = [{ ...next, quorums: quorumsOf(next) }, Date.now()];
  publish();
});
on("status", () => (outage() || latest.prediction?.isOutage) && publish());
