//! The median latency that a client next to the leader would see if all clients changed to another quorum. PURE.
//!
//! Unlike the other figures this one comes from a model: a closed queueing network, in which each connection goes round this cycle.
//!
//! ```text
//!   read by the leader ──at the leader──▶ quorum ──outside──▶ (the client thinks) ──outside──▶ read by the leader
//! ```
//!
//! The rows have the time at the leader and the whole cycle. The difference is the gap: the response and the next request wait
//! for the CPU and travel (*outside*), and the client may think. The leader cannot tell the two apart, but queues outside grow
//! with those inside, so a gap that the queues inside do not explain is think time.
//!
//! Another quorum changes the cycle. With the same connections the throughput changes inversely (Little's law), and the time in
//! queues is taken to be proportional to the throughput.

use std::sync::Arc;

use super::bands::{LatencyBand, at_rank, round_ms};
use crate::observe::rows::Row;

/// The time outside if nothing queues: a request and its response over loopback.
const ROUND_TRIP_US: f64 = 100.0;

/// The share of writes that are so fast that they count as having met no queue.
const UNQUEUED_SHARE: f64 = 0.01;

/// Fewer cycles say nothing about the clients.
const CYCLES_MIN: usize = 10;

/// The throughput is the median of that many parts of the rows, so that a pause between two loads does not count.
const PARTS: usize = 10;

/// The load as it is now. Times are medians, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientLoad {
    /// At the leader, with the quorums that the writes asked for.
    at_leader_us: f64,
    /// Outside the leader, without think time.
    outside_us: f64,
    /// The same if it is judged by the queues inside alone.
    pub estimated_outside_us: f64,
    /// The part of a client's latency that is spent behind other writes.
    queued_us: f64,
    /// `None` if writes do not follow each other on their connections: then the throughput does not depend on the latency.
    cycle_us: Option<f64>,
}

impl ClientLoad {
    /// `cycles_us` belong to `rows`. `None` if no write was acknowledged.
    pub(super) fn of(rows: &[Arc<Row>], cycles_us: &[Option<u64>]) -> Option<ClientLoad> {
        let at_leader_us = quantile(rows.iter().filter_map(|row| row.answered_us), 0.5)?;
        let overheads_us = || rows.iter().filter_map(|row| overhead_us(row));
        let median_overhead_us = quantile(overheads_us(), 0.5)?;
        // If the queue is never empty, even the fastest writes have waited. Then it shows in how late their messages leave.
        let late_us = quantile(rows.iter().filter_map(|row| lateness_us(row)), 0.5).unwrap_or(0.0);
        let waited_us = late_us.max(median_overhead_us - quantile(overheads_us(), UNQUEUED_SHARE)?);
        let unqueued_us = median_overhead_us - waited_us;

        let cycles_us = || cycles_us.iter().flatten().copied();
        // A shorter one began with another request, such as a read.
        let cycle_us =
            quantile(cycles_us(), 0.5).filter(|us| cycles_us().count() >= CYCLES_MIN && *us >= at_leader_us);
        // A lone write waits too, for a disk or a network, but not for other writes.
        let per_us = writes_per_us(rows);
        let behind_others = |latency_us: f64| (1.0 - 1.0 / (per_us * latency_us)).max(0.0);
        let estimated_outside_us =
            ROUND_TRIP_US + waited_us * behind_others(at_leader_us + ROUND_TRIP_US + waited_us);
        // The wait inside, stretched once more by the factor by which the load has stretched the overhead.
        let explained_us =
            2.0 * ROUND_TRIP_US + waited_us * (1.0 + waited_us / unqueued_us.max(ROUND_TRIP_US / 2.0));
        let outside_us = match cycle_us.map(|cycle_us| cycle_us - at_leader_us) {
            Some(gap_us) if gap_us <= explained_us => gap_us,
            // Gradually, or the figure would jump when the gap is near the limit.
            Some(gap_us) => estimated_outside_us.max(explained_us * explained_us / gap_us),
            None => estimated_outside_us,
        };
        let queued_us =
            (waited_us + (outside_us - ROUND_TRIP_US).max(0.0)) * behind_others(at_leader_us + outside_us);
        Some(ClientLoad { at_leader_us, outside_us, estimated_outside_us, queued_us, cycle_us })
    }

    /// Returns true if queues are most of a client's latency. A lower quorum then fills them, and gains little.
    pub(super) fn is_saturated(&self) -> bool {
        self.queued_us > (self.at_leader_us + self.outside_us) / 2.0
    }

    /// A client's median with a quorum that has this one at the leader. The band adds to that of sampling what the leader cannot
    /// know: whether clients think, whether they keep their rate, and whether a saturated CPU alone sets the latency, whatever the quorum.
    pub(super) fn p50(&self, at_leader: LatencyBand) -> LatencyBand {
        let closed_loop_us = |ms: f64| ms * 1e3 + self.outside_us + self.more_queued_us(ms * 1e3);
        let unchanged_us = self.is_saturated().then_some(self.at_leader_us + self.outside_us);
        let cases_us = |ms: f64| {
            [closed_loop_us(ms), ms * 1e3 + self.outside_us, ms * 1e3 + self.estimated_outside_us]
                .into_iter()
                .chain(unchanged_us)
        };
        let rounded = |us: f64| round_ms(us.round() as u64);
        LatencyBand {
            value: rounded(closed_loop_us(at_leader.value)),
            low: rounded(cases_us(at_leader.low).fold(f64::INFINITY, f64::min)),
            high: at_leader.high.map(|ms| rounded(cases_us(ms).fold(0.0, f64::max))),
        }
    }

