//! The check that a node belongs to its cluster, before it serves anything.

use crate::replication::outcome::Unavailable;
use crate::replication::raft::network::peers::{Founding, MembershipStatus, Peers};
use crate::replication::reason::Reason;
use crate::wire::NO_CLUSTER;

/// Refuses on a node that does not belong to a cluster, or was removed from it.
pub(in super::super) fn check_status(peers: &Peers) -> Result<(), Unavailable> {
    if peers.is_in_cluster() {
        return Ok(());
    }
    let MembershipStatus { is_removed, founding, waits_for, .. } = peers.status();
    if is_removed {
        return Err(removed());
    }
    let message = match founding {
        Founding::Displaced { by } => format!(
            "this node started empty and founded a cluster, but the member at {by} calls it as one of another \
             cluster, so it serves nothing. To join that cluster, start it with an empty DATA_DIR and PEERS={by}. To \
             keep its own, start it again as it is"
        ),
        Founding::Listening | Founding::Alone => {
            format!("{NO_CLUSTER}: it founds one, unless a member calls it within a second of its start")
        }
        Founding::Invited => {
            let what = waits_for.map_or_else(String::new, |what| format!(": {what}"));
            format!("{NO_CLUSTER}: it joins that of a member that has called it{what}")
        }
        Founding::Settled => {
            let what = waits_for.as_deref().unwrap_or("it waits for one of PEERS to let it join");
            format!("{NO_CLUSTER}: {what}")
        }
    };
    Err(Unavailable::new(Reason::NoCluster, message))
}

/// Refuses on a node that has never caught up with its cluster, or that a majority contradicts: any key may be missing or wrong.
pub(in super::super) fn check_complete(peers: &Peers) -> Result<(), Unavailable> {
    check_status(peers)?;
    peers.hash_check.check_trusted()?;
    if peers.was_member() {
        return Ok(());
    }
    let waits = peers.status().waits_for.map_or_else(String::new, |what| format!(" ({what})"));
    let message =
        format!("this node is to join its cluster and has not caught up with it yet{waits}: ask another one");
    Err(Unavailable::new(Reason::Incomplete, message))
}

/// The refusal of a node that was removed.
pub(super) fn removed() -> Unavailable {
    Unavailable::new(
        Reason::Removed,
        "this node was removed from its cluster and serves nothing: stop it; to let it join again, as a new member, empty \
         its DATA_DIR and start it with PEERS",
    )
}
