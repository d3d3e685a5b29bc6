// The keys of the serving node, by prefix or by search, a page at a time.
//
// The page is polled: a watch of a busy prefix would flood the browser. A value is read again only when its version changes.
import { atLeader, call, outcomeOf } from "../core/api.js";
import { isShown, latest, on } from "../core/bus.js";
import { $, el, keepRows, say, set } from "../core/dom.js";
import { count, counted, duration } from "../core/numbers.js";
import { poll } from "../core/poll.js";
import { notify } from "../shell/notice.js";
import { linkWith, replaceParameters } from "../shell/views.js";
import { describeLock, lockOf, warnOfLocks } from "./lock.js";
import { countKeys, findLeases, listPage, readCopy, shortened } from "./store.js";

/** @typedef {import("./store.js").Item} Item */
/** @typedef {import("./store.js").Copy & {lease?: string, isLeaseOld: boolean, lock?: import("./lock.js").Lock}} Details */

const filter = $("key-filter");
/** The reader's position: `cursors` has the `after` of each page up to the current one. */
let query = { prefix: "", search: "", cursors: [""] };
let next;
/** @type {Map<string, Details>} The keys of the page. */
let details = new Map();

/** @type {(keys: Item[]) => Promise<typeof details>} */
async function readDetails(keys) {
  const found = new Map();
  let leaseOf = null;
  for (const { name, version } of keys) {
    let copy = details.get(name);
    if (copy?.version !== version || copy.isLeaseOld) {
      const whole = await readCopy("/read", name);
      const lock = await lockOf(name, whole);
      copy = { version: whole.version, expiresAt: whole.expiresAt, value: shortened(whole, 200), lock };
      leaseOf ??= await findLeases();
      copy.lease = leaseOf(name, version);
      // A write between the listing and the read may have changed it.
      copy.isLeaseOld = whole.version !== version;
    } else if (copy.lock?.waiters) {
      // Waiters come and go without a new version of their lock.
      copy.lock = (await lockOf(name, await readCopy("/read", name))) ?? copy.lock;
    }
    found.set(name, copy);
  }
  return found;
}

/** @type {() => HTMLElement} */
function makeRow() {
  const cells = [el("td", { class: "value" }), el("td", { class: "num" }), el("td", { class: "num" })];
  return el("tr", {}, el("th", { scope: "row" }, el("a"), el("small")), ...cells);
}

/** @type {(row: HTMLTableRowElement, item: Item) => void} */
function fillRow(row, { name, isPrefix, version }) {
  const [{ firstChild: link, lastChild: lock }, value, shownVersion, expiry] = row.children;
  const copy = (!isPrefix && details.get(name)) || {};
  const isOpen = !isPrefix && name === latest.view.parameters.key;
  set(row, { class: isPrefix ? "prefix" : null, "aria-current": isOpen && "true" });
  set(link, { href: linkWith(isPrefix ? { prefix: name } : { key: name }), title: name });
  say(link, name.slice(query.prefix.length) || name);
  const held = copy.lock && describeLock(copy.lock);
  set(say(lock, held ?? ""), { title: held });
  say(value, copy.value ?? "");
  say(shownVersion, isPrefix ? "" : count(copy.version || version), copy.version || version);
  const ttl = copy.expiresAt ? duration(copy.expiresAt - Date.now()) : "";
  set(say(expiry, copy.lease ? "lease" : ttl, copy.lease || null), { title: copy.lease || null });
}

/** @type {() => void} */
function showBreadcrumbs() {
  const parts = query.prefix.match(/[^/]*\/|[^/]+$/g) ?? [];
  const link = (text, prefix) => el("a", { href: linkWith({ prefix, search: "" }) }, text);
  const links = parts.map((part, i) => link(part, parts.slice(0, i + 1).join("")));
  $("breadcrumbs").replaceChildren(link("All keys", ""), ...links);
}

/** @type {(total?: number) => void} */
function showTotal(total) {
  const words = total === undefined ? "" : `${counted(total, "key")}${query.prefix ? " with this prefix" : ""}`;
  say($("key-count"), words, total);
  // A search shows only some of the keys that would be deleted.
  $("key-delete").disabled = !total || !query.prefix || query.search !== "";
}

/** @type {(items: Item[], note: string) => void} */
function show(items, note) {
  keepRows($("key-rows"), items, ({ name }) => name, makeRow, fillRow);
  say($("key-note"), note);
  say($("key-page"), `Page ${query.cursors.length}, read from ${latest.serving.node_id}`);
  $("key-previous").disabled = query.cursors.length === 1;
  $("key-next").disabled = next === undefined;
}

/** @type {() => Promise<void>} */
async function load() {
  if (!isShown("keys") || !latest.serving) return;
  const asked = query;
  const page = await listPage(asked.prefix, asked.search, asked.cursors.at(-1)).catch((error) => ({
    items: [],
    error,
  }));
  const found = await readDetails(page.items.filter(({ isPrefix }) => !isPrefix));
  const total = await countKeys(asked.prefix);
  if (asked !== query || !isShown("keys")) return;
  showTotal(total);
  [details, next] = [found, page.next];
  let note = "";
  if (!page.items.length) note = asked.search || asked.prefix ? "No key matches." : "There are no keys.";
  if (page.isCut) note = "There are more keys to search: continue with Next.";
  show(page.items, page.error ? `The keys cannot be listed: ${page.error.message}` : note);
}

// A long search keeps the node busy for at most a fifth of the time.
export const refreshList = poll(load, (tookMs) => Math.max(latest.serving ? 1000 : 100, 4 * tookMs));

/** @type {(cursors: string[]) => void} */
function turnTo(cursors) {
  query = { ...query, cursors };
  next = undefined;
  refreshList();
}

on("view", ({ name, parameters: { prefix = "", search = "" } }) => {
  if (name !== "keys") return;
  if (prefix !== query.prefix || search !== query.search) {
    query = { prefix, search, cursors: [""] };
    showTotal();
  }
  if (filter.prefix.value !== prefix) filter.prefix.value = prefix;
  if (filter.search.value !== search) filter.search.value = search;
  showBreadcrumbs();
  refreshList();
});
$("key-delete").onclick = async () => {
  const { prefix } = query;
  const total = counted(Number($("key-count").dataset.value), "key");
  if ($("key-delete").ariaDisabled) return;
  $("key-delete").ariaDisabled = "true";
  const warning = await warnOfLocks(prefix);
  $("key-delete").ariaDisabled = null;
  if (!confirm(`Delete every key that begins with “${prefix}” (${total})?${warning}`)) return;
  const reply = await call("POST", atLeader("/delete_prefix"), { prefix });
  const { deleted, message } = reply.json;
  const texts = { stored: `Deleted ${counted(deleted, "key")}.`, unknown: `The outcome is unknown: ${message}` };
  notify(texts[outcomeOf(reply)] ?? message);
  turnTo([""]);
};
filter.oninput = ({ target }) => replaceParameters({ [target.name]: target.value });
filter.onsubmit = (event) => event.preventDefault();
$("key-next").onclick = () => next !== undefined && turnTo([...query.cursors, next]);
$("key-previous").onclick = () => query.cursors.length > 1 && turnTo(query.cursors.slice(0, -1));
