//! Backups of a running node: limits the readers, and records the state of `BACKUP_DIR`. For both modes.
//!
//! A backup reads a view of the store while writes continue, and overwritten values are preserved for it. So there are
//! at most `BACKUPS_MAX` at a time, each with its share of `BACKUP_BUFFER_BYTES`. A reader that has requested nothing
//! for [`STALL_MAX`] loses its place, and its view, when another backup needs it.
//!
//! A backup that is read at full speed takes a whole processor, and concurrent writes wait longer. So it pauses
//! again and again (`REST_MAX`) while the node has other work. The pause gets shorter as more values are preserved for it, because a backup that is too
//! slow is cut off.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::status::ClusterView;
use crate::mode::Mode;
use crate::reason::{Reason, Unavailable};
use crate::store::backup::{self, BackupContents, BackupError, BackupHead, Stream, StreamError, Summary};
use crate::store::{Entry, PointInTimeView, Version, is_internal_name};
use crate::timer::unix_ms;
use crate::wire::Epoch;

/// The time for which a reader may request nothing before another backup may take its place.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(30);
/// Bytes of a chunk, which is handed over as a whole.
const CHUNK_BYTES: usize = 32 << 10;
/// Bytes that are read without a pause: in about 0.02 ms. If it took longer, writes would wait. When a thread of the runtime
/// wakes on the processor of a backup, Linux lets the backup run on until it pauses, up to 3 ms, whatever its priority.
/// `SCHED_IDLE` would prevent that, but would starve the backup on a busy machine.
const PART_BYTES: usize = 8 << 10;
/// The longest pause after a part, in multiples of the time that it took. So a backup gets slower on a busy machine.
const REST_MAX: u32 = 4;

/// Limits of backups, settings of the same names in capitals.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupLimits {
    /// Backups read at a time.
    pub backups_max: usize,
    /// Bytes of what is preserved for all of them.
    pub backup_buffer_bytes: usize,
}

impl BackupLimits {
    /// Bytes preserved for one of them.
    pub(crate) fn preserved_bytes_max(&self) -> usize {
        self.backup_buffer_bytes / self.backups_max.max(1)
    }
}

/// The places for backups. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Backups {
    limits: BackupLimits,
    places: Arc<Mutex<Vec<Arc<BackupSlot>>>>,
    folder: Arc<Mutex<FolderState>>,
}

/// The newest backup in `BACKUP_DIR`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LastBackup {
    /// The file.
    pub file: PathBuf,
    /// The version that it holds.
    pub version: Version,
    /// The time at which it was written.
    pub made_at: SystemTime,
}

/// The state of `BACKUP_DIR`, as far as this node knows it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FolderState {
    /// `BACKUP_EVERY`, and when this node began to look whether a backup is due; `None` without `BACKUP_DIR`.
    pub schedule: Option<(Duration, Instant)>,
    /// The newest backup there; `None` on a node that has not led, and where there is none.
    pub newest: Option<LastBackup>,
    /// The time at which this node last found that everything is saved, or saved it.
    pub current_at: Option<Instant>,
    /// Why the last try failed.
    pub problem: Option<String>,
    /// Backups with writes that the cluster lacks, oldest first.
    pub lost: Vec<PathBuf>,
}

impl FolderState {
    fn warning(&self) -> Option<String> {
        Some(format!(
            "the cluster started empty or older than {} of the backups in BACKUP_DIR (the newest is {}): they are kept; restore one with \
             RESTORE_FROM, or move them out of the directory to accept the loss",
            self.lost.len(),
            self.lost.last()?.display()
        ))
    }

    /// The time between backups, and how long ago everything was saved. Until this node knows of any backup, that counts from
    /// its start. `None` without `BACKUP_DIR`.
    pub(crate) fn interval_and_age(&self) -> Option<(Duration, Duration)> {
        let (interval, began_at) = self.schedule?;
        // A clock that was set back: as if it were of now.
        let newest = self.newest.as_ref().map(|newest| newest.made_at.elapsed().unwrap_or_default());
        let age = newest.into_iter().chain(self.current_at.map(|at| at.elapsed())).min();
        Some((interval, age.unwrap_or_else(|| began_at.elapsed())))
    }
}

struct BackupSlot(Mutex<Option<OpenBackup>>);

