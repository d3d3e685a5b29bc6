//! Writes a new snapshot when the one in use was deleted or modified. The log behind it is purged, so the member could not start again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::snapshot::SnapshotStore;

/// The interval between two looks at the snapshot's state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a failed repair is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Repairs the snapshot whenever it is damaged.
pub(crate) async fn run(cluster: Arc<Cluster>, snapshots: SnapshotStore) {
    loop {
        let is_sound = repair(&cluster, &snapshots).await;
        sleep(if is_sound { POLL_INTERVAL } else { RETRY_AFTER }).await;
    }
}

/// Makes one attempt if the snapshot is damaged. Returns false if it has failed.
pub(crate) async fn repair(cluster: &Cluster, snapshots: &SnapshotStore) -> bool {
    let failures = snapshots.failures();
    // openraft's metrics do not show a snapshot that covers no more than the last one, and it drops a request while one is written.
    while snapshots.is_damaged() {
        if snapshots.failures() > failures || cluster.core.trigger().snapshot().await.is_err() {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
