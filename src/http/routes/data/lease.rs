//! `/lease`: keys that end together when their client is gone. Raft mode.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;

use super::conditions;
use super::idempotency::retry_key;
use super::reserved::check_lease;
use super::transaction::transact_once;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json::parse_text_member;
use crate::http::codec::query::Query;
use crate::http::codec::response::{JsonObject, mark_replayed};
use crate::http::openapi::schema::{ErrorResponse, LeaseRequest, LeaseResponse, NewLeaseRequest};
use crate::replication::Replication;
use crate::replication::outcome::{TransactionRequest, Unavailable, Written};
use crate::replication::reason::Reason;
use crate::store::{Key, LeaseId, RetryKey, Transaction, Ttl};

/// Keys of a lease that are collected before other requests get their turn.
const KEYS_AT_ONCE: usize = 1_024;

/// Begin a lease: keys that are written with it are deleted in one step when it ends.
#[utoipa::path(post, path = "/lease", operation_id = "grant_lease", tag = "store", request_body = NewLeaseRequest,
    params(("idempotency-key" = Option<String>, Header, description = "As for /write")),
    responses(
        (status = 200, description = "It has begun", body = LeaseResponse),
        (status = 400, description = "`invalid_request`", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive", body = ErrorResponse),
        (status = 413, description = "`too_large`", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`", body = ErrorResponse),
        (status = 422, description = "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`", body = ErrorResponse),
        (status = 504, description = "`quorum_timeout`: it may have begun, and then ends by itself", body = ErrorResponse),
        (status = 507, description = "`store_full`: it would grow the store beyond MAX_STORE_BYTES; nothing was stored", body = ErrorResponse),
    ))]
pub(crate) async fn grant(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(grant_lease(&api, request).await)
}

/// Let the whole time of a lease begin again.
#[utoipa::path(post, path = "/lease/keep_alive", operation_id = "keep_lease_alive", tag = "store", request_body = LeaseRequest,
    params(("idempotency-key" = Option<String>, Header, description = "As for /write")),
    responses(
        (status = 200, description = "Its time begins again", body = LeaseResponse),
        (status = 400, description = "`invalid_request`", body = ErrorResponse),
        (status = 404, description = "`lease_not_found`: it has ended", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive", body = ErrorResponse),
        (status = 413, description = "`too_large`", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`", body = ErrorResponse),
        (status = 422, description = "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`", body = ErrorResponse),
        (status = 504, description = "`quorum_timeout`: its time may have begun again", body = ErrorResponse),
    ))]
pub(crate) async fn keep_alive(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(renew(&api, request).await)
}

/// End a lease now, with all its keys.
#[utoipa::path(post, path = "/lease/revoke", operation_id = "revoke_lease", tag = "store", request_body = LeaseRequest,
    params(("idempotency-key" = Option<String>, Header, description = "As for /write")),
    responses(
        (status = 200, description = "It has ended, and its keys are deleted", body = LeaseResponse),
        (status = 400, description = "`invalid_request`", body = ErrorResponse),
        (status = 404, description = "`lease_not_found`: it has ended before", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive", body = ErrorResponse),
        (status = 413, description = "`too_large`", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`", body = ErrorResponse),
        (status = 422, description = "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`", body = ErrorResponse),
        (status = 504, description = "`quorum_timeout`: it may have ended", body = ErrorResponse),
    ))]
pub(crate) async fn revoke(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(end(&api, request).await)
}

