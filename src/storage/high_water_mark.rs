//! The high-water mark: the log, the vote and the revision of `node_state` that this node has acknowledged, kept outside of the database.
//!
//! SQLite accepts too much. If the end of its write-ahead log is missing, because a disk lied about a flush, a bit has flipped
//! or a folder was copied without that file, it opens without an error and without the last transactions. A node that then votes or
//! acknowledges entries has forgotten what it promised, and the cluster may lose acknowledged writes. Therefore the
//! acknowledged state is written here after every commit, before the acknowledgement is sent, and a database that is
//! behind it is not opened.
//!
//! *Written at once, synced a little later.* The database itself is synced before the answer, and this file guards
//! against losing that state later. It detects a copied, restored or truncated file whether the mark was synced or only
//! written, because both are read through the same kernel. Only a power cut together with a lost end of the write-ahead
//! log can leave a mark that is older than the last acknowledgement, by about [`super::MARK_SYNC_EVERY`] on
//! a fast disk, and 16 times as long as a sync takes on a slow one, but no more than 5 s. A sync before every response would close that
//! gap, at a quarter of a lone write's time. Votes, and marks that go down, are synced at once.
//!
//! The file has two slots of one sector each. The slot that is certainly on disk is not touched until the other one is:
//! a torn write never destroys the last synced mark. A slot is a line of JSON that people can read.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::directory::private_file;
use super::disk::sync_folder;
use super::{LogPosition, VoteRecord, fsync};
use crate::store::{Checksum, NewerFormat};

/// The format of a slot. Format 1 has neither `format` nor `revision`.
const FORMAT: u32 = 2;

/// The bytes of a slot: the smallest unit that disks write.
const SLOT_BYTES: usize = 512;

/// The vote and the end of the log that this node has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DurableState {
    /// The end of the log, if it has one.
    pub last: Option<LogPosition>,
    /// The vote, if there was one.
    pub vote: Option<VoteRecord>,
    /// The revision of `node_state`. Zero is left out, so that the checksums of format 1 hold.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl DurableState {
    /// Returns true if `database` contains everything that `self` has acknowledged.
    pub(crate) fn is_held_by(&self, database: &DurableState) -> bool {
        self.last <= database.last
            && self.vote.map(VoteRecord::rank) <= database.vote.map(VoteRecord::rank)
            && self.revision <= database.revision
    }
}

impl fmt::Display for DurableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            Some(LogPosition { term, index }) => write!(f, "the log up to index {index} of term {term}")?,
            None => f.write_str("no log")?,
        }
        match self.vote {
            Some(VoteRecord { term, voted_for, .. }) => {
                write!(f, ", a vote for {voted_for} in term {term}")?;
            }
            None => f.write_str(", no vote")?,
        }
        write!(f, " and revision {} of node_state", self.revision)
    }
}

#[derive(Serialize, Deserialize)]
struct MarkSlot {
    #[serde(default)]
    format: u32,
    sequence: u64,
    #[serde(flatten)]
    acknowledged: DurableState,
    checksum: u32,
}

impl MarkSlot {
    /// `None` unless it matches its checksum.
    fn parse(bytes: &[u8]) -> Option<MarkSlot> {
        let slot: MarkSlot = serde_json::from_slice(bytes).ok()?;
        (MarkSlot::checksum(slot.sequence, &slot.acknowledged) == slot.checksum).then_some(slot)
    }

    fn checksum(sequence: u64, acknowledged: &DurableState) -> u32 {
        let mut checksum = Checksum::default();
        // Numbers and options of numbers always serialize.
        checksum.add_bytes(&serde_json::to_vec(&(sequence, acknowledged)).unwrap_or_default());
        checksum.finish()
    }
}

/// The file, open.
#[derive(Debug)]
pub(crate) struct HighWaterMark {
    file: File,
    sequence: u64,
    acknowledged: DurableState,
    /// The slot to write next. The other one is on disk.
    slot: u64,
    is_synced: bool,
}

impl HighWaterMark {
    /// Creates the file with an empty mark. The file is either complete or absent.
    pub(crate) fn create(folder: &Path, name: &str) -> io::Result<HighWaterMark> {
        let (path, new_path) = (folder.join(name), folder.join(format!("{name}.new")));
        let file = private_file().create(true).truncate(true).open(&new_path)?;
        let mut mark = HighWaterMark {
            file,
            sequence: 0,
            acknowledged: DurableState::default(),
            slot: 0,
            is_synced: true,
        };
        // Both slots are written, so that the file never grows again: a sync of it then touches nothing but its data.
        for _ in 0..2 {
            mark.write(DurableState::default())?;
            mark.sync()?;
        }
        fsync::all(&mark.file)?;
        fs::rename(new_path, path)?;
        sync_folder(folder)?;
        Ok(mark)
    }

    /// Fails if the file cannot be read, or if a slot has a newer format: [`HighWaterMark::open`] would take it for a torn one.
    pub(crate) fn check_format(path: &Path) -> io::Result<()> {
        let check = |slot| NewerFormat::check_json("the mark file", slot, FORMAT);
        let slots = fs::read(path)?;
        // A slot that matches this format's checksum is not newer, whatever has become of its number.
        Ok(slots
            .split(|byte| *byte == b'\n')
            .filter(|slot| MarkSlot::parse(slot).is_none())
            .try_for_each(check)?)
    }

