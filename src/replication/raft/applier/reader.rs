//! What readers see of the applier: how far it is, and the outcomes of its entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;

use super::outcomes::RecentOutcomes;
use crate::machine::Machine;
use crate::replication::history::Applied;
use crate::replication::history::OpOutcome;
use crate::replication::raft::types::dedup::Dedup;
use crate::replication::raft::types::{WriteId, runtime};
use crate::store::{Group, KeptKeys, PointInTimeView, Store, Version};

/// The readers' access to the applier. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reader {
    pub machine: Machine,
    pub(super) applied: runtime::WatchReceiver<Applied>,
    pub(super) recent: Arc<Mutex<RecentOutcomes>>,
    pub(super) replayed: Arc<Mutex<Applied>>,
    pub(super) dedup: Arc<Mutex<Dedup>>,
    pub(super) turn: Arc<Mutex<Version>>,
    /// The writes with `keep_ttl` that this node has proposed. The log does not tell them from others.
    pub kept: Arc<Mutex<BTreeMap<WriteId, KeptKeys>>>,
}

impl Reader {
    /// The store. Installing a snapshot replaces it, so ask again for each read.
    pub(crate) fn store(&self) -> Arc<Store> {
        self.machine.store()
    }

    /// The store, and the version of the last entry applied to it.
    pub(crate) fn store_and_version(&self) -> (Arc<Store>, Version) {
        // A snapshot replaces first the one and then the other.
        let _turn = self.turn.lock();
        (self.store(), self.applied().version)
    }

    /// Opens a view of the store at the last version applied.
    pub(crate) fn open_view(&self, prefix: &str, preserved_bytes_max: usize) -> Arc<PointInTimeView> {
        self.between_groups(|store, version| store.open_view(prefix, version, preserved_bytes_max))
    }

    /// Calls `read` with the store and its version, which belong together: nothing is applied meanwhile.
    pub(crate) fn between_groups<T>(&self, read: impl FnOnce(&Arc<Store>, Version) -> T) -> T {
        let version = self.turn.lock();
        read(&self.store(), *version)
    }

    /// The last entry that is certainly applied to the store.
    pub(crate) fn applied(&self) -> Applied {
        *self.applied.borrow_watched()
    }

    /// The last entry that was applied before this member had caught up after its start.
    pub(crate) fn replayed(&self) -> Applied {
        *self.replayed.lock()
    }

    /// The outcome of the operation at `place` of the entry of `index`, and the versions that it was given, if they are several.
    pub(crate) fn outcome(&self, index: u64, place: usize) -> (OpOutcome, Option<Group>) {
        self.recent.lock().of(index, place)
    }

    /// The same for a write or delete, which may be in the log as a transaction.
    pub(crate) fn write_outcome(&self, index: u64, place: usize) -> (OpOutcome, Option<Group>) {
        self.recent.lock().of_write(index, place)
    }

    /// The writes that would count as repeats now.
    pub(crate) fn dedup(&self) -> Dedup {
        self.dedup.lock().clone()
    }

    /// Waits until `is_enough`.
    pub(crate) async fn wait_until(&self, is_enough: impl Fn(Applied) -> bool + Send) {
        let mut applied = self.applied.clone();
        // An error means that the applier has ended, and the node with it. Nothing will be applied any more.
        if applied.wait_until(move |applied| is_enough(*applied)).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
