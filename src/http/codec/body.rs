//! Reads a request's body. Type, size and time are checked here, before anything parses it.
//!
//! The body of a refused request is still read from the socket, up to a limit. Closing a socket with unread bytes sends
//! a reset, which can destroy the answer before the client has seen why it was refused.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, EXPECT};
use futures::{Stream, StreamExt, TryStreamExt};
use quorate_client::envelope;

use super::error::{ApiError, Code};
use super::media_type;
use crate::input::{self, Content};

/// Bytes of a refused body that are read and discarded, so that its sender receives the answer.
const DISCARD_BYTES_MAX: usize = 16 << 20;

/// Room that is made for a body before it arrives, at most: a head may promise more than ever comes.
const RESERVED_BYTES_MAX: usize = 2 << 20;

/// Reads a JSON body of at most `bytes_max` bytes, which must be there within `time_limit`.
pub(crate) fn read(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    time_limit: Duration,
) -> impl Future<Output = Result<Bytes, ApiError>> {
    read_checked(headers, body, bytes_max, time_limit, check_type(headers))
}

/// The same for a body of any type.
pub(crate) fn read_text(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    time_limit: Duration,
) -> impl Future<Output = Result<Bytes, ApiError>> {
    read_checked(headers, body, bytes_max, time_limit, check_encoding(headers))
}

/// Makes UTF-8 of a client's body, which may have a byte order mark.
pub(crate) fn decode(
    headers: &HeaderMap,
    body: Bytes,
    content: Content,
    bytes_max: usize,
) -> Result<Bytes, ApiError> {
    if !input::is_utf16(&body) {
        media_type::check_unmarked(headers)?;
    }
    match input::to_utf8(&body, content).map_err(|problem| format!("the body cannot be read: {problem}"))? {
        Cow::Borrowed(rest) if rest.len() == body.len() => Ok(body),
        Cow::Borrowed(rest) => Ok(body.slice_ref(rest)),
        // UTF-8 may be half as long again.
        Cow::Owned(converted) if converted.len() > bytes_max => Err(too_large(bytes_max)),
        Cow::Owned(converted) => Ok(converted.into()),
    }
}

/// Puts bytes into their JSON envelope, which is limited like any other value.
pub(crate) fn wrap(body: &[u8], bytes_max: usize) -> Result<Bytes, ApiError> {
    let json = envelope::wrap(body);
    if json.len() > bytes_max {
        let message = format!(
            "in its JSON envelope the value has {} bytes, more than the {bytes_max} that MAX_BODY_BYTES allows; nothing was stored",
            json.len()
        );
        return Err(ApiError::new(Code::TooLarge, message));
    }
    Ok(json.into())
}

async fn read_checked(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    time_limit: Duration,
    checked: Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    if let Err(failure) = checked {
        return Err(Box::pin(refuse(headers, body, time_limit, failure)).await);
    }
    if announced_bytes(headers).is_some_and(|bytes| bytes > bytes_max) {
        return Err(Box::pin(refuse(headers, body, time_limit, too_large(bytes_max))).await);
    }
    tokio::time::timeout(time_limit, collect(body, bytes_max)).await.map_err(|_| too_late(time_limit))?
}

/// Waits for more than `bytes` of a body, and returns all of it. If it has no more, its length is then known.
pub(crate) async fn read_ahead(body: Body, bytes: usize, time_limit: Duration) -> Result<Body, ApiError> {
    let read = async {
        let (mut start, mut rest) = (Vec::new(), body.into_data_stream());
        while let Some(chunk) = rest.try_next().await.map_err(ended_early)? {
            if start.len() + chunk.len() > bytes {
                return Ok(Body::from_stream(
                    futures::stream::iter([Ok(start.into()), Ok(chunk)]).chain(rest),
                ));
            }
            start.extend_from_slice(&chunk);
        }
        Ok(start.into())
    };
    tokio::time::timeout(time_limit, read).await.map_err(|_| too_late(time_limit))?
}

fn too_late(time_limit: Duration) -> ApiError {
    ApiError::new(
        Code::RequestTimeout,
        format!("the body did not arrive within {time_limit:?} (see HEADER_TIMEOUT); nothing was stored"),
    )
}

fn ended_early(error: axum::Error) -> ApiError {
    ApiError::invalid(format!("the body ended early: {error}; nothing was stored, send the request again"))
        .closing()
}

/// The length that the head of a request announces for its body.
pub(crate) fn announced_bytes(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Checks that the body is said to be JSON, without a content encoding.
fn check_type(headers: &HeaderMap) -> Result<(), ApiError> {
    media_type::check_json(headers)?;
    check_encoding(headers)
}

fn check_encoding(headers: &HeaderMap) -> Result<(), ApiError> {
    for encoding in headers.get_all(CONTENT_ENCODING) {
        if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") {
            let message =
                format!("the content encoding {encoding:?} is not supported; send the body as it is");
            return Err(ApiError::new(Code::UnsupportedMediaType, message));
        }
    }
    Ok(())
}