    /// Opens the file; `None` in place of a mark if neither slot can be read.
    pub(crate) fn open(path: &Path) -> io::Result<Option<HighWaterMark>> {
        let file = File::options().read(true).write(true).open(path)?;
        let slots = (0..2).filter_map(|slot| Some((slot, read_slot(&file, slot)?)));
        let newest = slots.max_by_key(|(_, slot)| slot.sequence);
        let Some((slot, MarkSlot { sequence, acknowledged, .. })) = newest else { return Ok(None) };
        // It may never have reached the disk, and the other slot is about to be overwritten.
        fsync::data(&file)?;
        Ok(Some(HighWaterMark { file, sequence, acknowledged, slot: 1 - slot, is_synced: true }))
    }

    /// The vote and the end of the log that this node has acknowledged.
    pub(crate) fn acknowledged(&self) -> DurableState {
        self.acknowledged
    }

    /// Returns true if the current mark is on disk.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// Writes this mark. It is on disk after [`HighWaterMark::sync`].
    pub(crate) fn write(&mut self, acknowledged: DurableState) -> io::Result<()> {
        let sequence = self.sequence + 1;
        let checksum = MarkSlot::checksum(sequence, &acknowledged);
        let slot = MarkSlot { format: FORMAT, sequence, acknowledged, checksum };
        let mut bytes = serde_json::to_vec(&slot)?;
        assert!(bytes.len() < SLOT_BYTES, "R3: {} bytes do not fit into a slot", bytes.len());
        // The whole slot is written, so that no rest of a longer text stays behind this one.
        bytes.resize(SLOT_BYTES - 1, b' ');
        bytes.push(b'\n');
        self.file.write_all_at(&bytes, self.slot * SLOT_BYTES as u64)?;
        (self.sequence, self.acknowledged, self.is_synced) = (sequence, acknowledged, false);
        Ok(())
    }

    /// Waits until the current mark is on disk.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if !self.is_synced {
            fsync::data(&self.file)?;
            (self.slot, self.is_synced) = (1 - self.slot, true);
        }
        Ok(())
    }
}

fn read_slot(file: &File, slot: u64) -> Option<MarkSlot> {
    let mut bytes = [0; SLOT_BYTES];
    file.read_exact_at(&mut bytes, slot * SLOT_BYTES as u64).ok()?;
    MarkSlot::parse(&bytes)
}

#[cfg(test)]
mod tests {
    use super::super::testing::Folder;
    use super::*;

    fn acknowledged(term: u64, index: u64) -> DurableState {
        let vote = VoteRecord { term, voted_for: 7, committed: index.is_multiple_of(2) };
        DurableState { last: Some(LogPosition { term, index }), vote: Some(vote), revision: term }
    }

    #[test]
    fn the_newest_mark_is_read_back() {
        let folder = Folder::new();
        let path = folder.path().join("mark");
        let mut mark = HighWaterMark::create(folder.path(), "mark").unwrap();
        for index in 0..8 {
            mark.write(acknowledged(u64::MAX, index)).unwrap();
            if index % 3 == 0 {
                mark.sync().unwrap();
            }
            assert_eq!(
                HighWaterMark::open(&path).unwrap().unwrap().acknowledged(),
                acknowledged(u64::MAX, index)
            );
        }
        assert_eq!(fs::metadata(&path).unwrap().len(), 2 * SLOT_BYTES as u64);
    }

    /// Shows R3.
    #[test]
    fn a_torn_write_leaves_the_mark_that_was_synced_last() {
        let folder = Folder::new();
        let path = folder.path().join("mark");
        let mut mark = HighWaterMark::create(folder.path(), "mark").unwrap();
        mark.write(acknowledged(1, 1)).unwrap();
        mark.sync().unwrap();
        for index in 2..=4 {
            mark.write(acknowledged(1, index)).unwrap();
        }
        assert_eq!(HighWaterMark::open(&path).unwrap().unwrap().acknowledged(), acknowledged(1, 4));
        mark.file.write_all_at(&[0; 40], mark.slot * SLOT_BYTES as u64).unwrap();
        assert_eq!(HighWaterMark::open(&path).unwrap().unwrap().acknowledged(), acknowledged(1, 1));
        mark.file.write_all_at(&[0; 2 * SLOT_BYTES], 0).unwrap();
        assert!(HighWaterMark::open(&path).unwrap().is_none());
    }

    #[test]
    fn what_is_behind_in_log_or_vote_does_not_hold_it() {
        let mark = acknowledged(3, 4);
        assert!(mark.is_held_by(&acknowledged(3, 4)));
        assert!(mark.is_held_by(&acknowledged(4, 1)), "a higher term comes after");
        for behind in [
            acknowledged(3, 3),
            acknowledged(2, 9),
            DurableState { last: None, ..mark },
            DurableState { vote: None, ..mark },
            DurableState { revision: 2, ..mark },
            DurableState { vote: Some(VoteRecord { term: 3, voted_for: 7, committed: false }), ..mark },
        ] {
            assert!(!mark.is_held_by(&behind), "{behind:?}");
        }
        assert!(DurableState::default().is_held_by(&DurableState::default()));
    }
}