struct OpenBackup {
    stream: Stream,
    asked_at: Instant,
}

/// A view of one version, and the cluster it belongs to.
pub(crate) struct Viewed {
    /// The view.
    pub view: Arc<PointInTimeView>,
    /// Its mode.
    pub mode: Mode,
    /// Raft mode: the cluster.
    pub cluster_id: Option<String>,
    /// Quorum mode: the epoch of what is held.
    pub epoch: Option<String>,
}

impl Viewed {
    /// A view of a store in quorum mode.
    pub(super) fn of_epoch(view: Arc<PointInTimeView>, epoch: Epoch) -> Viewed {
        Viewed { view, mode: Mode::Quorum, cluster_id: None, epoch: Some(epoch.to_string()) }
    }
}

/// A backup that is being read. Its view ends when it is dropped.
pub(crate) struct Backup {
    place: Arc<BackupSlot>,
    places: Arc<Mutex<Vec<Arc<BackupSlot>>>>,
    version: Version,
    preserved_bytes_max: usize,
}

impl Backups {
    /// No backup is being read.
    pub(crate) fn new(limits: BackupLimits) -> Backups {
        Backups { limits, places: Arc::default(), folder: Arc::default() }
    }

    /// The state of `BACKUP_DIR`, as far as this node knows it.
    pub(crate) fn folder_state(&self) -> FolderState {
        self.folder.lock().clone()
    }

    /// Records that backups are due at this interval from now on.
    pub(crate) fn note_schedule(&self, every: Duration) {
        self.folder.lock().schedule = Some((every, Instant::now()));
    }

    /// Records the newest backup in `BACKUP_DIR`.
    pub(crate) fn note_newest(&self, newest: Option<LastBackup>) {
        self.folder.lock().newest = newest;
    }

    /// Records the backups with writes that the cluster lacks. Returns the warning if it is news.
    pub(crate) fn note_lost(&self, lost: Vec<PathBuf>) -> Option<String> {
        let mut folder = self.folder.lock();
        let is_news = folder.lost != lost;
        folder.newest.take_if(|newest| lost.contains(&newest.file));
        folder.lost = lost;
        folder.warning().filter(|_| is_news)
    }

    /// Adds the warnings about such backups, and about one that has failed, to the status of this node.
    pub(crate) fn with_warning(&self, status: ClusterView) -> ClusterView {
        let folder = self.folder.lock();
        folder.warning().into_iter().chain(folder.problem.clone()).fold(status, ClusterView::degraded)
    }

    /// Records that everything is saved.
    pub(crate) fn note_success(&self) {
        let mut folder = self.folder.lock();
        (folder.current_at, folder.problem) = (Some(Instant::now()), None);
    }

    /// Records that this node does not lead, so that backups are no longer its concern.
    pub(crate) fn forget_failure(&self) {
        self.folder.lock().problem = None;
    }

    /// Records that a backup was not written. Returns whether that is news.
    pub(crate) fn note_failure(&self, problem: &str) -> bool {
        let problem = Some(problem.to_owned());
        std::mem::replace(&mut self.folder.lock().problem, problem.clone()) != problem
    }

    /// The limits.
    pub(crate) fn limits(&self) -> BackupLimits {
        self.limits
    }

    /// Takes a place, or refuses. The view is opened later, with [`Backup::begin`], because that takes time that a
    /// refused backup need not spend.
    pub(crate) fn enter(&self) -> Result<Backup, Unavailable> {
        let mut places = self.places.lock();
        if places.len() >= self.limits.backups_max {
            let is_stalled = |place: &Arc<BackupSlot>| {
                place
                    .0
                    .try_lock()
                    .is_some_and(|open| open.as_ref().is_some_and(|open| open.asked_at.elapsed() > STALL_MAX))
            };
            let Some(stalled) = places.iter().position(is_stalled) else {
                return Err(Unavailable::new(
                    Reason::Overloaded,
                    format!(
                        "BACKUPS_MAX ({}) backups are being read from this node: try again, or ask another node",
                        self.limits.backups_max
                    ),
                ));
            };
            // Its view is dropped now, and not when its reader sends the next request.
            places.swap_remove(stalled).0.lock().take();
        }
        let place = Arc::new(BackupSlot(Mutex::new(None)));
        places.push(place.clone());
        let preserved_bytes_max = self.limits.preserved_bytes_max();
        Ok(Backup { place, places: self.places.clone(), version: 0, preserved_bytes_max })
    }
}

