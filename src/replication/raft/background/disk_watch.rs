//! Handles a leader whose disk does not keep up: it refuses writes, and transfers the leadership.
//!
//! The leader writes to its disk while entries are replicated, and a majority of the others is enough to commit. So a
//! leader whose own disk hangs could acknowledge writes until its memory is full. Therefore the entries that wait for
//! its disk are limited in bytes (`UNSYNCED_MAX_BYTES`) and in time ([`crate::replication::raft::cluster::STALL_MAX`]). Above either limit it refuses
//! writes with `overloaded`, before anything is stored. Above the time limit it also asks another member to lead.
//!
//! So does a leader that has lost its directory, and such a member never stands for election again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::membership::transfer::step_down;

/// The interval between two looks at the disk.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Transfers the leadership whenever this node leads and its disk has stalled, or its directory is lost.
pub(crate) async fn watch_disk(cluster: Arc<Cluster>) {
    let mut is_logged = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        if cluster.check_directory().is_err() {
            cluster.bar_elections();
        } else if let Some(problem) = cluster.stalled_disk() {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!("{problem}");
            }
        } else {
            is_logged = false;
            continue;
        }
        // Tried again at every check, because a transfer does nothing while no other voter is up.
        if cluster.is_leader() {
            step_down(&cluster).await;
        }
    }
}
