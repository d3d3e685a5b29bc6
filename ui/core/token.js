// The cluster's token, or the one of a login. It stays in this module: neither storage nor an address holds it.
import { $, say, set } from "./dom.js";

const dialog = $("token");
const form = dialog.querySelector("form");
let token = null;
/** @type {Promise<boolean> | null} */
let asking = null;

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
