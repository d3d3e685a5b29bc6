//! `Idempotency-Key`: requests that a client may send again, and that are done once.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;

use super::reserved::check_retry;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::media_type::is_released_text;
use crate::http::ids::{IDEMPOTENCY_KEY, RETRY_AGE};
use crate::replication::outcome::{Request, Written};
use crate::store::{RetryKey, Ttl};

/// Characters of a name.
const NAME_CHARS_MAX: usize = 128;

/// The name of a request, if it has one, and what another request of that name must agree with.
pub(crate) fn retry_key(api: &Api, head: &Parts, body: &[u8]) -> Result<Option<Box<RetryKey>>, ApiError> {
    retry_key_of(api, head, body, || is_released_text(&head.headers))
}

/// The same where `is_text` tells whether the body is stored as text.
pub(crate) fn retry_key_of(
    api: &Api,
    Parts { method, uri, headers, .. }: &Parts,
    body: &[u8],
    is_text: impl FnOnce() -> bool,
) -> Result<Option<Box<RetryKey>>, ApiError> {
    let age = retry_age(headers)?;
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else {
        let problem = "quorate-retry-age needs an idempotency-key: this attempt has stored nothing";
        return if age.is_some() { Err(ApiError::invalid(problem)) } else { Ok(None) };
    };
    let name = value.to_str().ok().filter(|_| values.next().is_none()).and_then(parse_name);
    let name = name.ok_or_else(|| {
        ApiError::invalid(format!(
            "idempotency-key: send it once, with 1 to {NAME_CHARS_MAX} visible ASCII characters, bare or in quotes; spaces need quotes, and \\ before each \\ or \" in them; nothing was stored"
        ))
    })?;
    let target = uri.path_and_query().map_or("", |target| target.as_str());
    let mut parts = vec![method.as_str().as_bytes(), target.as_bytes(), body];
    // What else decides about the outcome, where it is given.
    if is_text() {
        parts.push(b"text");
    }
    let conditions = [IF_MATCH, IF_NONE_MATCH];
    for name in &conditions {
        let values = headers.get_all(name).iter();
        parts.extend(values.flat_map(|value| [name.as_str().as_bytes(), value.as_bytes()]));
    }
    let ttl = Ttl::new(api.limits.idempotency_ttl).ok_or_else(|| {
        ApiError::new(Code::Internal, "IDEMPOTENCY_TTL is no time to live; nothing was stored")
    })?;
    // Without the file all clients are one, and a retry must be recognised at an open node of the cluster too.
    let own_name = if api.security.has_auth_file() { api.caller().retry_name(name) } else { None };
    let mut retry =
        RetryKey::new(own_name.as_deref().unwrap_or(name), &parts, ttl, api.limits.idempotency_max);
    retry.age = age;
    check_retry(api, &retry)?;
    // In a box: few requests have one, and the future of each would hold room for it.
    Ok(Some(Box::new(retry)))
}

fn retry_age(headers: &HeaderMap) -> Result<Option<Duration>, ApiError> {
    let mut values = headers.get_all(RETRY_AGE).iter();
    let Some(value) = values.next() else { return Ok(None) };
    match value.to_str().ok().and_then(|text| text.parse().ok()) {
        Some(ms) if values.next().is_none() => Ok(Some(Duration::from_millis(ms))),
        _ => Err(ApiError::invalid(
            "quorate-retry-age: send it once, as a whole number of milliseconds; this attempt has stored nothing",
        )),
    }
}

/// Carries out a transaction. Of one with an idempotency key, an error advises to send it again.
pub(crate) async fn transact_once(api: &Api, request: Request) -> Result<Written, ApiError> {
    let is_repeatable = request.action.retry().is_some();
    let result = api.submit(request).await.map(|committed| committed.written);
    result.map_err(|error| ApiError::from_write(error, is_repeatable))
}

/// Bare and quoted are the same name. A space needs a valid structured-field string (RFC 9651, section 3.3.3).
///
/// Escapes stay in the name, as they do in the records of 2e27b1b. A string has only one spelling, so equal strings have equal names.
fn parse_name(text: &str) -> Option<&str> {
    let text = text.trim();
    let quoted = text.strip_circumfix('"', '"');
    let name = quoted.unwrap_or(text);
    let is_valid = name.bytes().all(|byte| byte.is_ascii_graphic()) || quoted.is_some_and(is_string_content);
    (is_valid && (1..=NAME_CHARS_MAX).contains(&name.len())).then_some(name)
}

/// Returns true if this may stand between the quotes of a structured-field string.
fn is_string_content(text: &str) -> bool {
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let is_valid = match byte {
            b'\\' => matches!(bytes.next(), Some(b'"' | b'\\')),
            b'"' => false,
            _ => matches!(byte, b' '..=b'~'),
        };
        if !is_valid {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_bare_or_quoted() {
        for text in ["order-7", "\"order-7\"", "  order-7 "] {
            assert_eq!(parse_name(text), Some("order-7"), "{text}");
        }
        let long = "x".repeat(NAME_CHARS_MAX + 1);
        for wrong in ["", "\"\"", "a b", "ü", &long] {
            assert_eq!(parse_name(wrong), None, "{wrong}");
        }
        assert_eq!(parse_name(&long[1..]), Some(&long[1..]));
    }

    #[test]
    fn a_structured_field_string_may_have_spaces_and_escapes() {
        for name in ["order 7", " ", " order-7 ", r#"say \"hi\" \\"#] {
            assert_eq!(parse_name(&format!("\"{name}\"")), Some(name));
        }
        for wrong in [r#""a b"#, r#""a "b""#, r#""a \b""#, r#""a b\""#, "\"a\tb\"", r#""a", "b""#, "\"ü b\""]
        {
            assert_eq!(parse_name(wrong), None, "{wrong}");
        }
    }

    /// Keeps out a build that misses a record of 2e27b1b, because it reads the same header as another name.
    #[test]
    fn names_without_a_space_keep_their_backslashes_and_quotes() {
        for name in [r#"a\"b"#, r"a\\b", r"a\b", r#"a"b"#, r"a\", r#""a";v=1"#] {
            assert_eq!(parse_name(name), Some(name));
            assert_eq!(parse_name(&format!("\"{name}\"")), Some(name));
        }
    }
}
