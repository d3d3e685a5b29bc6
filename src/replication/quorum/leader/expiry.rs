//! The writes with which the leader applies an expiry.

use std::sync::Arc;

use super::Shared;
use crate::mode::Durability;
use crate::replication::expiry::DELETES_MAX;
use crate::replication::outcome::{TransactionRequest, Write};
use crate::store::{
    Comparison, DueChange, Expected, Key, LeaseId, Tied, Transaction, TransactionOp, lease_of,
};

impl Shared {
    /// Deletes that may be in flight. They leave most of the tail to clients.
    pub(crate) fn deletes_max(&self) -> usize {
        (self.settings.limits.max_tail / 4).clamp(1, DELETES_MAX as u64) as usize
    }

    /// Applies an expiry, unless its key was written again. One that is rejected is due again, and one whose outcome is unknown is stored here.
    /// Nobody is told of it, so it waits for no disk.
    pub(crate) async fn write_due(self: Arc<Self>, due: DueChange) {
        // This mode grants no leases, but a backup of raft mode may hold some.
        if let Some(lease) = lease_of(&due.key) {
            return Box::pin(self.end_lease(lease, due)).await;
        }
        let DueChange { key, change, if_version } = due;
        let write = Write { key, change, quorum: None, if_version: Some(if_version), is_traced: false };
        let _ = self.write(write, Durability::Memory).await;
    }

    /// Deletes a lease and its keys. A group must fit into the tail and into one message, so a large lease takes several, and goes with the
    /// last of them.
    async fn end_lease(&self, lease: LeaseId, due: DueChange) {
        let limits = &self.settings.limits;
        // Each key is deleted together with its tie, which is the longer of the two.
        let bytes_max = limits.batch_max_bytes.min(limits.max_body_bytes) / 2;
        let mut pages = self.store.tied_to(lease, self.deletes_max(), bytes_max).peekable();
        let (prefix, mut is_last) = (lease.tie(""), false);
        while !is_last {
            let Tied { ties, keys } = pages.next().unwrap_or_default();
            is_last = pages.peek().is_none();
            // They were found without the lock. If one of them was written since, the lease is due again soon.
            let at = |(key, version)| Comparison { key, expected: Expected::Version(version) };
            let comparisons =
                [(due.key.clone(), due.if_version)].into_iter().chain(keys.clone()).map(at).collect();
            // A key that was overwritten has left the lease. Reading it makes the expiry depend on that write.
            let once_tied = ties.iter().filter_map(|tie| tie.strip_prefix(&*prefix));
            let mut then: Vec<_> = once_tied.map(|key| TransactionOp::Read { key: key.into() }).collect();
            let deleted = is_last.then(|| due.key.clone()).into_iter().chain(ties);
            let deleted = deleted.chain(keys.into_iter().map(|(key, _)| key));
            then.extend(deleted.map(|key: Key| TransactionOp::Change { key, change: due.change.clone() }));
            let transaction =
                Transaction { comparisons, then, reads_versions: true, ..Transaction::default() };
            let written = self
                .transact(
                    TransactionRequest { transaction: transaction.into(), quorum: None },
                    Durability::Memory,
                    false,
                )
                .await;
            if !written.is_ok_and(|written| written.transaction.is_some_and(|outcome| outcome.succeeded)) {
                return;
            }
        }
    }
}
