//! `/lease`: keys that end together when their client is gone.

use std::sync::Arc;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::conditions;
use super::idempotency::{retry_key, transact_once};
use super::large::SMALL_KEYS_MAX;
use super::reserved::check_lease;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json::parse_strings;
use crate::http::codec::query::Query;
use crate::http::codec::response::{DoneBy, SuccessStatus, mark_replayed, serialized};
use crate::http::extract::JsonBody;
use crate::http::openapi::errors::{CommitErrors, GrowthErrors, LeaderErrors, LeaseErrors, ServiceErrors};
use crate::http::openapi::parameters::{IdempotencyKey, RetryAge, WithDurability};
use crate::http::turns::bulk_turn;
use crate::mode::Durability;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{Reads, Request, WriteFailure, Written};
use crate::store::{Key, LeaseId, RetryKey, Transaction, Ttl};

/// Keys of a lease that are collected before other requests get their turn.
const KEYS_AT_ONCE: usize = 1_024;

/// The lifetime of a lease.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLeaseRequest {
    /// The lease's TTL, from `1s` to `2592000s`.
    #[schema(example = "10s")]
    ttl: String,
}

/// A lease.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LeaseRequest {
    /// The lease's id, as `POST /lease` returned it.
    #[schema(example = "10000-00000000000000ff")]
    lease: String,
}

/// A lease, as far as this answer is about it.
#[derive(Serialize, ToSchema)]
struct LeaseResponse<'a> {
    status: SuccessStatus,
    lease: String,
    ttl_ms: u64,
    /// The time until the lease expires unless it is renewed. Only in `GET /lease`.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    /// The keys that are deleted with the lease. Only in `GET /lease`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    keys: Option<Vec<Key>>,
    #[serde(flatten)]
    #[schema(inline)]
    done_by: DoneBy<'a>,
}

impl LeaseResponse<'_> {
    fn new(lease: LeaseId, done_by: DoneBy<'_>) -> LeaseResponse<'_> {
        let (status, ttl_ms) = (SuccessStatus::Success, lease.ttl().duration().as_millis() as u64);
        LeaseResponse { status, lease: lease.to_string(), ttl_ms, expires_in_ms: None, keys: None, done_by }
    }
}

/// Begin a lease: keys that are written with it are deleted in one step when it ends.
///
/// Beyond LEASES_MAX the response is 503, or 504 with an `idempotency-key`, because an earlier attempt may have created a lease.
#[utoipa::path(post, path = "/lease", operation_id = "grant_lease", tag = "store", request_body = NewLeaseRequest,
    params(IdempotencyKey, RetryAge, WithDurability),
    responses(
        (status = 200, description = "The lease was created", body = LeaseResponse),
        CommitErrors, LeaderErrors, GrowthErrors,
        (status = 504, description = "`quorum_timeout`: it may have begun, and then ends by itself"),
    ))]
pub(crate) async fn grant(State(api): State<Arc<Api>>, request: JsonBody) -> Result<Response, ApiError> {
    let (NewLeaseRequest { ttl }, retry, durability) = parse_request(&api, request)?;
    let lease = LeaseId::new(Ttl::parse(&ttl)?, api.caller().lease_number(fastrand::u64(..)));
    let is_repeatable = retry.is_some();
    let has_room = check_room(&api, retry.as_ref());
    has_room
        .map_err(|full| ApiError::from_write(WriteFailure::unseen(full, is_repeatable), is_repeatable))?;
    let written = transact_once(&api, transaction_request(lease.grant(), retry, durability)).await?;
    let granted = written.transaction.as_deref().and_then(LeaseId::granted).ok_or_else(|| {
        ApiError::new(Code::Internal, "another lease has the same name: try again; nothing was stored")
    })?;
    Ok(answer(&api, granted, &written))
}

/// Let the whole time of a lease begin again.
///
/// After an outage, no lease ends for as long as the outage lasted, plus half a second, and at most for its TTL. A restarted raft
/// member counts the outage from its stop. A restarted quorum-mode leader asks the follower that has been without a leader
/// longest. If all followers have restarted too, or if renewals may have been lost in a power cut or a forced recovery, every
/// lease gets its whole TTL again.
#[utoipa::path(post, path = "/lease/keep_alive", operation_id = "keep_lease_alive", tag = "store", request_body = LeaseRequest,
    params(IdempotencyKey, RetryAge, WithDurability),
    responses(
        (status = 200, description = "The lease's TTL begins again", body = LeaseResponse),
        CommitErrors, LeaderErrors, LeaseErrors,
        (status = 504, description = "`quorum_timeout`: its time may have begun again"),
    ))]
pub(crate) async fn keep_alive(State(api): State<Arc<Api>>, request: JsonBody) -> Result<Response, ApiError> {
    let (LeaseRequest { lease }, retry, durability) = parse_request(&api, request)?;
    let lease = parse_lease(&lease)?;
    check_lease(&api, lease)?;
    let written = transact_once(&api, transaction_request(lease.renewal(true), retry, durability)).await?;
    match &written.transaction {
        Some(outcome) if !outcome.succeeded => {
            Err(ApiError::no_such_lease(lease).replayed(outcome.is_replayed))
        }
        _ => Ok(answer(&api, lease, &written)),
    }
}

