// The entry: keeps one stream of events open while the page is visible, and says so when the page is not live.
import { $, el, emit, latest, nodeName, say } from "./page.js";
import "./cluster.js";
import "./curves.js";
import "./commands.js";
import "./flight.js";

const KINDS = ["status", "rates", "predict", "flight", "log", "event"];
const SILENCE_MAX_MS = 1900; // `status` comes each second, and a lost node has to be told within two
let source = null, openedAt = 0, heardAt = 0;

function open() {
  source?.close();
  source = new EventSource("api/events");
  openedAt = Date.now();
  source.onerror = () => showContact(false);
  for (const kind of KINDS) {
    source.addEventListener(kind, (event) => {
      heardAt = Date.now();
      emit(kind, JSON.parse(event.data));
      showContact(true);
    });
  }
}

/** Live, or grey with the time since the last event and links to the other nodes, which this page may not call. */
function showContact(isLive) {
  const contact = $("contact"), verdict = $("verdict").firstElementChild?.textContent ?? "";
  document.body.classList.toggle("lost", !isLive && heardAt > 0);
  const title = `${isLive ? verdict.replace(/\.$/, "") : "No contact"} · quorate`;
  if (document.title !== title) document.title = title;
  if (isLive) return say(contact, "Live");
  if (!heardAt) return say(contact, "Connecting…");
  const isOther = ({ url }) => /^https?:/.test(url) && new URL(url).host !== location.host;
  const others = (latest.status?.nodes ?? []).filter(isOther);
  const links = others.flatMap((node) => [" ", el("a", { href: node.url }, nodeName(node))]);
  const seconds = Math.round((Date.now() - heardAt) / 1000);
  const words = `No contact for ${seconds} s. This is the last known state; the page reconnects by itself.`;
  contact.replaceChildren(words, links.length ? " Other nodes:" : "", ...links);
}

setInterval(() => {
  if (document.hidden) return;
  if (Date.now() - Math.max(heardAt, openedAt) > SILENCE_MAX_MS) showContact(false);
  // The browser reconnects after a lost connection, but not after an error status, such as a proxy's 502.
  if (source.readyState === EventSource.CLOSED && Date.now() - openedAt > 1000) open();
}, 500);
document.addEventListener("visibilitychange", () => (document.hidden ? source.close() : open()));

showContact(false);
open();
