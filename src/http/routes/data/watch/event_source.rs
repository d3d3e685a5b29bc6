//! Responses of server-sent events.
//!
//! A browser's `EventSource` reconnects after a stream that ends, but closes for good after any status other than 200. So in place of a 503 it gets a stream
//! with the error as its only event. Other clients retry by themselves, and keep the 503.

use axum::body::{Body, Bytes};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use futures::{Stream, StreamExt};

use super::last_event_id;
use crate::http::codec::response::typed;
use crate::http::middleware::hosts::is_browser;
use crate::store::Version;

const EVENT_STREAM: &str = "text/event-stream";

/// The routes that respond with server-sent events.
pub(in crate::http) const STREAM_PATHS: [&str; 2] = ["/watch", "/api/events"];

/// A response of these events, each item a whole number of them. They are encoded already, which axum's `Sse` has no way to take: all
/// watches of a change share one copy of its text, so a large value is not in memory once for each slow reader.
pub(in crate::http) fn response(events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let mut response = typed(Body::from_stream(events.map(Ok::<_, !>)), EVENT_STREAM);
    // nginx would hold the events back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// The first lines of a stream. They are one block, because the end of a block without an `id` makes a reader forget its last one.
pub(in crate::http) fn preamble(id: Option<Version>) -> String {
    id.map_or_default(|id| format!("id: {id}\n")) + "retry: 1000\n\n"
}

/// The event that says why this node cannot serve the stream. `json` has no line breaks.
pub(super) fn unavailable(json: &str) -> String {
    format!("event: unavailable\ndata: {json}\n\n")
}

/// Adapts the response to a request for a stream that had these headers.
pub(in crate::http) async fn keep_retrying(request: &HeaderMap, response: Response) -> Response {
    let is_event_source =
        request.get(ACCEPT).is_some_and(|accept| accept == EVENT_STREAM) && is_browser(request);
    if response.status() != StatusCode::SERVICE_UNAVAILABLE || !is_event_source {
        return response;
    }
    let (mut parts, error) = response.into_parts();
    // The body of an error is in memory, so this does not fail.
    let error = axum::body::to_bytes(error, usize::MAX).await.unwrap_or_default();
    parts.status = StatusCode::OK;
    parts.headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    let events =
        preamble(last_event_id(request).ok().flatten()) + &unavailable(&String::from_utf8_lossy(&error));
    Response::from_parts(parts, Body::from(events))
}
