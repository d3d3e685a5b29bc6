//! Which backups in `BACKUP_DIR` may be pruned, and which of them hold writes that the cluster has lost.
//!
//! A backup is pruned only if the cluster is known to descend from it. Versions cannot show that: a cluster that starts empty reuses
//! them, and overtakes the old ones in time. So a node classifies the files once, when it has started, and keeps the result in the
//! directory ([`Record`]), where later starts and other nodes find it. Without that file fewer backups are recognized as the cluster's own.
//!
//! These are therefore never pruned: backups of another history, unless they are of version 0; in quorum mode, those from before a leader
//! that left no record, as it had another `BACKUP_DIR` or died while it started; the `RESTORE_FROM` file; files whose first line is
//! unreadable; and all files while the record is damaged or of a newer format.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::starts::Starts;
use super::{BackupFile, PART_SUFFIX, list, names, read_head};
use crate::directory_sync::sync_directory;
use crate::replication::ancestry::{History, Lineage, Point, Skip};
use crate::store::Checksum;

/// Hidden, so that scripts that pick the newest file of the directory still find a backup.
const RECORD_NAME: &str = ".quorate-history";
/// Format 1 has no checksum.
const RECORD_FORMAT: u32 = 2;

/// What the files themselves do not say. It names only files that exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    format: u32,
    /// The [`Lineage::id`] for which the rest holds.
    history: String,
    /// Backups of earlier epochs that this one continues.
    inherited: BTreeSet<String>,
    /// Backups with writes that the cluster lacks.
    lost: BTreeSet<String>,
    /// Files that could be pruned if they were not the `RESTORE_FROM` of some node.
    pinned: BTreeSet<String>,
    /// Those of every history that has used the directory. They decide no pruning, so the checksum leaves them out, and a reader may ignore them.
    #[serde(rename = "starts_2", default, skip_serializing_if = "Starts::is_empty")]
    starts: Starts,
}

impl Record {
    /// Returns true if the history is known to descend from this backup.
    fn is_own(&self, file: &BackupFile) -> bool {
        (file.head.history() == self.history || self.inherited.contains(&file.name))
            && !self.lost.contains(&file.name)
    }
}

/// The contents of the file. A changed name in it would let a backup be pruned that must be kept.
#[derive(Serialize, Deserialize)]
struct CheckedRecord {
    #[serde(flatten)]
    record: Record,
    checksum: Option<u32>,
}

impl CheckedRecord {
    fn new(record: Record) -> io::Result<CheckedRecord> {
        let mut checksum = Checksum::default();
        checksum.add_bytes(&serde_json::to_vec(&Record { starts: Starts::default(), ..record.clone() })?);
        Ok(CheckedRecord { record, checksum: Some(checksum.finish()) })
    }
}

/// One node's classification of the directory. Methods that return an [`io::Result`] block.
#[derive(Clone)]
pub(super) struct Retention {
    directory: PathBuf,
    record: Record,
    lineage: Lineage,
    /// The backups that the cluster is proven to include, whatever the record of another history says.
    included: BTreeSet<String>,
    /// The record of the previous start was taken over or replaced.
    has_synced: bool,
}

