// The entry of a node that demands tokens: asks for a token, and starts the page once the node accepts one.
import { $, say } from "../core/dom.js";
import { currentToken, replaceToken } from "../core/token.js";

/**
 * What the current token may do; null if the node rejects it.
 * @type {() => Promise<{name: string, role: string, prefixes: string[]} | null>}
 */
async function askWho() {
  const headers = { authorization: `Bearer ${currentToken()}` };
  const response = await fetch("api/whoami", { headers, cache: "no-store" }).catch(() => null);
  return response?.ok ? response.json() : null;
}

document.body.classList.add("login");
say($("token-title"), "Log in");
let who = currentToken() && (await askWho());
while (!who) {
  if (await replaceToken(currentToken())) who = await askWho();
}
say($("who-name"), `${who.name} (${who.role}${who.prefixes.length ? `: ${who.prefixes.join(", ")}` : ""})`);
$("who").hidden = false;
// The token is only in memory, and so is all that was read with it.
$("log-out").onclick = () => location.reload();
await import("../page.js");
