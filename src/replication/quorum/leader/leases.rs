//! The end of a lease, and the removal of the ties that are left over.
//!
//! The group that deletes a lease deletes its ties and keys too. They are listed under the lock that assigns the versions, so no key is
//! attached and no keep-alive accepted in between. Followers get ordinary deletes, and need to know nothing of leases.
//!
//! A *sweep* deletes the rest in the background: the tie of a key that has left its lease, and what did not fit into the group. Such a
//! lease is gone with the first group, so it cannot be renewed with a part of its keys. What is to be swept follows from the store
//! alone, and the next leader finishes it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::write::{Admitted, Stored, WriteOptions};
use super::{Core, Leader};
use crate::mode::Durability;
use crate::reason::Unavailable;
use crate::replication::quorum::backlog::Size;
use crate::replication::quorum::dependency::Dependency;
use crate::store::{Change, DeleteReason, Entry, Key, LeaseId, Version};

/// Ties in one group, at most. With their keys they are as many deletes as a prefix delete may have.
const TIES_MAX: u64 = 16_384;
/// The pause before a sweep, in which more ties collect, and before a rejected one is tried again.
const SWEEP_PAUSE: Duration = Duration::from_millis(50);

/// The work of the next sweep.
#[derive(Default)]
pub(super) struct Leftovers {
    /// Ties that may have lost their key or their lease.
    ties: BTreeSet<Key>,
    /// Leases that may have left keys behind, and the delete that ended each.
    ended: Vec<(LeaseId, Change)>,
    /// The newest version that took a key off a lease.
    last_detached: Version,
}

impl Leader {
    /// The ties and their bytes that one group may delete, each with its key. It takes half of the tail at most, or other writes
    /// could keep it out for ever.
    fn page_limits(&self) -> (usize, usize) {
        let limits = &self.settings.limits;
        let beside_a_batch = limits.max_peer_body_bytes.saturating_sub(limits.batch_max_bytes);
        let ties = (limits.max_tail / 4).clamp(1, TIES_MAX) as usize;
        (ties, (beside_a_batch.min(limits.backlog_max_bytes) / 4).max(1))
    }

    /// If the last of `entries` ends a lease, adds the deletes of its ties and keys, and returns what they depend on.
    pub(super) fn end_lease(&self, core: &Core, entries: &mut Vec<Entry>) -> Option<Dependency> {
        let end = entries.last()?.clone();
        let lease = self.store.lease_ended_by(&end)?;
        let (count_max, bytes_max) = self.page_limits();
        let tied = self.store.tied_to(lease, count_max, bytes_max).next().unwrap_or_default();
        let keys = tied.ties.into_iter().chain(tied.keys.into_iter().map(|(key, _)| key));
        entries.extend(deletes(keys, &end.change, end.version));
        // A key that has left the lease stays. If only the end survived this leader, that key would outlive its lease.
        Some(Dependency::Absence(core.leftovers.last_detached))
    }

    /// Records what an entry leaves to be swept. To be called before it is applied.
    pub(super) fn note_leftovers(&self, core: &mut Core, entry: &Entry) {
        if let Some(lease) = self.store.lease_ended_by(entry) {
            core.leftovers.ended.push((lease, entry.change.clone()));
        } else if let Some(tie) = self.store.tie_of(&entry.key) {
            core.leftovers.ties.insert(tie);
            core.leftovers.last_detached = entry.version;
        } else {
            return;
        }
        self.sweep_wanted.notify_one();
    }

    /// Has every tie of a recovered or restored store examined: an earlier leader may have been lost before its sweep.
    pub(crate) fn inherit_leftovers(&self, core: &mut Core) {
        core.leftovers.ties = self.store.ties().into_iter().collect();
        self.sweep_wanted.notify_one();
    }

    /// Sweeps whenever there is work. Never ends.
    pub(crate) async fn sweep_leftovers(self: Arc<Self>) {
        loop {
            self.sweep_wanted.notified().await;
            sleep(SWEEP_PAUSE).await;
            self.sweep().await;
        }
    }

    pub(super) async fn sweep(&self) {
        let (ties, ended) = {
            let leftovers = &mut self.core.lock().leftovers;
            (std::mem::take(&mut leftovers.ties), std::mem::take(&mut leftovers.ended))
        };
        let (count_max, bytes_max) = self.page_limits();
        for (lease, change) in ended {
            for page in self.store.tied_to(lease, count_max, bytes_max) {
                self.sweep_page(&page.ties, &change).await;
            }
            yield_now().await;
        }
        let mut ties = ties.into_iter().peekable();
        while ties.peek().is_some() {
            let (mut page, mut bytes) = (Vec::new(), 0);
            while let Some(tie) = ties.next_if(|_| page.len() < count_max && bytes < bytes_max) {
                bytes += Entry { key: tie.clone(), version: 0, change: Change::DELETE }.size_bytes();
                page.push(tie);
            }
            // Why an earlier leader ended a lease is not stored.
            self.sweep_page(&page, &Change::Delete { reason: DeleteReason::Expired }).await;
        }
    }

    async fn sweep_page(&self, ties: &[Key], change: &Change) {
        loop {
            let now = Instant::now();
            match self.store_sweep(ties, change, now) {
                // One whose outcome is unknown is stored here, and is replicated all the same.
                Ok(Some(stored)) => {
                    let _ = self.replicate(stored, now + self.settings.limits.write_timeout).await;
                    return;
                }
                Ok(None) => return yield_now().await,
                Err(_) => sleep(SWEEP_PAUSE).await,
            }
        }
    }

    /// Deletes what is left over of these ties now. They were found without the lock, and a key may have been attached again since.
    fn store_sweep(
        &self,
        ties: &[Key],
        change: &Change,
        now: Instant,
    ) -> Result<Option<Stored>, Unavailable> {
        let mut core = self.core.lock();
        let quorum = self.write_quorum();
        self.check_serving(&core)?;
        self.check_followers(&core, quorum)?;

        let entries: Vec<Entry> = deletes(self.store.left_over(ties), change, core.version).collect();
        if entries.is_empty() {
            return Ok(None);
        }

        self.check_admission(&core, Size::of(&entries), quorum, Durability::Memory)?;

        // It must not survive the writes that made these ties useless.
        let depends_on = self.missing_somewhere(&core, &[Dependency::Absence(core.version)]);
        let admitted = Admitted { entries, depends_on, companion: None };
        Ok(Some(self.append(&mut core, admitted, WriteOptions::OWN, now)))
    }
}

fn deletes(
    keys: impl IntoIterator<Item = Key>,
    change: &Change,
    last: Version,
) -> impl Iterator<Item = Entry> {
    keys.into_iter().zip(last + 1..).map(|(key, version)| Entry { key, version, change: change.clone() })
}