/// Reads and discards a refused body, so that the client receives the answer. Returns the error to answer with, which
/// closes the connection if it cannot be used again.
pub(crate) async fn refuse(
    headers: &HeaderMap,
    body: Body,
    time_limit: Duration,
    failure: ApiError,
) -> ApiError {
    match discard(headers, body, time_limit).await {
        true => failure,
        false => failure.closing(),
    }
}

/// Reads and discards a body. Returns whether it has ended.
pub(crate) async fn discard(headers: &HeaderMap, body: Body, time_limit: Duration) -> bool {
    if body.is_end_stream() {
        return true;
    }
    if headers.contains_key(EXPECT) {
        // The client waits for `100 Continue`, and receives the answer instead.
        return false;
    }
    // In time or not, the answer is the same.
    Box::pin(tokio::time::timeout(time_limit, drain(body.into_data_stream()))).await.unwrap_or(false)
}

async fn drain<E>(stream: impl Stream<Item = Result<Bytes, E>>) -> bool {
    let mut stream = std::pin::pin!(stream);
    let mut bytes = 0;
    while let Some(chunk) = stream.next().await {
        bytes += chunk.map_or(DISCARD_BYTES_MAX, |chunk| chunk.len());
        if bytes >= DISCARD_BYTES_MAX {
            return false;
        }
    }
    true
}

async fn collect(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    let expected = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut stream = body.into_data_stream().map_err(ended_early);
    // A small body is one chunk, which is then taken as it is.
    let Some(first) = stream.try_next().await? else { return Ok(Bytes::new()) };
    let Some(second) = stream.try_next().await? else {
        return if first.len() > bytes_max { Err(too_large(bytes_max)) } else { Ok(first) };
    };
    let mut whole = Vec::with_capacity(expected.min(RESERVED_BYTES_MAX));
    whole.extend_from_slice(&first);
    let mut next = Some(second);
    while let Some(chunk) = next {
        if whole.len() + chunk.len() > bytes_max {
            Box::pin(drain(stream)).await;
            return Err(too_large(bytes_max));
        }
        whole.extend_from_slice(&chunk);
        next = stream.try_next().await?;
    }
    Ok(whole.into())
}

/// The 413 for a body of more than `bytes_max`.
pub(crate) fn too_large(bytes_max: usize) -> ApiError {
    ApiError::new(
        Code::TooLarge,
        format!("the body is larger than the {bytes_max} bytes that are allowed; nothing was stored"),
    )
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use axum::http::header::CONTENT_TYPE;

    use super::*;

    async fn status_of(headers: &[(axum::http::HeaderName, &'static str)], body: Body) -> Result<Bytes, u16> {
        let headers =
            headers.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect();
        let read = read(&headers, body, 8, Duration::from_secs(1)).await;
        read.map_err(|failure| failure.render("n").status().as_u16())
    }

    fn chunks(chunks: &'static [&'static str]) -> Body {
        Body::from_stream(futures::stream::iter(chunks.iter().map(|c| Ok::<_, std::io::Error>(*c))))
    }

    #[tokio::test(start_paused = true)]
    async fn bodies_are_limited_in_type_size_and_time() {
        let json = (CONTENT_TYPE, "application/json");
        assert_eq!(
            status_of(std::slice::from_ref(&json), chunks(&["1234", "56", "78"])).await.unwrap(),
            "12345678"
        );
        assert_eq!(status_of(std::slice::from_ref(&json), chunks(&[])).await.unwrap(), "");
        assert_eq!(status_of(std::slice::from_ref(&json), chunks(&["123456789"])).await, Err(413));
        assert_eq!(status_of(std::slice::from_ref(&json), chunks(&["1234", "56", "789"])).await, Err(413));
        assert_eq!(status_of(&[json.clone(), (CONTENT_LENGTH, "9")], chunks(&["1"])).await, Err(413));
        assert_eq!(status_of(&[], chunks(&["{}"])).await, Err(415));
        for (encoding, status) in
            [("gzip", Err(415)), ("br, identity", Err(415)), ("Identity", Ok("{}".into()))]
        {
            assert_eq!(
                status_of(&[json.clone(), (CONTENT_ENCODING, encoding)], chunks(&["{}"])).await,
                status
            );
        }
        let stalled = Body::from_stream(futures::stream::pending::<Result<Bytes, std::io::Error>>());
        assert_eq!(status_of(std::slice::from_ref(&json), stalled).await, Err(408));
        let broken = Body::from_stream(futures::stream::iter([
            Ok(Bytes::from_static(b"{")),
            Err(std::io::Error::other("gone")),
        ]));
        assert_eq!(status_of(&[json], broken).await, Err(400));
    }
}
