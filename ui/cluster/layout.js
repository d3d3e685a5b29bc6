// Where the nodes are on the map. A raft member keeps its position whoever leads; a quorum-mode leader is the centre.
import { latest } from "../core/bus.js";

/**
 * In percent of the map's width and height.
 * @type {(node: import("../core/nodes.js").ClusterNode) => {x: number, y: number}}
 */
export function positionOnMap(node) {
  const { mode, nodes } = latest.status;
  const ring = nodes.filter(({ role }) => mode === "raft" || role !== "leader");
  const nth = ring.findIndex(({ url }) => url === node.url);
  if (nth < 0 || nodes.length === 1) return { x: 50, y: 47 };
  const angle = 2 * Math.PI * (nth / ring.length + (ring.length < 3 ? 0.25 : 0));
  return { x: 50 + 37 * Math.sin(angle), y: 47 - 37 * Math.cos(angle) };
}
