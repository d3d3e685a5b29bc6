//! `/history`: the newest changes of some keys, each with the value that it replaced.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::watch::{narrow, parse_filter};
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::http::codec::response::{BytesAs, Raw, RawBase64, Shown, SuccessStatus, serialized};
use crate::http::ids::{check_history, with_history};
use crate::http::openapi::errors::InputErrors;
use crate::http::openapi::parameters::{Base64, HistoryId, HistoryIdHeader};
use crate::http::routes::stopping::read_at_leader;
use crate::http::turns::bulk_turn;
use crate::machine::key_history::{HistorySlice, HistoryView};
use crate::machine::watch::Filter;
use crate::replication::outcome::millis;
use crate::store::{DeleteReason, Group, KeyChange, KeyState, Version};
use crate::timer::unix_ms;

const LIMIT_DEFAULT: u64 = 100;
/// Bytes of changes that end a page.
const PAGE_BYTES: usize = 1 << 20;

/// A page of the key history.
#[derive(Serialize, ToSchema)]
struct HistoryResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// The changes, newest first.
    changes: Vec<HistoryChange<'a>>,
    /// The commands, such as an import, that some of these changes are steps of.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    commands: Vec<HistoryCommand>,
    /// The `before` of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
    /// Where the key history begins: no change from this version on is missing. It may rise between two pages.
    first: u64,
    /// Where it ends: changes above this version are not shown yet.
    version: u64,
    /// KEY_HISTORY_BYTES. With 0, this node keeps no changes.
    max_bytes: usize,
    /// This node's clock, for the age of a change.
    now_unix_ms: u64,
    /// The history that the versions belong to: pass it with `before`.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<&'a str>,
}

/// A command whose idempotency keys begin with `quorate:START:ID:`.
#[derive(Serialize, ToSchema)]
struct HistoryCommand {
    /// The version before its first step. If `first` is above the next one, steps may be missing.
    start: u64,
    /// The first and the last version of each step that the key history has, also beyond this page.
    #[schema(value_type = Vec<Vec<u64>>)]
    steps: Vec<Group>,
}

/// A change of a key.
#[derive(Serialize, ToSchema)]
struct HistoryChange<'a> {
    version: u64,
    key: &'a str,
    /// `put` or `delete`
    kind: &'static str,
    /// The reason for a `delete`: `deleted` or `expired`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// The first and the last version of the transaction that it belongs to, if it belongs to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<u64>>)]
    transaction: Option<Group>,
    /// The key before the change, if it existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<HistoryState<'a>>,
    /// The key after a `put`.
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<HistoryState<'a>>,
    /// The time at which this node applied it. Absent if a raft member had not caught up yet after its start.
    #[serde(skip_serializing_if = "Option::is_none")]
    applied_unix_ms: Option<u64>,
    /// In place of that, if `before` has a TTL: the age that the change has at least.
    #[serde(skip_serializing_if = "Option::is_none")]
    min_age_ms: Option<u64>,
}

/// A key that exists.
#[derive(Serialize, ToSchema)]
struct HistoryState<'a> {
    /// Its value, exactly as it was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<Raw<'a>>,
    /// With `base64`: bytes, in place of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    value_base64: Option<RawBase64<'a>>,
    /// `true` if `value` is an envelope of bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    binary: Option<bool>,
    /// The TTL that it was written with.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    /// `true`, in place of a value, if a lease or a session holds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    held: Option<bool>,
}

impl HistoryChange<'_> {
    fn new(change: &KeyChange, min_age: Option<Duration>, bytes_as: BytesAs) -> HistoryChange<'_> {
        HistoryChange {
            version: change.version,
            key: &change.key,
            kind: if change.reason.is_some() { "delete" } else { "put" },
            reason: change.reason.map(|reason| match reason {
                DeleteReason::Deleted => "deleted",
                DeleteReason::Expired => "expired",
            }),
            transaction: (!change.group.is_single()).then_some(change.group),
            before: HistoryState::new(&change.before, bytes_as),
            after: HistoryState::new(&change.after, bytes_as),
            applied_unix_ms: (change.applied_unix_ms > 0).then_some(change.applied_unix_ms),
            min_age_ms: min_age.map(millis),
        }
    }
}

impl HistoryState<'_> {
    fn new(state: &KeyState, bytes_as: BytesAs) -> Option<HistoryState<'_>> {
        let (ttl, held) = match state {
            KeyState::Absent => return None,
            KeyState::Held => (None, Some(true)),
            KeyState::Stored { ttl, .. } => (*ttl, None),
        };
        let Shown { value, value_base64, binary } = bytes_as.show(state.value());
        Some(HistoryState {
            value,
            value_base64,
            binary,
            ttl_ms: ttl.map(|ttl| millis(ttl.duration())),
            held,
        })
    }
}

