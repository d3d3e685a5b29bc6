//! The deadlines of the keys that expire on this node. PURE: the time is an argument.
//!
//! A key with a time to live is deleted by its leader, with a delete like any other, so replicas agree without looking at a clock. Every
//! node keeps the deadlines, counted from when it stored the write itself: the next leader needs them. That is never before the
//! leader stored it, so no key expires early.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::companion::RETRY_PREFIX;
use super::reserved::{RecordKind, record_of};
use super::retry::{RETRY_FLOOR, floor, forgotten_by};
use super::{Change, DeleteReason, Entry, Key, Store, Ttl, Version, lease_of};

/// Requests are remembered up to one part in that many longer than they have to be.
const REQUESTS_SHARE: u32 = 64;

/// The deadlines of all keys that have one.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    by_key: HashMap<Key, (Instant, Version), ahash::RandomState>,
    in_order: BTreeMap<(Instant, Version), Key>,
    /// In the order of their versions. The times of later ones may be earlier, if `IDEMPOTENCY_TTL` has changed: they wait.
    requests: VecDeque<DueRequests>,
    /// The version of the floor, which forgets them.
    floor_version: Version,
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
    /// The deadlines of a store that is complete at `now`.
    pub(crate) fn of(store: &Store, now: Instant) -> Deadlines {
        let mut deadlines = Deadlines::default();
        for (key, version, ttl) in store.expiring() {
            deadlines.set(key, version, now + ttl.duration());
        }
        if let Some((version, ttl)) = store.newest_request() {
            deadlines.note_request(version, ttl, now);
        }
        // A legacy key of that name fails the condition of a due floor, and so is not overwritten.
        let floor = store
            .get(RETRY_FLOOR)
            .filter(|held| !held.change.is_delete() && !store.holds_legacy(RETRY_FLOOR));
        deadlines.floor_version = floor.map_or(0, |floor| floor.version);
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
        self.clear(&change.key);
        let Some(ttl) = change.change.ttl() else { return false };
        let at = now + ttl.duration();
        self.set(change.key.clone(), change.version, at);
        self.next_at() == Some(at)
    }

    /// As [`Deadlines::note`], for a request that is remembered from now on.
    pub(crate) fn note_request(&mut self, version: Version, ttl: Ttl, now: Instant) -> bool {
        let at = now + ttl.duration();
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

    fn set(&mut self, key: Key, version: Version, at: Instant) {
        self.in_order.insert((at, version), key.clone());
        self.by_key.insert(key, (at, version));
    }

    fn clear(&mut self, key: &str) {
        if let Some(deadline) = self.by_key.remove(key) {
            self.in_order.remove(&deadline);
        }
    }

    /// The time of all leases begins again: while there was no leader, their clients could not keep them alive.
    pub(crate) fn restart_leases(&mut self, now: Instant) {
        let leases = self
            .by_key
            .iter()
            .filter_map(|(key, (_, version))| Some((key.clone(), *version, lease_of(key)?)));
        for (key, version, lease) in leases.collect::<Vec<_>>() {
            self.clear(&key);
            self.set(key, version, now + lease.ttl().duration());
        }
    }

    /// The time at which the next key expires, or the next requests are forgotten.
    pub(crate) fn next_at(&self) -> Option<Instant> {
        let key = self.in_order.first_key_value().map(|((at, _), _)| *at);
        key.into_iter().chain(self.requests.front().map(|due| due.at)).min()
    }

    /// The time that a key has left, if it expires.
    pub(crate) fn left(&self, key: &str, now: Instant) -> Option<Duration> {
        self.by_key.get(key).map(|(at, _)| at.saturating_duration_since(now))
    }

    /// Deletes up to `count` keys that have expired by `now`, and forgets requests. They are due again at `retry_at`, unless the changes are
    /// made until then.
    pub(crate) fn take_due(&mut self, now: Instant, count: usize, retry_at: Instant) -> Vec<DueChange> {
        let due = self.in_order.iter().take_while(|((at, _), _)| *at <= now).take(count);
        let due: Vec<(Key, Version)> = due.map(|((_, version), key)| (key.clone(), *version)).collect();
        for (key, version) in &due {
            self.clear(key);
            self.set(key.clone(), *version, retry_at);
        }
        let expired = Change::Delete { reason: DeleteReason::Expired };
        let delete = |(key, version)| DueChange { key, change: expired.clone(), if_version: version };
        due.into_iter().map(delete).chain(self.take_due_requests(now, retry_at)).collect()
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
        let again = Deadlines::of(&store, at(99_000));
        assert_eq!((again.next_at(), again.floor_version), (Some(at(99_000 + 64_000)), 101));
    }

    /// Shows G15.
    #[test]
    fn a_new_leader_gives_leases_their_whole_time_again() {
        let (start, lease) = (Instant::now(), LeaseId::new(Ttl::new(Duration::from_secs(5)).unwrap(), 7));
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut deadlines = Deadlines::default();
        let renewed = Change::Put { value: Value::from_json_text("null"), ttl: Some(lease.ttl()) };
        deadlines.note(&Entry { key: lease.key(), version: 1, change: renewed }, start);
        deadlines.note(&put(1, 2, Some(5)), start);
        deadlines.restart_leases(at(7));
        assert_eq!(keys(deadlines.take_due(at(11), 9, at(99))), [("k1".into(), 2)] as [(Key, Version); 1]);
        assert_eq!(keys(deadlines.take_due(at(12), 9, at(99))), [(lease.key(), 1)]);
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
                    *at = Some(retry_at);
                    (key.clone(), *version)
                }).collect();
                prop_assert_eq!(due, expected);
                let entry = put(key, version, ttl_s);
                prop_assert!(store.apply(&entry));
                deadlines.note(&entry, now);
                newest.insert(entry.key.clone(), (version, ttl_s.map(|seconds| now + Duration::from_secs(seconds))));
                let expiring = newest.values().filter(|(_, at)| at.is_some()).count();
                prop_assert_eq!((deadlines.len(), Deadlines::of(&store, now).len()), (expiring, expiring));
                prop_assert_eq!(deadlines.next_at(), newest.values().filter_map(|(_, at)| *at).min());
            }
        }
    }
}
