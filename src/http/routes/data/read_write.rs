//! `/write`, `/delete`, `/read`, all three as `/api/command`, and `/recover`: from a request to a call of `Replication`,
//! and back.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::conditions;
use super::idempotency::retry_key;
use super::lease::parse_lease;
use super::reserved::{catch_up, check_change, check_lease, check_read};
use super::transaction::write_in_transaction;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::json;
use crate::http::codec::json::{CommandOp, RecoverRequest, WriteBody};
use crate::http::codec::query::Query;
use crate::http::codec::response::{
    BytesAs, DoneBy, DoneResponse, Raw, RawBase64, Shown, SuccessStatus, done, mark_replayed, serialized,
    serialized_with,
};
use crate::http::extract::JsonBody;
use crate::http::ids::PREFER;
use crate::http::openapi::errors::{BodyErrors, DeleteErrors, ReadErrors, TokenErrors, WriteErrors};
use crate::http::openapi::parameters::{
    Base64, Consistency, IdempotencyKey, IfMatch, IfNoneMatch, IfVersion, KeepTtl, MinAcks, MinVersion,
    Prefer, ReadQuorum, RetryAge, Trace, WithDurability, WithLease, WithTtl, WriteQuorum,
};
use crate::http::routes::stopping::read_at_leader;
use crate::mode::Durability;
use crate::observe::Acknowledgement;
use crate::reason::Reason;
use crate::replication::Replication;
use crate::replication::outcome::{Found, Guarantees, ReadError, ReadOptions, Write, Written, millis};
use crate::store::consul::named_holder;
use crate::store::{Change, Expected, Key, RetryKey, Ttl, Value, Version, value_or_bytes};

/// A write that its quorum holds.
#[derive(Serialize, ToSchema)]
pub(crate) struct WriteResponse<'a> {
    status: SuccessStatus,
    key: &'a str,
    /// The value, exactly as it was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<Raw<'a>>,
    /// The bytes, in place of `value`, if the request had `base64` or `value_base64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    value_base64: Option<RawBase64<'a>>,
    /// Only from `/increment`: the time that a key with a TTL has left on this node, also in a replay; 0 if it is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    #[serde(flatten)]
    #[schema(inline)]
    stored: Stored<'a>,
}

/// A delete that its quorum holds.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeleteResponse<'a> {
    status: SuccessStatus,
    key: &'a str,
    #[serde(flatten)]
    #[schema(inline)]
    stored: Stored<'a>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Stored<'a> {
    /// The version that it was given.
    version: u64,
    /// Followers that had it when this was answered.
    acks: usize,
    /// The number of followers that was required.
    quorum: usize,
    /// With `trace`: the time that it took.
    #[serde(skip_serializing_if = "Option::is_none")]
    latency_ms: Option<f64>,
    /// The followers in the order of their acknowledgements. Only with `trace`, at the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledged_by: Option<Vec<AckResponse>>,
    #[serde(flatten)]
    #[schema(inline)]
    done_by: DoneBy<'a>,
}

/// A follower that had a write when it was answered.
#[derive(Serialize, ToSchema)]
struct AckResponse {
    node_id: String,
    /// The time until the leader knew that it had the write.
    ms: f64,
    /// A `disk` write in quorum mode: the time until it reported the fsync. Absent if it has not yet, and so does not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    synced_ms: Option<f64>,
}

