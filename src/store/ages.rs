//! How long ago versions were written, at least. PURE: the time is an argument.
//!
//! A node that restarts or receives a snapshot does not know when its keys were written. If it counted their TTLs from then, they might
//! never expire. Wall clocks would tell, but one that is ahead would expire keys early. So nodes pass on *ages*, measured on monotonic
//! clocks. Versions are assigned in the order of time, so one mark covers many keys: "every version up to 812 is at least 40 s old".
//!
//! Such a statement stays true, on any node of the same history. Time in transit or on disk is not counted, which makes keys late and
//! never early. Of two statements the higher age holds.
//!
//! No monotonic clock runs while the whole cluster is down. So a leader that starts takes that time from the wall
//! clocks of the nodes that have started too ([`Ages::after_outage`]).
//!
//! Ages also tell whether the idempotency records that were forgotten are all older than a retry, and whether a key that
//! was deleted would have expired by now.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Version;

/// Writes within this time share a mark.
const RESOLUTION: Duration = Duration::from_millis(250);
/// Marks that are kept. Beyond that, old ones are merged: after 30 days of continuous writes, an age is up to 0.8 % too low.
const MARKS_MAX: usize = 4_096;

/// Every version up to `through` was written by `at`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    through: Version,
    at: Instant,
}

/// The marks of one history. Both their versions and their times ascend.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ages {
    marks: Vec<Mark>,
    /// Until then a write moves the last mark instead of adding one.
    open_until: Option<Instant>,
}

/// Ages for another node, or for the disk: `[[version, milliseconds], …]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgeReport(Vec<(Version, u64)>);

impl AgeReport {
    /// Returns true if it knows no age.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What a node that has started, and has not caught up yet, knows of the time before. All times are those of its
/// wall clock, in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Downtime {
    /// The ages that it saved last.
    pub ages: AgeReport,
    /// When it saved them.
    pub saved_at: Option<u64>,
    /// A time by which it had stored all of its data. That covers the writes after the last save.
    pub stored_by: Option<u64>,
    pub now: u64,
}

impl Downtime {
    /// How long this node was down, at least and by its own clock.
    pub(crate) fn duration(&self) -> Option<Duration> {
        self.saved_at.or(self.stored_by).map(|then| Duration::from_millis(self.now.saturating_sub(then)))
    }
}

impl Ages {
    /// The ages of the versions up to `through`, from the downtimes of a quorum's nodes.
    ///
    /// A wrong clock must not expire keys if another node knows better. So one that kept running (`None`), and has
    /// counted the time itself, cancels them all. Otherwise the outage lasts from the latest save to the earliest
    /// of the clocks. Thus even a node that was down for long checks the others' present time, though not their past.
    pub(crate) fn after_outage(downtimes: &[Option<Downtime>], through: Version, now: Instant) -> Ages {
        let mut ages = Ages::default();
        if downtimes.contains(&None) {
            return ages;
        }

        let downtimes = downtimes.iter().flatten();
        let earliest_clock = downtimes.clone().map(|downtime| downtime.now).min().unwrap_or_default();
        let instant_of =
            |then: u64| now.checked_sub(Duration::from_millis(earliest_clock.saturating_sub(then)));

        let saved_at = downtimes.clone().filter_map(|downtime| downtime.saved_at).max();
        if let Some(saved_by) = saved_at.and_then(instant_of) {
            for downtime in downtimes.clone().filter(|downtime| downtime.saved_at.is_some()) {
                ages.merge(&Ages::of(&downtime.ages, saved_by), through, now);
            }
        }

        // Any node may hold the newest version, so each must know when it got its last one. A later save counts
        // instead, because a clock may have been set forward in between.
        let stored_by: Option<Vec<u64>> = downtimes.map(|downtime| downtime.stored_by).collect();
        if let Some(at) =
            stored_by.and_then(|times| times.into_iter().chain(saved_at).max()).and_then(instant_of)
        {
            ages.merge(&Ages { marks: vec![Mark { through, at }], open_until: None }, through, now);
        }
        ages
    }

