//! Times how long the followers' disks take for a write. PURE: the time is an argument.
//!
//! `disk` writes are timed as they come. Without them, a few `memory` writes are *trials*: the followers fsync them at once, and no client
//! waits for that. Trials come in short runs, because the first one also flushes all that the followers have collected.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::micros;
use crate::store::Version;

/// Writes that are kept, at most.
const TIMED_MAX: usize = 1_024;
/// Writes that are kept however old they are.
const TIMED_MIN: usize = 64;
/// Further ones are dropped at this age, since the load may have changed.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Trials in a run. Each costs every follower a request and an early fsync.
const RUN_TRIALS: usize = 5;
/// The least time between two runs.
const RUN_INTERVAL: Duration = Duration::from_millis(500);

/// A write whose fsync is timed at every follower.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimedWrite {
    /// It is a `memory` write.
    pub is_trial: bool,
    /// The followers with a disk that were up. One that returns later shows the length of its outage, not of an fsync.
    pub disks: usize,
    /// Of a trial: the times until the first, second, … follower held all that a `disk` write would wait for.
    pub held_us: Vec<u64>,
    /// The times until the first, second, … follower had it on disk.
    pub synced_us: Vec<u64>,
}

/// The newest timed writes. A `Goal` is what a follower must have to count for one of them.
pub(crate) struct FsyncTimer<Goal> {
    /// In the order of their versions.
    timed: VecDeque<Timed<Goal>>,
}

struct Timed<Goal> {
    version: Version,
    goal: Goal,
    stored_at: Instant,
    write: TimedWrite,
}

impl<Goal: Copy> FsyncTimer<Goal> {
    /// Nothing is timed yet.
    pub(crate) fn new() -> FsyncTimer<Goal> {
        FsyncTimer { timed: VecDeque::new() }
    }

    /// Times a write that goes to this many disks, unless it is a trial that is not due. Returns true if it does.
    pub(crate) fn begin(
        &mut self,
        version: Version,
        goal: Goal,
        is_trial: bool,
        disks: usize,
        now: Instant,
    ) -> bool {
        let recent =
            |nth: usize| self.timed.iter().nth_back(nth).filter(|timed| now < timed.stored_at + RUN_INTERVAL);
        let is_syncing = || recent(0).is_some_and(|last| last.write.synced_us.len() < last.write.disks);
        if disks == 0 || is_trial && (recent(RUN_TRIALS - 1).is_some() || is_syncing()) {
            return false;
        }

        while self.timed.len() >= TIMED_MAX
            || self.timed.len() >= TIMED_MIN && self.timed[0].stored_at + AGE_MAX < now
        {
            self.timed.pop_front();
        }
        let write = TimedWrite { is_trial, disks, ..TimedWrite::default() };
        self.timed.push_back(Timed { version, goal, stored_at: now, write });
        true
    }

    /// Records how many followers with a disk hold the trial in flight. It is called for every acknowledgement.
    pub(crate) fn held(&mut self, count: impl FnOnce(Goal) -> usize, now: Instant) {
        if let Some(Timed { goal, stored_at, write, .. }) = self.timed.back_mut()
            && write.is_trial
            && write.held_us.len() < write.disks
        {
            write.held_us.resize(count(*goal).max(write.held_us.len()), micros(now - *stored_at));
        }
    }

    /// Records how many followers have synced each write. Nothing has changed for the versions up to `above`.
    pub(crate) fn synced(&mut self, above: Version, count: impl Fn(Goal) -> usize, now: Instant) {
        let first = self.timed.partition_point(|timed| timed.version <= above);
        for Timed { goal, stored_at, write, .. } in self.timed.range_mut(first..) {
            let ranks = count(*goal).clamp(write.synced_us.len(), write.disks);
            write.synced_us.resize(ranks, micros(now - *stored_at));
        }
    }

    /// The writes, oldest first, as far as this many disks go.
    pub(crate) fn writes(&self, disks: usize) -> Vec<TimedWrite> {
        let mut writes = Vec::from_iter(self.timed.iter().map(|timed| timed.write.clone()));
        writes.iter_mut().for_each(|write| write.synced_us.truncate(disks));
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Counts the followers that have a version, from the newest of each.
    fn among<const N: usize>(newest: [Version; N]) -> impl Fn(Version) -> usize {
        move |version| newest.iter().filter(|newest| **newest >= version).count()
    }

    #[test]
    fn a_write_above_a_gap_is_timed_by_itself() {
        let (mut timer, start) = (FsyncTimer::new(), Instant::now());
        assert!(timer.begin(1, 1, false, 1, start) && timer.begin(2, 2, false, 1, start));
        timer.synced(0, |version| usize::from(version == 2), start + MS);
        timer.synced(0, among([2]), start + 9 * MS);
        assert_eq!(Vec::from_iter(timer.writes(1).iter().map(|write| write.synced_us[0])), [9_000, 1_000]);
    }

    #[test]
    fn each_quorum_gets_the_time_of_its_last_follower() {
        let (mut timer, start) = (FsyncTimer::new(), Instant::now());
        assert!(timer.begin(1, 1, true, 3, start));
        timer.held(among([1, 1, 0]), start + MS);
        assert!(timer.begin(2, 2, false, 3, start + MS));
        timer.synced(0, among([1, 0, 0]), start + 2 * MS);
        timer.synced(0, among([1, 2, 0]), start + 7 * MS);
        let trial =
            TimedWrite { is_trial: true, disks: 3, held_us: vec![1_000; 2], synced_us: vec![2_000, 7_000] };
        assert_eq!(
            timer.writes(3),
            [trial, TimedWrite { disks: 3, synced_us: vec![6_000], ..TimedWrite::default() }]
        );
        assert_eq!(timer.writes(1)[0].synced_us, [2_000]);
    }

    #[test]
    fn an_outage_is_no_fsync() {
        let (mut timer, start) = (FsyncTimer::new(), Instant::now());
        assert!(timer.begin(1, 1, false, 1, start));
        timer.synced(0, among([1, 0]), start + MS);
        timer.synced(0, among([1, 1]), start + 9_000 * MS);
        assert_eq!(timer.writes(2)[0].synced_us, [1_000]);
    }

    #[test]
    fn trials_follow_one_another_in_runs() {
        let (mut timer, start) = (FsyncTimer::new(), Instant::now());
        // A write each millisecond, and an fsync takes two.
        let trials = Vec::from_iter((2..1_000_u32).filter(|nth| {
            timer.synced(0, among([Version::from(nth - 2)]), start + *nth * MS);
            timer.begin(Version::from(*nth), Version::from(*nth), true, 1, start + *nth * MS)
        }));
        assert_eq!(trials, [2, 4, 6, 8, 10, 502, 504, 506, 508, 510]);
    }
}
