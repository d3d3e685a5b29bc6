//! Predictions: what every write quorum would cost now (latency) and buy now (fresh reads, losses survived). PURE.
//!
//! # The idea
//! A leader sends each write to all followers, whatever quorum the client asked for. So a row (see [`crate::observe::rows`]) shows
//! not only when its write was answered, but also when it would have been with any other quorum q: at the q-th
//! acknowledgement. The figures are counted in the rows; no model and no distribution is assumed.
//!
//! ```text
//!   write   follower1   follower3   follower2                              quorum 1 answers at A, quorum 2 at B.
//!   ──●─────────A───────────B───────────C─────▶ time                       A read at follower2 is stale until C.
//! ```
//!
//! # From rows to an answer
//! ```text
//!   rows ──window──▶ rows of the same conditions ──sample──▶ columns ──figures──▶ answer
//!           ├ regime    since when latencies are as now                 ├ staleness    which reads miss a write
//!           └ what_if   other delays, lost followers                    ├ bands        how precise a figure is
//!                                                                       └ calibration  how well it agrees with measurements
//! ```
//!
//! # Caveats
//! - A figure says what *one* write would have met at the leader with another quorum. If all clients changed theirs, the
//!   load would change too: clients that are answered sooner write more. `client` has a model of that, and `outlook` joins both.
//! - In quorum mode the figures end with the acknowledgements, so they are those of `memory` writes whatever
//!   the clients asked for. `disk` has the latency of `disk` writes, after which no more reads are stale.
//! - The bands cover the error of sampling under lasting conditions. A stall that happens once a minute is not in ten
//!   seconds of rows, and not in their bands.
//! - The clocks of the nodes are not synchronised. What that leaves open has a band of its own, `clock_low` to `clock_high`.

mod bands;
mod calibration;
mod client;
mod disk;
mod figures;
mod outlook;
mod recommend;
mod regime;
mod sample;
mod staleness;
mod what_if;
mod window;

#[cfg(test)]
mod coverage;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::{Serialize, Serializer};
use utoipa::ToSchema;

pub use bands::{LatencyBand, ShareBand};
pub use calibration::{Calibration, Coverage, Measured, MeasuredStaleness};
pub(crate) use outlook::{Outlook, outlook};
pub(crate) use recommend::needs::{Needs, advise};
pub(crate) use recommend::{Recommendation, recommend};
pub(crate) use staleness::expected_of_probe;
pub use what_if::WhatIf;

use crate::mode::Mode;
use crate::observe::PROBE_TIMES_MS;
use crate::observe::rows::Row;
use calibration::Checks;
use figures::Figures;
use window::RowWindow;

/// With fewer rows nothing is predicted. Rows that depend on each other count too: they widen the bands.
pub(crate) const ROWS_MIN: usize = 200;

/// Otherwise equal latencies of several quorums look like a mistake.
const RAFT_NOTE: &str = "In raft mode a write is acknowledged when a majority has it on disk, so each quorum below the majority costs and survives \
                         what the majority does.";

/// The reads and writes to predict for.
#[derive(Clone, Debug, PartialEq)]
pub struct Question {
    /// The number of followers that a read asks, from 1.
    pub r: usize,
    /// The times between the answer to a write and a read, in milliseconds.
    pub times_ms: Vec<f64>,
    /// Reads go to this follower only.
    pub follower: Option<String>,
    /// Only writes of keys with this prefix count.
    pub prefix: Option<String>,
    /// Hypothetical changes of followers.
    pub what_if: Vec<WhatIf>,
}

impl Default for Question {
    /// All writes, and reads of one follower at the times at which probes are made.
    fn default() -> Question {
        let times_ms = PROBE_TIMES_MS.map(|ms| ms as f64).to_vec();
        Question { r: 1, times_ms, follower: None, prefix: None, what_if: Vec::new() }
    }
}

/// The answer to a [`Question`], as `GET /predict` gives it, without `saturated` and `client_p50_ms`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Prediction {
    /// The number of followers.
    pub n: usize,
    /// The number of rows that were used.
    pub rows: usize,
    /// The number of independent rows that would have given equally wide bands, on average. Never more than `rows`.
    pub n_eff: usize,
    /// The time between the oldest and the newest of the rows.
    pub window_s: f64,
    /// If older rows were left out because the latencies have changed since: the time from the change to the newest row.
    pub since_regime_s: Option<f64>,
    /// The number of followers that a read asks.
    pub r: usize,
    /// The prediction for each quorum, from 1. Empty if there is a `message`.
    pub quorums: Vec<QuorumPrediction>,
    /// The agreement of such predictions with measurements.
    pub calibration: Calibration,
    /// Why nothing is predicted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// What has to be known to read the figures.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<&'static str>,
    /// The hypothetical changes of the question.
    #[serde(rename = "if", skip_serializing_if = "Vec::is_empty", serialize_with = "as_texts")]
    pub what_if: Vec<WhatIf>,
}

