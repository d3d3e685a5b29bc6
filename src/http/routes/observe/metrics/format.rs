//! The two text formats of `/metrics`. They have the same samples, and differ only in `# HELP` and `# TYPE`.
//!
//! No text is valid in both, so the client chooses. Tools that send no preference, like `curl … | promtool check metrics`, read
//! Prometheus's own format.

use axum::body::Body;
use axum::http::header::{ACCEPT, VARY};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;

use crate::http::codec::response::typed;

/// The metrics, given as OpenMetrics, in the format that the request accepts.
pub(super) fn negotiate(request: &HeaderMap, open_metrics: String) -> Response {
    let mut response = match accepts_open_metrics(request) {
        true => typed(Body::from(open_metrics), "application/openmetrics-text; version=1.0.0; charset=utf-8"),
        false => typed(Body::from(to_prometheus(&open_metrics)), "text/plain; version=0.0.4; charset=utf-8"),
    };
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response
}

fn accepts_open_metrics(request: &HeaderMap) -> bool {
    let lists = request.get_all(ACCEPT).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().is_some_and(|name| name.eq_ignore_ascii_case("application/openmetrics-text"))
            && !parts.any(|part| part.strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0)))
    })
}

/// In Prometheus's format a suffix is part of the family's name, and there is no type `info`. `# EOF` is a comment there.
///
/// The library's encoder for this format spells bounds differently, `le="1"` for `le="1.0"`, which makes other series of them.
fn to_prometheus(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len() + 1024);
    // A family's help comes before its type.
    let mut help = "";
    for line in open_metrics.lines() {
        let descriptor = |keyword| line.strip_prefix(keyword).and_then(|rest: &str| rest.split_once(' '));
        if let Some((_, words)) = descriptor("# HELP ") {
            help = words;
        } else if let Some((name, kind)) = descriptor("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text.extend(["# HELP ", name, suffix, " ", help, "\n# TYPE ", name, suffix, " ", kind, "\n"]);
        } else {
            text.extend([line, "\n"]);
        }
    }
    text
}
