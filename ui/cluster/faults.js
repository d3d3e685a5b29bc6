// Isolates and repairs nodes. A fault belongs to the node that sends, so most actions change several nodes.
import { atNode, call } from "../core/api.js";
import { latest } from "../core/bus.js";
import { nodeName } from "../core/nodes.js";
import { listed } from "../core/numbers.js";
import { askFaults, faults } from "../core/survey.js";
import { notify } from "../shell/notice.js";

/** @typedef {import("../core/nodes.js").ClusterNode} ClusterNode */
/** @typedef {import("../core/survey.js").Fault} Fault */
/** @typedef {[sender: ClusterNode, method: string, path: string, body?: object]} Change */

/** @type {() => boolean} */
export const areFaultsOff = () => faults.size > 0 && [...faults.values()].every((list) => list === null);

/**
 * In quorum mode only the leader replicates; in raft mode any member may send to any other.
 * @type {(node: ClusterNode) => boolean}
 */
const sends = (node) => latest.status.mode === "raft" || node.role === "leader";

/** @type {(node: ClusterNode) => ClusterNode[]} */
export const neighbours = (node) =>
  latest.status.nodes.filter((other) => other.url !== node.url && (sends(node) || sends(other)));

/** @type {(from: ClusterNode, to: ClusterNode) => Fault | undefined} */
function faultOf(from, to) {
  const fault = faults.get(nodeName(from))?.find(({ url }) => url === to.url);
  return fault && (fault.cut !== "none" || fault.loss > 0 || fault.delay_max_ms !== null) ? fault : undefined;
}

/**
 * The faults on a link, in either direction.
 * @type {(a: ClusterNode, b: ClusterNode) => Fault[]}
 */
export const faultsBetween = (a, b) => [faultOf(a, b), faultOf(b, a)].filter(Boolean);

/** @type {(a: ClusterNode, b: ClusterNode) => boolean} */
export const isCut = (a, b) => faultsBetween(a, b).some(({ cut }) => cut !== "none");

/** @type {(node: ClusterNode) => boolean} */
export function isIsolated(node) {
  // The faults of a node that is down are unknown, and the link to it says nothing.
  const known = neighbours(node).filter((other) => faults.get(nodeName(other)) || faults.get(nodeName(node)));
  return known.length > 0 && known.every((other) => isCut(node, other));
}

/** @type {(node: ClusterNode) => string} */
const faultPath = (node) => `/faults/${encodeURIComponent(nodeName(node))}`;

/** @type {(changes: Change[], done: string) => Promise<void>} */
async function apply(changes, done) {
  const send = ([sender, method, path, body]) => call(method, atNode(sender, path), body);
  const replies = await Promise.all(changes.map(send));
  const senders = [...new Set(changes.map(([sender]) => sender))];
  const missed = senders.filter((node) => changes.some(([sender], i) => sender === node && replies[i].status !== 200));
  const problem = replies.find(({ status }) => status !== 200)?.json.message;
  if (!missed.length) notify(changes.length ? done : "No node with faults to change can be reached.");
  else if (!replies.some(({ status }) => status === 200)) notify(`Nothing was confirmed: ${problem}`);
  else notify(`${done} But not at ${listed(missed.map(nodeName))}: ${problem}`);
  await Promise.all(senders.map(askFaults));
}

/**
 * Cuts all links of a node, or repairs them if they are cut.
 * @type {(node: ClusterNode) => Promise<void>}
 */
export async function toggleIsolation(node) {
  const directions = (others) => [...others.map((other) => [node, other]), ...others.map((other) => [other, node])];
  if (!isIsolated(node)) {
    const pairs = directions(neighbours(node)).filter(([from]) => sends(from));
    const changes = pairs.map(([from, to]) => [from, "PUT", faultPath(to), { cut: "both" }]);
    return apply(changes, `${nodeName(node)} is isolated.`);
  }
  // Other isolated nodes stay so, unless there is nobody else to reconnect with.
  const connected = neighbours(node).filter((other) => !isIsolated(other));
  const pairs = directions(connected.length ? connected : neighbours(node)).filter(([from, to]) => faultOf(from, to));
  const changes = pairs.map(([from, to]) => [from, "DELETE", faultPath(to)]);
  return apply(changes, `${nodeName(node)} is reconnected.`);
}

/**
 * Clears the faults of every node, since those of an earlier leader stay in force.
 * @type {() => Promise<void>}
 */
export async function repairAll() {
  const nodes = latest.status.nodes.filter((node) => faults.get(nodeName(node)) !== null);
  const changes = nodes.map((node) => [node, "DELETE", "/faults"]);
  return apply(changes, "All faults are cleared.");
}
