//! The choice of a quorum by the failures that it has to withstand. PURE.
//!
//! Durability bounds the quorum from below, and availability from above. Both follow from the mode and the number of followers, so
//! neither the load, nor an outage, nor the running quorum moves them. Limits on latency and staleness only choose between the bounds.

use std::sync::Arc;

use serde::Serialize;

use super::{Candidate, Recommendation, Slo};
use crate::mode::{Durability, Mode};
use crate::observe::predict::Question;
use crate::observe::predict::disk::predict_with;
use crate::observe::rows::Row;

/// What a user asks of a quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    /// The failures that an acknowledged write must survive.
    pub survive: u64,
    /// The failures that must not stop writes.
    pub tolerate: u64,
    /// The limit that 99 % of the writes must not exceed at the leader.
    pub p99_ms: Option<f64>,
    /// The share of reads (0 to 1) at running followers that may be stale.
    pub max_stale: Option<f64>,
    /// The time after the response at which they are made.
    pub t_ms: f64,
    /// The number of followers that a read asks.
    pub r: usize,
}

/// A [`Recommendation`], which is public and cannot gain fields, and the quorums that it was chosen from.
#[derive(Debug, Serialize)]
pub(crate) struct QuorumAdvice {
    /// The quorum and the reason.
    #[serde(flatten)]
    pub choice: Recommendation,
    /// The quorums that meet `survive` and `tolerate`, whatever the limits.
    pub eligible: Vec<usize>,
}

/// Finds the smallest quorum that meets `needs` in a cluster with that many followers. Only the limits need `rows`.
///
/// `durability` is the cluster's default, and `None` in raft mode.
pub(crate) fn advise(
    rows: &[Arc<Row>],
    durability: Option<Durability>,
    needs: &Needs,
    mode: Mode,
    followers: usize,
) -> QuorumAdvice {
    let size = ClusterSize { mode, followers };
    let question = Question { r: needs.r, times_ms: vec![needs.t_ms], ..Question::default() };
    let (prediction, disk_note) = predict_with(&at_running_followers(rows), &question, durability);

    let candidate = |quorum| {
        let figures = prediction.quorums.iter().find(|each| each.quorum == quorum);
        let unknown = Candidate { quorum, p99_ms: None, stale: None, is_fast: false, is_fresh: false };
        let mut candidate = figures.map_or(unknown, |figures| Candidate::new(figures, &needs.slo()));
        candidate.is_fast |= needs.p99_ms.is_none();
        candidate.is_fresh |= needs.max_stale.is_none();
        candidate
    };
    let candidates: Vec<Candidate> = (size.smallest_quorum()..=followers).map(candidate).collect();
    let eligible: Vec<&Candidate> = candidates.iter().filter(|each| size.meets(each.quorum, needs)).collect();
    let best = eligible.iter().find(|each| each.is_within_limits());
    let mut why = match (best, eligible.first(), &prediction.message) {
        (Some(best), ..) => format!(
            "Quorum {} is the smallest that meets your needs. {}{}",
            best.quorum,
            size.guarantees(best.quorum),
            needs.figures(best)
        ),
        (None, None, _) => size.shortfall(needs),
        (None, Some(first), Some(shortage)) => format!(
            "Quorum {} withstands these failures, but the limits cannot be checked. {shortage}",
            first.quorum
        ),
        (None, Some(_), None) => {
            let figures: String = eligible.iter().map(|each| needs.figures(each)).collect();
            format!("No quorum that withstands these failures is within the limits.{figures}")
        }
    };
    if let Some(named) = best.or(eligible.first().filter(|_| prediction.message.is_some())) {
        why.push_str(&size.restart_warning(named, &eligible, needs.tolerate));
    }
    if needs.p99_ms.is_some() && !eligible.is_empty() {
        why.push_str(disk_note);
    }
    let quorum = best.map(|best| best.quorum);
    let eligible = eligible.iter().map(|each| each.quorum).collect();
    QuorumAdvice { choice: Recommendation { quorum, why, candidates }, eligible }
}

