//! The check that a node belongs to its cluster, before it serves anything.

use openraft::async_runtime::WatchReceiver;

use crate::reason::{Reason, Unavailable};
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::network::peers::{Founding, MembershipStatus, Peers};

const NO_CLUSTER: &str = "this node does not belong to a cluster yet";

/// Refuses on a node that does not belong to a cluster, or was removed from it.
pub(in super::super) fn check_status(peers: &Peers) -> Result<(), Unavailable> {
    if peers.is_in_cluster() {
        return Ok(());
    }
    check_not_removed(peers)?;
    let MembershipStatus { founding, waits_for, .. } = peers.status();
    let message = match founding {
        Founding::Displaced { by } => displaced_message(&by),
        Founding::Listening | Founding::Alone => {
            format!("{NO_CLUSTER}: it founds one, unless a member calls it within a second of its start")
        }
        Founding::Invited => {
            let what = waits_for.map_or_default(|what| format!(": {what}"));
            format!("{NO_CLUSTER}: it joins that of a member that has called it{what}")
        }
        Founding::Settled => {
            let what = waits_for.as_deref().unwrap_or("it waits for one of PEERS to let it join");
            format!("{NO_CLUSTER}: {what}")
        }
    };
    Err(Unavailable::new(Reason::NoCluster, message))
}

/// Why a node that the member at `by` has displaced serves nothing, and what to do.
pub(super) fn displaced_message(by: &str) -> String {
    format!(
        "this node started empty and founded a cluster, but the member at {by} has called it as one of another \
         cluster, so it serves nothing. To join that cluster, start it with an empty DATA_DIR and PEERS={by}. To \
         keep its own, start it once with BOOTSTRAP=1"
    )
}

/// Refuses on a node that has never caught up with its cluster, or that a majority contradicts: any key may be missing or wrong.
pub(in super::super) fn check_complete(peers: &Peers) -> Result<(), Unavailable> {
    check_status(peers)?;
    peers.hash_check.check_trusted()?;
    if peers.was_member() {
        return Ok(());
    }
    let waits = peers.status().waits_for.map_or_default(|what| format!(" ({what})"));
    let message =
        format!("this node is to join its cluster and is no full member yet{waits}: ask another one");
    Err(Unavailable::new(Reason::Incomplete, message))
}

/// Fails while another voter has this node's name. That predecessor counts for the majority, so the cluster
/// cannot spare a further member yet.
pub(in super::super) fn check_replacement(cluster: &Cluster) -> Result<(), Unavailable> {
    let metrics = cluster.core.metrics();
    let metrics = metrics.borrow_watched();
    // The next leader may undo a removal that is not committed.
    let members = &metrics.committed_membership_config;
    let has_own_name =
        |id| members.get_node(&id).is_some_and(|member| member.node_id == cluster.settings.node_id);
    let Some(other) = members.voter_ids().find(|id| *id != metrics.id && has_own_name(*id)) else {
        return Ok(());
    };
    let message = format!(
        "member {other} has this node's name, and still counts for the majority: wait until the leader has removed \
         it, or run `quorate members remove {other}`"
    );
    Err(Unavailable::new(Reason::NotCaughtUp, message))
}

pub(super) fn check_not_removed(peers: &Peers) -> Result<(), Unavailable> {
    if peers.status().is_removed { Err(removed()) } else { Ok(()) }
}

/// The refusal of a node that was removed.
pub(super) fn removed() -> Unavailable {
    Unavailable::new(
        Reason::Removed,
        "this node was removed from its cluster and serves nothing: stop it; to let it join again, as a new member, empty \
         its DATA_DIR and start it with PEERS",
    )
}
