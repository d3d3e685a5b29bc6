// Locks among the keys: those of `quorate lock` and the clients, and those of Consul's sessions.
import { atLeader, get } from "../core/api.js";
import { count, counted, listed } from "../core/numbers.js";
import { holderOf, localQuery, readCopy } from "./store.js";

/**
 * `waiters` has their names, the next one first. Consul's locks have no queue, and a token may be unable to read one.
 * @typedef {{holder: string, waiters?: string[]}} Lock
 */

const QUEUES = "_quorate/probe/lock/";
/** A search for locks reads values, so it ends after this many keys. */
const SEARCHED_MAX = 200;
const NAMED_MAX = 3;
const DANGER = "A holder goes on working until it notices the loss, while another client may take the lock.";

/** @type {(value: any) => boolean} */
export const isLockValue = (value) => typeof value?.holder === "string" && typeof value.id === "string";

/** @type {(path: string, prefix: string, limit: number) => Promise<{data?: Record<string, any>, next?: string}>} */
const listValues = async (path, prefix, limit) => (await get(`${path}?${localQuery({ prefix, limit })}`, 2000)).json;

/** @type {(names: string[]) => string} */
const firstOf = (names) =>
  listed(names.length > NAMED_MAX ? [...names.slice(0, NAMED_MAX), `${count(names.length - NAMED_MAX)} more`] : names);

/**
 * The lock that a key holds, if any. Without a TTL, a value of the same shape is ordinary data.
 * @type {(key: string, copy: import("./store.js").Copy) => Promise<Lock | undefined>}
 */
export async function lockOf(key, { session, value, expiresAt }) {
  if (session) return { holder: await holderOf(session) };
  const own = expiresAt && JSON.parse(value);
  if (!isLockValue(own)) return undefined;
  const prefix = `${QUEUES}${key}#`;
  const { data } = await listValues("/data", prefix, 5000);
  // A ticket's value is its rank, or 0 while its version is. Another `#` belongs to the name of another lock.
  const tickets = Object.entries(data ?? {}).sort(([, a], [, b]) => (a.value || a.version) - (b.value || b.version));
  const waiters = tickets.flatMap(([name]) => {
    // A ticket has only the id if the holder's name would exceed MAX_KEY_BYTES.
    const [, id, holder] = /^([^#=]*)=?([^#]*)$/.exec(name.slice(prefix.length)) ?? [];
    return id === undefined || id === own.id ? [] : [holder || `id ${id.slice(0, 8)}`];
  });
  return { holder: own.holder, waiters: data && waiters };
}

/** @type {(lock: Lock) => string} */
export const describeLock = ({ holder, waiters }) =>
  `locked by ${holder}${waiters?.length ? `, ${count(waiters.length)} waiting` : ""}`;

/**
 * A further sentence with the queue, if there is one.
 * @type {(lock?: Lock) => string}
 */
export const describeQueue = (lock) => (lock?.waiters?.length ? ` Next in line: ${firstOf(lock.waiters)}.` : "");

/**
 * Asks whether a change may take a lock from its holder.
 * @type {(verb: string, key: string, lock: Lock) => boolean}
 */
export const confirmTaking = (verb, key, lock) =>
  confirm(`${key} is ${describeLock(lock)}. ${DANGER} ${verb} it anyway?`);

/**
 * The lock at a key that may not exist. The leader is asked, because the serving node may lag.
 * @type {(key: string) => Promise<Lock | undefined>}
 */
export async function findLock(key) {
  const { data = {} } = await listValues(atLeader("/data"), key, 1);
  return Object.hasOwn(data, key) ? lockOf(key, await readCopy(atLeader("/read"), key)) : undefined;
}

/**
 * Further sentences about the locks that a delete of a prefix would take; nothing if there are none.
 * @type {(prefix: string) => Promise<string>}
 */
export async function warnOfLocks(prefix) {
  const { data, next } = await listValues(atLeader("/data"), prefix, SEARCHED_MAX);
  const locks = [];
  for (const [key, { value }] of Object.entries(data ?? {})) {
    if (!isLockValue(value) && !value?.$session) continue;
    const lock = await lockOf(key, await readCopy(atLeader("/read"), key));
    if (lock) locks.push(`${key} (${describeLock(lock)})`);
  }
  const found = locks.length ? ` This takes ${counted(locks.length, "lock")}: ${firstOf(locks)}. ${DANGER}` : "";
  return data && next === undefined ? found : `${found} Not all of these keys were checked for locks.`;
}
