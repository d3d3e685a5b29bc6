// Messages in flight on the map: a sample of what really happened, slowed down. Entries and acknowledgements come from
// recorded writes, in their real order; heartbeats from the leader's last contacts; vote requests from the candidates.
import { isShown, latest, on } from "../core/bus.js";
import { $, el, reducedMotion } from "../core/dom.js";
import { leaderNode, nodeName } from "../core/nodes.js";
import { views } from "../core/survey.js";
import { isCut, neighbours } from "./faults.js";
import { positionOnMap } from "./layout.js";

/** @typedef {import("../core/nodes.js").ClusterNode} ClusterNode */

const TRAVEL_MS = 550;
/** A write is stretched so that its last entry leaves this much later than it arrived. */
const SPREAD_MS = 450;
const WRITE_EVERY_MS = 900;
let writeAt = 0;
/** When each candidate's requests were last drawn. */
const canvassedAt = new Map();

/** @type {() => boolean} */
const isAnimated = () => isShown("cluster") && latest.status && !latest.contact.isLost && !reducedMotion.matches;

/**
 * A message on a link that is cut gets halfway.
 * @type {(kind: string, from: ClusterNode, to: ClusterNode, delay?: number) => void}
 */
function send(kind, from, to, delay = 0) {
  const [start, end] = [from, to].map(positionOnMap);
  const share = isCut(from, to) ? 0.5 : 1;
  const at = (part) => ({
    left: `${start.x + (end.x - start.x) * part}%`,
    top: `${start.y + (end.y - start.y) * part}%`,
  });
  const dot = el("i", { class: `message-${kind}` });
  $("map-messages").append(dot);
  const frames = [
    { ...at(0), opacity: 1 },
    { ...at(share), opacity: share },
  ];
  dot.animate(frames, { duration: TRAVEL_MS * share, delay }).onfinish = () => dot.remove();
}

on("flight", ({ followers }) => {
  const leader = leaderNode();
  if (!isAnimated() || !leader || Date.now() - writeAt < WRITE_EVERY_MS) return;
  writeAt = Date.now();
  const longest = Math.max(1, ...followers.map(({ sent_us, ack_us }) => ack_us ?? sent_us ?? 0));
  for (const { node_id, sent_us, ack_us } of followers) {
    const follower = latest.status.nodes.find((node) => node.node_id === node_id);
    if (!follower || sent_us === null) continue;
    send("entry", leader, follower, (SPREAD_MS * sent_us) / longest);
    if (ack_us !== null) send("ack", follower, leader, TRAVEL_MS + (SPREAD_MS * ack_us) / longest);
  }
});

setInterval(() => {
  const leader = leaderNode();
  if (document.hidden || !isAnimated() || !leader || Date.now() - writeAt < 2 * WRITE_EVERY_MS) return;
  for (const node of neighbours(leader)) {
    if (node.last_contact_ms !== null && node.last_contact_ms < 1000) send("heartbeat", leader, node);
  }
}, 1500);

on("survey", () => {
  if (!isAnimated()) return;
  for (const node of latest.status.nodes) {
    const isCandidate = views.get(nodeName(node))?.status?.role === "candidate";
    if (!isCandidate || Date.now() - (canvassedAt.get(node.url) ?? 0) < WRITE_EVERY_MS) continue;
    canvassedAt.set(node.url, Date.now());
    for (const other of neighbours(node)) send("vote", node, other);
  }
});
