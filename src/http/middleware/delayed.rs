//! Writes that wait for a starting leader.
//!
//! All waiters go on together, in no order. So a write that its client has given up meanwhile could replace
//! that client's next one, and is rejected instead. The end of a connection arrives only after the body, which
//! stays unread during the wait: the gate marks the request, and the extractor of its body checks the mark.
//!
//! A client that has only closed its sending side looks the same. It gets the 503, and can try again at once.

use axum::extract::Request;
use axum::http::request::Parts;

use crate::http::codec::error::ApiError;
use crate::http::server::departure::Departure;
use crate::input::QuorumSize;
use crate::replication::reason::Reason;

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

/// Fails if a write has waited, and its client has left. The body must have been read.
pub(crate) async fn check_client(head: &Parts) -> Result<(), ApiError> {
    if let Some(DelayedWrite(departure)) = head.extensions.get()
        && Box::pin(departure.has_happened()).await
    {
        let message = "the client closed its side of the connection while the leader was starting: nothing was \
                       stored, try again";
        // The requests that are pipelined behind this one were given up too.
        return Err(ApiError::unavailable(Reason::Recovering, message).closing());
    }
    Ok(())
}
