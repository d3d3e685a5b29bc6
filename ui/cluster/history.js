// What has happened since the page was opened, newest first.
//
// A node that is cut off sees all others as down. So the server's events about nodes are left out, and the statuses are
// compared here: they are the majority's (core/state.js), and a loss counts only if its reporter still hears the rest.
import { latest, on } from "../core/bus.js";
import { $, el } from "../core/dom.js";
import { nodeName } from "../core/nodes.js";
import { views } from "../core/survey.js";
import { isIsolated } from "./faults.js";

/** @typedef {import("../core/nodes.js").ClusterNode} ClusterNode */
/** @typedef {import("../core/state.js").Status} Status */

const KEPT = 50;
const WORDS = { up: "is up", catching_up: "is catching up", down: "is down", isolated: "is isolated" };
/** @type {Map<string, string>} By address: the state that was told last. */
const told = new Map();
/** @type {ClusterNode[] | null} As a leader last listed them. */
let members = null;
let term = null;
/** The node that was last said to have lost contact, until a leader has it again. */
let stranded = null;

/** @type {(message: string) => void} */
function add(message) {
  $("events").prepend(el("p", {}, el("time", {}, new Date().toLocaleTimeString("en-GB")), message));
  $("events").children[KEPT]?.remove();
}

/** @type {(node: ClusterNode, state: string) => void} */
function tell(node, state) {
  const before = told.get(node.url) ?? "up";
  told.set(node.url, state);
  if (before !== state) add(`${nodeName(node)} ${WORDS[state]}`);
}

/**
 * Whether the nodes that pass `test` are enough to show that the leader is not the one that is cut off.
 * @type {(status: Status, test: (node: ClusterNode) => boolean) => boolean}
 */
function areEnough({ mode, nodes }, test) {
  const followers = nodes.filter(({ role }) => role === "follower");
  const needed = mode === "raft" ? Math.ceil(followers.length / 2) : Math.min(1, followers.length - 1);
  return followers.filter((node) => node.state !== "down" && test(node)).length >= needed;
}

/** @type {(status: Status, node: ClusterNode) => boolean} */
function isLost(status, node) {
  if (views.get(nodeName(node))?.isUnreachable) return true;
  if (status.role !== "leader") return false;
  // A new leader has not heard from anybody yet.
  if (node.last_contact_ms === null) return Boolean(node.problem) && areEnough(status, () => true);
  // It responds to heartbeats, and fails otherwise.
  if (node.missed_heartbeats === 0) return true;
  // The links of a leader that is cut off fall silent together, but need not time out in the same status.
  return areEnough(status, (other) => other.last_contact_ms < node.last_contact_ms / 2);
}

/** @type {(status: Status) => void} */
function tellLeadership({ node_id, nodes, term: now }) {
  if (term !== null && now > term) add(`${node_id} won the election of term ${now}`);
  term = now ?? null;
  const missing = (these, others) => these.filter(({ url }) => !others.some((other) => other.url === url));
  for (const node of missing(nodes, members ?? nodes)) add(`${nodeName(node)} joined the cluster`);
  for (const node of missing(members ?? nodes, nodes)) add(`${nodeName(node)} left the cluster`);
  members = nodes;
}

/** @type {(status: Status) => void} */
function tellContact(status) {
  const { mode, role, node_id, nodes, writes } = status;
  const hasContact =
    role === "leader" ? areEnough(status, () => true) : nodes.some((n) => n.role === "leader" && n.state !== "down");
  if (hasContact && role === "leader") stranded = null;
  // A leader that was just elected is about to hear from the others.
  if (hasContact || stranded === node_id || (role === "leader" && writes.state !== "stopped")) return;
  stranded = node_id;
  const others = role !== "leader" ? "the leader" : mode === "raft" ? "the majority" : "all followers";
  add(`${node_id} has lost contact with ${others}`);
}

on("status", (status) => {
  const isLeader = status.role === "leader";
  if (status.term < term) return;
  if (!told.size) for (const { url, state } of status.nodes) told.set(url, state === "unknown" ? "up" : state);
  if (isLeader) tellLeadership(status);
  tellContact(status);
  for (const node of status.nodes) {
    if (node.state === "down" && isLost(status, node)) {
      // After a repair it takes a moment until the leader hears it again.
      const isCutOff = isIsolated(node) || told.get(node.url) === "isolated";
      tell(node, isCutOff && !views.get(nodeName(node))?.isUnreachable ? "isolated" : "down");
    } else if (isLeader && ["up", "catching_up"].includes(node.state)) tell(node, node.state);
  }
});

on("event", ({ kind, message }) => {
  if (["up", "down", "resync", "leader"].includes(kind)) return;
  // A fault, or a rejection, is one node's.
  const reporter = latest.reported?.node_id;
  add(reporter ? `${reporter}: ${message}` : message);
});
