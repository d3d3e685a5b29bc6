//! `/write`, `/delete`, `/read`, all three as `/api/command`, and `/recover`: from a request to a call of `Replication`,
//! and back.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use serde::Serialize;
use tokio::time::Instant;

use super::conditions;
use super::idempotency::retry_key;
use super::lease::{check_mode, parse_lease};
use super::reserved::{check_change, check_lease, check_read};
use super::transaction::write_with_more;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::json;
use crate::http::codec::json::{CommandOp, WriteBody};
use crate::http::codec::query::Query;
use crate::http::codec::response::{JsonObject, mark_replayed};
use crate::http::openapi::schema::{
    CommandRequest, CommandResponse, DeleteRequest, DeleteResponse, DoneResponse, ErrorResponse,
    ReadResponse, RecoverRequest, WriteRequest, WriteResponse,
};
use crate::observe::Acknowledgement;
use crate::replication::Replication;
use crate::replication::outcome::{Found, ReadOptions, Write, millis};
use crate::store::{Change, Expected, Key, LeaseId, RetryKey, Ttl, Value, Version};

/// Store a value; answered once the quorum of followers holds it.
#[utoipa::path(post, path = "/write", tag = "store", request_body = WriteRequest,
    params(
        ("quorum" = Option<u64>, Query, minimum = 1, description =
            "This write alone waits for that many followers; below WRITE_QUORUM it promises only that many copies"),
        ("if_version" = Option<u64>, Query, description =
            "Only if the key's version is this one now (0: the key must not exist)"),
        ("ttl" = Option<String>, Query, description =
            "Delete the key after that time, such as 30s, unless it is written again: from 1s to 2592000s"),
        ("lease" = Option<String>, Query, description = "Raft mode: delete the key when this lease ends, unless it is written again without it"),
        ("trace" = Option<bool>, Query, description =
            "`true` adds `latency_ms`, and `acknowledged_by`: the followers that had it by then, in the order of their acknowledgements"),
        ("if-match" = Option<String>, Header, description = "As for PUT /kv/{key}"),
        ("if-none-match" = Option<String>, Header, description = "As for PUT /kv/{key}"),
        ("idempotency-key" = Option<String>, Header, description =
            "The request may be sent again with this name, and is done once"),
    ),
    responses(
        (status = 200, description = "On the leader and on the quorum", body = WriteResponse),
        (status = 400, description = "`invalid_request`: nothing was stored", body = ErrorResponse),
        (status = 404, description = "`lease_not_found`: nothing was stored", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive; nothing was stored", body = ErrorResponse),
        (status = 412, description = "`version_mismatch`, with `version`: nothing was stored", body = ErrorResponse),
        (status = 413, description = "`too_large`: nothing was stored", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`: nothing was stored", body = ErrorResponse),
        (status = 421, description = "`not_leader`, with `leader`: nothing was stored", body = ErrorResponse),
        (status = 422, description = "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases; nothing was stored", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`: nothing was stored, anywhere", body = ErrorResponse),
        (status = 504, description = "`quorum_timeout`, with `version`, `acks`, `quorum`: stored on the leader, and maybe elsewhere", body = ErrorResponse),
        (status = 507, description = "`store_full`: it would grow the store beyond MAX_STORE_BYTES; nothing was stored", body = ErrorResponse),
    ))]
pub(crate) async fn write(State(api): State<Arc<Api>>, mut request: Request) -> Response {
    api.answer(change(&api, &mut request, true).await)
}

/// Delete a key; answered once the quorum of followers knows.
#[utoipa::path(post, path = "/delete", tag = "store", request_body = DeleteRequest,
    params(
        ("quorum" = Option<u64>, Query, minimum = 1, description = "As for /write"),
        ("if_version" = Option<u64>, Query, description = "As for /write"),
        ("trace" = Option<bool>, Query, description = "As for /write"),
        ("if-match" = Option<String>, Header, description = "As for PUT /kv/{key}"),
        ("if-none-match" = Option<String>, Header, description = "As for PUT /kv/{key}"),
        ("idempotency-key" = Option<String>, Header, description = "As for /write"),
    ),
    responses(
        (status = 200, description = "On the leader and on the quorum", body = DeleteResponse),
        (status = 400, description = "`invalid_request`: nothing was stored", body = ErrorResponse),
        (status = 404, description = "`key_not_found`: nothing was stored", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive; nothing was stored", body = ErrorResponse),
        (status = 412, description = "`version_mismatch`, with `version`: nothing was stored", body = ErrorResponse),
        (status = 413, description = "`too_large`: nothing was stored", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`: nothing was stored", body = ErrorResponse),
        (status = 421, description = "`not_leader`, with `leader`: nothing was stored", body = ErrorResponse),
        (status = 422, description = "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases; nothing was stored", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`: nothing was stored, anywhere", body = ErrorResponse),
        (status = 504, description = "`quorum_timeout`, with `version`, `acks`, `quorum`: stored on the leader, and maybe elsewhere", body = ErrorResponse),
    ))]
