//! Opens a follower's data directory, and rebuilds its state from the checkpoint and the journal.

use std::io::{self, ErrorKind};
use std::path::Path;

use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::super::state::{Follower, Record};
use super::journal::{Journal, Position};
use super::{DiskSettings, FORMAT, FollowerDisk, checkpoint};
use crate::config::{Limits, Synchronous};
use crate::machine::hash_check::outvoted_at;
use crate::mode::Mode;
use crate::storage::{self, Contents, OpenError, Opened};
use crate::store::NewerFormat;
use crate::wire::Incarnation;

/// What a follower keeps in its directory.
const CONTENTS: Contents = Contents {
    mode: Mode::Quorum,
    check_formats: |directory| outvoted_at(directory).and_then(|_| checkpoint::check_format(directory)),
};
/// Bytes of the journal that are read at a time.
const READ_BYTES: usize = 1 << 20;
/// A disk has stalled after this many times the silence that makes a node count as down: 2 s by default.
const STALL_FACTOR: u32 = 4;

impl FollowerDisk {
    /// Rebuilds `blank`, and records this start. A new directory gets the id `new_id`. The error says what to do.
    pub(in super::super) async fn open(
        settings: DiskSettings,
        limits: &Limits,
        blank: Follower,
        new_id: Incarnation,
    ) -> Result<(FollowerDisk, Follower), String> {
        load(settings, limits, blank, new_id).await.map_err(explain)
    }
}

async fn load(
    settings: DiskSettings,
    limits: &Limits,
    blank: Follower,
    new_id: Incarnation,
) -> Result<(FollowerDisk, Follower), OpenError> {
    let directory = &settings.directory.clone();
    let system = |error| OpenError::Folder { folder: directory.clone(), error };
    let damaged = |what| OpenError::Damaged { folder: directory.clone(), what };
    let (path, disk) = (directory.clone(), settings.disk.clone());
    let opening = settings.disk.work(move || Ok(read_files(&path, new_id, &disk)));
    let (Opened { database, identity, facts, .. }, head) = opening.await.map_err(system)??;
    let id = Incarnation(identity.storage_id);
    let [purged, last] = [facts.purged, facts.last].map(|at| at.map_or(0, |at| at.index));
    let mut end = Position { row: head.as_ref().map_or(0, |head| head.row), ..Position::default() };
    if head.as_ref().is_some_and(|head| head.directory != id) || !(purged..=last).contains(&end.row) {
        return Err(damaged(format!("{} is missing, or does not belong to the journal", checkpoint::FILE)));
    }
    let mut replay = blank.replay(id, head.map(|head| head.state));
    while end.row < last {
        for row in database.read(end.row + 1..last + 1, READ_BYTES).await.map_err(system)? {
            let text = row.command.get();
            (end.row, end.bytes) = (row.position.index, end.bytes + text.len() as u64);
            check_format(text).map_err(system)?;
            let wrong = |error: String| {
                damaged(format!("row {} of the journal cannot be replayed: {error}", end.row))
            };
            for record in
                serde_json::from_str::<Vec<Record>>(text).map_err(|error| wrong(error.to_string()))?
            {
                replay.apply(record, Instant::now()).map_err(|refusal| wrong(refusal.message))?;
            }
        }
    }
    replay.apply(Record::Start {}, Instant::now()).map_err(|refusal| damaged(refusal.message))?;
    let follower = replay.finish(Instant::now());
    let journal = Journal::new(database, end, limits.down_after() * STALL_FACTOR);
    // Until this is on disk, the journal may still end with a clean stop.
    journal.append("start", format!(r#"{{"format":{FORMAT}}}"#).as_bytes(), follower.position());
    journal.flush().await.map_err(system)?;
    Ok((FollowerDisk::new(settings, id, journal), follower))
}

/// Blocks.
fn read_files(
    directory: &Path,
    new_id: Incarnation,
    disk: &storage::disk::Disk,
) -> Result<(Opened, Option<checkpoint::Head>), OpenError> {
    let opened = storage::open(directory, CONTENTS, new_id.0, Synchronous::Full, disk)?;
    checkpoint::discard(opened.database.directory());
    let folder = directory.to_owned();
    match opened.database.directory().watch(checkpoint::FILE).and_then(|()| checkpoint::load(directory)) {
        Ok(head) => Ok((opened, head)),
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
            Err(OpenError::Damaged { folder, what: format!("{}: {error}", checkpoint::FILE) })
        }
        Err(error) => Err(OpenError::Folder { folder, error }),
    }
}

/// Fails if this row records the start of a newer version. Each start has a row of its own, and names the format of those after it.
fn check_format(row: &str) -> io::Result<()> {
    #[derive(Deserialize)]
    struct Start<'a> {
        #[serde(borrow)]
        start: &'a RawValue,
    }
    let Ok([Start { start }]) =
        serde_json::from_str::<[Start<'_>; 1]>(row.get(..row.len().min(4_096)).unwrap_or_default())
    else {
        return Ok(());
    };
    Ok(NewerFormat::check_json("the journal", start.get().as_bytes(), FORMAT)?)
}

/// The advice of [`OpenError`] on damage is for raft mode.
fn explain(error: OpenError) -> String {
    let (folder, problem) = match error {
        OpenError::Damaged { folder, what } => (folder, format!("is damaged: {what}")),
        OpenError::Behind { folder, what } => (folder, format!("has lost the end of its journal: {what}")),
        other => return other.to_string(),
    };
    format!(
        "the data directory {} {problem}; do not repair it by hand: move it away and start this follower again, and the leader sends it \
         the data. If no other follower has the data, restore a backup",
        folder.display()
    )
}
