//! Carries out the end of a session of Consul's API, for a client or because its TTL is over. For both modes.

use super::outcome::{TransactionRequest, WriteFailure, Written};
use crate::config::Limits;
use crate::store::consul::SessionEnd;
use crate::store::{Store, Transaction};

/// Plans the first step on this node's store. The leader resolves all further ones, which costs a raft cluster two commits each, but
/// cannot conflict: writers of a held key must not postpone the end.
pub(crate) async fn end_session<Done: Future<Output = Result<Written, WriteFailure>>>(
    end: SessionEnd,
    store: &Store,
    limits: &Limits,
    transact: impl Fn(TransactionRequest) -> Done,
) -> Result<(), WriteFailure> {
    let mut step = end.step(store, limits.max_body_bytes, limits.max_tail as usize);
    loop {
        let may_conflict = !step.is_unresolved();
        let written = transact(TransactionRequest { transaction: step.into(), quorum: None }).await?;
        match written.transaction {
            Some(outcome) if SessionEnd::is_over(&outcome) => return Ok(()),
            Some(outcome) if outcome.succeeded || may_conflict => step = Transaction::end_session(end),
            _ => return Err(WriteFailure::Undecided { message: "the leader does not know sessions".into() }),
        }
    }
}
