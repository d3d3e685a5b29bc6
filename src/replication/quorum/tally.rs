//! Counts which followers have acknowledged which write, and finds the clients to answer. PURE.
//!
//! A tally is a **set** of followers, not a count: a follower that acknowledges twice counts once, and one that
//! restarts is removed, because it has forgotten what it acknowledged.
//!
//! The slots form a window from the oldest write whose client waits to the newest. A client may wait for longer
//! than the window may grow, if it asked for followers that are slow. Its slot is then kept apart, so that one
//! client does not hold up the writes of all others.

use std::collections::{BTreeMap, VecDeque};

use crate::config::FOLLOWERS_MAX;
use crate::store::Version;

/// A set of followers, by their place in `FOLLOWERS`: `FOLLOWERS_MAX` of them fit into one machine word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FollowerSet(u64);

impl FollowerSet {
    fn insert(&mut self, follower: usize) {
        self.0 |= 1 << follower;
    }
    fn remove(&mut self, follower: usize) {
        self.0 &= !(1 << follower);
    }
    fn len(self) -> usize {
        self.0.count_ones() as usize
    }
}

#[derive(Debug)]
struct Slot<Waiter> {
    acks: FollowerSet,
    quorum: usize,
    /// Taken when the client is answered, one way or the other.
    waiter: Option<Waiter>,
}

/// A write that has reached its quorum.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Reached<Waiter> {
    /// The followers that hold it.
    pub acks: usize,
    /// The client that waits for it.
    pub waiter: Waiter,
}

/// The slots of the newest versions, at most `slots_max`, and of as many older ones whose clients still wait.
#[derive(Debug)]
pub(crate) struct Tally<Waiter> {
    first: Version,
    slots: VecDeque<Slot<Waiter>>,
    older: BTreeMap<Version, Slot<Waiter>>,
    slots_max: usize,
}

impl<Waiter> Tally<Waiter> {
    /// No slots; the first write will be version `next`.
    pub(crate) fn new(next: Version, slots_max: usize) -> Tally<Waiter> {
        Tally { first: next, slots: VecDeque::new(), older: BTreeMap::new(), slots_max }
    }

    /// Returns true if `count` more versions have a place. If not, they must be refused: too many clients wait.
    pub(crate) fn has_room(&self, count: usize) -> bool {
        let pushed_out = (self.slots.len() + count).saturating_sub(self.slots_max);
        let waiting = self.slots.iter().take(pushed_out).filter(|slot| slot.waiter.is_some()).count();
        count <= self.slots_max && self.older.len() + waiting <= self.slots_max
    }

    /// Opens the slot of the next version. Check [`Tally::has_room`] first. Of a group only the last version has a waiter.
    pub(crate) fn open(&mut self, quorum: usize, waiter: Option<Waiter>) {
        assert!((1..=FOLLOWERS_MAX).contains(&quorum), "Q4: a quorum of {quorum} followers");
        while self.slots.pop_front_if(|slot| slot.waiter.is_none()).is_some() {
            self.first += 1;
        }
        if self.slots.len() >= self.slots_max
            && let Some(oldest) = self.slots.pop_front()
        {
            self.older.insert(self.first, oldest);
            self.first += 1;
        }

        self.slots.push_back(Slot { acks: FollowerSet::default(), quorum, waiter });
        let count = self.slots.len().max(self.older.len());
        assert!(count <= self.slots_max, "G2: the tally grows beyond its limit");
    }

    /// The newest versions, all of which have a slot: first and last, inclusive (last < first if there are none).
    pub(crate) fn span(&self) -> (Version, Version) {
        // Versions begin at 1, so this does not underflow without slots.
        (self.first, self.first + self.slots.len() as u64 - 1)
    }

    /// The versions before those whose clients still wait.
    pub(crate) fn older(&self) -> Vec<Version> {
        self.older.keys().copied().collect()
    }

    fn slot(&mut self, version: Version) -> Option<&mut Slot<Waiter>> {
        match version.checked_sub(self.first) {
            Some(nth) => self.slots.get_mut(usize::try_from(nth).ok()?),
            None => self.older.get_mut(&version),
        }
    }

    /// Ends the slot of a version whose client waits no longer, unless it is one of the newest.
    fn close(&mut self, version: Version) {
        if version < self.first {
            self.older.remove(&version);
        }
    }

    /// Records that `follower` holds `version`. Returns its client, if that completes the quorum.
    pub(crate) fn ack(&mut self, follower: usize, version: Version) -> Option<Reached<Waiter>> {
        assert!(follower < FOLLOWERS_MAX, "Q4: there is no follower {follower}");
        let slot = self.slot(version)?;
        slot.acks.insert(follower);
        let acks = slot.acks.len();
        if acks < slot.quorum {
            return None;
        }

        let waiter = slot.waiter.take()?;
        self.close(version);
        Some(Reached { acks, waiter })
    }

