//! The choice of the rows that an answer is computed from. PURE.

use std::sync::Arc;

use super::what_if::apply;
use super::{Question, ROWS_MIN, regime};
use crate::observe::rows::Row;

/// Rows of writes that met the same conditions, oldest first.
#[derive(Debug)]
pub(super) struct RowWindow {
    /// The names of the followers, which are the same in all rows.
    pub followers: Vec<Arc<str>>,
    /// The rows, with the hypothetical changes applied.
    pub rows: Vec<Arc<Row>>,
    /// If older rows were left out because the latencies have changed since: the time from the change to the newest row.
    pub since_regime_s: Option<f64>,
    /// The number of newest rows that `rows` were selected from.
    pub unselected: usize,
}

impl RowWindow {
    /// Selects the rows since the last change of the cluster whose keys have the question's prefix.
    pub(super) fn of(rows: &[Arc<Row>], question: &Question) -> RowWindow {
        let (prefix, what_if) = (question.prefix.as_deref().unwrap_or_default(), &question.what_if[..]);
        let rows = newest_configuration(rows);
        // A hiccup at the end of a load looks like a change, and no later write would fill the window again.
        let start = regime::newest_start(rows).min(rows.len().saturating_sub(ROWS_MIN));
        let rows = &rows[start..];
        let followers =
            rows.last().map(|row| row.followers.iter().map(|times| times.node_id.clone()).collect());
        let wanted = rows.iter().filter(|row| row.key.starts_with(prefix));
        let changed = wanted.map(|row| match what_if {
            [] => row.clone(),
            _ => Arc::new(apply(what_if, row)),
        });
        RowWindow {
            followers: followers.unwrap_or_default(),
            rows: changed.collect(),
            since_regime_s: (start > 0).then(|| span_s(rows)),
            unselected: rows.len(),
        }
    }

    /// The time between the oldest and the newest row.
    pub(super) fn span_s(&self) -> f64 {
        span_s(&self.rows)
    }

    /// The place of a follower in each row.
    pub(super) fn index_of(&self, follower: &str) -> Option<usize> {
        self.followers.iter().position(|name| **name == *follower)
    }
}

/// The rows since the followers or the mode changed last.
fn newest_configuration(rows: &[Arc<Row>]) -> &[Arc<Row>] {
    let Some(newest) = rows.last() else { return rows };
    let is_alike = |row: &&Arc<Row>| {
        let names = row.followers.iter().map(|times| &times.node_id);
        row.mode == newest.mode && names.eq(newest.followers.iter().map(|times| &times.node_id))
    };
    &rows[rows.len() - rows.iter().rev().take_while(is_alike).count()..]
}

/// The time between the arrivals of the first and the last row, in seconds with three decimals.
fn span_s(rows: &[Arc<Row>]) -> f64 {
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return 0.0 };
    (last.arrived_us.saturating_sub(first.arrived_us) / 1_000) as f64 / 1e3
}
