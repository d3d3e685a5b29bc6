//! The versioned map that every node keeps, in the order of its keys. Pure.
//!
//! # The problem
//!
//! Entries reach a replica late, twice, and in any order. If the last entry to arrive won, two replicas that received
//! the same entries could hold different values for ever.
//!
//! # The rule
//!
//! An entry is stored if and only if its version is above the version stored for its key. Applying entries is therefore
//! idempotent and commutative: replicas that received the same entries, in any order and any number of times, hold the
//! same map. A delete is an entry too, a *tombstone*. Without it, a late duplicate of an older write would restore the
//! key. Whoever drops tombstones ([`Store::drop_tombstones`]) must therefore recognize late duplicates by their versions.
//!
//! # How it works
//!
//! The keys are in one ordered map ([`collections::btree`]): a read or a write costs O(log n), and a page O(log n + limit). The store has
//! no clock, no task and no log, and does not know who assigns versions.
//!
//! A group of entries ([`Store::begin_group`]) becomes visible as a whole: while it is applied, reads wait. They find out with one
//! look at a flag, which is all that groups cost a read while there are none.
//!
//! # Caveats
//!
//! Pages are not a snapshot: an entry written while a client reads page after page may be missing, and each key appears
//! at some version that it had during the scan. [`PointInTimeView`] shows one state.

mod ages;
pub(crate) mod backup;
mod checksum;
mod collections;
#[expect(missing_docs, reason = "its verbs and fields are those of Consul's API")]
pub mod consul;
mod entry;
mod expiry;
mod feed;
mod footprint;
mod format;
mod graces;
mod hidden;
mod idempotency;
#[cfg(test)]
#[path = "../../tests/json_text.rs"]
pub(crate) mod json_text;
mod key_history;
mod lease;
mod pages;
mod reserved;
mod state_hash;
mod txn;
mod view;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub(crate) use ages::{AgeReport, Ages, Downtime};
pub(crate) use checksum::Checksum;
use collections::btree::OrderedMap;
pub(crate) use collections::queue::BlockQueue;
pub use entry::{Change, DeleteReason, Entry, Group, Key, Ttl, Value, Version, json_len, present};
pub(crate) use expiry::{Deadlines, DueChange};
pub(crate) use feed::Feed;
pub use feed::{Purged, Recorded};
pub(crate) use footprint::{Footprint, data_bytes, growth};
pub(crate) use format::{NewerFormat, release_order};
pub(crate) use graces::{GraceReport, Graces};
use hidden::Hidden;
pub(crate) use idempotency::command::Command;
pub(crate) use idempotency::key::RETRY_FLOOR;
pub use idempotency::key::RetryKey;
pub(crate) use idempotency::record::{Companion, RETRY_PREFIX};
use idempotency::table::Requests;
pub use key_history::{KeyChange, KeyState};
pub(crate) use key_history::{Replacement, UndoLog, command_of};
pub use lease::LeaseId;
pub(crate) use lease::{LEASE_PREFIX, Tied, lease_of};
use pages::Scanned;
use reserved::{RecordKind, record_of};
pub(crate) use reserved::{Ties, is_internal_name, is_reserved, is_shown, shows_records};
pub(crate) use state_hash::HashProgress;
use state_hash::Hashing;
pub(crate) use txn::Decided;
pub use txn::action::Action;
pub(crate) use txn::action::Operation;
pub(crate) use txn::bytes::value_or_bytes;
pub(crate) use txn::draft::{Draft, GroupLimits};
pub use txn::increment::Increment;
pub(crate) use txn::json_equality::Skips;
pub use txn::kept::KeptKeys;
pub(crate) use txn::leased::{ClientTransaction, OpLeases};
pub use txn::outcome::{TransactionError, TransactionOutcome, TransactionResult};
pub use txn::resolution::Intent;
pub use txn::{Comparison, Expected, Transaction, TransactionOp};
pub(crate) use view::{PointInTimeView, ViewBudget, ViewError};

/// Keys that a leader writes itself to measure latencies begin with this. `/data` leaves them out unless they are asked for.
pub(crate) const PROBE_PREFIX: &str = "_quorate/probe/";

