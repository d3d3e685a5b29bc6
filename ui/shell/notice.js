// The result of an action that has no place of its own. It floats above the page, so that nothing moves.
import { $, say } from "../core/dom.js";

let timer = 0;

/** @type {(text: string) => void} */
export function notify(text) {
  say($("notice"), text);
  clearTimeout(timer);
  timer = setTimeout(() => say($("notice"), ""), 8000);
}
