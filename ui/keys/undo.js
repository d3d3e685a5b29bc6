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
/** @typedef {import("./store.js").Changes} Changes */
/** @typedef {import("./store.js").Command} Command */
/** @typedef {import("./store.js").State} State */
/** @typedef {{change: Change, historyId?: string, first: number}} Choice A row, its history, and where that began. */

/** The keys of a transaction that are named. */
const NAMED_MAX = 5;

/** @type {Choice | undefined} It stays when newer changes push its row out. */
let chosen;

/** @type {(text: string) => string} */
const shellWord = (text) => (/^[\w/.:@+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** @type {(a?: State, b?: State) => boolean} */
const isSame = (a, b) => a?.value === b?.value && a?.ttlMs === b?.ttlMs && a?.isHeld === b?.isHeld;

/** @type {(state?: State) => boolean} */
const hasHolder = (state) => Boolean(state?.isHeld || (state?.ttlMs && isLockValue(JSON.parse(state.value))));

/**
 * The versions of some steps, as `--change` takes them. Adjacent ones are joined.
 * @type {(steps: Command["steps"]) => string}
 */
function versionsOf(steps) {
  const ranges = [];
  for (const [first, last] of steps) {
    const previous = ranges.at(-1);
    if (previous?.last === first - 1) previous.last = last;
    else ranges.push({ first, last });
  }
  return ranges.map(({ first, last }) => (first === last ? first : `${first}-${last}`)).join(",");
}

/**
 * Shows the line that undoes the chosen change with all steps of its `command`, if a key history that begins at
 * version `first` has them.
 * @type {(command: Command | undefined, first: number) => void}
 */
function showLine(command, first) {
  const isCut = command !== undefined && first > command.start + 1;
  $("undo-line").hidden = isCut;
  $("undo-cut").hidden = !isCut;
  if (isCut) {
    say($("undo-start"), count(command.start));
    say($("undo-first"), count(first));
    return;
  }

  // On another cluster, the same version is another change. A proxy may serve the node below a path prefix.
  const url = location.origin + location.pathname.replace(/\/[^/]*$/, "");
  const versions = command ? versionsOf(command.steps) : chosen.change.version;
  const history = chosen.historyId ? ` --history-id ${shellWord(chosen.historyId)}` : "";
  say($("revert"), `quorate revert --change ${versions}${history} --url ${shellWord(url)}`);

  const steps = command?.steps.length ?? 1;
  const extent = steps > 1 ? `one command of ${count(steps)} steps` : "the whole transaction of that version";
  say($("undo-extent"), extent);
}

/**
 * What else there is to know about a change. If one save can undo it, `version` is that of its key now.
 * `page` has the newest changes of its transaction.
 * @type {(change: Change, page: Changes) => Promise<{note?: string, version?: number}>}
 */
async function examine({ version, key, before, after, reason, transaction: [first] }, page) {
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
    const choice = chosen;
    const { change } = choice;
    const [first, last] = change.transaction;
    const page = await readChanges({ before: last + 1 }, Math.min(last - first + 1, NAMED_MAX));
    if (choice !== chosen) return;

    // Since the row was listed, its command may have made more steps, and the history may have dropped some.
    if (!page.error && page.historyId === choice.historyId) {
      showLine(page.changes.find((each) => each.version >= first)?.command ?? change.command, page.first);
    }

    const { note = "", version } = await examine(change, page);
    if (choice !== chosen) return;

    say($("undo-note"), note);
    $("undo-edit").hidden = version === undefined;
    $("undo-edit").onclick = () => editEarlier(change.key, change.before, version);
  },
  (tookMs) => Math.max(1000, 4 * tookMs),
);

/** @type {(choice?: Choice) => void} */
export function showUndo(choice) {
  chosen = choice;
  $("undo").hidden = !choice;
  if (!choice) return;

  const { change, first } = choice;
  showLine(change.command, first);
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
