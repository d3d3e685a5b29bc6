//! A follower's disk: a journal of the messages that it has accepted, and a checkpoint that replaces the journal's beginning.
//!
//! Entries are acknowledged from memory and synced a moment later, or at once when the leader asks. What a later leader relies on is
//! on disk before the response, also before that to a duplicate:
//!
//! | response to | on disk |
//! |---|---|
//! | a promise | the epoch, and with it all that the response describes |
//! | a heartbeat | the membership |
//! | the end of a snapshot | the new store. The old one stays until a checkpoint replaces it |
//! | anything | that the directory is in use again, so that a crash is not taken for a clean stop |
//!
//! Nothing waits for the disk under the follower's lock. A failed sync stops the node; a failed checkpoint is tried again.
//! A follower whose directory is lost rejects its leader's messages, and so counts as down. One whose checkpoint is deleted or
//! modified writes a new one.

mod checkpoint;
mod journal;
mod open;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::state::{Follower, GivenUp, SavedState};
use crate::machine::ages_file::AgesFile;
use crate::mode::Mode;
use crate::replication::quorum::Environment;
use crate::replication::status::Timing;
use crate::storage::disk::{Disk, disk_space, folder_bytes, needed_bytes};
use crate::storage::throttle::Throttle;
use crate::storage::{Directory, StorageStatus, StoredBy};
use crate::store::{Footprint, Version};
use crate::wire::{Epoch, Incarnation, Refusal, RefusalReason, encode};
use journal::{Journal, Position, Row};

/// The format of the journal's records and of the checkpoint.
const FORMAT: u32 = 2;

/// Where and how a follower keeps its data.
#[derive(Clone)]
#[non_exhaustive]
pub struct DiskSettings {
    /// `DATA_DIR`.
    pub directory: PathBuf,
    /// `SNAPSHOT_EVERY_BYTES`: bytes of the journal between two checkpoints, at least.
    pub checkpoint_every_bytes: u64,
    /// The place where work is done that waits for the disk.
    pub disk: Disk,
}

impl DiskSettings {
    /// The settings, in the order of their fields.
    pub fn new(directory: PathBuf, checkpoint_every_bytes: u64, disk: Disk) -> DiskSettings {
        DiskSettings { directory, checkpoint_every_bytes, disk }
    }
}

/// The messages that change a follower.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Message {
    Promise,
    Heartbeat,
    Replicate,
    /// The first part of a snapshot.
    Begin,
    /// Any other part.
    Snapshot,
}

/// The state after a row of the journal, from which a checkpoint can be made.
#[derive(Clone)]
pub(super) struct Cut {
    at: Position,
    state: SavedState,
}

/// The open directory of a follower.
pub(super) struct FollowerDisk {
    settings: DiskSettings,
    id: Incarnation,
    journal: Journal,
    pub(super) ages: AgesFile,
    state: Mutex<DiskState>,
    /// Bytes of the journal since the last checkpoint began, which make that hurry.
    growth: Arc<AtomicU64>,
    /// Held during an attempt at a checkpoint, because a node that stops may make one too.
    pub(super) checkpoint_turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct DiskState {
    /// The row of the last promise or heartbeat that changed anything.
    terms_row: Row,
    /// The state before the snapshot that is being staged. Snapshots that keep failing would otherwise leave no moment for a checkpoint.
    before_stage: Option<Cut>,
    /// The bytes of the journal that the checkpoint covers.
    covered_bytes: u64,
    /// The size of the checkpoint, if it was written since the start.
    checkpoint_bytes: u64,
    checkpoints: u64,
    /// Why the last checkpoint has failed.
    problem: Option<String>,
    /// The backups of stores that were given up. Remembered, because `/health` must not wait for the disk.
    given_up_files: BTreeSet<PathBuf>,
    /// The clean stop is recorded, so nothing more may be accepted.
    is_closed: bool,
}

impl FollowerDisk {
    fn new(settings: DiskSettings, id: Incarnation, journal: Journal) -> FollowerDisk {
        let given_up_files = checkpoint::given_up_files(&settings.directory);
        FollowerDisk {
            ages: AgesFile::new(journal.database.directory().clone(), settings.disk.clone()),
            settings,
            id,
            journal,
            state: Mutex::new(DiskState { given_up_files, ..DiskState::default() }),
            growth: Arc::default(),
            checkpoint_turn: tokio::sync::Mutex::default(),
        }
    }

    /// The data directory.
    pub(super) fn directory(&self) -> &Directory {
        self.journal.database.directory()
    }

    /// The wall time by which the journal had all entries.
    pub(super) fn stored_by(&self) -> &StoredBy {
        &self.journal.database.stored_by
    }

