// Requests. The page may call only the node that serves it, which relays to the others.
import { emit, latest } from "./bus.js";
import { nodeName } from "./nodes.js";
import { currentToken, hasLogin, replaceToken } from "./token.js";

/**
 * The status is 0 if no response came. `json.message` says what went wrong.
 * @typedef {{status: number, json: Record<string, any>, text: string}} Reply
 */

/**
 * A proxy may serve the node below a path prefix.
 * @type {(path: string) => string}
 */
export const urlOf = (path) => new URL(`.${path}`, location.href).href;

/** @type {(name: string, path: string) => string} */
const relayed = (name, path) => `/api/nodes/${encodeURIComponent(name)}${path}`;

/**
 * The path that reaches `path` at a node.
 * @type {(node: import("./nodes.js").ClusterNode, path: string) => string}
 */
export function atNode(node, path) {
  if (node.node_id === latest.serving?.node_id) return path;
  // A quorum-mode follower may not know its leader's name.
  return relayed(latest.status.mode === "quorum" && node.role === "leader" ? "leader" : nodeName(node), path);
}

/**
 * The path that reaches `path` at the leader. Without one it leads to the serving node, whose error says why.
 * @type {(path: string) => string}
 */
export function atLeader(path) {
  const leader = latest.status?.nodes.find(({ role }) => role === "leader");
  return leader ? atNode(leader, path) : path;
}

/** @type {(text: string) => Record<string, any>} */
function parse(text) {
  try {
    const json = JSON.parse(text);
    if (json && typeof json === "object") return json;
  } catch {
    // A proxy's own page: its text says what it is.
  }
  return { message: text };
}

/**
 * Sends a request, and asks for the token if the node does. A body that is a string is sent as it is.
 * @type {(method: string, path: string, body?: string | object, signal?: AbortSignal) => Promise<Reply>}
 */
export async function call(method, path, body, signal) {
  const token = method === "GET" && !hasLogin() ? null : currentToken();
  const headers = {};
  if (body) headers["content-type"] = "application/json";
  if (token) headers.authorization = `Bearer ${token}`;
  try {
    const payload = typeof body === "object" ? JSON.stringify(body) : body;
    const response = await fetch(urlOf(path), { method, headers, body: payload, signal, cache: "no-store" });
    const text = await response.text();
    // Revoked: back to the login, and what was read with it is gone. Another node may merely not know a new token yet.
    if (response.status === 401 && hasLogin()) {
      if (path === "/api/status") {
        emit("revoked", true);
        location.reload();
      }
    } else if (response.status === 401 && method !== "GET" && (await replaceToken(token))) {
      return call(method, path, body);
    }
    return { status: response.status, json: parse(text), text };
  } catch (error) {
    const message = `No response${method === "GET" ? "" : ": the change may have been made"}.`;
    return { status: 0, json: { message }, text: String(error) };
  }
}

/**
 * A GET that gives up: a browser has six connections per host, and a frozen node must not hold them.
 * @type {(path: string, timeoutMs?: number) => Promise<Reply>}
 */
export const get = (path, timeoutMs = 5000) => call("GET", path, undefined, AbortSignal.timeout(timeoutMs));

/**
 * An error promises that nothing was stored, unless it is a timeout, a 500, or a 5xx of a proxy, which names no node.
 * @type {(reply: Reply) => "stored" | "nowhere" | "unknown"}
 */
export function outcomeOf({ status, json }) {
  if (!json.node_id) return status >= 400 && status < 499 && status !== 408 ? "nowhere" : "unknown";
  if (status === 200) return "stored";
  return status === 500 || status === 504 ? "unknown" : "nowhere";
}
