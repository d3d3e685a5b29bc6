// The key history of the open key or directory.
import { isShown, latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { count, duration } from "../core/numbers.js";
import { poll } from "../core/poll.js";
import { compare } from "./difference.js";
import { readChanges } from "./store.js";
import { showUndo } from "./undo.js";

/** @typedef {import("./store.js").Change} Change */
/** @typedef {import("./store.js").Changes} Changes */
/** @typedef {{key: string, prefix: string}} Scope */

const ROWS = 10;
const HOUR_MS = 3_600_000;
const dateAndTime = new Intl.DateTimeFormat("en-GB", {
  year: "numeric",
  month: "short",
  day: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  timeZoneName: "short",
});

/** @type {Scope} The open key, or else the directory. */
let scope = { key: "", prefix: "" };

/** @type {string | undefined} The history of the rows. In another one, their versions are other changes. */
let historyId;

/** @type {(change: Change, page: Changes) => HTMLElement} */
function makeRow(change, page) {
  const { version, key } = change;
  const name = (key.startsWith(scope.prefix) && key.slice(scope.prefix.length)) || key;
  const [old, now] = compare(change, false);
  const row = el(
    "tr",
    {},
    el("th", { scope: "row", title: key }, name),
    el("td", { class: "value", "data-label": "old" }, ...old),
    el("td", { class: "value", "data-label": "new" }, ...now),
    say(el("td", { class: "num", "data-label": "version" }), count(version), version),
    el("td", { class: "num" }),
    el("td", {}, el("button", { "aria-label": `Undo version ${version}…` }, "Undo…")),
  );

  row.onclick = () => {
    for (const each of $("change-rows").children) set(each, { "aria-current": each === row && "true" });
    showUndo({ change, historyId: page.historyId, first: page.first });
  };
  return row;
}

/** @type {(change: Change) => string} */
function timeOf({ appliedUnixMs, ageMs }) {
  if (ageMs === undefined) return "unknown";
  return ageMs > HOUR_MS ? dateAndTime.format(appliedUnixMs) : `${duration(ageMs)} ago`;
}

/** @type {(row: HTMLTableRowElement, change: Change) => void} */
function fillRow(row, change) {
  say(row.cells[4], timeOf(change));
}

/** @type {(page: Changes) => string} */
function noteOn({ error, changes, first, isOff, next }) {
  if (error) return `The key history cannot be read: ${error}`;
  if (isOff) return "The key history is turned off: KEY_HISTORY_BYTES is 0.";
  if (next) return "There are older changes, which quorate history lists.";
  return `${changes.length ? "" : "No changes. "}The key history begins at version ${count(first)}.`;
}

const refresh = poll(
  async () => {
    if (!isShown("keys") || !latest.status) return;
    const asked = scope;
    const page = await readChanges(asked.key ? { key: asked.key } : { prefix: asked.prefix }, ROWS);
    if (asked !== scope) return;

    if (page.historyId !== historyId) $("change-rows").replaceChildren();
    historyId = page.historyId;

    const make = (change) => makeRow(change, page);
    keepRows($("change-rows"), page.changes, ({ version }) => version, make, fillRow);
    say($("changes-note"), noteOn(page));
  },
  (tookMs) => Math.max(latest.status ? 1000 : 100, 4 * tookMs),
);

on("view", ({ name, parameters: { key = "", prefix = "" } }) => {
  if (name !== "keys") return;
  if (key !== scope.key || prefix !== scope.prefix) {
    scope = { key, prefix };
    showUndo(undefined);
    $("change-rows").replaceChildren();
  }
  say($("changes-scope"), key ? `of ${key}` : prefix ? `below ${prefix}` : "of all keys");
  refresh();
});
