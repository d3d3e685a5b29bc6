//! Keeps the leader from appending writes that would grow the store beyond `MAX_STORE_BYTES`.
//!
//! What a write does is decided when it is applied. So near the limit the leader rehearses a batch on top of its store. There it has one
//! batch in flight at a time, which makes that exact, unless entries of an earlier term or of a batch that timed out are still to be
//! applied. The store may then exceed the limit by those batches.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::batch::InFlight;
use crate::config::MemoryConfig;
use crate::replication::capacity::check_growth;
use crate::replication::outcome::WriteFailure;
use crate::replication::raft::applier::Reader;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::read::Reads;
use crate::replication::raft::storage::log::Log;
use crate::replication::raft::types::proposal::{Operation, Proposal};
use crate::store::{Action, Draft, Entry, Store, TransactionOp, data_bytes, growth};

/// The memory of what an intent writes is at most this many times its JSON: an empty value with a TTL comes closest.
const INTENT_GROWTH_MAX: usize = 6;

/// A member's limits, and its access to what they are checked against.
pub(crate) struct Capacity {
    pub memory: MemoryConfig,
    pub reader: Reader,
    pub reads: Reads,
    pub log: Log,
}

impl Capacity {
    /// Returns true if the store may grow by that many bytes.
    pub(crate) fn has_room_for(&self, growth: usize) -> bool {
        self.reader.store().footprint().data + growth <= self.memory.store_bytes
    }

    /// Returns false if a write of the batch may have to be rejected.
    pub(crate) fn fits(&self, batch: &[InFlight]) -> bool {
        let actions = || batch.iter().map(|write| &write.pending.action);
        // Far from the limit, no key is looked up.
        if self.has_room_for(actions().map(growth_max).sum()) {
            return true;
        }
        let store = self.reader.store();
        let mut room = self.room(&store);
        actions().all(|action| Proposal::of(action).is_ok_and(|proposal| room.reserve(&proposal).is_ok()))
    }

    /// Waits until a majority has confirmed this leader, and its whole log is applied. Before that, an earlier attempt of an idempotent
    /// request may be stored without this node's store showing it. Returns false if that takes too long.
    pub(crate) async fn settle(&self, cluster: &Cluster) -> bool {
        let deadline = Instant::now() + cluster.peers.rpc_timeout;
        let Ok(committed) = self.reads.index(deadline).await else { return false };
        let (_, end) = self.log.ends();
        let last = committed.max(end.saturating_sub(1));
        timeout_at(deadline, self.reader.wait_until(|applied| applied.index >= last)).await.is_ok()
    }

    pub(crate) fn room<'a>(&'a self, store: &'a Store) -> Room<'a> {
        let draft = Draft::new(store, self.reader.applied().version);
        Room { memory: &self.memory, draft, used: store.footprint().data }
    }
}

/// Lowers the number of records that an idempotent request allows to `count`, which fit into `IDEMPOTENCY_MAX_BYTES`. That number is in
/// the log, so all members forget the same records, whatever their own settings and releases.
pub(crate) fn bound_records(proposal: &mut Proposal, count: Option<usize>) {
    if let (Some(count), Proposal::Transaction(transaction)) = (count, proposal)
        && transaction.retry.is_some()
        && let Some(retry) = &mut Arc::make_mut(transaction).retry
    {
        retry.remember_at_most(count);
    }
}

/// The bytes that an action may add, whatever the store holds.
pub(crate) fn growth_max(action: &Action) -> usize {
    let of_operation = |operation: &TransactionOp| match operation {
        TransactionOp::Change { key, change } => data_bytes(key, change),
        TransactionOp::Read { .. } => 0,
    };
    match action {
        Action::Write(Operation { key, change, .. }) => data_bytes(key, change),
        Action::Intent(intent) => intent.size_bytes() * INTENT_GROWTH_MAX,
        Action::Transaction(transaction) => {
            transaction.then.iter().chain(&transaction.otherwise).map(of_operation).sum()
        }
    }
}

/// The room that a store has left after some proposals. `draft` is the store as it will be then.
pub(crate) struct Room<'a> {
    memory: &'a MemoryConfig,
    pub draft: Draft<'a>,
    used: usize,
}

impl Room<'_> {
    /// Adds a proposal, unless it would grow the store beyond its limit.
    pub(crate) fn reserve(&mut self, proposal: &Proposal) -> Result<(), WriteFailure> {
        let mut check = |draft: &Draft<'_>, entries: &[Entry]| {
            let growth = growth(entries, |key| draft.get(key));
            check_growth(self.used, growth, self.memory)?;
            self.used = self.used.saturating_add_signed(growth);
            Ok(())
        };
        match proposal {
            Proposal::Transaction(transaction) => self.draft.transact(transaction, check),
            Proposal::Write(operation) => {
                let entry = entry_of(operation, &self.draft);
                check(&self.draft, entry.as_slice())?;
                entry.into_iter().for_each(|entry| self.draft.apply(entry));
                Ok(())
            }
        }
    }
}

/// `None` if the operation's condition fails, or it deletes nothing.
fn entry_of(Operation { key, change, if_version }: &Operation, draft: &Draft<'_>) -> Option<Entry> {
    let held = draft.get(key).map_or(0, |held| held.version);
    let is_done = if_version.is_none_or(|expected| expected == held) && (held > 0 || !change.is_delete());
    is_done.then(|| Entry { key: key.clone(), version: draft.version() + 1, change: change.clone() })
}
