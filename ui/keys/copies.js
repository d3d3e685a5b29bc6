// Each node's own copy of the open key, side by side.
import { atNode } from "../core/api.js";
import { isShown, latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { nodeLabel, nodeName } from "../core/nodes.js";
import { count } from "../core/numbers.js";
import { poll } from "../core/poll.js";
import { readCopy, shortened } from "./store.js";

/** @typedef {import("./store.js").Copy} Copy */

let key = "";

/**
 * How a copy compares with the leader's, or else with the newest.
 * @type {(copy: Copy, reference: number) => [state: string, words: string]}
 */
function compare({ error, version }, reference) {
  if (error) return ["unknown", "not available"];
  const words = version ? `version ${count(version)}` : "no such key";
  return version === reference ? ["same", words] : ["differs", `${words}, differs`];
}

const refresh = poll(
  async () => {
    if (!isShown("keys") || !key || !latest.status) return;
    const [asked, { nodes }] = [key, latest.status];
    const copies = await Promise.all(nodes.map((node) => readCopy(atNode(node, "/read"), asked)));
    if (asked !== key) return;
    const newest = Math.max(...copies.map(({ version }) => version ?? 0));
    const reference = copies[nodes.findIndex(({ role }) => role === "leader")]?.version ?? newest;
    const make = (node) => el("li", {}, nodeLabel(nodeName(node)), el("small"), el("code"));
    keepRows($("copies"), nodes, nodeName, make, (item, node) => {
      const copy = copies[nodes.indexOf(node)];
      const [state, words] = compare(copy, reference);
      set(item, { "data-state": state, title: copy.error });
      say(item.children[1], words, copy.version);
      say(item.children[2], shortened(copy, 160));
    });
  },
  () => (key && !$("copies").children.length ? 100 : 1000),
);

on("view", ({ name, parameters }) => {
  if (name !== "keys") return;
  if ((parameters.key ?? "") !== key) $("copies").replaceChildren();
  key = parameters.key ?? "";
  $("copies-hint").hidden = key !== "";
  refresh();
});
