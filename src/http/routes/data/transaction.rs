//! `/txn`: several keys compared, changed and read in one step.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::conditions;
use super::idempotency::{retry_key, transact_once};
use super::lease::parse_lease;
use super::reserved::{catch_up, check_lease, check_transaction};
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json::parse_transaction;
use crate::http::codec::query::Query;
use crate::http::codec::response::{
    BytesAs, DoneBy, Raw, RawBase64, Shown, SuccessStatus, mark_replayed, serialized,
};
use crate::http::extract::JsonBody;
use crate::http::ids::with_history;
use crate::http::openapi::errors::{CommitErrors, GrowthErrors, LeaderErrors, LeaseErrors};
use crate::http::openapi::parameters::{Base64, IdempotencyKey, RetryAge, WithDurability, WriteQuorum};
use crate::http::routes::stopping::send_to_leader;
use crate::http::state::counters::count_as_read;
use crate::http::turns::bulk_turn;
use crate::mode::Durability;
use crate::replication::outcome::{ReadError, Request, Write, WriteFailure, Written};
use crate::store::consul::named_holder;
use crate::store::{
    Action, Comparison, Expected, KeptKeys, LeaseId, RetryKey, Transaction, TransactionOp, TransactionResult,
};

/// Compare, write, delete and read several keys in one step: all of it happens, or nothing. `then` is carried out if every comparison
/// in `if` holds, else `else`.
///
/// A comparison has a `key` and one of `version` (0: absent), `exists`, `value` and `value_base64`. Values are compared by JSON
/// structure, and numbers by their text. `value_base64` holds if the key has those bytes, whichever API wrote them; no JSON value
/// equals it.
///
/// Changes get consecutive versions. A transaction that changes nothing is linearizable unless its `quorum` is below
/// WRITE_QUORUM.
///
/// One with no write or delete in either branch, and without an `idempotency-key`, is a read: it takes no log entry, and never
/// gets 504. Any raft member serves it itself, whatever its `quorum`.
///
/// If a lease in either branch has ended, neither runs. A write with a lease takes two versions, and its key counts twice towards
/// MAX_BODY_BYTES, as does that of a write with `keep_ttl`.
#[utoipa::path(post, path = "/txn", operation_id = "transact", tag = "store", request_body = Transaction,
    params(WriteQuorum, IdempotencyKey, RetryAge, WithDurability, Base64),
    responses(
        (status = 200, description = "One of the branches was carried out, and is on the quorum", body = TransactionResponse,
            headers(("quorate-history-id" = String, description = "If it only reads: the history of the versions in this response"))),
        CommitErrors, LeaderErrors, GrowthErrors, LeaseErrors,
        (status = 504, description = "`quorum_timeout`: all of it may be stored, or nothing"),
    ))]
pub(crate) async fn transact(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    let query = Query::parse(head.uri.query(), &["quorum", "durability", "base64"])?;
    let bytes_as = BytesAs::of(&query)?;
    conditions::check_absent(&head.headers)?;
    let limits = &api.limits;
    let (mut transaction, leases, of_bytes) =
        parse_transaction(&body, limits.max_key_bytes, limits.txn_ops_max, api.bounds())?;
    transaction.retry = retry_key(&api, &head, &body)?.map(|retry| *retry);
    transaction.reads_versions = false;
    if transaction
        .then
        .iter()
        .any(|op| matches!(op, TransactionOp::Change { change, .. } if named_holder(change).is_some()))
    {
        catch_up(&api).await;
    }
    check_transaction(&api, &transaction)?;
    let leases = leases.parse(|name| {
        let lease = parse_lease(name)?;
        check_lease(&api, lease).map(|()| lease)
    })?;
    let transaction = Arc::new(transaction);
    let stored = leases.attach(&transaction).unwrap_or_else(|| Action::Transaction(transaction.clone()));
    // A message between nodes has room for one body, and a tie repeats its key.
    let kept = leases.kept(&transaction);
    let tie_bytes = stored.size_bytes() + kept.size_bytes() - transaction.size_bytes();
    if tie_bytes > 0 && body.len() + tie_bytes > limits.max_body_bytes {
        return Err(ApiError::new(
            Code::TooLarge,
            format!(
                "its leases add {tie_bytes} bytes to the transaction, which then exceeds MAX_BODY_BYTES; nothing was stored"
            ),
        ));
    }
    let (quorum, durability) = (query.quorum("quorum")?, query.durability()?);
    let action = stored.comparing_bytes(of_bytes).keeping_ttls(kept);
    let only_reads = transaction.only_reads();
    if only_reads && api.replication.is_quorum_follower() {
        return Err(ReadError::NotLeader { leader: api.replication.leader_url() }.into());
    }

    let written = match transact_once(&api, Request { quorum, durability, ..Request::new(action) }).await {
        Err(failure) if only_reads => {
            return Ok(count_as_read(send_to_leader(&api, &head, body, failure).await));
        }
        written => written?,
    };
    let Some(outcome) = &written.transaction else {
        return Err(ApiError::new(
            Code::Internal,
            "the transaction was carried out, but its outcome was not told",
        ));
    };
    bulk_turn(outcome.read_bytes()).await;
    let results = leases.results(outcome);
    let results = results.map_err(|ended| ApiError::no_such_lease(ended).replayed(outcome.is_replayed))?;
    let branch = transaction.branch(outcome.succeeded).iter().zip(results);
    // The history of a node that serves this stays the same while it runs.
    let history_id = if only_reads { api.replication.history_id() } else { None };
    let response = TransactionResponse {
        status: SuccessStatus::Success,
        succeeded: outcome.succeeded,
        version: outcome.version,
        history_id: history_id.as_deref(),
        results: branch.map(|(operation, result)| OpResult::new(operation, result, bytes_as)).collect(),
        acks: written.acks,
        quorum: written.quorum,
        done_by: DoneBy::new(&api.node_id, written.done_by.as_deref()),
    };
    let mut response = serialized(&response, body.len());
    if only_reads {
        return Ok(count_as_read(with_history(response, history_id.as_deref())));
    }
    mark_replayed(&mut response, outcome.is_replayed);
    Ok(response)
}

