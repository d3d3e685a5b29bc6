//! The deadlines of the keys that expire on this node. PURE: the time is an argument.
//!
//! A key with a time to live is deleted by its leader, with a delete like any other, so replicas agree without looking at a clock. Every
//! node keeps the deadlines, counted from when it stored the write itself: the next leader needs them. That is never before the
//! leader stored it, so no key expires early. A node that has stored a write late corrects its deadline by the [`Ages`] that it learns.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use tokio::time::Instant;

use super::consul::SESSION_PREFIX;
use super::idempotency::key::{RETRY_FLOOR, floor, forgotten_by};
use super::idempotency::record::RETRY_PREFIX;
use super::lease::LEASE_PREFIX;
use super::reserved::{RecordKind, record_of};
use super::{Ages, Change, DeleteReason, Entry, Graces, Key, Store, Ttl, Version};

/// Requests are remembered up to one part in that many longer than they have to be.
const REQUESTS_SHARE: u32 = 64;

/// The deadlines of all keys that have one.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    by_key: HashMap<Key, Deadline, ahash::RandomState>,
    /// Apart from the other keys, so that a lock is not held longer because many of these are due. Neither has what was taken.
    leases: BTreeMap<(Instant, Version), Key>,
    keys: BTreeMap<(Instant, Version), Key>,
    ages: Ages,
    /// Ages were learnt by which only the other keys were corrected.
    are_leases_uncorrected: bool,
    /// They postpone the deadlines of leases.
    pub graces: Graces,
    /// In the order of their versions. The times of later ones may be earlier, if `IDEMPOTENCY_TTL` has changed: they wait.
    requests: VecDeque<DueRequests>,
    /// The version of the floor, which forgets them.
    floor_version: Version,
}

#[derive(Clone, Copy, Debug)]
struct Deadline {
    at: Instant,
    version: Version,
    ttl: Ttl,
}

/// The position of [`Deadlines::correct`].
#[derive(Clone, Copy)]
pub(crate) struct Correction {
    is_at_leases: bool,
    after: Bound<(Instant, Version)>,
}

/// Requests that are forgotten together.
#[derive(Debug)]
struct DueRequests {
    at: Instant,
    /// The last of them.
    through: Version,
    /// Those that are stored from this moment on belong to the next ones.
    closed_at: Instant,
}

/// A change that time has made necessary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DueChange {
    /// The key.
    pub key: Key,
    /// The change that is due.
    pub change: Change,
    /// Only if the key's version is still this one (0: the key does not exist).
    pub if_version: Version,
}

impl Deadlines {
    /// The deadlines of a store that is complete at `now`, and whose versions have these ages.
    pub(crate) fn of(store: &Store, mut ages: Ages, now: Instant) -> Deadlines {
        let mut deadlines = Deadlines::default();
        ages.note(store.highest_version(), now);
        for (key, version, ttl) in store.expiring() {
            let at = ages.written_by(version).unwrap_or(now) + ttl.duration();
            deadlines.set(key, Deadline { at, version, ttl });
        }
        if let Some((version, ttl)) = store.newest_request() {
            deadlines.note_request(version, ttl, now);
        }
        // A legacy key of that name fails the condition of a due floor, and so is not overwritten.
        let floor = store
            .get(RETRY_FLOOR)
            .filter(|held| !held.change.is_delete() && !store.holds_legacy(RETRY_FLOOR));
        deadlines.floor_version = floor.map_or(0, |floor| floor.version);
        if !deadlines.by_key.is_empty() || !deadlines.requests.is_empty() || deadlines.floor_version > 0 {
            deadlines.ages = ages;
        }
        deadlines
    }