/// The contents of a key: its newest version, and the change that this made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Versioned {
    /// The newest version applied to the key.
    pub version: Version,
    /// The change that this version made.
    pub change: Change,
}

/// An entry was not applied, because its key holds a newer one.
pub(crate) struct Outdated;

/// The contents of all keys, and the other orders in which some of them are looked for.
#[derive(Default)]
struct Index {
    keys: OrderedMap<Versioned>,
    /// The size of the live ones among them, which limits what listings may preserve.
    bytes: usize,
    /// The memory of all of them.
    footprint: Footprint,
    /// By version, so that they can be dropped oldest first.
    tombstones: BTreeMap<Version, Key>,
    /// Keys with a time to live.
    expiring: BTreeMap<Key, (Version, Ttl)>,
    /// The records below [`RETRY_PREFIX`], which are not among `keys`.
    requests: Requests,
    /// The ties between keys and leases.
    ties: BTreeMap<Version, Key>,
    /// The locks of Consul's API.
    holders: consul::Holders,
    /// The hash of the state that is being computed. Its scan shares the index with readers.
    hashing: Mutex<Hashing>,
    /// The leases, sessions and lock delays among `expiring`.
    lease_count: usize,
    hidden: Option<Hidden>,
}

/// The map. Shared by reference; every method takes `&self`.
///
/// One writer at a time is assumed (the leader's lock, the follower's lock); readers share the lock of the index.
#[derive(Default)]
pub struct Store {
    index: RwLock<Index>,
    tombstone_count: AtomicUsize,
    /// The number of keys that are tied to leases, so that a write looks for no tie while there is none.
    tie_count: AtomicUsize,
    forgotten_through: AtomicU64,
    highest_version: AtomicU64,
    /// Views that are being read: each is notified of an entry before it is applied.
    views: Mutex<Vec<Weak<PointInTimeView>>>,
    /// Their number, so that a write without any does not take their lock.
    view_count: AtomicUsize,
    /// A group is being applied: a read waits for its turn.
    is_in_group: AtomicBool,
    /// Held to write while a group is applied, and to read for a page. Taken before the locks of views.
    group_turn: RwLock<()>,
    /// For comparisons with its values.
    pub(crate) skips: Skips,
}

/// While this lives, a group is being applied.
pub(crate) struct GroupGuard<'a> {
    store: &'a Store,
    _turn: RwLockWriteGuard<'a, ()>,
}

impl Drop for GroupGuard<'_> {
    fn drop(&mut self) {
        self.store.is_in_group.store(false, Ordering::Release);
    }
}

impl Store {
    /// An empty store.
    pub(crate) fn new() -> Store {
        Store::default()
    }

    /// The contents of `key`, tombstones included; `None` if the store has never seen it or has dropped its tombstone.
    pub(crate) fn get(&self, key: &str) -> Option<Versioned> {
        // A reader that has seen one entry of a group sees the flag as well, because the flag was set before that entry was applied.
        // So whatever it reads next waits for the others.
        if self.is_in_group.load(Ordering::Acquire) {
            drop(self.group_turn.read());
        }
        self.held(key, Version::MAX)
    }

    /// Without the keys that were hidden by `as_of`.
    pub(crate) fn held(&self, key: &str, as_of: Version) -> Option<Versioned> {
        if key.starts_with(RETRY_PREFIX)
            && key != RETRY_FLOOR
            && let Some(record) = self.find_request(key)
        {
            return Some(record);
        }
        let index = self.index.read();
        index.keys.get(key).filter(|held| !index.is_hidden(key, held, as_of)).cloned()
    }