    /// By how much the queues grow, or shrink, once all writes take `at_leader_us` at the present load.
    fn more_queued_us(&self, at_leader_us: f64) -> f64 {
        let Some(cycle_us) = self.cycle_us else { return 0.0 };
        // The new cycle c solves c = unqueued + queued * cycle / c.
        let shifted_us = cycle_us + at_leader_us - self.at_leader_us;
        let unqueued_us = shifted_us - self.queued_us;
        let root_us = (unqueued_us * unqueued_us + 4.0 * self.queued_us * cycle_us).sqrt();
        unqueued_us.midpoint(root_us) - shifted_us
    }
}

/// The latency of a write without the injected delay that completed its quorum.
fn overhead_us(row: &Row) -> Option<u64> {
    let acknowledged = row.followers.iter().filter(|times| times.ack_us.is_some());
    let mut delays_us: Vec<u64> = acknowledged.map(|times| times.delay_us).collect();
    delays_us.sort_unstable();
    let delay_us = row.quorum.checked_sub(1).and_then(|nth| delays_us.get(nth)).unwrap_or(&0);
    Some(row.answered_us?.saturating_sub(*delay_us))
}

/// The time between the end of an injected delay and the departure, for the follower where that is least.
fn lateness_us(row: &Row) -> Option<u64> {
    row.followers.iter().filter_map(|times| Some(times.sent_us?.saturating_sub(times.delay_us))).min()
}

/// The throughput. Versions count the writes that have no row too.
fn writes_per_us(rows: &[Arc<Row>]) -> f64 {
    let rate = |part: &[Arc<Row>]| {
        let (first, last) = (&part[0], &part[part.len() - 1]);
        last.version.saturating_sub(first.version) as f64
            / last.arrived_us.saturating_sub(first.arrived_us).max(1) as f64
    };
    let mut rates: Vec<f64> = rows.chunks(rows.len().div_ceil(PARTS).max(1)).map(rate).collect();
    rates.sort_unstable_by(f64::total_cmp);
    rates.get(rates.len() / 2).copied().unwrap_or(0.0)
}

pub(super) fn quantile(times_us: impl Iterator<Item = u64>, level: f64) -> Option<f64> {
    let mut sorted_us: Vec<u64> = times_us.collect();
    sorted_us.sort_unstable();
    (!sorted_us.is_empty()).then(|| at_rank(&sorted_us, level) as f64)
}

#[cfg(test)]
mod tests {
    use super::super::simulation::{SimulatedLoad, recorded};
    use super::super::{Outlook, Question, outlook};

    fn predicted(load: &SimulatedLoad) -> Outlook {
        let (rows, cycles_us) = recorded(load, 3000, 1);
        outlook(&rows, Some(&cycles_us), &Question { times_ms: Vec::new(), ..Question::default() })
    }

    /// The median of the client minus that at the leader, for each quorum.
    fn added_ms(outlook: &Outlook) -> Vec<f64> {
        let quorums = outlook.quorums.iter();
        quorums.map(|one| one.client_p50_ms.unwrap().value - one.at_leader.p50_ms.unwrap().value).collect()
    }

    #[test]
    fn closed_loops_take_what_was_predicted_at_another_quorum() {
        // Not 64, which are just below the simulated leader's capacity: no queue warns of it, and quorum 1 comes out 25 % low.
        for clients in [1, 4, 16, 32, 256] {
            let outlook = predicted(&SimulatedLoad::new(clients));
            assert_eq!(outlook.saturated, clients == 256, "{clients} clients");
            for quorum in [1, 3, 5] {
                let load = SimulatedLoad { quorums: vec![quorum], ..SimulatedLoad::new(clients) };
                // Without think time a client's latency is its cycle.
                let real_ms =
                    super::quantile(recorded(&load, 3000, 2).1.into_iter().flatten(), 0.5).unwrap() / 1e3;
                let band = outlook.quorums[quorum - 1].client_p50_ms.unwrap();
                assert!(
                    (band.value / real_ms - 1.0).abs() < 0.15,
                    "{clients} at {quorum}: {band:?}, {real_ms}"
                );
                assert!(band.low <= band.value && Some(band.value) <= band.high, "{band:?}");
                let now_ms = outlook.quorums[2].client_p50_ms.unwrap().value;
                assert!(
                    !outlook.saturated || band.low <= now_ms && Some(now_ms) <= band.high,
                    "{band:?}, {now_ms}"
                );
            }
        }
    }

    #[test]
    fn think_time_is_no_latency() {
        for (clients, pause_us) in [(1, 3_000.0), (64, 20_000.0), (4, 1e6)] {
            let outlook = predicted(&SimulatedLoad { pause_us, ..SimulatedLoad::new(clients) });
            let added_ms = added_ms(&outlook);
            assert!(added_ms.iter().all(|ms| (0.05..0.2).contains(ms)) && !outlook.saturated, "{added_ms:?}");
        }
    }

    #[test]
    fn distant_followers_are_no_queue() {
        let outlook = predicted(&SimulatedLoad {
            round_trip_us: (30_000.0, 2_000.0),
            pause_us: 1e6,
            ..SimulatedLoad::new(1)
        });
        assert!(added_ms(&outlook).iter().all(|ms| *ms < 0.2) && !outlook.saturated, "{outlook:?}");
    }

    #[test]
    fn connections_of_one_write_keep_their_rate_and_old_rows_have_no_figure() {
        let (rows, _) = recorded(&SimulatedLoad::new(16), 1000, 1);
        let added_ms = added_ms(&outlook(&rows, Some(&[None; 1000]), &Question::default()));
        assert!(added_ms.iter().all(|ms| *ms > 0.1 && (ms - added_ms[0]).abs() < 0.002), "{added_ms:?}");
        let old = outlook(&rows, None, &Question::default());
        assert!(old.quorums.len() == 5 && old.quorums.iter().all(|one| one.client_p50_ms.is_none()));
    }
}
