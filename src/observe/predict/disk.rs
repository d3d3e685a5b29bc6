//! The latency of each quorum with `durability=disk`. PURE.
//!
//! While clients write with `disk`, it is measured. Otherwise it is estimated from [trials](crate::observe::fsyncs), which differ from
//! real writes in two ways. They compete with `memory` writes at a rate that `disk` writes would not reach, so only the quicker ones
//! show what an fsync takes. And they find the disk idle, where a real write may first wait for the fsync of others.

use serde::Serialize;
use utoipa::ToSchema;

use super::bands::{LatencyBand, round_ms};
use super::client::{ClientLoad, quantile};
use super::{Prediction, QuorumPrediction};
use crate::observe::fsyncs::TimedWrite;

/// Writes that a median needs, and that a 95th percentile needs.
const MEDIAN_WRITES_MIN: usize = 5;
const P95_WRITES_MIN: usize = 40;
/// The share of trials that count as undisturbed. A smaller one suits nodes that share cores and a disk, a larger one separate, slow disks.
const UNDISTURBED_SHARE: f64 = 0.15;

/// The latency of a `disk` write with this quorum.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = DiskLatencyResponse)]
pub(crate) struct DiskLatency {
    quorum: usize,
    /// `measured` from `disk` writes, or `estimated` from trial fsyncs of `memory` writes.
    #[schema(required = false)]
    source: &'static str,
    /// The recent writes whose fsyncs were timed.
    writes: usize,
    /// The median at the leader.
    p50_ms: f64,
    /// The 95th percentile at the leader; `null` with too few writes.
    p95_ms: Option<f64>,
    /// The median at a client next to the leader, if all clients wrote with `disk` and this quorum. Its band is the range that the
    /// model leaves open, not a confidence interval. `null` with too few recorded writes.
    client_p50_ms: Option<LatencyBand>,
}

/// The latency of each quorum that enough of the `timed` writes have reached.
pub(super) fn latencies(timed: &[TimedWrite], load: Option<ClientLoad>) -> Vec<DiskLatency> {
    let are_trials = are_mostly_trials(timed);
    let of_quorum = |rank: usize| {
        let times_us = held_and_synced_us(timed, rank);
        let total_us = |level: f64| quantile(times_us.iter().map(|(_, synced_us)| *synced_us), level);
        let [low_us, p50_us, high_us] = match are_trials {
            true => estimate(&times_us, load)?,
            false => [total_us(0.25)?, total_us(0.5)?, total_us(0.75)?],
        };
        let p95_us = p50_us + total_us(0.95)? - total_us(0.5)?;
        let ms = |us: f64| round_ms(us.round() as u64);
        (times_us.len() >= MEDIAN_WRITES_MIN).then(|| DiskLatency {
            quorum: rank + 1,
            source: if are_trials { "estimated" } else { "measured" },
            writes: times_us.len(),
            p50_ms: ms(p50_us),
            p95_ms: (times_us.len() >= P95_WRITES_MIN).then(|| ms(p95_us)),
            // Not by the cycle, of which the wait for a disk would count as time outside.
            client_p50_ms: load.map(|load| load.estimated_outside_us).map(|outside_us| LatencyBand {
                value: ms(p50_us + outside_us),
                low: ms(low_us),
                high: Some(ms(high_us + outside_us)),
            }),
        })
    };
    (0..).map_while(of_quorum).collect()
}

/// Turns the p99 of each quorum into that of `disk` writes, for as many quorums as `timed` has figures for.
/// Returns a further sentence for a recommendation, which says so; `None` if there are none.
///
/// The stale reads stay as they are. They are an upper bound, because a `disk` write gets its response later.
pub(super) fn add_fsyncs(prediction: &mut Prediction, timed: &[TimedWrite]) -> Option<String> {
    let are_trials = are_mostly_trials(timed);
    let mut largest = None;
    for QuorumPrediction { quorum, p99_ms, .. } in &mut prediction.quorums {
        let times_us = held_and_synced_us(timed, *quorum - 1);
        if times_us.len() < MEDIAN_WRITES_MIN {
            break;
        }
        largest = Some(*quorum);
        let Some(p99) = p99_ms else { continue };

        // Trials are too few for a p99 of their own, and their slowest ones flush the writes of others.
        let added_us = if are_trials {
            quantile(times_us.iter().map(|(held_us, synced_us)| synced_us - held_us), 0.5)?
        } else {
            quantile(times_us.iter().map(|(_, synced_us)| *synced_us), 0.99)? - p99.value * 1e3
        };
        let later = |ms: f64| round_ms((ms * 1e3 + added_us.max(0.0)).round() as u64);
        *p99 = LatencyBand { value: later(p99.value), low: later(p99.low), high: p99.high.map(later) };
    }

    let largest = largest?;
    let source = if are_trials { "estimated" } else { "measured" };
    let mut note = format!(" The latency is {source} for durability=disk, this cluster's default.");
    if largest < prediction.quorums.len() {
        note.push_str(&format!(" Above quorum {largest} no fsync was timed, so one comes on top."));
    }
    Some(note)
}

fn are_mostly_trials(timed: &[TimedWrite]) -> bool {
    timed.iter().filter(|write| write.is_trial).count() * 2 > timed.len()
}