    /// Begins a group: what is applied until the guard is dropped becomes visible at once. The writer must not read meanwhile.
    pub(crate) fn begin_group(&self) -> GroupGuard<'_> {
        let turn = self.group_turn.write();
        self.is_in_group.store(true, Ordering::Release);
        GroupGuard { store: self, _turn: turn }
    }

    /// Whoever reads several keys holds this, so that no group is applied in between.
    pub(super) fn between_groups(&self) -> RwLockReadGuard<'_, ()> {
        self.group_turn.read()
    }

    /// Applies one entry by the apply law. Returns whether it was newer than what the key held.
    pub(crate) fn apply(&self, entry: &Entry) -> bool {
        self.replace(entry).is_ok()
    }

    /// The same, and returns what the key held. Of an idempotency record, that is never told.
    pub(crate) fn replace(&self, entry: &Entry) -> Result<Option<Versioned>, Outdated> {
        if self.has_views() {
            self.tell_views(entry);
        }
        let record = record_of(entry);
        if record == Some(RecordKind::Request) {
            return if self.apply_request(entry) { Ok(None) } else { Err(Outdated) };
        }
        // A record is newer than any legacy key of its name.
        if record.is_none()
            && entry.key.starts_with(RETRY_PREFIX)
            && !entry.change.is_delete()
            && self.find_request(&entry.key).is_some()
        {
            return Err(Outdated);
        }
        let mut index = self.index.write();
        index.hash_replaced(entry);
        let updated = index.keys.update(&entry.key, |held| match held {
            Some(held) if held.version >= entry.version => Err(()),
            _ => Ok(Versioned { version: entry.version, change: entry.change.clone() }),
        });
        let Ok(replaced) = updated else { return Err(Outdated) };
        index.bytes += view::stored_size(&entry.key, &entry.change);
        index.bytes -= replaced.as_ref().map_or(0, |old| view::stored_size(&entry.key, &old.change));
        index.footprint.replace(&entry.key, replaced.as_ref().map(|old| &old.change), Some(&entry.change));
        index.holders.replace(entry, replaced.as_ref().map(|old| &old.change));
        let (was_tombstone, did_expire) = replaced
            .as_ref()
            .map_or((false, false), |old| (old.change.is_delete(), old.change.ttl().is_some()));
        let (ttl, replaced_version) = (entry.change.ttl(), replaced.as_ref().map(|old| old.version));
        // In the plain case, a value that stays, nothing else changes.
        let is_plain = !was_tombstone && !entry.change.is_delete() && !did_expire && ttl.is_none();
        let is_tie = record == Some(RecordKind::Tie);
        if !is_plain || is_tie {
            match ttl {
                Some(ttl) => drop(index.expiring.insert(entry.key.clone(), (entry.version, ttl))),
                None if did_expire => drop(index.expiring.remove(&entry.key)),
                None => {}
            }
            if matches!(record, Some(RecordKind::Lease | RecordKind::Consul)) {
                index.lease_count = index.lease_count + usize::from(ttl.is_some()) - usize::from(did_expire);
            }
            if let Some(old) = replaced.as_ref().filter(|_| was_tombstone) {
                index.tombstones.remove(&old.version);
            }
            if entry.change.is_delete() {
                index.tombstones.insert(entry.version, entry.key.clone());
            }
            if is_tie {
                if let Some(old) = replaced_version {
                    index.ties.remove(&old);
                }
                if !entry.change.is_delete() && ttl.is_none() {
                    index.ties.insert(entry.version, entry.key.clone());
                }
            }
            self.tombstone_count.store(index.tombstones.len(), Ordering::Relaxed);
            self.tie_count.store(index.ties.len(), Ordering::Relaxed);
        }
        // Under the lock: a hash that begins must know of every entry that it has not recorded.
        self.highest_version.fetch_max(entry.version, Ordering::Relaxed);
        drop(index);
        if record == Some(RecordKind::Floor) {
            self.forget_requests(entry);
        }
        Ok(replaced)
    }

    /// Removes everything. Nobody may use the store meanwhile.
    pub(crate) fn clear(&self) {
        *self.index.write() = Index::default();
        self.tombstone_count.store(0, Ordering::Relaxed);
        self.tie_count.store(0, Ordering::Relaxed);
        self.forgotten_through.store(0, Ordering::Relaxed);
        self.highest_version.store(0, Ordering::Relaxed);
    }

    /// The highest version applied. Versions below it may not have arrived yet.
    pub(crate) fn highest_version(&self) -> Version {
        self.highest_version.load(Ordering::Relaxed)
    }

    /// Opens a view of the keys that begin with `prefix` at version `at`, which must not be below [`Store::highest_version`]. At
    /// most `preserved_bytes_max` are kept for it.
    ///
    /// To be called by the writer, or under its lock: no entry may be applied meanwhile.
    pub(crate) fn open_view(
        self: &Arc<Self>,
        prefix: &str,
        at: Version,
        preserved_bytes_max: usize,
    ) -> Arc<PointInTimeView> {
        self.add_view(PointInTimeView::new(
            self.clone(),
            prefix.into(),
            at,
            Scanned::Live,
            preserved_bytes_max,
        ))
    }

    fn add_view(&self, view: PointInTimeView) -> Arc<PointInTimeView> {
        let view = Arc::new(view);
        let mut views = self.views.lock();
        views.push(Arc::downgrade(&view));
        self.view_count.store(views.len(), Ordering::Relaxed);
        view
    }

    /// Opens a view of what the store holds now of the keys after `after`. Nothing that arrives later is in it, whatever its version,
    /// so the store may lack versions.
    pub(crate) fn open_listing(
        self: &Arc<Self>,
        prefix: &str,
        after: Option<&str>,
        preserved_bytes_max: usize,
    ) -> Arc<PointInTimeView> {
        let _whole = self.between_groups();
        self.add_listing(prefix, after, preserved_bytes_max)
    }

    /// The same with the ties of its keys: a lease may have ended by the time that its key is read.
    pub(crate) fn open_listing_with_ties(
        self: &Arc<Self>,
        prefix: &str,
        after: Option<&str>,
        preserved_bytes_max: usize,
    ) -> (Arc<PointInTimeView>, Ties) {
        // Only a group adds a tie. One may be removed meanwhile, so they are copied first.
        let _whole = self.between_groups();
        let ties = Ties(self.index.read().ties.clone());
        (self.add_listing(prefix, after, preserved_bytes_max), ties)
    }

    fn add_listing(
        self: &Arc<Self>,
        prefix: &str,
        after: Option<&str>,
        preserved_bytes_max: usize,
    ) -> Arc<PointInTimeView> {
        let entries = if shows_records(prefix) { Scanned::Live } else { Scanned::Listed };
        // Every version is above 0, and so younger than the view.
        let view =
            self.add_view(PointInTimeView::new(self.clone(), prefix.into(), 0, entries, preserved_bytes_max));
        if let Some(after) = after {
            view.begin_after(after.into());
        }
        view
    }

    /// Views that are open, or were at the last write.
    #[cfg(test)]
    pub(crate) fn open_views(&self) -> usize {
        self.view_count.load(Ordering::Relaxed)
    }

    /// Returns true if views are being read, which have to be told of each change.
    fn has_views(&self) -> bool {
        // Relaxed: the writer's own lock orders this behind the opening of a view of a version. A listing is opened without it, and may
        // or may not show the one entry that is being applied at that moment.
        self.view_count.load(Ordering::Relaxed) > 0
    }

    fn tell_views(&self, entry: &Entry) {
        let mut views = self.views.lock();
        views.retain(|view| view.strong_count() > 0);
        self.view_count.store(views.len(), Ordering::Relaxed);
        if views.is_empty() {
            return;
        }
        let held = self.held(&entry.key, 0);
        // A view that was opened after keys were hidden has never had them.
        let hidden_at = self.index.read().hidden.as_ref().map_or(Version::MAX, |hidden| hidden.version);
        let is_newer = held.as_ref().is_none_or(|held| held.version < entry.version);
        for view in views.iter().filter_map(Weak::upgrade).filter(|view| view.opened_at < hidden_at) {
            match is_newer {
                true => view.before_apply(entry, held.as_ref()),
                false => view.overtaken(entry),
            }
        }
        // Oldest first, so that a slow reader does not cost a later one its view.
        views.iter().filter_map(Weak::upgrade).for_each(|view| view.enforce_budget());
    }

    /// Forgets tombstones of versions up to `through`, inclusive. Returns how many.
    pub(crate) fn drop_tombstones(&self, through: Version) -> usize {
        if self.tombstone_count.load(Ordering::Relaxed) == 0 {
            return 0;
        }
        let mut index = self.index.write();
        let kept = index.tombstones.split_off(&through.saturating_add(1));
        let dropped = std::mem::replace(&mut index.tombstones, kept);
        if let Some((version, _)) = dropped.last_key_value() {
            self.forgotten_through.fetch_max(*version, Ordering::Relaxed);
        }
        for (version, key) in &dropped {
            // Only if the tombstone is still what the key holds: a newer write has taken it off the list otherwise.
            if index.keys.get(key).is_some_and(|held| held.version == *version) {
                index.keys.remove(key);
                index.footprint.replace(key, Some(&Change::DELETE), None);
            }
        }
        self.tombstone_count.store(index.tombstones.len(), Ordering::Relaxed);
        dropped.len()
    }

    /// All keys with a time to live, with the version that has it. Requests that are remembered are not among them.
    pub(crate) fn expiring(&self) -> Vec<(Key, Version, Ttl)> {
        let index = self.index.read();
        index.expiring.iter().map(|(key, (version, ttl))| (key.clone(), *version, *ttl)).collect()
    }

    /// Live keys (tombstones not counted).
    pub(crate) fn count(&self) -> usize {
        let index = self.index.read();
        index.keys.len() - index.tombstones.len() + index.requests.len()
    }

    /// The live keys of clients: those that `/data` lists.
    pub(crate) fn count_listed(&self) -> usize {
        self.index.read().keys.listed_len()
    }

    /// Tombstones held.
    pub(crate) fn tombstones(&self) -> usize {
        self.tombstone_count.load(Ordering::Relaxed)
    }

    /// The highest version whose tombstone was dropped: a key of which there is no trace was never written here, or was
    /// deleted at a version up to this one.
    pub(crate) fn forgotten_through(&self) -> Version {
        self.forgotten_through.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn entry(key: u8, version: Version, live: bool) -> Entry {
        Entry {
            key: format!("k{key}").into(),
            version,
            change: Change::from(live.then(|| Value::from_json_text(&json_text::carrying(version)))),
        }
    }

    /// Distinct versions, as a leader assigns them.
    fn history() -> impl Strategy<Value = Vec<Entry>> {
        proptest::collection::vec((0u8..8, any::<bool>()), 0..60).prop_map(|writes| {
            (1..).zip(writes).map(|(version, (key, live))| entry(key, version, live)).collect()
        })
    }

    proptest! {
        /// Shows Q1.
        #[test]
        fn any_order_with_duplicates_gives_the_same_store(
            history in history(), seed in any::<u64>(), repeats in 0usize..40,
        ) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut shuffled = history.clone();
            for _ in 0..repeats.min(history.len()) {
                shuffled.push(history[rng.usize(..history.len())].clone());
            }
            rng.shuffle(&mut shuffled);
            let (straight, reordered, cleared) = (Store::new(), Store::new(), Store::new());
            history.iter().for_each(|e| { cleared.apply(e); });
            cleared.drop_tombstones(seed);
            cleared.clear();
            history.iter().for_each(|e| { straight.apply(e); });
            for e in &shuffled {
                reordered.apply(e);
                cleared.apply(e);
            }
            for other in [reordered, cleared] {
                prop_assert_eq!(straight.snapshot_page(None, usize::MAX), other.snapshot_page(None, usize::MAX));
                prop_assert_eq!(straight.count(), other.count());
                prop_assert_eq!(straight.tombstones(), other.tombstones());
                prop_assert_eq!(straight.highest_version(), other.highest_version());
                prop_assert_eq!(straight.forgotten_through(), other.forgotten_through());
            }
        }

        /// Shows Q1.
        #[test]
        fn the_store_agrees_with_a_plain_map(history in history(), drop_through in 0u64..70, limit in 1usize..5) {
            let store = Store::new();
            let mut model: BTreeMap<Key, Versioned> = BTreeMap::new();
            for e in &history {
                prop_assert!(store.apply(e));
                model.insert(e.key.clone(), Versioned { version: e.version, change: e.change.clone() });
            }
            store.drop_tombstones(drop_through);
            let dropped = model.values().filter(|held| held.change.is_delete() && held.version <= drop_through);
            prop_assert_eq!(store.forgotten_through(), dropped.map(|held| held.version).max().unwrap_or(0));
            model.retain(|_, held| !held.change.is_delete() || held.version > drop_through);
            for key in 0..8 {
                let key = format!("k{key}");
                prop_assert_eq!(store.get(&key), model.get(&*key).cloned());
            }
            // Pages, put together, are the live entries in order.
            let (mut paged, mut after) = (Vec::new(), None::<Key>);
            loop {
                let page = store.page("k", after.as_deref(), limit);
                let Some(last) = page.last() else { break };
                after = Some(last.key.clone());
                paged.extend(page);
            }
            // Newer entries too, and whatever the size of a page.
            let (mut newer, mut after) = (Vec::new(), None::<Key>);
            loop {
                let page = store.newer_page(drop_through / 2, after.as_deref(), limit * 10);
                let Some(last) = page.last() else { break };
                after = Some(last.key.clone());
                newer.extend(page);
            }
            let all = store.snapshot_page(None, usize::MAX);
            let expected: Vec<Entry> = all.into_iter().filter(|entry| entry.version > drop_through / 2).collect();
            prop_assert_eq!(newer, expected);
            let live: Vec<_> = model.iter().filter(|(_, held)| !held.change.is_delete())
                .map(|(key, held)| Entry { key: key.clone(), version: held.version, change: held.change.clone() }).collect();
            prop_assert_eq!(store.count(), live.len());
            prop_assert_eq!(paged, live);
        }
    }

    /// Keeps out readers that see the first key of a group as it is after it, and then the second as it was before.
    /// Shows Q20.
    #[test]
    fn a_group_becomes_visible_as_a_whole() {
        let store = Arc::new(Store::new());
        store.apply(&entry(1, 1, true));
        store.apply(&entry(2, 2, true));
        let group = store.begin_group();
        store.apply(&entry(1, 3, true));
        let (seen, sees) = std::sync::mpsc::channel();
        let read: [fn(&Store) -> Vec<Version>; 3] = [
            |store| ["k1", "k2"].map(|key| store.get(key).map_or(0, |held| held.version)).to_vec(),
            |store| store.snapshot_page(None, usize::MAX).iter().map(|entry| entry.version).collect(),
            |store| store.page("k", None, 9).iter().map(|entry| entry.version).collect(),
        ];
        for read in read {
            let (store, seen) = (store.clone(), seen.clone());
            std::thread::spawn(move || seen.send(read(&store)));
        }
        // Long enough for all three, if they did not wait.
        assert!(
            sees.recv_timeout(std::time::Duration::from_millis(100)).is_err(),
            "a part of the group is visible"
        );
        store.apply(&entry(2, 4, true));
        drop(group);
        assert_eq!(sees.iter().take(read.len()).collect::<Vec<_>>(), vec![vec![3, 4]; read.len()]);
    }

    /// Shows Q2.
    #[test]
    fn a_late_older_write_does_not_bring_a_deleted_key_back() {
        let store = Store::new();
        store.apply(&entry(1, 2, false));
        assert!(!store.apply(&entry(1, 1, true)));
        assert_eq!(store.get("k1"), Some(Versioned { version: 2, change: Change::DELETE }));
        assert_eq!(store.count(), 0);
    }

    #[test]
    fn pages_keep_to_the_prefix_and_start_after_the_key_named() {
        let store = Store::new();
        for (version, key) in ["a", "b1", "b2", "b3", "c"].into_iter().enumerate() {
            let value = Some(Value::from_json_text("1"));
            store.apply(&Entry { key: key.into(), version: version as u64 + 1, change: value.into() });
        }
        let keys = |prefix, after, limit| -> Vec<String> {
            store.page(prefix, after, limit).iter().map(|e| e.key.to_string()).collect()
        };
        assert_eq!(keys("b", None, 2), ["b1", "b2"]);
        assert_eq!(keys("b", Some("b2"), 9), ["b3"]);
        assert_eq!(keys("b", Some("a"), 9), ["b1", "b2", "b3"]);
        assert_eq!(keys("b", Some("c"), 9), [""; 0]);
        assert_eq!(keys("", None, 9).len(), 5);
    }
}