    /// From a report that was made no later than `now`.
    pub(crate) fn of(report: &AgeReport, now: Instant) -> Ages {
        let mark = |&(through, ms): &(Version, u64)| {
            Some(Mark { through, at: now.checked_sub(Duration::from_millis(ms))? })
        };
        let mut ages = Ages::default();
        ages.merge(
            &Ages { marks: report.0.iter().filter_map(mark).collect(), open_until: None },
            Version::MAX,
            now,
        );
        ages
    }

    /// The ages at `now`.
    pub(crate) fn report(&self, now: Instant) -> AgeReport {
        let age = |mark: &Mark| (mark.through, now.saturating_duration_since(mark.at).as_millis() as u64);
        AgeReport(self.marks.iter().map(age).collect())
    }

    /// Records that `version` was written by `now`.
    pub(super) fn note(&mut self, version: Version, now: Instant) {
        match self.marks.last_mut() {
            Some(last) if last.through >= version => {}
            Some(last) if self.open_until > Some(now) => {
                *last = Mark { through: version, at: now.max(last.at) };
            }
            _ => {
                self.marks.push(Mark { through: version, at: now });
                self.open_until = Some(now + RESOLUTION);
                self.thin_out(now);
            }
        }
    }

    /// A time by which the version had been written, if one is known.
    pub(crate) fn written_by(&self, version: Version) -> Option<Instant> {
        self.marks.get(self.marks.partition_point(|mark| mark.through < version)).map(|mark| mark.at)
    }

    /// The highest version that is known to have been written by `moment`.
    pub(crate) fn version_at(&self, moment: Instant) -> Version {
        self.marks[..self.marks.partition_point(|mark| mark.at <= moment)]
            .last()
            .map_or(0, |mark| mark.through)
    }

    /// Returns true if `other` makes some version older by more than the marks of two nodes differ anyway.
    pub(super) fn is_behind(&self, other: &Ages, now: Instant) -> bool {
        // A mark covers the versions before it too, and the last of ours may be one of these.
        let firsts = std::iter::once(1).chain(other.marks.iter().map(|mark| mark.through.saturating_add(1)));
        firsts.zip(&other.marks).any(|(first, mark)| {
            let tolerance = (RESOLUTION * 2).max(now.saturating_duration_since(mark.at) / 64);
            let known = self
                .written_by(mark.through)
                .or_else(|| self.marks.last().filter(|last| last.through >= first).map(|last| last.at));
            known.is_some_and(|known| known > mark.at + tolerance)
        })
    }

    /// Adds what `other` knows of the versions up to `through`.
    pub(crate) fn merge(&mut self, other: &Ages, through: Version, now: Instant) {
        self.marks
            .extend(other.marks.iter().map(|mark| Mark { through: mark.through.min(through), ..*mark }));
        self.marks.sort_unstable_by(|one, other| one.at.cmp(&other.at).then(other.through.cmp(&one.through)));
        // A mark that is later, and covers no more, says nothing.
        self.marks.dedup_by(|later, earlier| later.through <= earlier.through);
        self.open_until = None;
        self.thin_out(now);
    }

