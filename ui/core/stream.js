// Keeps one stream of the server's events open while the page is visible. At a follower they are the leader's.
import { emit, latest } from "./bus.js";
import { EventsWithToken } from "./events.js";
import { currentToken, hasLogin } from "./token.js";

let source = null;

/** @type {() => void} */
function open() {
  source?.close();
  source = hasLogin() ? new EventsWithToken("api/events", currentToken()) : new EventSource("api/events");
  source.addEventListener("status", ({ data }) => emit("reported", JSON.parse(data)));
  for (const kind of ["rates", "predict", "flight", "log", "event"]) {
    source.addEventListener(kind, ({ data }) => {
      // The figures of a leader that was replaced are not the cluster's.
      if (!latest.status?.isSecondHand) emit(kind, JSON.parse(data));
    });
  }
}

// The browser reconnects after a lost connection, but not after an error status, such as a proxy's 502.
setInterval(() => !document.hidden && source.readyState === EventSource.CLOSED && open(), 1000);
document.addEventListener("visibilitychange", () => (document.hidden ? source.close() : open()));
open();