/// The costs of one quorum, and its benefits.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct QuorumPrediction {
    /// The followers that a write waits for.
    #[schema(value_type = u64)]
    pub quorum: usize,
    /// The median latency at the leader: from reading a write until its quorum has acknowledged it, under the present load. It and
    /// the next two are `None` if they are infinite, or if the rows are too few.
    #[schema(required = true)]
    pub p50_ms: Option<LatencyBand>,
    /// The latency at the leader that 95 % of the writes do not exceed.
    #[schema(required = true)]
    pub p95_ms: Option<LatencyBand>,
    /// The latency at the leader that 99 % of the writes do not exceed.
    #[schema(required = true)]
    pub p99_ms: Option<LatencyBand>,
    /// The ideal: the median latency if nothing but the injected delays took time. `None` if none are injected, or if it is
    /// infinite.
    #[schema(required = true)]
    pub ideal_p50_ms: Option<f64>,
    /// The share of writes that are not answered before their clients give up.
    #[schema(value_type = LatencyBand)]
    pub not_in_time: ShareBand,
    /// The number of nodes that may be lost at once, whichever they are, without losing an acknowledged write.
    #[schema(value_type = u64)]
    pub losses_survived: usize,
    /// The nodes that have the write when it is answered, the leader included, on average. `None` if none is answered.
    #[schema(required = true)]
    pub copies_at_answer: Option<f64>,
    /// The time after the answer from which 99 % of the reads are fresh; `None` if the rows do not show that they ever are.
    #[schema(required = true)]
    pub fresh_99_ms: Option<f64>,
    /// The share of stale reads at each time of the question. Empty if too few writes are answered in time.
    #[schema(value_type = Vec<serde_json::Value>)]
    pub stale: Vec<StaleReads>,
    /// The latencies and stale reads that the leader has measured; `None` if no client asked for this quorum,
    /// and for hypothetical changes.
    #[schema(value_type = Option<serde_json::Value>, required = true)]
    pub measured: Option<Measured>,
}

/// The share of reads that miss a write, some time after its answer.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct StaleReads {
    /// The time since the answer.
    pub t_ms: f64,
    /// The estimate.
    pub p: f64,
    /// The lower end of the 95 % band of sampling.
    pub low: f64,
    /// The upper end.
    pub high: f64,
    /// The estimate if every write was visible as early as the clocks allow.
    pub clock_low: f64,
    /// The estimate if every write was visible as late as the clocks allow.
    pub clock_high: f64,
}

/// Predicts what each quorum would cost and buy. `rows` are settled, and in the order of their writes.
///
/// The same rows and the same question give the same answer to the digit, wherever they are computed.
pub fn predict(rows: &[Arc<Row>], question: &Question) -> Prediction {
    predict_in(&RowWindow::of(rows, question), question)
}

fn predict_in(window: &RowWindow, question: &Question) -> Prediction {
    let n = window.followers.len();
    let read_at = question.follower.as_deref().and_then(|name| window.index_of(name));
    let r = if read_at.is_some() { 1 } else { question.r.clamp(1, n.max(1)) };
    let times_us: Vec<u64> = question.times_ms.iter().map(|time_ms| (time_ms * 1e3).round() as u64).collect();

    let figures = Figures::new(window, read_at);
    let message = unknown_follower(window, question).or_else(|| shortage(window));
    let mut quorums = Vec::new();
    let mut calibration = Calibration::default();
    if message.is_none() {
        quorums = figures.quorums(r, &times_us);
        // Measurements were made without the hypothetical changes.
        if question.what_if.is_empty() {
            let checks = Checks::new(&window.rows, &figures.sample);
            calibration = checks.calibration(n);
            for prediction in &mut quorums {
                prediction.measured =
                    checks.measured(prediction.quorum, if r == 1 { &times_us } else { &[] });
            }
        }
    }
    Prediction {
        n,
        rows: window.rows.len(),
        n_eff: figures.effective_rows as usize,
        window_s: window.span_s(),
        since_regime_s: window.since_regime_s,
        r,
        quorums,
        calibration,
        message,
        note: window.rows.last().filter(|row| row.mode == Mode::Raft).map(|_| RAFT_NOTE),
        what_if: question.what_if.clone(),
    }
}

/// The message for a name that no follower has.
fn unknown_follower(window: &RowWindow, question: &Question) -> Option<String> {
    let mut names = question.what_if.iter().map(WhatIf::follower).chain(question.follower.as_deref());
    let unknown = names.find(|name| !window.followers.is_empty() && window.index_of(name).is_none())?;
    Some(format!("No follower is named {unknown:?}: there are {}.", window.followers.join(", ")))
}

/// The message for too few rows, if they are.
fn shortage(window: &RowWindow) -> Option<String> {
    let rows = window.rows.len();
    if rows > 0 && window.followers.is_empty() {
        return Some("There are no followers, so there is no quorum to choose.".to_owned());
    }
    if rows >= ROWS_MIN {
        return None;
    }
    let writes_have = if rows == 1 { "write has" } else { "writes have" };
    let shortage = format!("{rows} {writes_have} been recorded, and {ROWS_MIN} are needed.");
    Some(match window.since_regime_s {
        None => shortage,
        Some(since_s) => {
            format!("{shortage} The latencies changed {since_s} s ago, and older writes do not count.")
        }
    })
}

/// For serde: each what-if as it was written.
fn as_texts<S: Serializer>(what_if: &[WhatIf], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(what_if.iter().map(WhatIf::to_string))
}
