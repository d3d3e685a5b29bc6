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
    /// Of a trial: the times until the first, second, … follower held it and all before it.
    pub held_us: Vec<u64>,
    /// The times until the first, second, … follower had it on disk.
    pub synced_us: Vec<u64>,
}

/// The newest timed writes.
#[derive(Default)]
pub(crate) struct FsyncTimer {
    /// In the order of their versions, with the time at which each was stored.
    timed: VecDeque<(Version, Instant, TimedWrite)>,
}

impl FsyncTimer {
    /// Times a write that goes to this many disks, unless it is a trial that is not due. Returns true if it does.
    pub(crate) fn begin(&mut self, version: Version, is_trial: bool, disks: usize, now: Instant) -> bool {
        let recent =
            |nth: usize| self.timed.iter().nth_back(nth).filter(|(_, at, _)| now < *at + RUN_INTERVAL);
        let is_syncing = || recent(0).is_some_and(|(.., last)| last.synced_us.len() < last.disks);
        if disks == 0 || is_trial && (recent(RUN_TRIALS - 1).is_some() || is_syncing()) {
            return false;
        }
        while self.timed.len() >= TIMED_MAX
            || self.timed.len() >= TIMED_MIN && self.timed[0].1 + AGE_MAX < now
        {
            self.timed.pop_front();
        }
        self.timed.push_back((version, now, TimedWrite { is_trial, disks, ..TimedWrite::default() }));
        true
    }

    /// Records up to which version each follower with a disk holds everything. It is called for every acknowledgement.
    pub(crate) fn held(&mut self, through: impl Iterator<Item = Version>, now: Instant) {
        if let Some((version, at, write)) = self.timed.back_mut()
            && write.is_trial
            && write.held_us.len() < write.disks
        {
            let ranks = through.filter(|through| through >= version).count().max(write.held_us.len());
            write.held_us.resize(ranks, micros(now - *at));
        }
    }

    /// Records up to which version each follower has everything on disk.
    pub(crate) fn synced(&mut self, mut through: Vec<Version>, now: Instant) {
        through.sort_unstable();
        for (rank, through) in through.into_iter().rev().enumerate() {
            let end = self.timed.partition_point(|(version, ..)| *version <= through);
            let newest_first = self.timed.range_mut(..end).rev();
            for (_, at, write) in
                newest_first.take_while(|(.., write)| write.synced_us.len() == rank && rank < write.disks)
            {
                write.synced_us.push(micros(now - *at));
            }
        }
    }

    /// The writes, oldest first, as far as this many disks go.
    pub(crate) fn writes(&self, disks: usize) -> Vec<TimedWrite> {
        let mut writes = Vec::from_iter(self.timed.iter().map(|(.., write)| write.clone()));
        writes.iter_mut().for_each(|write| write.synced_us.truncate(disks));
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn each_quorum_gets_the_time_of_its_last_follower() {
        let (mut timer, start) = (FsyncTimer::default(), Instant::now());
        assert!(timer.begin(1, true, 3, start));
        timer.held([1, 1, 0].into_iter(), start + MS);
        assert!(timer.begin(2, false, 3, start + MS));
        timer.synced(vec![1, 0, 0], start + 2 * MS);
        timer.synced(vec![1, 2, 0], start + 7 * MS);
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
        let (mut timer, start) = (FsyncTimer::default(), Instant::now());
        assert!(timer.begin(1, false, 1, start));
        timer.synced(vec![1, 0], start + MS);
        timer.synced(vec![1, 1], start + 9_000 * MS);
        assert_eq!(timer.writes(2)[0].synced_us, [1_000]);
    }

    #[test]
    fn trials_follow_one_another_in_runs() {
        let (mut timer, start) = (FsyncTimer::default(), Instant::now());
        // A write each millisecond, and an fsync takes two.
        let trials = Vec::from_iter((2..1_000_u32).filter(|nth| {
            timer.synced(vec![Version::from(nth - 2)], start + *nth * MS);
            timer.begin(Version::from(*nth), true, 1, start + *nth * MS)
        }));
        assert_eq!(trials, [2, 4, 6, 8, 10, 502, 504, 506, 508, 510]);
    }
}
