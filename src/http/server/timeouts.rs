//! The time limits of a connection.
//!
//! ```text
//!   accepted ──▶ head ──(head is whole)──▶ working ──(answer begins)──▶ idle ──(first byte)──▶ head …
//!            HEADER_TIMEOUT            its own limits           KEEP_ALIVE without a byte
//! ```
//!
//! `hyper` has a timer for heads, but it also runs on an idle connection: with a `HEADER_TIMEOUT` of 10 s, every client
//! that pauses that long would find its connection closed, sometimes in the middle of its next request. So there are
//! two limits. A head must be complete within `HEADER_TIMEOUT` of its first byte (of the accept, for the first one of a
//! connection), while a connection may be idle for [`KEEP_ALIVE`]. A connection with a streamed answer is idle while
//! the client reads nothing. A connection whose time is over is closed without an answer.
//!
//! When the node stops, idle connections are closed at once, and requests that have arrived are answered first. A
//! request that has arrived only in part has [`HALF_REQUEST_GRACE`] to arrive completely. Nothing was done for it yet,
//! and a client that sends slowly must not delay the stop of a node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for which a connection may be idle. Longer than usual clients keep theirs (reqwest 90 s, Go 90 s, browsers less), so
/// that the client closes it, and no request meets a connection that the node is closing.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(120);

/// The time that a request that has arrived in part has for the rest when the node stops.
const HALF_REQUEST_GRACE: Duration = Duration::from_millis(500);

/// The time limits of a connection. Shared by its parts, all of which run in one task, so the lock never blocks.
pub(crate) struct ConnectionWatch {
    pub(super) header_timeout: Duration,
    phase: Mutex<ConnectionState>,
    /// It is to make room for others.
    is_asked_to_close: AtomicBool,
    /// Wakes the connection's task.
    waker: AtomicWaker,
}

struct ConnectionState {
    /// A handler is at work; it has limits of its own.
    is_working: bool,
    /// A handler has not seen the end of its request's body yet.
    is_receiving: bool,
    /// The last request's body was not read to its end, so its client may still be sending.
    is_body_unread: bool,
    /// The time at which the node was told to stop.
    stopped_at: Option<Instant>,
    /// The time at which the head began that is being received.
    head_since: Option<Instant>,
    /// The time at which a byte last came or went.
    active_at: Instant,
    has_begun: bool,
    /// The time at which the last request arrived.
    asked_at: Option<Instant>,
    is_pinned: bool,
}

impl ConnectionState {
    fn is_between_requests(&self) -> bool {
        !self.is_working && (self.head_since.is_none() || !self.has_begun)
    }
}

impl ConnectionWatch {
    pub(crate) fn new(header_timeout: Duration) -> ConnectionWatch {
        let now = Instant::now();
        let phase = ConnectionState {
            is_working: false,
            is_receiving: false,
            is_body_unread: false,
            stopped_at: None,
            head_since: Some(now),
            active_at: now,
            has_begun: false,
            asked_at: None,
            is_pinned: false,
        };
        let (is_asked_to_close, waker) = (AtomicBool::new(false), AtomicWaker::new());
        ConnectionWatch { header_timeout, phase: Mutex::new(phase), is_asked_to_close, waker }
    }