/// The rows without the followers that never acknowledged the newest one: a read there fails, which is not staleness.
fn at_running_followers(rows: &[Arc<Row>]) -> Vec<Arc<Row>> {
    let Some(newest) = rows.last() else { return Vec::new() };
    let failed: Vec<_> =
        newest.followers.iter().filter(|times| times.ack_us.is_none()).map(|times| &times.node_id).collect();
    if failed.is_empty() || failed.len() == newest.followers.len() {
        return rows.to_vec();
    }
    let without_failed = |row: &Arc<Row>| {
        let mut row = Row::clone(row);
        row.followers.retain(|times| !failed.contains(&&times.node_id));
        row.probes.clear();
        Arc::new(row)
    };
    rows.iter().map(without_failed).collect()
}

impl Needs {
    /// The limits alone. One that is not given excludes no figure.
    pub(crate) fn slo(&self) -> Slo {
        let (max_stale, p99_ms) = (self.max_stale.unwrap_or(1.0), self.p99_ms.unwrap_or(f64::INFINITY));
        Slo { max_stale, t_ms: self.t_ms, r: self.r, p99_ms }
    }

    /// A further sentence that compares a candidate with the limits; nothing if there are none.
    fn figures(&self, candidate: &Candidate) -> String {
        let slo = self.slo();
        let latency = self.p99_ms.map(|_| candidate.latency(&slo));
        let staleness = self.max_stale.map(|_| candidate.staleness(&slo));
        let figures: Vec<String> = latency.into_iter().chain(staleness).collect();
        if figures.is_empty() {
            return String::new();
        }
        let is_close = candidate.p99_ms.is_some_and(|p99| p99.high.unwrap_or(f64::INFINITY) > slo.p99_ms)
            || candidate.stale.is_some_and(|stale| stale.high > slo.max_stale);
        let doubt = match is_close && candidate.is_within_limits() {
            true => " A 95 % band reaches beyond its limit.",
            false => "",
        };
        format!(" With quorum {}, {}.{doubt}", candidate.quorum, figures.join(", and "))
    }
}

/// All that decides which failures a quorum withstands.
#[derive(Clone, Copy)]
struct ClusterSize {
    mode: Mode,
    followers: usize,
}

impl ClusterSize {
    fn smallest_quorum(self) -> usize {
        match self.mode {
            Mode::Quorum => self.followers.min(1),
            Mode::Raft => self.followers.div_ceil(2),
        }
    }

    fn survived(self, quorum: usize) -> u64 {
        match self.mode {
            Mode::Quorum => quorum as u64,
            // More copies do not help: a cluster that has lost its majority stops.
            Mode::Raft => self.followers as u64 / 2,
        }
    }

    fn tolerated(self, quorum: usize) -> u64 {
        (self.followers - quorum) as u64
    }

    fn meets(self, quorum: usize, needs: &Needs) -> bool {
        self.survived(quorum) >= needs.survive && self.tolerated(quorum) >= needs.tolerate
    }

    fn guarantees(self, quorum: usize) -> String {
        // A write with a lower `?quorum=` than the setting has no guarantee.
        let (subject, noun, condition) = match self.mode {
            Mode::Quorum => {
                (format!("With WRITE_QUORUM={quorum}, an"), "follower", ", as long as the leader runs")
            }
            Mode::Raft => ("An".to_owned(), "member", ""),
        };
        format!(
            "{subject} acknowledged write survives {}, and writes continue with {} down{condition}.",
            counted(self.survived(quorum), "failure"),
            counted(self.tolerated(quorum), noun)
        )
    }