/// Store a value; answered once the quorum of followers holds it.
///
/// **Bytes.** `value_base64` may use the URL-safe alphabet, omit the padding and have line breaks. Bytes are stored in an
/// envelope that must fit into MAX_BODY_BYTES: `{"$base64" :"AAH/"}`, or `{"$text" :"abc"}` for UTF-8. Further fields whose names
/// begin with `$` may follow. Only the space before the colon tells it from ordinary JSON.
///
/// **Entity tags.** Every write or delete of one key takes any form of the key's `etag` in `if-match`. A tag that is no version
/// never matches. A weak tag is 400, and so is any `if-none-match` but `*`. With `if-match: *`, a missing key is 412, or 404 for
/// a delete. `/txn`, `/delete_prefix` and changes of leases, members, faults and `/config` reject both headers with 400. These
/// routes and writes also reject the headers `if-version`, `if`, and `if-unmodified-since` without `if-match`.
///
/// **Unknown fields.** One that is not null is 400 in the body of `/write`, `/delete`, `/api/command` and
/// `DELETE /kv/{key}`. Options belong in the query.
///
/// **Retries.** An `idempotency-key` has 1 to 128 characters, in quotes if there are spaces. A success, a 412 and the 404 of a
/// delete or a lease are replayed, also by a full store; only `acks` and `node_id` may differ. A 507 is not remembered. The same
/// key with another method, path, query, body, condition or content type is 422. Without a majority, or while the leader
/// recovers, the response is 504 instead of 503, because an earlier attempt may be stored.
///
/// The idempotency record is stored atomically with the write. A failure that loses the write loses the record and all later
/// changes of that key too, and only then does a retry write again. Retrying with `if_version` alone is safe as well, but a 412
/// may then mean that an earlier attempt took effect.
///
/// A retry should send `quorate-retry-age`. If the node has no record, but may have forgotten one of that age, it applies
/// nothing, and responds with 504.
///
/// **Quorum.** In raft mode, `quorum=all` counts the voters of that moment.
#[utoipa::path(post, path = "/write", tag = "store", request_body = WriteBody,
    params(WriteQuorum, IfVersion, WithTtl, WithLease, Trace, IfMatch, IfNoneMatch, IdempotencyKey, RetryAge, WithDurability, Base64, KeepTtl, Prefer),
    responses((status = 200, description = "The leader and the quorum hold the change", body = WriteResponse), WriteErrors))]
pub(crate) async fn write(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    store(&api, KeyChange::of_body(&api, &head, &body, CommandOp::Write, false)?).await
}

/// A delete.
#[derive(ToSchema)]
#[expect(dead_code, reason = "parsed as a `WriteBody`")]
struct DeleteRequest {
    /// The key to delete.
    #[schema(example = "k")]
    key: String,
}

/// Delete a key; answered once the quorum of followers knows.
#[utoipa::path(post, path = "/delete", tag = "store", request_body = DeleteRequest,
    params(WriteQuorum, IfVersion, Trace, IfMatch, IfNoneMatch, IdempotencyKey, RetryAge, WithDurability),
    responses((status = 200, description = "The leader and the quorum hold the change", body = DeleteResponse), DeleteErrors))]
pub(crate) async fn delete(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    store(&api, KeyChange::of_body(&api, &head, &body, CommandOp::Delete, false)?).await
}

/// The parameters of a write beside key and value.
pub(crate) struct WriteParameters {
    quorum: Option<u64>,
    durability: Option<Durability>,
    if_version: Option<Version>,
    must_exist: bool,
    is_traced: bool,
    ttl: Option<Ttl>,
    lease: Option<Box<str>>,
    keeps_ttl: bool,
    bytes_as: BytesAs,
    /// The response is to repeat the value.
    echoes: bool,
}

impl WriteParameters {
    pub(crate) fn parse(Parts { uri, headers, .. }: &Parts) -> Result<WriteParameters, ApiError> {
        let query = Query::parse(
            uri.query(),
            &["quorum", "if_version", "trace", "ttl", "lease", "durability", "base64", "keep_ttl"],
        )?;
        if query.text("ttl").is_some() && query.text("lease").is_some() {
            return Err(ApiError::invalid("ttl and lease exclude each other: a lease has a time of its own"));
        }
        let condition = conditions::of_write(headers, query.number("if_version", 0)?)?;
        Ok(WriteParameters {
            quorum: query.quorum("quorum")?,
            durability: query.durability()?,
            if_version: if let Some(Expected::Version(version)) = condition { Some(version) } else { None },
            must_exist: condition == Some(Expected::Exists(true)),
            is_traced: query.flag("trace")?,
            ttl: query.text("ttl").map(Ttl::parse).transpose()?,
            lease: query.text("lease").map(Box::from),
            keeps_ttl: query.flag("keep_ttl")?,
            bytes_as: BytesAs::of(&query)?,
            echoes: !prefers_minimal(headers),
        })
    }

    /// A write of `value`, or without one a delete.
    fn change_to(&self, value: Option<Value>) -> Result<Change, ApiError> {
        match value {
            Some(value) => Ok(Change::Put { value, ttl: self.ttl }),
            None if self.ttl.is_some() || self.lease.is_some() || self.keeps_ttl => Err(ApiError::invalid(
                "keep_ttl, ttl and lease belong to a write: a delete takes effect at once",
            )),
            None => Ok(Change::DELETE),
        }
    }
}

