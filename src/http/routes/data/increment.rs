//! `/increment`: a counter in one request.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Deserialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::conditions;
use super::idempotency::{retry_key, transact_once};
use super::read_write::{Stored, WriteResponse, time_left};
use super::reserved::check_change;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json;
use crate::http::codec::query::Query;
use crate::http::codec::response::{BytesAs, mark_replayed};
use crate::http::extract::JsonBody;
use crate::http::openapi::errors::WriteErrors;
use crate::http::openapi::parameters::{
    IdempotencyKey, RetryAge, Trace, WithDurability, WithTtl, WriteQuorum,
};
use crate::replication::outcome::{ReadError, ReadOptions, Request};
use crate::store::{Change, Increment, TransactionResult, Ttl, Value, Version};

/// A change of a counter.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct IncrementRequest {
    /// The key: not empty, and at most `MAX_KEY_BYTES` bytes.
    #[schema(example = "visits")]
    key: String,
    /// The integer to add, which may be negative; 1 if it is not given.
    // No `Option`, because JavaScript sends NaN as null.
    #[serde(default = "one")]
    by: i64,
}

fn one() -> i64 {
    1
}

/// Add to the integer of a key, atomically. The response has the new `value`, and `expires_in_ms` if the key has a TTL.
///
/// A missing key counts as 0. The key keeps its expiry or lease, and `ttl` applies only if it has neither. A value that is no
/// integer, or an overflow of a signed integer of 64 bits, is 400, and nothing is stored. With an `idempotency-key`, it counts once.
#[utoipa::path(post, path = "/increment", tag = "store", request_body = IncrementRequest,
    params(WriteQuorum, WithTtl, Trace, IdempotencyKey, RetryAge, WithDurability),
    responses((status = 200, description = "The leader and the quorum hold the change", body = WriteResponse), WriteErrors))]
pub(crate) async fn increment(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    let query = Query::parse(head.uri.query(), &["quorum", "ttl", "trace", "durability"])?;
    let ttl = query.text("ttl").map(Ttl::parse).transpose()?;
    conditions::check_absent(&head.headers)?;

    let IncrementRequest { key, by } = json::object(&body, api.bounds())?;
    json::check_key(&key, api.limits.max_key_bytes)?;
    check_change(&api, &key, &Change::put(Value::from_json_text("0")), None, None)?;
    let retry = retry_key(&api, &head, &body)?.map(|retry| *retry);

    let request = Request {
        action: Increment { key: key.as_str().into(), by, ttl, retry }.into(),
        quorum: query.quorum("quorum")?,
        durability: query.durability()?,
        is_traced: query.flag("trace")?,
    };
    let traced_since = request.is_traced.then(Instant::now);
    let written = transact_once(&api, request).await?;

    let outcome = written.transaction.as_deref();
    let counter = outcome.and_then(|outcome| outcome.results.last());
    let Some(TransactionResult { version, value: Some(value) }) = counter else {
        return Err(ApiError::new(Code::Internal, "the leader has not reported the counter's value"));
    };
    let stored = Stored::new(&api, &written, traced_since);
    let expires_in_ms = time_left_after(&api, &key, *version).await;

    let mut response = stored.respond(&key, Some(value), BytesAs::of(&query)?, expires_in_ms);
    mark_replayed(&mut response, outcome.is_some_and(|outcome| outcome.is_replayed));
    Ok(response)
}

/// The milliseconds that a counter has left after its write at `version`, if it expires. The write's outcome is
/// replicated and replayed, so it cannot hold a time.
async fn time_left_after(api: &Api, key: &str, version: Version) -> Option<u64> {
    // The read waits a while for a write that this node has forwarded. An older copy may be of an earlier window.
    match api.replication.read(key, ReadOptions::default()).await {
        Ok(found) if found.version >= version => time_left(api, key, &found),
        // The window has ended during the commit.
        Err(ReadError::KeyNotFound) if api.replication.applied().version >= version => Some(0),
        _ => None,
    }
}