impl Backup {
    /// Begins to read the view, on the node of this name.
    pub(crate) fn begin(mut self, viewed: Viewed, node_id: &str) -> Backup {
        let Viewed { view, mode, cluster_id, epoch } = viewed;
        let head = BackupHead { cluster_id, epoch, ..BackupHead::new(mode, view.at(), node_id, unix_ms()) };
        self.version = head.version;
        let stream = Stream::new(head, view);
        *self.place.0.lock() = Some(OpenBackup { stream, asked_at: Instant::now() });
        self
    }

    /// The version that it holds.
    pub(crate) fn version(&self) -> Version {
        self.version
    }

    /// Reads the backup to its tail and gives it to `take` chunk by chunk, with pauses while the node `is_busy`. Blocks.
    /// The place is free before the caller can report the end, so a backup that follows at once is not refused.
    pub(crate) fn read(
        self,
        mut is_busy: impl FnMut() -> bool,
        mut take: impl FnMut(Bytes) -> io::Result<()>,
    ) -> Result<(), BackupCut> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        loop {
            let bytes_max = chunk.len() + PART_BYTES;
            let rest = self.fill(&mut chunk, bytes_max)?;
            if chunk.len() >= CHUNK_BYTES || rest.is_none() {
                let whole = std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_BYTES));
                take(Bytes::from(whole))?;
            }
            match rest {
                Some(rest) if is_busy() => thread::sleep(rest),
                // For the request that ends the quiet.
                Some(_) => thread::yield_now(),
                None => return Ok(()),
            }
        }
    }

    /// Appends the next bytes to `chunk`, until it has `bytes_max`. Returns how long to rest before the next call, or `None` once the
    /// tail is in it. Takes processor time.
    fn fill(&self, chunk: &mut Vec<u8>, bytes_max: usize) -> Result<Option<Duration>, BackupCut> {
        let mut open = self.place.0.lock();
        let Some(OpenBackup { stream, asked_at }) = open.as_mut() else { return Err(BackupCut::Stalled) };
        let began = Instant::now();
        *asked_at = began;
        let filled = stream.fill(chunk, bytes_max);
        *asked_at = Instant::now();
        let took = asked_at.duration_since(began);
        Ok(filled?.then(|| rest(took, stream.preserved_bytes(), self.preserved_bytes_max)))
    }
}

/// The pause after a part that took this long: none once half of the limit is preserved.
fn rest(took: Duration, preserved_bytes: usize, preserved_bytes_max: usize) -> Duration {
    let half = (preserved_bytes_max / 2).max(1);
    let left = half.saturating_sub(preserved_bytes) as f64 / half as f64;
    (took * REST_MAX).mul_f64(left)
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.places.lock().retain(|place| !Arc::ptr_eq(place, &self.place));
    }
}

/// Why a backup was cut off before its tail.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupCut {
    /// The store could not be read on.
    #[error(
        "the backup is cut off: {0}; read faster, ask a node with fewer writes, or raise BACKUP_BUFFER_BYTES"
    )]
    Stream(#[from] StreamError),
    /// Another backup has its place.
    #[error(
        "the backup is cut off: its reader was silent for {STALL_MAX:?}, and another one wanted the place"
    )]
    Stalled,
    /// Whoever takes it takes no more.
    #[error("{0}")]
    Taker(#[from] io::Error),
}

/// A backup that a cluster begins with. The file was read and checked to its end.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The file.
    pub path: PathBuf,
    /// The description of its contents.
    pub summary: Summary,
}

