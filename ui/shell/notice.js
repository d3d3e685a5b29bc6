// The result of an action that has no place of its own. It floats above the page, so that nothing moves.
import { $, say } from "../core/dom.js";

const SHOWN_MS_MIN = 8000;
const READING_MS_PER_CHARACTER = 80;
let timer = 0;

/** @type {(text: string) => void} */
export function notify(text) {
  say($("notice"), text);
  clearTimeout(timer);
  timer = setTimeout(() => say($("notice"), ""), Math.max(SHOWN_MS_MIN, text.length * READING_MS_PER_CHARACTER));
}
