//! One connection: HTTP/1.1 until it ends, within the limits of [`super::timeouts`].

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{self, Bytes};
use axum::extract::Request;
use axum::http::Version;
use axum::http::header::CONNECTION;
use axum::response::Response;
use bytes::BytesMut;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use super::guard::{Guard, GuardMemory, RefusedRequest};
use super::head::HEAD_BYTES_MAX;
use super::messages::{FirstMessage, MessageResponse};
use super::slots::Place;
use super::timeouts::{ConnectionWatch, KEEP_ALIVE};
use super::{endless, messages};
use crate::http::Routes;
use crate::http::middleware::auth::Principal;
use crate::tasks::Tasks;

/// Serves a connection until it is closed.
pub(crate) async fn serve(
    stream: TcpStream,
    routes: Routes,
    watch: Arc<ConnectionWatch>,
    place: &Place,
    tasks: Tasks,
) {
    let mut next = Some((stream, Bytes::new()));
    // Each part in a box of its own: a stream may last for days, and needs much less memory.
    while let Some((stream, read_ahead)) = next.take() {
        match Box::pin(drive(stream, read_ahead, &routes, &watch, place, tasks.stopping())).await {
            None => {}
            Some(TakenConnection::Endless(stream, answer)) => {
                if let Err(error) = Box::pin(endless::send(stream, answer, KEEP_ALIVE)).await {
                    tracing::debug!(%error, "a stream ended before its answer did");
                }
            }
            Some(TakenConnection::Messages(first)) => {
                match Box::pin(messages::serve(first, &routes, &tasks)).await {
                    Ok(given_back) => next = given_back,
                    Err(error) => tracing::debug!(%error, "a connection of another node broke"),
                }
                watch.rest();
            }
        }
    }
}

/// A connection that was taken from `hyper`, with the answer that it was about to send.
enum TakenConnection {
    Endless(TcpStream, Response),
    Messages(FirstMessage),
}

/// Serves a connection with `hyper` until it is closed or, once `stopping`, its open request is answered; or until an answer takes it
/// over. `read_ahead` was read from it already.
async fn drive(
    stream: TcpStream,
    read_ahead: Bytes,
    routes: &Routes,
    watch: &Arc<ConnectionWatch>,
    place: &Place,
    stopping: impl Future<Output = ()>,
) -> Option<TakenConnection> {
    let refusal = Arc::new(RefusedRequest::default());
    let io =
        TokioIo::new(Guard::new(WatchedStream { stream, read_ahead, watch: watch.clone() }, refusal.clone()));
    // An answer that takes the connection over, and the decision on its request.
    let taken = Mutex::new(None);
    let taker = &taken;
    let service = service_fn(|request: Request<Incoming>| {
        let (is_first, arrived_at) = watch.work(!request.body().is_end_stream());
        let request = request.map(|body| match body.is_end_stream() {
            // Nothing to wait for, so nothing to allocate.
            true => body::Body::empty(),
            false => body::Body::new(RequestBody { body, watch: watch.clone() }),
        });
        let (fault, decision) = (refusal.of_next(), routes.admit(&request));
        // The first request decides whether the connection is a peer's or a client's.
        if is_first && fault.is_none() && decision.principal == Principal::Peer {
            watch.is_peer();
        }
        let needs_place = is_first && decision.principal != Principal::Peer && place.is_kept();
        let is_http_1_0 = request.version() == Version::HTTP_10;
        let may_be_endless = is_first && endless::is_possible(&request);
        let may_take_messages =
            is_first && decision.principal == Principal::Peer && messages::is_possible(&request);
        async move {
            // A head that was refused names no route that could be trusted.
            let kind = if fault.is_some() { routes.traffic().unreadable() } else { decision.kind };
            let mut answer = match fault {
                Some(fault) => routes.refuse(fault),
                None if needs_place && !place.exchange().await => routes.refuse_crowded(request).await,
                None => routes.answer(request, decision).await,
            };
            // In HTTP/1.0 an answer without a length ends with the connection.
            if is_http_1_0
                && (answer.headers().contains_key(CONNECTION) || answer.body().size_hint().exact().is_none())
            {
                // `hyper` would add `keep-alive` to an answer of HTTP/1.1, whatever it says itself.
                *answer.version_mut() = Version::HTTP_10;
            }
            let answered_at = watch.rest();
            routes.count(kind, answer.status(), answered_at.saturating_duration_since(arrived_at));
            // A connection that was asked to close stays with `hyper`, which closes it.
            let takes_messages = may_take_messages
                && !watch.is_asked_to_close()
                && answer.extensions().get::<MessageResponse>().is_some();
            if takes_messages || (may_be_endless && endless::is_endless(&answer)) {
                *taker.lock() = Some((answer, decision));
                // `hyper` is dropped before it would get an answer.
                return pending().await;
            }
            Ok::<_, Infallible>(answer)
        }
    });
    let mut connection = http1::Builder::new()
        .header_read_timeout(None)
        // A connection keeps the buffer that a large body has grown, by default 400 kB. It only has to hold the largest head.
        .max_buf_size(HEAD_BYTES_MAX + 1024)
        // A client may close its sending side once its request is sent (`nc` does), and still wants the answer.
        .half_close(true)
        .serve_connection(io, service);
    let mut stopping = pin!(stopping);
    let mut alarm = pin!(sleep_until(watch.deadline().unwrap_or_else(Instant::now)));
    let mut is_closing = false;
    poll_fn(|context| {
        loop {
            if let Poll::Ready(result) = Pin::new(&mut connection).poll(context) {
                if let Err(error) = result {
                    tracing::debug!(%error, "a connection broke");
                }
                return Poll::Ready(());
            }
            if taken.lock().is_some() {
                return Poll::Ready(());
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
                tracing::debug!("a connection was closed: its head or its next request took too long");
                return Poll::Ready(());
            }
            alarm.as_mut().reset(deadline);
        }
    })
    .await;
    let (answer, decision) = taken.lock().take()?;
    let http1::Parts { io, read_buf, .. } = connection.into_parts();
    let (WatchedStream { stream, .. }, remembered) = io.into_inner().into_parts();
    watch.work(false);
    if endless::is_endless(&answer) {
        return Some(TakenConnection::Endless(stream, answer));
    }
    let is_last = remembered.is_none();
    let GuardMemory { lines, kept } = remembered.unwrap_or_default();
    let mut read_ahead = BytesMut::from(&*read_buf);
    read_ahead.extend_from_slice(&kept);
    Some(TakenConnection::Messages(FirstMessage {
        stream,
        lines,
        read_ahead,
        response: answer,
        is_last,
        decision,
    }))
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
        self.watch.received_all();
    }
}

/// A stream that notifies its watch when bytes are read or written.
struct WatchedStream {
    stream: TcpStream,
    /// What was read before.
    read_ahead: Bytes,
    watch: Arc<ConnectionWatch>,
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.read_ahead.is_empty() {
            let length = self.read_ahead.len().min(buffer.remaining());
            buffer.put_slice(&self.read_ahead.split_to(length));
            self.watch.received();
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if buffer.filled().len() > before {
            self.watch.received();
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.watch.sent();
        Poll::Ready(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        self.watch.sent();
        Poll::Ready(result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
