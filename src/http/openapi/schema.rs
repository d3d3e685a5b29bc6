//! The shapes of requests and answers for `/openapi.json`. Documentation only: the answers themselves are written by
//! hand (`answer.rs`, `data.rs`) or by `error.rs`; `tests/it/http/contract.rs` holds the two together.
#![expect(dead_code, reason = "these types are read by the derive macro alone")]

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::schema::{Object, ObjectBuilder, Type};

use crate::http::codec::error::Code;
use crate::replication::reason::Reason;

/// The status of every answer with status 200 that is not about the node itself.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SuccessStatus {
    Success,
}

/// The status of `/ready`.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ReadyStatus {
    Ready,
}

/// The status of every error.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ErrorStatus {
    Error,
}

/// A write.
#[derive(ToSchema)]
pub(crate) struct WriteRequest {
    /// Not empty, at most `MAX_KEY_BYTES` bytes.
    #[schema(example = "k")]
    key: String,
    /// Any JSON; it is kept and given back as the exact text that was sent.
    value: serde_json::Value,
}

/// A delete.
#[derive(ToSchema)]
pub(crate) struct DeleteRequest {
    /// The key to delete.
    #[schema(example = "k")]
    key: String,
}

/// A write, a delete or a read.
#[derive(ToSchema)]
pub(crate) struct CommandRequest {
    /// `write`, `delete` or `read`
    #[schema(example = "write")]
    op: String,
    /// Not empty, at most `MAX_KEY_BYTES` bytes.
    #[schema(example = "k")]
    key: String,
    /// The value to write: any JSON.
    value: Option<serde_json::Value>,
}

/// An epoch to give up.
#[derive(ToSchema)]
pub(crate) struct RecoverRequest {
    /// As `/health` of the recovering leader names it: `number-id`.
    epoch: String,
}

/// Settings of a running leader.
#[derive(Serialize, ToSchema)]
pub(crate) struct ConfigResponse {
    status: SuccessStatus,
    node_id: String,
    /// Followers that must hold a write before it is acknowledged.
    write_quorum: u64,
    /// The shortest delay before an entry leaves for a follower.
    min_delay: String,
    max_delay: String,
}

/// The settings to change. What is left out stays.
#[derive(ToSchema)]
pub(crate) struct ConfigRequest {
    write_quorum: Option<u64>,
    #[schema(example = "0.1ms")]
    min_delay: Option<String>,
    #[schema(example = "1ms")]
    max_delay: Option<String>,
}

/// A fault for the messages to a node.
#[derive(ToSchema)]
pub(crate) struct FaultRequest {
    /// Each is held back at least that long.
    #[schema(example = "5ms")]
    delay_min: Option<String>,
    /// And at most that long.
    #[schema(example = "9ms")]
    delay_max: Option<String>,
    /// The share of them that is lost, from 0 to 1.
    loss: Option<f64>,
    /// `none`, `to` (they do not arrive), `from` (their answers do not come back) or `both`
    #[schema(example = "none")]
    cut: Option<String>,
}

/// The node that is to be a member.
#[derive(ToSchema)]
pub(crate) struct MemberRequest {
    /// Its address.
    #[schema(example = "10.0.0.7:5000")]
    url: String,
}

/// The member that is to lead.
#[derive(ToSchema)]
pub(crate) struct LeaderRequest {
    /// Its name.
    to: String,
}

/// A write that its quorum holds.
#[derive(ToSchema)]
pub(crate) struct WriteResponse {
    status: SuccessStatus,
    key: String,
    /// As it was sent.
    value: serde_json::Value,
    /// The version the write was given.
    version: u64,
    /// Followers that had it when this was answered.
    acks: usize,
    /// The number of followers that was required.
    quorum: usize,
    /// The node that did it.
    node_id: String,
    /// Raft mode: the node that was asked, if it was not the leader.
    forwarded_by: Option<String>,
}

/// A delete that its quorum holds.
#[derive(ToSchema)]
pub(crate) struct DeleteResponse {
    status: SuccessStatus,
    key: String,
    /// The version the delete was given.
    version: u64,
    /// Followers that had it when this was answered.
    acks: usize,
    /// The number of followers that was required.
    quorum: usize,
    /// The node that did it.
    node_id: String,
    /// Raft mode: the node that was asked, if it was not the leader.
    forwarded_by: Option<String>,
}

/// The value of a key.
#[derive(ToSchema)]
pub(crate) struct ReadResponse {
    status: SuccessStatus,
    key: String,
    /// As it was sent.
    value: serde_json::Value,
    version: u64,
    /// Of a key that expires: how long it has left on this node.
    expires_in_ms: Option<u64>,
    node_id: String,
}

