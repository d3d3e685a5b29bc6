//! The latency of each quorum with `durability=disk`, as the recorded `disk` writes have shown it. PURE.
//!
//! `memory` writes cannot tell it: they come at a rate that `disk` writes would not reach, and find the disks idle.

use std::sync::Arc;

use serde::Serialize;
use utoipa::ToSchema;

use super::bands::{LatencyBand, at_rank, round_ms};
use super::client::ClientLoad;
use super::window::RowWindow;
use super::{Prediction, Question, predict_in};
use crate::mode::Durability;
use crate::observe::rows::{NEVER, Row};

/// Writes that a median needs, and that the 95th and 99th percentiles need.
const MEDIAN_WRITES_MIN: usize = 5;
const P95_WRITES_MIN: usize = 40;
const P99_WRITES_MIN: usize = 100;

/// The latency of a `disk` write with this quorum.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = DiskLatencyResponse)]
pub(super) struct DiskLatency {
    quorum: usize,
    /// Always `measured`.
    #[schema(required = false)]
    source: &'static str,
    /// The recorded `disk` writes.
    writes: usize,
    /// The median at the leader.
    p50_ms: f64,
    /// The 95th percentile at the leader; `null` if it is infinite, or with too few writes.
    p95_ms: Option<f64>,
    /// The median at a client next to the leader, if all clients wrote with `disk` and this quorum. Its band is the range that the
    /// model leaves open, not a confidence interval. `null` with too few recorded writes.
    client_p50_ms: Option<LatencyBand>,
}

/// The latency of each quorum that most of the `disk` writes among `rows` have reached.
pub(super) fn latencies(rows: &[Arc<Row>], load: Option<ClientLoad>) -> Vec<DiskLatency> {
    // Not by the cycle, of which the wait for a disk would count as time outside.
    let outside_us = load.map(|load| load.estimated_outside_us.round() as u64);

    let of_quorum = |quorum: usize| {
        let sorted_us = sorted_latencies_us(rows, quorum, MEDIAN_WRITES_MIN)?;
        let ms = |level: f64, added_us: u64| finite_us(&sorted_us, level).map(|us| round_ms(us + added_us));
        let at_client = |outside_us: u64| {
            Some(LatencyBand { value: ms(0.5, outside_us)?, low: ms(0.25, 0)?, high: ms(0.75, outside_us) })
        };
        Some(DiskLatency {
            quorum,
            source: "measured",
            writes: sorted_us.len(),
            p50_ms: ms(0.5, 0)?,
            p95_ms: ms(0.95, 0).filter(|_| sorted_us.len() >= P95_WRITES_MIN),
            client_p50_ms: outside_us.and_then(at_client),
        })
    };
    (1..).map_while(of_quorum).collect()
}

/// Predicts the p99 of writes with this durability, which is `None` in raft mode. Also returns a further sentence
/// for a recommendation, which says whether the p99 includes the fsync.
///
/// The stale reads stay as they are. They are an upper bound, because a `disk` write gets its response later.
pub(super) fn predict_with(
    rows: &[Arc<Row>],
    question: &Question,
    durability: Option<Durability>,
) -> (Prediction, &'static str) {
    let window = RowWindow::of(rows, question);
    let mut prediction = predict_in(&window, question);
    let note = match durability {
        None => "",
        Some(_) if prediction.quorums.iter().all(|each| each.p99_ms.is_none()) => "",
        Some(Durability::Memory) => {
            " The latency is that of durability=memory: with disk, an fsync comes on top."
        }
        Some(Durability::Disk) => match add_fsyncs(&mut prediction, &window.rows) {
            Some(()) => " The latency is measured for durability=disk.",
            None => {
                " The latency leaves out the fsync, because too few writes with durability=disk were recorded."
            }
        },
    };
    (prediction, note)
}

