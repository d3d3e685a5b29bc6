//! Groups that delete many keys: atomic for readers, and in pages for the runtime, which also sends the heartbeats.

use std::sync::Arc;

use tokio::task::yield_now;
use tokio::time::Instant;

use super::Applier;
use crate::machine::Effect;
use crate::store::{Companion, Entry, Group, LeaseId, Store, Tied, Version};

/// Keys that are counted or removed before other tasks get their turn: about a millisecond.
pub(super) const PAGE_KEYS: usize = 512;

impl Applier {
    /// Applies a group. The deletes in key order at its end, as a prefix delete has them, are removed in pages. Returns the last version.
    pub(super) async fn put_large(
        &mut self,
        store: &Store,
        (mut entries, companion): (Vec<Entry>, Option<Companion>),
        group: Group,
        now: Instant,
    ) -> Version {
        // Deciding them was a step of its own.
        pause_after(entries.len()).await;
        // Without the first of them: its version tells the views that are opened from now on from the earlier ones.
        let count = entries
            .windows(2)
            .rev()
            .take_while(|pair| pair.iter().all(|entry| entry.change.is_delete()) && pair[0].key < pair[1].key)
            .count();
        let deletes: Arc<[Entry]> = entries.split_off(entries.len() - count).into();
        self.atomically(|applier| {
            let _whole = store.begin_group();
            applier.put_all(store, entries, companion, group, now);
            store.hide_deleted(deletes.clone(), applier.version);
            applier.version = group.last;
        });
        for page in deletes.chunks(PAGE_KEYS) {
            page.iter().for_each(|entry| self.store_entry(store, entry.clone(), group, now));
            pause_after(page.len()).await;
        }
        store.stop_hiding();
        group.last
    }

    /// Applies a group whose last entry deletes `lease`, and deletes its keys in the same group. Returns the last version.
    pub(super) async fn end_lease(
        &mut self,
        store: &Store,
        lease: LeaseId,
        (entries, companion): (Vec<Entry>, Option<Companion>),
        now: Instant,
    ) -> Version {
        let Some(Entry { mut version, change, .. }) = entries.last().cloned() else { return self.version };
        let mut group = Group { first: self.version + 1, last: version };
        for Tied { ties, keys } in store.tied_to(lease, PAGE_KEYS, usize::MAX) {
            group.last += keys.len() as u64;
            pause_after(ties.len()).await;
        }
        self.atomically(|applier| {
            let _whole = store.begin_group();
            applier.put_all(store, entries, companion, group, now);
            store.hide_keys_of(lease, version);
            applier.version = group.last;
        });
        for Tied { ties, keys } in store.tied_to(lease, PAGE_KEYS, usize::MAX) {
            for (key, _) in keys {
                version += 1;
                let entry = Entry { key, version, change: change.clone() };
                store.apply(&entry);
                // The key history leaves out the values of leased keys.
                self.machine.note(entry, group, Effect::Stored, now);
            }
            store.drop_tombstones(version);
            let count = ties.len();
            // Also the ties without a key, which earlier versions left behind.
            ties.into_iter().for_each(|tie| store.remove_tie(tie, group.last));
            pause_after(count).await;
        }
        assert_eq!(version, group.last, "R6: a lease had other keys than were counted");
        store.stop_hiding();
        version
    }
}

