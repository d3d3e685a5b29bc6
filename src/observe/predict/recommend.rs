//! The choice of a quorum for given limits on latency and staleness. PURE.
//!
//! A larger quorum is slower, and leaves fewer reads stale. The best choice is the smallest one that is within both limits.
//! Both figures come from the same rows, by [`super::predict`]. `needs` chooses by failures first.

pub(super) mod needs;

use std::sync::Arc;

use serde::Serialize;
use utoipa::ToSchema;

use super::bands::{LatencyBand, as_percent};
use super::disk::predict_with;
use super::{Question, QuorumPrediction, StaleReads};
use crate::mode::{Durability, Mode};
use crate::observe::rows::Row;

/// Limits that a quorum has to meet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Slo {
    /// The share of reads (0 to 1) that may be stale.
    pub max_stale: f64,
    /// The time after the answer to the write at which they are made.
    pub t_ms: f64,
    /// The number of followers that a read asks.
    pub r: usize,
    /// The limit that 99 % of the writes must not exceed at the leader.
    pub p99_ms: f64,
}

/// The smallest quorum that meets an [`Slo`], as `GET /predict/recommend` gives it.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub(crate) struct Recommendation {
    /// The recommended quorum; `None` if no quorum meets the request.
    #[schema(value_type = Option<u64>, required = true)]
    pub quorum: Option<usize>,
    /// The reason, in words and figures.
    pub why: String,
    /// The quorums that were considered, the smallest first.
    #[schema(value_type = Vec<serde_json::Value>)]
    pub candidates: Vec<Candidate>,
}

/// A quorum that was considered.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Candidate {
    /// The followers that a write waits for.
    pub quorum: usize,
    /// The latency at the leader that 99 % of the writes do not exceed; `None` if infinite, or if the rows do not carry it.
    pub p99_ms: Option<LatencyBand>,
    /// The stale reads; `None` if too few writes are answered in time.
    pub stale: Option<StaleReads>,
    /// The latency is within its limit.
    pub is_fast: bool,
    /// The staleness is within its limit.
    pub is_fresh: bool,
}

/// Finds the smallest quorum that meets `slo`. Quorums below `write_quorum` survive fewer losses than the cluster promises,
/// so they are chosen only if `below` is set. The reason speaks of them in any case. In raft mode a quorum below the majority
/// is never chosen: the write would wait for the majority all the same.
///
/// `durability` is the cluster's default, and `None` in raft mode.
pub(crate) fn recommend(
    rows: &[Arc<Row>],
    durability: Option<Durability>,
    slo: &Slo,
    write_quorum: usize,
    below: bool,
) -> Recommendation {
    let question = Question { r: slo.r, times_ms: vec![slo.t_ms], ..Question::default() };
    let (prediction, disk_note) = predict_with(rows, &question, durability);
    if let Some(why) = prediction.message {
        return Recommendation { quorum: None, why, candidates: Vec::new() };
    }
    let smallest = if below { 1 } else { write_quorum };
    let is_raft = rows.last().is_some_and(|row| row.mode == Mode::Raft);
    let majority = if is_raft { prediction.n.div_ceil(2) } else { 0 };
    let possible = prediction.quorums.iter().filter(|prediction| prediction.quorum >= majority);
    let all: Vec<_> = possible.map(|prediction| Candidate::new(prediction, slo)).collect();
    let (lower, candidates): (Vec<Candidate>, Vec<_>) = all.iter().partition(|one| one.quorum < smallest);
    if candidates.is_empty() {
        let why = "The write quorum is larger than the number of followers.".to_owned();
        return Recommendation { quorum: None, why, candidates };
    }
    let best = candidates.iter().find(|candidate| candidate.is_within_limits());
    let passed_over = lower.iter().find(|lower| lower.is_within_limits());
    let excuse = "it keeps fewer copies than the running quorum, so it is chosen only with below=true";
    let why = match (best, passed_over) {
        (Some(best), None) => best.reason("is the smallest quorum within both limits", slo),
        (Some(best), Some(lower)) => {
            format!(
                "{} {} is within them too, but {excuse}.",
                best.reason("is within both limits", slo),
                lower.quorum
            )
        }
        (None, Some(lower)) => format!(
            "No quorum from {smallest} up is within both limits. {} But {excuse}.",
            lower.reason("is", slo)
        ),
        (None, None) => obstacles(&all, slo),
    };
    Recommendation { quorum: best.map(|best| best.quorum), why: why + disk_note, candidates }
}