/// The answer of /write, /delete or /read.
#[derive(ToSchema)]
pub(crate) struct CommandResponse {
    status: SuccessStatus,
    key: String,
    /// Of a write or a read: as it was sent.
    value: Option<serde_json::Value>,
    version: u64,
    /// Of a write or a delete: followers that had it when this was answered.
    acks: Option<usize>,
    /// Of a write or a delete: the number of followers that was required.
    quorum: Option<usize>,
    /// The node that did it.
    node_id: String,
    /// Raft mode: the node that was asked, if it was not the leader.
    forwarded_by: Option<String>,
}

/// The lifetime of a lease.
#[derive(ToSchema)]
pub(crate) struct NewLeaseRequest {
    /// From `1s` to `2592000s`
    #[schema(example = "10s")]
    ttl: String,
}

/// A lease.
#[derive(ToSchema)]
pub(crate) struct LeaseRequest {
    /// As `POST /lease` has answered it
    #[schema(example = "10000-00000000000000ff")]
    lease: String,
}

/// A lease, as far as this answer is about it.
#[derive(ToSchema)]
pub(crate) struct LeaseResponse {
    status: SuccessStatus,
    lease: String,
    ttl_ms: u64,
    /// Of `GET /lease`: how long it lives unless it is kept alive.
    expires_in_ms: Option<u64>,
    /// Of `GET /lease`: the keys that are deleted with it.
    keys: Option<Vec<String>>,
    /// The node that did it.
    node_id: String,
    /// The node that was asked, if it was not the leader.
    forwarded_by: Option<String>,
}

/// A transaction: `then` if all comparisons hold, else `else`. What is left out is empty.
#[derive(ToSchema)]
pub(crate) struct TransactionBody {
    /// At most `TXN_OPS_MAX`.
    #[schema(rename = "if")]
    comparisons: Option<Vec<ComparisonRequest>>,
    /// At most `TXN_OPS_MAX`; each key is written or deleted once.
    then: Option<Vec<OpRequest>>,
    /// The same.
    #[schema(rename = "else")]
    otherwise: Option<Vec<OpRequest>>,
}

/// A comparison with what a key holds: exactly one of `version`, `exists` and `value`.
#[derive(ToSchema)]
struct ComparisonRequest {
    #[schema(example = "k")]
    key: String,
    /// The key is at this version; 0: it does not exist.
    version: Option<u64>,
    exists: Option<bool>,
    /// The key has a value that says the same. Numbers are compared by their text.
    value: Option<serde_json::Value>,
}

/// An operation on a key.
#[derive(ToSchema)]
struct OpRequest {
    /// `write`, `delete` or `read`
    #[schema(example = "read")]
    op: String,
    #[schema(example = "k")]
    key: String,
    /// Of a `write`: any JSON.
    value: Option<serde_json::Value>,
    /// Of a `write`: the key is deleted after that time, such as `30s`, unless it is written again.
    #[schema(example = "30s")]
    ttl: Option<String>,
}

/// The result of a transaction.
#[derive(ToSchema)]
pub(crate) struct TransactionResponse {
    status: SuccessStatus,
    /// All comparisons held, so `then` was carried out.
    succeeded: bool,
    /// The last version that was given to a write; the store's, if nothing was written.
    version: u64,
    /// One for each operation of the branch, in order.
    results: Vec<OpResult>,
    /// Followers that had it when this was answered.
    acks: usize,
    /// The number of followers that was required.
    quorum: usize,
    /// The node that did it.
    node_id: String,
    /// Raft mode: the node that was asked, if it was not the leader.
    forwarded_by: Option<String>,
}

/// The result of an operation.
#[derive(ToSchema)]
struct OpResult {
    /// `write`, `delete` or `read`
    op: String,
    key: String,
    /// Of a `read`: as it was sent.
    value: Option<serde_json::Value>,
    /// The version that was given or read.
    version: Option<u64>,
    /// `false` if there was nothing to delete or to read.
    found: Option<bool>,
}

/// A node's entries, or a page of them.
#[derive(ToSchema)]
pub(crate) struct DataResponse {
    status: SuccessStatus,
    node_id: String,
    /// `leader` or `follower`; in raft mode `candidate` and `learner` too
    role: String,
    /// The node's version when the answer began.
    version: u64,
    /// Keys in order; not with `count_only`.
    data: Option<BTreeMap<String, DataEntry>>,
    /// Entries in `data`, or all there are with `count_only`.
    count: u64,
    /// There are more: pass this as `after`.
    next: Option<String>,
}

