// Reads keys. Values stay JSON text, since parsing would round numbers and reorder fields.
import { atLeader, get } from "../core/api.js";
import { counted } from "../core/numbers.js";

/** @typedef {{key: string, version: number}} Listed */
/** @typedef {{name: string, isPrefix: boolean, version?: number}} Item */
/**
 * A node's copy of a key. `version` is 0 if there is no such key; `error` is set if the node could not be asked.
 * An envelope has its number of bytes in `size`, and `text` if they are readable. Consul's KV API adds `flags`, and the
 * `session` that holds the key's lock.
 * @typedef {{version?: number, value?: string, size?: number, text?: string, flags?: string, session?: string,
 *   expiresAt?: number, error?: string}} Copy
 */
/** @typedef {Copy & {ttlMs?: number, isHeld?: boolean}} State A key before or after a change. */
/**
 * A command such as an import: the version before it, and the first and last version of each of its known steps.
 * @typedef {{start: number, steps: [number, number][]}} Command
 */
/**
 * `transaction` has its first and last version, which may be those of a node's own records.
 * @typedef {{version: number, key: string, before?: State, after?: State, reason?: string,
 *   transaction: [number, number], command?: Command, appliedUnixMs?: number, ageMs?: number}} Change
 */
/**
 * @typedef {{changes: Change[], first?: number, next?: number, historyId?: string, isOff?: boolean,
 *   error?: string}} Changes
 */

const PAGE_ITEMS = 20;
/** A search, or a look for leases, ends after this many keys. */
const SCANNED_MAX = 20_000;
const LEASES = "_quorate/lease/";
/** Records of Consul's sessions and lock delays. They are below LEASES, but are neither leases nor ties. */
const SESSIONS = `${LEASES}session/`;
const LOCK_DELAYS = `${LEASES}delay/`;
/** The strings and the punctuation of JSON. */
const TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]/g;
/** Sorts after every other character in UTF-8, which is the order of keys. */
const LAST = "\u{10FFFF}";

/**
 * The query for a node's own copy. A raft member's default read would hide its lag, and fail without a majority.
 * @type {(parameters: Record<string, any>) => URLSearchParams}
 */
export const localQuery = (parameters) => new URLSearchParams({ ...parameters, consistency: "local" });

/**
 * The fields of a JSON object in their order, each value as its own text.
 * @type {(text: string) => Map<string, string>}
 */
function rawFields(text) {
  const fields = new Map();
  let [depth, name, start] = [0, null, 0];
  for (const { 0: token, index } of text.matchAll(TOKENS)) {
    if (depth === 1 && (token === "," || token === "}") && name !== null) {
      fields.set(name, text.slice(start, index).trim());
      name = null;
    } else if (depth === 1 && token === ":") start = index + 1;
    else if (depth === 1 && name === null && token[0] === '"') name = JSON.parse(token);
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
  }
  return fields;
}

/**
 * The objects of a JSON array, each as its own text.
 * @type {(text: string) => string[]}
 */
function rawObjects(text) {
  const objects = [];
  let depth = 0;
  let start = 0;
  for (const { 0: token, index } of text.matchAll(TOKENS)) {
    if (token === "{" && depth++ === 0) start = index;
    if (token === "}" && --depth === 0) objects.push(text.slice(start, index + 1));
  }
  return objects;
}

/** @type {(envelope: string) => Uint8Array} */
export function bytesOf(envelope) {
  const { $base64, $text } = JSON.parse(envelope);
  if (envelope.startsWith('{"$text"')) return new TextEncoder().encode($text);
  return Uint8Array.from(atob($base64), (char) => char.charCodeAt(0));
}

/** @type {(bytes: Uint8Array) => string | undefined} */
function readable(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    return /[^\P{Cc}\t\n\r]/u.test(text) ? undefined : text;
  } catch {
    return undefined;
  }
}

/** @type {(envelope: string) => Copy} */
function unwrap(envelope) {
  const bytes = bytesOf(envelope);
  const { $flags, $session } = JSON.parse(envelope);
  const string = (field) => (typeof field === "string" ? field : undefined);
  return { size: bytes.length, text: readable(bytes), flags: string($flags), session: string($session) };
}

/**
 * An envelope with another text. Its other fields stay, so that an edit does not release a lock.
 * @type {(envelope: string, text: string) => string}
 */
export function rewrap(envelope, text) {
  const others = [...rawFields(envelope)].slice(1).map(([name, value]) => `,${JSON.stringify(name)}:${value}`);
  return `{"$text" :${JSON.stringify(text.toWellFormed())}${others.join("")}}`;
}

/**
 * A session's name and node. Only its id, if the record is gone or the token may not read it.
 * @type {(session: string) => Promise<string>}
 */
export async function holderOf(session) {
  // `/read` rejects a node's own records, and a listing shows them.
  const key = SESSIONS + session;
  const { json } = await get(`/data?${localQuery({ prefix: key, limit: 1 })}`, 2000);
  const { name, node } = json.data?.[key]?.value ?? {};
  return `${name || `session ${session}`}${node ? ` on ${node}` : ""}`;
}

/**
 * `path` is that of `/read` at some node.
 * @type {(path: string, key: string) => Promise<Copy>}
 */
export async function readCopy(path, key) {
  const { status, json, text } = await get(`${path}?${localQuery({ key })}`, 2000);
  if (json.error === "key_not_found") return { version: 0 };
  if (status !== 200 || !json.version) return { error: json.message ?? `status ${status}` };
  const expiresAt = json.expires_in_ms === undefined ? undefined : Date.now() + json.expires_in_ms;
  const value = rawFields(text).get("value");
  return { version: json.version, value, expiresAt, ...(json.binary && unwrap(value)) };
}

