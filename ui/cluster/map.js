// The map of the cluster: a button for each node, which isolates or repairs it, and a line for each link.
import { isShown, latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set, svg } from "../core/dom.js";
import { nodeIcon, nodeName, paint, roleOf } from "../core/nodes.js";
import { counted, listed, percent } from "../core/numbers.js";
import { views } from "../core/survey.js";
import { areFaultsOff, faultsBetween, isCut, isIsolated, neighbours, repairAll, toggleIsolation } from "./faults.js";
import { positionOnMap } from "./layout.js";

/** @typedef {import("../core/nodes.js").ClusterNode} ClusterNode */

/** @type {(node: ClusterNode) => Record<string, any> | null | undefined} */
const ownStatus = (node) => views.get(nodeName(node))?.status;

/**
 * The state for the style sheet, and its words. A node that the leader hears is up, whether or not the page reaches it.
 * One that responds to the page but not to the leader is not down.
 * @type {(node: ClusterNode) => [string, string]}
 */
function stateOf(node) {
  if (node.state === "down" && views.get(nodeName(node))?.isUnreachable) return ["down", "down"];
  if (isIsolated(node)) return ["isolated", "isolated"];
  if (node.state === "down") return ["down", ownStatus(node) ? "no contact" : "down"];
  if (node.state === "up" && ownStatus(node)?.term) return ["up", `term ${ownStatus(node).term}`];
  return [node.state, node.state.replace("_", " ")];
}

/** @type {(node: ClusterNode) => HTMLElement} */
function makeNode(node) {
  const name = nodeName(node);
  const parts = [el("span", { class: "disc" }, nodeIcon(name), el("i")), " ", el("b", {}, name), " ", el("small")];
  const button = paint(el("button", { class: "map-node" }, ...parts), name);
  button.onclick = () => toggleIsolation(latest.status.nodes.find((each) => nodeName(each) === name));
  return button;
}

/** @type {(button: HTMLElement, node: ClusterNode) => void} */
function fillNode(button, node) {
  const [state, words] = stateOf(node);
  const claimed = roleOf(ownStatus(node)) ?? (state === "down" ? "" : roleOf(node));
  // A leader that is cut off does not learn that it was replaced.
  const role = claimed === "leader" && ownStatus(node)?.term < latest.status.term ? "old leader" : claimed;
  const { x, y } = positionOnMap(node);
  button.disabled = areFaultsOff();
  const action = button.disabled ? "" : isIsolated(node) ? "Repair " : "Isolate ";
  Object.assign(button.style, { left: `${x}%`, top: `${y}%` });
  set(button, { "data-state": state, "data-role": role, title: action + nodeName(node) });
  // Voice control finds a button by its visible words, so the label has them in their order.
  set(button, { "aria-label": action + [role, nodeName(node), words].filter(Boolean).join(" ") });
  say(button.querySelector("i"), role === "follower" ? "" : role);
  say(button.lastChild, words);
}

/** @type {(line: SVGElement, link: [ClusterNode, ClusterNode]) => void} */
function fillLink(group, [a, b]) {
  const [line, text] = group.children;
  const [from, to] = [a, b].map(positionOnMap);
  const [fault] = faultsBetween(a, b);
  const isActive = [a, b].some(({ role }) => role === "leader") && [a, b].every(({ state }) => state !== "down");
  const delay = fault?.delay_max_ms != null && `${fault.delay_min_ms}–${fault.delay_max_ms} ms`;
  const words = [delay, fault?.loss && `${percent(fault.loss)} loss`].filter(Boolean).join(", ");
  set(group, { "data-link": isCut(a, b) ? "cut" : fault ? "faulty" : isActive ? "active" : "idle" });
  set(line, { x1: `${from.x}%`, y1: `${from.y}%`, x2: `${to.x}%`, y2: `${to.y}%` });
  say(set(text, { x: `${(from.x + to.x) / 2}%`, y: `${(from.y + to.y) / 2}%` }), isCut(a, b) ? "×" : words);
}

/** @type {() => string} */
function election() {
  const { mode, nodes, role, node_id, term } = latest.status;
  if (mode !== "raft") return "In quorum mode the leader is fixed: there are no elections.";
  const backers = (own) =>
    nodes.filter((node) => ownStatus(node)?.term === own.term && ownStatus(node).voted_for === own.storage_id);
  const standing = nodes.map(ownStatus).filter((own) => own?.role === "candidate");
  const sentences = standing.map(
    (own) => `${own.node_id} is a candidate in term ${own.term}, with ${counted(backers(own).length, "vote")}.`,
  );
  const votes = role === "leader" ? backers(latest.status).map(nodeName) : [];
  const leads = `${node_id} leads in term ${term}${votes.length ? `, backed by ${listed(votes)}` : ""}.`;
  return [role === "leader" ? leads : "No member leads.", ...sentences].join(" ");
}

/** @type {() => void} */
function show() {
  if (!latest.status || !isShown("cluster")) return;
  const { nodes } = latest.status;
  const links = nodes.flatMap((a) => neighbours(a).flatMap((b) => (a.url < b.url ? [[a, b]] : [])));
  const makeLink = () => svg("g", {}, svg("line"), svg("text"));
  keepRows($("map-links"), links, (link) => link.map(nodeName).join(" "), makeLink, fillLink);
  keepRows($("map-nodes"), nodes, nodeName, makeNode, fillNode);
  $("map").classList.toggle("crowded", nodes.length > 8);
  say($("election"), election());
  $("map-hint").hidden = areFaultsOff();
  $("faults-off").hidden = !areFaultsOff();
  $("heal").disabled = areFaultsOff();
}

for (const kind of ["status", "survey", "faults", "view"]) on(kind, show);
$("heal").onclick = repairAll;
