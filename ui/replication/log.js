// The end of the log. A node holds every entry up to one, so a bar for each node is exact.
import { latest, on } from "../core/bus.js";
import { $, fillTable, keepRows, say, set, svg } from "../core/dom.js";
import { keepNodes, nodeName, paint, positionOf } from "../core/nodes.js";
import { clamp, count } from "../core/numbers.js";

const SHOWN = 64;

on("status", (status) => {
  const isRaft = status.mode === "raft";
  const last = status.last_index ?? status.version;
  const first = Math.max(0, last - SHOWN);
  const held = (node) => positionOf(node) ?? 0;
  const followers = status.nodes.filter((node) => node.role !== "leader");
  const stable = status.commit_index ?? followers.map(held).sort((a, b) => b - a)[status.write_quorum - 1] ?? 0;
  const cells = (index) => clamp(index - first, 0, SHOWN);
  const at = (index) => `${(cells(index) / SHOWN) * 100}%`;
  keepNodes("log", status.nodes, (row, node) => {
    const [, holds, line] = row.cells[1].firstChild.children;
    const own = held(node);
    set(holds, { x2: at(own), pathLength: cells(own), class: "cells", "data-value": own });
    paint(holds, nodeName(node));
    set(line, { x1: at(stable), x2: at(stable) });
  });
  // Above the nodes, each epoch or term has a colour of its own.
  const begun = (latest.log?.entries ?? []).filter(({ term }, i, all) => term !== all[i - 1]?.term);
  const make = () => svg("svg", {}, svg("rect", { width: "100%" }), svg("text", { x: 6, y: 9 }));
  const fill = (area, { term, index }) => {
    const end = begun.find((next) => next.index > index)?.index ?? last + 1;
    set(area, { x: at(index - 1), width: at(end - index + first) });
    say(area.lastChild, `${isRaft ? "term" : "epoch"} ${term}`, term);
  };
  keepRows($("terms"), begun, ({ term }) => term, make, fill);
  const sentences = [
    isRaft
      ? `The last ${SHOWN} log entries, up to index ${count(last)}.`
      : `The last ${SHOWN} versions, up to ${count(last)}.`,
    `Everything left of the line is ${isRaft ? "committed" : "held by the write quorum"}.`,
    begun.length > 1 ? `A new leader began at ${count(begun.at(-1).index)}.` : "",
  ];
  say($("log-sentence"), sentences.join(" "));
});

on("log", ({ entries }) => {
  const row = ({ index, op, key, version, committed }) => [
    [count(index), index],
    op,
    key,
    [count(version), version],
    committed ? "held by the quorum" : "stored",
  ];
  fillTable($("log-table"), ["Log index", "Operation", "Key", "Store version", "State"], () =>
    entries.toReversed().map(row),
  );
});
