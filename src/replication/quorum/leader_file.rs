//! The file in which a leader keeps the ids of the cluster and the history that it has served.
//!
//! Followers that have lost their data look like a new cluster, and those that a forced recovery has given up
//! look like the current one. Only a leader that remembers can tell. The file holds no data: without it, a
//! leader adopts what its followers hold, so any machine can replace this one.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::recovery::Wait;
use super::recovery::decide::Adoption;
use crate::replication::status::Obstacle;
use crate::replication::status::advice::force_recovery;
use crate::storage::{Directory, OpenError, create_folder, fsync, lock};
use crate::store::NewerFormat;
use crate::wire::Origin;

const FILE: &str = "leader.json";
const NEW_FILE: &str = "leader.json.new";
const LOCK_FILE: &str = "leader.lock";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Contents {
    format: u32,
    #[serde(flatten)]
    origin: Origin,
}

/// A leader's file, and what it says. Cheap to clone.
///
/// The lock is not that of a follower's data, because a promoted leader shares its directory with one.
#[derive(Clone, Debug)]
pub struct LeaderFile {
    directory: Directory,
    _lock: Arc<File>,
    /// `None` while there is no file.
    served: Arc<Mutex<Option<Origin>>>,
}

impl LeaderFile {
    /// Reads the file in `folder`, which is created if it is missing. Blocks.
    pub(crate) fn open(folder: &Path) -> Result<LeaderFile, String> {
        let unusable = |error| OpenError::Folder { folder: folder.to_owned(), error }.to_string();
        create_folder(folder).map_err(unusable)?;
        let directory = Directory::open(folder).map_err(unusable)?;
        let lock = lock(folder, LOCK_FILE).map_err(|error| error.to_string())?;

        let served = match fs::read(folder.join(FILE)) {
            Ok(bytes) => Some(parse(&bytes)?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(unusable(error)),
        };
        Ok(LeaderFile { directory, _lock: Arc::new(lock), served: Arc::new(Mutex::new(served)) })
    }

    /// For messages.
    pub(super) fn path(&self) -> PathBuf {
        let path = self.directory.path().join(FILE);
        std::path::absolute(&path).unwrap_or(path)
    }

    /// Returns true if `origin` must be saved before it is served. Data of 0.1.0 may have no id.
    pub(super) fn lacks(&self, origin: Origin) -> bool {
        origin.cluster.is_some() && *self.served.lock() != Some(origin)
    }

    /// Replaces the file, atomically and durably. Blocks.
    pub(super) fn save(&self, origin: Origin) -> io::Result<()> {
        let text = serde_json::to_string(&Contents { format: FORMAT, origin })? + "\n";
        let mut file = self.directory.create(NEW_FILE)?;
        file.write_all(text.as_bytes())?;
        fsync::all(&file)?;
        self.directory.install(&self.directory.path().join(NEW_FILE), FILE)?;

        *self.served.lock() = Some(origin);
        Ok(())
    }

    /// Fails unless `adoption` continues what this leader has served, or an operator has said otherwise.
    pub(super) fn check(&self, adoption: &Adoption, has_restore: bool) -> Result<(), Wait> {
        let Some(served) = *self.served.lock() else { return Ok(()) };
        let found = adoption.origin;
        let is_same_cluster = adoption.base.is_some() && found.cluster == served.cluster;

        // Another leader may have forced a recovery since. A restore begins another cluster, so a `RESTORE_FROM`
        // that is still set does not bring back a history that was given up.
        let is_continued = !found.differs(&served) || found.loss_accepted_in > served.loss_accepted_in;
        let may_go_on = if is_same_cluster { is_continued } else { has_restore };
        if may_go_on || adoption.loss_accepted {
            return Ok(());
        }

        let held = if adoption.base.is_some() { describe(found) } else { "nothing".to_owned() };
        let cause = format!(
            "{} says that this leader has served {}, and its followers hold {held}",
            self.path().display(),
            describe(served)
        );
        let advice = format!(
            "Start the followers that have that data, on their directories. If it is permanently lost, start this \
             leader with RESTORE_FROM and empty followers. If what they hold is right, delete that file and restart \
             this leader. To go on without what is missing, {}",
            force_recovery(adoption.data_epoch)
        );
        Err(Wait {
            data_epoch: adoption.data_epoch,
            missing: Vec::new(),
            is_overdue: true,
            is_loss: true,
            why: Obstacle::new(cause, advice),
        })
    }
}

fn parse(bytes: &[u8]) -> Result<Origin, String> {
    NewerFormat::check_json(FILE, bytes, FORMAT).map_err(|newer| newer.to_string())?;
    let problem = match serde_json::from_slice::<Contents>(bytes) {
        Ok(Contents { origin, .. }) if origin.cluster.is_some() => return Ok(origin),
        Ok(_) => "it names no cluster".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(format!(
        "{FILE} is damaged ({problem}). If the followers hold the right data, delete it: the leader then adopts that"
    ))
}

fn describe(origin: Origin) -> String {
    match origin.cluster.zip(origin.history()) {
        Some((cluster, history)) => format!("history {history} of cluster {cluster}"),
        None => "data without an id".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Epoch, Incarnation};

    const FIXTURE: &str = include_str!("../../../tests/fixtures/formats/leader-1.json");

    #[test]
    fn format_1_is_read_and_written_as_in_its_fixture() {
        let epoch = |number, leader| Some(Epoch { number, leader: Incarnation(leader) });
        let origin = Origin {
            cluster: Some(Incarnation(0xc1)),
            loss_accepted_in: epoch(1_800_000_000_002, 0xb2),
            given_up: epoch(1_800_000_000_001, 0xa1),
        };
        assert_eq!(parse(FIXTURE.as_bytes()), Ok(origin));

        let folder = tempfile::tempdir().unwrap();
        let file = LeaderFile::open(folder.path()).unwrap();
        assert!(file.lacks(origin));
        file.save(origin).unwrap();
        assert_eq!(fs::read_to_string(file.path()).unwrap(), FIXTURE);
        assert!(LeaderFile::open(folder.path()).unwrap_err().contains("in use"));

        drop(file);
        assert!(!LeaderFile::open(folder.path()).unwrap().lacks(origin));
    }

    #[test]
    fn a_damaged_or_newer_file_is_named() {
        for damaged in ["", "{}", r#"{"format":1}"#, &FIXTURE[..30]] {
            assert!(parse(damaged.as_bytes()).unwrap_err().contains("leader.json is damaged"), "{damaged}");
        }
        assert!(parse(br#"{"format":2}"#).unwrap_err().contains("newer"));
    }
}
