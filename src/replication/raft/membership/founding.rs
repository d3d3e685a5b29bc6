//! A node without data, `PEERS`, `BOOTSTRAP` and `RESTORE_FROM` founds a cluster of its own, unless it has lost one.
//!
//! The first node of a cluster that grew from one has no `PEERS`, so after the loss of its directory it can ask nobody.
//! But the members still call its address. So it listens before it founds, and joins the cluster of a member that calls.
//!
//! ```text
//!  Listening ── no call ──▶ Alone ── a member of another cluster calls ──▶ Displaced: serves nothing
//!      │                      │
//!      ▼ a call               ▼ a node joins
//!  Invited: joins           Settled: such calls are just rejected
//! ```

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::bootstrap::form;
use crate::replication::raft::cluster::{Cluster, poll_until};
use crate::replication::raft::network::peers::{Founding, Peers, StopReason};
use crate::storage::Database;

/// How long a node listens for the call of a member. It covers many heartbeats, and an election.
const LISTENING_TIME: Duration = Duration::from_secs(1);
/// How long a request waits for the founding. It ends before the 5 s that clients commonly allow.
const REQUEST_WAIT: Duration = Duration::from_secs(4);

/// Founds a cluster after [`LISTENING_TIME`], unless this node is invited meanwhile. Does nothing on a node that does
/// not listen.
pub(super) async fn found_unless_invited(cluster: &Cluster, database: &Database) {
    let peers = &cluster.peers;
    if peers.status().founding == Founding::Settled {
        return;
    }
    sleep(LISTENING_TIME).await;
    // Under one lock, so that a call either invites this node or displaces it.
    peers.update_status(|status| {
        status.is_forming = status.invited_by.is_none();
        status.founding = if status.is_forming { Founding::Alone } else { Founding::Invited };
    });
    if !peers.status().is_forming {
        return;
    }
    if let Err(error) = form(cluster, database).await {
        let text = format!("the cluster could not be formed: {error}");
        peers.stop_because(StopReason { text, is_for_good: false });
    }
    peers.update_status(|status| status.is_forming = false);
}

/// The wait of a request until this node has founded its cluster, if it is about to. `/health` returns 200 at once,
/// and scripts take that for the signal to write.
pub(in super::super) fn wait_for_founding(peers: &Peers) -> Option<BoxFuture<'_, ()>> {
    let has_founded = || !peers.is_founding();
    peers.is_founding().then(|| timeout(REQUEST_WAIT, poll_until(has_founded)).map(drop).boxed())
}
