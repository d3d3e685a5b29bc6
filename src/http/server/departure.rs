//! Finds out that the client of a stream, a long poll or a blocking query is gone, so that its slot is free for another.
//!
//! A client that has *left* has closed its connection. That looks the same as one that has only closed its sending side, as `nc` does, until
//! something is sent to it: the first then resets the connection, and the next write fails.
//!
//! A client that has *vanished*, with its machine or its network, acknowledges nothing. TCP keep-alives break
//! its connection if there is nothing to send, and [`vanished`] finds it otherwise.
//!
//! A client that has only *paused* leaves its receive buffer full, but acknowledges the kernel's probes.
//! `TCP_USER_TIMEOUT` would break its connection too, before it could read `lagged`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use futures::future::{pending, poll_fn, ready};
use futures::{StreamExt, stream};
use tokio::time::{sleep, timeout};

use super::socket::{SILENT_TIMEOUTS_MAX, SocketState};
use crate::net::Silence;
use crate::observe::REPEATED;

/// The pause before each probe. A reset takes a round trip, which may be short or long.
const PROBE_PAUSES_MS: [u64; 4] = [0, 10, 200, 2_000];

/// The time for which a handler pauses, so that its connection reads the socket.
const READ_PAUSE: Duration = Duration::from_millis(2);

/// The retransmissions or probes that a vanished client must have missed. A single one may be in flight.
const MISSED_ATTEMPTS_MIN: u8 = 2;

/// Tells a handler that its client has stopped sending. Only the requests that [`may_wait`] have one that ever does.
#[derive(Clone, Default)]
pub(crate) struct Departure(pub(super) Option<Arc<dyn AsRef<SocketState> + Send + Sync>>);

pub(super) fn may_wait(path: &str) -> bool {
    matches!(path, "/watch" | "/config") || path.trim_start_matches('/').starts_with("v1/")
}

impl Departure {
    pub(crate) fn of(head: &Parts) -> Departure {
        head.extensions.get().cloned().unwrap_or_default()
    }

    pub(crate) async fn wait(&self) {
        match self.0.as_deref().map(AsRef::<SocketState>::as_ref) {
            Some(socket) => socket.left().await,
            None => pending().await,
        }
    }

    /// Returns true if the client has stopped sending by now.
    pub(crate) async fn has_happened(&self) -> bool {
        // Twice: a busy runtime may learn of the socket's end only as the first pause ends.
        timeout(READ_PAUSE, self.wait()).await.is_ok() || timeout(READ_PAUSE, self.wait()).await.is_ok()
    }

    /// Sends `probe` a few times between the chunks of `body`, once the client has stopped sending.
    pub(crate) fn probe(self, body: Body, probe: &'static [u8]) -> Body {
        let probes = stream::iter(PROBE_PAUSES_MS).then(move |pause_ms| {
            let departure = self.clone();
            async move {
                departure.wait().await;
                sleep(Duration::from_millis(pause_ms)).await;
                Some(Ok(Bytes::from_static(probe)))
            }
        });
        let chunks = body.into_data_stream().map(Some).chain(stream::iter([None]));
        Body::from_stream(stream::select(chunks, probes).scan((), |(), chunk| ready(chunk)))
    }
}

/// Completes when a client has vanished while it waits. Others get more time: a watch can resume, and a
/// download cannot. The start of a wait wakes nobody, so poll this after the connection, in the same task.
pub(super) async fn vanished(socket: &SocketState, local: SocketAddr, peer: SocketAddr) {
    let interval = socket.probe_interval();
    let limit = interval * SILENT_TIMEOUTS_MAX;
    let waits = || poll_fn(move |_| if socket.is_waiting() { Poll::Ready(()) } else { Poll::Pending });
    waits().await;
    let mut pause = limit;
    loop {
        sleep(pause).await;
        waits().await;
        pause = match Silence::of(local, peer) {
            Ok(silence) if silence.time < limit => limit - silence.time,
            Ok(silence) if silence.attempts >= MISSED_ATTEMPTS_MIN => return,
            // The probes of a full buffer are up to two minutes apart.
            Ok(_) => interval,
            Err(error) => {
                tracing::warn!(target: REPEATED, %error, "cannot inspect a connection: a client that vanishes keeps its slot for minutes");
                limit
            }
        };
    }
}
