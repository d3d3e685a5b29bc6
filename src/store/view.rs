//! A view of a store at one version, read page by page while writes continue.
//!
//! A snapshot and a backup must show one state, but copying a large store at once would delay all writes behind it. So
//! the store is read in key order, and [`super::Store::apply`] notifies every open view before it changes a key: the
//! key's previous contents are *preserved*, unless the reader has already passed it. A page combines the current store
//! with the preserved contents of keys that have changed.
//!
//! The view is of a version, `at`: it holds every entry up to `at` and none above. A quorum follower receives entries
//! out of order, so that it may hold versions above a gap when the view is opened. Its view is of the highest version
//! held; an entry at or below it that arrives later belongs to the view, even where a newer one has overtaken it.
//! Reading may begin only when every version up to `at` is held; an entry that arrives later still would tear the view,
//! and is reported ([`ViewError::Torn`]).
//!
//! Costs nothing for keys that the reader has passed, and one lookup for the others. Pure: no files and no clock.

mod budget;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::idempotency::table::RequestCursor;
use super::pages::{Scanned, Scope};
use super::{Change, Entry, Key, Store, Version, Versioned};
pub(crate) use budget::ViewBudget;

/// The memory of a preserved key beside its texts, roughly.
const PRESERVED_OVERHEAD_BYTES: usize = 64;

/// Preserved contents in one page (one more entry may be added). Without it, a deleted range of any size would be one page.
const PAGE_PRESERVED_BYTES: usize = 1 << 20;

/// Why a view cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ViewError {
    /// The preserved contents would exceed their limit.
    #[error("too much was overwritten while it was being read: the limit of preserved bytes is reached")]
    Overflowed,
    /// An entry that belongs to the view came after its key had been read.
    #[error("an entry of the view arrived after its key had been read")]
    Torn,
}

/// The view. One reader, one writer, which may be on different threads.
pub(crate) struct PointInTimeView {
    store: Arc<Store>,
    /// Only keys that begin with this are in it.
    prefix: Key,
    at: Version,
    /// The highest version in the store when the view was opened.
    pub(super) opened_at: Version,
    entries: Scanned,
    preserved_bytes_max: usize,
    progress: Mutex<ViewProgress>,
}

#[derive(Default)]
struct ViewProgress {
    /// The last key read.
    read_through: Option<Key>,
    /// Later requests than those that it has put in order are younger than the view.
    requests: RequestCursor,
    is_read: bool,
    /// The view's contents of keys that have changed since: `None` if they are not in the view.
    preserved: BTreeMap<Key, Option<Versioned>>,
    preserved_bytes: usize,
    failure: Option<ViewError>,
    /// Replaces the view's own limit.
    budget: Option<Arc<Mutex<ViewBudget>>>,
    /// The largest size that the store was seen to have since the view has a budget.
    store_bytes: usize,
}

impl Drop for ViewProgress {
    fn drop(&mut self) {
        self.take_preserved(None);
    }
}

impl ViewProgress {
    fn preserve(&mut self, key: &Key, held: Option<Versioned>, bytes_max: usize) {
        self.preserved_bytes += size(key, held.as_ref());
        if let Some(budget) = &self.budget {
            budget.lock().add(key, held.as_ref());
        }
        if let Some(replaced) = self.preserved.insert(key.clone(), held) {
            self.release(key, replaced.as_ref());
        }
        if self.budget.is_none() && self.preserved_bytes > bytes_max {
            self.fail(ViewError::Overflowed);
        }
    }

    fn release(&mut self, key: &Key, held: Option<&Versioned>) {
        self.preserved_bytes -= size(key, held);
        if let Some(budget) = &self.budget {
            budget.lock().remove(key, held);
        }
    }

    /// The view will not be read any more, so nothing is preserved.
    fn fail(&mut self, error: ViewError) {
        self.failure = Some(error);
        self.take_preserved(None);
    }