/// An entry of `/data`.
#[derive(ToSchema)]
pub(crate) struct DataEntry {
    /// Not with `keys_only`.
    value: Option<serde_json::Value>,
    version: u64,
}

/// Changes, and how far they go.
#[derive(ToSchema)]
pub(crate) struct WatchResponse {
    status: SuccessStatus,
    node_id: String,
    /// Oldest first; none if there was none in time.
    events: Vec<WatchEvent>,
    /// Pass this as `from` for what comes next.
    version: u64,
}

/// A change of a key.
#[derive(ToSchema)]
struct WatchEvent {
    /// `put` or `delete`
    event: String,
    key: String,
    /// Of a `put`: as it was sent.
    value: Option<serde_json::Value>,
    version: u64,
    /// The first and the last version of the transaction that it belongs to, if it belongs to one.
    group: Option<Vec<u64>>,
    /// Of a `delete`: `deleted` or `expired`
    reason: Option<String>,
}

/// The node can do its job now.
#[derive(ToSchema)]
pub(crate) struct ReadyResponse {
    status: ReadyStatus,
    node_id: String,
}

/// It was done.
#[derive(ToSchema)]
pub(crate) struct DoneResponse {
    status: SuccessStatus,
    node_id: String,
}

/// An error. What is optional comes with some codes only.
#[derive(ToSchema)]
pub(crate) struct ErrorResponse {
    status: ErrorStatus,
    #[schema(schema_with = error_codes)]
    error: String,
    /// The cause, and what to do.
    message: String,
    node_id: String,
    #[schema(schema_with = reasons)]
    reason: Option<String>,
    /// The version of the key, the one that the write was given, or the one up to which the node holds everything.
    version: Option<u64>,
    /// Followers that had it in time.
    acks: Option<usize>,
    /// Of `quorum_timeout`: the number of followers that was required.
    quorum: Option<usize>,
    /// Of `not_enough_acks`: the same.
    min_acks: Option<usize>,
    /// Of `not_caught_up`: the version that was waited for.
    min_version: Option<u64>,
    /// Of `not_leader`: the URL of the leader, if it is known.
    leader: Option<String>,
    /// Of `purged`: the oldest version or index that is kept.
    first: Option<u64>,
    /// Between nodes: the newest epoch that the node has promised to follow.
    promised: Option<String>,
    /// Between nodes: the start of the node.
    incarnation: Option<String>,
}

fn error_codes() -> Object {
    one_of("A word for programs.", Code::WORDS.iter().copied())
}

fn reasons() -> Object {
    one_of("Of `unavailable`: why.", Reason::ALL.iter().map(|reason| reason.code()))
}

/// A text that is one of these words.
fn one_of(description: &str, words: impl Iterator<Item = &'static str>) -> Object {
    let text = ObjectBuilder::new().schema_type(Type::String).description(Some(description));
    text.enum_values(Some(words)).build()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;
    use utoipa::PartialSchema;

    use super::*;
    use crate::http::codec::error::ApiError;
    use crate::replication::outcome::{ReadError, Unavailable, WriteError};
    use crate::store::Purged;
    use crate::wire::{Epoch, Incarnation, Refusal, RefusalReason};

    fn members(object: &Value) -> BTreeSet<String> {
        object.as_object().unwrap().keys().cloned().collect()
    }

    /// Keeps out a member of an error that a client generated from the document cannot read, and one that no error has.
    #[tokio::test]
    async fn errors_have_the_members_that_the_document_names() {
        let refusal = Refusal {
            reason: RefusalReason::StaleEpoch,
            message: String::new(),
            promised: Some(Epoch { number: 5, leader: Incarnation(6) }),
            incarnation: Some(Incarnation(7)),
        };
        let errors: [ApiError; 7] = [
            Unavailable::new(Reason::Recovering, "").into(),
            WriteError::NotLeader { leader: None }.into(),
            WriteError::Unknown { version: 9, acks: 1, quorum: 3 }.into(),
            ReadError::NotEnoughAcks { version: 9, acks: 1, min_acks: 3 }.into(),
            ReadError::NotCaughtUp { version: 9, min_version: 10 }.into(),
            Purged { first: 9 }.into(),
            refusal.into(),
        ];
        let mut sent = BTreeSet::new();
        for error in errors {
            let body = axum::body::to_bytes(error.into_response("n").into_body(), usize::MAX).await.unwrap();
            sent.extend(members(&serde_json::from_slice(&body).unwrap()));
        }
        let schema = serde_json::to_value(ErrorResponse::schema()).unwrap();
        assert_eq!(members(&schema["properties"]), sent);
        assert_eq!(schema["required"], serde_json::json!(["status", "error", "message", "node_id"]));
    }
}