pub(crate) async fn delete(State(api): State<Arc<Api>>, mut request: Request) -> Response {
    api.answer(change(&api, &mut request, false).await)
}

async fn change(api: &Api, request: &mut Request, is_write: bool) -> Result<Response, ApiError> {
    let body = std::mem::take(request.body_mut());
    let body = api.read_body(request.headers(), body).await?;
    let retry = retry_key(api, (request.method(), request.uri(), request.headers()), &body)?;
    store_body(api, request.uri().query(), request.headers(), &body, is_write, retry).await
}

/// The parameters of a write beside key and value.
pub(crate) struct WriteParameters {
    quorum: Option<u64>,
    if_version: Option<Version>,
    must_exist: bool,
    is_traced: bool,
    ttl: Option<Ttl>,
    lease: Option<LeaseId>,
}

impl WriteParameters {
    pub(crate) fn parse(query: Option<&str>, headers: &HeaderMap) -> Result<WriteParameters, ApiError> {
        let query = Query::parse(query, &["quorum", "if_version", "trace", "ttl", "lease"])?;
        if query.text("ttl").is_some() && query.text("lease").is_some() {
            return Err(ApiError::invalid("ttl and lease exclude each other: a lease has a time of its own"));
        }
        let condition = conditions::of_write(headers, query.number("if_version", 0)?)?;
        Ok(WriteParameters {
            quorum: query.number("quorum", 1)?,
            if_version: if let Some(Expected::Version(version)) = condition { Some(version) } else { None },
            must_exist: condition == Some(Expected::Exists(true)),
            is_traced: query.flag("trace")?,
            ttl: query.text("ttl").map(Ttl::parse).transpose()?,
            lease: query.text("lease").map(parse_lease).transpose()?,
        })
    }
}

/// Stores what a body says, or deletes its key.
async fn store_body(
    api: &Api,
    query: Option<&str>,
    headers: &HeaderMap,
    body: &[u8],
    is_write: bool,
    retry: Option<Box<RetryKey>>,
) -> Result<Response, ApiError> {
    let options = WriteParameters::parse(query, headers)?;
    let parsed = WriteBody::parse(body, api.limits.max_key_bytes, api.bounds())?;
    let value = match parsed.value {
        Some(value) if is_write => Some(Value::from_json_text(value.get())),
        None if is_write => {
            return Err(ApiError::invalid(
                "missing field `value`: send {\"key\":…,\"value\":<any JSON>}; null is a value too",
            ));
        }
        _ => None,
    };
    store(api, parsed.key.into(), value, options, retry).await
}

/// Stores a value, or deletes the key if there is none.
pub(crate) async fn store(
    api: &Api,
    key: Key,
    value: Option<Value>,
    options: WriteParameters,
    retry: Option<Box<RetryKey>>,
) -> Result<Response, ApiError> {
    let WriteParameters { quorum, if_version, must_exist, is_traced, ttl, lease } = options;
    if let Some(lease) = lease {
        check_mode(api)?;
        check_lease(api, lease)?;
    }
    let change = match value.clone() {
        Some(value) => Change::Put { value, ttl },
        None if ttl.is_some() || lease.is_some() => {
            return Err(ApiError::invalid("ttl and lease belong to a write: a delete takes effect at once"));
        }
        None => Change::DELETE,
    };
    check_change(api, &key, &change, retry.as_deref())?;
    let write = Write { key: key.clone(), change, quorum, if_version, is_traced };
    let traced_since = is_traced.then(Instant::now);
    let written = match (&retry, lease) {
        (None, None) if !must_exist => api.replication.write(write).await?,
        _ => Box::pin(write_with_more(api, write, retry, lease, must_exist)).await?,
    };
    let size = key.len() + value.as_ref().map_or(0, |value| value.as_str().len());
    let mut answer = JsonObject::success(size + 64).add("key", &*key);
    if let Some(value) = &value {
        answer = answer.add_value("value", value);
    }
    answer =
        answer.add("version", &written.version).add("acks", &written.acks).add("quorum", &written.quorum);
    if let Some(since) = traced_since {
        answer = add_trace(answer, api, written.version, since.elapsed());
    }
    let mut response = answer.done_by(&api.node_id, written.done_by.as_deref()).finish();
    mark_replayed(&mut response, written.transaction.is_some_and(|outcome| outcome.is_replayed));
    Ok(response)
}