    /// Ends the wait of the client of `version`. Returns the number of followers that have acknowledged so far.
    pub(crate) fn expire(&mut self, version: Version) -> usize {
        let Some(slot) = self.slot(version) else { return 0 };
        slot.waiter = None;
        let acks = slot.acks.len();
        self.close(version);
        acks
    }

    /// Removes `follower`, which has lost what it held, from every tally that is not answered.
    pub(crate) fn forget(&mut self, follower: usize) {
        assert!(follower < FOLLOWERS_MAX, "Q4: there is no follower {follower}");
        let slots = self.slots.iter_mut().chain(self.older.values_mut());
        for slot in slots.filter(|slot| slot.waiter.is_some()) {
            slot.acks.remove(follower);
        }
    }

    /// Followers that have acknowledged `version`.
    #[cfg(test)]
    pub(crate) fn acks(&mut self, version: Version) -> usize {
        self.slot(version).map_or(0, |slot| slot.acks.len())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Shows Q4.
    #[test]
    fn the_same_follower_twice_is_one_acknowledgement() {
        let mut tally = Tally::new(1, 10);
        tally.open(2, Some("client"));
        assert_eq!(tally.ack(0, 1), None);
        assert_eq!(tally.ack(0, 1), None);
        assert_eq!(tally.ack(3, 1).unwrap(), Reached { acks: 2, waiter: "client" });
    }

    /// Shows Q4.
    #[test]
    fn a_restarted_follower_is_taken_out_of_unanswered_tallies_only() {
        let mut tally = Tally::new(1, 10);
        tally.open(1, Some('a'));
        tally.open(2, Some('b'));
        tally.ack(0, 1);
        tally.ack(0, 2);
        tally.forget(0);
        assert_eq!((tally.acks(1), tally.acks(2)), (1, 0));
        assert_eq!(tally.ack(1, 2), None, "one live acknowledgement is not two");
        assert_eq!(tally.ack(0, 2).unwrap().waiter, 'b');
    }

    /// One client that waited for a frozen follower kept all others from writing.
    /// Shows G2.
    #[test]
    fn a_client_that_waits_for_long_keeps_its_slot_and_no_other_from_writing() {
        let mut tally = Tally::new(1, 2);
        tally.open(2, Some('a'));
        for version in 2..100 {
            assert!(tally.has_room(1));
            tally.open(1, Some('b'));
            assert!(tally.ack(0, version).is_some());
        }
        assert_eq!((tally.span(), tally.older()), ((99, 99), vec![1]));
        assert_eq!(tally.ack(0, 1), None);
        tally.forget(0);
        assert_eq!(tally.ack(1, 1), None);
        assert_eq!(tally.ack(0, 1).unwrap().waiter, 'a');
        assert_eq!((tally.older(), tally.ack(2, 1)), (vec![], None), "its slot has gone");
    }

    #[test]
    fn too_many_clients_that_wait_leave_no_room() {
        let mut tally = Tally::new(1, 2);
        for _ in 0..4 {
            assert!(tally.has_room(1));
            tally.open(1, Some(()));
        }
        assert!(!tally.has_room(1));
        assert_eq!(tally.expire(1), 0);
        assert!(tally.has_room(1) && !tally.has_room(2) && !tally.has_room(3));
    }

    proptest! {
        /// Acknowledgements in any order, repeated, with restarts between: a client is answered once, exactly when
        /// the set of followers that still hold its write reaches its quorum.
        /// Shows Q4.
        #[test]
        fn answers_exactly_at_the_quorum(
            quorums in proptest::collection::vec(1usize..=5, 1..8),
            events in proptest::collection::vec((0usize..5, 0u64..10, any::<bool>()), 0..120),
        ) {
            // Half of the slots are pushed out while their clients wait.
            let slots = quorums.len().div_ceil(2);
            let mut tally = Tally::new(1, slots);
            for (nth, quorum) in quorums.iter().enumerate() {
                tally.open(*quorum, Some(nth as u64 + 1));
            }
            let mut sets = vec![BTreeSet::new(); quorums.len()];
            let mut answered = vec![false; quorums.len()];
            for (follower, version, restart) in events {
                if restart && version == 0 {
                    tally.forget(follower);
                    for (set, answered) in sets.iter_mut().zip(&answered) {
                        if !answered { set.remove(&follower); }
                    }
                    continue;
                }
                let arrival = tally.ack(follower, version);
                let Some(index) = version.checked_sub(1).map(|v| v as usize).filter(|i| *i < quorums.len()) else {
                    prop_assert_eq!(arrival, None);
                    continue;
                };
                sets[index].insert(follower);
                let due = !answered[index] && sets[index].len() >= quorums[index];
                prop_assert_eq!(arrival, due.then_some(Reached { acks: sets[index].len(), waiter: version }));
                answered[index] |= due;
            }
        }
    }
}
