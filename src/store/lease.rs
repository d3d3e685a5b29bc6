//! Leases: keys that are deleted in one step when their client has not been heard of for a time. PURE.
//!
//! A lease is a key with a time to live below [`LEASE_PREFIX`], and keeping it alive is writing it again. What ties a key to it is
//! another one, written right before that key in the same group: so the key is still tied exactly if its version is the next one.
//! Whoever deletes the lease deletes what is tied to it.

use std::fmt;
use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{
    Change, Comparison, Entry, Expected, Key, Store, Transaction, TransactionOp, TransactionOutcome, Ttl,
    Value, Version,
};

/// Keys that begin with this are leases, and what ties keys to them. Clients cannot write them.
pub(crate) const LEASE_PREFIX: &str = "_quorate/lease/";

/// Names a lease: its time to live in milliseconds, and a number of its own, so that it can be kept alive without being read first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseId {
    ttl: Ttl,
    number: u64,
}

impl LeaseId {
    /// A lease with this number, which no other one should have.
    pub fn new(ttl: Ttl, number: u64) -> LeaseId {
        LeaseId { ttl, number }
    }

    /// Reads one as it was given to a client.
    pub(crate) fn parse(text: &str) -> Option<LeaseId> {
        let (ttl_ms, number) = text.split_once('-')?;
        let ttl = Ttl::new(Duration::from_millis(ttl_ms.parse().ok()?))?;
        let lease = LeaseId { ttl, number: u64::from_str_radix(number, 16).ok()? };
        // One lease has one name.
        (lease.to_string() == text).then_some(lease)
    }

    /// What tells it from other leases.
    pub(crate) fn number(self) -> u64 {
        self.number
    }

    /// The time for which it lives without a sign of its client.
    pub(crate) fn ttl(self) -> Ttl {
        self.ttl
    }

    /// The key that is there while the lease is.
    pub fn key(self) -> Key {
        format!("{LEASE_PREFIX}{self}").into()
    }

    /// Begins the lease or, if it `exists`, lets its whole time begin again. Changes nothing if that is wrong.
    pub fn renewal(self, exists: bool) -> Transaction {
        let change =
            Change::Put { value: Value::from_json_text(&format!("\"{self}\"")), ttl: Some(self.ttl) };
        Transaction {
            comparisons: vec![Comparison { key: self.key(), expected: Expected::Exists(exists) }],
            then: vec![TransactionOp::Change { key: self.key(), change }],
            ..Transaction::default()
        }
    }

    /// Begins the lease, and reads its name: if the request is sent again, it gets the lease that it began at first.
    pub(crate) fn grant(self) -> Transaction {
        let mut grant = self.renewal(false);
        grant.then.push(TransactionOp::Read { key: self.key() });
        grant
    }

    /// The lease that was begun, if this is the outcome of [`LeaseId::grant`] and it succeeded.
    pub(crate) fn granted(outcome: &TransactionOutcome) -> Option<LeaseId> {
        let name = outcome.results.get(1)?.value.as_ref()?;
        LeaseId::parse(name.as_str().trim_matches('"'))
    }

    /// Ends the lease, and deletes its keys. The version of its result is 0 if it had ended before.
    pub fn revocation(self) -> Transaction {
        let end = TransactionOp::Change { key: self.key(), change: Change::DELETE };
        Transaction { then: vec![end], ..Transaction::default() }
    }

    /// The key that ties `key` to it.
    pub(crate) fn tie(self, key: &str) -> Key {
        format!("{LEASE_PREFIX}{self}/{key}").into()
    }

    /// Attaches `key`, if the next operation writes that.
    pub(super) fn attach(self, key: &str) -> TransactionOp {
        TransactionOp::Change { key: self.tie(key), change: Change::put(Value::from_json_text("null")) }
    }
}

impl Transaction {
    /// Adds the change of a key that is deleted when the lease ends. The transaction changes nothing if it has ended.
    pub fn change_with(&mut self, lease: LeaseId, key: Key, change: Change) {
        self.comparisons.push(Comparison { key: lease.key(), expected: Expected::Exists(true) });
        self.then.push(lease.attach(&key));
        self.then.push(TransactionOp::Change { key, change });
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.ttl.duration().as_millis(), self.number)
    }
}

/// The lease that a key stands for, if it stands for one.
pub(crate) fn lease_of(key: &str) -> Option<LeaseId> {
    LeaseId::parse(key.strip_prefix(LEASE_PREFIX)?)
}

/// The key of a tie's lease, and the key that it ties.
pub(super) fn split_tie(tie: &str) -> Option<(&str, &str)> {
    let (name, key) = tie.strip_prefix(LEASE_PREFIX)?.split_once('/')?;
    Some((&tie[..LEASE_PREFIX.len() + name.len()], key))
}

/// The ties between keys and a lease, and the keys that still are tied.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tied {
    /// The keys that tie them, and have tied others.
    pub ties: Vec<Key>,
    /// The keys, and their versions.
    pub keys: Vec<(Key, Version)>,
}

impl Store {
    /// Removes what tied a key to a lease. That is no write of its own: members of which one lacks it must give the same versions.
    pub(crate) fn remove_tie(&self, tie: Key, version: Version) {
        self.apply(&Entry { key: tie, version, change: Change::DELETE });
        self.drop_tombstones(version);
    }

