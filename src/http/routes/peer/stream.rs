//! The receiver's end of a stream of messages ([`PeerStream`]). It carries only messages of the route whose POST has opened it, so it
//! gives no right that the middleware has not checked.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use axum::body::{Bytes, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, UPGRADE};
use axum::response::{IntoResponse, Response};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout, timeout_at};

use super::reply;
use crate::http::Api;
use crate::http::server::timeouts::KEEP_ALIVE;
use crate::wire::{PeerPath, PeerStream, STREAM_PROTOCOL, transfer_time_max};

/// The connection of a request that offers a stream, if this node takes the offer.
pub(super) fn offer(api: &Api, path: PeerPath, request: &mut Request) -> Option<OnUpgrade> {
    let is_offer = request.headers().get(UPGRADE).is_some_and(|protocol| protocol == STREAM_PROTOCOL);
    (is_offer && api.peer_stream && path.has_stream()).then(|| request.extensions_mut().remove()).flatten()
}

/// The 101. Once it has left, a task replies to the `first` message and to all that follow.
pub(super) fn accept(
    api: &Arc<Api>,
    (path, generation): (PeerPath, u64),
    offer: OnUpgrade,
    first: Bytes,
) -> Response {
    let own = api.clone();
    api.tasks.spawn("peer stream", async move {
        let Ok(connection) = offer.await else { return };
        tracing::debug!(route = path.as_str(), "a stream of another node has begun");
        let stream = PeerStream::new(TokioIo::new(connection), own.limits.max_peer_body_bytes);
        if let Err(error) = serve(&own, (path, generation), stream, first).await {
            tracing::debug!(%error, "a stream of another node has ended");
        }
    });
    (StatusCode::SWITCHING_PROTOCOLS, [(CONNECTION, "upgrade"), (UPGRADE, STREAM_PROTOCOL)]).into_response()
}

async fn serve(
    api: &Api,
    (path, generation): (PeerPath, u64),
    mut stream: PeerStream<impl AsyncRead + AsyncWrite + Unpin>,
    mut message: Bytes,
) -> io::Result<()> {
    let route = api.traffic.route(api.traffic.find(path.as_str()));
    let mut stopping = pin!(api.tasks.stopping());
    // Its sender has to show the token again once the tokens have changed.
    while api.security.peer_generation() == generation {
        let received_at = Instant::now();
        let (status, body) = match reply(api, path, message).await {
            Ok(body) => (StatusCode::OK, body),
            Err(failure) => {
                tracing::debug!(route = route.path, ?failure, "a message on a stream was rejected");
                let (head, body) = api.render(failure, false).into_parts();
                (head.status, to_bytes(body, usize::MAX).await.map_err(io::Error::other)?)
            }
        };
        // The mark is read after the message was handled, which may have made this node a member.
        timeout(KEEP_ALIVE, stream.send_reply(status.as_u16(), &api.replication.mark(), &body)).await??;
        api.traffic.count(route, None, status, received_at.elapsed());
        message = tokio::select! {
            biased;
            () = &mut stopping => return Ok(()),
            message = receive(&mut stream) => message?,
        };
    }
    Ok(())
}

/// Waits as long as for an idle connection, plus the time that the slowest link needs for what has arrived.
async fn receive(stream: &mut PeerStream<impl AsyncRead + AsyncWrite + Unpin>) -> io::Result<Bytes> {
    let idle_until = Instant::now() + KEEP_ALIVE;
    loop {
        let received = stream.received_bytes();
        match timeout_at(idle_until + transfer_time_max(received), stream.receive()).await {
            Err(_) if stream.received_bytes() > received => {}
            message => return message?,
        }
    }
}
