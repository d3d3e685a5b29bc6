//! One round: finds the index up to which the log must be applied before a read that began earlier is served.

use std::time::Duration;

use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::time::{Instant, timeout_at};

use super::{Proof, ReadIndexResult, not_confirmed};
use crate::reason::{Reason, Unavailable};
use crate::replication::raft::cluster::{Cluster, poll_until};
use crate::replication::raft::network::message::{ReadIndexReply, ReadIndexRequest};
use crate::replication::raft::network::{is_majority_with, other_voters};
use crate::wire::PeerPath;

/// The part of its lease that a leader relies on, in percent. The rest allows for clocks that run at different rates.
const LEASE_USED_PERCENT: u32 = 90;

/// Runs one round. [`Reason::NoLeader`] is worth a retry.
pub(super) async fn request_read_index(
    cluster: &Cluster,
    proof: Proof,
    deadline: Instant,
) -> ReadIndexResult {
    // This may be out of date, which does no harm: a leader responds only with proof that it leads.
    let Some(leader) = cluster.leader() else {
        return Err(no_leader("no leader is known"));
    };
    if leader.is_self {
        let confirmed = timeout_at(Instant::now() + cluster.peers.rpc_timeout, own_index(cluster, proof));
        return timeout_at(deadline, confirmed)
            .await
            .map_err(|_| not_confirmed())?
            .map_err(|_| no_quorum())?;
    }

    let time_limit = deadline.saturating_duration_since(Instant::now()).min(cluster.peers.rpc_timeout);
    let request = ReadIndexRequest { lease: proof == Proof::Lease };
    let call =
        cluster.peers.send(leader.storage_id, &leader.url, PeerPath::RaftReadIndex, request, time_limit);
    let reply = tokio::select! {
        biased;
        reply = call => reply,
        // A replaced leader asks its successor in turn. If that is this node, it queues behind this round.
        () = poll_until(|| cluster.leadership() != Some(leader.leadership())) => {
            return Err(no_leader(&format!("{} did not respond while it led", leader.node_id)));
        }
    };

    match reply {
        Ok(ReadIndexReply { index }) => Ok(index),
        // The question changes nothing, so it can be asked again after any error.
        Err(error) => {
            cluster.leader_doubted.notify_one();
            Err(no_leader(&format!("the leader at {} gave no response ({error})", leader.url)))
        }
    }
}

/// The read index of this node as the leader.
async fn own_index(cluster: &Cluster, proof: Proof) -> ReadIndexResult {
    let (peers, core) = (&cluster.peers, &cluster.core);
    let lease = peers.lease.duration * LEASE_USED_PERCENT / 100;
    // Without a valid lease, openraft sends a heartbeat and waits for it.
    let on_lease = LinearizerOption::new(Some(lease), true).with_wait_timeout(peers.rpc_timeout);
    let mut round = None;
    if proof == Proof::Majority {
        round = Some(begin_round(cluster).await);
    }
    let read = match core.get_read_log_id(on_lease).await {
        Ok((read, _)) => read,
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => return Err(deposed()),
        Err(error) => {
            // Logged only at debug level: its text is the whole membership in Rust's notation.
            tracing::debug!(%error, "no majority confirms this leader");
            return Err(no_quorum());
        }
    };
    let term = read.committed_leader_id().term;
    let round = match round {
        Some(round) => round,
        None if is_lease_honoured(cluster, term, lease) => return Ok(read.index()),
        None => begin_round(cluster).await,
    };
    let is_confirmed =
        || is_majority_with(cluster, |voter| peers.confirmations.has_confirmed(voter, term, round));
    tokio::select! {
        biased;
        () = peers.confirmations.until(is_confirmed) => Ok(read.index()),
        () = poll_until(|| !cluster.leads_in(term)) => Err(deposed()),
    }
}

/// Asks the members to confirm this leader, and returns the number of that round.
async fn begin_round(cluster: &Cluster) -> u64 {
    let round = cluster.peers.confirmations.begin();
    // It fails only if openraft has ended, and then nobody leads.
    let _ = cluster.core.trigger().heartbeat().await;
    round
}

fn is_lease_honoured(cluster: &Cluster, term: u64, within: Duration) -> bool {
    let lease = &cluster.peers.lease;
    is_majority_with(cluster, |voter| lease.is_honoured_by(voter, term, within))
        && !other_voters(cluster).into_iter().any(|voter| lease.is_declined_by(voter))
}

fn no_leader(what: &str) -> Unavailable {
    Unavailable::new(Reason::NoLeader, format!("{what}: try again"))
}

fn deposed() -> Unavailable {
    no_leader("the leadership has just gone to another node")
}

fn no_quorum() -> Unavailable {
    Unavailable::new(Reason::NoQuorum, "no majority confirms this leader: try again once more members are up")
}
