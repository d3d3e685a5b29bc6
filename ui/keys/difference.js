// The two sides of a change, with the place where they differ marked.
import { el } from "../core/dom.js";
import { counted, exactDuration } from "../core/numbers.js";
import { bytesOf } from "./store.js";

/** @typedef {import("./store.js").Change} Change */
/** @typedef {{text: string, note: string}} Side */
/** @typedef {[head: string, different: string, tail: string]} Parts */

/** A row shows this many characters of a value, or of the place where two differ. */
const SHOWN_MAX = 48;
const CONTEXT = 12;
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** @type {(state?: import("./store.js").State, reason?: string) => Side} */
function sideOf(state, reason) {
  if (!state) return { text: "", note: reason ?? "no such key" };
  if (state.isHeld) return { text: "", note: "held by a lease or a session" };

  const { value, size, text, flags, ttlMs } = state;
  const isBinary = size !== undefined && text === undefined;
  const hex = () => Array.from(bytesOf(value), (byte) => byte.toString(16).padStart(2, "0")).join(" ");
  const notes = [
    (isBinary || size === 0) && counted(size, "byte"),
    flags && `flags ${flags}`,
    ttlMs && `TTL ${exactDuration(ttlMs)}`,
  ];
  return { text: isBinary ? hex() : (text ?? value), note: notes.filter(Boolean).join(", ") };
}

/** @type {(change: Change) => Side[]} */
function sidesOf({ before, after, reason }) {
  const old = sideOf(before);
  const now = sideOf(after, reason);
  if (old.text !== now.text || old.note !== now.note) return [old, now];

  // Only the envelope differs, as between the number 1 and Consul's text 1.
  return [before, after].map(({ value }) => ({ text: value, note: old.note }));
}

/** @type {(text: string, other: string) => Parts} */
function split(text, other) {
  if (!other || other === text) return ["", "", text];
  const shared = Math.min(text.length, other.length);
  const isSecondHalf = (index) => /[\udc00-\udfff]/.test(text[index] ?? "");

  let start = 0;
  while (start < shared && text[start] === other[start]) start++;
  let same = 0;
  while (same < shared - start && text.at(-1 - same) === other.at(-1 - same)) same++;
  let end = text.length - same;

  // Two emoji may share half of their surrogate pair.
  if (isSecondHalf(start)) start--;
  if (isSecondHalf(end)) end++;
  return [text.slice(0, start), text.slice(start, end), text.slice(end)];
}

/** @type {(parts: Parts) => Parts} */
function excerpt([head, different, tail]) {
  const first = (text, length) => (text.length > length ? `${text.slice(0, length).replace(/\p{Cs}/u, "")}…` : text);
  const context = head.length > CONTEXT ? `…${head.slice(-CONTEXT).replace(/\p{Cs}/u, "")}` : head;

  const room = SHOWN_MAX - different.length;
  if (room < 0) return [context, first(different, SHOWN_MAX), ""];
  return [context, different, first(tail, Math.max(CONTEXT, room - context.length))];
}

/**
 * The contents of two elements: the old side and the new one. Unless `isWhole`, long values are cut to the
 * place where they differ. Characters that a browser would not show are escaped.
 * @type {(change: Change, isWhole: boolean) => Array<Array<Node | string>>}
 */
export function compare(change, isWhole) {
  const sides = sidesOf(change);
  const isCut = !isWhole && sides.some(({ text }) => text.length > SHOWN_MAX);
  const unseen = isWhole ? /(?![\n\t])[\p{Cc}\p{Cf}]/gu : /[\p{Cc}\p{Cf}]/gu;
  const escaped = (text) => text.replace(unseen, (char) => ESCAPES[char] ?? `\\u{${char.codePointAt(0).toString(16)}}`);

  return sides.map(({ text, note }, i) => {
    const parts = split(text, sides[1 - i].text);
    const [head, different, tail] = (isCut ? excerpt(parts) : parts).map(escaped);
    const remark = note && el("small", {}, `${text ? " " : ""}(${note})`);
    return [head, el("mark", {}, different), tail, remark];
  });
}
