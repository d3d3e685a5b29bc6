//! The syncs that the leader wants from its followers, and the requests that wait for them. PURE.

use std::collections::BTreeMap;

use super::version_set::VersionSet;
use crate::store::Version;

/// What a follower must have on disk to count for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncGoal {
    /// This version, even above a gap. A follower stores a transaction atomically, so its last version will do.
    pub version: Version,
    /// Every version up to this one, which is not above `version`.
    pub through: Version,
}

impl SyncGoal {
    /// Every version up to this one.
    pub(crate) fn prefix(through: Version) -> SyncGoal {
        SyncGoal { version: through, through }
    }

    /// Returns true if a follower with these versions counts.
    pub(crate) fn is_within(self, versions: &VersionSet) -> bool {
        versions.through() >= self.through && versions.contains(self.version)
    }
}

/// Identifies a request that waits.
pub(crate) type Ticket = (Version, u64);

/// The leader's demands on its followers' disks.
pub(crate) struct Syncs<Waiter> {
    wanted: Version,
    waiting: BTreeMap<Ticket, Waiting<Waiter>>,
    tickets: u64,
}

struct Waiting<Waiter> {
    goal: SyncGoal,
    quorum: usize,
    waiter: Waiter,
}

impl<Waiter> Syncs<Waiter> {
    /// Nothing is wanted.
    pub(crate) fn new() -> Syncs<Waiter> {
        Syncs { wanted: 0, waiting: BTreeMap::new(), tickets: 0 }
    }

    /// Asks for a sync of everything up to `version`. Returns false if that of a later one covers it.
    pub(crate) fn want(&mut self, version: Version) -> bool {
        let is_new = version > self.wanted;
        self.wanted = self.wanted.max(version);
        is_new
    }

    /// Returns true if a follower that has synced these versions is to be asked for more. That goes on until
    /// its gaps are closed too, because watches and `MAX_TAIL` wait for those.
    pub(crate) fn wants_more_than(&self, synced: &VersionSet) -> bool {
        synced.through() < self.wanted
    }

    /// Keeps `waiter` until `quorum` followers have reached `goal`.
    pub(crate) fn wait(&mut self, goal: SyncGoal, quorum: usize, waiter: Waiter) -> Ticket {
        self.tickets += 1;
        let ticket = (goal.version, self.tickets);
        self.waiting.insert(ticket, Waiting { goal, quorum, waiter });
        ticket
    }

    /// Ends a wait.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.waiting.remove(&ticket);
    }

    /// Passes the waiters whose quorum is reached to `release`, with the number of followers, which `count`
    /// gives. Nothing has changed for the versions up to `above`.
    pub(crate) fn release(
        &mut self,
        above: Version,
        count: impl Fn(SyncGoal) -> usize,
        mut release: impl FnMut(Waiter, usize),
    ) {
        let is_reached = |_: &Ticket, waiting: &mut Waiting<Waiter>| count(waiting.goal) >= waiting.quorum;
        for (_, Waiting { goal, waiter, .. }) in self.waiting.extract_if((above, u64::MAX).., is_reached) {
            release(waiter, count(goal));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released(syncs: &mut Syncs<char>, synced: &[VersionSet]) -> Vec<(char, usize)> {
        let count = |goal: SyncGoal| synced.iter().filter(|synced| goal.is_within(synced)).count();
        let mut all = Vec::new();
        syncs.release(0, count, |name, acks| all.push((name, acks)));
        all
    }

    /// Shows Q21.
    #[test]
    fn a_waiter_is_released_once_its_own_quorum_has_synced_its_version() {
        let mut syncs = Syncs::new();
        for (version, quorum, name) in [(5, 1, 'a'), (5, 3, 'b'), (7, 2, 'c')] {
            syncs.wait(SyncGoal::prefix(version), quorum, name);
        }
        let gone = syncs.wait(SyncGoal::prefix(6), 1, 'd');
        syncs.cancel(gone);

        let mut released = |synced: [Version; 3]| released(&mut syncs, &synced.map(VersionSet::through_only));
        assert_eq!(released([4, 4, 4]), []);
        assert_eq!(released([9, 6, 4]), [('a', 2)]);
        assert_eq!(released([9, 7, 5]), [('b', 3), ('c', 2)]);
    }

    /// Shows Q21.
    #[test]
    fn a_version_above_a_gap_counts_if_the_gap_is_above_what_it_must_save() {
        let mut syncs = Syncs::new();
        syncs.wait(SyncGoal { version: 7, through: 3 }, 1, 'a');
        syncs.wait(SyncGoal { version: 8, through: 5 }, 1, 'b');
        syncs.wait(SyncGoal { version: 9, through: 0 }, 1, 'c');
        assert_eq!(released(&mut syncs, &[VersionSet::new(4, &[(7, 8)])]), [('a', 1)]);
        assert_eq!(released(&mut syncs, &[VersionSet::new(5, &[(7, 8)])]), [('b', 1)]);
    }

    #[test]
    fn a_follower_is_asked_until_it_has_no_gap_below_the_newest_demand() {
        let mut syncs = Syncs::<()>::new();
        assert_eq!([3, 8, 5].map(|version| syncs.want(version)), [true, true, false]);
        assert!(syncs.wants_more_than(&VersionSet::new(3, &[(5, 8)])));
        assert!(!syncs.wants_more_than(&VersionSet::through_only(8)));
    }
}
