//! Writes a snapshot of the state machine while it goes on.

use std::io;
use std::sync::Arc;

use openraft::storage::RaftSnapshotBuilder;

use super::{Snapshot, log_synced};
use crate::replication::raft::snapshot::record::Record;
use crate::replication::raft::snapshot::{SnapshotFile, SnapshotStore, Throttle};
use crate::replication::raft::types::dedup::Dedup;
use crate::replication::raft::types::{SnapshotMeta, Types};
use crate::storage::Database;
use crate::storage::disk::Disk;
use crate::store::{PointInTimeView, Version};

/// Bytes of entries that a snapshot being written takes from the store at a time.
const PAGE_BYTES: usize = 64 << 10;

/// A snapshot of one moment, to be written while the applier goes on.
pub(crate) struct Builder {
    pub(super) snapshots: SnapshotStore,
    pub(super) database: Option<Arc<Database>>,
    pub(super) disk: Disk,
    pub(super) meta: SnapshotMeta,
    pub(super) version: Version,
    pub(super) dedup: Dedup,
    pub(super) view: Arc<PointInTimeView>,
    pub(super) throttle: Throttle,
}

impl Builder {
    /// The same at full speed, for a node that serves no clients yet.
    pub(crate) fn unthrottled(self) -> Builder {
        Builder { throttle: Throttle::Off, ..self }
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let (snapshots, meta, version) = (self.snapshots.clone(), self.meta.clone(), self.version);
        let throttle = self.throttle.clone();
        let view = self.view.clone();
        let mut writes: Vec<Record> = self.dedup.records().into_iter().map(Record::Writes).collect();
        // This view does not fail: the memory preserved for a snapshot has no limit, and a member applies its log in
        // order. A missing page would make a snapshot that lacks entries, so only a panic will do.
        let next_page = move || match writes.is_empty() {
            true => {
                // The page is small, because an entry that is applied meanwhile waits until it is taken.
                let page = view.next_page(PAGE_BYTES).unwrap_or_else(|error| panic!("{error}"));
                page.into_iter().map(Record::Entry).collect()
            }
            // These records are a page only if there are any, because an empty page would end the snapshot.
            false => std::mem::take(&mut writes),
        };
        let write = move || snapshots.write(meta, version, throttle, next_page);
        // Entries are applied once a majority has them, so this node's own disk may still lack some that the snapshot covers.
        let written = match log_synced(self.database.as_deref()).await {
            Ok(()) => self.disk.work(write).await,
            Err(error) => Err(error),
        };
        // An error would stop the node. Without a new snapshot it continues with a longer log, and `compaction` tries
        // again.
        Ok(match written {
            Ok(snapshot) => Snapshot { meta: self.meta.clone(), snapshot },
            Err(error) => {
                let snapshot = self.snapshots.write_failed(&error);
                Snapshot { meta: SnapshotMeta::default(), snapshot }
            }
        })
    }
}
