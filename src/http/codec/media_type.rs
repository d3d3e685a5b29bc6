//! What the `content-type` of a request says about its body.
//!
//! A page of another site can `POST` text, a form or a body without a type, and the browser sends no CORS preflight. So only `PUT`, which
//! always needs one, may take anything but JSON.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;

use super::error::{ApiError, Code};

/// Nearly every request has exactly this type, which needs no parsing.
const PLAIN_JSON: &str = "application/json";
const SEND_JSON: &str = "send the header `content-type: application/json` (curl: --json instead of -d)";
const SEND_VALUE: &str = "send the header `content-type: application/json` (curl: --json) or `content-type: text/plain`, or `application/octet-stream` for bytes";

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MediaType {
    /// `application/json`
    Json,
    /// `text/plain`
    Text,
    /// `application/octet-stream`
    Bytes,
    /// None, or that of a form, which `curl -d` sends for anything.
    Unspecified,
}

/// Checks that the body is said to be JSON.
pub(crate) fn check_json(headers: &HeaderMap) -> Result<(), ApiError> {
    check(headers, &[MediaType::Json], SEND_JSON).map(drop)
}

/// The type of the body of `PUT /kv/{key}`.
pub(crate) fn of_value(headers: &HeaderMap) -> Result<MediaType, ApiError> {
    check(headers, &[MediaType::Json, MediaType::Text, MediaType::Bytes, MediaType::Unspecified], SEND_VALUE)
}

fn check(headers: &HeaderMap, accepted: &[MediaType], hint: &str) -> Result<MediaType, ApiError> {
    let mut values = headers.get_all(CONTENT_TYPE).iter();
    let value = match (values.next(), values.next()) {
        (_, Some(_)) => return Err(ApiError::invalid("the request has two content-type headers; send one")),
        (Some(value), None) if value == PLAIN_JSON => return Ok(MediaType::Json),
        (value, None) => value.map(|value| String::from_utf8_lossy(value.as_bytes())),
    };
    let (essence, charset) = split(value.as_deref().unwrap_or_default());
    let known = [
        ("application/json", MediaType::Json),
        ("text/plain", MediaType::Text),
        ("application/octet-stream", MediaType::Bytes),
        ("application/x-www-form-urlencoded", MediaType::Unspecified),
        ("", MediaType::Unspecified),
    ];
    let found =
        known.iter().find(|(name, kind)| essence.eq_ignore_ascii_case(name) && accepted.contains(kind));
    let is_supported = |charset| is_among(charset, &["utf-8", "utf8", "us-ascii"]) || is_utf16(charset);
    let problem = match (found, charset) {
        (None, _) if value.is_none() => "the request has no content type".to_owned(),
        (None, _) => format!("content type {essence:?} is not supported"),
        // `file --mime` says `charset=binary`.
        (Some((_, MediaType::Bytes)), _) => return Ok(MediaType::Bytes),
        (_, Some(charset)) if !is_supported(charset) => {
            format!("charset {charset:?} is not supported, only UTF-8")
        }
        (Some((_, kind)), _) => return Ok(*kind),
    };
    Err(ApiError::new(Code::UnsupportedMediaType, format!("{problem}: {hint}")))
}

/// Checks that a body without a byte order mark is not said to be UTF-16, which would pass for UTF-8 with NULs.
pub(crate) fn check_unmarked(headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(value) = headers.get(CONTENT_TYPE).filter(|value| *value != PLAIN_JSON) else { return Ok(()) };
    match split(&String::from_utf8_lossy(value.as_bytes())) {
        (_, Some(charset)) if is_utf16(charset) => Err(ApiError::new(
            Code::UnsupportedMediaType,
            format!(
                "charset {charset:?} needs a byte order mark: add one, or send UTF-8 (curl: --json for JSON)"
            ),
        )),
        _ => Ok(()),
    }
}

/// Returns true for the spellings of `text/plain` that 2e27b1b took, which it put into the fingerprint of any request.
pub(crate) fn is_released_text(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(CONTENT_TYPE).iter();
    let (Some(Ok(value)), None) = (values.next().map(|value| value.to_str()), values.next()) else {
        return false;
    };
    let (essence, charset) = split(value);
    essence.eq_ignore_ascii_case("text/plain")
        && charset.is_none_or(|charset| charset.eq_ignore_ascii_case("utf-8"))
}

/// The type without its parameters, and the charset.
fn split(value: &str) -> (&str, Option<&str>) {
    let mut parts = value.split(';').map(str::trim);
    let essence = parts.next().unwrap_or_default();
    let charset =
        parts.find_map(|part| part.split_once('=').filter(|(name, _)| name.eq_ignore_ascii_case("charset")));
    (essence, charset.map(|(_, charset)| charset.trim_matches('"')))
}

fn is_utf16(charset: &str) -> bool {
    is_among(charset, &["utf-16", "utf16", "utf-16le", "utf-16be"])
}

fn is_among(charset: &str, names: &[&str]) -> bool {
    names.iter().any(|name| charset.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn only_a_value_may_be_anything_but_json() {
        use MediaType::*;
        for (value, kind, is_released) in [
            (Some("application/json ; x=y"), Some(Json), false),
            (Some("Application/JSON;charset=utf8"), Some(Json), false),
            (Some("application/json; charset=\"UTF-8\""), Some(Json), false),
            (Some("text/plain"), Some(Text), true),
            (Some("Text/Plain;charset=UTF-8"), Some(Text), true),
            (Some("text/plain; charset=utf8"), Some(Text), false),
            (Some("text/plain; x=application/json"), Some(Text), true),
            (Some("application/x-www-form-urlencoded"), Some(Unspecified), false),
            (Some("application/octet-stream; charset=binary"), Some(Bytes), false),
            (Some(""), Some(Unspecified), false),
            (None, Some(Unspecified), false),
            (Some("multipart/form-data; boundary=x"), None, false),
            (Some("application/jsonp"), None, false),
            (Some("application/json;charset=latin1"), None, false),
        ] {
            let headers =
                HeaderMap::from_iter(value.map(|value| (CONTENT_TYPE, HeaderValue::from_static(value))));
            assert_eq!(of_value(&headers).ok(), kind, "{value:?}");
            assert_eq!(check_json(&headers).is_ok(), kind == Some(Json), "{value:?}");
            assert_eq!(is_released_text(&headers), is_released, "{value:?}");
        }
    }
}
