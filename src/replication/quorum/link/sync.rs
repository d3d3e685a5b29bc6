//! Asks one follower for syncs, in requests of their own: `memory` writes must not queue behind a disk.

use std::time::Duration;

use super::{Link, RETRY_WAIT_MAX};
use crate::wire::{Addressee, Header, PeerPath, ReplicateReply, ReplicateRequest};

impl Link {
    pub(super) async fn syncs(&self) {
        let mut retry_wait = Duration::ZERO;
        loop {
            let wanted = {
                let core = self.shared.core.lock();
                if self.is_over(&core.phase) {
                    return;
                }
                let progress = &core.progress[self.index];
                let to = progress.incarnation().filter(|_| progress.is_complete() && progress.is_reachable());
                let header = to.map(|to| Header { epoch: core.epoch, to });
                header.zip(progress.on_disk().filter(|synced| core.syncs.wants_more_than(synced)).cloned())
            };
            let Some((header, known)) = wanted else {
                self.handle().sync.notified().await;
                continue;
            };

            let request = ReplicateRequest {
                header,
                floor: 0,
                stable: 0,
                groups: Vec::new(),
                sync_through: Some(known.through() + 1),
                synced_above: known.above(),
                entries: Vec::new(),
            };
            // The follower waits a heartbeat interval for the entries. If its disk takes longer than the rest, heartbeats report the sync.
            let time_limit = self.shared.settings.limits.heartbeat_interval + self.rpc_timeout();
            let reply =
                self.call(Addressee::Node(header.to.0), PeerPath::Replicate, &request, time_limit).await;

            // What a failure says about the follower is left to the other tasks.
            if let Ok(ReplicateReply { synced_through, synced_above, .. }) = reply {
                self.shared.synced(self.index, header.to, synced_through, &synced_above);
            }
            if self.shared.core.lock().progress[self.index].on_disk() != Some(&known) {
                retry_wait = Duration::ZERO;
            } else {
                retry_wait = (retry_wait * 2).clamp(Duration::from_millis(1), RETRY_WAIT_MAX);
                tokio::time::sleep(retry_wait).await;
            }
        }
    }
}
