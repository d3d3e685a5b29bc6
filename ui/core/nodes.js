// Each node has one colour (Okabe–Ito) and one shape. They follow from the list of nodes alone, and not
// from the order of events, so they are the same at every load.
import { latest, on } from "./bus.js";
import { $, el, keepRows, set, svg } from "./dom.js";

/**
 * An element of `nodes` in `/api/status`.
 * @typedef {{node_id: string | null, url: string, role: string, state: string} & Record<string, any>} ClusterNode
 */

const SHAPES = [
  "M-5-5H5V5H-5Z",
  "M0-6A6 6 0 1 1-.01-6Z",
  "M0-6.5 6.5 5H-6.5Z",
  "M0-7 7 0 0 7-7 0Z",
  "M0 6.5 6.5-5H-6.5Z",
  "M-3-6H3L6.5 0 3 6H-3L-6.5 0Z",
  "M-2-6H2V-2H6V2H2V6H-2V2H-6V-2H-2Z",
  "M-6-4 0-6.5 6-4 4 6H-4Z",
];
/** Grey, for a node that an event names before any status does. */
const UNLISTED_SLOT = 6;
/** @type {Map<string, number>} By name and by address: a node's id is unknown until it has responded. */
const slots = new Map();

/** @type {(node: ClusterNode) => string} */
export const nodeName = (node) => node.node_id ?? node.url;

/**
 * The role in a node's own status, or in its element of `nodes`. The API calls a read replica a learner.
 * @type {(node?: {role?: string, replica?: boolean}) => string | undefined}
 */
export const roleOf = (node) => (node?.replica ? "replica" : node?.role);

/**
 * The leader, unless there is none or it is down.
 * @type {() => ClusterNode | undefined}
 */
export const leaderNode = () => latest.status?.nodes.find(({ role, state }) => role === "leader" && state !== "down");

/**
 * The followers that count for a quorum, whether they are up or not.
 * @type {() => ClusterNode[]}
 */
export const followerNodes = () => latest.status.nodes.filter(({ role }) => role !== "leader" && role !== "learner");

/**
 * The version, or in raft mode the log index, up to which a node holds everything.
 * @type {(node: ClusterNode) => number | null | undefined}
 */
export const positionOf = (node) => node.acked_version ?? node.match_index;

/**
 * The nodes by slot. "follower3" takes slot 3, and so keeps it in a shorter list, such as that of a follower
 * without a leader. The other nodes fill the gaps.
 * @type {(nodes: ClusterNode[]) => Map<number, ClusterNode>}
 */
function assignSlots(nodes) {
  const owners = new Map();
  const others = [];
  for (const node of nodes) {
    const number = Number(node.node_id?.match(/\d+$/)?.[0]);
    if (number < SHAPES.length && !owners.has(number)) owners.set(number, node);
    else others.push(node);
  }

  for (let slot = 0; others.length; slot++) {
    if (!owners.has(slot)) owners.set(slot, others.shift());
  }
  return owners;
}

on("status", ({ nodes }) => {
  for (const [slot, node] of assignSlots(nodes)) slots.set(node.url, slot).set(nodeName(node), slot);
  for (const element of document.querySelectorAll("[data-node]")) paint(element, element.dataset.node);
});

/**
 * Gives an element the colour of a node, and a path its shape too. Each status renews both.
 * @type {<E extends Element>(element: E, name: string) => E}
 */
export function paint(element, name) {
  const slot = slots.get(name) ?? UNLISTED_SLOT;
  for (const colour of SHAPES.keys()) element.classList.toggle(`node-${colour}`, colour === slot % 8);

  // A ninth node shares a colour, not colour and shape.
  const shape = SHAPES[(slot + Math.floor(slot / 8)) % 8];
  return set(element, { "data-node": name, d: element.matches("path") && shape });
}

/** @type {(name: string) => SVGElement} */
export const nodeMark = (name) => paint(svg("path", { class: "mark" }), name);

/** @type {(name: string) => SVGElement} */
export const nodeIcon = (name) => svg("svg", { viewBox: "-8 -8 16 16", "aria-hidden": "true" }, nodeMark(name));

/** @type {(name: string) => HTMLElement} */
export const nodeLabel = (name) => el("span", { class: "node" }, nodeIcon(name), name);

/**
 * Keeps one row per node in a table: a copy of the <template> after the table, with the node's name in its first cell and
 * at the end of its labels. Cells take the classes of their columns' headers. `prepare` runs once for each row.
 * @type {(id: string, nodes: ClusterNode[], fill?: (row: HTMLTableRowElement, node: ClusterNode) => void,
 *   prepare?: (row: HTMLTableRowElement, name: string) => void) => void}
 */
export function keepNodes(id, nodes, fill, prepare) {
  const table = $(id);
  const make = (node) => {
    const row = table.nextElementSibling.content.firstElementChild.cloneNode(true);
    for (const [i, { className, textContent, dataset }] of [...table.tHead.rows[0].cells].entries()) {
      set(row.cells[i], { class: className, "data-label": dataset[latest.status.mode] ?? textContent });
    }
    row.cells[0].prepend(nodeLabel(nodeName(node)));
    for (const field of row.querySelectorAll("[aria-label]")) field.ariaLabel += ` ${nodeName(node)}`;
    prepare?.(row, nodeName(node));
    return row;
  };
  keepRows(table.tBodies[0], nodes, nodeName, make, fill);
}
