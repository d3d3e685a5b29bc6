//! Answers with success, written by hand: a value goes out as the bytes it came in, without being parsed again.

use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use serde::Serialize;

use crate::store::Value;

/// Marks an answer as that of an earlier request.
pub(crate) const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// A flat JSON object under construction, beginning with `"status":"success"`.
pub(crate) struct JsonObject(Vec<u8>);

impl JsonObject {
    /// An answer of about `size` bytes.
    pub(crate) fn success(size: usize) -> JsonObject {
        let mut bytes = Vec::with_capacity(size + 96);
        bytes.extend_from_slice(br#"{"status":"success""#);
        JsonObject(bytes)
    }

    /// Adds a member whose value `serde` writes: a text, a number.
    pub(crate) fn add<T: Serialize + ?Sized>(mut self, name: &'static str, value: &T) -> JsonObject {
        self.name(name);
        write_json(&mut self.0, value);
        self
    }

    /// Adds a member that is JSON already.
    pub(crate) fn add_value(self, name: &'static str, value: &Value) -> JsonObject {
        self.add_json(name, value.as_str().as_bytes())
    }

    /// Adds a member from the bytes of its JSON.
    pub(crate) fn add_json(mut self, name: &'static str, json: &[u8]) -> JsonObject {
        self.name(name);
        self.0.extend_from_slice(json);
        self
    }

    fn name(&mut self, name: &'static str) {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
    }

    /// Adds the node that did it; if that was another one, this node as well.
    pub(crate) fn done_by(self, node_id: &str, leader: Option<&str>) -> JsonObject {
        match leader {
            Some(leader) => self.add("node_id", leader).add("forwarded_by", node_id),
            None => self.add("node_id", node_id),
        }
    }

    /// The whole answer: status 200.
    pub(crate) fn finish(self) -> Response {
        json(self.text().into())
    }

    /// The whole text.
    pub(crate) fn text(mut self) -> Bytes {
        self.0.push(b'}');
        self.0.into()
    }
}

/// Appends a text or a number as JSON.
pub(crate) fn write_json<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) {
    // Writing into a Vec does not fail, nor do texts, numbers and plain structs of them.
    let _ = serde_json::to_writer(bytes, value);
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