/// Gives other tasks their turn after work on that many keys, if they fill a page.
pub(crate) async fn pause_after(keys: usize) {
    if keys >= PAGE_KEYS {
        yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;
    use crate::storage::disk::Disk;
    use crate::storage::testing::Folder;
    use crate::store::{Change, Key, PointInTimeView, Transaction, TransactionOp, Ttl, Value};

    fn live_keys(view: &PointInTimeView) -> usize {
        let pages =
            std::iter::from_fn(|| Some(view.next_page(4 << 10).unwrap()).filter(|page| !page.is_empty()));
        pages.flatten().filter(|entry| !entry.change.is_delete() && entry.key.starts_with('k')).count()
    }

    /// Keeps out a prefix delete that holds up the heartbeats, and one of which readers see a part.
    #[tokio::test]
    async fn many_keys_are_deleted_atomically_while_other_tasks_run() {
        const KEYS: usize = 3 * PAGE_KEYS + 7;
        let directory = Folder::new();
        let mut applier = Applier::new(&directory.directory(), Disk::Threads).unwrap();
        let (reader, watches, now, kept) =
            (applier.reader(), applier.machine.watches.clone(), Instant::now(), Default::default());
        let (store, key) = (reader.store(), |nth: usize| Key::from(format!("k{nth:05}")));
        let lease = LeaseId::new(Ttl::new(Ttl::MAX).unwrap(), 1);
        applier.transact(&store, &lease.grant(), &kept, now).await;
        let (mut write, mut delete) = (Transaction::default(), Transaction::default());
        for nth in 0..=KEYS {
            write.change_with(lease, key(nth), Change::put(Value::from_json_text("1")));
            if nth != KEYS / 2 {
                delete.then.push(TransactionOp::Change { key: key(nth), change: Change::DELETE });
            }
        }
        applier.transact(&store, &write, &kept, now).await;
        let (before, after) = (applier.version, applier.version + KEYS as u64);
        let mut views: Vec<(Arc<PointInTimeView>, usize)> = Vec::new();
        let mut pauses = [0, 0];
        {
            let mut deleting = pin!(applier.transact(&store, &delete, &kept, now));
            while poll!(&mut deleting).is_pending() {
                let is_deleted = store.get(&key(0)).is_none();
                let (left, version) = if is_deleted { (1, after) } else { (KEYS + 1, before) };
                pauses[usize::from(is_deleted)] += 1;
                assert_eq!((0..=KEYS).filter_map(|nth| store.get(&key(nth))).count(), left);
                assert_eq!(store.page("_quorate/", None, usize::MAX).len(), left + 1, "ties and the lease");
                assert_eq!(watches.feed().above(before).unwrap().count(), 0);
                let view = reader.open_view("", usize::MAX);
                assert_eq!(view.at(), version);
                views.push((view, left));
                views.push((store.open_listing("", None, usize::MAX), left));
                let (view, expected) = views.remove(0);
                assert_eq!(live_keys(&view), expected);
            }
        }
        assert_eq!(pauses, [1, 3]);
        views.iter().for_each(|(view, expected)| assert_eq!(live_keys(view), *expected));
        assert_eq!((store.count(), store.tombstones(), applier.version), (3, 0, after));
        applier.advance();
        let groups = Vec::from_iter(watches.feed().above(before).unwrap().map(|change| change.group));
        assert_eq!(groups, vec![Group { first: before + 1, last: after }; KEYS]);
    }

    /// Keeps out a revocation that holds up the heartbeats, and one of which readers see a part.
    #[tokio::test]
    async fn a_large_lease_ends_atomically_while_other_tasks_run() {
        const KEYS: usize = 5 * PAGE_KEYS + 7;
        let directory = Folder::new();
        let mut applier = Applier::new(&directory.directory(), Disk::Threads).unwrap();
        let (reader, now) = (applier.reader(), Instant::now());
        let (store, key) = (reader.store(), |nth: usize| Key::from(format!("k{nth:05}")));
        let [ending, staying] = [1, 2].map(|number| LeaseId::new(Ttl::new(Ttl::MAX).unwrap(), number));
        for (lease, keys) in [(ending, 0..KEYS), (staying, KEYS..KEYS + 1)] {
            applier.transact(&store, &lease.grant(), &Default::default(), now).await;
            for nth in keys {
                let mut write = Transaction::default();
                write.change_with(lease, key(nth), Change::put(Value::from_json_text("1")));
                applier.transact(&store, &write, &Default::default(), now).await;
            }
        }
        let (before, revocation) = (applier.version, ending.revocation());
        // With the number of keys that each must show.
        let mut views: Vec<(Arc<PointInTimeView>, usize)> = Vec::new();
        let mut pauses = [0, 0];
        {
            let kept = Default::default();
            let mut revoking = pin!(applier.transact(&store, &revocation, &kept, now));
            while poll!(&mut revoking).is_pending() {
                let has_ended = store.get(&ending.key()).is_none();
                let left = if has_ended { 1 } else { KEYS + 1 };
                pauses[usize::from(has_ended)] += 1;
                assert_eq!((0..=KEYS).filter_map(|nth| store.get(&key(nth))).count(), left);
                assert_eq!(store.page("k", None, usize::MAX).len(), left);
                let records = store.page("_quorate/", None, usize::MAX).len();
                assert_eq!(records, left + if has_ended { 1 } else { 2 }, "ties and leases");
                let view = reader.open_view("", usize::MAX);
                assert_eq!(view.at(), if has_ended { before + 1 + KEYS as u64 } else { before });
                views.push((view, left));
                views.push((store.open_listing("", None, usize::MAX), left));
                // One of the oldest is read now, the others when all is over.
                let (view, expected) = views.remove(0);
                assert_eq!(live_keys(&view), expected);
            }
        }
        assert_eq!(pauses, [5, 5]);
        views.iter().for_each(|(view, expected)| assert_eq!(live_keys(view), *expected));
        assert_eq!((store.count(), store.tombstones(), applier.version), (3, 0, before + 1 + KEYS as u64));
    }
}