    /// See [`Directory::lost`].
    pub(super) fn lost(&self) -> Option<String> {
        self.directory().lost().map(str::to_owned)
    }

    /// What has happened to the checkpoint, if it must be written again.
    pub(super) fn damage(&self) -> Option<String> {
        self.directory().damage(checkpoint::FILE)
    }

    /// See [`Disk::check`].
    pub(super) async fn check(&self) {
        self.settings.disk.check(self.directory()).await;
    }

    /// Lets `follower` handle a message whose JSON is `body`, and records what has changed.
    pub(super) fn record<T>(
        &self,
        follower: &mut Follower,
        (message, body): (Message, &[u8]),
        handle: impl FnOnce(&mut Follower) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Refusal::new(RefusalReason::Unavailable, "this node stops"));
        }
        if let Some(lost) = self.lost() {
            return Err(Refusal::new(RefusalReason::Unavailable, lost));
        }
        let terms = matches!(message, Message::Promise | Message::Heartbeat).then(|| follower.terms());
        let (staged, cut) = (follower.staged(), (message == Message::Begin).then(|| self.cut(follower)));
        let result = handle(follower);
        if follower.staged() != staged {
            state.before_stage = cut;
        }
        let held = follower.position();
        let kind = match message {
            Message::Promise => "promise",
            Message::Heartbeat => "heartbeat",
            Message::Replicate => "replicate",
            Message::Begin | Message::Snapshot => "snapshot",
        };
        match (&result, terms) {
            (Ok(_), None) => {
                self.journal.append(kind, body, held);
                self.growth.fetch_add(body.len() as u64, Ordering::Relaxed);
            }
            (Ok(_), Some(before)) if before != follower.terms() => {
                state.terms_row = self.journal.append(kind, body, held);
            }
            (Err(_), _) if follower.staged() != staged => drop(self.journal.append("discard", b"{}", held)),
            _ => {}
        }
        result
    }

    /// Records the ages of the keys that expire, so that a restart does not begin their TTLs again.
    pub(super) fn record_ages(&self, follower: &Follower) {
        if let Some(ages) = follower.ages(Instant::now()).filter(|_| !self.state.lock().is_closed) {
            self.journal.append("ages", &encode(&ages), follower.position());
        }
    }

    /// Records a clean stop. It is on disk after [`FollowerDisk::sync_all`].
    pub(super) fn record_stop(&self, follower: &Follower) {
        self.record_ages(follower);
        self.state.lock().is_closed = true;
        self.journal.append("stop", b"{}", follower.position());
    }

    /// Waits until more entries may be recorded.
    pub(super) async fn make_room(&self) -> Result<(), Refusal> {
        self.journal.make_room().await
    }

    /// Waits until the promised epoch and the memberships are on disk.
    pub(super) async fn sync_terms(&self) -> Result<(), Refusal> {
        let row = self.state.lock().terms_row;
        self.journal.sync(row).await
    }

    /// Waits until everything so far is on disk.
    pub(super) async fn sync_all(&self) -> Result<(), Refusal> {
        self.journal.sync(self.journal.end().row).await
    }

    /// The epoch of the complete store on disk, and the version up to which it holds everything.
    pub(super) fn synced(&self) -> Option<(Epoch, Version)> {
        self.journal.synced().held
    }

    /// Writes the journal. Ends only with the reason why it cannot.
    pub(super) async fn write_journal(&self) -> String {
        tokio::select! {
            biased;
            reason = self.journal.database.failed() => reason,
            error = self.journal.run() => error.to_string(),
        }
    }

    fn cut(&self, follower: &Follower) -> Cut {
        Cut { at: self.journal.seal(), state: follower.save(Instant::now()) }
    }

    /// The state for a checkpoint, if one is due. Tombstones are kept from then on, until the caller says otherwise.
    pub(super) fn cut_if_due(&self, follower: &mut Follower) -> Option<Cut> {
        let is_damaged = self.damage().is_some();
        let state = self.state.lock();
        // In proportion to the store, so that writing it takes a bounded share of the time.
        let due_at =
            state.covered_bytes + self.settings.checkpoint_every_bytes.max(state.checkpoint_bytes / 2);
        let is_due = |at: Position| is_damaged || at.bytes >= due_at;
        let cut = match follower.staged() {
            _ if state.is_closed || self.lost().is_some() => None,
            Some(_) => state.before_stage.as_ref().filter(|cut| is_due(cut.at)).cloned(),
            None => is_due(self.journal.end()).then(|| self.cut(follower)),
        };
        follower.keep_tombstones(cut.is_some());
        cut
    }

    /// Writes a checkpoint, and drops the rows that it covers.
    pub(super) async fn checkpoint(&self, Cut { at, state }: Cut, env: &Environment) -> io::Result<()> {
        let (directory, disk) = (self.directory(), &self.settings.disk);
        let head = checkpoint::Head { format: FORMAT, directory: self.id, row: at.row, state };
        self.growth.store(0, Ordering::Relaxed);
        let throttle =
            if self.damage().is_some() { Throttle::Off } else { Throttle::on(self.growth.clone()) };
        let (path, tasks) = (directory.clone(), env.tasks.clone());
        disk.work(move || checkpoint::write(&path, &head, throttle, &tasks)).await?;
        self.sync_all().await.map_err(|refusal| io::Error::other(refusal.message))?;
        let path = directory.clone();
        let bytes = disk.work(move || checkpoint::put(&path)).await?;
        self.journal.database.purge(journal::position(at.row));
        let mut state = self.state.lock();
        (state.covered_bytes, state.checkpoint_bytes) = (at.bytes, bytes);
        state.checkpoints += 1;
        Ok(())
    }

    /// Saves a store that was given up. That must precede the next checkpoint, until which a start would find it again.
    pub(super) async fn set_aside(&self, given_up: GivenUp, env: &Environment) -> io::Result<()> {
        let (path, node_id, unix_ms) = (self.directory().clone(), env.node_id.clone(), (env.unix_ms)());
        self.settings.disk.work(move || checkpoint::set_aside(&path, &given_up, &node_id, unix_ms)).await?;
        let found = self.find_given_up_files().await?;
        self.state.lock().given_up_files.extend(found);
        Ok(())
    }

    async fn find_given_up_files(&self) -> io::Result<BTreeSet<PathBuf>> {
        let directory = self.settings.directory.clone();
        self.settings.disk.work(move || Ok(checkpoint::given_up_files(&directory))).await
    }

    /// The paths of the stores that were set aside.
    pub(super) fn given_up_files(&self) -> Vec<String> {
        self.state.lock().given_up_files.iter().map(|file| file.display().to_string()).collect()
    }

    /// Forgets those that an operator has removed.
    pub(super) async fn forget_removed_files(&self) {
        let known = self.state.lock().given_up_files.clone();
        if !known.is_empty()
            && let Ok(found) = self.find_given_up_files().await
        {
            self.state.lock().given_up_files.retain(|file| found.contains(file) || !known.contains(file));
        }
    }

    /// Records how the last attempt at a checkpoint has ended.
    pub(super) fn note_attempt(&self, result: &io::Result<()>) {
        let directory = &self.settings.directory;
        let problem = result.as_ref().err().map(|error| {
            checkpoint::discard(self.directory());
            format!(
                "no checkpoint can be written in {} ({error}): the journal is kept and grows",
                directory.display()
            )
        });
        let before = std::mem::replace(&mut self.state.lock().problem, problem.clone());
        if let Some(problem) = problem.filter(|_| before.is_none()) {
            tracing::warn!("{problem}");
        }
    }

    /// Why entries are rejected, if they are.
    pub(super) fn stalled(&self) -> Option<String> {
        self.journal.check_progress().err().map(|refusal| refusal.message)
    }

    /// What is wrong with the disk, in a sentence.
    pub(super) fn problem(&self) -> Option<String> {
        let failure = self.state.lock().problem.clone();
        let of_checkpoint =
            self.damage().into_iter().chain(failure).reduce(|damage, failure| format!("{damage}; {failure}"));
        self.lost().or_else(|| self.stalled()).or(of_checkpoint)
    }

    pub(super) fn timing(&self) -> Timing {
        let sync = self.journal.database.stats().recent_median();
        Timing { sync, disk_problem: self.problem(), ..Timing::default() }
    }

    /// The figures of `/metrics`, for a store of this size.
    pub(super) fn status(&self, store: Footprint) -> StorageStatus {
        let DiskSettings { directory, checkpoint_every_bytes, .. } = &self.settings;
        let (snapshots, store) = (self.state.lock().checkpoints, store.on_disk());
        // A whole snapshot goes through the journal, and may come just before a checkpoint is due.
        let journal = (store / 2).max(*checkpoint_every_bytes).saturating_add(store);
        StorageStatus {
            transactions: self.journal.database.stats().commit.buckets(),
            snapshots,
            bytes: folder_bytes(directory),
            needed: needed_bytes(directory, Mode::Quorum, checkpoint::FILE, store, journal),
            disk: disk_space(directory),
        }
    }

    /// Lets go of the directory. Blocks while the database finishes.
    pub(super) fn close(&self) {
        self.journal.database.close();
    }
}
