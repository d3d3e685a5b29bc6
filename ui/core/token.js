// The cluster's token, or the one of a login. It stays in this module: no storage holds it, and a link that brings it
// as `#token=…` loses it at once. A fragment is sent to no server.
import { $, say, set } from "./dom.js";

const LINK = /^#token=(.*)$/s;
const dialog = $("token");
const form = dialog.querySelector("form");
let token = takeFromAddress();
/** @type {Promise<boolean> | null} */
let asking = null;

/** @type {() => string | null} */
function takeFromAddress() {
  const [, encoded] = LINK.exec(location.hash) ?? [];
  if (encoded === undefined) return null;
  history.replaceState(null, "", location.pathname + location.search);
  // Only printable ASCII fits into a header.
  const text = encoded.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16))).trim();
  return /^[ -~]+$/.test(text) ? text : null;
}

// Pasted into an open page, a link changes only the fragment.
addEventListener("hashchange", () => LINK.test(location.hash) && location.reload());

/** @type {() => string | null} */
export const currentToken = () => token;

/**
 * Whether every request needs the token, and not only changes of the cluster.
 * @type {() => boolean}
 */
export const hasLogin = () => document.body.classList.contains("login");

/**
 * After a 401 for the token `sent`: returns whether there is another one to try. Concurrent requests share one dialog.
 * @type {(sent: string | null) => Promise<boolean>}
 */
export async function replaceToken(sent) {
  if (token !== null && token !== sent) return true;
  asking ??= new Promise((resolve) => {
    token = null;
    say($("token-error"), sent === null ? "" : "That token was rejected. Nothing was changed.");
    set(form.token, { "aria-invalid": sent !== null && "true" });
    dialog.returnValue = ""; // as after Cancel
    dialog.onclose = () => {
      token = dialog.returnValue ? form.token.value.trim() : null;
      form.reset();
      asking = null;
      resolve(token !== null);
    };
    dialog.showModal();
  });
  return asking;
}
