//! Keeps the leader from appending writes that would grow the store beyond `MAX_STORE_BYTES`.
//!
//! What a write does is decided when it is applied. So near the limit the leader rehearses a batch on top of its store. There it has one
//! batch in flight at a time, which makes that exact, unless entries of an earlier term or of a batch that timed out are still to be
//! applied. The store may then exceed the limit by those batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use super::batch::{InFlight, refuse};
use crate::config::MemoryConfig;
use crate::replication::capacity::check_growth;
use crate::replication::outcome::WriteFailure;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::machine::Reader;
use crate::replication::raft::read::Reads;
use crate::replication::raft::storage::log::Log;
use crate::replication::raft::types::proposal::{Operation, Proposal};
use crate::store::{Entry, Key, Skips, Store, TransactionOp, Version, Versioned, data_bytes, growth};

/// A member's limits, and its access to what they are checked against.
pub(crate) struct Capacity {
    pub memory: MemoryConfig,
    pub reader: Reader,
    pub reads: Reads,
    pub log: Log,
}

impl Capacity {
    /// Rejects the writes that do not fit. Returns those to append, and those to hold back for another attempt.
    pub(crate) async fn admit(
        &self,
        cluster: &Cluster,
        mut batch: Vec<InFlight>,
    ) -> (Vec<InFlight>, Vec<InFlight>) {
        let mut held = Vec::new();
        if !self.fits(&batch) {
            if self.settle(cluster).await.is_none() {
                return (Vec::new(), batch);
            }
            let mut rehearsal = self.rehearsal();
            for write in std::mem::take(&mut batch) {
                match rehearsal.add(&write.pending.proposal) {
                    Ok(()) => batch.push(write),
                    Err(full) => held.extend(refuse(write, full)),
                }
            }
        }
        self.bound_records(&mut batch);
        (batch, held)
    }

    /// Returns true if the store may grow by that many bytes.
    pub(crate) fn has_room_for(&self, growth: usize) -> bool {
        self.reader.store().footprint().data + growth <= self.memory.store_bytes
    }

    fn fits(&self, batch: &[InFlight]) -> bool {
        let proposals = || batch.iter().map(|write| &write.pending.proposal);
        // Far from the limit, no key is looked up.
        if self.has_room_for(proposals().map(growth_max).sum()) {
            return true;
        }
        let mut rehearsal = self.rehearsal();
        proposals().all(|proposal| rehearsal.add(proposal).is_ok())
    }

    /// Waits until a majority has confirmed this leader, and its whole log is applied. Before that, an earlier attempt of an idempotent
    /// request may be stored without this node's store showing it.
    async fn settle(&self, cluster: &Cluster) -> Option<()> {
        let deadline = Instant::now() + cluster.peers.rpc_timeout;
        let committed = self.reads.index(deadline).await.ok()?;
        let (_, end) = self.log.ends();
        let last = committed.max(end.saturating_sub(1));
        timeout_at(deadline, self.reader.wait_until(|applied| applied.index >= last)).await.ok()
    }

    fn rehearsal(&self) -> Rehearsal<'_> {
        let (store, version) = (self.reader.store(), self.reader.applied().version);
        let used = store.footprint().data;
        Rehearsal {
            memory: &self.memory,
            store,
            version,
            used,
            changed: BTreeMap::new(),
            requests: BTreeSet::new(),
        }
    }

    /// Lowers the number of records that idempotent requests allow, to what fits into `IDEMPOTENCY_MAX_BYTES`. That number is in the
    /// log, so all members forget the same records, whatever their own settings and releases.
    fn bound_records(&self, batch: &mut [InFlight]) {
        let Some(count) = self.reader.store().requests_within(self.memory.idempotency_bytes) else { return };
        for write in batch {
            if let Proposal::Transaction(transaction) = &mut write.pending.proposal
                && transaction.retry.is_some()
                && let Some(retry) = &mut Arc::make_mut(transaction).retry
            {
                retry.remember_at_most(count);
            }
        }
    }
}

/// The bytes that a proposal may add, whatever the store holds.
pub(crate) fn growth_max(proposal: &Proposal) -> usize {
    let of_operation = |operation: &TransactionOp| match operation {
        TransactionOp::Change { key, change } => data_bytes(key, change),
        TransactionOp::Read { .. } => 0,
    };
    match proposal {
        Proposal::Write(Operation { key, change, .. }) => data_bytes(key, change),
        Proposal::Transaction(transaction) => {
            transaction.then.iter().chain(&transaction.otherwise).map(of_operation).sum()
        }
    }
}

/// A store as it will be after some proposals.
struct Rehearsal<'a> {
    memory: &'a MemoryConfig,
    store: Arc<Store>,
    version: Version,
    used: usize,
    changed: BTreeMap<Key, Versioned>,
    /// The names of the idempotent requests among the proposals.
    requests: BTreeSet<String>,
}

impl Rehearsal<'_> {
    /// Adds a proposal, unless it would grow the store beyond its limit.
    fn add(&mut self, proposal: &Proposal) -> Result<(), WriteFailure> {
        let (entries, request) = match proposal {
            Proposal::Write(operation) => (Vec::from_iter(self.entry_of(operation)), None),
            Proposal::Transaction(transaction) => {
                let request = transaction.retry.as_ref().map(|retry| retry.key());
                if request.as_ref().is_some_and(|request| self.requests.contains(request)) {
                    return Ok(());
                }
                // One that is invalid, or a replay, changes nothing. The state machine gives it its outcome.
                // Not the store's skips: the versions of a rehearsal may come to name other values.
                let Ok(decided) =
                    transaction.decide(self.version, &Skips::default(), |key| self.held(key), |_| None)
                else {
                    return Ok(());
                };
                (decided.bookkeeping.into_iter().chain(decided.entries).collect(), request)
            }
        };
        let growth = growth(&entries, |key| self.held(key));
        check_growth(self.used, growth, self.memory)?;
        self.used = self.used.saturating_add_signed(growth);
        self.requests.extend(request);
        for Entry { key, version, change } in entries {
            self.version = version;
            self.changed.insert(key, Versioned { version, change });
        }
        Ok(())
    }

    /// `None` if the operation's condition fails, or it deletes nothing.
    fn entry_of(&self, Operation { key, change, if_version }: &Operation) -> Option<Entry> {
        let held = self.held(key).filter(|held| !held.change.is_delete()).map_or(0, |held| held.version);
        let is_done = if_version.is_none_or(|expected| expected == held) && (held > 0 || !change.is_delete());
        is_done.then(|| Entry { key: key.clone(), version: self.version + 1, change: change.clone() })
    }

    fn held(&self, key: &str) -> Option<Versioned> {
        self.changed.get(key).cloned().or_else(|| self.store.get(key))
    }
}
