// What all parts of the page share: events between the parts, elements, numbers in words, a colour and a shape for each
// node, and calls to the server. Text reaches the page only as text nodes: keys and values may contain markup.

// ---- Events: stream.js emits what the server sends; the parts emit "pick", the quorum that the reader looks at.
const listeners = {};
export const latest = {};
export const on = (kind, listener) => (listeners[kind] ??= []).push(listener);
export function emit(kind, data) {
  latest[kind] = data;
  for (const listener of listeners[kind] ?? []) listener(data);
}
/** The quorum that the page explains: the one picked by the reader, else the one that the cluster runs with. */
export const pickedQuorum = () => latest.pick ?? latest.status?.write_quorum ?? latest.predict?.write_quorum ?? 1;

// ---- Elements
export const $ = (id) => document.getElementById(id);
export function set(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === false) element.removeAttribute(name);
    else if (element.getAttribute(name) !== String(value)) element.setAttribute(name, value);
  }
  return element;
}
function build(element, attributes, children) {
  set(element, attributes).append(...children);
  return element;
}
const SVG = "http://www.w3.org/2000/svg";
export const el = (name, attributes = {}, ...children) => build(document.createElement(name), attributes, children);
export const svg = (name, attributes = {}, ...children) => build(document.createElementNS(SVG, name), attributes, children);
/** Sets a text, and beside it the server's exact value. An unchanged text is left alone: a selection survives. */
export function say(element, text, value) {
  if (element.textContent !== text) element.textContent = text;
  return set(element, { "data-value": value == null ? null : String(value) });
}
/** Keeps one child per key, in the order of the items: `make(item)` builds it once, `fill(child, item)` updates it. */
export function keepRows(parent, items, key, make, fill) {
  const old = new Map([...parent.children].map((row, i) => [row.dataset.key ?? i, row])); // the server's have no key
  items.forEach((item, i) => {
    const row = old.get(String(key(item))) ?? set(make(item), { "data-key": key(item) });
    old.delete(row.dataset.key);
    if (parent.children[i] !== row) parent.insertBefore(row, parent.children[i] ?? null);
    fill(row, item);
  });
  for (const row of old.values()) row.remove();
}
/**
 * Keeps one row per node in a table: a copy of the <template> after the table, with the node's name in its first cell and
 * at the end of its labels. Cells look as the heads of their columns say. `prepare(row, name)` runs once for each.
 */
export function keepNodes(id, nodes, fill, prepare = () => {}) {
  const table = $(id), template = table.nextElementSibling;
  keepRows(table.tBodies[0], nodes, nodeName, (node) => {
    const row = template.content.firstElementChild.cloneNode(true), name = nodeName(node);
    [...table.tHead.rows[0].cells].forEach(({ className, textContent }, i) =>
      set(row.cells[i], { class: className, "data-label": textContent }));
    row.cells[0].prepend(nodeLabel(name));
    for (const field of row.querySelectorAll("[aria-label]")) field.ariaLabel += ` ${name}`;
    prepare(row, name);
    return row;
  }, fill);
}
/** Fills a table, only while its <details> is open. `rows()` answers cells: a text, or [text, exact value]. */
export function fillTable(table, heads, rows) {
  const details = table.closest("details");
  const fill = () => {
    const body = rows(), cells = (name) => el("tr", {}, ...heads.map((_, i) => el(name, { class: i ? "num" : null })));
    if (table.rows.length !== body.length + 1 || table.rows[0].cells.length !== heads.length) {
      table.replaceChildren(el("thead", {}, cells("th")), el("tbody", {}, ...body.map(() => cells("td"))));
    }
    [heads, ...body].forEach((row, i) => heads.forEach((_, j) => say(table.rows[i].cells[j], ...[row[j] ?? ""].flat())));
  };
  if (!details || details.open) fill();
  if (details) details.ontoggle = () => details.open && fill();
}