/// Stores a write that has a lease or `keep_ttl`, that may be sent again, or whose key must exist. What goes with it is stored in the same step.
pub(crate) async fn write_in_transaction(
    api: &Api,
    Write { key, change, quorum, if_version, is_traced }: Write,
    durability: Option<Durability>,
    retry: Option<Box<RetryKey>>,
    lease: Option<LeaseId>,
    must_exist: bool,
    keeps_ttl: bool,
) -> Result<Written, ApiError> {
    let retry = retry.map(|retry| *retry);
    let mut transaction = Transaction { retry, ..Transaction::default() };
    if let Some(version) = if_version {
        transaction.comparisons.push(Comparison { key: key.clone(), expected: Expected::Version(version) });
    }
    let is_delete = change.is_delete();
    if is_delete || must_exist {
        transaction.comparisons.push(Comparison { key: key.clone(), expected: Expected::Exists(true) });
    }
    // What the answer says if a comparison does not hold. Most writes have none, and each member would read this part in vain.
    if lease.is_some() || keeps_ttl || !transaction.comparisons.is_empty() {
        transaction.reads_versions = true;
        transaction.otherwise.push(TransactionOp::Read { key: key.clone() });
    }
    let kept = KeptKeys { then: Vec::from_iter(keeps_ttl.then(|| key.clone())), otherwise: Vec::new() };
    match lease {
        Some(lease) => {
            transaction.otherwise.push(TransactionOp::Read { key: lease.key() });
            transaction.change_with(lease, key, change);
        }
        None => {
            transaction.then.extend(keeps_ttl.then(TransactionOp::no_tie));
            transaction.then.push(TransactionOp::Change { key, change });
        }
    }
    let action = Action::from(transaction).keeping_ttls(kept);
    let written = transact_once(api, Request { action, quorum, durability, is_traced }).await?;
    let Some(outcome) = written.transaction.as_deref().filter(|outcome| !outcome.succeeded) else {
        return Ok(written);
    };
    let read = |place: usize| outcome.results.get(place).map_or(0, |result| result.version);
    let error = match (lease, if_version) {
        (Some(lease), _) if read(1) == 0 => ApiError::no_such_lease(lease),
        (_, Some(wanted)) if wanted != read(0) => WriteFailure::VersionMismatch { version: read(0) }.into(),
        _ if !is_delete => WriteFailure::VersionMismatch { version: 0 }.into(),
        _ => WriteFailure::KeyNotFound.into(),
    };
    Err(error.replayed(outcome.is_replayed))
}

/// The result of a transaction.
#[derive(Serialize, ToSchema)]
struct TransactionResponse<'a> {
    status: SuccessStatus,
    /// All comparisons held, so `then` was carried out.
    succeeded: bool,
    /// The last version that was given to a write; the store's, if nothing was written.
    version: u64,
    /// If it only reads: the history that the versions belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<&'a str>,
    /// The result of each operation of the branch, in order.
    results: Vec<OpResult<'a>>,
    /// Followers that had it when this was answered.
    acks: usize,
    /// The number of followers that was required.
    quorum: usize,
    #[serde(flatten)]
    #[schema(inline)]
    done_by: DoneBy<'a>,
}

/// The result of an operation.
#[derive(Serialize, ToSchema)]
struct OpResult<'a> {
    /// `write`, `delete` or `read`
    op: &'static str,
    key: &'a str,
    /// The value that a `read` found, exactly as it was written.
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
    /// The version that was given or read.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// `false` if there was nothing to delete or to read.
    #[serde(skip_serializing_if = "Option::is_none")]
    found: Option<bool>,
}

impl<'a> OpResult<'a> {
    fn new(operation: &'a TransactionOp, result: &'a TransactionResult, bytes_as: BytesAs) -> OpResult<'a> {
        let Shown { value, value_base64, binary } = bytes_as.show(result.value.as_ref());
        let version = (result.version > 0).then_some(result.version);
        OpResult {
            op: operation.name(),
            key: operation.key(),
            value,
            value_base64,
            binary,
            version,
            found: version.is_none().then_some(false),
        }
    }
}
