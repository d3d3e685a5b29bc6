//! Finds out whether a member responds, without changing anything there.
//!
//! A probe is a pre-vote for term 0, in which nobody stands. So members of every version respond to it, and unlike a heartbeat it
//! does not put off their next election.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::super::cluster::Cluster;
use super::super::format::rpc::{VoteRequest, VoteResponse};
use super::super::types::{StorageId, Vote};
use crate::wire::PeerPath;

/// Probes without a response after which a member counts as unreachable. Fewer may be lost by chance.
pub(super) const PROBES_LOST_MAX: u32 = 3;

/// Returns true if this pre-vote is a probe.
pub(in super::super) fn is_probe(request: &VoteRequest) -> bool {
    request.vote.leader_id.term == 0
}

/// The time between two probes of one member.
pub(super) fn probe_interval(cluster: &Cluster) -> Duration {
    cluster.peers.rpc_timeout / (PROBES_LOST_MAX + 1)
}

/// Sends a pre-vote to a member. `None`: it did not respond in time, or rejected the message.
pub(super) async fn pre_vote(
    cluster: &Cluster,
    to: StorageId,
    request: VoteRequest,
    time_limit: Duration,
) -> Option<VoteResponse> {
    let url = cluster.core.metrics().borrow_watched().membership_config.get_node(&to)?.url.clone();
    cluster.peers.send(to, &url, PeerPath::RaftPreVote, request, time_limit).await.ok()
}

/// Probes a member once. Returns its term if it responds.
pub(super) async fn probe(cluster: &Cluster, to: StorageId) -> Option<u64> {
    let vote = Vote::new(0, cluster.peers.storage_id);
    let request = VoteRequest { vote, last_log_id: None, leadership_transfer: false };
    Some(pre_vote(cluster, to, request, cluster.peers.rpc_timeout).await?.vote.leader_id.term)
}

/// Returns true as soon as the member responds to one of [`PROBES_LOST_MAX`] probes, within the timeout of one message.
pub(in super::super) async fn responds(cluster: &Cluster, member: StorageId) -> bool {
    let nth_probe = |nth| async move {
        sleep(probe_interval(cluster) * nth).await;
        probe(cluster, member).await.is_some()
    };
    let probes: FuturesUnordered<_> = (0..PROBES_LOST_MAX).map(nth_probe).collect();
    timeout(cluster.peers.rpc_timeout, probes.any(std::future::ready)).await == Ok(true)
}

/// The voters other than this node.
pub(in super::super) fn other_voters(cluster: &Cluster) -> Vec<StorageId> {
    let metrics = cluster.core.metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.voter_ids().filter(|id| *id != metrics.id).collect()
}

/// Returns true if this node and the members that count are a majority: of both sets of voters, in a joint membership.
pub(in super::super) fn is_majority_with(cluster: &Cluster, counts: impl Fn(StorageId) -> bool) -> bool {
    // Cloned, because `counts` may borrow the metrics too, and two borrows at a time could deadlock.
    let members = cluster.core.metrics().borrow_watched().membership_config.clone();
    members.membership().get_joint_config().iter().all(|voters| {
        let counted = voters.iter().filter(|id| **id == cluster.peers.storage_id || counts(**id));
        2 * counted.count() > voters.len()
    })
}
