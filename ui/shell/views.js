// Shows one view at a time. The fragment names it, and may have parameters: `#keys?prefix=user/`.
import { emit, latest, on } from "../core/bus.js";
import { $, set } from "../core/dom.js";

/** @typedef {{name: string, parameters: Record<string, string>}} View */

const links = [...document.querySelectorAll("#views a")];
const names = links.map(({ hash }) => hash.slice(1));
/** The fragment of what is shown. */
let shownHash = "";
/** @type {(next: View) => boolean} */
let mayLeave = () => true;

/**
 * Lets `guard` keep the page where it is, by returning false.
 * @type {(guard: typeof mayLeave) => void}
 */
export function beforeLeaving(guard) {
  mayLeave = guard;
}

/** @type {() => void} */
export function showView() {
  const [, wanted, query] = /^#?([^?]*)\??(.*)$/s.exec(location.hash);
  // The charts of the first view are empty without load, and a service has other questions.
  const first = latest.serving?.mode === "raft" ? "cluster" : names[0];
  const name = names.includes(wanted) ? wanted : first;
  const view = { name, parameters: Object.fromEntries(new URLSearchParams(query)) };
  if (!mayLeave(view)) {
    // After Back, the current entry is an earlier one, which must stay in the browser's history.
    history.pushState(null, "", shownHash);
    return;
  }

  shownHash = location.hash;
  for (const [i, each] of names.entries()) {
    $(`view-${each}`).hidden = each !== name;
    set(links[i], { "aria-current": each === name && "page" });
  }
  if (latest.view && latest.view.name !== name) scrollTo(0, 0);
  document.body.dataset.view = name;
  emit("view", view);
}

/**
 * A link to the current view with some parameters changed; empty ones are left out.
 * @type {(changes: Record<string, string>) => string}
 */
export function linkWith(changes) {
  const parameters = Object.entries({ ...latest.view.parameters, ...changes }).filter(([, value]) => value);
  return `#${latest.view.name}${parameters.length ? `?${new URLSearchParams(parameters)}` : ""}`;
}

/**
 * Changes parameters without an entry in the browser's history.
 * @type {(changes: Record<string, string>) => void}
 */
export function replaceParameters(changes) {
  history.replaceState(null, "", linkWith(changes));
  showView();
}

addEventListener("hashchange", showView);
let mode;
on("serving", (serving) => {
  if (serving.mode === mode) return;
  mode = serving.mode;
  showView();
});

// If the page got shorter than the window's lower edge, the browser would scroll back and move controls under the pointer.
const root = document.documentElement;
addEventListener("scroll", () => {
  // Safari scrolls beyond the end.
  const top = Math.min(scrollY, root.scrollHeight - root.clientHeight);
  root.style.minHeight = `calc(100% + ${Math.floor(top)}px)`;
});
// The view may be much shorter at the new size, and the window would be left empty.
addEventListener("resize", () => root.style.removeProperty("min-height"));