/// The newest changes of a key, or of all keys with a prefix, each with the value that it replaced.
///
/// A node keeps KEY_HISTORY_BYTES of changes in memory, and drops the oldest transactions first, and whole. It loses
/// them when it receives a snapshot or restarts, except for what a raft member replays from its log. Unless it is
/// an admin's, a token sees only the changes since this node has known it.
///
/// It leaves out writes that change neither value nor TTL, the node's own records, and the keys that a lease or a
/// session holds. A change between such a key and an ordinary one is shown, with `held` in place of that value.
///
/// Only changes that can no longer vanish are shown. In raft mode, every member responds, as fresh as a linearizable
/// read. In quorum mode only the leader does, after waiting up to READ_TIMEOUT for its quorum to hold all writes.
///
/// A page ends after `limit` changes or about 1 MiB, which may be within a transaction.
#[utoipa::path(get, path = "/history", operation_id = "key_history", tag = "store",
    params(
        ("key" = Option<String>, Query, description = "Changes of this key"),
        ("prefix" = Option<String>, Query, description = "Changes of all keys that begin with this; without either, of all keys"),
        ("before" = Option<u64>, Query, minimum = 1, description = "Only changes below this version: `next` of the previous page"),
        ("limit" = Option<u64>, Query, minimum = 1, description = "The maximum number of changes; 100 if it is not given"),
        HistoryId, HistoryIdHeader, Base64,
    ),
    responses(
        (status = 200, description = "The changes, and where the key history begins", body = HistoryResponse,
            headers(("quorate-history-id" = String, description = "The history of the versions in this response"))),
        InputErrors,
        (status = 410, description = "`purged`, with `history_id`: this node has another history"),
        (status = 421, description = "`not_leader`, with `leader`: in quorum mode only the leader has the key history"),
        (status = 503, description = "`unavailable`, with `reason`: for example, there is no leader"),
        (status = 504, description = "`not_caught_up`"),
    ))]
pub(crate) async fn history(State(api): State<Arc<Api>>, head: Parts) -> Result<Response, ApiError> {
    let query =
        Query::parse(head.uri.query(), &["key", "prefix", "before", "limit", "history_id", "base64"])?;
    let before = query.number("before", 1)?.unwrap_or(Version::MAX);
    let limit = query.number("limit", 1)?.unwrap_or(LIMIT_DEFAULT);
    let bytes_as = BytesAs::of(&query)?;
    let (filter, caller) = narrow(parse_filter(&query, api.limits.max_key_bytes)?, api.caller())?;

    let view = match api.replication.confirm_key_history().await {
        Ok(through) => api.machine.key_history.view(through),
        Err(failure) => return read_at_leader(&api, &head, failure.into()).await,
    };
    let view = view.above(api.floor().await?.unwrap_or_default().version);
    let history_id = api.replication.history_id();
    check_history(history_id.as_deref(), &head.headers, &query)?;

    api.turns.admit(PAGE_BYTES).await?;
    let selects = |key: &str| match &filter {
        Filter::Key(own) => own == key,
        Filter::Prefix(prefix) => key.starts_with(prefix.as_str()) && caller.sees(key),
    };
    let HistorySlice { changes, first, next } = read_page(&view, before, limit, selects).await;

    let commands = view.commands(&changes).into_iter();
    let response = HistoryResponse {
        commands: commands.map(|(command, steps)| HistoryCommand { start: command.start, steps }).collect(),
        status: SuccessStatus::Success,
        node_id: &api.node_id,
        changes: changes
            .iter()
            .map(|change| HistoryChange::new(change, api.machine.min_age(change), bytes_as))
            .collect(),
        next,
        first,
        version: view.through.max(first - 1),
        max_bytes: api.memory.key_history_bytes,
        now_unix_ms: unix_ms(),
        history_id: history_id.as_deref(),
    };
    Ok(with_history(serialized(&response, 0), history_id.as_deref()))
}

/// Each slice waits for a turn, because a response may show little of what is read.
async fn read_page(
    view: &HistoryView,
    mut below: Version,
    limit: u64,
    selects: impl Fn(&str) -> bool,
) -> HistorySlice {
    let mut changes = Vec::new();
    let mut bytes = 0;
    loop {
        let HistorySlice { changes: found, first, next } = view.scan(below, &selects);
        for change in found {
            if changes.len() as u64 >= limit || bytes >= PAGE_BYTES {
                return HistorySlice { changes, first, next: Some(change.version + 1) };
            }
            bytes += change.size_bytes();
            changes.push(change);
        }

        let Some(next) = next else { return HistorySlice { changes, first, next: None } };
        below = next;
        bulk_turn(PAGE_BYTES).await;
    }
}