    /// Drops the marks that matter least in relation to their age. Their versions fall under the next one, and so seem younger.
    fn thin_out(&mut self, now: Instant) {
        if self.marks.len() <= MARKS_MAX {
            return;
        }
        for share in (0..=10).rev().map(|exponent| 1_u32 << exponent) {
            let mut kept: Vec<Mark> = Vec::new();
            for &mark in &self.marks {
                // The whole span counts, so that errors do not add up when marks are thinned out again.
                if let [.., before, _] = kept[..]
                    && mark.at - before.at <= now.saturating_duration_since(mark.at) / share
                {
                    kept.pop();
                }
                kept.push(mark);
            }
            self.marks = kept;
            if self.marks.len() <= MARKS_MAX * 7 / 8 {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Shows G15.
        #[test]
        fn no_version_seems_older_than_it_is(
            writes in proptest::collection::vec((0u64..900, any::<bool>(), 0u64..2_000), 1..80),
        ) {
            let (mut now, mut written) = (Instant::now(), Vec::new());
            let (mut leader, mut other) = (Ages::default(), Ages::default());
            for (version, (pause_ms, restarts, transit_ms)) in (1..).zip(writes) {
                now += Duration::from_millis(pause_ms);
                written.push(now);
                leader.note(version, now);
                other.note(version, now);
                if restarts {
                    let report = leader.report(now);
                    now += Duration::from_millis(transit_ms);
                    other = Ages::default();
                    other.note(version, now);
                    other.merge(&Ages::of(&report, now), version, now);
                    let slack = RESOLUTION + Duration::from_millis(transit_ms + 1);
                    prop_assert!(other.written_by(1) <= Some(written[0] + slack));
                }
                for (version, at) in (1..).zip(&written) {
                    prop_assert!(leader.written_by(version) >= Some(*at) && other.written_by(version) >= Some(*at));
                }
            }
        }
    }

    #[test]
    fn an_outage_lasts_from_the_latest_sign_of_life_to_the_earliest_clock() {
        let now = Instant::now() + Duration::from_hours(2);
        let node = |saved_at, stored_by, now| {
            Some(Downtime { ages: AgeReport(vec![(3, 1_000)]), saved_at, stored_by, now })
        };
        // Of a version that the saved ages cover, and of a later one.
        let seconds = |downtimes: &[_]| {
            let ages = Ages::after_outage(downtimes, 7, now);
            [3, 7].map(|version| ages.written_by(version).map(|at| (now - at).as_secs()))
        };

        let recent = node(Some(39_000), Some(40_000), 60_000);
        assert_eq!(seconds(&[recent.clone(), node(None, Some(0), 60_000)]), [Some(22), Some(20)]);
        assert_eq!(seconds(&[recent.clone(), node(None, None, 60_000)]), [Some(22), None]);
        assert_eq!(seconds(&[recent, None]), [None, None]);

        let (jumped, stale) = (node(Some(39_000), Some(40_000), 3_660_000), node(Some(9), Some(9), 60_000));
        assert_eq!(seconds(&[jumped, stale]), [Some(22), Some(20)]);
        assert_eq!(seconds(&[node(Some(50_000), Some(9), 60_000)]), [Some(11), Some(10)], "set forward");
        assert_eq!(seconds(&[node(Some(50_000), Some(9), 0)]), [Some(1), Some(0)], "set back");
    }

    #[test]
    fn a_month_of_writes_fits_and_stays_precise() {
        let (start, mut ages) = (Instant::now(), Ages::default());
        let (last, at) = (30 * 86_400, |second| start + Duration::from_secs(second));
        (1..=last).for_each(|second| ages.note(second, at(second)));
        assert!(ages.marks.len() <= MARKS_MAX);
        for second in (1..=last).step_by(997) {
            let error = ages.written_by(second).unwrap().checked_duration_since(at(second)).unwrap();
            assert!(error <= (at(last) - at(second)) / 125, "{error:?} at {second}");
        }
    }

    #[test]
    fn only_real_news_count_and_only_of_versions_that_are_here() {
        let (start, mut old, mut restarted) = (Instant::now(), Ages::default(), Ages::default());
        let now = start + Duration::from_secs(9);
        old.note(7, start);
        restarted.note(5, now);
        assert!(restarted.is_behind(&old, now) && !old.is_behind(&restarted, now));
        restarted.merge(&old, 5, now);
        assert_eq!((restarted.written_by(5), restarted.written_by(6)), (Some(start), None));
        assert!(!restarted.is_behind(&old, now));
    }
}