impl Retention {
    /// Classifies `files`, which were listed before `lineage` was read. Blocks.
    pub(super) fn new(
        directory: PathBuf,
        files: &[BackupFile],
        mut lineage: Lineage,
        restore_from: Option<&Path>,
    ) -> Retention {
        // A node starts with `RESTORE_FROM` only if its cluster has begun with that file.
        let source = || read_head(fs::File::open(restore_from?).ok()?);
        lineage.skip = lineage.skip.or_else(|| Some(Skip { from: Point::of(&source()?), to: 0 }));

        // A member that has never led must record the starts too. Its first backup reports a failure.
        let _ = fs::create_dir_all(&directory);

        // `sync` reports a record that cannot be read.
        let stored = read_record(&directory.join(RECORD_NAME)).ok().flatten().unwrap_or_default();
        let mut histories = Vec::from_iter(files.iter().map(|file| History::of(file.head.history())));
        histories.dedup();
        let starts = stored.starts.with_backups(&histories).with(&lineage);

        let held = Point::new(&lineage.id, lineage.version);
        let mut record =
            Record { format: RECORD_FORMAT, history: lineage.id.clone(), starts, ..Record::default() };
        for file in files {
            if lineage.parent.as_deref() == Some(file.head.history()) {
                record.inherited.insert(file.name.clone());
            } else if !record.starts.includes(held, Point::of(&file.head)) {
                record.lost.insert(file.name.clone());
            }
        }

        let included = files
            .iter()
            .filter(|file| record.starts.proves_inclusion(held, Point::of(&file.head)))
            .map(|file| file.name.clone())
            .collect();
        let mut retention = Retention { directory, record, lineage, included, has_synced: false };
        if let Some(source) = restore_from.and_then(inode) {
            let prunable =
                files.iter().filter(|file| retention.is_prunable(file)).map(|file| file.name.clone());
            let parts = names(&retention.directory, PART_SUFFIX).unwrap_or_default();
            let is_source = |name: &String| inode(&retention.directory.join(name)) == Some(source);
            retention.record.pinned = prunable.chain(parts).filter(is_source).collect();
        }
        retention
    }

    /// Merges what other nodes and earlier starts have recorded, forgets files that are gone, and stores the result.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let path = self.directory.join(RECORD_NAME);
        let stored = read_record(&path);
        let record = &mut self.record;
        if let Ok(Some(stored)) = &stored {
            let is_same = stored.history == record.history;
            if is_same {
                record.starts = stored.starts.clone().with(&self.lineage);
            }
            if is_same || self.lineage.parent.as_ref() == Some(&stored.history) {
                record.inherited.extend(stored.inherited.iter().cloned());
                record.lost.retain(|name| !stored.inherited.contains(name));
            }
            if is_same || (self.lineage.is_restart && !self.has_synced) {
                let still_lost = stored.lost.iter().filter(|name| is_same || !self.included.contains(*name));
                record.lost.extend(still_lost.cloned());
                record.pinned.extend(stored.pinned.iter().cloned());
            }
        }
        for names in [&mut record.inherited, &mut record.lost, &mut record.pinned] {
            names.retain(|name| self.directory.join(name).try_exists().unwrap_or(true));
        }
        match stored? {
            // A later leader has replaced it.
            Some(stored) if self.has_synced && stored.history != record.history => {}
            // The next backup creates the directory again.
            None if !self.directory.is_dir() => {}
            stored if stored.as_ref() != Some(record) => write_record(&self.directory, record)?,
            _ => {}
        }
        self.has_synced = true;
        Ok(())
    }

    /// The backups with writes that the cluster lacks, oldest first.
    pub(super) fn lost(&self) -> Vec<PathBuf> {
        self.record.lost.iter().map(|name| self.directory.join(name)).collect()
    }

    /// The cluster's newest backup. Until it has one, the newest that it is not behind, such as the one that it was restored from.
    pub(super) fn newest(&self, files: Vec<BackupFile>) -> Option<BackupFile> {
        let held = files.into_iter().filter(|file| !self.record.lost.contains(&file.name));
        held.max_by_key(|file| {
            let last_write = self.record.starts.last_write(Point::of(&file.head));
            (self.record.is_own(file).then_some(file.head.version), last_write.version)
        })
    }

    /// A backup of version 0 holds nothing, whichever history it is of.
    fn is_prunable(&self, file: &BackupFile) -> bool {
        self.record.is_own(file) || file.head.version == 0
    }

    /// Removes all but the cluster's newest backups, and what was left half-written.
    pub(super) fn prune(&mut self, keep: usize) -> io::Result<()> {
        // A record that cannot be written must not stop this: the disk may be full.
        let synced = self.sync();
        read_record(&self.directory.join(RECORD_NAME))?;
        let mut old = list(&self.directory)?;
        old.retain(|file| self.is_prunable(file));
        // Not by the time in the name: the clocks of nodes that share the directory may differ.
        old.sort_by_key(|file| file.head.version);
        old.truncate(old.len().saturating_sub(keep));
        for name in old.into_iter().map(|file| file.name).chain(names(&self.directory, PART_SUFFIX)?) {
            if !self.record.pinned.contains(&name) {
                remove(&self.directory.join(name))?;
            }
        }
        synced
    }
}

