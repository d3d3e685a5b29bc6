//! Finds out that the client of a stream, a long poll or a blocking query is gone, so that its slot is free for another.
//!
//! A client that has *left* has closed its connection. That looks the same as one that has only closed its sending side, as `nc` does, until
//! something is sent to it: the first then resets the connection, and the next write fails.
//!
//! A client that has *vanished*, with its machine or its network, says nothing. The kernel is told to break the connection when it has
//! acknowledged nothing for a while, and from then on it is one that has left.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use futures::future::{pending, ready};
use futures::{StreamExt, stream};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::guard::GuardState;
use crate::observe::REPEATED;

/// The pause before each probe. A reset takes a round trip, which may be short or long.
const PROBE_PAUSES_MS: [u64; 4] = [0, 10, 200, 2_000];

/// The times of `HEADER_TIMEOUT` after which a silent client has vanished.
const SILENT_TIMEOUTS_MAX: u32 = 3;

/// Tells a handler that its client has stopped sending. Only the requests that [`may_wait`] have one that ever does.
#[derive(Clone, Default)]
pub(crate) struct Departure(pub(super) Option<Arc<dyn AsRef<GuardState> + Send + Sync>>);

pub(super) fn may_wait(path: &str) -> bool {
    path == "/watch" || path.starts_with("/v1/")
}

impl Departure {
    pub(crate) fn of(head: &Parts) -> Departure {
        head.extensions.get().cloned().unwrap_or_default()
    }

    pub(crate) async fn wait(&self) {
        match self.0.as_deref().map(AsRef::<GuardState>::as_ref) {
            Some(guard) => guard.left().await,
            None => pending().await,
        }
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

/// Has the kernel break the connection if its client vanishes. That also hits one that leaves its receive buffer full for as long, so
/// `None` lifts it again: a watch can resume, and a download cannot.
pub(super) fn limit_silence(socket: &TcpStream, header_timeout: Option<Duration>) {
    // Keep-alives are set in whole seconds. They are sent only while no data is in flight, and the user timeout covers both cases.
    let (socket, interval) =
        (SockRef::from(socket), header_timeout.map(|time| time.max(Duration::from_secs(1))));
    let set = match interval {
        Some(interval) => {
            socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(interval).with_interval(interval))
        }
        None => socket.set_keepalive(false),
    };
    let set = set
        .and_then(|()| socket.set_tcp_user_timeout(interval.map(|interval| interval * SILENT_TIMEOUTS_MAX)));
    if let Err(error) = set {
        tracing::warn!(target: REPEATED, %error, "cannot set TCP timeouts: a client that vanishes keeps its slot for minutes");
    }
}