    /// Further sentences if the leader could not restart with `down` followers down; nothing otherwise.
    ///
    /// A leader in quorum mode keeps no entries on disk. It recovers from all followers but `quorum - 1`, so that one has each write.
    fn restart_warning(self, advised: &Candidate, eligible: &[&Candidate], down: u64) -> String {
        let can_restart = |each: &Candidate| each.quorum as u64 > down;
        if self.mode == Mode::Raft || down == 0 || can_restart(advised) {
            return String::new();
        }
        let remedy = match eligible.iter().find(|each| can_restart(each)) {
            Some(other) if advised.is_fast && !other.is_fast => {
                format!("With quorum {} it can, but that is beyond the latency limit.", other.quorum)
            }
            Some(other) => format!("With quorum {} it can.", other.quorum),
            None => format!("That takes {} followers, with quorum {}.", 2 * down + 1, down + 1),
        };
        format!(
            " But the leader cannot restart with {} down, because it must recover the data from {} of {}. {remedy}",
            counted(down, "follower"),
            self.followers - advised.quorum + 1,
            self.followers
        )
    }

    /// The cluster that `needs` would take.
    fn shortfall(self, needs: &Needs) -> String {
        let Needs { survive, tolerate, .. } = *needs;
        let (needed, present) = match self.mode {
            Mode::Quorum => {
                let quorum = survive.max(1);
                let followers = counted(quorum.saturating_add(tolerate), "follower");
                (format!("{followers}, with quorum {quorum}"), self.followers)
            }
            Mode::Raft => {
                let members = survive.max(tolerate).saturating_mul(2).saturating_add(1);
                (format!("{members} voting members, since a majority must remain"), self.followers + 1)
            }
        };
        format!(
            "No quorum lets a write survive {} and lets writes continue after {}. That takes {needed}; this cluster has {present}.",
            counted(survive, "failure"),
            counted(tolerate, "failure")
        )
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::predict::simulation::{SimulatedLoad, on_disk, rows};
    use crate::observe::predict::what_if::apply;

    fn failures(survive: u64, tolerate: u64) -> Needs {
        Needs { survive, tolerate, p99_ms: None, max_stale: None, t_ms: 0.0, r: 1 }
    }

    #[test]
    fn failures_alone_decide_without_rows() {
        for (mode, followers, needs, eligible, said) in [
            (
                Mode::Quorum,
                5,
                failures(2, 2),
                vec![2, 3],
                "survives 2 failures, and writes continue with 3 followers down",
            ),
            (Mode::Quorum, 5, failures(0, 4), vec![1], "survives 1 failure,"),
            (
                Mode::Quorum,
                5,
                failures(3, 3),
                vec![],
                "takes 6 followers, with quorum 3; this cluster has 5.",
            ),
            (Mode::Quorum, 5, failures(0, 5), vec![], "takes 6 followers, with quorum 1;"),
            (Mode::Quorum, 5, failures(u64::MAX, u64::MAX), vec![], "this cluster has 5."),
            (
                Mode::Raft,
                4,
                failures(1, 1),
                vec![2, 3],
                "survives 2 failures, and writes continue with 2 members down.",
            ),
            (Mode::Raft, 3, failures(2, 0), vec![], "takes 5 voting members"),
            (Mode::Raft, 2, failures(0, 2), vec![], "this cluster has 3."),
            (Mode::Raft, 0, failures(0, 0), vec![0], "survives 0 failures"),
        ] {
            let advice = advise(&[], None, &needs, mode, followers);
            assert!(advice.choice.why.contains(said), "{advice:?}");
            assert_eq!(advice.choice.quorum, eligible.first().copied());
            assert_eq!(advice.eligible, eligible);
        }
    }

    #[test]
    fn the_advice_says_when_the_leader_could_not_restart() {
        for (mode, followers, needs, ending) in [
            (
                Mode::Quorum,
                5,
                failures(2, 2),
                Some(
                    "with 2 followers down, because it must recover the data from 4 of 5. With quorum 3 it can.",
                ),
            ),
            (Mode::Quorum, 5, failures(0, 1), Some("from 5 of 5. With quorum 2 it can.")),
            (Mode::Quorum, 4, failures(2, 2), Some("from 3 of 4. That takes 5 followers, with quorum 3.")),
            (Mode::Quorum, 5, failures(3, 2), None),
            (Mode::Quorum, 5, failures(5, 0), None),
            (Mode::Quorum, 5, failures(3, 3), None),
            (Mode::Quorum, 0, failures(0, 0), None),
            (Mode::Raft, 4, failures(2, 2), None),
        ] {
            let why = advise(&[], None, &needs, mode, followers).choice.why;
            assert_eq!(why.contains("the leader cannot restart"), ending.is_some(), "{why}");
            assert!(ending.is_none_or(|ending| why.ends_with(ending)), "{why}");
        }
    }

    #[test]
    fn a_quorum_that_allows_a_restart_is_held_against_the_latency_limit() {
        let rows = rows(&SimulatedLoad::new(8), 4000, 1);
        let ask = |p99_ms| advise(&rows, None, &Needs { p99_ms, ..failures(2, 2) }, Mode::Quorum, 5).choice;
        let why = ask(ask(None).candidates[1].p99_ms.map(|p99| p99.value)).why;
        assert!(why.contains("With quorum 3 it can, but that is beyond the latency limit."), "{why}");
    }

    #[test]
    fn limits_choose_only_among_the_eligible() {
        let rows = rows(&SimulatedLoad::new(8), 4000, 1);
        for (p99_ms, max_stale, quorum, said) in [
            (None, Some(0.4), Some(3), "(limit 40 %)"),
            (Some(2.0), None, Some(2), "(limit 2 ms)"),
            (Some(2.0), None, Some(2), "durability=memory"),
            // Quorum 1 would be fast enough, and 4 fresh enough.
            (Some(1.0), None, None, "within the limits. With quorum 2, 99 % of writes"),
            (None, Some(0.2), None, "With quorum 3, "),
        ] {
            let choice = advise(
                &rows,
                Some(Durability::Memory),
                &Needs { p99_ms, max_stale, ..failures(2, 2) },
                Mode::Quorum,
                5,
            )
            .choice;
            assert!(choice.quorum == quorum && choice.why.contains(said), "{choice:?}");
        }
        let unchecked =
            advise(&[], None, &Needs { p99_ms: Some(2.0), ..failures(2, 2) }, Mode::Quorum, 5).choice;
        assert!(unchecked.quorum.is_none() && unchecked.why.contains("cannot be checked"), "{unchecked:?}");
    }

    #[test]
    fn with_disks_the_latency_limit_counts_the_fsync() {
        let rows = on_disk(&rows(&SimulatedLoad::new(8), 4000, 1), 7_000);
        for (p99_ms, quorum) in [(2.0, None), (8.0, Some(2))] {
            let needs = Needs { p99_ms: Some(p99_ms), ..failures(2, 2) };
            let choice = advise(&rows, Some(Durability::Disk), &needs, Mode::Quorum, 5).choice;
            assert_eq!(choice.quorum, quorum, "{choice:?}");
            assert!(choice.why.contains("durability=disk") && !choice.why.contains("memory"), "{choice:?}");
        }
    }

    #[test]
    fn failed_followers_neither_lower_the_advice_nor_count_as_stale() {
        let rows = rows(&SimulatedLoad::new(8), 1000, 1);
        let down = [0, 1].map(|index| format!("{}:down", rows[0].followers[index].node_id).parse().unwrap());
        let rows: Vec<_> = rows.iter().map(|row| Arc::new(apply(&down, row))).collect();
        for max_stale in [None, Some(0.01), Some(1.0)] {
            let choice = advise(&rows, None, &Needs { max_stale, ..failures(3, 2) }, Mode::Quorum, 5).choice;
            assert_eq!(choice.quorum, Some(3), "{choice:?}");
        }
    }
}