    /// The number of keys that have one, requests not counted.
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Records a change that was stored at `now`, and is the newest of its key. Returns whether it is the next to expire.
    pub(crate) fn note(&mut self, change: &Entry, now: Instant) -> bool {
        if change.key.starts_with(RETRY_PREFIX) {
            match change.change.ttl() {
                Some(ttl) => return self.note_request(change.version, ttl, now),
                None if record_of(change) == Some(RecordKind::Floor) => self.note_floor(change),
                None => {}
            }
            return false;
        }
        if self.clear(&change.key) || change.change.ttl().is_some() {
            self.ages.note(change.version, now);
        }
        let Some(ttl) = change.change.ttl() else { return false };
        let at = now + ttl.duration();
        self.set(change.key.clone(), Deadline { at, version: change.version, ttl });
        self.next_at() == Some(at)
    }

    /// As [`Deadlines::note`], for a request that is remembered from now on.
    pub(crate) fn note_request(&mut self, version: Version, ttl: Ttl, now: Instant) -> bool {
        let at = now + ttl.duration();
        self.ages.note(version, now);
        match self.requests.back_mut().filter(|last| now < last.closed_at) {
            Some(last) => {
                // Versions are given in the order of time: the leader stored all before this one no later than this one.
                (last.at, last.through) = (last.at.max(at), last.through.max(version));
                false
            }
            None => {
                let through = self.requests.back().map_or(version, |last| last.through.max(version));
                let closed_at = now + ttl.duration() / REQUESTS_SHARE;
                self.requests.push_back(DueRequests { at, through, closed_at });
                self.next_at() == Some(at)
            }
        }
    }

    fn note_floor(&mut self, floor: &Entry) {
        self.floor_version = floor.version;
        let through = forgotten_by(&floor.change);
        while self.requests.pop_front_if(|due| due.through <= through).is_some() {}
    }

    fn order_of(&mut self, key: &str) -> &mut BTreeMap<(Instant, Version), Key> {
        if key.starts_with(LEASE_PREFIX) { &mut self.leases } else { &mut self.keys }
    }

    fn set(&mut self, key: Key, deadline: Deadline) {
        self.order_of(&key).insert((deadline.at, deadline.version), key.clone());
        self.by_key.insert(key, deadline);
    }

    /// Returns true if the key had a deadline.
    fn clear(&mut self, key: &str) -> bool {
        let Some(Deadline { at, version, .. }) = self.by_key.remove(key) else { return false };
        self.order_of(key).remove(&(at, version));
        true
    }

    /// The time at which a key is due, and its version.
    pub(crate) fn of_key(&self, key: &str) -> Option<(Instant, Version)> {
        self.by_key.get(key).map(|deadline| (deadline.at, deadline.version))
    }

    /// Lets a key that expires be due by `at`.
    pub(crate) fn bring_forward(&mut self, key: Key, at: Instant) {
        if let Some(&deadline) = self.by_key.get(&key).filter(|deadline| at < deadline.at) {
            self.clear(&key);
            self.set(key, Deadline { at, ..deadline });
        }
    }

    /// The ages of the versions that expire or have replaced such a one, and of the requests that are or were remembered.
    pub(crate) fn ages(&self) -> &Ages {
        &self.ages
    }

    /// Adds what is known elsewhere of the versions up to `through`. If that is news, returns where to begin to [correct](Self::correct)
    /// the deadlines.
    pub(crate) fn learn(
        &mut self,
        ages: &Ages,
        through: Version,
        of_leases: bool,
        now: Instant,
    ) -> Option<Correction> {
        let is_news = self.ages.is_behind(ages, now);
        if is_news {
            self.ages.merge(ages, through, now);
            self.are_leases_uncorrected = true;
        }
        let is_at_leases = of_leases && std::mem::take(&mut self.are_leases_uncorrected);
        (is_news || is_at_leases).then_some(Correction { is_at_leases, after: Bound::Unbounded })
    }