/// Moves the p99 of each quorum to that of the `disk` writes among `rows`. `None` if they are too few.
fn add_fsyncs(prediction: &mut Prediction, rows: &[Arc<Row>]) -> Option<()> {
    for each in &mut prediction.quorums {
        let on_disk_us = finite_us(&sorted_latencies_us(rows, each.quorum, P99_WRITES_MIN)?, 0.99);
        each.p99_ms = each.p99_ms.zip(on_disk_us).map(|(p99, on_disk_us)| {
            let added_us = (on_disk_us as f64 - p99.value * 1e3).max(0.0);
            let later = |ms: f64| round_ms((ms * 1e3 + added_us).round() as u64);
            LatencyBand { value: later(p99.value), low: later(p99.low), high: p99.high.map(later) }
        });
    }
    Some(())
}

/// The latencies that the `disk` writes would have had with this quorum. `None` if they are too few.
fn sorted_latencies_us(rows: &[Arc<Row>], quorum: usize, writes_min: usize) -> Option<Vec<u64>> {
    let mut latencies_us = Vec::from_iter(rows.iter().filter_map(|row| row.on_disk_us(quorum)));
    latencies_us.sort_unstable();
    (latencies_us.len() >= writes_min).then_some(latencies_us)
}

fn finite_us(sorted_us: &[u64], level: f64) -> Option<u64> {
    Some(at_rank(sorted_us, level)).filter(|us| *us != NEVER)
}

#[cfg(test)]
mod tests {
    use super::super::predict;
    use super::super::simulation::{SimulatedLoad, on_disk, rows};
    use super::*;

    #[test]
    fn only_disk_writes_show_the_latency_on_disk() {
        let in_memory = rows(&SimulatedLoad::new(8), 400, 1);
        assert_eq!(latencies(&in_memory, None).len(), 0);

        for (writes, p95_ms) in [(5, None), (50, Some(7.0))] {
            let mixed = [&in_memory[..], &on_disk(&in_memory[..writes], 7_000)].concat();
            let latencies = latencies(&mixed, None);
            let shown = Vec::from_iter(latencies.iter().map(|one| (one.writes, one.p50_ms, one.p95_ms)));
            assert_eq!(shown, [(writes, 7.0, p95_ms); 5]);
        }
    }

    #[test]
    fn a_quorum_that_the_disks_do_not_reach_has_no_latency() {
        let mut rows = on_disk(&rows(&SimulatedLoad::new(8), 4000, 1), 7_000);
        rows.iter_mut().for_each(|row| Arc::make_mut(row).followers[0].synced_us = None);
        assert_eq!(latencies(&rows, None).len(), 4);

        let (prediction, _) = predict_with(&rows, &Question::default(), Some(Durability::Disk));
        let p99_ms = Vec::from_iter(prediction.quorums.iter().map(|one| one.p99_ms.map(|p99| p99.value)));
        assert_eq!(p99_ms, [Some(7.0), Some(7.0), Some(7.0), Some(7.0), None]);
    }

    /// Keeps out a latency without the fsync that passes for the default write's, and a p99 of a handful.
    #[test]
    fn without_enough_disk_writes_the_note_says_that_the_fsync_is_left_out() {
        let question = Question::default();
        let in_memory = rows(&SimulatedLoad::new(8), 4000, 1);
        for writes in [0, 99] {
            let (older, newest) = in_memory.split_at(in_memory.len() - writes);
            let rows = [older, &on_disk(newest, 7_000)].concat();
            let (prediction, note) = predict_with(&rows, &question, Some(Durability::Disk));
            assert_eq!(prediction, predict(&rows, &question));
            assert!(note.contains("leaves out the fsync"), "{note}");
        }
    }

    #[test]
    fn without_a_p99_no_note_says_that_it_is_measured() {
        let rows = on_disk(&rows(&SimulatedLoad::new(8), 250, 1), 7_000);
        let (prediction, note) = predict_with(&rows, &Question::default(), Some(Durability::Disk));
        assert_eq!((prediction.quorums.len(), note), (5, ""));
    }

    #[test]
    fn a_disk_write_is_never_said_to_be_faster_than_one_in_memory() {
        let rows = on_disk(&rows(&SimulatedLoad::new(8), 4000, 1), 1);
        let question = Question::default();
        let p99_ms = |prediction: Prediction| prediction.quorums[2].p99_ms.unwrap().value;
        let with_fsync = predict_with(&rows, &question, Some(Durability::Disk)).0;
        assert!(p99_ms(with_fsync) >= p99_ms(predict(&rows, &question)));
    }
}
