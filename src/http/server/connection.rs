//! One connection: `hyper` parses its requests and gives them to the gate, within the limits of
//! [`super::timeouts`].
//!
//! A request that `hyper` cannot parse never reaches the gate: it gets a bare 400, 414 or 431, and the
//! connection ends.
//!
//! A connection whose client may still be sending is closed in two steps: first the sending side, and the
//! rest once the client has closed its side, or after [`LINGER`]. A socket with unread bytes would be reset,
//! and the client might not see the response.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{self, Bytes};
use axum::extract::Request;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode, Version};
use axum::response::Response;
use futures::FutureExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::departure::{Departure, may_wait, vanished};
use super::idle::{ConnectionGuard, Crowd};
use super::slots::Place;
use super::socket::{Socket, SocketState};
use super::timeouts::ConnectionWatch;
use crate::http::turns::paced_response;
use crate::security::{Accepted, Channel, Security};

/// The size of a request line and its headers together. `hyper` itself allows 100 headers and a URL of
/// 65,534 bytes.
const HEADERS_BYTES_MAX: usize = 128 << 10;

/// The time that a client has to close its side after it was rejected.
const LINGER: Duration = Duration::from_secs(1);

/// The state of a connection. It lives as long as the socket, also after an upgrade.
pub(crate) struct Connection {
    socket: SocketState,
    // The order matters: the slot is free before anybody hears that the connection has left.
    slot: Place,
    _entry: ConnectionGuard,
}

/// Where a connection comes from.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    /// The sender's address.
    pub address: SocketAddr,
    /// What its handshake has proved.
    pub channel: Channel,
}

/// What serves the requests of connections.
pub(crate) trait Respond: Send + Sync + 'static {
    fn respond(&self, request: Request, arrival: Arrival) -> impl Future<Output = Response> + Send;
}

/// What the connection knows of a request.
pub(crate) struct Arrival {
    /// When its headers were complete.
    pub at: Instant,
    /// The time since the request before it on this connection.
    pub cycle: Option<Duration>,
    /// The connection, if this is its first request.
    pub first_of: Option<Arc<Connection>>,
    /// Its sender.
    pub origin: Origin,
    /// Tells that its sender has stopped sending.
    pub departure: Departure,
}

impl AsRef<SocketState> for Connection {
    fn as_ref(&self) -> &SocketState {
        &self.socket
    }
}

impl Connection {
    pub(super) fn new(slot: Place, crowd: &Crowd, header_timeout: Duration) -> Arc<Connection> {
        let watch = Arc::new(ConnectionWatch::new(header_timeout));
        Arc::new(Connection { _entry: crowd.enter(watch.clone()), socket: SocketState::new(watch), slot })
    }

    /// Records whose connection this is. Returns false for a client that has a slot of the peers, and gets no other.
    pub(crate) async fn identify(self: Arc<Self>, is_peer: bool) -> bool {
        if is_peer {
            self.socket.watch.pin();
        }
        is_peer || !self.slot.is_kept() || self.slot.exchange().await
    }

    /// Completes the handshake, if there is one, and serves the connection. The handshake counts towards the time for the first head.
    pub(super) async fn accept(
        self: Arc<Self>,
        (stream, address): (TcpStream, SocketAddr),
        security: Security,
        gate: Arc<impl Respond>,
        stopping: impl Future<Output = ()>,
    ) {
        let Ok(local) = stream.local_addr() else { return };
        let (watch, mut stopping) = (&self.socket.watch, pin!(stopping));
        let is_asked_to_close = poll_fn(|context| {
            watch.wake(context.waker());
            if watch.is_asked_to_close() { Poll::Ready(()) } else { Poll::Pending }
        });
        let accepted = tokio::select! {
            biased;
            accepted = security.accept(stream, address.ip()) => accepted,
            () = sleep_until(watch.deadline().unwrap_or_else(Instant::now)) => return,
            () = is_asked_to_close => return,
            () = &mut stopping => return,
        };
        match accepted {
            Ok((stream, channel)) => {
                let origin = Origin { address, channel };
                let served = pin!(self.clone().serve(stream, origin, &*gate, stopping));
                tokio::select! {
                    biased;
                    () = served => {}
                    () = vanished(&self.socket, local, address) => {
                        tracing::debug!(from = %address, "a connection was closed: its client has vanished");
                    }
                }
            }
            Err(error) => tracing::debug!(%error, from = %address, "a TLS handshake has failed"),
        }
    }