/// `prefer: return=minimal` of RFC 7240.
fn prefers_minimal(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(PREFER).into_iter().filter_map(|list| list.to_str().ok());
    lists
        .flat_map(|list| list.split([',', ';']))
        .any(|item| item.trim().eq_ignore_ascii_case("return=minimal"))
}

/// A write, or without a value a delete, as any route has read it.
pub(crate) struct KeyChange {
    pub key: Key,
    pub value: Option<Value>,
    pub options: WriteParameters,
    pub retry: Option<Box<RetryKey>>,
}

impl KeyChange {
    fn of_body(
        api: &Api,
        head: &Parts,
        body: &[u8],
        op: CommandOp,
        is_command: bool,
    ) -> Result<KeyChange, ApiError> {
        let retry = retry_key(api, head, body)?;
        let mut options = WriteParameters::parse(head)?;

        let parsed = WriteBody::parse(body, api.limits.max_key_bytes, api.bounds())?;
        parsed.check_fields(op, is_command)?;
        options.keeps_ttl |= parsed.keeps_ttl;
        if parsed.value_base64.is_some() {
            options.bytes_as = BytesAs::Base64;
        }

        let value = parsed.value.map(|value| Value::from_json_text(value.get()));
        let value = match value_or_bytes(value, parsed.value_base64.as_deref())? {
            _ if op == CommandOp::Delete => None,
            None => {
                return Err(ApiError::invalid(
                    "missing field `value`: send {\"key\":…,\"value\":<any JSON>}; null is a value too, and bytes go into `value_base64`, as one string",
                ));
            }
            value => value,
        };
        Ok(KeyChange { key: parsed.key.into(), value, options, retry })
    }
}

/// Checks a write or a delete, has it replicated, and responds.
pub(crate) async fn store(api: &Api, request: KeyChange) -> Result<Response, ApiError> {
    let KeyChange { key, value, options, retry } = request;
    let WriteParameters { quorum, durability, if_version, must_exist, is_traced, keeps_ttl, .. } = options;

    let lease = options.lease.as_deref().map(parse_lease).transpose()?;
    if let Some(lease) = lease {
        check_lease(api, lease)?;
    }
    let change = options.change_to(value.clone())?;
    if if_version.is_some() && named_holder(&change).is_some() {
        catch_up(api).await;
    }
    check_change(api, &key, &change, if_version, retry.as_deref())?;

    let write = Write { key: key.clone(), change, quorum, if_version, is_traced };
    let traced_since = is_traced.then(Instant::now);
    let is_plain = retry.is_none() && lease.is_none() && !must_exist && !keeps_ttl;

    // Both return once the quorum holds it: docs/architecture/2-quorum.md#the-life-of-a-write.
    let written = if is_plain {
        api.submit(write.into_request(durability)).await?.written
    } else {
        Box::pin(write_in_transaction(api, write, durability, retry, lease, must_exist, keeps_ttl)).await?
    };

    let stored = Stored::new(api, &written, traced_since);
    let mut response =
        stored.respond(&key, value.as_ref().filter(|_| options.echoes), options.bytes_as, None);
    mark_replayed(&mut response, written.transaction.is_some_and(|outcome| outcome.is_replayed));
    Ok(response)
}

impl<'a> Stored<'a> {
    pub(super) fn new(api: &'a Api, written: &'a Written, traced_since: Option<Instant>) -> Stored<'a> {
        let ms = |duration: Duration| duration.as_micros() as f64 / 1e3;
        let ack = |ack: Acknowledgement| AckResponse {
            node_id: ack.node_id.to_string(),
            ms: ms(ack.after),
            synced_ms: ack.synced_after.map(ms),
        };
        let latency_ms = traced_since.map(|since| ms(since.elapsed()));
        // A write that another node has done was recorded there.
        let acknowledgements =
            traced_since.and_then(|_| api.observer.recorder().acknowledged_by(written.version));

