//! The shapes of predictions and probes for `/openapi.json`: see `schema.rs`.
#![expect(dead_code, reason = "these types are read by the derive macro alone")]

use serde::Serialize;
use utoipa::ToSchema;

use super::schema::SuccessStatus;

/// The cost and the guarantees of every quorum. docs/predict.md describes all of it.
#[derive(Serialize, ToSchema)]
pub(crate) struct PredictResponse {
    status: SuccessStatus,
    node_id: String,
    /// `quorum` or `raft`
    mode: String,
    /// The share of the writes that is recorded: `1 of 4`
    sampled: String,
    /// Followers there are.
    n: u64,
    write_quorum: u64,
    /// Writes that this was worked out from.
    rows: u64,
    /// The number of independent writes that they are worth.
    n_eff: u64,
    window_s: f64,
    #[schema(required = true)]
    since_regime_s: Option<f64>,
    /// Followers that a read asks.
    r: u64,
    /// One for each quorum, from 1; none if there is a `message`.
    quorums: Vec<QuorumResponse>,
    calibration: serde_json::Value,
    /// Why nothing is predicted.
    message: Option<String>,
    /// What has to be known to read the figures.
    note: Option<String>,
}

/// The cost and the guarantees of one quorum. A latency is null if it is infinite, or if the writes are too few to tell.
#[derive(Serialize, ToSchema)]
struct QuorumResponse {
    quorum: u64,
    #[schema(required = true)]
    p50_ms: Option<BandResponse>,
    #[schema(required = true)]
    p95_ms: Option<BandResponse>,
    #[schema(required = true)]
    p99_ms: Option<BandResponse>,
    /// The median if nothing but the injected delays took time; null without any.
    #[schema(required = true)]
    ideal_p50_ms: Option<f64>,
    /// The share of writes that are not answered in time.
    not_in_time: BandResponse,
    losses_survived: u64,
    #[schema(required = true)]
    copies_at_answer: Option<f64>,
    /// The time after the answer from which 99 % of reads are fresh.
    #[schema(required = true)]
    fresh_99_ms: Option<f64>,
    /// Stale reads by the time since the answer.
    stale: Vec<serde_json::Value>,
    /// The same as measured.
    #[schema(required = true)]
    measured: Option<serde_json::Value>,
}

/// A value with its 95 % band.
#[derive(Serialize, ToSchema)]
struct BandResponse {
    value: f64,
    low: f64,
    high: f64,
}

/// A write, and a read after it.
#[derive(ToSchema)]
pub(crate) struct ProbeRequest {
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
#[derive(ToSchema)]
pub(crate) struct ProbeResponse {
    status: SuccessStatus,
    follower: String,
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
    node_id: String,
}

/// The smallest quorum that is fast and fresh enough.
#[derive(Serialize, ToSchema)]
pub(crate) struct RecommendResponse {
    status: SuccessStatus,
    node_id: String,
    /// `quorum` or `raft`
    mode: String,
    write_quorum: u64,
    /// The share of the writes that is recorded: `1 of 4`
    sampled: String,
    /// Null if none is.
    #[schema(required = true)]
    quorum: Option<u64>,
    /// The reason, in words and figures.
    why: String,
    /// The quorums that were considered.
    candidates: Vec<serde_json::Value>,
}
