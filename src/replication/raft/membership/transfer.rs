//! Transfers the leadership, so that writes do not have to wait for an election.
//!
//! From the start of a transfer, the leader serves neither writes nor linearizable reads, and nothing but a
//! new term ends that. So the target must be up to date. If it does not take over, there is an election, in
//! which the leader may stand too (`background/slow_elections.rs`).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{Instant, timeout};

use super::majority::check_responding;
use super::member_to_change;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{MemberError, millis};
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::network::other_voters;
use crate::replication::raft::types::{StorageId, Types};

/// The time that the target of a transfer has to catch up first, well within the timeout of a command.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// Begins to transfer the leadership to the member with this name. Returns the term in which it began.
pub(crate) async fn transfer_to(cluster: &Cluster, node_id: &str) -> Result<u64, MemberError> {
    let term = || cluster.core.metrics().borrow_watched().current_term;
    let member = member_to_change(cluster, node_id)?;
    if !member.is_voter {
        let kind = if cluster.is_replica(member.storage_id) { "a read replica" } else { "a learner" };
        return Err(MemberError::Invalid(format!("{node_id} is {kind}: it cannot lead")));
    }
    if member.storage_id == cluster.peers.storage_id {
        // openraft would accept no more writes, and wait for itself.
        return Ok(term());
    }

    check_responding(cluster, &[&BTreeSet::from([member.storage_id])], "it cannot lead").await?;
    let is_up_to_date = timeout(CATCH_UP_MAX, keeps_up(cluster, member.storage_id)).await.is_ok();

    // The leader or the members may have changed meanwhile.
    member_to_change(cluster, node_id)?;
    if !is_up_to_date {
        let message = format!(
            "nothing was changed: {node_id} is still catching up, and writes would have to wait for it; \
             try again once it is in sync"
        );
        return Err(MemberError::Unavailable(Unavailable::new(Reason::FollowersDown, message)));
    }

    let term = term();
    begin_transfer(cluster, member.storage_id)
        .await
        .map_err(|error| MemberError::Failed(error.to_string()))?;
    Ok(term)
}

async fn begin_transfer(cluster: &Cluster, target: StorageId) -> Result<(), Fatal<Types>> {
    cluster.transfer_begun.notify_one();
    cluster.core.trigger().transfer_leader(target).await
}

/// Completes once a member has caught up so quickly that the log has hardly grown meanwhile.
async fn keeps_up(cluster: &Cluster, member: StorageId) {
    loop {
        let begun = Instant::now();
        caught_up(cluster, member).await;
        if begun.elapsed() <= cluster.settings.contact_timeout() {
            return;
        }
    }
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

/// [Steps down](step_down) for good, because this node stops.
pub(crate) async fn resign(cluster: &Cluster) {
    cluster.bar_elections();
    step_down(cluster).await;
}

/// If this node leads, transfers the leadership to a voter that is up to date, and waits until another node
/// is known to lead. Gives up after the longest election timeout: then there is an election, as after a crash.
pub(crate) async fn step_down(cluster: &Cluster) {
    let Some(target) = transfer_target(cluster).filter(|_| cluster.is_leader()) else { return };
    assert_ne!(target, cluster.peers.storage_id, "G3: a leader would pass the leadership to itself");
    if let Err(error) = begin_transfer(cluster, target).await {
        tracing::debug!(%error, "the leadership could not be transferred");
        return;
    }

    let mut metrics = cluster.core.metrics();
    // Writes that arrive meanwhile, from clients and from other nodes, go to the new leader once it is known.
    let is_elsewhere = || cluster.leader().is_some_and(|leader| !leader.is_self);
    let is_over = async { while !is_elsewhere() && metrics.changed().await.is_ok() {} };
    let _ = timeout(cluster.settings.member.election_timeout_max, is_over).await;
}

/// The voter that can take over soonest. `None`: no other voter is up.
fn transfer_target(cluster: &Cluster) -> Option<StorageId> {
    // Cloned, because `time_since_answer` borrows the metrics too, and two borrows at a time could deadlock.
    let metrics = cluster.core.metrics().borrow_watched().clone();
    let replication = metrics.replication.as_ref()?;
    let voters = other_voters(cluster);

    let is_up = |voter: &StorageId| {
        let missed =
            cluster.time_since_answer(*voter).map(|silent| cluster.missed_heartbeats(millis(silent)));
        missed.is_some_and(|missed| missed < cluster.settings.limits.max_missed_heartbeats)
    };
    if !voters.iter().any(is_up) {
        return None;
    }

    // The target stands only once it holds the whole log. So a voter that has missed a few heartbeats is a
    // better one than a voter that is catching up. Of equals, the longest silent may just have stopped.
    voters.into_iter().max_by_key(|voter| {
        let matching = replication.get(voter).copied().flatten();
        let is_up_to_date = matching >= metrics.local_committed;
        (is_up_to_date, is_up(voter), matching, cluster.time_since_answer(*voter).map(Reverse))
    })
}
