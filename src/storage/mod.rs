//! Durable storage for both modes: a log, the vote and the identity of a node in SQLite, and the one thread that writes them. A raft
//! member keeps its entries in the log, and a follower of quorum mode its journal.
//!
//! ```text
//!  append ─┐                     ┌ BEGIN
//!  vote ───┤  inbox, in order    │ all that has come meanwhile
//!  purge ──┼───────────────────▶ ┤ COMMIT            synced: synchronous=FULL
//!  read ───┘                     │ high-water mark   in a file of its own, synced a little later
//!                                └ notify all waiting callers
//! ```
//!
//! *Group commit.* The thread takes everything in its inbox, writes it in one transaction, and only then notifies the
//! callers. All of them share one sync. *Order.* The inbox orders all writes and reads, so a read sees everything that
//! was queued before it. *No retry.* A failed write or sync is not retried, because the kernel may have dropped the
//! pages and would then report success. From then on the database answers every request with that error, and the node
//! stops. *No wrong data.* Every row has a checksum, which is checked at the start and at every read. Damage fails the
//! database in the same way.
//!
//! The database handles rows, positions and votes as plain numbers and texts, and knows neither openraft nor what a command
//! means. People can read the file with `sqlite3` while the node is stopped. A running node locks it.
//!
//! `open` and `layout` open and migrate it, `worker` and `writer` carry out requests, and
//! `high_water_mark` detects lost transactions, `directory` a path that leads elsewhere, and `watched` a file that must be written again.
//! `disk` runs blocking work on threads, or on the simulation's clock, and `fsync` tells the simulation what is durable.
//! `frames` and `throttle` serve the snapshots and checkpoints that replace the beginning of a log.
//! `stored_by` keeps the wall time of the last write.

pub(crate) mod directory;
pub(crate) mod disk;
mod entries;
mod error;
pub(crate) mod frames;
pub(crate) mod fsync;
mod high_water_mark;
mod layout;
mod node_state;
mod open;
mod records;
mod request;
mod statements;
mod status;
mod stored_by;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;
mod unsynced;
mod watched;
mod worker;
mod writer;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

pub(crate) use directory::Directory;
pub use error::OpenError;
pub use fsync::{DiskEvent, observe_disks};
pub(crate) use high_water_mark::{DurableState, HighWaterMark};
pub use open::Opened;
pub(crate) use open::{Contents, create_folder, create_ignored_folder, exists, lock, open, open_unchanged};
pub(crate) use records::{Facts, FoundedOn, Founding, Identity, LogPosition, LogRow, VoteRecord};
pub(crate) use request::Done;
use request::Request;
pub(crate) use status::{DiskSpace, StorageStatus};
pub(crate) use stored_by::StoredBy;
pub(crate) use unsynced::Unsynced;
use worker::Work;
use writer::Writer;
pub(crate) use writer::{CommitStats, DIRECTORY_CHECK_EVERY};

use disk::Disk;

use crate::mode::Mode;

/// The database within the folder. Its name keeps each mode, also of an earlier release, out of the other's directories.
pub(crate) const fn database_file(mode: Mode) -> &'static str {
    match mode {
        Mode::Quorum => "quorum.sqlite",
        Mode::Raft => "raft.sqlite",
    }
}

/// The index of the entry that was last appended to an empty log. Until a purge, only this shows that the first row is missing.
const FIRST_INDEX: &str = "first_index";

/// The number of the last start in the identities of writes.
const WRITE_START: &str = "write_start";

/// Facts about the node itself.
const WAS_MEMBER: &str = "was_member";

const WAS_REMOVED: &str = "was_removed";

/// Set when the node was found to hold less than it had acknowledged.
const IS_REVERTED: &str = "is_reverted";

/// Set when the node joined a cluster instead of restoring a backup.
const RESTORES_NOTHING: &str = "restores_nothing";

/// The address of the member whose call has shown that this node's cluster is a second one. Empty means none.
const DISPLACED_BY: &str = "displaced_by";

/// Times that the folder was opened.
const STARTS: &str = "starts";

/// The bytes that a waiting entry takes beside its command, roughly.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The backup that the cluster began with, by its checksum.
const RESTORED_FROM: &str = "restored_from";

