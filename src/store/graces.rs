//! The grace periods in which no lease ends, because an outage has kept its client from renewing it. PURE: the time is an argument.
//!
//! Every raft member keeps its own, and saves them. A quorum-mode leader has no memory across a restart, so it sends them with its heartbeats, and the
//! next one gets them back from the followers. As with [`Ages`](super::Ages), time in transit is not counted, so none ends early.
//!
//! An outage of unknown length gives every lease its whole TTL. That is the rule too when keep-alives may have been lost, and then safety
//! rests on it: a holder counts from a keep-alive that the cluster no longer knows. So this period must outlast further restarts.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// What a node knows of outages. The default knows nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Graces {
    /// When a leader last accepted writes, if that is known.
    pub saw_leader_at: Option<Instant>,
    /// The start of each period, and its length.
    periods: Vec<(Instant, Duration)>,
}

/// Graces for another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GraceReport {
    outage_ms: u64,
    /// The age of each period, and its length.
    periods_ms: Vec<(u64, u64)>,
}

impl Graces {
    /// Of a node that counts an outage from this time.
    pub(crate) fn since(at: Instant) -> Graces {
        Graces { saw_leader_at: Some(at), periods: Vec::new() }
    }

    /// From a report that was made no later than `now`.
    pub(crate) fn of(report: &GraceReport, now: Instant) -> Graces {
        let before = |ms| now.checked_sub(Duration::from_millis(ms));
        let period =
            |&(age, length): &(u64, u64)| (before(age).unwrap_or(now), Duration::from_millis(length));
        Graces {
            saw_leader_at: before(report.outage_ms),
            periods: report.periods_ms.iter().map(period).collect(),
        }
    }

    /// What is known at `now`, if anything.
    pub(crate) fn report(&self, now: Instant) -> Option<GraceReport> {
        let age = |at| now.saturating_duration_since(at).as_millis() as u64;
        let periods_ms = self.periods.iter().map(|(since, length)| (age(*since), length.as_millis() as u64));
        Some(GraceReport { outage_ms: age(self.saw_leader_at?), periods_ms: periods_ms.collect() })
    }

    /// Takes up the periods of a report that was made no later than `now`.
    pub(crate) fn resume(&mut self, report: &GraceReport, now: Instant) {
        self.periods.extend(Graces::of(report, now).periods);
    }

    /// Lets no lease end for this time, or for its TTL if that is shorter.
    pub(crate) fn spare_leases(&mut self, now: Instant, time: Duration) {
        // One that ends no later than the new one spares no lease for longer.
        self.periods.retain(|(since, earlier)| *since + *earlier > now + time);
        self.periods.push((now, time));
    }

    /// The end of the last period, if each lasts from `least` to `most`.
    pub(super) fn end(&self, least: Duration, most: Duration) -> Option<Instant> {
        self.periods.iter().map(|&(since, time)| since + time.clamp(least, most)).max()
    }
}