    /// The key before `last` at which the preserved contents fill a page, if they do.
    fn full_at(&self, last: Option<&Key>) -> Option<Key> {
        let mut bytes = 0;
        let mut before = self.preserved.iter().take_while(|(key, _)| last.is_none_or(|last| *key < last));
        before.find_map(|(key, held)| {
            bytes += size(key, held.as_ref());
            (bytes >= PAGE_PRESERVED_BYTES).then(|| key.clone())
        })
    }

    /// Takes the preserved contents of keys up to `last`, or all of them.
    fn take_preserved(&mut self, last: Option<&Key>) -> BTreeMap<Key, Option<Versioned>> {
        let mut taken = std::mem::take(&mut self.preserved);
        if let Some(last) = last {
            self.preserved = taken.split_off(last);
            if let Some(held) = self.preserved.remove(last) {
                taken.insert(last.clone(), held);
            }
        }
        taken.iter().for_each(|(key, held)| self.release(key, held.as_ref()));
        taken
    }
}

/// The bytes that a key adds to the size of a store: what preserving it would take.
pub(super) fn stored_size(key: &Key, change: &Change) -> usize {
    change.value().map_or(0, |value| size(key, None) + value.as_str().len())
}

fn size(key: &Key, held: Option<&Versioned>) -> usize {
    let value = held.and_then(|held| held.change.value()).map_or(0, |value| value.as_str().len());
    key.len() + value + PRESERVED_OVERHEAD_BYTES
}

impl PointInTimeView {
    pub(super) fn new(
        store: Arc<Store>,
        prefix: Key,
        at: Version,
        entries: Scanned,
        preserved_bytes_max: usize,
    ) -> PointInTimeView {
        let opened_at = store.highest_version();
        PointInTimeView {
            store,
            prefix,
            at,
            opened_at,
            entries,
            preserved_bytes_max,
            progress: Mutex::default(),
        }
    }

    /// Leaves out the keys up to `key`. To be called before anything is read.
    pub(super) fn begin_after(&self, key: Key) {
        let mut progress = self.progress.lock();
        progress.take_preserved(Some(&key));
        progress.read_through = Some(key);
    }

    /// From now on `budget` limits what is preserved, instead of the view's own limit. To be called once.
    pub(crate) fn charge_to(&self, budget: Arc<Mutex<ViewBudget>>) {
        let mut progress = self.progress.lock();
        progress.preserved.iter().for_each(|(key, held)| budget.lock().add(key, held.as_ref()));
        progress.store_bytes = self.store.index.read().bytes;
        progress.budget = Some(budget);
    }

    /// Fails the view if it holds a part of a budget that is exceeded.
    pub(super) fn enforce_budget(&self) {
        let progress = &mut *self.progress.lock();
        let Some(budget) = progress.budget.as_ref().filter(|_| progress.preserved_bytes > 0) else { return };
        progress.store_bytes = progress.store_bytes.max(self.store.index.read().bytes);
        if budget.lock().is_exceeded(progress.store_bytes) {
            progress.fail(ViewError::Overflowed);
        }
    }

    /// Why the view cannot be read any further, if that is so.
    pub(crate) fn failure(&self) -> Option<ViewError> {
        self.progress.lock().failure
    }

    /// The view holds every entry up to this version and none above.
    pub(crate) fn at(&self) -> Version {
        self.at
    }

    /// The store that is viewed.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Bytes of preserved contents.
    pub(crate) fn preserved_bytes(&self) -> usize {
        self.progress.lock().preserved_bytes
    }

    /// Called before `entry`, which is newer than `held`, is applied.
    pub(super) fn before_apply(&self, entry: &Entry, held: Option<&Versioned>) {
        if !entry.key.starts_with(&*self.prefix) {
            return;
        }
        let mut progress = self.progress.lock();
        if progress.failure.is_some() {
            return;
        }
        let is_behind =
            progress.is_read || progress.read_through.as_ref().is_some_and(|read| entry.key <= *read);
        if is_behind {
            if entry.version <= self.at {
                progress.fail(ViewError::Torn);
            }
        } else if entry.version > self.at && !progress.preserved.contains_key(&entry.key) {
            progress.preserve(&entry.key, held.cloned(), self.preserved_bytes_max);
        }
    }

