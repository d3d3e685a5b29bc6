//! The share of stale reads, by the time since the answer to a write. PURE.
//!
//! Each row says when which follower began to show its write, and when each quorum would have answered it. Taking both from
//! the same row preserves their correlation: a write that was answered late is on more followers by then. Bailis et al.
//! ("Probabilistically Bounded Staleness for Practical Partial Quorums", PVLDB 5, 2012) ask the same question, and draw
//! latencies independently from measured distributions instead.

use std::sync::Arc;

use super::bands::{SeriesMean, mean, round_share};
use super::sample::{Sample, Visibility};
use crate::mode::Mode;
use crate::observe::rows::{NEVER, Row};

/// The share of stale reads that [`Staleness::fresh_after_us`] waits for. It is a little more than 1 %, because a sum of
/// fractions that is exactly 1 % may be rounded up.
const STALE_MAX: f64 = 0.01 + 1e-9;

/// The newest rows that [`expected_of_probe`] uses. They are few, so that a series of probes on an idle cluster is soon judged by
/// its own writes and not by an earlier load.
const PROBE_ROWS: usize = 100;

/// The probability that a read is stale which leaves the leader for `follower` `sent_ms` after a write has reached `quorum`.
/// `None` with too few rows.
///
/// It is lower than the share of stale reads at `sent_ms`, which counts reads that *arrive* then. The read takes the same way as the
/// write's message, and waits for the same follower, so it misses the write only if it leaves first. A raft member applies an
/// entry some time after the message that commits it, so there the read also misses what left shortly before it.
pub(crate) fn expected_of_probe(
    rows: &[Arc<Row>],
    quorum: usize,
    follower: &str,
    sent_ms: f64,
) -> Option<f64> {
    let is_missed = |row: &Arc<Row>| {
        let times = row.followers.iter().find(|times| *times.node_id == *follower)?;
        let sent_us = row.kth_ack_us(quorum)?.saturating_add((sent_ms * 1e3) as u64);
        let visibility = if row.mode == Mode::Raft { Visibility::Halfway } else { Visibility::Earliest };
        Some(f64::from(u8::from(visibility.of(times) > sent_us.min(NEVER - 1))))
    };
    let missed: Vec<f64> = rows.iter().rev().take(PROBE_ROWS).filter_map(is_missed).collect();
    SeriesMean::of(missed.len(), |nth| missed[nth]).map(|share| round_share(share.value))
}

/// The staleness of reads after writes that wait for a certain quorum.
pub(super) struct Staleness<'a> {
    sample: &'a Sample,
    /// The rows that are answered in time, and when. After the others there is no answer to count from.
    answers_us: Vec<(usize, u64)>,
    /// The share of reads that are stale, by how many followers show the write.
    stale_by_visible: Vec<f64>,
}

impl Staleness<'_> {
    /// Writes that wait for `quorum` followers, and reads that ask `reads` followers and take the newest answer.
    pub(super) fn new(sample: &Sample, quorum: usize, reads: usize) -> Staleness<'_> {
        let answers_us = (0..sample.rows).map(|row| (row, sample.answered_us(row, quorum)));
        Staleness {
            sample,
            answers_us: answers_us.filter(|(_, at_us)| *at_us != NEVER).collect(),
            stale_by_visible: stale_by_visible(sample.visible[0].followers, reads),
        }
    }

    /// The share of reads that miss the write `after_us` after its answer. `None` if too few writes are answered.
    pub(super) fn after(&self, after_us: u64, visibility: Visibility) -> Option<SeriesMean> {
        SeriesMean::of(self.answers_us.len(), |nth| self.after_one(nth, after_us, visibility))
    }

    /// The same for the `nth` write that is answered.
    pub(super) fn after_one(&self, nth: usize, after_us: u64, visibility: Visibility) -> f64 {
        let (row, answered_us) = self.answers_us[nth];
        let visible = &self.sample.visible[visibility as usize];
        self.stale_by_visible[visible.count_until(row, answered_us.saturating_add(after_us))]
    }

    /// The number of reads that the rows describe: one of each follower after each answer.
    pub(super) fn reads(&self) -> usize {
        self.answers_us.len() * (self.stale_by_visible.len() - 1)
    }

    /// The time after the answer from which 99 % of the reads are fresh. `None` if the rows do not show that they ever are.
    pub(super) fn fresh_after_us(&self) -> Option<u64> {
        let stale = |nth: &usize, after_us| self.after_one(*nth, after_us, Visibility::Halfway);
        // Staleness only falls with time, so the instant is found by bisection.
        let (mut low_us, mut high_us) = (0, self.sample.visible[Visibility::Halfway as usize].last_us());
        self.after(high_us, Visibility::Halfway).filter(|stale| stale.value <= STALE_MAX)?;
        let stale_max = STALE_MAX * self.answers_us.len() as f64;
        // The writes that some reads miss at `low_us`. No read misses the others later, so they are not looked at again.
        let mut missed: Vec<usize> = (0..self.answers_us.len()).collect();
        while low_us < high_us {
            let middle_us = low_us.midpoint(high_us);
            if missed.iter().map(|nth| stale(nth, middle_us)).sum::<f64>() <= stale_max {
                high_us = middle_us;
            } else {
                low_us = middle_us + 1;
                missed.retain(|nth| stale(nth, low_us) > 0.0);
            }
        }
        Some(low_us)
    }

    /// The nodes that have the write when it is answered, the leader included, on average.
    pub(super) fn copies_at_answer(&self) -> Option<f64> {
        let held = &self.sample.held;
        mean(self.answers_us.iter().map(|(row, at_us)| 1.0 + held.count_until(*row, *at_us) as f64))
    }
}

/// The share of reads that miss a write, for each number of followers that show it, from none to all of `followers`.
///
/// A read asks `reads` different followers at random, so it misses a write that `visible` of them show with a probability
/// of C(followers - visible, reads) / C(followers, reads).
fn stale_by_visible(followers: usize, reads: usize) -> Vec<f64> {
    let missed = |visible: usize| {
        let lacking = followers - visible;
        (0..reads).map(|asked| lacking.saturating_sub(asked) as f64 / (followers - asked) as f64).product()
    };
    (0..=followers).map(missed).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn missed_reads_match_all_subsets(followers in 1usize..9, reads in 1usize..9) {
            let reads = reads.min(followers);
            for visible in 0..=followers {
                // The followers that show the write are the lowest bits.
                let asked = (0u32..1 << followers).filter(|asked| asked.count_ones() as usize == reads);
                let missed = asked.clone().filter(|asked| asked & ((1 << visible) - 1) == 0);
                let expected = missed.count() as f64 / asked.count() as f64;
                prop_assert!((stale_by_visible(followers, reads)[visible] - expected).abs() < 1e-12);
            }
        }
    }
}