    /// The time since which the connection is idle, if it may be closed to make room for others.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let phase = self.phase.lock();
        let may_close = phase.is_between_requests() && !phase.is_pinned && !self.is_asked_to_close();
        may_close.then_some(phase.active_at)
    }

    /// Asks the connection to close as soon as no request is open.
    pub(crate) fn ask_to_close(&self) {
        self.is_asked_to_close.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Wakes this task when the connection is asked to close.
    pub(crate) fn wake(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    pub(crate) fn is_asked_to_close(&self) -> bool {
        self.is_asked_to_close.load(Ordering::Acquire)
    }

    /// The connection is never closed to make room: it is another node's, or carries a stream of events.
    pub(crate) fn pin(&self) {
        self.phase.lock().is_pinned = true;
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let phase = self.phase.lock();
        let deadline = match phase.head_since {
            _ if phase.is_working => None,
            Some(since) => Some(since + self.header_timeout),
            None => Some(phase.active_at + KEEP_ALIVE),
        };
        match phase.stopped_at {
            Some(stopped_at) if phase.is_receiving || phase.head_since.is_some() => {
                let cut_at = stopped_at + HALF_REQUEST_GRACE;
                Some(deadline.map_or(cut_at, |deadline| deadline.min(cut_at)))
            }
            _ => deadline,
        }
    }

    /// A request is being worked on. Returns when the one before it came, if any, and when its own last byte so far came.
    pub(crate) fn work(&self, has_body: bool) -> (Option<Instant>, Instant) {
        let mut phase = self.phase.lock();
        phase.is_working = true;
        phase.is_receiving = has_body;
        phase.is_body_unread = has_body;
        phase.head_since = None;
        let at = phase.active_at;
        (phase.asked_at.replace(at), at)
    }

    /// The request is complete.
    pub(crate) fn received_all(&self) {
        let mut phase = self.phase.lock();
        phase.is_receiving = false;
        phase.is_body_unread = false;
    }

    /// The rest of the request, if there is any, will not be read.
    pub(crate) fn stop_receiving(&self) {
        self.phase.lock().is_receiving = false;
    }

    pub(crate) fn is_body_unread(&self) -> bool {
        self.phase.lock().is_body_unread
    }

    pub(crate) fn stop(&self) {
        self.phase.lock().stopped_at = Some(Instant::now());
    }

    /// The answer is about to leave. Returns the time.
    pub(crate) fn rest(&self) -> Instant {
        let mut phase = self.phase.lock();
        phase.is_working = false;
        phase.active_at = Instant::now();
        phase.active_at
    }

    pub(crate) fn received(&self, bytes: &[u8]) {
        let mut phase = self.phase.lock();
        // Some clients send a blank line after a body (RFC 9112, 2.2). It begins no request.
        if phase.is_between_requests() && bytes.iter().all(|byte| matches!(byte, b'\r' | b'\n')) {
            return;
        }

        phase.active_at = Instant::now();
        phase.has_begun = true;
        if !phase.is_working && phase.head_since.is_none() {
            phase.head_since = Some(phase.active_at);
        }
    }

    pub(crate) fn sent(&self) {
        let mut phase = self.phase.lock();
        phase.active_at = Instant::now();
        // Bytes that arrived during an answer are not parsed yet.
        phase.head_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows G2.
    #[tokio::test(start_paused = true)]
    async fn heads_are_hurried_and_idle_connections_are_not() {
        let second = Duration::from_secs(1);
        let watch = ConnectionWatch::new(second);
        let left = || watch.deadline().map(|deadline| deadline - Instant::now());
        assert_eq!(left(), Some(second), "who connects has to say something");
        watch.received(b"G");
        tokio::time::advance(second / 2).await;
        watch.received(b"G");
        assert_eq!(left(), Some(second / 2), "a dribble gains no time");
        watch.work(true);
        assert_eq!(left(), None, "handlers limit themselves");
        watch.rest();
        watch.sent();
        tokio::time::advance(second * 60).await;
        assert_eq!(left(), Some(second * 60), "an idle connection stays");
        watch.received(b"\r\n");
        assert_eq!(left(), Some(second * 60), "a blank line is no request");
        watch.received(b"G");
        assert_eq!(left(), Some(second), "the next head is hurried again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_for_answers_and_not_for_requests() {
        let watch = ConnectionWatch::new(Duration::from_secs(60));
        let left = || watch.deadline().map(|deadline| deadline - Instant::now());
        watch.work(true);
        watch.stop();
        assert_eq!(left(), Some(HALF_REQUEST_GRACE), "its body has not arrived");
        watch.received_all();
        assert_eq!(left(), None, "a request that arrived is answered");
        watch.rest();
        watch.sent();
        watch.received(b"G");
        assert_eq!(left(), Some(HALF_REQUEST_GRACE), "half a head");
    }
}