    /// Called for an entry that the store does not apply, because its key holds a newer one.
    pub(super) fn overtaken(&self, entry: &Entry) {
        if entry.version > self.at {
            return;
        }
        let mut progress = self.progress.lock();
        let is_newer = progress
            .preserved
            .get(&entry.key)
            .is_some_and(|held| held.as_ref().is_none_or(|held| held.version < entry.version));
        if is_newer {
            let held = Versioned { version: entry.version, change: entry.change.clone() };
            progress.preserve(&entry.key, Some(held), self.preserved_bytes_max);
        }
    }

    /// The next entries of the view in key order, until they reach `bytes_max`; empty after the last. Some may be tombstones.
    pub(crate) fn next_page(&self, bytes_max: usize) -> Result<Vec<Entry>, ViewError> {
        // In the order in which a writer takes these locks.
        let _whole = self.store.between_groups();
        let mut progress = self.progress.lock();
        loop {
            if let Some(failure) = progress.failure {
                return Err(failure);
            }
            if progress.is_read {
                return Ok(Vec::new());
            }
            let ViewProgress { read_through, requests, .. } = &mut *progress;
            let after = read_through.as_deref();
            let scope = Scope { prefix: &self.prefix, entries: self.entries, as_of: self.opened_at };
            let mut now = self.store.scan(scope, after, usize::MAX, bytes_max, requests);
            let mut last = now.last().map(|entry| entry.key.clone());
            if let Some(full_at) = progress.full_at(last.as_ref()) {
                now.retain(|entry| entry.key <= full_at);
                // It may have passed requests that now belong to the next page.
                progress.requests = RequestCursor::default();
                last = Some(full_at);
            }
            let mut page: BTreeMap<Key, Option<Versioned>> = now
                .into_iter()
                .map(|Entry { key, version, change }| (key, Some(Versioned { version, change })))
                .collect();
            // Keys that were removed since are only among the preserved ones.
            page.extend(progress.take_preserved(last.as_ref()));
            progress.is_read = last.is_none();
            progress.read_through = last.or_else(|| progress.read_through.take());
            let held = page.into_iter().filter_map(|(key, held)| Some((key, held?)));
            let page: Vec<Entry> =
                held.map(|(key, Versioned { version, change })| Entry { key, version, change }).collect();
            // Every key of a page may be younger than the view.
            if !page.is_empty() {
                return Ok(page);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::Value;

    fn entry(key: u8, version: Version, is_live: bool) -> Entry {
        let value = is_live.then(|| Value::from_json_text(&version.to_string()));
        Entry { key: format!("k{key:02}").into(), version, change: value.into() }
    }

    fn read_all(view: &PointInTimeView, bytes_max: usize) -> Vec<Entry> {
        let mut read = Vec::new();
        loop {
            let page = view.next_page(bytes_max).unwrap();
            if page.is_empty() {
                return read;
            }
            read.extend(page);
        }
    }

    /// The entries that a history up to `at` leaves, without tombstones.
    fn model(history: &[Entry], at: Version) -> Vec<Entry> {
        let mut newest: BTreeMap<Key, Entry> = BTreeMap::new();
        for entry in history.iter().filter(|entry| entry.version <= at) {
            newest.insert(entry.key.clone(), entry.clone());
        }
        newest.into_values().filter(|entry| !entry.change.is_delete()).collect()
    }

    fn live(entries: Vec<Entry>) -> Vec<Entry> {
        entries.into_iter().filter(|entry| !entry.change.is_delete()).collect()
    }

    proptest! {
        /// Writes and deletes between any pages change nothing of what is read.
        /// Shows R5, R50.
        #[test]
        fn a_view_shows_one_version_whatever_is_written_meanwhile(
            before in proptest::collection::btree_set(0u8..40, 0..40),
            writes in proptest::collection::vec((0u8..40, any::<bool>(), 0usize..4), 0..80),
            bytes_max in 1usize..600,
            drops_tombstones in any::<bool>(),
        ) {
            let store = Arc::new(Store::new());
            let mut version = 0;
            let mut write = |key: u8, is_live: bool| {
                version += 1;
                store.apply(&entry(key, version, is_live));
                if drops_tombstones {
                    store.drop_tombstones(version);
                }
            };
            before.iter().for_each(|key| write(*key, true));
            let expected = store.snapshot_page(None, usize::MAX);
            let view = store.open_view("", before.len() as u64, usize::MAX);
            let mut read = Vec::new();
            for (key, is_live, pages) in writes {
                for _ in 0..pages {
                    read.extend(view.next_page(bytes_max).unwrap());
                }
                write(key, is_live);
            }
            read.extend(read_all(&view, bytes_max));
            prop_assert_eq!(read, expected);
            prop_assert_eq!(view.preserved_bytes(), 0);
        }

        /// Entries arrive in any order and more than once, as at a quorum follower. The view is of the highest version held
        /// when it is opened, and is read once everything up to there is held.
        /// Shows R50, G7.
        #[test]
        fn a_view_takes_late_arrivals_in(
            writes in proptest::collection::vec((0u8..8, any::<bool>()), 1..60),
            seed in any::<u64>(), opened_after in 0usize..60, bytes_max in 1usize..600,
        ) {
            let history: Vec<Entry> =
                (1..).zip(writes).map(|(version, (key, is_live))| entry(key, version, is_live)).collect();
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut arrivals = history.clone();
            // Every entry overtakes some of those before it.
            for at in 0..arrivals.len() {
                let other = rng.usize(at.saturating_sub(12)..=at);
                arrivals.swap(at, other);
            }
            let store = Arc::new(Store::new());
            let (mut held, mut view, mut read) = (std::collections::BTreeSet::new(), None, Vec::new());
            let through = |held: &std::collections::BTreeSet<u64>| {
                held.iter().zip(1..).take_while(|(held, n)| **held == *n).count() as u64
            };
            for (nth, arrival) in arrivals.iter().enumerate() {
                if nth == opened_after.min(arrivals.len() - 1) {
                    view = Some(store.open_view("", store.highest_version(), usize::MAX));
                }
                // A duplicate is not applied again: its tombstone may be gone.
                if held.insert(arrival.version) {
                    store.apply(arrival);
                }
                if rng.bool() {
                    store.drop_tombstones(through(&held));
                }
                if let Some(view) = &view && through(&held) >= view.at() && rng.bool() {
                    read.extend(view.next_page(bytes_max).unwrap());
                }
            }
            let view = view.unwrap();
            read.extend(read_all(&view, bytes_max));
            prop_assert_eq!(live(read), model(&history, view.at()));
        }
    }

    #[test]
    fn preserved_contents_are_bounded() {
        let store = Arc::new(Store::new());
        (0..40).for_each(|key| {
            store.apply(&entry(key, u64::from(key) + 1, true));
        });
        let view = store.open_view("", 40, 500);
        assert!(!view.next_page(1).unwrap().is_empty());
        (0..40).for_each(|key| {
            store.apply(&entry(key, u64::from(key) + 41, true));
        });
        assert_eq!(view.next_page(1), Err(ViewError::Overflowed));
        assert_eq!(view.preserved_bytes(), 0, "nothing is kept for a view that cannot be read any more");
    }

    #[test]
    fn an_entry_that_comes_too_late_tears_the_view() {
        let store = Arc::new(Store::new());
        store.apply(&entry(1, 2, true));
        let view = store.open_view("", 2, usize::MAX);
        assert_eq!(view.next_page(1).unwrap().len(), 1);
        store.apply(&entry(0, 1, true));
        assert_eq!(view.next_page(1), Err(ViewError::Torn));
    }

    #[test]
    fn a_view_that_was_dropped_costs_nothing() {
        let store = Arc::new(Store::new());
        drop(store.open_view("", 0, usize::MAX));
        assert_eq!(store.open_views(), 1);
        store.apply(&entry(1, 1, true));
        assert_eq!(store.open_views(), 0);
    }
}