/// The state of a lease, as this node knows it: the time that is left, and its keys.
#[utoipa::path(get, path = "/lease", operation_id = "get_lease", tag = "store",
    params(("lease" = String, Query, description = "The lease")),
    responses(
        (status = 200, description = "It is there", body = LeaseResponse),
        (status = 400, description = "`invalid_request`", body = ErrorResponse),
        (status = 404, description = "`lease_not_found`", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`", body = ErrorResponse),
    ))]
pub(crate) async fn get(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(describe(&api, request.uri().query()).await)
}

/// Refuses leases in quorum mode.
pub(crate) fn check_mode(api: &Api) -> Result<(), ApiError> {
    match &api.replication {
        Replication::Raft(_) => Ok(()),
        Replication::Quorum(_) => Err(ApiError::new(
            Code::NotSupported,
            "leases need MODE=raft: a leader that is restarted could not tell who was gone; use ttl=30s on each key, and write it again in \
             time; nothing was stored",
        )),
    }
}

/// Reads the name of a lease.
pub(crate) fn parse_lease(text: &str) -> Result<LeaseId, ApiError> {
    LeaseId::parse(text).ok_or_else(|| {
        ApiError::invalid(format!("{text:?} is no lease: `lease` is what POST /lease answers"))
    })
}

async fn grant_lease(api: &Api, request: Request) -> Result<Response, ApiError> {
    let (ttl, retry) = read_request(api, request, "ttl").await?;
    let lease = LeaseId::new(Ttl::parse(&ttl)?, fastrand::u64(..));
    let has_room = check_room(api, retry.as_ref());
    let request = transaction_request(lease.grant(), retry);
    if let Err(unavailable) = has_room {
        let is_repeatable = request.transaction.retry.is_some();
        return Err(ApiError::from_write(request.refused_unseen(unavailable), is_repeatable));
    }
    let written = transact_once(api, request).await?;
    let granted = written.transaction.as_deref().and_then(LeaseId::granted).ok_or_else(|| {
        ApiError::new(Code::Internal, "another lease has the same name: try again; nothing was stored")
    })?;
    Ok(answer(api, granted, &written))
}

/// Checks that one more lease may begin. A request that is remembered begins none.
fn check_room(api: &Api, retry: Option<&RetryKey>) -> Result<(), Unavailable> {
    let (store, leases_max) = (api.replication.own_store()?, api.limits.leases_max);
    if store.count_leases() < leases_max || retry.is_some_and(|retry| store.remembers(retry)) {
        return Ok(());
    }
    let message = format!(
        "there are {leases_max} leases, as many as LEASES_MAX allows: the next one can begin when one ends"
    );
    Err(Unavailable::new(Reason::Overloaded, message))
}

async fn renew(api: &Api, request: Request) -> Result<Response, ApiError> {
    let (lease, retry) = read_request(api, request, "lease").await?;
    let lease = parse_lease(&lease)?;
    check_lease(api, lease)?;
    let written = transact_once(api, transaction_request(lease.renewal(true), retry)).await?;
    match &written.transaction {
        Some(outcome) if !outcome.succeeded => {
            Err(ApiError::no_such_lease(lease).replayed(outcome.is_replayed))
        }
        _ => Ok(answer(api, lease, &written)),
    }
}

async fn end(api: &Api, request: Request) -> Result<Response, ApiError> {
    let (lease, retry) = read_request(api, request, "lease").await?;
    let lease = parse_lease(&lease)?;
    check_lease(api, lease)?;
    let written = transact_once(api, transaction_request(lease.revocation(), retry)).await?;
    match &written.transaction {
        Some(outcome) if outcome.results.iter().all(|result| result.version == 0) => {
            Err(ApiError::no_such_lease(lease).replayed(outcome.is_replayed))
        }
        _ => Ok(answer(api, lease, &written)),
    }
}

fn transaction_request(transaction: Transaction, retry: Option<RetryKey>) -> TransactionRequest {
    TransactionRequest { transaction: Transaction { retry, ..transaction }.into(), quorum: None }
}

/// Reads the only member of a request's body, and what makes the request safe to send again.
async fn read_request(
    api: &Api,
    request: Request,
    name: &str,
) -> Result<(String, Option<RetryKey>), ApiError> {
    let (head, body) = request.into_parts();
    let body = api.read_body(&head.headers, body).await?;
    Query::parse(head.uri.query(), &[])?;
    check_mode(api)?;
    conditions::check_absent(&head.headers)?;
    let text = parse_text_member(&body, name, api.bounds())?;
    let retry = retry_key(api, (&head.method, &head.uri, &head.headers), &body)?;
    Ok((text, retry.map(|retry| *retry)))
}

fn answer(api: &Api, lease: LeaseId, written: &Written) -> Response {
    let ttl_ms = lease.ttl().duration().as_millis() as u64;
    let answer = JsonObject::success(128).add("lease", &lease.to_string()).add("ttl_ms", &ttl_ms);
    let mut response = answer.done_by(&api.node_id, written.done_by.as_deref()).finish();
    mark_replayed(&mut response, written.transaction.as_ref().is_some_and(|outcome| outcome.is_replayed));
    response
}

async fn describe(api: &Api, query: Option<&str>) -> Result<Response, ApiError> {
    let query = Query::parse(query, &["lease"])?;
    let lease = query.text("lease").ok_or_else(|| ApiError::invalid("the parameter `lease` is missing"))?;
    check_mode(api)?;
    let lease = parse_lease(lease)?;
    let store = api.replication.own_store()?;
    let Some(left) = api.replication.time_left(&lease.key()) else {
        return Err(ApiError::no_such_lease(lease));
    };
    let mut keys: Vec<Key> = Vec::new();
    for page in store.tied_to(lease, KEYS_AT_ONCE, usize::MAX) {
        keys.extend(page.keys.into_iter().map(|(key, _)| key));
        tokio::task::yield_now().await;
    }
    // It may have ended meanwhile, and then some of its keys are missing.
    if store.get(&lease.key()).is_none_or(|held| held.change.is_delete()) {
        return Err(ApiError::no_such_lease(lease));
    }
    let millis = |time: Duration| time.as_millis() as u64;
    Ok(JsonObject::success(128)
        .add("lease", &lease.to_string())
        .add("ttl_ms", &millis(lease.ttl().duration()))
        .add("expires_in_ms", &millis(left))
        .add("keys", &keys)
        .add("node_id", &*api.node_id)
        .finish())
}
