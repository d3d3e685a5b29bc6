//! Lets the leader resolve a request (`store/txn/resolution.rs`) against exactly the state to which its entry will be applied.
//!
//! The leader's store lacks whatever is in the log but not applied: entries of earlier terms, and of batches that timed out. So it keeps
//! its other batches out, and commits a blank entry as a barrier. Once that is applied, so is all before it. The resolved entry is then
//! appended only within the barrier's term, so no other leader's entry lies between the two.

use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::{Instant, timeout_at};

use crate::replication::outcome::WriteFailure;
use crate::replication::raft::cluster::{Cluster, Leader, poll_until};
use crate::replication::raft::machine::Reader;
use crate::replication::raft::types::proposal::Proposal;
use crate::replication::raft::types::{Command, LogId, Types};
use crate::store::GroupLimits;

/// Orders the batches that a leader appends.
pub(crate) struct Resolver {
    /// Shared by batches that need no resolution.
    turn: RwLock<()>,
    reader: Reader,
}

/// While this lives, no other batch is appended.
pub(crate) struct Barrier<'a> {
    _turn: RwLockWriteGuard<'a, ()>,
    reader: &'a Reader,
    /// The blank entry.
    pub log_id: LogId,
}

impl Resolver {
    pub(crate) fn new(reader: Reader) -> Resolver {
        Resolver { turn: RwLock::new(()), reader }
    }

    /// To be held while an ordinary batch is appended.
    pub(crate) async fn shared_turn(&self) -> RwLockReadGuard<'_, ()> {
        self.turn.read().await
    }

    /// Waits until the whole log is applied. `None` if the time or the leadership ends first.
    pub(crate) async fn barrier(
        &self,
        cluster: &Cluster,
        leader: &Leader,
        deadline: Instant,
    ) -> Option<Barrier<'_>> {
        let applied = async {
            let turn = self.turn.write().await;
            let log_id = cluster.core.write_blank().await.ok()?.log_id;
            Some(Barrier { _turn: turn, reader: &self.reader, log_id })
        };
        tokio::select! {
            biased;
            barrier = timeout_at(deadline, applied) => barrier.ok()?,
            () = poll_until(|| !cluster.leads_in(leader.term)) => None,
        }
    }
}

impl Barrier<'_> {
    /// What to append for a proposal. Everything appended since the barrier must have been applied.
    pub(crate) fn resolve(&self, cluster: &Cluster, proposal: &Proposal) -> Result<Proposal, WriteFailure> {
        let Proposal::Transaction(transaction) = proposal else { return Ok(proposal.clone()) };
        let limits = GroupLimits { bytes: cluster.settings.limits.max_body_bytes, keys: usize::MAX };
        let resolved = transaction.resolve(&self.reader.store(), limits).map_err(WriteFailure::Invalid)?;
        Ok(Proposal::Transaction(resolved.into()))
    }
}

/// Appends a command, and waits until it is applied. After a barrier, it is rejected in any term but that barrier's.
pub(crate) async fn append(
    cluster: &Cluster,
    command: Command,
    barrier: Option<LogId>,
) -> Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>> {
    let Some(barrier) = barrier else { return cluster.core.client_write(command).await };
    let (responder, applied) = ProgressResponder::complete_only();
    let request = cluster.core.write(command).with_leader(barrier.leader_id).responder(responder);
    request.await.map_err(RaftError::Fatal)?;
    applied.await.map_err(|_| RaftError::Fatal(Fatal::Stopped))?.map_err(RaftError::APIError)
}
