// Asks each node for its own status and faults. A leader's status shows neither elections nor the faults of other nodes.
import { atNode, get } from "./api.js";
import { emit, isShown, latest, on } from "./bus.js";
import { nodeName } from "./nodes.js";
import { poll } from "./poll.js";

/** @typedef {import("./nodes.js").ClusterNode} ClusterNode */
/** @typedef {{node_id: string, url: string, delay_min_ms: ?number, delay_max_ms: ?number, loss: number, cut: string}} Fault */

const TIMEOUT_MS = 1500;
const FAULTS_EVERY_MS = 1500;

/**
 * By name. `status` is null if the node could not be asked.
 * @type {Map<string, {status: ?Record<string, any>, isUnreachable: boolean}>}
 */
export const views = new Map();

/**
 * By name: the faults on the messages that a node sends; null if it runs without ALLOW_FAULTS.
 * @type {Map<string, Fault[] | null>}
 */
export const faults = new Map();

const pending = new Set();
const faultsAskedAt = new Map();
/** When the last request was sent that the serving node has answered itself. */
let servedSince = 0;

/** @type {(askedAt: number) => void} */
export function noteServed(askedAt) {
  servedSince = askedAt;
}

/**
 * Returns whether the node told its faults.
 * @type {(node: ClusterNode) => Promise<boolean>}
 */
export async function askFaults(node) {
  const name = nodeName(node);
  const askedAt = performance.now();
  faultsAskedAt.set(name, askedAt);
  const { status, json } = await get(atNode(node, "/faults"), TIMEOUT_MS);
  if (faultsAskedAt.get(name) !== askedAt) return status === 200; // a later request knows better
  if (status === 200) faults.set(name, json.faults);
  else if (status === 404 && json.node_id === name) faults.set(name, null);
  else faults.delete(name);
  emit("faults");
  return status === 200;
}

/** @type {(node: ClusterNode) => Promise<void>} */
async function ask(node) {
  const name = nodeName(node);
  if (pending.has(name)) return;
  pending.add(name);
  const askedAt = performance.now();
  const { status, json } = await get(atNode(node, "/api/status"), TIMEOUT_MS);
  // Silence says something about that node only if the one that relays has answered a later request meanwhile.
  // Otherwise the way from the browser may be slow.
  const isUnreachable = status === 0 ? servedSince > askedAt + 200 : json.reason === "unreachable";
  if (status !== 0 || isUnreachable) views.set(name, { status: json.nodes ? json : null, isUnreachable });
  emit("survey");
  const isDue = performance.now() - (faultsAskedAt.get(name) ?? -Infinity) > FAULTS_EVERY_MS;
  // Also if its faults were off: the reader may have restarted it with ALLOW_FAULTS=1.
  if (status === 200 && isShown("cluster") && isDue) await askFaults(node);
  setTimeout(() => pending.delete(name), status === 200 ? 0 : 1000);
}

/** @type {() => boolean} */
function isNeeded() {
  const { mode, role, writes, isSecondHand } = latest.status;
  // In trouble the serving node may be the one that is cut off, and the others may have a leader.
  const isInDoubt = isSecondHand || role !== "leader" || writes.state === "stopped";
  return isShown("cluster") || (mode === "raft" && (isShown("replication") || isInDoubt));
}

const survey = poll(
  () => {
    if (!latest.status || !latest.serving) return;
    // Only a node itself can show whether it is down or merely cut off from the leader.
    const asked = latest.status.nodes.filter(({ state }) => state === "down" || isNeeded());
    for (const name of views.keys()) if (!asked.some((node) => nodeName(node) === name)) views.delete(name);
    for (const node of asked) ask(node);
  },
  () => (isShown("cluster") && latest.status?.mode === "raft" ? 300 : 1000), // an election is over in half a second
);
on("view", survey);
