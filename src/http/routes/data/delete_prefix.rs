//! `/delete_prefix`: deletes all keys with a prefix atomically.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::conditions;
use super::idempotency::{retry_key, transact_once};
use super::large::admit_trees;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json;
use crate::http::codec::query::Query;
use crate::http::codec::response::{DoneBy, SuccessStatus, mark_replayed, serialized};
use crate::http::extract::JsonBody;
use crate::http::openapi::errors::{CommitErrors, LeaderErrors};
use crate::http::openapi::parameters::{IdempotencyKey, RetryAge, WithDurability, WriteQuorum};
use crate::replication::outcome::Request;
use crate::security::Role;
use crate::store::Intent;

/// The keys to delete: a `prefix`, or `all`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DeletePrefixRequest {
    /// The keys that begin with this. An empty one needs `all`.
    #[schema(example = "jobs/")]
    prefix: Option<String>,
    /// `true` deletes every key.
    all: Option<bool>,
}

/// A prefix delete that its quorum holds.
#[derive(Serialize, ToSchema)]
struct DeletePrefixResponse<'a> {
    status: SuccessStatus,
    prefix: &'a str,
    /// The number of keys that were deleted.
    deleted: usize,
    /// The version of the last delete; the store's, if there was none.
    version: u64,
    /// Followers that had it at the time of the response.
    acks: usize,
    /// The number of followers that was required.
    quorum: usize,
    #[serde(flatten)]
    #[schema(inline)]
    done_by: DoneBy<'a>,
}

/// Delete all keys with a prefix atomically. A prefix with too many keys is 400, and nothing is deleted.
///
/// This is a transaction with one delete per key, so a concurrent write is either deleted or has a higher version than the
/// response. `deleted` may be 0. Leases and the node's own records stay. An empty prefix is 400.
///
/// It deletes at most 32,768 keys, at most one for every 32 bytes of MAX_BODY_BYTES, and in quorum mode at most MAX_TAIL. The
/// keys must also fit into one message, in which each takes its length plus 82 bytes. That message has `min(BACKLOG_MAX_BYTES,
/// MAX_PEER_BODY_BYTES - BATCH_MAX_BYTES) / 4` bytes, but between one and eight times MAX_BODY_BYTES.
#[utoipa::path(post, path = "/delete_prefix", tag = "store", request_body = DeletePrefixRequest,
    params(WriteQuorum, IdempotencyKey, RetryAge, WithDurability),
    responses(
        (status = 200, description = "No key had the prefix at `version`, and the quorum holds that", body = DeletePrefixResponse),
        CommitErrors, LeaderErrors,
        (status = 504, description = "`quorum_timeout`: all of the keys may be deleted, or none"),
    ))]
pub(crate) async fn delete_prefix(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    let query = Query::parse(head.uri.query(), &["quorum", "durability"])?;
    let (quorum, durability) = (query.quorum("quorum")?, query.durability()?);
    conditions::check_absent(&head.headers)?;
    let prefix = checked_prefix(json::object(&body, api.bounds())?, api.limits.max_key_bytes)?;
    api.caller().check(Role::Write, &prefix)?;
    let retry = retry_key(&api, &head, &body)?.map(|retry| *retry);
    let _share = admit_trees(&api, &head.uri, &[&prefix]).await;
    let intent = Intent::DeletePrefix { prefix: prefix.clone(), retry };
    let written = transact_once(&api, Request { quorum, durability, ..Request::new(intent) }).await?;
    let Some(outcome) = written.transaction.as_deref().filter(|outcome| outcome.succeeded) else {
        return Err(ApiError::new(Code::Internal, "the leader has not reported the outcome of the delete"));
    };
    let response = DeletePrefixResponse {
        status: SuccessStatus::Success,
        prefix: &prefix,
        deleted: outcome.results.len(),
        version: outcome.version,
        acks: written.acks,
        quorum: written.quorum,
        done_by: DoneBy::new(&api.node_id, written.done_by.as_deref()),
    };
    let mut response = serialized(&response, prefix.len());
    mark_replayed(&mut response, outcome.is_replayed);
    Ok(response)
}

/// An unset variable in a script must not empty the store.
fn checked_prefix(request: DeletePrefixRequest, bytes_max: usize) -> Result<String, String> {
    let prefix = request.prefix.unwrap_or_default();
    match (prefix.is_empty(), request.all.unwrap_or_default()) {
        (true, true) => Ok(prefix),
        (true, false) => {
            Err("`prefix` is empty or missing: nothing was deleted; to delete every key, send {\"all\":true}"
                .into())
        }
        (false, true) => Err("`all` deletes every key, and excludes a `prefix`: nothing was deleted".into()),
        (false, false) => json::check_key(&prefix, bytes_max).map(|()| prefix),
    }
}