/** Arrow keys, Home and End move a slider. */
export function onArrows(slider, move) {
  slider.onkeydown = (event) => {
    const steps = { ArrowRight: 1, ArrowUp: 1, ArrowLeft: -1, ArrowDown: -1, Home: -Infinity, End: Infinity };
    if (!steps[event.key]) return;
    event.preventDefault();
    move(steps[event.key]);
  };
}

// ---- Numbers. The element beside each carries the exact one in data-value.
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
export const count = (value) => (value == null ? "–" : whole.format(value));
export function ms(value) {
  if (value == null) return "–";
  if (value < 0.1) return `${Number(value.toPrecision(2))}\u00a0ms`;
  return `${value < 100 ? value.toFixed(value < 10 ? 2 : 1) : whole.format(value)}\u00a0ms`;
}
/** A share in percent. It never rounds to a certainty that it is not. */
export function percent(share) {
  if (share == null) return "–";
  if (share > 0 && share < 0.001) return "< 0.1\u00a0%";
  if (share < 1 && share > 0.999) return "> 99.9\u00a0%";
  return `${(share * 100).toFixed(share % 1 && (share < 0.0995 || share > 0.9) ? 1 : 0)}\u00a0%`;
}

export const clamp = (value, low, high) => Math.min(high, Math.max(low, value));
/** The item with the smallest distance, and the median; undefined if there is none. */
export const nearest = (items, distance) => items.reduce((a, b) => (distance(b) < distance(a) ? b : a), items[0]);
export const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

// ---- Nodes: one colour (Okabe–Ito) and one shape each, in the order in which the nodes were first seen
const SHAPES = [
  "M-5-5H5V5H-5Z", "M0-6A6 6 0 1 1-.01-6Z", "M0-6.5 6.5 5H-6.5Z", "M0-7 7 0 0 7-7 0Z", "M0 6.5 6.5-5H-6.5Z",
  "M-3-6H3L6.5 0 3 6H-3L-6.5 0Z", "M-2-6H2V-2H6V2H2V6H-2V2H-6V-2H-2Z", "M-6-4 0-6.5 6-4 4 6H-4Z",
];
const places = new Map();
export const nodeName = (node) => node.node_id ?? node.url;
/** A node's id is unknown until it has answered; its place is known by its address and does not change then. */
on("status", ({ nodes }) => nodes.forEach((node) => places.set(nodeName(node), placeOf(node.url))));
function placeOf(name) {
  if (!places.has(name)) places.set(name, new Set(places.values()).size);
  return places.get(name);
}
export const nodeClass = (id) => `node-${placeOf(id) % 8}`;
export function nodeMark(id) {
  const place = placeOf(id); // a ninth node shares a colour, not colour and shape
  return svg("path", { class: `mark ${nodeClass(id)}`, d: SHAPES[(place + Math.floor(place / 8)) % 8] });
}
export const nodeLabel = (id) =>
  el("span", { class: "node" }, svg("svg", { viewBox: "-8 -8 16 16", "aria-hidden": "true" }, nodeMark(id)), id);

// ---- Calls. The token stays in this variable: neither storage nor an address holds it.
let token = null;
function askToken() {
  const dialog = $("token"), form = dialog.querySelector("form");
  dialog.returnValue = ""; // as after Cancel
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => { resolve(dialog.returnValue && form.token.value); form.reset(); };
  });
}
export const urlOf = (route) => new URL(`.${route}`, location.href).href; // a proxy may serve the node below a prefix
/** Answers {status, json, text}. `json.message` says what went wrong; the status is 0 when no answer came. */
export async function call(method, path, body) {
  const headers = {};
  if (body) headers["content-type"] = "application/json";
  if (token) headers.authorization = `Bearer ${token}`;
  try {
    const response = await fetch(urlOf(path), { method, headers, body }), text = await response.text();
    if (response.status === 401 && (token = await askToken())) return call(method, path, body);
    let json = { message: text };
    try { json = JSON.parse(text); } catch { /* not JSON: the text says what it is */ }
    return { status: response.status, json, text };
  } catch (error) {
    const message = `No answer came${method === "GET" ? "" : ": the change may have been made"}.`;
    return { status: 0, json: { message }, text: String(error) };
  }
}
