//! The checkpoint: a follower's state after one row of its journal, in a file that is complete or absent.
//!
//! ```text
//! head    {"format":1,"directory":"…","row":812,"state":{…}}     epochs, memberships, the versions held
//! entry   {"key":"a","version":3,"value":"x"}                    in key order, tombstones included
//! end     {"checksum":…}                                         of every byte before it
//! ```
//!
//! The entries are read while the store changes, so some are newer than the head. The journal has these too, and applying an entry twice
//! changes nothing. So a checkpoint is put in place only once the journal is synced beyond its last page.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::super::state::{GivenUp, SavedState};
use super::FORMAT;
use super::journal::Row;
use crate::migration::migrate_record;
use crate::mode::Mode;
use crate::storage::frames::{FrameReader, FrameWriter};
use crate::storage::throttle::Throttle;
use crate::storage::{Directory, fsync};
use crate::store::backup::{BackupHead, Stream};
use crate::store::{Entry, NewerFormat};
use crate::tasks::Tasks;
use crate::wire::{Incarnation, WireEntry};

/// The checkpoint in use.
pub(super) const FILE: &str = "checkpoint";
/// The file that is being written.
const NEW_FILE: &str = "checkpoint.new";
/// Bytes that are read from the store at a time. Writes wait meanwhile.
const PAGE_BYTES: usize = 64 << 10;

/// The first record.
#[derive(Serialize, Deserialize)]
pub(super) struct Head {
    pub format: u32,
    /// The directory that it belongs to.
    pub directory: Incarnation,
    /// The journal goes on after this row.
    pub row: Row,
    pub state: SavedState,
}

#[derive(Serialize, Deserialize)]
struct End {
    checksum: u32,
}

/// Writes a checkpoint beside the one in use, and reads it back. Gives up when `tasks` stop. Blocks.
pub(super) fn write(
    directory: &Directory,
    head: &Head,
    mut throttle: Throttle,
    tasks: &Tasks,
) -> io::Result<()> {
    let mut frames = FrameWriter::new(directory.create(NEW_FILE)?);
    frames.write("head", serde_json::to_vec(head)?)?;
    let mut page = head.state.store().map_or_else(Vec::new, |store| store.snapshot_page(None, PAGE_BYTES));
    while let (Some(store), Some(last)) = (head.state.store(), page.last().map(|last| last.key.clone())) {
        for entry in page {
            frames.write("entry", WireEntry::from(entry).to_json())?;
            throttle.count_record();
        }
        frames.sync_if_due()?;
        if tasks.is_stopping() {
            return Err(ErrorKind::Interrupted.into());
        }
        page = store.snapshot_page(Some(&last), PAGE_BYTES);
    }
    frames.write("end", serde_json::to_vec(&End { checksum: frames.checksum() })?)?;
    frames.sync()?;
    read(&directory.file(NEW_FILE)?, |_, _| Ok(())).map(drop)
}

/// Puts the checkpoint that was written last in place, durably, and returns its size. Blocks.
pub(super) fn put(directory: &Directory) -> io::Result<u64> {
    let path = directory.file(NEW_FILE)?;
    let bytes = path.metadata()?.len();
    directory.install(&path, FILE).map(|()| bytes)
}

/// Removes an unfinished file, whose space the journal may need.
pub(super) fn discard(directory: &Directory) {
    // The next checkpoint overwrites one that stays.
    let _ = directory.remove(NEW_FILE);
}

/// Fails if the checkpoint cannot be opened or has a newer format. Blocks.
pub(super) fn check_format(directory: &Path) -> io::Result<()> {
    let mut frames = match open(&directory.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(|error| io::Error::new(error.kind(), format!("{FILE}: {error}")))?,
    };
    // Damage is reported by `load`.
    let Ok(Some(head)) = frames.read() else { return Ok(()) };
    Ok(NewerFormat::check_json("the checkpoint", head.text.as_bytes(), FORMAT)?)
}

/// Reads and checks the checkpoint, if there is one. An error of kind `InvalidData` means damage. Blocks.
pub(super) fn load(directory: &Path) -> io::Result<Option<Head>> {
    let take = |head: &Head, text: &str| {
        let entry = serde_json::from_slice::<WireEntry>(&migrate_record(text.as_bytes())).map_err(invalid)?;
        let store = head.state.store().ok_or_else(|| invalid("it has entries, but no store"))?;
        store.apply(&Entry::try_from(entry).map_err(invalid)?);
        Ok(())
    };
    match read(&directory.join(FILE), take) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        head => head.map(Some),
    }
}

fn open(path: &Path) -> io::Result<FrameReader<BufReader<File>>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    Ok(FrameReader::new(BufReader::with_capacity(PAGE_BYTES, file), length))
}

/// Passes the text of each entry to `take`. Nothing that it got counts unless this succeeds.
fn read(path: &Path, mut take: impl FnMut(&Head, &str) -> io::Result<()>) -> io::Result<Head> {
    let mut frames = open(path)?;
    let first = frames.read()?.ok_or_else(|| invalid("it is empty"))?;
    let head: Head = serde_json::from_str(first.text).map_err(invalid)?;
    while let Some(frame) = frames.read()? {
        match frame.kind {
            "entry" => take(&head, frame.text)?,
            "end" => {
                let End { checksum } = serde_json::from_str(frame.text).map_err(invalid)?;
                let is_whole = checksum == frames.checksum_before() && frames.read()?.is_none();
                return if is_whole { Ok(head) } else { Err(invalid("it does not match its checksum")) };
            }
            _ => return Err(invalid("a record is of no known kind")),
        }
    }
    Err(invalid("it has no end"))
}

fn invalid(what: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what.to_string())
}

/// The files that [`set_aside`] has left in a directory. Blocks.
pub(super) fn given_up_files(directory: &Path) -> BTreeSet<PathBuf> {
    let is_given_up = |name: &str| name.starts_with("given-up-") && name.ends_with(".backup");
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter(|file| file.file_name().to_str().is_some_and(is_given_up)).map(|file| file.path()).collect()
}

/// Saves a store that was given up as a backup, durably. Blocks.
pub(super) fn set_aside(
    directory: &Directory,
    given_up: &GivenUp,
    node_id: &str,
    unix_ms: u64,
) -> io::Result<()> {
    let GivenUp { epoch, store } = given_up;
    let name = format!("given-up-{epoch}.backup");
    let view = store.open_view("", store.highest_version(), usize::MAX);
    let head = BackupHead::new(Mode::Quorum, view.at(), node_id, unix_ms);
    let head = BackupHead { epoch: Some(epoch.to_string()), ..head };
    let (mut stream, mut file) = (Stream::new(head, view), directory.create(NEW_FILE)?);
    let (mut chunk, mut has_more) = (Vec::new(), true);
    while has_more {
        chunk.clear();
        has_more = stream.fill(&mut chunk, PAGE_BYTES).map_err(io::Error::other)?;
        file.write_all(&chunk)?;
    }
    fsync::all(&file)?;
    directory.rename(NEW_FILE, &name)?;
    tracing::warn!(
        "the cluster may have gone on without writes that this follower had: what it held is kept in {}",
        directory.path().join(name).display()
    );
    directory.sync()
}