        Stored {
            version: written.version,
            acks: written.acks,
            quorum: written.quorum,
            latency_ms,
            acknowledged_by: acknowledgements.map(|acks| acks.into_iter().map(ack).collect()),
            done_by: DoneBy::new(&api.node_id, written.done_by.as_deref()),
        }
    }

    /// The response to a write or a delete, with `value` if there is one to show.
    pub(super) fn respond(
        self,
        key: &str,
        value: Option<&Value>,
        bytes_as: BytesAs,
        expires_in_ms: Option<u64>,
    ) -> Response {
        let status = SuccessStatus::Success;
        let Some(value) = value else {
            return serialized(&DeleteResponse { status, key, stored: self }, key.len());
        };

        let value_base64 = bytes_as.base64(value);
        let shown = value_base64.is_none().then_some(Raw(value));
        let response = WriteResponse { status, key, value: shown, value_base64, expires_in_ms, stored: self };
        serialized_with(&response, key.len(), value)
    }
}

/// The value of a key.
#[derive(Serialize, ToSchema)]
struct ReadResponse<'a> {
    status: SuccessStatus,
    key: &'a str,
    /// The value, exactly as it was written.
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
    version: u64,
    /// The time that a key with a TTL has left on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    /// `true` for a key with a lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    leased: Option<bool>,
    /// The key's lease, if the caller may use it.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    node_id: &'a str,
}

/// Read a key. Unless the query says otherwise, that is linearizable in raft mode, and this node's own copy in quorum mode.
///
/// Without `quorum`, the response has the time that is left of a TTL, and the key's `lease`. A token that may not use that lease
/// sees only `leased`. A 404 then has `store_version`.
#[utoipa::path(get, path = "/read", tag = "store",
    params(("key" = String, Query, description = "The key"), ReadQuorum, MinAcks, MinVersion, Consistency, Base64),
    responses((status = 200, description = "The value", body = ReadResponse), ReadErrors))]
pub(crate) async fn read(State(api): State<Arc<Api>>, request: Request) -> Result<Response, ApiError> {
    let (head, _body) = request.into_parts();
    let known = &["key", "quorum", "min_acks", "min_version", "consistency", "base64"];
    let query = Query::parse(head.uri.query(), known)?;
    let key = query.text("key").ok_or_else(|| ApiError::invalid("missing query parameter: /read?key=…"))?;
    json::check_key(key, api.limits.max_key_bytes)?;
    match look_up(&api, key, &query).await {
        Err(failure) => read_at_leader(&api, &head, failure).await,
        found => found,
    }
}

/// Reads a key, with the guarantees that the query asks for.
async fn look_up(api: &Api, key: &str, query: &Query<'_>) -> Result<Response, ApiError> {
    check_read(api, key)?;
    let bytes_as = BytesAs::of(query)?;
    let guarantees = parse_read_options(api, query)?;
    let found = api.replication.read(key, guarantees).await.map_err(|error| match error {
        // With `quorum`, the delete may be one that only other nodes have.
        ReadError::KeyNotFound if guarantees.options.quorum.is_none() => {
            ApiError::from(error).with("store_version", api.replication.store_version())
        }
        error => error.into(),
    })?;

    let lease = api.machine.lease_at(key, found.version);
    let expires_in_ms = time_left(api, key, &found);
    api.turns.admit(found.value.as_str().len()).await?;
    let Shown { value, value_base64, binary } = bytes_as.show(Some(&found.value));
    let response = ReadResponse {
        status: SuccessStatus::Success,
        key,
        value,
        value_base64,
        binary,
        version: found.version,
        expires_in_ms,
        leased: lease.map(|_| true),
        lease: lease.filter(|lease| api.caller().check_lease(*lease).is_ok()).map(|lease| lease.to_string()),
        node_id: &api.node_id,
    };
    Ok(serialized_with(&response, key.len(), &found.value))
}

/// The milliseconds that a key has left, if it expires.
pub(crate) fn time_left(api: &Api, key: &str, found: &Found) -> Option<u64> {
    found.expires.then(|| millis(api.machine.time_left_at(key, found.version)))
}

/// The guarantees that a query asks for. In raft mode, one that names none is linearizable.
pub(crate) fn parse_read_options(api: &Api, query: &Query<'_>) -> Result<Guarantees, ApiError> {
    let mut options = ReadOptions {
        quorum: query.quorum("quorum")?,
        min_acks: query.quorum("min_acks")?,
        min_version: query.number("min_version", 0)?,
        is_linearizable: false,
    };
    let consistency = query.text("consistency").map(str::to_ascii_lowercase);
    let is_linearizable = match consistency.as_deref() {
        None => options == ReadOptions::default() && api.replication.is_raft(),
        Some("local") => false,
        Some("linearizable" | "lease") => true,
        Some(other) => {
            return Err(ApiError::invalid(format!(
                "consistency {other:?} is unknown: it can be local or linearizable, or lease"
            )));
        }
    };

    if is_linearizable {
        let needed = api.replication.linearizable();
        options.is_linearizable = needed.is_linearizable;
        options.min_acks = options.min_acks.max(needed.min_acks);
    }
    Ok(Guarantees { options, trusts_lease: consistency.as_deref() == Some("lease") })
}

