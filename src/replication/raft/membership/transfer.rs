//! Transfers the leadership, so that writes do not have to wait for an election.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;

use super::majority::check_responding;
use super::member_to_change;
use crate::replication::outcome::{MemberError, millis};
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::types::{StorageId, Types};

/// The time that the target of a transfer has to catch up first, well within the timeout of a command.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// Transfers the leadership to the member with this name. The transfer is under way when this returns.
pub(crate) async fn transfer_to(cluster: &Cluster, node_id: &str) -> Result<(), MemberError> {
    let member = member_to_change(cluster, node_id)?;
    if !member.is_voter {
        let kind = if cluster.is_replica(member.storage_id) { "a read replica" } else { "a learner" };
        return Err(MemberError::Invalid(format!("{node_id} is {kind}: it cannot lead")));
    }
    if member.storage_id == cluster.peers.storage_id {
        // openraft would accept no more writes, and wait for itself.
        return Ok(());
    }
    // The leader would accept no more writes, until an election.
    check_responding(cluster, &[&BTreeSet::from([member.storage_id])], "it cannot lead").await?;
    // Writes wait from the start of the transfer, and a target that lags for an election timeout gives it up.
    let _ = timeout(CATCH_UP_MAX, caught_up(cluster, member.storage_id)).await;
    // The leader or the members may have changed meanwhile.
    member_to_change(cluster, node_id)?;
    let transferred = cluster.core.trigger().transfer_leader(member.storage_id).await;
    transferred.map_err(|error| MemberError::Failed(error.to_string()))
}

/// Completes once a member holds the log as it is now, or this node no longer replicates to it.
async fn caught_up(cluster: &Cluster, member: StorageId) {
    let mut metrics = cluster.core.metrics();
    let last = metrics.borrow_watched().last_log_index;
    let lags = |metrics: &RaftMetrics<Types>| {
        let matching = metrics.replication.as_ref().and_then(|members| members.get(&member));
        matching.is_some_and(|matching| matching.map(|at| at.index) < last)
    };
    while lags(&metrics.borrow_and_update()) && metrics.changed().await.is_ok() {}
}

/// If this node leads, transfers the leadership to the voter that is up and has the longest log, and waits until
/// another node is known to lead. Gives up after the longest election timeout: then there is an election, as after a
/// crash.
pub(crate) async fn step_down(cluster: &Cluster) {
    let Some(target) = transfer_target(cluster).filter(|_| cluster.is_leader()) else { return };
    assert_ne!(target, cluster.peers.storage_id, "G3: a leader would pass the leadership to itself");
    if let Err(error) = cluster.core.trigger().transfer_leader(target).await {
        tracing::debug!(%error, "the leadership could not be transferred");
        return;
    }
    let mut metrics = cluster.core.metrics();
    // Writes that arrive meanwhile, from clients and from other nodes, go to the new leader once it is known.
    let is_elsewhere = || cluster.leader().is_some_and(|leader| !leader.is_self);
    let is_over = async { while !is_elsewhere() && metrics.changed().await.is_ok() {} };
    let _ = timeout(cluster.settings.member.election_timeout_max, is_over).await;
}

fn transfer_target(cluster: &Cluster) -> Option<StorageId> {
    // The metrics are released at the end of this block: `time_since_answer` borrows them too, and two borrows at a
    // time could deadlock.
    let voters: Vec<(StorageId, Option<u64>)> = {
        let metrics = cluster.core.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let matching = |id| replication.get(&id).copied().flatten().map(|at| at.index);
        let others = metrics.membership_config.voter_ids().filter(|id| *id != metrics.id);
        others.map(|id| (id, matching(id))).collect()
    };
    let is_up = |silent: Duration| {
        cluster.missed_heartbeats(millis(silent)) < cluster.settings.limits.max_missed_heartbeats
    };
    // A leader accepts no more writes once it transfers, so a target that is down would cost an election.
    let up = voters.into_iter().filter(|(id, _)| cluster.time_since_answer(*id).is_some_and(is_up));
    // The target stands for election only once it holds the whole log of the leader, so the longest log is the fastest.
    up.max_by_key(|(_, matching)| *matching).map(|(id, _)| id)
}
