//! The file `ages` in a data directory: the [`Ages`](crate::store::Ages) of a node's keys, and the wall time at
//! which they were that old. With it, TTLs go on through an outage of the whole cluster.
//!
//! Losing the file makes keys late and never early. So it is not fsynced, and one that cannot be used is ignored.
//!
//! ```text
//! {"format":1,"cluster_id":"…","ages":[[812,40250],[830,1000]],"saved_unix_ms":1800000000000}
//! 1c291ca3
//! ```
//!
//! An age is `[version, milliseconds]`, and the second line is the CRC-32 of the first. A follower in quorum mode
//! gives the `epoch` of its data instead of a cluster.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::observe::REPEATED;
use crate::storage::Directory;
use crate::storage::disk::Disk;
use crate::store::{AgeReport, Checksum, Downtime, GraceReport};
use crate::wire::Epoch;

const FILE: &str = "ages";
const NEW_FILE: &str = "ages.new";
const FORMAT: u32 = 1;

/// The time between two saves.
pub(crate) const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// The data whose versions a file is about. Those of other data mean other writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgesOf {
    /// Raft mode.
    pub cluster_id: Option<String>,
    /// Quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedAges {
    format: u32,
    #[serde(flatten)]
    of: AgesOf,
    pub ages: AgeReport,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    saved_unix_ms: Option<u64>,
    /// A raft member's grace periods. Without them, these ages would end the leases that an outage has spared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graces: Option<GraceReport>,
}

impl SavedAges {
    /// The ages as they were no later than `unix_ms`.
    pub(crate) fn new(of: AgesOf, ages: AgeReport, unix_ms: u64) -> SavedAges {
        // Rounded up, so that no downtime comes out too long.
        SavedAges { format: FORMAT, of, ages, saved_unix_ms: Some(unix_ms + 1), graces: None }
    }

    /// What a node with this file reports at the wall time `now`.
    pub(crate) fn downtime(&self, stored_by: Option<u64>, now: u64) -> Downtime {
        Downtime { ages: self.ages.clone(), saved_at: self.saved_unix_ms, stored_by, now }
    }
}

/// The file of a running node.
pub(crate) struct AgesFile {
    directory: Directory,
    disk: Disk,
    /// Held during a save, because a node that stops makes one too.
    turn: Mutex<()>,
}

impl AgesFile {
    pub(crate) fn new(directory: Directory, disk: Disk) -> AgesFile {
        AgesFile { directory, disk, turn: Mutex::default() }
    }

    /// What the file says of this data: nothing, if it is missing, damaged, or about other data. Blocks.
    pub(crate) fn load(&self, of: &AgesOf) -> SavedAges {
        let path = self.directory.path().join(FILE);
        read(&path, of).unwrap_or_else(|error| {
            tracing::warn!("{} is ignored: {error}; TTLs may start over, no data is lost", path.display());
            SavedAges::default()
        })
    }

    /// Replaces the file. Saves are made in the order of their calls.
    pub(crate) async fn save(&self, saved: SavedAges) {
        if self.directory.lost().is_some() {
            return;
        }

        let _turn = self.turn.lock().await;
        let directory = self.directory.clone();
        if let Err(error) = self.disk.work(move || write(&directory, &saved)).await {
            tracing::warn!(target: REPEATED, "the file {FILE} cannot be written: {error}; a restart may extend TTLs");
        }
    }
}

/// The second line of the file.
fn checksum_of(line: &str) -> String {
    let mut checksum = Checksum::default();
    checksum.add_bytes(line.as_bytes());
    format!("{:08x}\n", checksum.finish())
}

/// Blocks.
fn write(directory: &Directory, saved: &SavedAges) -> io::Result<()> {
    let line = serde_json::to_string(saved)?;
    directory.create(NEW_FILE)?.write_all(format!("{line}\n{}", checksum_of(&line)).as_bytes())?;
    directory.rename(NEW_FILE, FILE)
}

/// Blocks.
fn read(path: &Path, of: &AgesOf) -> io::Result<SavedAges> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(SavedAges::default()),
        text => text?,
    };

    let (line, checksum) = text.split_once('\n').unwrap_or_default();
    if checksum != checksum_of(line) {
        return Err(io::Error::other("its checksum is wrong"));
    }

    let saved: SavedAges = serde_json::from_str(line)?;
    if saved.format != FORMAT {
        return Err(io::Error::other(format!("it has format {}", saved.format)));
    }
    Ok(if saved.of == *of { saved } else { SavedAges::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::Folder;
    use crate::wire::Incarnation;

    fn of_cluster(id: &str) -> AgesOf {
        AgesOf { cluster_id: Some(id.into()), epoch: None }
    }

    fn ages() -> AgeReport {
        serde_json::from_str("[[812,40250],[830,1000]]").unwrap()
    }

    /// A flipped bit could make a key older than it is.
    #[test]
    fn format_1_is_read_only_if_it_is_intact_and_of_this_cluster() {
        let fixture = include_bytes!("../../tests/fixtures/formats/ages-1");
        let directory = Folder::new();
        let path = directory.path().join(FILE);
        assert!(read(&path, &of_cluster("c")).unwrap().ages.is_empty());

        fs::write(&path, fixture).unwrap();
        let saved = read(&path, &of_cluster("c")).unwrap();
        assert_eq!((saved.saved_unix_ms, saved.ages), (None, ages()));
        assert!(read(&path, &of_cluster("other")).unwrap().ages.is_empty());

        for bit in 0..fixture.len() * 8 {
            let mut flipped = *fixture;
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, flipped).unwrap();
            assert!(read(&path, &of_cluster("c")).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_followers_file_tells_the_downtime_of_its_epoch_alone() {
        let fixture = include_bytes!("../../tests/fixtures/formats/ages-1-saved");
        let of_epoch =
            |number| AgesOf { cluster_id: None, epoch: Some(Epoch { number, leader: Incarnation(9) }) };
        let directory = Folder::new();
        let path = directory.path().join(FILE);

        write(&directory.directory(), &SavedAges::new(of_epoch(7), ages(), 4_999)).unwrap();
        assert_eq!(fs::read(&path).unwrap(), fixture, "{:?}", fs::read_to_string(&path));

        let saved = read(&path, &of_epoch(7)).unwrap();
        assert_eq!(saved.downtime(None, 25_000).duration(), Some(Duration::from_secs(20)));
        assert_eq!(read(&path, &of_epoch(8)).unwrap(), SavedAges::default());
    }

    #[test]
    fn a_members_file_keeps_its_grace_periods() {
        let fixture = include_bytes!("../../tests/fixtures/formats/ages-1-graces");
        let directory = Folder::new();
        let path = directory.path().join(FILE);
        fs::write(&path, fixture).unwrap();

        let saved = read(&path, &of_cluster("c")).unwrap();
        assert!(saved.graces.is_some());
        write(&directory.directory(), &saved).unwrap();
        assert_eq!(fs::read(&path).unwrap(), fixture);
    }
}
