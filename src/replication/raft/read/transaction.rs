//! A transaction that only reads, on this member's own store. It takes no entry of the log.

use std::sync::Arc;

use crate::replication::outcome::{Committed, WriteFailure, Written};
use crate::store::{Action, Draft, GroupLimits, Store, Version};

/// Decides an action that [only reads](Action::only_reads) on a store at `version`. `acks` followers have
/// confirmed the leader.
pub(crate) fn decide(
    action: Action,
    store: &Store,
    version: Version,
    limits: GroupLimits<'_>,
    acks: usize,
) -> Result<Committed, WriteFailure> {
    let (transaction, report) = match action {
        Action::Transaction(transaction) => (transaction, None),
        Action::Intent(intent) => {
            let draft = Draft::new(store, version);
            let (resolved, report) = intent.resolve(&draft, limits).map_err(WriteFailure::Invalid)?;
            (Arc::new(resolved), report)
        }
        Action::Write(_) => unreachable!("a write is no read"),
    };

    let outcome = transaction.decide(version, &store.skips, |key| store.get(key), |_| None)?.outcome;
    let written = Written { transaction: Some(Arc::new(outcome)), ..Written::here(version, acks, acks) };
    Ok(Committed { written, report })
}
