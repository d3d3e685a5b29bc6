//! The journal: records that wait in memory, and go to the database together.
//!
//! A row of the log is a JSON array of records, `[{"replicate":{…}},…]`. One transaction is in flight at a time, so whatever arrives
//! during a sync shares the next one.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::value::RawValue;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::storage::{Database, LogPosition, LogRow};
use crate::store::Version;
use crate::wire::{Epoch, Refusal, RefusalReason};

/// How long a record waits for others if nobody asks for its sync.
const SYNC_AFTER: Duration = Duration::from_millis(50);
/// Bytes that may wait for the disk before further entries wait too.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// The index of a row.
pub(super) type Row = u64;

/// A place in the journal.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    /// The row that it ends with.
    pub row: Row,
    /// Bytes of all records up to here, since the last checkpoint before this start.
    pub bytes: u64,
    /// The epoch of the follower's complete store here, and the version up to which it holds everything.
    pub held: Option<(Epoch, Version)>,
}

/// The journal of one follower.
pub(super) struct Journal {
    pub database: Database,
    queue: Mutex<Queue>,
    queued: Notify,
    synced: Mutex<Position>,
    /// Not a `watch`, which wakes its receivers in a random order: a simulation must repeat itself.
    has_synced: Notify,
    /// A disk that syncs nothing for this long has stalled.
    stalled_after: Duration,
}

#[derive(Default)]
struct Queue {
    /// Rows without their closing bracket.
    rows: Vec<Vec<u8>>,
    /// The last of them takes further records.
    is_open: bool,
    end: Position,
    /// The arrival of the first record in `rows`.
    queued_at: Option<Instant>,
    /// The start of the transaction in flight.
    syncing_since: Option<Instant>,
    /// Somebody waits for one of `rows`.
    is_urgent: bool,
}

impl Journal {
    /// A journal whose database ends at `end`.
    pub(super) fn new(database: Database, end: Position, stalled_after: Duration) -> Journal {
        let queue = Mutex::new(Queue { end, ..Queue::default() });
        Journal {
            database,
            queue,
            queued: Notify::new(),
            synced: Mutex::new(end),
            has_synced: Notify::new(),
            stalled_after,
        }
    }

    /// Queues a record, after which the follower holds `held`. To be called under the follower's lock, which orders the records.
    pub(super) fn append(&self, kind: &str, json: &[u8], held: Option<(Epoch, Version)>) -> Row {
        let queue = &mut *self.queue.lock();
        if !std::mem::replace(&mut queue.is_open, true) {
            queue.rows.push(Vec::new());
            queue.end.row += 1;
        }
        if let Some(row) = queue.rows.last_mut() {
            let before = row.len();
            let separator = if row.is_empty() { b"[{\"" } else { b",{\"" };
            [separator, kind.as_bytes(), b"\":", json, b"}"]
                .iter()
                .for_each(|part| row.extend_from_slice(part));
            queue.end.bytes += (row.len() - before) as u64;
        }
        queue.end.held = held;
        if queue.queued_at.is_none() {
            queue.queued_at = Some(Instant::now());
            self.queued.notify_one();
        }
        queue.end.row
    }

    /// The end of the journal, synced or not. Its row may still grow.
    pub(super) fn end(&self) -> Position {
        self.queue.lock().end
    }

    /// The same, but later records go into another row.
    pub(super) fn seal(&self) -> Position {
        let mut queue = self.queue.lock();
        queue.is_open = false;
        queue.end
    }

    /// The end of what is on disk.
    pub(super) fn synced(&self) -> Position {
        *self.synced.lock()
    }

    /// Waits until `row` is on disk, and begins its sync at once.
    pub(super) async fn sync(&self, row: Row) -> Result<(), Refusal> {
        if self.synced().row >= row {
            return Ok(());
        }
        {
            let mut queue = self.queue.lock();
            if row + queue.rows.len() as u64 > queue.end.row {
                queue.is_urgent = true;
                self.queued.notify_one();
            }
        }
        let reached = async {
            loop {
                let has_synced = self.has_synced.notified();
                if self.synced().row >= row {
                    return;
                }
                has_synced.await;
            }
        };
        timeout(self.stalled_after, reached).await.map_err(|_| self.stalled())
    }

    /// Waits until more entries may be queued. Fails if the disk has stalled: they would not be synced soon.
    pub(super) async fn make_room(&self) -> Result<(), Refusal> {
        self.check_progress()?;
        let end = self.end();
        if end.bytes.saturating_sub(self.synced().bytes) > UNSYNCED_BYTES_MAX {
            self.sync(end.row).await?;
        }
        Ok(())
    }

    /// Fails if the disk has stalled.
    pub(super) fn check_progress(&self) -> Result<(), Refusal> {
        match self.queue.lock().syncing_since {
            Some(since) if since.elapsed() > self.stalled_after => Err(self.stalled()),
            _ => Ok(()),
        }
    }

    fn stalled(&self) -> Refusal {
        let message = format!(
            "its disk has not finished a sync within {:?}: check the disk of its DATA_DIR",
            self.stalled_after
        );
        Refusal::new(RefusalReason::Unavailable, message)
    }

    /// Writes the records when they are due, until that fails.
    pub(super) async fn run(&self) -> io::Error {
        loop {
            let (queued_at, is_urgent) = {
                let queue = self.queue.lock();
                (queue.queued_at, queue.is_urgent)
            };
            match queued_at.map(|at| at + SYNC_AFTER) {
                None => self.queued.notified().await,
                Some(due) if !is_urgent && Instant::now() < due => {
                    drop(timeout_at(due, self.queued.notified()).await)
                }
                Some(_) => {
                    if let Err(error) = self.flush().await {
                        return error;
                    }
                }
            }
        }
    }

    /// Writes and syncs all records. One call at a time.
    pub(super) async fn flush(&self) -> io::Result<()> {
        let (texts, end) = {
            let mut queue = self.queue.lock();
            let next = Queue { end: queue.end, syncing_since: Some(Instant::now()), ..Queue::default() };
            (std::mem::replace(&mut *queue, next).rows, queue.end)
        };
        let row = |(index, mut text): (Row, Vec<u8>)| {
            text.push(b']');
            let command = RawValue::from_string(String::from_utf8(text).map_err(io::Error::other)?)?;
            Ok(LogRow { position: position(index), command: command.into() })
        };
        let rows = (end.row + 1 - texts.len() as u64..).zip(texts).map(row).collect::<io::Result<_>>()?;
        let (done, written) = oneshot::channel();
        self.database.append(rows, Box::new(|result| drop(done.send(result))));
        written.await.map_err(io::Error::other)??;
        self.queue.lock().syncing_since = None;
        *self.synced.lock() = end;
        self.has_synced.notify_waiters();
        Ok(())
    }
}

/// A row as the database names it. The journal has no terms.
pub(super) fn position(index: Row) -> LogPosition {
    LogPosition { term: 0, index }
}
