//! `/predict/probe`: a write, and a read at a follower soon after its answer. Whoever doubts a prediction makes some.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::json::{object, optional_duration};
use crate::http::codec::query::Query;
use crate::http::codec::response::{SuccessStatus, serialized};
use crate::http::extract::JsonBody;
use crate::http::openapi::errors::{BodyErrors, GrowthErrors, LeaderErrors};
use crate::input::QuorumSize;
use crate::mode::Durability;
use crate::observe::AcknowledgedWrite;
use crate::observe::predict::expected_of_probe;
use crate::replication::outcome::{Write, WriteFailure, Written};
use crate::replication::status::Role;
use crate::store::{Change, Key, PROBE_PREFIX, Value};
use crate::timer::{ExactTimers, Timers};

/// A write, and a read after it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ProbeRequest {
    /// The node to read at.
    #[schema(example = "follower3")]
    follower: String,
    /// The time between the answer to the write and the read; 0 if it is not given.
    #[schema(example = "5ms")]
    after: Option<String>,
    /// The followers that the write waits for; `WRITE_QUORUM`, if it is not given.
    quorum: Option<u64>,
}

/// The result of the read; null if the follower did not answer.
#[derive(Serialize, ToSchema)]
struct ProbeResponse<'a> {
    status: SuccessStatus,
    follower: &'a str,
    /// The version of the write.
    version: u64,
    quorum: u64,
    /// The time from the answer to the write until the read was sent.
    #[schema(required = true)]
    sent_ms: Option<f64>,
    /// The time from the answer to the write until the read was answered.
    #[schema(required = true)]
    seen_ms: Option<f64>,
    /// True if it missed the write.
    #[schema(required = true)]
    stale: Option<bool>,
    /// The probability that this very read misses the write, by the newest writes; null if they are too few. Its sum over several
    /// probes is the number of stale ones to expect.
    #[schema(required = true)]
    expected: Option<f64>,
    node_id: &'a str,
}

/// Write a key that is kept for this, and read it at a follower some time after the answer.
#[utoipa::path(post, path = "/predict/probe", operation_id = "probe_staleness", tag = "predict", request_body = ProbeRequest,
    responses(
        (status = 200, description = "The write is on its quorum, and the follower was read", body = ProbeResponse),
        BodyErrors, LeaderErrors, GrowthErrors,
        (status = 404, description = "`not_found`: there is no such follower; nothing was written"),
        (status = 503, description = "`unavailable`, with `reason`: nothing was written"),
        (status = 504, description = "`quorum_timeout`: the write did not reach its quorum in time"),
    ))]
pub(crate) async fn probe(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    Query::parse(head.uri.query(), &[])?;
    let ProbeRequest { follower, after, quorum } = object(&body, api.bounds())?;
    let (after, after_max) =
        (optional_duration("after", after)?.unwrap_or_default(), api.limits.write_timeout);
    if after > after_max {
        return Err(ApiError::invalid(format!("after must not exceed WRITE_TIMEOUT ({after_max:?})")));
    }
    let status = api.replication.status();
    // In raft mode other members pass writes on, and do not know when the leader has answered.
    if status.role != Role::Leader {
        return Err(WriteFailure::NotLeader { leader: status.leader }.into());
    }
    api.other_node(&follower)?;

    let (written, read) = write_and_read(&api, quorum, follower.as_str().into(), after).await?;

    let ms = |duration: Duration| duration.as_micros() as f64 / 1e3;
    let expected = read.as_ref().and_then(|read| {
        let mut rows = api.replication.rows().ok()?.rows;
        // Its own row would give the outcome away.
        rows.retain(|row| row.version != written.version);
        expected_of_probe(&rows, written.quorum, &follower, ms(read.sent_after))
    });
    let response = ProbeResponse {
        status: SuccessStatus::Success,
        follower: &follower,
        version: written.version,
        quorum: written.quorum as u64,
        sent_ms: read.as_ref().map(|read| ms(read.sent_after)),
        seen_ms: read.as_ref().map(|read| ms(read.seen_after)),
        stale: read.map(|read| read.is_stale),
        expected,
        node_id: &api.node_id,
    };
    Ok(serialized(&response, 0))
}

/// A read at a follower, with its times since the write before it had its quorum.
struct ProbeRead {
    sent_after: Duration,
    seen_after: Duration,
    is_stale: bool,
}

/// Writes a key of the probes, waits for `quorum` followers, and reads it at `follower` that long afterwards.
/// The read is `None` if that follower does not respond.
async fn write_and_read(
    api: &Api,
    quorum: Option<u64>,
    follower: Arc<str>,
    after: Duration,
) -> Result<(Written, Option<ProbeRead>), WriteFailure> {
    let arrived_at = Instant::now();
    if let Some(asked) = quorum
        && let Some(start) = api.replication.wait_for_start(|all| QuorumSize(asked).of(all))
    {
        start.await;
    }

    // After an fsync, the read would leave later than it was asked to: predictions count from the
    // acknowledgement.
    let key: Key = format!("{PROBE_PREFIX}{follower}").into();
    let change = Change::put(Value::from_json_text("null"));
    let write = Write { key: key.clone(), change, quorum, if_version: None, is_traced: true };
    let written = api.replication.submit(write.into_request(Some(Durability::Memory))).await?.written;
    let responded_at = Instant::now();

    if !after.is_zero() {
        ExactTimers.timer().sleep_until(responded_at + after).await;
    }
    let write = AcknowledgedWrite { version: written.version, arrived_at };
    let read = api.replication.peek_at(follower.clone(), key);
    let probe = api.observer.time_read(write, follower, after, read).await;

    // Predictions count from the acknowledgement that completes the quorum, and a busy leader wakes this task
    // much later.
    let completed_us =
        api.observer.recorder().row(written.version).and_then(|row| row.kth_ack_us(row.quorum));
    let completed = completed_us.map_or(responded_at - arrived_at, Duration::from_micros);
    let after_quorum = |us| Duration::from_micros(us).saturating_sub(completed);
    let read = probe.map(|probe| ProbeRead {
        sent_after: after_quorum(probe.sent_us),
        seen_after: after_quorum(probe.seen_us),
        is_stale: probe.stale,
    });
    Ok((written, read))
}
