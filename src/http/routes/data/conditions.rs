//! `if-match` and `if-none-match` (RFC 9110, section 13.1). A condition of a write is honoured or rejected, never dropped.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};

use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::store::{Expected, Version};

/// The forms in which a value is sent. They have different bytes, and so different tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Json,
    Text,
    Bytes,
}

impl Form {
    /// The end of its tag, after the version.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Form::Json => "",
            Form::Text => "-text",
            Form::Bytes => "-bytes",
        }
    }
}

/// What the key of a write must be, by the headers and the parameter `if_version` together.
pub(crate) fn of_write(
    headers: &HeaderMap,
    if_version: Option<Version>,
) -> Result<Option<Expected>, ApiError> {
    let mut condition = if_version.map(Expected::Version);
    if !headers.keys().any(|name| name.as_str().starts_with("if")) {
        return Ok(condition);
    }
    check_supported(headers)?;
    for name in [IF_MATCH, IF_NONE_MATCH] {
        let Some(value) = single(headers, name.clone())? else { continue };
        let added = match (name == IF_MATCH, parse_tags(value).as_deref()) {
            _ if value.trim_start().starts_with("W/") => return Err(unreadable(&name, value)),
            (true, Some([Tag::Version { version, .. }])) => Expected::Version(*version),
            // No key ever has this version.
            (true, Some([Tag::Foreign])) => Expected::Version(Version::MAX),
            (true, Some([Tag::Any])) => Expected::Exists(true),
            (false, Some([Tag::Any])) => Expected::Version(0),
            _ => return Err(unreadable(&name, value)),
        };
        match (&condition, &added) {
            (Some(Expected::Version(1..)), Expected::Exists(_)) => {}
            (Some(other), _) if *other != added => {
                return Err(ApiError::invalid(format!(
                    "{name}: {value} contradicts another condition of the request"
                )));
            }
            _ => condition = Some(added),
        }
    }
    Ok(condition)
}

/// Rejects the headers on a route that has no single key for them to apply to.
pub(crate) fn check_absent(headers: &HeaderMap) -> Result<(), ApiError> {
    check_supported(headers)?;
    match [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| headers.contains_key(name)) {
        Some(name) => Err(ApiError::invalid(format!(
            "{name} applies to one key, and this route takes none: use `if` of a transaction; nothing was stored"
        ))),
        None => Ok(()),
    }
}

/// Rejects parameters and conditions on a route that takes neither.
pub(crate) fn check_none(head: &Parts) -> Result<(), ApiError> {
    Query::parse(head.uri.query(), &[])?;
    check_absent(&head.headers)
}

/// Rejects conditions that a change cannot be checked against: keys have no dates, and `if-version` is no header.
fn check_supported(headers: &HeaderMap) -> Result<(), ApiError> {
    let is_unsupported = |name: &&HeaderName| match name.as_str() {
        // `if-match` takes its place (RFC 9110, 13.1.4).
        "if-unmodified-since" => !headers.contains_key(IF_MATCH),
        name => matches!(name, "if" | "if-version" | "if_version"),
    };
    match headers.keys().find(is_unsupported) {
        Some(name) => Err(ApiError::invalid(format!(
            "the header {name} is not supported: send if-match with the key's etag; nothing was stored"
        ))),
        None => Ok(()),
    }
}

/// The tags with which a read is compared, if it has this header.
pub(crate) fn of_read(headers: &HeaderMap, name: HeaderName) -> Result<Option<Vec<Tag>>, ApiError> {
    let Some(value) = single(headers, name.clone())? else { return Ok(None) };
    let tags = parse_tags(value).ok_or_else(|| unreadable(&name, value))?;
    // A weak tag satisfies only `if-none-match`.
    let counts = |(_, text): &(Tag, &str)| name != IF_MATCH || !text.trim_start().starts_with("W/");
    Ok(Some(tags.into_iter().zip(value.split(',')).filter(counts).map(|(tag, _)| tag).collect()))
}

fn unreadable(name: &HeaderName, value: &str) -> ApiError {
    ApiError::invalid(format!(
        "{name}: {value} is not understood: it takes a version in quotes, such as \"7\", as `etag` has it; on a write \
         `if-match: *` means that the key must exist, and `if-none-match: *` that it must not"
    ))
}

/// The value of a header that may be there once.
fn single(headers: &HeaderMap, name: HeaderName) -> Result<Option<&str>, ApiError> {
    let mut values = headers.get_all(&name).iter();
    let (first, second) = (values.next(), values.next());
    match (first.map(HeaderValue::to_str), second) {
        (None, _) => Ok(None),
        (Some(Ok(value)), None) => Ok(Some(value)),
        _ => Err(ApiError::invalid(format!("{name}: send it once, and as text"))),
    }
}

/// An entity tag of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    /// `*`: whatever is there.
    Any,
    /// `"7"`, `"7-text"` or `"7-bytes"`; also `W/"7"`, which some proxies make of it.
    Version { version: Version, form: Form },
    /// A tag that no version has.
    Foreign,
}

/// Reads a list of entity tags; `None` if it is none.
fn parse_tags(text: &str) -> Option<Vec<Tag>> {
    if text.trim() == "*" {
        return Some(vec![Tag::Any]);
    }
    let tag = |tag: &str| {
        let tag = tag.trim();
        let tag = tag.trim_prefix("W/").strip_circumfix('"', '"')?;
        let split = |form: Form| Some((tag.strip_suffix(form.suffix())?, form));
        let (version, form) = [Form::Text, Form::Bytes, Form::Json].into_iter().find_map(split)?;
        let is_version = !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit());
        let version = version.parse().ok().filter(|_| is_version);
        Some(version.map_or(Tag::Foreign, |version| Tag::Version { version, form }))
    };
    text.split(',').map(tag).collect()
}
