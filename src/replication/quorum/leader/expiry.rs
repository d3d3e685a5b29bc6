//! The writes with which the leader applies an expiry.

use std::sync::Arc;

use super::Leader;
use super::write::WriteOptions;
use crate::machine::expiry::{DELETES_MAX, Leadership};
use crate::mode::Durability;
use crate::replication::intents::end_session;
use crate::replication::outcome::Request;
use crate::store::consul::{SessionEnd, SessionId};
use crate::store::{
    Comparison, DueChange, Expected, Graces, Operation, Transaction, TransactionOp, lease_of,
};

impl Leader {
    /// Applies expiries while clients can write, and so keep their leases alive. Never ends.
    pub(crate) async fn expire(self: Arc<Self>, graces: Graces) {
        let leadership = || if self.ready().is_ok() { Leadership::Own } else { Leadership::Vacant };
        // They leave most of the tail to clients.
        let deletes_max = (self.settings.limits.max_tail / 4).clamp(1, DELETES_MAX as u64) as usize;
        self.machine
            .expirations
            .clone()
            .run(leadership, graces, deletes_max, |due| self.write_due(due))
            .await;
    }

    /// Applies an expiry, unless its key was written again. One that is rejected is due again, and one whose outcome is unknown is stored here.
    /// Nobody is told of it, so it waits for no disk.
    pub(super) async fn write_due(&self, DueChange { key, change, if_version }: DueChange) {
        if let Some(id) = SessionId::of_key(&key) {
            let end = SessionEnd { id, expired: Some(if_version) };
            let _ = Box::pin(end_session(end, |request| self.submit(request, Durability::Memory))).await;
            return;
        }
        if lease_of(&key).is_none() {
            let write = Operation { key, change, if_version: Some(if_version) };
            let _ = self.write(write, WriteOptions::OWN).await;
            return;
        }
        // Only a transaction takes the keys along.
        let comparisons = vec![Comparison { key: key.clone(), expected: Expected::Version(if_version) }];
        let then = vec![TransactionOp::Change { key, change }];
        let request = Request::new(Transaction { comparisons, then, ..Transaction::default() });
        let _ = Box::pin(self.submit(request, Durability::Memory)).await;
    }
}
