//! Successful responses, and the parts that they share. A value goes out as the bytes it came in, without being parsed again.

use std::borrow::Cow;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{array, io};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use hyper::body::{Frame, SizeHint};
use quorate_client::envelope;
use serde::{Serialize, Serializer};
use serde_json::ser::Formatter;
use utoipa::ToSchema;

use super::query::Query;
use crate::store::Value;

/// Milliseconds until the key is deleted.
pub(crate) const EXPIRES_IN: HeaderName = HeaderName::from_static("expires-in-ms");
/// Marks an answer as that of an earlier request.
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// The status of every answer with status 200 that is not about the node itself.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SuccessStatus {
    Success,
}

/// The request has succeeded.
#[derive(Serialize, ToSchema)]
pub(crate) struct DoneResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// The term in which a transfer of the leadership began. The transfer is over once a later term has a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
}

/// The response that says no more than that it was done.
pub(crate) fn done(node_id: &str) -> Response {
    serialized(&DoneResponse { status: SuccessStatus::Success, node_id, term: None }, 0)
}

/// The response that says that a transfer of the leadership has begun in this term.
pub(crate) fn transferring(node_id: &str, term: u64) -> Response {
    serialized(&DoneResponse { status: SuccessStatus::Success, node_id, term: Some(term) }, 0)
}

/// The last fields of the response to a request that may be forwarded.
#[derive(Serialize, ToSchema)]
pub(crate) struct DoneBy<'a> {
    /// The node that did it.
    node_id: &'a str,
    /// Raft mode: the node that was asked, if it was not the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    forwarded_by: Option<&'a str>,
}

impl<'a> DoneBy<'a> {
    /// `leader` is the node that did it, if that was not this one.
    pub(crate) fn new(node_id: &'a str, leader: Option<&'a str>) -> DoneBy<'a> {
        DoneBy { node_id: leader.unwrap_or(node_id), forwarded_by: leader.map(|_| node_id) }
    }
}

/// A value that [`write_json`] copies. `Value` itself serializes as a `RawValue`, which cannot be made without parsing the text.
pub(crate) struct Raw<'a>(pub &'a Value);

impl Serialize for Raw<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_ref())
    }
}

/// The JSON string of a `value_base64`, which [`write_json`] copies too.
pub(crate) struct RawBase64<'a>(pub Cow<'a, str>);

impl Serialize for RawBase64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.as_bytes())
    }
}

/// How a response shows values that are bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BytesAs {
    /// As they are stored, in `value`.
    Envelope,
    /// In `value_base64`.
    Base64,
}

/// The fields of a value that is read. Responses copy them, because flattening costs every read.
pub(crate) struct Shown<'a> {
    pub value: Option<Raw<'a>>,
    pub value_base64: Option<RawBase64<'a>>,
    /// `true` if `value` is an envelope, and else left out.
    pub binary: Option<bool>,
}

impl BytesAs {
    /// From the parameter `base64`.
    pub(crate) fn of(query: &Query<'_>) -> Result<BytesAs, String> {
        Ok(if query.flag("base64")? { BytesAs::Base64 } else { BytesAs::Envelope })
    }

    /// The field `value_base64`, if it takes the place of `value`.
    pub(crate) fn base64(self, value: &Value) -> Option<RawBase64<'_>> {
        match self {
            BytesAs::Envelope => None,
            BytesAs::Base64 => envelope::base64_string(value.as_str()).map(RawBase64),
        }
    }

    pub(crate) fn show(self, value: Option<&Value>) -> Shown<'_> {
        let value_base64 = value.and_then(|value| self.base64(value));
        let value = value.filter(|_| value_base64.is_none());
        let binary = value.is_some_and(|value| envelope::is_envelope(value.as_str())).then_some(true);
        Shown { value: value.map(Raw), value_base64, binary }
    }
}

/// Compact JSON in which bytes, for which JSON has no type, stand for text that is JSON already.
struct BytesAreJson;

impl Formatter for BytesAreJson {
    fn write_byte_array<W: io::Write + ?Sized>(&mut self, writer: &mut W, json: &[u8]) -> io::Result<()> {
        writer.write_all(json)
    }
}

/// Appends JSON. Only this function can write a [`Raw`].
pub(crate) fn write_json<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) {
    // Writing into a Vec does not fail, nor do texts, numbers and plain structs of them.
    let _ = value.serialize(&mut serde_json::Serializer::with_formatter(bytes, BytesAreJson));
}

/// A response with status 200. `size` estimates its long fields, so that a large value is copied once.
pub(crate) fn serialized<T: Serialize>(body: &T, size: usize) -> Response {
    let mut bytes = Vec::with_capacity(size + 160);
    write_json(&mut bytes, body);
    json(bytes.into())
}

/// A value of more bytes is shared with the store, not copied: a crowd of slow readers would hold a copy each.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The same for a response that may have `value` once, as a [`Raw`] or a [`RawBase64`].
pub(crate) fn serialized_with<T: Serialize>(body: &T, size: usize, value: &Value) -> Response {
    if value.as_str().len() <= COPIED_BYTES_MAX {
        return serialized(body, size + value.as_str().len());
    }
    let mut text = Vec::with_capacity(size + 160);
    let mut shared = 0..0;
    let formatter = WithGap { value: value.as_ref(), shared: &mut shared };
    let _ = body.serialize(&mut serde_json::Serializer::with_formatter(&mut text, formatter));

    let text = Bytes::from(text);
    let Some(gap) = memchr::memchr(GAP, &text) else { return json(text.into()) };
    let shared = Bytes::from_owner(value.clone()).slice(shared);
    json(Body::new(Pieces([text.slice(..gap), shared, text.slice(gap + 1..)].into_iter())))
}

/// No JSON has this byte.
const GAP: u8 = 0;

/// As [`BytesAreJson`], with [`GAP`] in place of one value, or of a part of it.
struct WithGap<'a> {
    value: &'a [u8],
    /// That part.
    shared: &'a mut Range<usize>,
}

impl Formatter for WithGap<'_> {
    fn write_byte_array<W: io::Write + ?Sized>(&mut self, writer: &mut W, json: &[u8]) -> io::Result<()> {
        let Some(range) = self.value.subslice_range(json) else { return writer.write_all(json) };
        *self.shared = range.into();
        writer.write_all(&[GAP])
    }
}

/// A body that knows its length, unlike a stream.
struct Pieces(array::IntoIter<Bytes, 3>);

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Poll::Ready(self.0.next().map(|piece| Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_slice().iter().map(|piece| piece.len() as u64).sum())
    }
}

/// A constant, because a text is checked whenever a header is made of it.
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A body of JSON with status 200.
pub(crate) fn json(body: Body) -> Response {
    with_type(body, JSON)
}

/// A body of this media type with status 200.
pub(crate) fn typed(body: Body, media_type: &'static str) -> Response {
    with_type(body, HeaderValue::from_static(media_type))
}

fn with_type(body: Body, media_type: HeaderValue) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

/// Marks an answer that is that of an earlier request.
pub(crate) fn mark_replayed(response: &mut Response, is_replayed: bool) {
    if is_replayed {
        response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second text is not JSON, so it could not have passed a parser.
    #[test]
    fn a_value_is_copied_without_being_parsed() {
        for text in ["{ \"b\":1.0e0,\n\"a\":\"\\u00e9\" }", "{"] {
            let mut bytes = Vec::new();
            write_json(&mut bytes, &[Raw(&Value::from_json_text(text))]);
            assert_eq!(bytes, format!("[{text}]").as_bytes());
        }
    }
}
