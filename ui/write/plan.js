// What follows from the times of one recorded write. All times are microseconds since it arrived at the leader.
import { clamp, counted, ms } from "../core/numbers.js";

/**
 * A `flight` event: a row of `/predict/rows`.
 * @typedef {{followers: Array<Record<string, any>>} & Record<string, any>} Flight
 */
/**
 * `syncs` is empty unless the write waits for fsyncs. `lead` is the time for the client's request and response, and
 * `slower` the factor of the replay.
 * @typedef {{flight: Flight, journeys: Array<Record<string, any>>, acks: number[], syncs: number[],
 *   steps: Array<[number, string]>, end: number, lead: number, slower: number}} Plan
 */

const REPLAY_MS = 6000;

/**
 * The largest of 1, 2, 5, 10, 20, … that a number reaches; below 1 that is 0.5, 0.2, 0.1, …
 * @type {(number: number) => number}
 */
export function roundDown(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return power * [5, 2, 1].find((digit) => digit * power <= number);
}

/**
 * The trips out and back are drawn equally long, since clocks are not synchronised; the band says what is certain.
 * @type {(follower: Record<string, any>) => Record<string, any>}
 */
function journey(follower) {
  const { sent_us, visible_us, ack_us } = follower;
  if (ack_us === null) return { ...follower, ack_us: Infinity };
  const apply = clamp((visible_us?.[0] ?? sent_us) - sent_us, 0, ack_us - sent_us);
  const trip = (ack_us - sent_us - apply) / 2;
  return { ...follower, arrived: sent_us + trip, applied: sent_us + trip + apply };
}

/** @type {(flight: Flight) => Plan} */
export function planOf(flight) {
  const journeys = flight.followers.map(journey);
  const sorted = (name) => journeys.map((each) => each[name] ?? Infinity).sort((a, b) => a - b);
  const acks = sorted("ack_us");
  const syncs = flight.durability === "disk" ? sorted("synced_us") : [];
  const known = [flight.answered_us, ...acks, ...syncs, ...sorted("sent_us")].filter(Number.isFinite);
  const end = 1.06 * Math.max(1, ...known);
  const steps = journeys
    .flatMap(({ node_id, sent_us, applied, ack_us, synced_us }) => [
      [sent_us, `the entry leaves for ${node_id}`],
      [applied, `${node_id} has applied it`],
      [ack_us, `${node_id} has acknowledged, ${acks.indexOf(ack_us) + 1} of ${acks.length}`],
      [synced_us, `${node_id} has it on disk, ${syncs.indexOf(synced_us) + 1} of ${acks.length}`],
    ])
    .filter(([instant]) => Number.isFinite(instant))
    .sort(([a], [b]) => a - b);
  steps.unshift([0, "the request arrives at the leader"]);
  const slower = Math.max(1, roundDown((REPLAY_MS * 1000) / end));
  return { flight, journeys, acks, syncs, steps, end, lead: end * 0.07, slower };
}

/**
 * When the leader responds with this quorum; Infinity if not in time. In raft mode it also waits for the commit.
 * @type {(plan: Plan, quorum: number) => number}
 */
export function responseAt({ flight, acks, syncs }, quorum) {
  const commit = flight.mode === "raft" ? (flight.commit_us ?? Infinity) : 0;
  const instant = Math.max(acks[quorum - 1] ?? Infinity, syncs[quorum - 1] ?? 0, commit);
  return instant <= flight.timeout_us ? instant : Infinity;
}

/**
 * The followers that count for the quorum by then.
 * @type {(plan: Plan, instant: number) => number}
 */
export const tallyAt = ({ acks, syncs }, instant) =>
  acks.filter((ack, i) => Math.max(ack, syncs[i] ?? 0) <= instant).length;

/**
 * Of a write that waits for fsyncs, only the copies on disk count, and the leader keeps none there.
 * @type {(plan: Plan, instant: number) => number}
 */
const copiesAt = (plan, instant) => tallyAt(plan, instant) + (plan.syncs.length ? 0 : 1);

/**
 * What the write did, or would have done with another quorum.
 * @type {(plan: Plan, quorum: number) => string}
 */
export function describe(plan, quorum) {
  const own = plan.flight.quorum;
  const [response, real] = [responseAt(plan, quorum), responseAt(plan, own)];
  const followers = `of ${counted(plan.acks.length, "follower")}`;
  const copies = counted(copiesAt(plan, response), "copy", "copies") + (plan.syncs.length ? " on disk" : "");
  const after = `after ${ms(response / 1000)}, with at least ${copies}`;
  const fact = `This write waited for ${own} ${followers}`;
  if (quorum === own && response === Infinity) return `${fact} and timed out: its outcome is unknown.`;
  if (quorum === own) return `${fact}: the leader responded ${after}.`;
  const other = `Had this write waited for ${quorum} ${followers} instead of ${own}`;
  if (response === Infinity) return `${other}, it would have timed out.`;
  if (real === Infinity) return `${other}, the leader would have responded ${after}.`;
  const gap = `${ms(Math.abs(response - real) / 1000)} ${response > real ? "later" : "earlier"}`;
  return `${other}, the response would have come ${response === real ? "no later" : gap}: ${after} instead of ${copiesAt(plan, real)}.`;
}
