// The link to each follower: delays, round trips and batches from recorded writes, and lag from each second's status.
import { on } from "../core/bus.js";
import { $, say, set } from "../core/dom.js";
import { keepNodes, nodeName } from "../core/nodes.js";
import { count, counted, median, ms } from "../core/numbers.js";

const SECONDS = 300;
const WIDTH = 200;
const HEIGHT = 24;
const WRITES_MAX = 100;
const lags = new Map();
const writes = new Map();

/** @type {<T>(map: Map<string, T[]>, name: string) => T[]} */
const listOf = (map, name) => map.get(name) ?? map.set(name, []).get(name);
/** @type {(node: import("../core/nodes.js").ClusterNode) => number} */
const highestLag = (node) => Math.max(...listOf(lags, nodeName(node)).map(({ lag }) => lag));

/**
 * Seconds without a figure are a gap in the line, not a guess.
 * @type {(history: Array<{second: number, lag: number}>, now: number, scale: number) => string}
 */
function sparkline(history, now, scale) {
  const segments = history.map(({ second, lag }, i) => {
    const [x, y] = [WIDTH * (1 - (now - second) / SECONDS), HEIGHT - 1 - (lag / scale) * (HEIGHT - 2)];
    return `${i && second - history[i - 1].second < 3 ? "L" : "M"}${x.toFixed(1)} ${y.toFixed(1)}`;
  });
  return segments.join("");
}

on("flight", ({ version, followers }) => {
  for (const { node_id, delay_us, sent_us, ack_us, batch } of followers) {
    if (ack_us === null) continue;
    const list = listOf(writes, node_id);
    list.push({ version, batch, drawn: delay_us / 1000, real: sent_us / 1000, trip: (ack_us - sent_us) / 1000 });
    if (list.length > WRITES_MAX) list.shift();
  }
});

on("status", (status) => {
  const now = Math.round(Date.now() / 1000);
  const followers = status.nodes.filter((node) => node.role !== "leader");
  for (const node of followers) {
    const history = listOf(lags, nodeName(node));
    if (node.lag != null && history.at(-1)?.second !== now) history.push({ second: now, lag: node.lag });
    while (history[0]?.second <= now - SECONDS) history.shift();
  }
  const scale = Math.max(10, ...followers.map(highestLag));
  keepNodes("links", followers, (row, node) => {
    const [, drawn, real, trip, batch, queue, , most] = row.children;
    const own = status.role === "leader" && node.state !== "down" ? listOf(writes, node.node_id) : [];
    for (const [name, cell] of Object.entries({ drawn, real, trip })) {
      const value = median(own.map((write) => write[name]));
      say(cell, ms(value), value);
    }
    // Every write goes to every follower, and messages are numbered: so two writes tell what was sent between them.
    const messages = own.at(-1)?.batch - own[0]?.batch;
    const size = messages > 0 ? (own.at(-1).version - own[0].version) / messages : null;
    say(batch, size?.toFixed(1) ?? "–", size);
    say(queue, count(node.lag), node.lag);
    say(most, count(highestLag(node)), highestLag(node));
    set(row.querySelector(".spark path"), { d: sparkline(listOf(lags, nodeName(node)), now, scale) });
  });
  const [last] = followers.toSorted((a, b) => b.lag - a.lag);
  const units = status.mode === "raft" ? ["log entry", "log entries"] : ["version", "versions"];
  let sentence = "No follower is known to be behind.";
  if (last?.lag) {
    sentence = `${nodeName(last)} is the furthest behind, by ${counted(last.lag, ...units)}. The lines share one scale, from 0 to ${count(scale)}.`;
  }
  say($("links-sentence"), status.role === "leader" ? sentence : "Only the leader knows each follower's lag.");
});