impl Restore {
    /// Checks the file. Its values must not be larger than what this cluster takes, or they could not be replicated. Blocks.
    pub fn open(path: &Path, max_key_bytes: usize, max_body_bytes: usize) -> Result<Restore, String> {
        let shown = path.display();
        let summary = backup::verify(path).map_err(|error| {
            let advice = match &error {
                BackupError::Io(cause) if matches!(cause.kind(), ErrorKind::PermissionDenied | ErrorKind::NotFound) => {
                    ". The node's user must be able to read the file; for a container, see docs/backup.md#with-docker-compose"
                }
                _ => "",
            };
            format!("RESTORE_FROM={shown}: {error}; nothing was restored{advice}")
        })?;
        for (name, limit, longest) in [
            ("MAX_KEY_BYTES", max_key_bytes, summary.longest_key_bytes),
            ("MAX_BODY_BYTES", max_body_bytes, summary.longest_value_bytes),
        ] {
            if longest > limit {
                return Err(format!(
                    "RESTORE_FROM={shown}: it holds a key or value of {longest} bytes, and {name} is {limit}: nothing was \
                     restored; raise {name} on all nodes"
                ));
            }
        }
        Ok(Restore { path: path.to_owned(), summary })
    }

    /// Reads it into a store, without the clients' keys that have expired by `now_unix_ms`. Fails if the file has
    /// changed since it was checked. Blocks.
    pub(crate) fn load(&self, now_unix_ms: u64) -> Result<BackupContents, String> {
        let mut expired = 0_u64;
        let keeps = |entry: &Entry| {
            // Without its record, a lease's keys would stay for ever, and a retry would be applied again.
            let has_expired = !is_internal_name(&entry.key)
                && backup::has_run_out(entry.change.ttl(), self.summary.head.created_unix_ms, now_unix_ms);
            expired += u64::from(has_expired);
            !has_expired
        };

        let shown = self.path.display();
        let contents =
            backup::load(&self.path, keeps).map_err(|error| format!("RESTORE_FROM={shown}: {error}"))?;
        if contents.summary != self.summary {
            return Err(format!("RESTORE_FROM={shown}: it was changed since it was checked"));
        }

        if expired > 0 {
            tracing::info!(keys = expired, "not restored: their TTL has run out since the backup");
        }
        Ok(contents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Store, Value};

    fn backups(backups_max: usize) -> Backups {
        Backups::new(BackupLimits { backups_max, backup_buffer_bytes: 1 << 20 })
    }

    fn viewed(store: &Arc<Store>) -> Viewed {
        let view = store.open_view("", store.highest_version(), usize::MAX);
        Viewed { view, mode: Mode::Quorum, cluster_id: None, epoch: None }
    }

    fn store() -> Arc<Store> {
        let store = Arc::new(Store::new());
        for version in 1..=100 {
            let value = Some(Value::from_json_text("1"));
            store.apply(&Entry { key: format!("k{version:03}").into(), version, change: value.into() });
        }
        store
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_backup_leaves_nothing_behind() {
        let (backups, store) = (backups(1), store());
        let backup = backups.enter().unwrap().begin(viewed(&store), "n");
        assert!(backup.fill(&mut Vec::new(), 1).unwrap().is_some());
        assert_eq!(backups.enter().err().map(|refused| refused.reason), Some(Reason::Overloaded));
        drop(backup);
        drop(backups.enter().unwrap());
        store.apply(&Entry { key: "k".into(), version: 101, change: Change::DELETE });
        assert_eq!(store.open_views(), 0);
    }

    /// Keeps out a backup that takes a processor from the writers, and one that is cut off because it was polite.
    #[test]
    fn a_backup_rests_unless_much_is_preserved_for_it() {
        let took = Duration::from_millis(1);
        assert_eq!(rest(took, 0, 1000), took * REST_MAX);
        assert_eq!(rest(took, 250, 1000), took * REST_MAX / 2);
        for preserved in [500, 1000, 2000] {
            assert_eq!(rest(took, preserved, 1000), Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_backup_loses_its_place_to_the_next() {
        let (backups, store) = (backups(1), store());
        let stalled = backups.enter().unwrap().begin(viewed(&store), "n");
        tokio::time::advance(STALL_MAX / 2).await;
        assert!(stalled.fill(&mut Vec::new(), 1).unwrap().is_some());
        tokio::time::advance(STALL_MAX / 2 + Duration::from_secs(1)).await;
        assert!(backups.enter().is_err(), "it has asked for more since");
        tokio::time::advance(STALL_MAX).await;
        let next = backups.enter().unwrap().begin(viewed(&store), "n");
        std::assert_matches!(stalled.fill(&mut Vec::new(), 1), Err(BackupCut::Stalled));
        drop(stalled);
        assert!(backups.enter().is_err(), "the place is the next one's");
        drop(next);
        assert!(backups.enter().is_ok());
    }
}
