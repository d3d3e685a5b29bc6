//! Keeps a node that replaces nobody from voting while a voter is down, as etcd does.
//!
//! Its vote could raise the majority, and the cluster would tolerate no further failure. An operator who
//! exchanges machines would so collect dead voters, until too few are left to remove them. A successor under a
//! voter's name is exempt: the leader removes its predecessor, and several may be needed at once.

use futures::future::join_all;

use super::super::cluster::Cluster;
use super::super::network::responds;
use crate::replication::outcome::MemberView;
use crate::replication::status::advice::remove_members;
use crate::replication::status::{NodeState, Role};

/// Why this leader keeps the node of this name a learner, as far as its heartbeats tell.
pub(super) fn obstacle(cluster: &Cluster, node_id: &str) -> Option<String> {
    if replaces_a_voter(cluster, node_id) {
        return None;
    }
    explain(node_id, &voters_down(cluster))
}

/// The same for the moment of the promotion. Heartbeats tell too late of a voter that has just stopped.
pub(super) async fn check_promotion(cluster: &Cluster, node_id: &str) -> Result<(), String> {
    if replaces_a_voter(cluster, node_id) {
        return Ok(());
    }
    let mut down = voters_down(cluster);
    if down.is_empty() {
        down = silent_voters(cluster).await;
    }
    explain(node_id, &down).map_or(Ok(()), Err)
}

fn voters_down(cluster: &Cluster) -> Vec<String> {
    let followers = cluster.followers();
    let down = followers.iter().filter(|node| node.role == Role::Follower && node.state == NodeState::Down);
    down.map(|node| node.name().to_owned()).collect()
}

async fn silent_voters(cluster: &Cluster) -> Vec<String> {
    let own = cluster.peers.storage_id;
    let members = cluster.members();
    let voters = members.iter().filter(|member| member.is_voter && member.storage_id != own);
    let probe = async |voter: &MemberView| {
        (!responds(cluster, voter.storage_id).await).then(|| voter.node_id.clone())
    };
    join_all(voters.map(probe)).await.into_iter().flatten().collect()
}

fn replaces_a_voter(cluster: &Cluster, node_id: &str) -> bool {
    cluster.members().iter().any(|member| member.is_voter && member.node_id == node_id)
}

fn explain(node_id: &str, down: &[String]) -> Option<String> {
    let advice = remove_members(&Vec::from_iter(down.iter().map(String::as_str)))?;
    let down = down.join(", ");
    Some(format!("{node_id} stays a learner while a voter is down. Start or reconnect {down}. {advice}"))
}
