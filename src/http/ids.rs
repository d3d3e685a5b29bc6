//! The ids with which a client says which cluster a request is meant for, and of which history its versions are.

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;

use super::codec::error::{ApiError, Code};
use super::codec::query::Query;
use crate::reason::Reason;
use crate::replication::Replication;
use crate::wire::{CLUSTER_ID, NODE_HEADER};

/// In a response: the history of its versions. In a request: the history that it continues.
pub(super) const HISTORY_ID: HeaderName = HeaderName::from_static("quorate-history-id");
/// The header with a client's name for its request.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// In a retry: the milliseconds since its first attempt was sent.
pub(super) const RETRY_AGE: HeaderName = HeaderName::from_static("quorate-retry-age");
/// With `return=minimal`, the response to a write does not repeat the value.
pub(super) const PREFER: HeaderName = HeaderName::from_static("prefer");

/// Returns true if a request is meant for a certain cluster, and this node does not know itself to be of that one.
pub(super) fn is_misdirected(replication: &Replication, headers: &HeaderMap) -> bool {
    // Every request comes here. Comparing its few names takes less time than hashing this one.
    if !headers.keys().any(|name| name.as_str() == CLUSTER_ID) {
        return false;
    }
    match replication.cluster_id() {
        Some(own) => headers.get_all(CLUSTER_ID).iter().any(|meant| *meant != own),
        // A leader that recovers has no id yet, and its followers must still get its status and relay `/recover`.
        None => !headers.contains_key(NODE_HEADER),
    }
}

/// The error for such a request. `shows_id`: its caller may learn details of the cluster.
pub(super) fn misdirected(replication: &Replication, headers: &HeaderMap, shows_id: bool) -> ApiError {
    // Its client has named no cluster, and a client of Consul would take a 409 for a failed comparison.
    if headers.contains_key(NODE_HEADER) {
        let message = "the request was relayed to an address at which a node of another cluster runs: nothing was done; ask another node";
        return ApiError::unavailable(Reason::Unreachable, message);
    }
    let Some(own) = replication.cluster_id() else {
        let reason = replication.ready().err().map_or(Reason::Incomplete, |cause| cause.reason);
        let message = "this node does not know its cluster yet, so it cannot check quorate-cluster-id: nothing was done; try again";
        return ApiError::unavailable(reason, message);
    };
    let message = "this node belongs to another cluster than the one in quorate-cluster-id: nothing was done; check the URL, and \
                   the leader's ADVERTISE_CLIENT if a 421 has led here";
    let failure = ApiError::new(Code::WrongCluster, message);
    if shows_id { failure.with("cluster_id", own) } else { failure }
}

/// Fails if a request continues another history than `own`. A cluster that was upgraded may have no id yet, and then cannot tell.
pub(super) fn check_history(
    own: Option<&str>,
    headers: &HeaderMap,
    query: &Query<'_>,
) -> Result<(), ApiError> {
    let in_headers = headers.get_all(HISTORY_ID).iter().map(HeaderValue::as_bytes);
    let mut brought = in_headers.chain(query.text("history_id").map(str::as_bytes));
    let Some(own) = own.filter(|own| brought.any(|id| id != own.as_bytes())) else { return Ok(()) };
    let message = format!(
        "this node has another history, {own}, as after an empty start, a restore or a forced recovery: forget the keys and versions \
         of the old one, and list again without its id"
    );
    Err(ApiError::new(Code::Purged, message).with("history_id", own))
}

/// Adds the history of a response's versions.
pub(super) fn with_history(mut response: Response, history_id: Option<&str>) -> Response {
    let value = history_id.and_then(|id| HeaderValue::try_from(id).ok());
    response.headers_mut().extend(value.map(|value| (HISTORY_ID, value)));
    response
}