fn write_record(directory: &Path, record: &Record) -> io::Result<()> {
    let write = || -> io::Result<()> {
        // Another node may be writing too, and may run as another user. So only the umask limits the mode.
        let mut part = tempfile::Builder::new()
            .prefix(&format!("{RECORD_NAME}."))
            .permissions(fs::Permissions::from_mode(0o666))
            .tempfile_in(directory)?;
        part.write_all(&serde_json::to_vec(&CheckedRecord::new(record.clone())?)?)?;
        part.as_file().sync_all()?;
        part.persist(directory.join(RECORD_NAME))?;
        sync_directory(&fs::File::open(directory)?)
    };
    write().map_err(|error| io::Error::other(format!("{RECORD_NAME} cannot be written: {error}")))
}

fn read_record(path: &Path) -> io::Result<Option<Record>> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let problem = match (serde_json::from_slice(&bytes), serde_json::from_slice(&bytes)) {
        (Ok(Format { format }), _) if format > RECORD_FORMAT => {
            format!("was written by a newer quorate (format {format}; this one knows {RECORD_FORMAT})")
        }
        (_, Ok(CheckedRecord { record, checksum: None })) if record.format == 1 => return Ok(Some(record)),
        (_, Ok(CheckedRecord { record, checksum })) => match CheckedRecord::new(record)? {
            expected if expected.checksum == checksum => return Ok(Some(expected.record)),
            _ => "is damaged (it does not match its checksum)".to_owned(),
        },
        (_, Err(error)) => format!("is damaged ({error})"),
    };
    Err(io::Error::other(format!("{RECORD_NAME} {problem}: no backup is pruned until it is deleted")))
}

