//! Writes that wait for a starting leader.
//!
//! All waiters go on together, in no order. So a write that its client has given up meanwhile could replace
//! that client's next one, and is rejected instead. The end of a connection arrives only after the body, which
//! stays unread during the wait: the gate marks the request, and the extractor of its body checks the mark.
//!
//! A client that has only closed its sending side looks the same. It gets the 503, and can try again at once.
//!
//! The client of a relayed write is known only to the follower. So the leader hands such a write back after the
//! wait, and the follower checks its client and sends the write again.

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};

use crate::http::Api;
use crate::http::codec::body;
use crate::http::codec::error::ApiError;
use crate::http::server::departure::Departure;
use crate::input::QuorumSize;
use crate::reason::Reason;

/// Asks the leader to hand a write back if it has waited. A client would not send it again.
pub(crate) const HAND_BACK: HeaderName = HeaderName::from_static("quorate-hand-back");
/// The status of a write that is handed back. No handler has seen it.
pub(crate) const HANDED_BACK: StatusCode = StatusCode::TEMPORARY_REDIRECT;

/// The mark of a write that has waited.
#[derive(Clone)]
struct DelayedWrite(Departure);

/// How many of `all` followers a write asks for with `quorum`, or else 0. Its handler rejects a wrong value.
pub(super) fn followers_asked(request: &Request, all: usize) -> usize {
    let query = match request.uri().query() {
        Some(query) if !request.method().is_safe() => query,
        _ => return 0,
    };
    let asked = url::form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "quorum");
    asked.and_then(|(_, text)| text.parse::<QuorumSize>().ok()).map_or(0, |quorum| quorum.of(all))
}

/// Marks a request that has waited, if it is a write.
pub(super) fn mark(request: &mut Request, departure: Departure) {
    if !request.method().is_safe() {
        request.extensions_mut().insert(DelayedWrite(departure));
    }
}

/// The response to a request with [`HAND_BACK`] that has waited.
pub(super) async fn hand_back(api: &Api, request: Request) -> Response {
    let (head, body) = request.into_parts();
    body::discard(&head.headers, body, api.limits.header_timeout).await;
    HANDED_BACK.into_response()
}

/// Fails if a write has waited, and its client has left. The body must have been read.
pub(crate) async fn check_client(head: &Parts) -> Result<(), ApiError> {
    match head.extensions.get() {
        Some(DelayedWrite(departure)) => check_departure(departure).await,
        None => Ok(()),
    }
}

/// Fails if the client of a write that has waited has left.
pub(crate) async fn check_departure(departure: &Departure) -> Result<(), ApiError> {
    if Box::pin(departure.has_happened()).await {
        let message = "the client closed its side of the connection while the leader was starting: nothing was \
                       stored, try again";
        // The requests that are pipelined behind this one were given up too.
        return Err(ApiError::unavailable(Reason::Recovering, message).closing());
    }
    Ok(())
}