/// End a lease now, with all its keys.
///
/// Other writes wait while the keys are deleted; reads do not.
///
/// In quorum mode, revocation and expiry delete at most 16,384 keys atomically, and at most a quarter of MAX_TAIL. Each takes its
/// length plus 140 bytes, out of `min(BACKLOG_MAX_BYTES, MAX_PEER_BODY_BYTES - BATCH_MAX_BYTES) / 4`. A larger lease ends with
/// its first keys, and can no longer be renewed. The rest are deleted in the background, by the next leader if need be. A backup
/// of that moment keeps them if it is restored in raft mode.
#[utoipa::path(post, path = "/lease/revoke", operation_id = "revoke_lease", tag = "store", request_body = LeaseRequest,
    params(IdempotencyKey, RetryAge, WithDurability),
    responses(
        (status = 200, description = "The lease has ended, and its keys are deleted", body = LeaseResponse),
        CommitErrors, LeaderErrors, LeaseErrors,
        (status = 504, description = "`quorum_timeout`: it may have ended"),
    ))]
pub(crate) async fn revoke(State(api): State<Arc<Api>>, request: JsonBody) -> Result<Response, ApiError> {
    let (LeaseRequest { lease }, retry, durability) = parse_request(&api, request)?;
    let lease = parse_lease(&lease)?;
    check_lease(&api, lease)?;
    let written = transact_once(&api, transaction_request(lease.revocation(), retry, durability)).await?;
    match &written.transaction {
        Some(outcome) if outcome.results.iter().all(|result| result.version == 0) => {
            Err(ApiError::no_such_lease(lease).replayed(outcome.is_replayed))
        }
        _ => Ok(answer(&api, lease, &written)),
    }
}

/// The state of a lease, as this node knows it: the time that is left, and its keys.
#[utoipa::path(get, path = "/lease", operation_id = "get_lease", tag = "store",
    params(("lease" = String, Query, description = "The lease")),
    responses((status = 200, description = "The lease exists", body = LeaseResponse), ServiceErrors, LeaseErrors))]
pub(crate) async fn get(State(api): State<Arc<Api>>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::parse(uri.query(), &["lease"])?;
    let lease = query.text("lease").ok_or_else(|| ApiError::invalid("the parameter `lease` is missing"))?;
    let lease = parse_lease(lease)?;
    let caller = api.caller();
    caller.check_lease(lease)?;
    api.replication.apply_own_writes(Reads::All).await;
    let store = api.own_store()?;
    let Some(left) = api.machine.time_left(&lease.key()) else {
        return Err(ApiError::no_such_lease(lease));
    };
    if store
        .tied_to(lease, SMALL_KEYS_MAX, usize::MAX)
        .next()
        .is_some_and(|page| page.ties.len() >= SMALL_KEYS_MAX)
    {
        bulk_turn(usize::MAX).await;
    }
    let _slot = api.listings.slot_if_free();
    let mut keys: Vec<Key> = Vec::new();
    for page in store.tied_to(lease, KEYS_AT_ONCE, usize::MAX) {
        keys.extend(page.keys.into_iter().map(|(key, _)| key).filter(|key| caller.sees(key)));
        tokio::task::yield_now().await;
    }
    // It may have ended meanwhile, and then some of its keys are missing.
    if store.get(&lease.key()).is_none_or(|held| held.change.is_delete()) {
        return Err(ApiError::no_such_lease(lease));
    }
    let lease = LeaseResponse::new(lease, DoneBy::new(&api.node_id, None));
    let expires_in_ms = Some(left.as_millis() as u64);
    Ok(serialized(&LeaseResponse { expires_in_ms, keys: Some(keys), ..lease }, 0))
}

/// Reads the name of a lease.
pub(crate) fn parse_lease(text: &str) -> Result<LeaseId, ApiError> {
    LeaseId::parse(text).ok_or_else(|| {
        ApiError::invalid(format!("{text:?} is no lease: `lease` is what POST /lease returns"))
    })
}

/// Checks that one more lease may begin. A request that is remembered begins none.
pub(crate) fn check_room(api: &Api, retry: Option<&RetryKey>) -> Result<(), Unavailable> {
    // It has only the leader's address to offer.
    if api.replication.is_quorum_follower() {
        return Ok(());
    }
    let (store, leases_max) = (api.own_store()?, api.limits.leases_max);
    if store.count_leases() < leases_max || retry.is_some_and(|retry| store.remembers(retry)) {
        return Ok(());
    }
    let message = format!(
        "there are {leases_max} leases, as many as LEASES_MAX allows: the next one can begin when one ends"
    );
    Err(Unavailable::new(Reason::Overloaded, message))
}

fn transaction_request(
    transaction: Transaction,
    retry: Option<RetryKey>,
    durability: Option<Durability>,
) -> Request {
    Request { durability, ..Request::new(Transaction { retry, ..transaction }) }
}

/// A request's body, what makes it safe to send again, and its durability.
fn parse_request<T: DeserializeOwned>(
    api: &Api,
    JsonBody(head, body): JsonBody,
) -> Result<(T, Option<RetryKey>, Option<Durability>), ApiError> {
    let durability = Query::parse(head.uri.query(), &["durability"])?.durability()?;
    conditions::check_absent(&head.headers)?;
    let parsed = parse_strings(&body, api.bounds())?;
    let retry = retry_key(api, &head, &body)?;
    Ok((parsed, retry.map(|retry| *retry), durability))
}

fn answer(api: &Api, lease: LeaseId, written: &Written) -> Response {
    let done_by = DoneBy::new(&api.node_id, written.done_by.as_deref());
    let mut response = serialized(&LeaseResponse::new(lease, done_by), 0);
    mark_replayed(&mut response, written.transaction.as_ref().is_some_and(|outcome| outcome.is_replayed));
    response
}
