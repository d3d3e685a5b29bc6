//! A store as it will be once some decided entries are applied. PURE.
//!
//! A raft leader decides the writes of one log entry on it, one after the other. A quorum-mode leader applies each write at once, so its
//! draft is the bare store.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::store::collections::btree::Listed;
use crate::store::consul::{SessionId, named_holder};
use crate::store::lease::split_tie;
use crate::store::{
    Decided, Entry, Key, LeaseId, RETRY_PREFIX, RetryKey, Skips, Store, Transaction, Version, Versioned,
    lease_of,
};

/// Keys of one prefix delete, at most. Every node parses and decides them without a pause, which must not cost a leader its heartbeats.
pub(in crate::store) const PREFIX_KEYS_MAX: usize = 32_768;

/// What a transaction that is resolved on a draft has to stay within.
#[derive(Clone, Copy)]
pub(crate) struct GroupLimits<'a> {
    /// `MAX_BODY_BYTES`
    pub body_bytes: usize,
    /// Its size in a message between nodes.
    pub bytes: usize,
    /// The versions that `MAX_TAIL` allows, in quorum mode.
    pub keys: usize,
    /// The time that a key of the store has left at the leader.
    pub time_left: &'a dyn Fn(&str) -> Option<Duration>,
}

pub(crate) struct Draft<'a> {
    pub store: &'a Store,
    version: Version,
    changed: BTreeMap<Key, Versioned>,
    /// By the version of the key that each was attached to.
    leases: BTreeMap<Version, LeaseId>,
    /// The versions of the idempotency records among the changes.
    requests: Vec<Version>,
    /// The number of records that the changes forget, and the version of the last.
    forgotten: (usize, Version),
}

impl Draft<'_> {
    /// A store in which `version` is the last one given.
    pub(crate) fn new(store: &Store, version: Version) -> Draft<'_> {
        Draft {
            store,
            version,
            changed: BTreeMap::new(),
            leases: BTreeMap::new(),
            requests: Vec::new(),
            forgotten: (0, 0),
        }
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    pub(crate) fn apply(&mut self, entry: Entry) {
        let (key, held) = self.advance(entry);
        self.changed.insert(key, held);
    }

    /// Takes an entry's version and tie, and returns what it adds to `changed`.
    fn advance(&mut self, Entry { key, version, change }: Entry) -> (Key, Versioned) {
        self.version = version;
        let tie = split_tie(&key).filter(|_| !change.is_delete());
        self.leases.extend(tie.and_then(|(lease, _)| Some((version + 1, lease_of(lease)?))));
        (key, Versioned { version, change })
    }

    /// Applies a transaction exactly as a store would, unless `check` rejects the entries that it writes.
    pub(crate) fn transact<E>(
        &mut self,
        transaction: &Transaction,
        check: impl FnOnce(&Self, &[Entry]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut forgotten = self.forgotten;
        let surplus = |max| {
            forgotten = self.store.surplus_after(max, &self.requests, forgotten.0)?;
            Some(forgotten.1)
        };
        // Not the store's skips: the versions of a draft may come to name other values.
        let decided = transaction.decide(self.version, &Skips::default(), |key| self.get(key), surplus);
        // An invalid one changes nothing.
        let Ok(Decided { outcome, bookkeeping, entries, companion }) = decided else { return Ok(()) };
        check(self, &entries)?;
        self.forgotten = forgotten;
        let companion = companion.map(|record| Entry {
            key: record.key().into(),
            version: outcome.version,
            change: record.borrowed().into_change(),
        });
        self.requests.extend(companion.as_ref().or(bookkeeping.last()).map(|record| record.version));
        // A merge takes one pass over both maps, instead of a search for each key.
        let is_merged = entries.len() > self.changed.len();
        let entries = bookkeeping.into_iter().chain(entries).chain(companion);
        if is_merged {
            let mut changed = BTreeMap::from_iter(entries.map(|entry| self.advance(entry)));
            self.changed.append(&mut changed);
        } else {
            entries.for_each(|entry| self.apply(entry));
        }
        Ok(())
    }

    /// The live value of a key.
    pub(crate) fn get(&self, key: &str) -> Option<Versioned> {
        let held = self.changed.get(key).cloned().or_else(|| self.store.get(key))?;
        let is_forgotten =
            held.version <= self.forgotten.1 && key.starts_with(RETRY_PREFIX) && held.change.ttl().is_some();
        (!held.change.is_delete() && !is_forgotten).then_some(held)
    }

    /// Returns true for a request that has an idempotency record.
    pub(super) fn remembers(&self, retry: Option<&RetryKey>) -> bool {
        retry.is_some_and(|retry| self.get(&retry.key()).is_some())
    }

    pub(super) fn has_changed(&self, key: &str) -> bool {
        self.changed.contains_key(key)
    }

    /// See [`Store::lease_at`].
    pub(super) fn lease_at(&self, key: &str, version: Version) -> Option<LeaseId> {
        self.leases.get(&version).copied().or_else(|| self.store.lease_at(key, version))
    }

    /// The first `limit` keys of clients that begin with `prefix`.
    pub(in crate::store) fn listed_keys(&self, prefix: &str, limit: usize) -> Vec<Key> {
        let stored = self.store.listed_keys(prefix, limit.saturating_add(self.changed.len()));
        self.updated(stored, limit, |key, held| key.starts_with(prefix) && held.is_listed(key))
    }

    /// The first `limit` keys that begin with `prefix`, including those that listings leave out.
    pub(in crate::store) fn live_keys(&self, prefix: &str, limit: usize) -> Vec<Key> {
        let stored = self.store.page(prefix, None, limit.saturating_add(self.changed.len()));
        let stored: Vec<Key> = stored.into_iter().map(|entry| entry.key).collect();
        self.updated(stored, limit, |key, held| key.starts_with(prefix) && !held.change.is_delete())
    }

    /// The first `limit` keys that a session holds.
    pub(in crate::store) fn held_by(&self, id: SessionId, limit: usize) -> Vec<Key> {
        let stored = self.store.index.read().holders.keys(id).take(limit + self.changed.len()).collect();
        self.updated(stored, limit, |_, held| named_holder(&held.change) == Some(id))
    }

    fn updated(
        &self,
        stored: Vec<Key>,
        limit: usize,
        is_wanted: impl Fn(&Key, &Versioned) -> bool,
    ) -> Vec<Key> {
        let unchanged = stored.into_iter().filter(|key| !self.changed.contains_key(key));
        let changed = self.changed.iter().filter(|(key, held)| is_wanted(key, held));
        let mut keys = Vec::from_iter(unchanged.chain(changed.map(|(key, _)| key.clone())));
        keys.sort();
        keys.truncate(limit);
        keys
    }
}
