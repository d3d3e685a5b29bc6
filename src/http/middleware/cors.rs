//! Lets pages of other sites call this node from a browser, if `CORS_ORIGINS` names them. Without it, browsers keep them from
//! reading any answer.

use std::time::Duration;

use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER};
use axum::http::{HeaderName, HeaderValue, Method};
use tower_http::cors::{AllowOrigin, CorsLayer};

use crate::http::codec::response::{EXPIRES_IN, REPLAYED};
use crate::http::ids::{HISTORY_ID, IDEMPOTENCY_KEY, PREFER, RETRY_AGE};
use crate::http::routes::consul::headers::{INDEX, KNOWN_LEADER, LAST_CONTACT, TOKEN};
use crate::http::routes::data::watch::LAST_EVENT_ID;
use crate::wire::{CLUSTER_ID, TRACEPARENT};

/// The time for which a browser may remember what it was allowed.
const MAX_AGE: Duration = Duration::from_hours(1);

/// The permissions of pages of these origins; `None` if there are none.
pub(crate) fn policy(origins: &[String]) -> Option<CorsLayer> {
    let allowed = match origins {
        [] => return None,
        [any] if any == "*" => AllowOrigin::any(),
        _ => AllowOrigin::list(origins.iter().filter_map(|origin| HeaderValue::try_from(origin).ok())),
    };
    let policy = CorsLayer::new()
        .allow_origin(allowed)
        .allow_methods([Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE])
        .allow_headers([
            ACCEPT,
            AUTHORIZATION,
            CONTENT_TYPE,
            IF_MATCH,
            IF_NONE_MATCH,
            IDEMPOTENCY_KEY,
            RETRY_AGE,
            PREFER,
            LAST_EVENT_ID,
            HeaderName::from_static(CLUSTER_ID),
            HISTORY_ID,
            TOKEN,
            // Tracing libraries add all three.
            HeaderName::from_static(TRACEPARENT),
            HeaderName::from_static("tracestate"),
            HeaderName::from_static("baggage"),
        ])
        .expose_headers([
            ETAG,
            EXPIRES_IN,
            RETRY_AFTER,
            REPLAYED,
            HISTORY_ID,
            INDEX,
            KNOWN_LEADER,
            LAST_CONTACT,
        ])
        .max_age(MAX_AGE);
    Some(policy)
}