/// The cluster whose quorum was lost, and of which this node kept what it had.
const RECOVERED_FROM: &str = "recovered_from";

/// A restore or a recovery that was begun and has not ended.
const UNFINISHED: &str = "unfinished";

/// The time for which a mark may stay without a sync while the thread is busy.
pub(crate) const MARK_SYNC_EVERY: Duration = Duration::from_millis(50);

/// After a sync of the mark, the next one comes no earlier than this many times as long as that one took.
const MARK_SYNC_REST: u32 = 16;

/// It comes no later than this, however long the last one took.
const MARK_SYNC_REST_MAX: Duration = Duration::from_secs(5);

/// The handle. Requests are taken in the order in which they are handed in.
pub struct Database {
    directory: Directory,
    inbox: Sender<Request>,
    failure: watch::Receiver<Option<String>>,
    stats: Arc<Mutex<CommitStats>>,
    committed: Arc<Mutex<Option<LogPosition>>>,
    unsynced: Arc<Unsynced>,
    pub(crate) stored_by: StoredBy,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// In simulation there is a task in place of the thread, which this wakes.
    task: Option<Arc<Notify>>,
}

impl Database {
    /// Starts the thread.
    fn start(writer: Writer, disk: &Disk) -> io::Result<Database> {
        let directory = writer.directory.clone();
        let stored_by = writer.stored_by.clone();
        let (inbox, requests) = channel();
        let (failed, failure) = watch::channel(None);
        let (stats, committed) = (writer.stats(), writer.committed());
        let mut work = Work { writer, requests, failed, group: Vec::new() };
        let (mut thread, mut task) = (None, None);
        match disk {
            Disk::Threads => {
                let name = "database".to_owned();
                thread = Some(std::thread::Builder::new().name(name).spawn(move || work.run())?);
            }
            Disk::Simulated(disk) => {
                let waker = task.insert(Arc::new(Notify::new())).clone();
                disk.tasks.spawn_until_stopped("database", work.run_simulated(disk.clone(), waker));
            }
        }
        let (unsynced, thread) = (Arc::default(), Mutex::new(thread));
        Ok(Database { directory, inbox, failure, stats, committed, unsynced, stored_by, thread, task })
    }

    /// The directory that it has locked.
    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Appends entries. `done` is called when they are on disk.
    pub(crate) fn append(&self, rows: Vec<LogRow>, done: Done) {
        // Counted before it is handed in: if `end` came first, one request too many would count as waiting from then on.
        self.unsynced.begin(rows.iter().map(|row| row.command.get().len() + ROW_OVERHEAD_BYTES).sum());
        let unsynced = self.unsynced.clone();
        let done: Done = Box::new(move |result| {
            unsynced.end();
            done(result);
        });
        self.send(Request::Append { rows, done });
    }

    /// Entries that were handed in and are not on disk yet.
    pub(crate) fn unsynced(&self) -> &Unsynced {
        &self.unsynced
    }

    /// Stores a vote; on disk when it returns.
    pub(crate) async fn save_vote(&self, vote: VoteRecord) -> io::Result<()> {
        self.sync(|done| Request::Vote { vote, done }).await
    }

    /// Records what is committed. Goes to disk with a write that comes later, or when the node stops.
    pub(crate) fn save_committed(&self, committed: LogPosition) {
        *self.committed.lock() = Some(committed);
    }

    /// Takes back the entries after index `after`, all of them without one.
    pub(crate) fn truncate(&self, after: Option<u64>) {
        self.send(Request::Truncate { after });
    }

    /// Forgets the entries up to `through`, whose effect is in a snapshot on disk. The rows go little by little.
    pub(crate) fn purge(&self, through: LogPosition) {
        self.send(Request::Purge { through });
    }

    /// Binds the folder to a cluster; on disk when it returns.
    pub(crate) async fn join_cluster(&self, cluster_id: &str) -> io::Result<()> {
        let cluster_id = cluster_id.to_owned();
        self.sync(|done| Request::JoinCluster { cluster_id, done }).await
    }