    /// Serves the connection until it is closed or upgraded, or, once `stopping`, until its open request has a response.
    async fn serve(
        self: Arc<Self>,
        stream: Accepted,
        origin: Origin,
        gate: &impl Respond,
        stopping: impl Future<Output = ()>,
    ) {
        let service = service_fn(|request| self.respond(gate, origin, request));
        let mut connection = http1::Builder::new()
            .header_read_timeout(None)
            .max_header_size(HEADERS_BYTES_MAX)
            // A connection keeps the buffer that a large body has grown, by default 400 kB. It only has to hold the largest head.
            .max_buf_size(HEADERS_BYTES_MAX)
            // A client may close its sending side once its request is sent (`nc` does), and still wants the response.
            .half_close(true)
            .serve_connection(TokioIo::new(Socket::new(stream, self.clone())), service)
            .with_upgrades();
        let watch = &self.socket.watch;
        let mut stopping = pin!(stopping);
        let mut alarm = pin!(sleep_until(watch.deadline().unwrap_or_else(Instant::now)));
        let mut is_closing = false;
        let ended = poll_fn(|context| {
            loop {
                if let Poll::Ready(result) = Pin::new(&mut connection).poll(context) {
                    return Poll::Ready(Some(result));
                }
                watch.wake(context.waker());
                if !is_closing && (watch.is_asked_to_close() || stopping.as_mut().poll(context).is_ready()) {
                    is_closing = true;
                    watch.stop();
                    Pin::new(&mut connection).graceful_shutdown();
                    continue;
                }
                let Some(deadline) = watch.deadline() else { return Poll::Pending };
                // The timer is set again only if it would fire too late, or has fired too early: a busy connection moves
                // its deadline with every request, and setting a timer takes a lock.
                if deadline < alarm.deadline() {
                    alarm.as_mut().reset(deadline);
                }
                ready!(alarm.as_mut().poll(context));
                if deadline <= Instant::now() {
                    tracing::debug!("a connection was closed: its headers or its next request took too long");
                    return Poll::Ready(None);
                }
                alarm.as_mut().reset(deadline);
            }
        });
        let Some(result) = ended.await else { return };
        let is_malformed = result.as_ref().is_err_and(hyper::Error::is_parse);
        if let Err(error) = result {
            tracing::debug!(%error, "a connection broke");
        }

        // An upgrade has taken the socket. Otherwise `hyper` has closed its sending side.
        let Some(http1::Parts { io, read_buf, .. }) = connection.into_parts() else { return };
        if is_malformed || watch.is_body_unread() || !read_buf.trim_ascii().is_empty() {
            let mut socket = io.into_inner();
            let until = Instant::now() + LINGER;
            let until = watch.deadline().map_or(until, |deadline| deadline.min(until));
            let _ = timeout_at(until, poll_fn(|context| socket.poll_end(context))).await;
        }
    }

    fn respond<'a, Gate: Respond>(
        self: &'a Arc<Self>,
        gate: &'a Gate,
        origin: Origin,
        request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response, !>> + use<'a, Gate> {
        let watch = &self.socket.watch;
        let (previous_at, at) = watch.work(!request.body().is_end_stream());
        let mut request = request.map(|body| match body.is_end_stream() {
            // Nothing to wait for, so nothing to allocate.
            true => body::Body::empty(),
            false => body::Body::new(RequestBody { body, watch: watch.clone() }),
        });
        let departure = Departure(Some(self.clone()));
        if may_wait(request.uri().path()) {
            request.extensions_mut().insert(departure.clone());
        }
        let first_of = previous_at.is_none().then(|| self.clone());
        let cycle = previous_at.map(|previous_at| at - previous_at);
        let version = request.version();
        gate.respond(request, Arrival { at, cycle, first_of, origin, departure }).map(move |response| {
            watch.rest();
            Ok(self.frame(response, version))
        })
    }

    /// Settles what concerns the connection in a response to a request of this version.
    fn frame(self: &Arc<Self>, mut response: Response, version: Version) -> Response {
        match response.status() {
            StatusCode::SWITCHING_PROTOCOLS => self.socket.upgrade(),
            // The router's length is that of this response, not of the one that it stands for (RFC 9110, 8.6).
            StatusCode::NOT_MODIFIED => drop(response.headers_mut().remove(CONTENT_LENGTH)),
            _ => {}
        }
        let is_streamed = response.body().size_hint().exact().is_none();
        // In HTTP/1.0 a response without a length ends with the connection.
        if version == Version::HTTP_10 && (is_streamed || response.headers().contains_key(CONNECTION)) {
            // `hyper` would add `keep-alive` to a response of HTTP/1.1, whatever it says itself.
            *response.version_mut() = Version::HTTP_10;
        }
        if is_streamed && response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream")
        {
            // A quiet stream is not an idle connection.
            self.socket.watch.pin();
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            self.socket.begin_endless();
            let probed = response.map(|events| Departure(Some(self.clone())).probe(events, b":\n\n"));
            return paced_response(probed, true);
        }
        paced_response(response, false)
    }
}

/// The body of a request. Notifies the connection's watch when all of it has arrived.
struct RequestBody {
    body: Incoming,
    watch: Arc<ConnectionWatch>,
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none() || self.body.is_end_stream() {
            self.watch.received_all();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.watch.stop_receiving();
    }
}
