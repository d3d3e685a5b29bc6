//! Replaces a leader that reaches its followers while a majority cannot call it, as behind a firewall that drops incoming connections.
//! It could lead for ever, and no write at those members would succeed.
//!
//! A member whose forwarded write or read gets no response probes the leader. If that fails although heartbeats still arrive, it sends the
//! voters a pre-vote marked as a transfer of the leadership. A voter agrees if it has no leader that it hears and can call, and can call
//! the candidate. With a majority the candidate starts an election as if the leader had asked for it. So the new leader is connected with a
//! majority in both directions, and is not replaced in turn. The candidate and each voter first let the leader's lease run out (`lease`).

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::{join, try_join};
use futures::stream::FuturesUnordered;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{Instant, sleep, sleep_until};

use super::super::cluster::{Cluster, Leader, poll_until};
use super::super::format::rpc::VoteRequest;
use super::super::types::{StorageId, Vote};
use super::probe::{is_majority_with, other_voters, pre_vote, probe_interval, responds};
use crate::observe::REPEATED;

/// The response of a voter has this many times as long as others, because it probes first.
const AGREEMENT_TIMEOUTS: u32 = 2;

/// An unreachable leader gets no pre-vote for this many times the timeout of a message: long enough for another member to be elected.
const PASSED_OVER_TIMEOUTS: u32 = 3;

/// Checks the leader whenever a call to it has failed, and takes over if a majority cannot call it.
pub(in super::super) async fn replace_unreachable_leader(cluster: Arc<Cluster>) {
    loop {
        cluster.leader_doubted.notified().await;
        if let Some(leader) = cluster.leader().filter(|leader| !leader.is_self) {
            tokio::select! {
                biased;
                // Its successor may need the same check, which must not wait for voters that are down.
                () = poll_until(|| cluster.leadership() != Some(leader.leadership())) => {}
                () = take_over_if_agreed(&cluster, &leader) => {}
            }
        }
        sleep(probe_interval(&cluster)).await;
    }
}

async fn take_over_if_agreed(cluster: &Cluster, leader: &Leader) {
    let own_id = cluster.peers.storage_id;
    let may_stand = || cluster.is_voter(own_id) && !cluster.is_barred();
    let unreachable = async { is_unreachable(cluster, leader).await.ok_or(()) };
    let agreed = async {
        // A leader that was only slow has responded by then, and the others are not troubled.
        sleep(probe_interval(cluster)).await;
        Ok(may_stand() && majority_agrees(cluster, leader).await)
    };
    let Ok(((), true)) = try_join(unreachable, agreed).await else { return };
    let _withheld = cluster.peers.lease.outlast(leader.term + 1).await;
    // Members whose writes failed at the same moment would split the vote.
    sleep(cluster.settings.member.election_timeout_min.mul_f64(fastrand::f64())).await;
    if may_stand() {
        tracing::warn!(
            leader = leader.node_id,
            "a majority cannot call the leader: this member stands for election"
        );
        let request =
            TransferLeaderRequest::new(Vote::new_committed(leader.term, leader.storage_id), own_id, None);
        // It fails only if the term is over, or openraft has ended.
        let _ = cluster.core.handle_transfer_leader(request).await;
    }
}

/// Returns true if the leader is heard, but responds to no probe. One that is not heard is left to the usual election.
async fn is_unreachable(cluster: &Cluster, leader: &Leader) -> bool {
    let begun = Instant::now();
    if responds(cluster, leader.storage_id).await || !is_still_heard(cluster, leader, begun).await {
        return false;
    }
    tracing::warn!(
        target: REPEATED,
        "the leader {} reaches this member, but cannot be called at {}: check the firewall, and its HOST and ADVERTISE",
        leader.node_id,
        leader.url
    );
    *cluster.unreachable_leader.lock() = Some((leader.storage_id, Instant::now()));
    true
}

/// Waits until a leader that was killed or cut off before `begun` has been silent for longer than its lease. Returns true if this one has not.
async fn is_still_heard(cluster: &Cluster, leader: &Leader, begun: Instant) -> bool {
    sleep_until(begun + cluster.peers.rpc_timeout).await;
    let lease = cluster.settings.member.election_timeout_max;
    cluster.leadership() == Some(leader.leadership())
        && cluster.peers.time_since_contact().is_some_and(|since| since < lease)
}

async fn majority_agrees(cluster: &Cluster, leader: &Leader) -> bool {
    let vote = Vote::new(leader.term + 1, cluster.peers.storage_id);
    let ask = |voter| async move {
        let request = VoteRequest { vote, last_log_id: None, leadership_transfer: true };
        let response =
            pre_vote(cluster, voter, request, cluster.peers.rpc_timeout * AGREEMENT_TIMEOUTS).await;
        response.is_some_and(|response| response.vote_granted).then_some(voter)
    };
    let voters = other_voters(cluster).into_iter().filter(|voter| *voter != leader.storage_id);
    let mut responses: FuturesUnordered<_> = voters.map(ask).collect();
    let mut agreed = BTreeSet::new();
    while let Some(voter) = responses.next().await {
        agreed.extend(voter);
        if is_majority_with(cluster, |voter| agreed.contains(&voter)) {
            return true;
        }
    }
    false
}

/// Returns true if this member has no leader that it both hears and can call, and can call `candidate`. The logs are compared in the election: a
/// candidate that loses it has still ended the leader's term.
pub(in super::super) async fn agrees_to_takeover(cluster: &Cluster, candidate: StorageId) -> bool {
    let begun = Instant::now();
    let lacks_leader = async {
        match cluster.leader() {
            Some(leader) if leader.is_self => false,
            Some(leader) => {
                is_unreachable(cluster, &leader).await || !is_still_heard(cluster, &leader, begun).await
            }
            None => true,
        }
    };
    join(lacks_leader, responds(cluster, candidate)).await == (true, true)
}

/// Returns true if this candidate was an unreachable leader a moment ago. It has the longest log, and would often win again.
pub(in super::super) fn is_passed_over(cluster: &Cluster, candidate: StorageId) -> bool {
    let time_max = cluster.peers.rpc_timeout * PASSED_OVER_TIMEOUTS;
    cluster
        .unreachable_leader
        .lock()
        .is_some_and(|(leader, at)| leader == candidate && at.elapsed() < time_max)
}
