// Decides what the page takes for the state of the cluster, and emits it as `status`. In order of preference:
//
//   1. the status of a raft leader that has replaced the one that the serving node knows (`isSecondHand`);
//   2. the stream's, which is the leader's while there is one;
//   3. the serving node's own, while the stream is silent.
import { get } from "./api.js";
import { emit, latest, on } from "./bus.js";
import { nodeName, positionOf } from "./nodes.js";
import { poll } from "./poll.js";
import { noteServed, views } from "./survey.js";

/** @typedef {import("./nodes.js").ClusterNode} ClusterNode */
/** @typedef {{nodes: ClusterNode[]} & Record<string, any>} Status */

/** Both the stream and the poll bring a status each second. */
const SILENCE_MAX_MS = 1900;
let reportedAt = 0;
let heardAt = 0;
let watchedSince = Date.now();
/** @type {ClusterNode[]} The nodes as a leader last listed them. */
let roster = [];

/** @type {(known: Status) => Status | undefined} */
function successorOf(known) {
  if (known.mode !== "raft") return undefined;
  const leaders = [...views.values()].map(({ status }) => status).filter((status) => status?.role === "leader");
  const [newest] = leaders.sort((a, b) => b.term - a.term);
  const isNews = newest && newest.node_id !== known.node_id && (known.role !== "leader" || newest.term > known.term);
  return isNews ? newest : undefined;
}

/**
 * Completes the list of a node that does not lead: it may know only the leader and itself, and nobody's state.
 * @type {(status: Status) => ClusterNode[]}
 */
function completeNodes(status) {
  const isSame = (a, b) => a.url === b.url || (a.node_id !== null && a.node_id === b.node_id);
  const unlisted = ({ node_id, url, client_url }) => ({ node_id, url, client_url, role: "follower", state: "unknown" });
  const earlier = status.mode === "raft" ? [] : roster;
  const nodes = [
    ...earlier.map((old) => status.nodes.find((node) => isSame(node, old)) ?? unlisted(old)),
    ...status.nodes.filter((node) => !earlier.some((old) => isSame(node, old))),
  ];
  return nodes.map((listed) => {
    const node = {
      ...listed,
      node_id: listed.node_id ?? roster.find(({ url }) => url === listed.url)?.node_id ?? null,
    };
    const view = views.get(nodeName(node));
    if (view?.isUnreachable) return { ...node, state: "down" };
    return view?.status && node.state === "unknown" ? { ...node, state: "up" } : node;
  });
}

/**
 * A leader lists position 0 for a node that it has never reached, such as its isolated predecessor.
 * @type {(node: ClusterNode) => ClusterNode}
 */
const withKnownPosition = (node) =>
  node.state === "down" && positionOf(node) === 0
    ? { ...node, acked_version: null, match_index: null, lag: null }
    : node;

/** @type {() => void} */
function publish() {
  const known = Date.now() - reportedAt < SILENCE_MAX_MS ? latest.reported : latest.serving;
  if (!known || !latest.serving || Date.now() - heardAt > SILENCE_MAX_MS) return;
  const successor = successorOf(known);
  const status = successor ?? known;
  if (status.role === "leader") roster = status.nodes;
  const nodes = status.role === "leader" ? status.nodes.map(withKnownPosition) : completeNodes(status);
  const own = views.get(latest.serving.node_id)?.status;
  emit("status", {
    ...status,
    nodes,
    isSecondHand: Boolean(successor),
    isCutOff: Boolean(successor && own && own.leader !== successor.leader),
  });
}

/** @type {() => void} */
function hear() {
  heardAt = Date.now();
  if (latest.contact?.isLost !== false) emit("contact", { isLost: false });
}

on("reported", () => {
  reportedAt = Date.now();
  hear();
  publish();
});
on("survey", () => {
  const { status } = latest;
  if (status.isSecondHand || status.role !== "leader" || successorOf(status)) publish();
});

const askServing = poll(
  async () => {
    const askedAt = performance.now();
    const { status, json } = await get("/api/status", SILENCE_MAX_MS);
    if (status !== 200 || !json.nodes) return;
    hear();
    noteServed(askedAt);
    emit("serving", json);
    if (!latest.status || Date.now() - reportedAt >= SILENCE_MAX_MS) publish();
  },
  () => 900,
);

setInterval(() => {
  if (document.hidden || Date.now() - Math.max(heardAt, watchedSince) <= SILENCE_MAX_MS) return;
  emit("contact", { isLost: true, silenceMs: Date.now() - (heardAt || watchedSince) });
}, 250);
document.addEventListener("visibilitychange", () => {
  watchedSince = Date.now();
  askServing();
});