impl Candidate {
    fn new(prediction: &QuorumPrediction, slo: &Slo) -> Candidate {
        let stale = prediction.stale.first().copied();
        Candidate {
            quorum: prediction.quorum,
            p99_ms: prediction.p99_ms,
            stale,
            is_fast: prediction.p99_ms.is_some_and(|p99| p99.value <= slo.p99_ms),
            is_fresh: stale.is_some_and(|stale| stale.p <= slo.max_stale),
        }
    }

    fn is_within_limits(&self) -> bool {
        self.is_fast && self.is_fresh
    }

    /// A `claim` about this quorum, and the figures that support it.
    fn reason(&self, claim: &str, slo: &Slo) -> String {
        let reason = format!("{} {claim}: {}, and {}.", self.quorum, self.latency(slo), self.staleness(slo));
        let is_sure = self.p99_ms.and_then(|p99| p99.high).is_some_and(|high| high <= slo.p99_ms)
            && self.stale.is_some_and(|stale| stale.high <= slo.max_stale);
        match is_sure {
            true => reason,
            false => format!("{reason} It is a close call: a 95 % band reaches beyond its limit."),
        }
    }

    fn latency(&self, slo: &Slo) -> String {
        match self.p99_ms {
            Some(p99) => format!("99 % of writes take at most {} ms (limit {} ms)", p99.value, slo.p99_ms),
            None => "the slowest writes time out, or too few were recorded to tell".to_owned(),
        }
    }

    fn staleness(&self, slo: &Slo) -> String {
        let Some(stale) = self.stale else {
            return "too few writes succeed to judge the reads".to_owned();
        };
        let (percent, limit) = (as_percent(stale.p), as_percent(slo.max_stale));
        format!("{percent} % of reads are stale {} ms after the response (limit {limit} %)", stale.t_ms)
    }
}

/// Why no candidate is within both limits: what the ones that are within one of them lack. There is at least one.
fn obstacles(candidates: &[Candidate], slo: &Slo) -> String {
    let (smallest, largest) = (&candidates[0], &candidates[candidates.len() - 1]);
    let fast = match candidates.iter().rev().find(|candidate| candidate.is_fast) {
        Some(fast) => {
            format!("{} is the largest that is fast enough, but then {}", fast.quorum, fast.staleness(slo))
        }
        None => format!("None is fast enough: even with {}, {}", smallest.quorum, smallest.latency(slo)),
    };
    let fresh = match candidates.iter().find(|candidate| candidate.is_fresh) {
        Some(fresh) => {
            format!("{} is the smallest that is fresh enough, but then {}", fresh.quorum, fresh.latency(slo))
        }
        None => format!("None is fresh enough: even with {}, {}", largest.quorum, largest.staleness(slo)),
    };
    format!("No quorum is within both limits. {fast}. {fresh}.")
}

#[cfg(test)]
mod tests {
    use super::super::simulation::{SimulatedLoad, on_disk, rows};
    use super::*;

    /// With the simulated rows, p99 goes from 0.85 ms (quorum 1) to 1.35 ms (5), and stale reads from 74 % to none.
    fn answer(max_stale: f64, p99_ms: f64, write_quorum: usize, below: bool) -> Recommendation {
        let slo = Slo { max_stale, t_ms: 0.0, r: 1, p99_ms };
        recommend(&rows(&SimulatedLoad::new(8), 4000, 1), None, &slo, write_quorum, below)
    }