/// The times until `rank + 1` followers held each write, and had it on disk. Only the commoner kind of write counts.
fn held_and_synced_us(timed: &[TimedWrite], rank: usize) -> Vec<(u64, u64)> {
    let are_trials = are_mostly_trials(timed);
    let alike = timed.iter().filter(|write| write.is_trial == are_trials);
    // The response to an fsync may overtake the acknowledgement.
    Vec::from_iter(alike.filter_map(|write| {
        let synced_us = *write.synced_us.get(rank)?;
        Some((write.held_us.get(rank).map_or(synced_us, |held_us| synced_us.min(*held_us)), synced_us))
    }))
}

/// The lowest, the likely and the highest median at the leader, from the times until trials were held and on disk.
fn estimate(times_us: &[(u64, u64)], load: Option<ClientLoad>) -> Option<[f64; 3]> {
    let held_us = |level: f64| quantile(times_us.iter().map(|(held_us, _)| *held_us), level);
    // `left` is the share of the fsync of others that a write waits for: half of it on average.
    let wait_us = |level: f64, left: f64| {
        let fsync_us = quantile(times_us.iter().map(|(held_us, synced_us)| synced_us - held_us), level)?;
        Some(fsync_us * (1.0 + left * load.map_or(0.0, |load| load.chance_of_others(fsync_us))))
    };
    Some([
        // Even the quickest trial may have shared its cores with the next writes.
        held_us(0.25)? + wait_us(0.0, 0.0)? / 2.0,
        held_us(0.5)? + wait_us(UNDISTURBED_SHARE, 0.5)?,
        held_us(0.75)? + wait_us(0.75, 1.0)?,
    ])
}

#[cfg(test)]
mod tests {
    use super::super::simulation::{SimulatedLoad, recorded, rows};
    use super::super::{Question, predict};
    use super::*;

    fn load_of(clients: usize) -> Option<ClientLoad> {
        let (rows, cycles_us) = recorded(&SimulatedLoad::new(clients), 1000, 1);
        ClientLoad::of(&rows, &cycles_us)
    }

    /// An fsync takes 2 ms, and most trials are held up by other writes.
    fn trials() -> Vec<TimedWrite> {
        let trial = |us: u64| TimedWrite {
            is_trial: true,
            disks: 2,
            held_us: vec![500, 900],
            synced_us: vec![500 + us, 900 + us],
        };
        [9_000, 4_000, 2_000, 4_000, 2_000].repeat(10).into_iter().map(trial).collect()
    }

    #[test]
    fn a_lone_client_waits_for_one_undisturbed_fsync_and_many_also_for_that_of_others() {
        for (clients, fsync_ms) in [(1, 2.0), (32, 3.0)] {
            let latencies = latencies(&trials(), load_of(clients));
            assert_eq!(latencies.len(), 2);
            for (latency, held_ms) in latencies.iter().zip([0.5, 0.9]) {
                assert!(
                    latency.source == "estimated" && (latency.p50_ms - held_ms - fsync_ms).abs() < 0.1,
                    "{latency:?}"
                );
                let band = latency.client_p50_ms.unwrap();
                assert!(
                    band.low <= latency.p50_ms
                        && latency.p50_ms < band.value
                        && band.high > Some(held_ms + 4.0),
                    "{band:?}"
                );
            }
        }
    }

    #[test]
    fn the_band_allows_for_varying_delays_and_for_trials_that_are_all_disturbed() {
        let times_us = [100, 200, 300, 400, 500].map(|held_us| (held_us, held_us + 2_000));
        assert_eq!(estimate(&times_us, None), Some([1_200.0, 2_300.0, 2_400.0]));
    }

    #[test]
    fn trials_add_their_median_fsync_to_the_quorums_that_they_reach() {
        let in_memory = predict(&rows(&SimulatedLoad::new(8), 4000, 1), &Question::default());
        let mut on_disk = in_memory.clone();
        assert_eq!(add_fsyncs(&mut on_disk, &[]), None);
        assert_eq!(on_disk, in_memory);

        let note = add_fsyncs(&mut on_disk, &trials()).unwrap();
        assert!(note.contains("estimated") && note.contains("Above quorum 2 "), "{note}");
        for (nth, expected_ms) in [4.0, 4.0, 0.0, 0.0, 0.0].into_iter().enumerate() {
            let p99_ms = |prediction: &Prediction| prediction.quorums[nth].p99_ms.unwrap().value;
            let added_ms = p99_ms(&on_disk) - p99_ms(&in_memory);
            assert!((added_ms - expected_ms).abs() < 0.02, "{nth}: {added_ms}");
        }
    }

    #[test]
    fn a_disk_write_is_never_said_to_be_faster_than_one_in_memory() {
        let in_memory = predict(&rows(&SimulatedLoad::new(8), 4000, 1), &Question::default());
        let mut on_disk = in_memory.clone();
        let quick = TimedWrite { synced_us: vec![1; 5], ..TimedWrite::default() };
        assert!(add_fsyncs(&mut on_disk, &vec![quick; 50]).is_some());
        assert_eq!(on_disk, in_memory);
    }

    #[test]
    fn real_writes_replace_the_estimate() {
        let real = TimedWrite { synced_us: vec![7_000], ..TimedWrite::default() };
        let latencies = latencies(&[trials(), vec![real; 50]].concat(), None);
        let shown =
            Vec::from_iter(latencies.iter().map(|one| (one.source, one.writes, one.p50_ms, one.p95_ms)));
        assert_eq!(shown, [("measured", 50, 7.0, Some(7.0))]);
    }
}