    /// Records that a founding begins; on disk when it returns. The folder is of no use until [`Database::found`].
    pub(crate) async fn begin_founding(&self, origin: FoundedOn) -> io::Result<()> {
        self.sync(|done| Request::BeginFounding { origin, done }).await
    }

    /// Founds a cluster, in one transaction; on disk when it returns.
    pub(crate) async fn found(&self, founding: Founding) -> io::Result<()> {
        // A commit index of the old cluster that still waits here would be written over that of the new one.
        *self.committed.lock() = None;
        self.sync(|done| Request::Found { founding, done }).await
    }

    /// Records that the node votes in its cluster; on disk when it returns.
    pub(crate) async fn become_member(&self) -> io::Result<()> {
        self.remember(WAS_MEMBER, "true").await
    }

    /// Records that the node was removed from its cluster; on disk when it returns.
    pub(crate) async fn be_removed(&self) -> io::Result<()> {
        self.remember(WAS_REMOVED, "true").await
    }

    /// Records that the folder holds less than the node has acknowledged: it is never opened again. On disk when it returns.
    pub(crate) async fn condemn(&self) -> io::Result<()> {
        self.remember(IS_REVERTED, "true").await
    }

    /// Records that the node joins a cluster instead of restoring a backup; on disk when it returns.
    pub(crate) async fn restore_nothing(&self) -> io::Result<()> {
        self.remember(RESTORES_NOTHING, "true").await
    }

    /// Records [`Identity::displaced_by`]; on disk when it returns.
    pub(crate) async fn set_displaced_by(&self, member: Option<&str>) -> io::Result<()> {
        self.remember(DISPLACED_BY, member.unwrap_or_default()).await
    }

    async fn remember(&self, what: &'static str, value: &str) -> io::Result<()> {
        self.sync(|done| Request::Remember { what, value: value.to_owned(), done }).await
    }

    /// The entries of these indexes, as far as they are there, until they reach `bytes_max`: at least one, if there is one. A read
    /// that fails, for a damaged row for example, fails the database.
    pub async fn read(&self, indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogRow>> {
        let (reply, answer) = oneshot::channel();
        self.send(Request::Read { indexes, bytes_max, reply });
        answer.await.map_err(|_| gone())?
    }

    /// Waits until everything handed in before is on disk.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        // A read is answered after the requests before it, and those are answered when they are on disk.
        self.read(0..0, 0).await.map(drop)
    }

    /// Completes with the reason when the database has failed; never, if it does not.
    pub(crate) async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        let reason = failure.wait_for(Option::is_some).await.map(|reason| reason.clone()).ok().flatten();
        match reason {
            Some(reason) => reason,
            // The thread has ended without a failure.
            None => std::future::pending().await,
        }
    }

    /// The reason, if the database has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Counts and times of the commits so far.
    pub(crate) fn stats(&self) -> CommitStats {
        self.stats.lock().clone()
    }

    /// Writes what could wait and lets go of the folder.
    pub(crate) fn close(&self) {
        // Taken out, because `drop` calls `close` again, and a thread can be joined only once.
        let thread = self.thread.lock().take();
        self.send(Request::Stop);
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the database's thread has panicked");
        }
    }

    async fn sync(&self, request: impl FnOnce(Done) -> Request) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.send(request(Box::new(move |result| {
            // A caller that has given up needs no answer.
            let _ = done.send(result);
        })));
        answer.await.map_err(|_| gone())?
    }

    fn send(&self, request: Request) {
        // The thread ends before the handle only after a panic or `close`: then requests get no answer.
        if let Err(unsent) = self.inbox.send(request) {
            match unsent.0 {
                Request::Append { done, .. }
                | Request::Vote { done, .. }
                | Request::JoinCluster { done, .. }
                | Request::BeginFounding { done, .. }
                | Request::Found { done, .. }
                | Request::Remember { done, .. } => {
                    done(Err(gone()));
                }
                // A read is answered as well: dropping it drops its reply, which its caller sees as an error.
                _ => {}
            }
        }
        if let Some(task) = &self.task {
            task.notify_one();
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.close();
    }
}

fn gone() -> io::Error {
    io::Error::other("the database is closed")
}
