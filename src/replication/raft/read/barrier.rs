//! After a restart, a member must not answer plain reads with older data than it had shown before.
//!
//! The state is in memory. A starting member loads its snapshot and applies the entries that it knows to be committed.
//! But that knowledge is written to disk with a delay. The member may even have applied entries that its own disk did
//! not have yet, because the disks of a majority did. So it cannot know how far it had got, and a key that it had shown
//! could be missing for a while. Therefore it asks a leader once after its start, as a linearizable read does, up to
//! which index everything is committed, and serves plain reads once it has applied that. Until then it answers
//! `incomplete`. A linearizable read waits for such an index itself, and is not delayed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Reads;
use crate::reason::{Reason, Unavailable};
use crate::replication::raft::applier::Reader;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::membership::check_complete;
use crate::replication::raft::network::peers::Peers;

/// The pause before a leader is looked for again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Waits until this member has applied everything that is committed according to a leader that a majority has confirmed
/// since the start.
pub(crate) async fn become_current(cluster: Arc<Cluster>, reads: Reads, reader: Reader) {
    // A linearizable read may have done this meanwhile (`Raft::read`).
    while !cluster.peers.is_current() {
        if cluster.leader().is_some()
            && let Ok(index) = reads.index(Instant::now() + cluster.settings.limits.read_timeout).await
        {
            let applied = reader.wait_until(|applied| applied.index >= index);
            // The leader may have named an entry of its own that was not committed yet. If it died then, there may never be one at that index.
            if timeout(cluster.settings.limits.read_timeout, applied).await.is_ok() {
                cluster.peers.set_current();
                return;
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Refuses if this member cannot answer plain reads yet.
pub(crate) fn check_current(peers: &Peers) -> Result<(), Unavailable> {
    check_complete(peers)?;
    if peers.is_current() {
        return Ok(());
    }
    let message = "this node has been started and has not yet applied all that it may have shown before; it waits for a \
                   leader that a majority confirms: try again, or ask another one";
    Err(Unavailable::new(Reason::Incomplete, message))
}
