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
//!
//! A displaced node records that in its directory, or a restart would make it a second cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::bootstrap::form;
use super::status::displaced_message;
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
    if !matches!(peers.status().founding, Founding::Listening | Founding::Invited) {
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

/// Records in the directory that this node is displaced, once it is.
pub(in super::super) async fn record_displacement(peers: Arc<Peers>, database: Arc<Database>) {
    let by: String = peers.displaced_by().await;
    // An error has stopped the database, and that stops the node.
    let _ = database.set_displaced_by(Some(&by)).await;
    tracing::error!("{}", displaced_message(&by));
}

/// Keeps a node displaced that the member at `by` has displaced in an earlier run, unless it has `BOOTSTRAP=1`.
pub(in super::super) async fn resume_displacement(
    cluster: &Cluster,
    database: &Database,
    by: String,
) -> io::Result<()> {
    if cluster.settings.member.bootstrap {
        tracing::warn!(
            "BOOTSTRAP=1: this node keeps its own cluster, although the member at {by} has called it"
        );
        return database.set_displaced_by(None).await;
    }
    cluster.peers.update_status(|status| status.founding = Founding::Displaced { by });
    Ok(())
}

/// The wait of a request until this node has founded its cluster, if it is about to. `/health` returns 200 at once,
/// and scripts take that for the signal to write.
pub(in super::super) fn wait_for_founding(peers: &Peers) -> Option<BoxFuture<'_, ()>> {
    let has_founded = || !peers.is_founding();
    peers.is_founding().then(|| timeout(REQUEST_WAIT, poll_until(has_founded)).map(drop).boxed())
}