    /// Brings the next `count` deadlines forward to what the ages say. Returns where to continue.
    pub(crate) fn correct(&mut self, from: Correction, count: usize) -> Option<Correction> {
        let order = if from.is_at_leases { &self.leases } else { &self.keys };
        let next = order.range((from.after, Bound::Unbounded)).take(count);
        let next: Vec<_> = next.map(|(position, key)| (*position, key.clone())).collect();
        let Some(&(last, _)) = next.last() else {
            return from.is_at_leases.then_some(Correction { is_at_leases: false, after: Bound::Unbounded });
        };
        for ((_, version), key) in next {
            if let Some((&deadline, written)) = self.by_key.get(&key).zip(self.ages.written_by(version)) {
                self.bring_forward(key, written + deadline.ttl.duration());
            }
        }
        Some(Correction { after: Bound::Excluded(last), ..from })
    }

    /// The time until which a key is spared, if it is a lease. A session gets its whole life again, as in Consul.
    fn spared_until(&self, key: &str, ttl: Ttl) -> Option<Instant> {
        let least = if key.starts_with(SESSION_PREFIX) { ttl.duration() } else { Duration::ZERO };
        key.starts_with(LEASE_PREFIX).then(|| self.graces.end(least, ttl.duration()))?
    }

    /// The time at which the next key expires, or the next requests are forgotten.
    pub(crate) fn next_at(&self) -> Option<Instant> {
        let keys =
            [&self.leases, &self.keys].into_iter().filter_map(|order| Some(order.first_key_value()?.0.0));
        keys.chain(self.requests.front().map(|due| due.at)).min()
    }

    /// The time that a key has left, if it expires.
    pub(crate) fn left(&self, key: &str, now: Instant) -> Option<Duration> {
        let Deadline { at, ttl, .. } = *self.by_key.get(key)?;
        Some(self.spared_until(key, ttl).map_or(at, |spared| spared.max(at)).saturating_duration_since(now))
    }

    /// Deletes up to `count` keys that have expired by `now`, leases first. They are not due again unless they are [put back](Self::put_back).
    /// Also forgets requests, which are due again at `retry_at`.
    pub(crate) fn take_due(&mut self, now: Instant, count: usize, retry_at: Instant) -> Vec<DueChange> {
        let pop_due = |order: &mut BTreeMap<(Instant, Version), Key>| {
            order.first_entry().filter(|first| first.key().0 <= now).map(|first| first.remove())
        };
        let mut due = Vec::new();
        while due.len() < count
            && let Some(key) = pop_due(&mut self.leases).or_else(|| pop_due(&mut self.keys))
        {
            let deadline = self.by_key[&key];
            match self.spared_until(&key, deadline.ttl) {
                Some(at) if at > now => self.set(key, Deadline { at, ..deadline }),
                _ => {
                    let change = Change::Delete { reason: DeleteReason::Expired };
                    due.push(DueChange { key, change, if_version: deadline.version });
                }
            }
        }
        due.extend(self.take_due_requests(now, retry_at));
        due
    }

    /// Returns true if a key that was taken is neither deleted nor written again.
    pub(crate) fn is_outstanding(&self, taken: &DueChange) -> bool {
        self.by_key.get(&taken.key).is_some_and(|deadline| deadline.version == taken.if_version)
    }

    /// Makes a key due again that was taken and could not be deleted.
    pub(crate) fn put_back(&mut self, taken: DueChange) {
        if self.is_outstanding(&taken) {
            let deadline = self.by_key[&taken.key];
            self.set(taken.key, deadline);
        }
    }