/// A follower that had a write when it was answered.
#[derive(Serialize)]
struct AckResponse {
    node_id: Arc<str>,
    ms: f64,
}

fn add_trace(answer: JsonObject, api: &Api, version: Version, took: Duration) -> JsonObject {
    let ms = |duration: Duration| duration.as_micros() as f64 / 1e3;
    let answer = answer.add("latency_ms", &ms(took));
    // A write that another node has done was recorded there.
    let Some(acks) = api.replication.acknowledged_by(version) else { return answer };
    let acks =
        acks.into_iter().map(|Acknowledgement { node_id, after }| AckResponse { node_id, ms: ms(after) });
    answer.add("acknowledged_by", &acks.collect::<Vec<_>>())
}

/// Read a key: this node's own copy, or with the guarantees asked for.
#[utoipa::path(get, path = "/read", tag = "store",
    params(
        ("key" = String, Query, description = "The key"),
        ("quorum" = Option<u64>, Query, minimum = 1, description =
            "Ask that many complete nodes, this one included, and answer the newest"),
        ("min_acks" = Option<u64>, Query, minimum = 1, description =
            "On the leader: wait until that many followers hold the version and have confirmed this leader since the read began (linearizable from WRITE_QUORUM on)"),
        ("min_version" = Option<u64>, Query, description =
            "Wait until this node holds every write up to this version"),
        ("consistency" = Option<String>, Query, description =
            "`local`, which is the default; in raft mode also `linearizable`: the answer reflects every write acknowledged before the read began (in quorum mode min_acks asks for that)"),
    ),
    responses(
        (status = 200, description = "The value", body = ReadResponse),
        (status = 400, description = "`invalid_request`", body = ErrorResponse),
        (status = 404, description = "`key_not_found`", body = ErrorResponse),
        (status = 421, description = "`not_leader`, with `leader`: only the leader answers min_acks", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`", body = ErrorResponse),
        (status = 504, description = "`not_enough_acks` or `not_caught_up`", body = ErrorResponse),
    ))]
pub(crate) async fn read(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(find(&api, request.uri()).await)
}

async fn find(api: &Api, uri: &Uri) -> Result<Response, ApiError> {
    let known = &["key", "quorum", "min_acks", "min_version", "consistency"];
    let query = Query::parse(uri.query(), known)?;
    let key = query.text("key").ok_or_else(|| ApiError::invalid("missing query parameter: /read?key=…"))?;
    json::check_key(key, api.limits.max_key_bytes)?;
    look_up(api, key, &query).await
}

/// Reads a key, with the guarantees that the query asks for.
async fn look_up(api: &Api, key: &str, query: &Query<'_>) -> Result<Response, ApiError> {
    check_read(api, key)?;
    let found = api.replication.read(key, parse_read_options(api, query)?).await?;
    let mut answer = JsonObject::success(key.len() + found.value.as_str().len() + 32)
        .add("key", key)
        .add_value("value", &found.value)
        .add("version", &found.version);
    if let Some(left) = time_left(api, key, &found) {
        answer = answer.add("expires_in_ms", &left);
    }
    Ok(answer.add("node_id", &*api.node_id).finish())
}

/// The milliseconds that a key has left, if it expires.
pub(crate) fn time_left(api: &Api, key: &str, found: &Found) -> Option<u64> {
    // Without a deadline, the version has expired or was replaced since it was read.
    found.expires.then(|| api.replication.time_left(key).map_or(0, millis))
}

/// The guarantees that a query asks for.
pub(crate) fn parse_read_options(api: &Api, query: &Query<'_>) -> Result<ReadOptions, ApiError> {
    let options = ReadOptions {
        quorum: query.number("quorum", 1)?,
        min_acks: query.number("min_acks", 1)?,
        min_version: query.number("min_version", 0)?,
        is_linearizable: query.text("consistency") == Some("linearizable"),
    };
    match query.text("consistency") {
        None | Some("local") => {}
        Some("linearizable") if matches!(api.replication, Replication::Raft(_)) => {}
        Some("linearizable") => {
            return Err(ApiError::invalid(
                "consistency=linearizable belongs to MODE=raft; in quorum mode ask the leader with \
                 min_acks=N, N at least WRITE_QUORUM",
            ));
        }
        Some(other) => {
            return Err(ApiError::invalid(format!(
                "consistency {other:?} is unknown: it can be local or linearizable"
            )));
        }
    }
    Ok(options)
}

/// Write, delete or read, as the body says.
#[utoipa::path(post, path = "/api/command", operation_id = "command", tag = "store", request_body = CommandRequest,
    params(
        ("quorum" = Option<u64>, Query, minimum = 1, description = "As for /write, /delete or /read"),
        ("if_version" = Option<u64>, Query, description = "As for /write and /delete"),
        ("min_acks" = Option<u64>, Query, minimum = 1, description = "As for /read"),
        ("min_version" = Option<u64>, Query, description = "As for /read"),
        ("consistency" = Option<String>, Query, description = "As for /read"),
        ("if-match" = Option<String>, Header, description = "As for PUT /kv/{key}"),
        ("if-none-match" = Option<String>, Header, description = "As for PUT /kv/{key}"),
        ("idempotency-key" = Option<String>, Header, description = "As for /write"),
    ),
    responses(
        (status = 200, description = "As /write, /delete or /read answer", body = CommandResponse),
        (status = 400, description = "`invalid_request`: nothing was stored", body = ErrorResponse),
        (status = 404, description = "`key_not_found`: nothing was stored", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive; nothing was stored", body = ErrorResponse),
        (status = 412, description = "`version_mismatch`, with `version`: nothing was stored", body = ErrorResponse),
        (status = 413, description = "`too_large`: nothing was stored", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`: nothing was stored", body = ErrorResponse),
        (status = 421, description = "`not_leader`, with `leader`: nothing was stored", body = ErrorResponse),
        (status = 422, description = "`idempotency_key_reused`: another request had that idempotency-key; nothing was stored", body = ErrorResponse),
        (status = 501, description = "`not_supported`: quorum mode has no leases; nothing was stored", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`: nothing was stored, anywhere", body = ErrorResponse),
        (status = 504, description = "As /write, /delete or /read answer", body = ErrorResponse),
        (status = 507, description = "`store_full`: it would grow the store beyond MAX_STORE_BYTES; nothing was stored", body = ErrorResponse),
    ))]
pub(crate) async fn command(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(carry_out(&api, request).await)
}

async fn carry_out(api: &Api, request: Request) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let body = api.read_body(&head.headers, body).await?;
    let query = head.uri.query();
    let retry = retry_key(api, (&head.method, &head.uri, &head.headers), &body)?;
    match json::parse_op(&body, api.bounds())? {
        op @ (CommandOp::Write | CommandOp::Delete) => {
            let stored = store_body(api, query, &head.headers, &body, op == CommandOp::Write, retry).await;
            if stored.as_ref().is_err_and(|error| error.reason().is_some()) {
                api.traffic.count_unavailable_command();
            }
            stored
        }
        CommandOp::Read => {
            let query = Query::parse(query, &["quorum", "min_acks", "min_version", "consistency"])?;
            let parsed = WriteBody::parse(&body, api.limits.max_key_bytes, api.bounds())?;
            look_up(api, &parsed.key, &query).await
        }
    }
}

/// Let a recovering leader go on without the followers it waits for, giving up what only they may hold.
#[utoipa::path(post, path = "/recover", tag = "cluster", request_body = RecoverRequest,
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "It goes on", body = DoneResponse),
        (status = 400, description = "`invalid_request`", body = ErrorResponse),
        (status = 401, description = "`unauthorized`: CLUSTER_TOKEN is set and was not sent", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive", body = ErrorResponse),
        (status = 413, description = "`too_large`", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`: not a leader that waits for this epoch", body = ErrorResponse),
    ))]
pub(crate) async fn recover(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(accept_loss(&api, request).await)
}

async fn accept_loss(api: &Api, request: Request) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let body = api.read_body(&head.headers, body).await?;
    Query::parse(head.uri.query(), &[])?;
    let epoch = json::parse_recover(&body, api.bounds())?;
    api.replication.accept_loss(epoch)?;
    Ok(JsonObject::success(32).add("node_id", &*api.node_id).finish())
}