/** @type {(text?: string) => State | undefined} */
function stateOf(text) {
  if (text === undefined) return undefined;
  const { binary, ttl_ms: ttlMs, held: isHeld } = JSON.parse(text);
  const value = rawFields(text).get("value");
  return { value, ttlMs, isHeld, ...(binary && unwrap(value)) };
}

/**
 * The newest changes in the leader's key history: of a key, of a prefix, or below a version.
 * @type {(filter: {key: string} | {prefix: string} | {before: number}, limit: number) => Promise<Changes>}
 */
export async function readChanges(filter, limit) {
  const { status, json, text } = await get(atLeader(`/history?${new URLSearchParams({ ...filter, limit })}`));
  if (status !== 200 || !json.changes) return { changes: [], error: json.message ?? `status ${status}` };

  const changes = rawObjects(rawFields(text).get("changes")).map((change, i) => {
    const { version, key, reason, transaction = [version, version], applied_unix_ms: appliedUnixMs } = json.changes[i];
    const fields = rawFields(change);
    const [before, after] = ["before", "after"].map((name) => stateOf(fields.get(name)));
    const ageMs = appliedUnixMs && json.now_unix_ms - appliedUnixMs;
    const command = json.commands?.find(({ steps }) => steps.some(([from, to]) => from <= version && version <= to));
    return { version, key, before, after, reason, transaction, command, appliedUnixMs, ageMs };
  });
  return { changes, first: json.first, next: json.next, historyId: json.history_id, isOff: json.max_bytes === 0 };
}

/**
 * Keys of the serving node, in order.
 * @type {(prefix: string, after: string, limit: number) => Promise<{keys: Listed[], next?: string}>}
 */
async function list(prefix, after, limit) {
  const query = localQuery({ keys_only: true, limit, ...(prefix && { prefix }), ...(after && { after }) });
  const { status, json, text } = await get(`/data?${query}`);
  if (status !== 200 || !json.data) throw new Error(json.message ?? "The listing was cut off.");
  const keys = [...rawFields(rawFields(text).get("data")).keys()];
  return { keys: keys.map((key) => ({ key, version: json.data[key].version })), next: json.next };
}

/**
 * The number of the serving node's keys with a prefix; undefined if it does not tell.
 * @type {(prefix: string) => Promise<number | undefined>}
 */
export async function countKeys(prefix) {
  const { json } = await get(`/data?${localQuery({ count_only: true, ...(prefix && { prefix }) })}`);
  return json.count;
}

/**
 * A page of the keys below a prefix. Keys that share their next part up to a slash are one item; with `search`, the keys
 * that contain it are listed instead. `next` is the `after` of the next page.
 * @type {(prefix: string, search: string, after: string) => Promise<{items: Item[], next?: string, isCut?: boolean}>}
 */
export async function listPage(prefix, search, after) {
  const items = [];
  const endOf = ({ name, isPrefix }) => (isPrefix ? name + LAST : name);
  for (let cursor = after, scanned = 0; ; ) {
    const { keys, next } = await list(prefix, cursor, search ? 2000 : 100);
    for (const { key, version } of keys) {
      const slash = search ? -1 : key.indexOf("/", prefix.length);
      const item =
        slash < 0 ? { name: key, isPrefix: false, version } : { name: key.slice(0, slash + 1), isPrefix: true };
      const isRepeated = item.isPrefix && (item.name === items.at(-1)?.name || endOf(item) === after);
      if (isRepeated || !key.slice(prefix.length).toLowerCase().includes(search.toLowerCase())) continue;
      if (items.length === PAGE_ITEMS) return { items, next: endOf(items.at(-1)) };
      items.push(item);
    }
    if (next === undefined) return { items };
    scanned += keys.length;
    if (scanned >= SCANNED_MAX) return { items, next, isCut: true };
    // The rest of a prefix is skipped, however many keys it has.
    const last = items.at(-1);
    cursor = last?.isPrefix && next.startsWith(last.name) && !next.startsWith(endOf(last)) ? endOf(last) : next;
  }
}

/**
 * Returns a function that gives the lease of a key at a version: "" for none, undefined if that cannot be told.
 * A key belongs to a lease if the record `_quorate/lease/LEASE/KEY` has the version just before its own.
 * @type {() => Promise<(key: string, version: number) => string | undefined>}
 */
export async function findLeases() {
  const ties = new Map();
  let cursor = "";
  try {
    while (cursor !== undefined && ties.size < SCANNED_MAX) {
      const { keys, next } = await list(LEASES, cursor, 5000);
      for (const { key, version } of keys) {
        if (!key.startsWith(SESSIONS) && !key.startsWith(LOCK_DELAYS)) ties.set(version + 1, key.slice(LEASES.length));
      }
      cursor = next;
    }
  } catch {
    // The cursor says that the listing is incomplete.
  }
  return (key, version) => {
    const [, lease, tied] = /^([^/]+)\/(.*)$/s.exec(ties.get(version) ?? "") ?? [];
    return tied === key ? lease : cursor === undefined ? "" : undefined;
  };
}

/**
 * The beginning of a long value, or the size of bytes that are no text.
 * @type {(copy: Copy, length: number) => string}
 */
export function shortened({ value = "", size, text }, length) {
  if (size !== undefined && !text) return counted(size, "byte");
  const whole = text ?? value;
  return whole.length > length ? `${whole.slice(0, length).toWellFormed()}…` : whole;
}