    /// The lease that this entry ends, if it ends one.
    pub(crate) fn lease_ended_by(&self, entry: &Entry) -> Option<LeaseId> {
        let lease = entry.change.is_delete().then(|| lease_of(&entry.key))??;
        (!self.holds_legacy(&entry.key)).then_some(lease)
    }

    /// The tie between a key and a lease, if there is one. A reader may ask while a group is being applied.
    pub(crate) fn tie_of(&self, key: &str) -> Option<Key> {
        if self.tie_count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let held = self.held(key, 0)?;
        // Nobody else writes the store meanwhile.
        let tie = self.index.read().ties.get(&held.version.checked_sub(1)?)?.clone();
        // The version before that of a key may belong to another key.
        (split_tie(&tie)?.1 == key).then_some(tie)
    }

    /// The lease of a key that was just read at this version, unless it has changed since.
    pub(crate) fn lease_at(&self, key: &str, version: Version) -> Option<LeaseId> {
        if self.tie_count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let index = self.index.read();
        let (lease, tied) = split_tie(index.ties.get(&version.checked_sub(1)?)?)?;
        lease_of(lease).filter(|_| tied == key)
    }

    /// All ties, whether their keys and leases still exist or not.
    pub(crate) fn ties(&self) -> Vec<Key> {
        self.index.read().ties.values().cloned().collect()
    }

    /// Those of `ties` that have lost their key or their lease, and then the keys that they still tie to a lease that has ended.
    pub(crate) fn left_over(&self, ties: &[Key]) -> Vec<Key> {
        let (mut useless, mut keys) = (Vec::new(), Vec::new());
        let exists = |key: &str| self.get(key).is_some_and(|held| !held.change.is_delete());
        for tie in ties.iter().filter(|tie| exists(tie)) {
            let Some((lease, key)) = split_tie(tie) else { continue };
            let is_tied = self.tie_of(key).as_ref() == Some(tie);
            if !is_tied || !exists(lease) {
                useless.push(tie.clone());
                keys.extend(is_tied.then(|| Key::from(key)));
            }
        }
        useless.append(&mut keys);
        useless
    }

    /// Up to `limit` leases whose names come after `after`, in the order of their names.
    pub(crate) fn leases(&self, after: &str, limit: usize) -> Vec<LeaseId> {
        let start = Key::from(format!("{LEASE_PREFIX}{after}"));
        // Among the keys with a TTL, no ties lie between them.
        let index = self.index.read();
        let keys = index.expiring.range((Bound::Excluded(start), Bound::Unbounded));
        keys.map_while(|(key, _)| lease_of(key)).take(limit).collect()
    }

    /// The number of leases, sessions and lock delays.
    pub(crate) fn count_leases(&self) -> usize {
        self.index.read().lease_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Entry;

    #[test]
    fn a_lease_has_one_name() {
        let lease = LeaseId::new(Ttl::parse("10s").unwrap(), 0xbeef);
        assert_eq!(lease.to_string(), "10000-000000000000beef");
        assert_eq!(LeaseId::parse(&lease.to_string()), Some(lease));
        assert_eq!(lease_of(&lease.key()), Some(lease));
        assert_eq!(lease_of(&lease.tie("a")), None);
        for wrong in [
            "",
            "10000",
            "10-000000000000beef",
            "10000-beef",
            "10000-000000000000BEEF",
            "+10000-000000000000beef",
        ] {
            assert_eq!(LeaseId::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_key_is_tied_until_it_is_written_without_the_lease() {
        let (store, lease) = (Store::new(), LeaseId::new(Ttl::parse("10s").unwrap(), 7));
        let put = |key: Key, version| {
            let change = Change::put(Value::from_json_text("null"));
            assert!(store.apply(&Entry { key, version, change }));
        };
        put(lease.tie("a/b"), 1);
        put("a/b".into(), 2);
        put(lease.tie("c"), 3);
        put("c".into(), 4);
        let pages = |lease, count_max| store.tied_to(lease, count_max, usize::MAX).collect::<Vec<_>>();
        assert_eq!(pages(lease, 9)[0].keys, [("a/b".into(), 2), ("c".into(), 4)] as [(Key, Version); 2]);
        assert_eq!((store.tie_of("c"), store.tie_of("d")), (Some(lease.tie("c")), None));
        put("c".into(), 5);
        let first = Tied { ties: vec![lease.tie("a/b")], keys: vec![("a/b".into(), 2)] };
        assert_eq!(pages(lease, 1), [first, Tied { ties: vec![lease.tie("c")], keys: Vec::new() }]);
        assert_eq!(store.tie_of("c"), None);
        assert_eq!(pages(LeaseId::new(lease.ttl(), 8), 9), []);
    }

    #[test]
    fn leases_are_counted_through_renewals_and_ends() {
        let (store, ttl) = (Store::new(), Ttl::parse("10s").unwrap());
        let renewed = Change::Put { value: Value::from_json_text("1"), ttl: Some(ttl) };
        let [one, other] = [1, 2].map(|number| LeaseId::new(ttl, number).key());
        let steps = [
            (&one, &renewed, 1),
            (&other, &renewed, 2),
            (&one, &renewed, 2),
            (&"k".into(), &renewed, 2),
            (&"k".into(), &Change::DELETE, 2),
            (&one, &Change::DELETE, 1),
            (&one, &Change::DELETE, 1),
        ];
        for (version, (key, change, count)) in (1..).zip(steps) {
            store.apply(&Entry { key: key.clone(), version, change: change.clone() });
            assert_eq!(store.count_leases(), count, "at version {version}");
        }
    }
}
