//! The check that a node belongs to its cluster, before it serves anything.

use crate::replication::outcome::Unavailable;
use crate::replication::raft::network::peers::{MembershipStatus, Peers};
use crate::replication::reason::Reason;
use crate::wire::NO_CLUSTER;

/// Refuses on a node that does not belong to a cluster, or was removed from it.
pub(in super::super) fn check_status(peers: &Peers) -> Result<(), Unavailable> {
    if peers.is_in_cluster() {
        return Ok(());
    }
    let MembershipStatus { is_removed, waits_for, .. } = peers.status();
    if is_removed {
        return Err(removed());
    }
    let what = waits_for.unwrap_or_else(|| "it waits for one of PEERS to let it join".to_owned());
    Err(Unavailable::new(Reason::NoCluster, format!("{NO_CLUSTER}: {what}")))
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