    #[test]
    fn the_smallest_quorum_within_both_limits_wins() {
        let answer = answer(0.4, 1.25, 1, false);
        assert_eq!(answer.quorum, Some(3), "{}", answer.why);
        let meets: Vec<_> = answer.candidates.iter().map(|one| (one.is_fast, one.is_fresh)).collect();
        assert_eq!(meets, [(true, false), (true, false), (true, true), (true, true), (false, true)]);
        assert!(
            answer.why.starts_with("3 is the smallest quorum within both limits: 99 % of writes take"),
            "{}",
            answer.why
        );
    }

    #[test]
    fn the_latency_limit_holds_for_writes_that_wait_for_disks() {
        let rows = on_disk(&rows(&SimulatedLoad::new(8), 4000, 1), 7_000);
        for (p99_ms, quorum) in [(1.25, None), (8.0, Some(3))] {
            let slo = Slo { max_stale: 0.4, t_ms: 0.0, r: 1, p99_ms };
            let choice = recommend(&rows, Some(Durability::Disk), &slo, 1, false);
            assert_eq!(choice.quorum, quorum, "{}", choice.why);
            assert!(choice.why.contains("at most 7 ms"), "{}", choice.why);
            assert!(choice.why.contains("measured for durability=disk"), "{}", choice.why);
        }
    }

    #[test]
    fn quorums_below_the_promise_need_permission() {
        assert_eq!(answer(0.8, 2.0, 3, false).quorum, Some(3));
        assert_eq!(answer(0.8, 2.0, 3, true).quorum, Some(1));
    }

    #[test]
    fn the_reason_names_quorums_below_the_promise() {
        for (max_stale, p99_ms, quorum, said) in [
            (0.8, 2.0, Some(3), "1 is within them too, but it keeps fewer copies"),
            (0.8, 1.0, None, "No quorum from 3 up is within both limits. 1 is: 99 % of writes take"),
            (0.2, 1.0, None, "1 is the largest that is fast enough, but then 73"),
            (0.4, 1.25, Some(3), "3 is the smallest quorum within both limits"),
        ] {
            let answer = answer(max_stale, p99_ms, 3, false);
            assert_eq!((answer.quorum, answer.candidates[0].quorum), (quorum, 3));
            assert!(answer.why.contains(said) && !answer.why.contains("None is fast"), "{}", answer.why);
        }
    }

    #[test]
    fn the_reason_names_both_obstacles() {
        let between = answer(0.2, 1.0, 1, false);
        assert_eq!(between.quorum, None);
        assert!(between.why.contains("1 is the largest that is fast enough, but then 73"), "{}", between.why);
        assert!(
            between.why.contains("4 is the smallest that is fresh enough, but then 99 % of writes take"),
            "{}",
            between.why
        );
        let slow = answer(0.2, 0.1, 2, false);
        assert!(slow.why.contains("None is fast enough: even with 1, "), "{}", slow.why);
        assert_eq!(answer(0.2, 1.0, 9, false).candidates, []);
    }

    #[test]
    fn raft_is_advised_no_quorum_below_its_majority() {
        let in_raft = |row: &Arc<Row>| {
            Arc::new(Row { mode: Mode::Raft, commit_us: row.kth_ack_us(3), ..Row::clone(row) })
        };
        let rows: Vec<_> = rows(&SimulatedLoad::new(8), 4000, 1).iter().map(in_raft).collect();
        let ask = |p99_ms| recommend(&rows, None, &Slo { max_stale: 1.0, t_ms: 0.0, r: 1, p99_ms }, 4, true);
        assert_eq!((ask(9.0).quorum, ask(9.0).candidates[0].quorum), (Some(3), 3));
        assert!(ask(0.1).why.contains("None is fast enough: even with 3, "), "{}", ask(0.1).why);
    }

    #[test]
    fn too_few_rows_recommend_nothing() {
        let slo = Slo { max_stale: 1.0, t_ms: 0.0, r: 1, p99_ms: 9.0 };
        let answer = recommend(&rows(&SimulatedLoad::new(1), 50, 1), None, &slo, 1, false);
        assert_eq!((answer.quorum, answer.candidates), (None, Vec::new()));
        assert_eq!(answer.why, "50 writes have been recorded, and 200 are needed.");
    }
}
