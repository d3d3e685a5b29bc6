//! The syncs that the leader wants from its followers, and the requests that wait for them. PURE.

use std::collections::{BTreeMap, VecDeque};

use crate::store::Version;

/// Versions that are remembered as wanted. A follower that lags by more is asked for the oldest of them.
const WANTED_MAX: usize = 4_096;

/// Names a request that waits.
pub(crate) type Ticket = (Version, u64);

/// The leader's demands on its followers' disks.
pub(crate) struct Syncs<Waiter> {
    /// Ascending.
    wanted: VecDeque<Version>,
    /// With the number of followers that each waits for.
    waiting: BTreeMap<Ticket, (usize, Waiter)>,
    tickets: u64,
}

impl<Waiter> Syncs<Waiter> {
    /// Nothing is wanted.
    pub(crate) fn new() -> Syncs<Waiter> {
        Syncs { wanted: VecDeque::new(), waiting: BTreeMap::new(), tickets: 0 }
    }

    /// Asks for a sync of everything up to `version`. Returns false if that of a later one covers it.
    pub(crate) fn want(&mut self, version: Version) -> bool {
        if self.wanted.back() >= Some(&version) {
            return false;
        }
        if self.wanted.len() == WANTED_MAX {
            self.wanted.pop_front();
        }
        self.wanted.push_back(version);
        true
    }

    /// What to ask of a follower that has synced up to `synced`: the oldest demand, so that no write waits for the delay of a later one.
    pub(crate) fn next_wanted(&self, synced: Version) -> Option<Version> {
        self.wanted.get(self.wanted.partition_point(|wanted| *wanted <= synced)).copied()
    }

    /// Keeps `waiter` until `quorum` followers have synced `version`.
    pub(crate) fn wait(&mut self, version: Version, quorum: usize, waiter: Waiter) -> Ticket {
        self.tickets += 1;
        self.waiting.insert((version, self.tickets), (quorum, waiter));
        (version, self.tickets)
    }

    /// Ends a wait.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        self.waiting.remove(&ticket);
    }

    /// Passes the waiters whose quorum is reached to `release`, with the number of followers. `synced` is what each follower that counts
    /// has synced.
    pub(crate) fn release(&mut self, synced: &[Version], mut release: impl FnMut(Waiter, usize)) {
        let count = |version| synced.iter().filter(|synced| **synced >= version).count();
        let newest = synced.iter().copied().max().unwrap_or(0);
        let is_reached =
            |(version, _): &Ticket, (quorum, _): &mut (usize, Waiter)| count(*version) >= *quorum;
        for ((version, _), (_, waiter)) in self.waiting.extract_if(..=(newest, u64::MAX), is_reached) {
            release(waiter, count(version));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows Q21.
    #[test]
    fn a_waiter_is_released_once_its_own_quorum_has_synced_its_version() {
        let mut syncs = Syncs::new();
        for (version, quorum, name) in [(5, 1, 'a'), (5, 3, 'b'), (7, 2, 'c')] {
            syncs.wait(version, quorum, name);
        }
        let gone = syncs.wait(6, 1, 'd');
        syncs.cancel(gone);
        let mut released = |synced: &[Version]| {
            let mut all = Vec::new();
            syncs.release(synced, |name, acks| all.push((name, acks)));
            all
        };
        assert_eq!(released(&[4, 4, 4]), []);
        assert_eq!(released(&[9, 6, 4]), [('a', 2)]);
        assert_eq!(released(&[9, 7, 5]), [('b', 3), ('c', 2)]);
    }

    #[test]
    fn a_follower_is_asked_for_the_oldest_version_that_it_lacks() {
        let mut syncs = Syncs::<()>::new();
        assert_eq!([3, 8, 5].map(|version| syncs.want(version)), [true, true, false]);
        assert_eq!([0, 3, 8].map(|synced| syncs.next_wanted(synced)), [Some(3), Some(8), None]);
    }
}
