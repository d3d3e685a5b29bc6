// The table of the nodes.
import { on } from "../core/bus.js";
import { $, say, set } from "../core/dom.js";
import { keepNodes, nodeName, positionOf, roleOf } from "../core/nodes.js";
import { count } from "../core/numbers.js";
import { views } from "../core/survey.js";

/** @type {(row: HTMLTableRowElement, node: import("../core/nodes.js").ClusterNode) => void} */
function fillNode(row, node) {
  const [name, state, position, lag, contact, restart] = row.children;
  const { last_contact_ms: silence, restart: advice } = node;
  const role = roleOf(node);
  set(row, { class: node.state });
  say(name.lastChild, ["follower", node.node_id].includes(role) ? "" : ` ${role}`);
  const own = views.get(nodeName(node))?.status;
  // It responds to the page, but not to the leader.
  const isCutOff = node.state === "down" && own;
  set(say(state, isCutOff ? "no contact" : node.state.replace("_", " "), node.state), { title: node.problem });
  const held = positionOf(node) ?? own?.last_index ?? own?.version;
  say(position, count(held), held);
  say(lag, role === "leader" ? "–" : count(node.lag), node.lag);
  const heard = silence < 1000 ? "now" : `${count(silence / 1000)} s ago`;
  say(contact, role === "leader" || silence == null ? "–" : heard, silence);
  say(restart, !advice ? "–" : advice.safe ? "Yes" : `No: ${advice.why}`, advice?.safe);
}

on("status", ({ nodes, epoch }) => {
  keepNodes("nodes-table", nodes, fillNode);
  say($("fact-epoch"), epoch ?? "", epoch);
});
