//! The two text formats of `/metrics`. They have the same samples.
//!
//! No text is valid in both, so the client chooses. Tools that send no preference, like `curl … | promtool check metrics`, read
//! Prometheus's own format.

use std::fmt;

use axum::body::Body;
use axum::http::header::{ACCEPT, VARY};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

use crate::http::codec::response::typed;

/// The metrics in the format that the request accepts.
pub(super) fn negotiate(request: &HeaderMap, metrics: &Registry) -> Result<Response, fmt::Error> {
    let mut body = String::with_capacity(16 << 10);
    let content_type = if accepts_open_metrics(request) {
        text::encode(&mut body, metrics)?;
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    } else {
        prometheus_text::encode(&mut body, metrics)?;
        prometheus_text::CONTENT_TYPE
    };
    let mut response = typed(Body::from(body), content_type);
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

fn accepts_open_metrics(request: &HeaderMap) -> bool {
    let lists = request.get_all(ACCEPT).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().is_some_and(|name| name.eq_ignore_ascii_case("application/openmetrics-text"))
            && !parts.any(|part| part.strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0)))
    })
}
