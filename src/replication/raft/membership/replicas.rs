//! Read replicas (`VOTER=0`): learners that no leader promotes or drops.
//!
//! The membership marks them ([`Member::replica`]), so every later leader knows them, even while they are down.
//!
//! A member stays what it has joined as. A change of `VOTER` is an error: otherwise one lost line in a unit file would change the majority.

use super::super::cluster::Cluster;
use super::super::types::{Member, StorageId};

/// Fails if this node's log has it as another kind of member than `VOTER` says.
pub(in super::super) async fn start(cluster: &Cluster) -> Result<(), String> {
    let peers = &cluster.peers;
    // openraft itself is asked, because its metrics do not show yet what it has loaded.
    let storage_id = peers.storage_id;
    let recorded = cluster
        .core
        .with_raft_state(move |state| state.membership_state.effective().get_node(&storage_id).cloned());
    check_kind(recorded.await.map_err(|error| error.to_string())?.as_ref(), peers.is_replica)
}

/// Fails if the membership has a node as another kind of member than it runs as.
pub(super) fn check_kind(recorded: Option<&Member>, is_replica: bool) -> Result<(), String> {
    let Some(member) = recorded.filter(|member| member.replica != is_replica) else { return Ok(()) };
    let (kind, recorded, given) = if member.replica { ("a read replica", 0, 1) } else { ("a voter", 1, 0) };
    Err(format!(
        "{} is {kind} of its cluster, and runs with VOTER={given}: start it with VOTER={recorded}. To change its kind, \
         remove the member and let it join with an empty DATA_DIR",
        member.node_id
    ))
}

/// Fails if this leader must not admit the node as the kind of member that it runs as.
pub(super) fn check_admission(
    cluster: &Cluster,
    (storage_id, node_id): (StorageId, &str),
    is_replica: bool,
) -> Result<(), String> {
    // A node with an empty directory would replace the member of its name.
    let namesake =
        || cluster.member(cluster.members().iter().find(|member| member.node_id == node_id)?.storage_id);
    check_kind(cluster.member(storage_id).or_else(namesake).as_ref(), is_replica)
}