/// Identifies a file however its path is spelled.
fn inode(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Another node may have been first.
fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mode::Mode;
    use crate::store::backup::{BackupHead, written};

    struct TempDir(PathBuf);

    impl TempDir {
        fn new() -> TempDir {
            let path = std::env::temp_dir().join(format!("quorate-prune-{:x}", fastrand::u64(..)));
            fs::create_dir(&path).unwrap();
            TempDir(path)
        }

        fn path(&self) -> &Path {
            &self.0
        }
    }

    impl Drop for TempDir {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn add(directory: &TempDir, day: u8, history: &str, version: u64) -> PathBuf {
        let head =
            BackupHead { epoch: Some(history.into()), ..BackupHead::new(Mode::Quorum, version, "n", 0) };
        let path = directory.path().join(format!("quorate-202601{day:02}T000000Z-v{version}.backup"));
        fs::write(&path, written(head, &[])).unwrap();
        path
    }

    fn lineage(id: &str, parent: Option<&str>, version: u64) -> Lineage {
        Lineage {
            id: id.into(),
            version,
            skip: parent.map(|parent| Skip { from: Point::new(parent, version), to: version }),
            parent: parent.map(str::to_owned),
            is_restart: parent.is_some(),
            first: None,
        }
    }

    fn start(directory: &TempDir, lineage: Lineage, restore_from: Option<&Path>) -> Retention {
        let files = list(directory.path()).unwrap();
        let mut retention = Retention::new(directory.path().into(), &files, lineage, restore_from);
        retention.sync().unwrap();
        retention
    }

    fn versions(directory: &TempDir) -> Vec<u64> {
        list(directory.path()).unwrap().iter().map(|file| file.head.version).collect()
    }

    #[test]
    fn only_own_files_are_removed_and_the_newest_kept() {
        let directory = TempDir::new();
        let others =
            ["quorate-old.backup", "quorate-20260101T000000Z-v1.backup.gz", "quorate-2026-v1.backup"];
        for name in others {
            fs::rename(add(&directory, 1, "a", 1), directory.path().join(name)).unwrap();
        }
        let (newer, part) = ("quorate-20260101T000000Z-v1.backup", "quorate-20260104T000000Z-v3.backup.part");
        for name in [newer, part] {
            fs::write(directory.path().join(name), "{\"backup\":2}\n").unwrap();
        }
        // The clock was set back after version 2.
        for (day, history, version) in [(1, "empty", 0), (9, "a", 2), (2, "a", 9), (3, "a", 10)] {
            add(&directory, day, history, version);
        }
        start(&directory, lineage("a", None, 10), None).prune(2).unwrap();
        assert_eq!(versions(&directory), [9, 10]);
        assert!(others.iter().chain([&newer]).all(|name| directory.path().join(name).exists()));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 7);
    }

    #[test]
    fn epochs_without_a_backup_pass_theirs_on_and_unknown_ones_are_kept() {
        let directory = TempDir::new();
        add(&directory, 1, "unknown", 1);
        add(&directory, 2, "a", 100);
        let mut deposed = start(&directory, lineage("b", Some("a"), 99), None);
        start(&directory, lineage("c", Some("b"), 200), None);
        deposed.sync().unwrap();
        let mut last = start(&directory, lineage("d", Some("c"), 300), None);
        add(&directory, 3, "d", 400);
        last.prune(1).unwrap();
        assert_eq!((versions(&directory), last.lost()), (vec![1, 400], vec![]));
    }

    /// Keeps out the same backup at every interval, until it has displaced all others.
    #[test]
    fn the_backup_after_a_restart_is_the_newest_whatever_the_clock_or_a_lost_write_says() {
        for (day, version) in [(9, 7), (1, 8)] {
            let directory = TempDir::new();
            add(&directory, day, "a", version);
            let skip = Some(Skip { from: Point::new("a", 7), to: 100 });
            let restart = Lineage { skip, ..lineage("b", Some("a"), 100) };
            let retention = start(&directory, restart, None);
            add(&directory, 2, "b", 100);
            assert_eq!(retention.newest(list(directory.path()).unwrap()).unwrap().head.version, 100);
        }
    }

    /// Raft mode: data directories that are put back from old copies keep the cluster's id.
    #[test]
    fn a_cluster_that_went_back_keeps_its_later_backups() {
        let directory = TempDir::new();
        add(&directory, 1, "a", 3);
        let later = add(&directory, 2, "a", 9);
        start(&directory, lineage("a", None, 5), None);
        add(&directory, 3, "a", 20);
        let mut restarted = start(&directory, lineage("a", None, 20), None);
        restarted.prune(1).unwrap();
        assert_eq!((versions(&directory), restarted.lost()), (vec![9, 20], vec![later]));
    }

    /// Shows G6.
    #[test]
    fn the_restore_file_of_any_node_is_kept_under_any_path() {
        let (directory, elsewhere) = (TempDir::new(), TempDir::new());
        let link = elsewhere.path().join("latest");
        std::os::unix::fs::symlink(add(&directory, 1, "a", 1), &link).unwrap();
        add(&directory, 2, "a", 2);
        add(&directory, 3, "a", 3);
        let mut leader = start(&directory, lineage("a", None, 3), None);
        start(&directory, lineage("a", None, 3), Some(&link));
        leader.prune(1).unwrap();
        assert_eq!(versions(&directory), [1, 3]);
    }

    /// Keeps out a backup that is pruned because its name in the record has changed.
    #[test]
    fn format_2_is_read_and_any_flipped_bit_in_it_stops_pruning() {
        let directory = TempDir::new();
        let [first, ..] = [1, 2, 3].map(|version| add(&directory, 1, "a", version));
        let (mut retention, path) =
            (start(&directory, lineage("a", None, 3), None), directory.path().join(RECORD_NAME));
        let format_2 = br#"{"format":2,"history":"a","inherited":[],"lost":["quorate-20260101T000000Z-v1.backup"],"pinned":[],"checksum":2992617312}"#;
        for bit in 0..format_2.len() * 8 {
            let mut flipped = *format_2;
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, flipped).unwrap();
            assert!(retention.prune(1).unwrap_err().to_string().contains(RECORD_NAME), "bit {bit}");
        }
        fs::write(&path, format_2).unwrap();
        retention.prune(1).unwrap();
        assert_eq!((versions(&directory), retention.lost()), (vec![1, 3], vec![first]));
    }

    /// Raft mode: the id of a cluster that a release before 0.12.0 has restored does not name the backup.
    #[test]
    fn the_restore_file_shows_what_a_cluster_began_with() {
        let directory = TempDir::new();
        let [source, newer] = [1, 2].map(|version| add(&directory, 1, "a", version));
        let restored = || Lineage::of_raft("b".into(), 1_800_000_000_000_000, 0);
        assert!(start(&directory, restored(), None).lost().is_empty());
        assert_eq!(start(&directory, restored(), Some(&source)).lost(), [newer]);
    }

    /// Keeps out a false warning: the ancestor is first seen to run after its descendant, from old directories.
    #[test]
    fn an_old_cluster_that_runs_again_is_no_later_branch() {
        let directory = TempDir::new();
        let restored_at = 1_800_000_000_000_000;
        let newest = add(&directory, 1, "b", restored_at);
        start(&directory, Lineage::of_raft("b".into(), restored_at, restored_at), None);
        assert_eq!(start(&directory, Lineage::of_raft("a".into(), 2, 2), None).lost(), [newest]);
        add(&directory, 2, "a", 2);

        let skip = Skip { from: Point::new("b", restored_at), to: restored_at + 1 };
        assert!(
            start(&directory, Lineage::of_raft(skip.cluster_id("c"), skip.to, 0), None).lost().is_empty()
        );
    }

    /// Quorum mode: the followers get their data directories from before the restore back.
    #[test]
    fn a_restore_that_is_undone_leaves_only_its_own_writes_out() {
        let directory = TempDir::new();
        let [_, newer] = [2, 3].map(|version| add(&directory, 1, "a", version));
        let skip = Some(Skip { from: Point::new("a", 2), to: 1_000 });
        assert_eq!(start(&directory, Lineage { skip, ..lineage("b", None, 1_000) }, None).lost(), [newer]);

        let left_out = add(&directory, 2, "b", 1_001);
        assert_eq!(start(&directory, lineage("c", Some("a"), 3), None).lost(), [left_out]);
    }

    #[test]
    fn a_member_without_backups_records_its_start() {
        let directory = TempDir::new();
        fs::remove_dir(directory.path()).unwrap();
        start(&directory, Lineage::of_raft("a".into(), 0, 0), None);
        start(&directory, Lineage::of_raft("b".into(), 0, 0), None);
        let left_out = add(&directory, 1, "b", 1);

        let skip = Skip { from: Point::new("a", 3), to: 1_000 };
        assert_eq!(
            start(&directory, Lineage::of_raft(skip.cluster_id("c"), skip.to, 0), None).lost(),
            [left_out]
        );
    }

    #[test]
    fn starts_2_is_read_and_passed_on() {
        let directory = TempDir::new();
        let [_, left_out, ..] = [(1, "a", 1), (2, "a", 2), (3, "b", 1_000), (4, "c", 1_100)]
            .map(|(day, history, version)| add(&directory, day, history, version));
        let fixture = include_str!("../../../tests/fixtures/formats/history-starts-2.json");
        fs::write(directory.path().join(RECORD_NAME), fixture).unwrap();
        for (id, to) in [("d", 2_000), ("e", 3_000)] {
            let skip = Some(Skip { from: Point::new("c", 1_101), to });
            let restored = start(&directory, Lineage { skip, ..lineage(id, None, to) }, None);
            assert_eq!(restored.lost(), std::slice::from_ref(&left_out));
        }
    }

    #[test]
    fn format_1_is_read_and_an_unreadable_record_stops_pruning() {
        let directory = TempDir::new();
        let [first, ..] = [1, 2, 3].map(|version| add(&directory, 1, "a", version));
        let (mut retention, path) =
            (start(&directory, lineage("a", None, 3), None), directory.path().join(RECORD_NAME));
        for (text, problem) in [(r#"{"format":3}"#, "a newer quorate"), ("{", "damaged")] {
            fs::write(&path, text).unwrap();
            assert!(retention.prune(1).unwrap_err().to_string().contains(problem));
            assert_eq!((versions(&directory), &*fs::read_to_string(&path).unwrap()), (vec![1, 2, 3], text));
        }
        let format_1 = r#"{"format":1,"history":"a","inherited":[],"lost":["quorate-20260101T000000Z-v1.backup"],"pinned":[]}"#;
        fs::write(&path, format_1).unwrap();
        retention.prune(1).unwrap();
        assert_eq!((versions(&directory), retention.lost()), (vec![1, 3], vec![first]));
    }
}
