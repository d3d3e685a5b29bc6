//! `/kv/{key}`: a key as a resource. `GET` answers with the value itself, `PUT` takes it, and conditions are headers, as HTTP has
//! them (RFC 9110, sections 8.8.3, 12.5.1 and 13.1).

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header::{ACCEPT, ETAG, IF_MATCH, IF_NONE_MATCH, VARY};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use utoipa::ToSchema;

use super::conditions::{self, Form, Tag};
use super::idempotency::{retry_key, retry_key_of};
use super::read_write::{
    DeleteResponse, KeyChange, WriteParameters, WriteResponse, parse_read_options, store, time_left,
};
use super::reserved::check_read;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json::{check_ignored, check_key, is_meant_as_json, parse_value, utf8};
use crate::http::codec::media_type::MediaType;
use crate::http::codec::query::{Query, decode_path};
use crate::http::codec::response::{EXPIRES_IN, json, typed};
use crate::http::extract::{AnyBody, NoBody, ValueBody};
use crate::http::openapi::errors::{DeleteErrors, ReadErrors, WriteErrors};
use crate::http::openapi::parameters::{
    Base64, Consistency, IdempotencyKey, IfMatch, IfNoneMatch, IfVersion, KeepTtl, MinAcks, MinVersion,
    Prefer, ReadQuorum, RetryAge, Trace, WithDurability, WithLease, WithTtl, WriteQuorum,
};
use crate::http::routes::stopping::read_at_leader;
use crate::store::Value;
use crate::store::consul::bytes_of;

/// The part of a path before the key.
const PREFIX: &str = "/kv/";

/// Any bytes. They are stored in a JSON envelope, which must fit into `MAX_BODY_BYTES`.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "a body that is not parsed")]
struct BinaryValue(Vec<u8>);

/// The value of a key. `etag` is its version, in quotes.
///
/// The entity tag of version 7 is `"7"`, or `"7-text"` and `"7-bytes"` for those forms. `if-none-match` takes a list or `*`, and
/// compares weakly, so `W/"7"` from a compressing proxy matches. `if-match: *` has no effect.
///
/// As bytes, a JSON string is returned without its quotes, and any other JSON as its text. Without `quorum`, the header
/// `expires-in-ms` has the time that is left of a TTL.
#[utoipa::path(get, path = "/kv/{*key}", operation_id = "get_key", tag = "store",
    params(
        ("key" = String, Path, description = "The key, percent-encoded once; it may hold slashes"),
        ReadQuorum, MinAcks, MinVersion, Consistency,
        ("if-match" = Option<String>, Header, description = "412 unless the key is at this version"),
        ("if-none-match" = Option<String>, Header, description = "304 if the key still is at this version"),
    ),
    responses(
        (status = 200, description = "The value itself; with `accept: text/plain` a JSON string comes without its quotes, and with \
            `accept: application/octet-stream` bytes come without their envelope too",
            content((serde_json::Value = "application/json"), (String = "text/plain"),
                (BinaryValue = "application/octet-stream"))),
        (status = 304, description = "The key still is at that version"),
        ReadErrors,
        (status = 412, description = "`version_mismatch`, with `version`"),
    ))]
pub(crate) async fn get(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    let (uri, headers) = (&head.uri, &head.headers);
    let key = key_of(&api, uri)?;
    check_read(&api, &key)?;
    let query = Query::parse(uri.query(), &["quorum", "min_acks", "min_version", "consistency"])?;
    let options = parse_read_options(&api, &query)?;
    let (required, known) =
        (conditions::of_read(headers, IF_MATCH)?, conditions::of_read(headers, IF_NONE_MATCH)?);
    let found = match api.replication.read(&key, options).await {
        Ok(found) => found,
        Err(error) => return read_at_leader(&api, &head, error.into()).await,
    };
    let left = time_left(&api, &key, &found);
    api.turns.admit(found.value.as_str().len()).await?;
    let accept: Vec<&str> =
        headers.get_all(ACCEPT).iter().filter_map(|ranges| ranges.to_str().ok()).collect();
    let (form, content) = represent(&found.value, &accept.join(","));
    let tag = Tag::Version { version: found.version, form };
    let matches = |tags: Vec<Tag>| tags.contains(&tag) || tags.contains(&Tag::Any);
    if !required.is_none_or(matches) {
        let message = format!("if-match does not hold: the key is at version {}", found.version);
        return Err(ApiError::new(Code::VersionMismatch, message).with("version", found.version));
    }
    let is_known = known.is_some_and(matches);
    let mut response = match form {
        _ if is_known => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            response
        }
        Form::Json => json(content.into()),
        Form::Text => typed(content.into(), "text/plain; charset=utf-8"),
        Form::Bytes => typed(content.into(), "application/octet-stream"),
    };
    let headers = response.headers_mut();
    if let Ok(tag) = HeaderValue::try_from(format!("\"{}{}\"", found.version, form.suffix())) {
        headers.insert(ETAG, tag);
    }
    if let Some(left) = left {
        headers.insert(EXPIRES_IN, HeaderValue::from(left));
    }
    headers.insert(VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

/// Store a value; answered once the quorum of followers holds it.
///
/// A body without a content type, or with that of `curl -d`, is never decoded as a form. Valid JSON such as `42` is stored as
/// JSON, and other text such as `007` or `a=b` as a string. An empty body is 400, and so is invalid JSON that begins with a
/// brace, a bracket or a quote. A byte order mark is dropped, except that `text/plain` in UTF-8 is stored verbatim.
///
/// Conditions and retries work as at `/write`.
#[utoipa::path(put, path = "/kv/{*key}", operation_id = "put_key", tag = "store",
    request_body(content((serde_json::Value = "application/json"), (String = "text/plain"),
        (BinaryValue = "application/octet-stream"))),
    params(
        ("key" = String, Path, description = "The key, percent-encoded once; it may hold slashes"),
        WriteQuorum, IfVersion, WithTtl, WithLease, Trace, IfMatch, IfNoneMatch, IdempotencyKey, RetryAge, WithDurability, Base64, KeepTtl, Prefer,
    ),
    responses((status = 200, description = "The leader and the quorum hold the change", body = WriteResponse), WriteErrors))]
