//! Reads in flight at a raft member that stops. Its port is closed, so the entries that a read
//! waits for no longer arrive. It can still call the leader, which serves the read instead.

use axum::body::Bytes;
use axum::http::request::Parts;
use axum::response::Response;

use super::nodes;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::decode_path;
use crate::reason::Reason;

/// Returns true if a read has failed because this member stops.
pub(super) fn is_cut_off(api: &Api, failure: &ApiError) -> bool {
    api.tasks.is_stopping() && api.replication.is_raft() && failure.reason() == Some(Reason::NotCaughtUp)
}

/// The leader's response to a `GET` that [`is_cut_off`], or else its `failure`.
pub(super) async fn read_at_leader(api: &Api, head: &Parts, failure: ApiError) -> Result<Response, ApiError> {
    send_to_leader(api, head, Bytes::new(), failure).await
}

/// The same for a read with a body.
pub(super) async fn send_to_leader(
    api: &Api,
    head: &Parts,
    body: Bytes,
    failure: ApiError,
) -> Result<Response, ApiError> {
    if !is_cut_off(api, &failure) {
        return Err(failure);
    }

    let Some(leader) = api.replication.leader_url() else { return Err(failure) };
    let path = head.uri.path().trim_start_matches('/');
    if nodes::has_dot_segment(&decode_path(path)?) {
        return Err(failure);
    }

    Box::pin(nodes::send(api, "the leader", &leader, path, head, body)).await.or(Err(failure))
}
