//! The space that scheduled backups leave free on a disk that also holds a data directory: a node stops when its log cannot grow.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::replication::Replication;
use crate::replication::quorum::DurabilityStatus;
use crate::storage::DiskSpace;
use crate::storage::disk::disk_space;

/// SQLite's write-ahead log grows to 4 MiB and a transaction, whatever the size of the store, and is then copied into the database.
const WAL_BYTES: u64 = 16 << 20;

/// What a node knows of the data that may share a disk with `BACKUP_DIR`.
#[derive(Clone)]
pub(in crate::node) struct Room {
    /// The `DATA_DIR` of a raft member.
    data_dir: Option<PathBuf>,
    /// `SNAPSHOT_EVERY_BYTES`.
    log_bytes: u64,
    space_of: fn(&Path) -> Option<DiskSpace>,
}

impl Room {
    pub(in crate::node) fn new(data_dir: Option<PathBuf>, log_bytes: u64) -> Room {
        Room { data_dir, log_bytes, space_of: disk_space }
    }

    /// Fails if a backup of a store of `store_bytes` would take space that the data needs. Blocks.
    pub(super) fn check(
        &self,
        directory: &Path,
        replication: &Replication,
        store_bytes: u64,
    ) -> Result<(), String> {
        let device = |path: &Path| fs::metadata(path).ok().map(|file| file.dev());
        let may_share = match (&self.data_dir, replication.durability()) {
            (Some(data_dir), _) => device(data_dir) == device(directory),
            // A leader cannot tell where the disks of its followers are. Containers have other names, and the same disk.
            (None, Some(DurabilityStatus::Leader(leader))) => leader.followers.iter().any(Option::is_some),
            (None, _) => false,
        };
        let Some(space) = (self.space_of)(directory).filter(|_| may_share) else { return Ok(()) };
        // The next snapshot is written next to the last one, and the log grows to the size of a snapshot or to `log_bytes`. The limit
        // on that keeps a small disk usable.
        let reserve = 2 * store_bytes + self.log_bytes.min(space.size / 4) + WAL_BYTES;
        if space.available >= store_bytes + reserve {
            return Ok(());
        }
        // Without figures that change, so that it is logged once.
        Err("its disk is nearly full, and the rest is kept for the log and snapshots of DATA_DIR; free space, lower BACKUP_KEEP, or move \
             BACKUP_DIR to a larger disk"
            .to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{SUFFIX, names, run};
    use super::*;
    use crate::config::{BackupConfig, Config, RoleConfig};
    use crate::node::{NodeContext, start_raft};
    use crate::replication::backup::{BackupLimits, Backups};
    use crate::replication::outcome::Write;
    use crate::replication::raft::Joining;
    use crate::replication::status::Condition;
    use crate::storage::disk::folder_bytes;
    use crate::store::Value;
    use crate::tasks::Tasks;

    const VALUE_BYTES: u64 = 100_000;

    /// It has room for the write-ahead log and nine backups.
    fn small_disk(directory: &Path) -> Option<DiskSpace> {
        let size = WAL_BYTES + 10 * VALUE_BYTES;
        Some(DiskSpace { size, available: size.saturating_sub(folder_bytes(directory)) })
    }

    /// Keeps out scheduled backups that fill the data's disk, and so stop one leader after another.
    /// Shows G25.
    #[tokio::test]
    async fn backups_stop_while_the_log_still_has_room_and_resume_with_a_lower_backup_keep() {
        let root = tempfile::tempdir().unwrap();
        let (data_dir, directory) = (root.path().join("data"), root.path().join("backups"));
        let vars = [("MODE", "raft"), ("DATA_DIR", data_dir.to_str().unwrap())];
        let config = Config::from_vars(&vars).unwrap();
        let RoleConfig::Member(member) = &config.role else { panic!("not a member") };
        let (tasks, address) = (Tasks::new(), "127.0.0.1:1".parse().unwrap());
        let context = NodeContext::new(&config, address, &Default::default()).unwrap();
        let joining = Joining::default();
        let node =
            Replication::Raft(start_raft(&config, member, joining, &context, None, &tasks).await.unwrap());
        let value = Value::from_json_text(&format!("\"{}\"", "x".repeat(VALUE_BYTES as usize)));
        let write = || {
            let change = Some(value.clone()).into();
            node.submit(
                Write { key: "k".into(), change, quorum: None, if_version: None, is_traced: false }
                    .into_request(None),
            )
        };
        // Before the first backup, so that all have one size.
        while write().await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        let write_until = async |backup_keep, is_done: fn(&Backups) -> bool| {
            let backups = Backups::new(BackupLimits { backups_max: 1, backup_buffer_bytes: 1 << 20 });
            let backup = BackupConfig {
                backup_every: Duration::from_millis(10),
                backup_keep,
                ..config.backup.clone()
            };
            let room =
                Room { space_of: small_disk, ..Room::new(Some(data_dir.clone()), 5 * VALUE_BYTES / 2) };
            let writing = async {
                while !is_done(&backups) {
                    write().await.unwrap();
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    assert!(names(&directory, SUFFIX).unwrap_or_default().len() <= 5, "the reserve is used");
                }
            };
            tokio::select! {
                () = run(backup, directory.clone(), room, node.clone(), backups.clone(), "n".into(), 0) => unreachable!(),
                done = tokio::time::timeout(Duration::from_secs(60), writing) => done.unwrap(),
            }
            backups.with_warning(node.status())
        };

        let status = write_until(24, |backups| backups.folder_state().problem.is_some()).await;
        assert_eq!(status.condition, Condition::Degraded);
        assert!(status.message.as_ref().unwrap().contains("is kept for the log"), "{:?}", status.message);
        assert_eq!(names(&directory, SUFFIX).unwrap().len(), 5);

        let full_at = node.version();
        let has_written = |backups: &Backups| backups.folder_state().current_at.is_some();
        assert_eq!(write_until(2, has_written).await.condition, Condition::Healthy);
        assert!(node.version() > full_at && names(&directory, SUFFIX).unwrap().len() <= 3);
        tasks.cancel();
        assert!(tasks.join(Duration::from_secs(60)).await);
    }
}