pub(crate) async fn put(
    State(api): State<Arc<Api>>,
    ValueBody(head, body, kind): ValueBody,
) -> Result<Response, ApiError> {
    let is_text = kind == MediaType::Text || (kind == MediaType::Unspecified && !is_meant_as_json(&body));
    let retry = retry_key_of(&api, &head, &body, || is_text)?;
    let explain = |problem: String| match kind {
        MediaType::Unspecified => format!("{problem}; to store it as text, send `content-type: text/plain`"),
        _ => problem,
    };
    let value = match is_text {
        true => text_value(&body, api.limits.max_body_bytes)?,
        false => Value::from_json_text(parse_value(&body, api.bounds()).map_err(explain)?.get()),
    };
    let key = key_of(&api, &head.uri)?;
    store(
        &api,
        KeyChange { key: key.into(), value: Some(value), options: WriteParameters::parse(&head)?, retry },
    )
    .await
}

/// A text as a JSON string, which may be longer: escapes take up to six times what they stand for.
fn text_value(body: &[u8], bytes_max: usize) -> Result<Value, ApiError> {
    let advise =
        |problem| format!("{problem}; to store bytes, send `content-type: application/octet-stream`");
    let text = serde_json::to_string(utf8(body).map_err(advise)?).unwrap_or_default();
    if text.len() > bytes_max {
        let message = format!(
            "as a JSON string the text has {} bytes, more than the {bytes_max} that are allowed; nothing was stored",
            text.len()
        );
        return Err(ApiError::new(Code::TooLarge, message));
    }
    Ok(Value::from_json_text(&text))
}

/// Delete a key; answered once the quorum of followers knows.
#[utoipa::path(delete, path = "/kv/{*key}", operation_id = "delete_key", tag = "store",
    params(
        ("key" = String, Path, description = "The key, percent-encoded once; it may hold slashes"),
        WriteQuorum, IfVersion, Trace, IfMatch, IdempotencyKey, RetryAge, WithDurability,
    ),
    responses((status = 200, description = "The leader and the quorum hold the change", body = DeleteResponse), DeleteErrors))]
pub(crate) async fn delete(
    State(api): State<Arc<Api>>,
    AnyBody(head, body): AnyBody,
) -> Result<Response, ApiError> {
    // A body means nothing here, but may hold a condition.
    check_ignored(&body)?;
    let key = key_of(&api, &head.uri)?;
    let retry = retry_key(&api, &head, &[])?;
    store(&api, KeyChange { key: key.into(), value: None, options: WriteParameters::parse(&head)?, retry })
        .await
}

fn key_of(api: &Api, uri: &Uri) -> Result<String, ApiError> {
    let key = decode_path(uri.path().strip_prefix(PREFIX).unwrap_or_default())?;
    check_key(&key, api.limits.max_key_bytes)?;
    Ok(key)
}

/// A value in the form that a client prefers. All are alike to one that does not say, and it gets JSON. Only a string has a text form.
fn represent(value: &Value, accept: &str) -> (Form, Bytes) {
    let json = value.as_str();
    let (as_json, as_text) = (quality(accept, "application", "json"), quality(accept, "text", "plain"));
    let as_bytes = quality(accept, "application", "octet-stream");
    if as_text > as_json
        && as_text >= as_bytes
        && let Ok(text) = serde_json::from_str::<String>(json)
    {
        return (Form::Text, text.into());
    }
    if as_bytes > as_json {
        return (Form::Bytes, bytes_of(json).into());
    }
    (Form::Json, Bytes::from_owner(value.clone()))
}

/// The weight of a type for a client, from 0 to 1, as its most specific range has it.
fn quality(accept: &str, kind: &str, subtype: &str) -> f64 {
    let ranges = accept.split(',').filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let (own_kind, own_subtype) = parts.next()?.split_once('/')?;
        let specificity = match (own_kind, own_subtype) {
            ("*", "*") => 0,
            (own, "*") if own.eq_ignore_ascii_case(kind) => 1,
            (own, sub) if own.eq_ignore_ascii_case(kind) && sub.eq_ignore_ascii_case(subtype) => 2,
            _ => return None,
        };
        let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
        Some((specificity, weight.map_or(Some(1.0), |weight| weight.parse::<f64>().ok())?))
    });
    ranges.max_by_key(|(specificity, _)| *specificity).map_or(0.0, |(_, weight)| weight)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_sent_only_to_those_who_prefer_it() {
        for text in
            ["text/plain", "text/*", "application/json;q=0.5, text/plain", "*/*;q=0.1, TEXT/Plain;q=0.2"]
        {
            assert_eq!(represent(&Value::from_json_text("\"a\""), text), (Form::Text, "a".into()), "{text}");
        }
        for json in [
            "",
            "*/*",
            "application/*",
            "application/octet-stream, application/json",
            "application/json",
            "text/plain;q=0.5, */*",
            "text/plain, application/json",
            "text/plain;q=0",
        ] {
            assert_eq!(represent(&Value::from_json_text("\"a\""), json).0, Form::Json, "{json}");
        }
    }
}
