//! A [`Prediction`] together with what clients would see: the content of `GET /predict`. PURE.
//!
//! The structs of a prediction are public and cannot gain fields, so these repeat them.

use std::sync::Arc;

use serde::Serialize;
use utoipa::ToSchema;

use super::client::ClientLoad;
use super::disk::{self, DiskLatency};
use super::window::RowWindow;
use super::{Calibration, LatencyBand, Prediction, Question, QuorumPrediction, WhatIf, as_texts, predict_in};
use crate::observe::rows::Row;

/// What every quorum would cost and buy.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Outlook {
    /// The number of followers.
    #[schema(value_type = u64)]
    n: usize,
    /// The number of rows that were used.
    #[schema(value_type = u64)]
    rows: usize,
    /// The number of independent rows that would have given equally wide bands, on average. Never more than `rows`.
    #[schema(value_type = u64)]
    n_eff: usize,
    /// The time between the oldest and the newest of the rows.
    window_s: f64,
    /// If older rows were left out because the latencies have changed since: the time from the change to the newest row.
    #[schema(required = true)]
    since_regime_s: Option<f64>,
    /// The number of followers that a read asks.
    #[schema(value_type = u64)]
    r: usize,
    /// The recorded writes spent most of their time behind other writes, so a lower quorum would gain little
    /// under their load. That load may have ended.
    pub saturated: bool,
    /// The prediction for each quorum, from 1. Empty if there is a `message`.
    pub quorums: Vec<QuorumOutlook>,
    /// The agreement of such predictions with measurements.
    #[schema(value_type = serde_json::Value)]
    calibration: Calibration,
    /// Why nothing is predicted.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    /// What has to be known to read the figures.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'static str>,
    /// The hypothetical changes of the question.
    #[serde(rename = "if", skip_serializing_if = "Vec::is_empty", serialize_with = "as_texts")]
    #[schema(value_type = Vec<String>)]
    what_if: Vec<WhatIf>,
    /// Quorum mode: the latency of the recorded `disk` writes, for each quorum that they have reached. `quorums`
    /// leaves out the fsync.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    disk: Vec<DiskLatency>,
}

/// The costs of one quorum, and its benefits.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = QuorumResponse)]
pub(crate) struct QuorumOutlook {
    /// The figures at the leader.
    #[serde(flatten)]
    #[schema(inline)]
    pub at_leader: QuorumPrediction,
    /// The median latency at a client next to the leader, if all clients changed to this quorum. It comes from a model, and is
    /// absent if `p50_ms` is null or no write was acknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_p50_ms: Option<LatencyBand>,
}

/// Does what [`super::predict`] does, and adds the clients' side. `cycles_us` has an element for each row; it is `None` for rows
/// of a format without cycles.
pub(crate) fn outlook(rows: &[Arc<Row>], cycles_us: Option<&[Option<u64>]>, question: &Question) -> Outlook {
    let window = RowWindow::of(rows, question);
    let Prediction {
        n,
        rows: used,
        n_eff,
        window_s,
        since_regime_s,
        r,
        quorums,
        calibration,
        message,
        note,
        what_if,
    } = predict_in(&window, question);
    // The load is that of all writes as they were, whatever the question selects or supposes.
    let first = rows.len() - window.unselected;
    let load =
        cycles_us.filter(|_| message.is_none()).and_then(|us| ClientLoad::of(&rows[first..], &us[first..]));
    let with_client = |at_leader: QuorumPrediction| QuorumOutlook {
        client_p50_ms: load.zip(at_leader.p50_ms).map(|(load, p50)| load.p50(p50)),
        at_leader,
    };
    Outlook {
        n,
        rows: used,
        n_eff,
        window_s,
        since_regime_s,
        r,
        saturated: load.is_some_and(|load| load.is_saturated()),
        quorums: quorums.into_iter().map(with_client).collect(),
        calibration,
        message,
        note,
        // No fsync was timed under the hypothetical changes.
        disk: if what_if.is_empty() { disk::latencies(&window.rows, load) } else { Vec::new() },
        what_if,
    }
}
