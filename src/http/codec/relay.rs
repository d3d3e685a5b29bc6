//! Answers of another node, passed on to the client as they are.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use futures::stream;

use super::response::{json, typed};
use crate::wire::{Download, Downloaded, Failure, Relay};

/// Asks another node with a GET and the token in `headers`, and returns its answer, whatever its status. `kind` is the content type of a
/// success. The other node may take `timeout` for each part of the answer.
///
/// # Errors
/// If it does not answer.
pub(crate) async fn relay(
    relay: &Relay,
    to: (&str, &str),
    headers: &HeaderMap,
    kind: &'static str,
    timeout: Duration,
) -> Result<Response, Failure> {
    match relay.get(to, headers, timeout).await? {
        Downloaded::Begun(download) => Ok(typed(streamed(download, ()), kind)),
        Downloaded::Refused(answer) => {
            let mut response = json(Body::from(answer.body));
            *response.status_mut() = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::BAD_GATEWAY);
            Ok(response)
        }
    }
}

/// The body of another node's response, as it arrives. `kept` is dropped with it.
pub(crate) fn streamed<T: Send + 'static>(download: Download, kept: T) -> Body {
    Body::from_stream(stream::try_unfold((download, kept), |(mut download, kept)| async {
        let chunk = download.chunk().await.map_err(std::io::Error::other)?;
        Ok::<_, std::io::Error>(chunk.map(|chunk| (chunk, (download, kept))))
    }))
}