    fn take_due_requests(&mut self, now: Instant, retry_at: Instant) -> Option<DueChange> {
        let mut last = None;
        while let Some(due) = self.requests.pop_front_if(|due| due.at <= now) {
            last = Some(due.through);
        }
        let through = last?;
        self.requests.push_front(DueRequests { at: retry_at, through, closed_at: now });
        Some(DueChange { key: RETRY_FLOOR.into(), change: floor(through), if_version: self.floor_version })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::{LeaseId, RetryKey, Value};

    fn put(key: u8, version: Version, ttl_s: Option<u64>) -> Entry {
        let ttl = ttl_s.and_then(|seconds| Ttl::new(Duration::from_secs(seconds)));
        let change = Change::Put { value: Value::from_json_text("1"), ttl };
        Entry { key: format!("k{key}").into(), version, change }
    }

    fn keys(due: Vec<DueChange>) -> Vec<(Key, Version)> {
        due.into_iter().map(|due| (due.key, due.if_version)).collect()
    }

    /// Keeps out a build that forgets a request too early, or that writes an entry for each of them.
    /// Shows G15.
    #[test]
    fn requests_are_forgotten_together_and_never_early() {
        let (start, ttl) = (Instant::now(), Ttl::new(Duration::from_secs(64)).unwrap());
        let (store, mut deadlines) = (Store::new(), Deadlines::default());
        let at = |ms| start + Duration::from_millis(ms);
        for version in 1..=100 {
            let retry = RetryKey::new(&format!("r{version}"), &[], ttl, 1_000);
            assert!(store.remember(retry.companion(), version));
            deadlines.note_request(version, ttl, at(version * 100));
        }
        assert_eq!((deadlines.len(), store.count()), (0, 100));
        assert_eq!(deadlines.next_at(), Some(at(1_000 + 64_000)), "the last of the first second");
        assert_eq!(deadlines.take_due(at(64_999), 9, at(70_000)), []);
        let due = deadlines.take_due(at(65_500), 9, at(65_900));
        assert_eq!(due, [DueChange { key: RETRY_FLOOR.into(), change: floor(10), if_version: 0 }]);
        assert_eq!(deadlines.next_at(), Some(at(65_900)), "it may have been refused");
        let entry = Entry { key: due[0].key.clone(), version: 101, change: due[0].change.clone() };
        assert!(store.apply(&entry));
        deadlines.note(&entry, at(65_600));
        assert_eq!((store.count(), deadlines.next_at()), (91, Some(at(66_000))), "90 requests and the floor");
        let due = deadlines.take_due(at(99_000), 9, at(100_000));
        assert_eq!((due.len(), due[0].if_version), (1, 101));
        assert_eq!(due[0].change, floor(100));
        let again = Deadlines::of(&store, Ages::default(), at(99_000));
        assert_eq!((again.next_at(), again.floor_version), (Some(at(99_000 + 64_000)), 101));
    }

    fn renewal(seconds: u64, version: Version) -> Entry {
        let lease = LeaseId::new(Ttl::new(Duration::from_secs(seconds)).unwrap(), 7);
        let change = Change::Put { value: Value::from_json_text("null"), ttl: Some(lease.ttl()) };
        Entry { key: lease.key(), version, change }
    }

    fn versions(due: &[DueChange]) -> Vec<Version> {
        due.iter().map(|due| due.if_version).collect()
    }

    /// Keeps out a lease that ends because there was no leader to renew it, and one that every new leader starts over.
    /// Shows G15.
    #[test]
    fn after_an_outage_leases_are_spared_for_as_long_as_it_lasted() {
        let (start, mut deadlines) = (Instant::now(), Deadlines::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        for entry in [renewal(2, 1), renewal(5, 2), renewal(20, 3), put(1, 4, Some(5))] {
            deadlines.note(&entry, start);
        }
        deadlines.graces.spare_leases(at(7), Duration::from_secs(4));
        // A change of the leader right after it does not cut that short.
        deadlines.graces.spare_leases(at(7), Duration::from_millis(500));
        assert_eq!(deadlines.left(&renewal(5, 2).key, at(7)), Some(Duration::from_secs(4)));
        for (second, due) in
            [(7, &[4][..]), (8, &[]), (9, &[1]), (10, &[]), (11, &[2]), (19, &[]), (20, &[3])]
        {
            assert_eq!(versions(&deadlines.take_due(at(second), 9, at(99))), due, "at {second} s");
        }
    }

    #[test]
    fn leases_come_first_and_what_failed_comes_again() {
        let (start, mut deadlines) = (Instant::now(), Deadlines::default());
        let now = start + Duration::from_secs(9);
        for entry in [put(1, 1, Some(1)), put(2, 2, Some(1)), renewal(5, 3)] {
            deadlines.note(&entry, start);
        }
        let taken = deadlines.take_due(now, 9, now);
        assert_eq!((versions(&taken), deadlines.next_at()), (vec![3, 1, 2], None));
        deadlines.note(&put(1, 4, None), now);
        taken.into_iter().for_each(|due| deadlines.put_back(due));
        assert_eq!(versions(&deadlines.take_due(now, 9, now)), [3, 2]);
    }

    /// Keeps out a TTL that starts over on a node that has stored its key late.
    /// Shows G15.
    #[test]
    fn learnt_ages_bring_deadlines_forward() {
        let (start, store, mut first) = (Instant::now(), Store::new(), Deadlines::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        let entries = [put(1, 1, Some(10)), renewal(10, 2), put(2, 3, Some(10))];
        for entry in &entries {
            store.apply(entry);
            first.note(entry, at(entry.version));
        }
        let left = |deadlines: &Deadlines| {
            entries.each_ref().map(|entry| deadlines.left(&entry.key, at(8)).unwrap().as_secs())
        };
        assert_eq!(left(&Deadlines::of(&store, first.ages().clone(), at(8))), [3, 4, 5]);
        for (through, of_leases, expected) in
            [(3, true, [3, 4, 5]), (3, false, [3, 10, 5]), (2, true, [3, 4, 10])]
        {
            let mut restarted = Deadlines::of(&store, Ages::default(), at(8));
            let mut next = restarted.learn(first.ages(), through, of_leases, at(8));
            while let Some(from) = next {
                next = restarted.correct(from, 1);
            }
            assert_eq!(left(&restarted), expected);
            let is_due_later = restarted.learn(first.ages(), through, true, at(8)).is_some();
            assert!(is_due_later || of_leases, "leases that were left out are never corrected");
        }
    }

    proptest! {
        /// A key is due when its newest write says so: never before, and not for an older write.
        /// Shows G15.
        #[test]
        fn only_the_newest_write_of_a_key_expires(
            writes in proptest::collection::vec((0u8..5, proptest::option::of(1u64..20), 0u64..4), 0..60),
        ) {
            let (start, store) = (Instant::now(), Store::new());
            let (mut now, mut deadlines) = (start, Deadlines::default());
            let mut newest: BTreeMap<Key, (Version, Option<Instant>)> = BTreeMap::new();
            for (version, (key, ttl_s, pause_s)) in (1..).zip(writes) {
                now += Duration::from_secs(pause_s);
                let retry_at = now + Duration::from_secs(1_000);
                let mut due = keys(deadlines.take_due(now, 100, retry_at));
                due.sort();
                let expected = newest.iter_mut().filter(|(_, (_, at))| at.is_some_and(|at| at <= now));
                let expected: Vec<(Key, Version)> = expected.map(|(key, (version, at))| {
                    *at = None;
                    (key.clone(), *version)
                }).collect();
                prop_assert_eq!(due, expected);
                let entry = put(key, version, ttl_s);
                prop_assert!(store.apply(&entry));
                deadlines.note(&entry, now);
                newest.insert(entry.key.clone(), (version, ttl_s.map(|seconds| now + Duration::from_secs(seconds))));
                let expiring = store.page("", None, 9).iter().filter(|entry| entry.change.ttl().is_some()).count();
                prop_assert_eq!((deadlines.len(), Deadlines::of(&store, Ages::default(), now).len()), (expiring, expiring));
                prop_assert_eq!(deadlines.next_at(), newest.values().filter_map(|(_, at)| *at).min());
            }
        }
    }
}
