// The chosen row of the key history: its whole values, the command that undoes it, and the way through the editor.
import { atLeader } from "../core/api.js";
import { isShown } from "../core/bus.js";
import { $, copyOnClick, say } from "../core/dom.js";
import { count, listed } from "../core/numbers.js";
import { poll } from "../core/poll.js";
import { compare } from "./difference.js";
import { editEarlier } from "./editor.js";
import { isLockValue } from "./lock.js";
import { readChanges, readCopy } from "./store.js";

/** @typedef {import("./store.js").Change} Change */
/** @typedef {import("./store.js").State} State */

/** The keys of a transaction that are named. */
const NAMED_MAX = 5;

/** @type {Change | undefined} It stays when newer changes push its row out. */
let chosen;

/** @type {(text: string) => string} */
const shellWord = (text) => (/^[\w/.:@+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** @type {(a?: State, b?: State) => boolean} */
const isSame = (a, b) => a?.value === b?.value && a?.ttlMs === b?.ttlMs && a?.isHeld === b?.isHeld;

/** @type {(state?: State) => boolean} */
const hasHolder = (state) => Boolean(state?.isHeld || (state?.ttlMs && isLockValue(JSON.parse(state.value))));

/**
 * What else there is to know about a change. If one save can undo it, `version` is that of its key now.
 * @type {(change: Change) => Promise<{note?: string, version?: number}>}
 */
async function examine({ version, key, before, after, reason, transaction: [first, last] }) {
  const page = await readChanges({ before: last + 1 }, Math.min(last - first + 1, NAMED_MAX));
  if (page.error) return {};
  if (page.first > version) return { note: "The key history no longer has this change." };

  const keys = page.changes.filter((each) => each.version >= first).map((each) => each.key);
  keys.sort();
  if (page.next > first) return { note: `That transaction changed ${listed([...keys, "more"])}.` };
  if (keys.length > 1) return { note: `That transaction changed ${listed(keys)}.` };
  if (hasHolder(before) || hasHolder(after)) return { note: "A revert neither touches nor revives a held key." };
  if (reason === "expired")
    return { note: "An expiry is not undone. If the TTL was wrong, undo the change that set it." };

  // The copy is read first, so that a write after the look at the history fails the compare-and-swap.
  const copy = await readCopy(atLeader("/read"), key);
  const [newest] = (await readChanges({ key }, 1)).changes;
  if (copy.error || !newest) return {};
  if (copy.version && copy.version < newest.version) return {};
  if (isSame(newest.after, before)) return { note: "The key is as it was before this change." };
  if (!isSame(newest.after, after) || copy.value !== after?.value) {
    return { note: `The key has ${newest.reason === "expired" ? "expired" : "changed"} since.` };
  }
  return before ? { version: copy.version } : {};
}

const refresh = poll(
  async () => {
    if (!isShown("keys") || !chosen) return;
    const change = chosen;
    const { note = "", version } = await examine(change);
    if (change !== chosen) return;

    say($("undo-note"), note);
    $("undo-edit").hidden = version === undefined;
    $("undo-edit").onclick = () => editEarlier(change.key, change.before, version);
  },
  (tookMs) => Math.max(1000, 4 * tookMs),
);

/** @type {(change?: Change) => void} */
export function showUndo(change) {
  chosen = change;
  $("undo").hidden = !change;
  if (!change) return;

  // On another cluster, the same version is another change. A proxy may serve the node below a path prefix.
  const url = location.origin + location.pathname.replace(/\/[^/]*$/, "");
  say($("revert"), `quorate revert --change ${change.version} --url ${shellWord(url)}`);
  say($("undo-key"), change.key);
  say($("undo-version"), `version ${count(change.version)}`);
  say($("undo-note"), "");
  $("undo-edit").hidden = true;

  for (const [i, contents] of compare(change, true).entries()) {
    const box = $(i ? "undo-new" : "undo-old");
    box.replaceChildren(...contents);
    box.scrollTop = (box.querySelector("mark")?.offsetTop ?? 0) - box.clientHeight / 3;
  }
  $("undo").scrollIntoView({ block: "nearest" });
  refresh();
}

copyOnClick($("revert-copy"), $("revert"));
