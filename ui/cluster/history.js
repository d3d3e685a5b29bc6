// What has happened since the page was opened, newest first.
import { latest, on } from "../core/bus.js";
import { $, el } from "../core/dom.js";
import { nodeName } from "../core/nodes.js";

const KEPT = 50;
let term = null;

/** @type {(unixMs: number, message: string) => void} */
function add(unixMs, message) {
  $("events").prepend(el("p", {}, el("time", {}, new Date(unixMs).toLocaleTimeString("en-GB")), message));
  $("events").children[KEPT]?.remove();
}

/** @type {(url: string) => string} */
const named = (url) => nodeName(latest.status?.nodes.find((node) => node.url === url) ?? { url });

on("event", ({ unix_ms, message }) => add(unix_ms, message.replace(/^https?:\S+/, named)));
on("status", (status) => {
  if (status.mode !== "raft" || status.role !== "leader") return;
  if (term !== null && status.term > term) add(Date.now(), `${status.node_id} won the election of term ${status.term}`);
  term = Math.max(term ?? 0, status.term);
});
