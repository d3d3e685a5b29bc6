// Each node has one colour (Okabe–Ito) and one shape on the whole page, in the order in which the nodes were first seen.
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

// A node's id is unknown until it has responded, so its slot goes by its address. An event may name it before any status.
on("status", ({ nodes }) => {
  for (const node of nodes) {
    const slot = slots.get(node.url) ?? slotOf(nodeName(node));
    slots.set(node.url, slot).set(nodeName(node), slot);
  }
});

/** @type {(name: string) => number} */
function slotOf(name) {
  if (!slots.has(name)) {
    const taken = new Set(slots.values());
    let free = 0;
    while (taken.has(free)) free++;
    slots.set(name, free);
  }
  return slots.get(name);
}

/** @type {(name: string) => string} */
export const nodeClass = (name) => `node-${slotOf(name) % 8}`;

/** @type {(name: string) => SVGElement} */
export function nodeMark(name) {
  const slot = slotOf(name); // a ninth node shares a colour, not colour and shape
  return svg("path", { class: `mark ${nodeClass(name)}`, d: SHAPES[(slot + Math.floor(slot / 8)) % 8] });
}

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