/// A write, a delete or a read.
#[derive(ToSchema)]
#[expect(dead_code, reason = "parsed by `parse_op`, then as a `WriteBody`")]
struct CommandRequest {
    /// `write`, `delete` or `read`
    #[schema(example = "write")]
    op: String,
    /// The key: not empty, and at most `MAX_KEY_BYTES` bytes.
    #[schema(example = "k")]
    key: String,
    /// The value to write: any JSON.
    value: Option<serde_json::Value>,
    /// Bytes, in place of `value`.
    value_base64: Option<String>,
}

/// The answer of /write, /delete or /read.
#[derive(ToSchema)]
#[expect(dead_code, reason = "the fields of the three responses, as one schema")]
struct CommandResponse {
    status: SuccessStatus,
    key: String,
    /// The value that was written or read, exactly as it was sent.
    value: Option<serde_json::Value>,
    /// The bytes, in place of `value`, if the request had `base64` or `value_base64`.
    value_base64: Option<String>,
    /// `true` if the `value` of a read is an envelope of bytes.
    binary: Option<bool>,
    version: u64,
    /// The number of followers that held the write or delete at the time of the response.
    acks: Option<usize>,
    /// The number of followers that the write or delete required.
    quorum: Option<usize>,
    /// The node that did it.
    node_id: String,
    /// Raft mode: the node that was asked, if it was not the leader.
    forwarded_by: Option<String>,
}

/// Write, delete or read, as the body says.
#[utoipa::path(post, path = "/api/command", operation_id = "command", tag = "store", request_body = CommandRequest,
    params(
        ("quorum" = Option<u64>, Query, minimum = 1, description = "The quorum, as for /write, /delete or /read"),
        IfVersion, MinAcks, MinVersion, Consistency, IfMatch, IfNoneMatch, IdempotencyKey, RetryAge, WithDurability, Base64,
    ),
    responses(
        (status = 200, description = "The response of /write, /delete or /read", body = CommandResponse),
        WriteErrors,
        (status = 404, description = "`key_not_found`: nothing was stored"),
        (status = 504, description = "The response of /write, /delete or /read"),
    ))]
pub(crate) async fn command(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    match json::parse_op(&body, api.bounds())? {
        op @ (CommandOp::Write | CommandOp::Delete) => {
            let stored = store(&api, KeyChange::of_body(&api, &head, &body, op, true)?).await;
            if stored.as_ref().is_err_and(|error| error.reason().is_some()) {
                api.traffic.count_unavailable_command();
            }
            stored
        }
        CommandOp::Read => {
            retry_key(&api, &head, &body)?;
            let query = Query::parse(
                head.uri.query(),
                &["quorum", "min_acks", "min_version", "consistency", "base64"],
            )?;
            let parsed = WriteBody::parse(&body, api.limits.max_key_bytes, api.bounds())?;
            parsed.check_fields(CommandOp::Read, true)?;
            look_up(&api, &parsed.key, &query).await
        }
    }
}

/// Let a recovering leader go on without the followers it waits for, giving up what only they may hold.
#[utoipa::path(post, path = "/recover", tag = "cluster", request_body = RecoverRequest,
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "The leader continues its recovery", body = DoneResponse),
        TokenErrors, BodyErrors,
        (status = 503, description = "`unavailable`, with `reason`: not a leader that waits for this epoch"),
    ))]
pub(crate) async fn recover(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    Query::parse(head.uri.query(), &[])?;
    let epoch = json::parse_recover(&body, api.bounds())?;

    let why_not = match &api.replication {
        Replication::Leader(leader) => {
            leader.accept_loss(epoch)?;
            return Ok(done(&api.node_id));
        }
        Replication::Follower(_) => "this node is a follower: only a leader that starts can accept a loss",
        Replication::Raft(_) => {
            "in raft mode there is no loss to accept: a majority has every acknowledged write, and without one the \
             cluster does not continue"
        }
    };
    Err(ApiError::unavailable(Reason::NotRecovering, why_not))
}
