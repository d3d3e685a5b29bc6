//! The log storage of openraft, over the [`Database`].
//!
//! Keeps the newest part of the log in memory. An entry can be read as soon as it is appended, before it is on disk,
//! and followers that keep up are served without the database. Older entries are read from the database, which carries
//! out its requests in order, so a read never misses an earlier append. Does not know what a command does.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::replication::raft::format::row::{command_text, parse_command};
use crate::replication::raft::types::{LogEntry, LogId, Types, Vote};
use crate::storage::{Database, Facts, LogPosition, LogRow, VoteRecord};

/// Entries in one message to a member, at most. A distant member that lags is sent one message in each round trip, and must keep up all the same.
pub(crate) const MESSAGE_ENTRIES_MAX: u64 = 8_192;
/// Entries read from the database at a time when a follower that is far behind is served.
const READ_ROWS_MAX: u64 = MESSAGE_ENTRIES_MAX;
/// The bytes that an entry takes beside its text, roughly.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The log. Cheap to clone; clones are the same log.
#[derive(Clone)]
pub(crate) struct Log(Arc<LogInner>);

struct LogInner {
    database: Arc<Database>,
    /// The wall clock.
    unix_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Bytes of entries in one answer to a reader that accepts less than it asked for.
    read_bytes_max: usize,
    /// Bytes of the newest entries that are kept in memory (and always the last one).
    cache_bytes_max: usize,
    state: Mutex<CachedLog>,
    /// Notifies when as much was appended as `CachedLog::tell_at` says.
    grown: Notify,
}

/// Entries, and the bytes of them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogSize {
    /// Their number.
    pub entries: u64,
    /// Their size.
    pub bytes: u64,
}

#[derive(Default)]
struct CachedLog {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The newest entries, without holes, up to `last`.
    cache: VecDeque<LogEntry>,
    cache_bytes: usize,
    /// The size of the log at the start, with everything that was appended since.
    appended: LogSize,
    tell_at: Option<LogSize>,
}

impl Log {
    /// The log of an opened database that holds `facts`. One read returns about `read_bytes_max` bytes, unless the
    /// reader asks for everything. The newest entries stay in memory, up to `cache_bytes_max` bytes.
    pub(crate) fn new(
        database: Arc<Database>,
        facts: &Facts,
        read_bytes_max: usize,
        cache_bytes_max: usize,
        unix_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    ) -> Log {
        let index = |position: Option<LogPosition>| position.map_or(0, |position| position.index);
        // This cannot underflow: a log without entries has its purged position as the last one.
        let entries = index(facts.last) - index(facts.purged);
        let state = CachedLog {
            vote: facts.vote.map(vote_of),
            committed: facts.committed.map(log_id_of),
            purged: facts.purged.map(log_id_of),
            last: facts.last.map(log_id_of),
            appended: LogSize { entries, bytes: facts.bytes },
            ..CachedLog::default()
        };
        Log(Arc::new(LogInner {
            database,
            unix_ms,
            read_bytes_max,
            cache_bytes_max,
            state: Mutex::new(state),
            grown: Notify::new(),
        }))
    }

    /// To be called before clients' data is stored, in the log or as a snapshot.
    pub(crate) fn note_data(&self) {
        self.0.database.stored_by.cover((self.0.unix_ms)());
    }

    /// The vote, as handed in last.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.0.state.lock().vote
    }

    /// The last entry that this node knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.0.state.lock().committed
    }

    /// The index of the first entry, and the one after the last: the same, if there is none.
    pub(crate) fn ends(&self) -> (u64, u64) {
        let state = self.0.state.lock();
        // openraft begins at 0, with the membership that formed the cluster.
        let first = state.purged.map_or(0, |purged| purged.index + 1);
        (first, state.last.map_or(0, |last| last.index + 1).max(first))
    }

    /// The size of the log at the start plus everything appended since, including entries that were truncated.
    pub(crate) fn appended(&self) -> LogSize {
        self.0.state.lock().appended
    }

    /// Completes once that many entries or that many bytes were appended, counted as [`Log::appended`] does. For one task.
    pub(crate) async fn grown_to(&self, amount: LogSize) {
        loop {
            {
                let mut state = self.0.state.lock();
                if state.appended.reaches(amount) {
                    return;
                }
                // This is set under the lock of the check, and `Notify` keeps a permit: no append before the `await` is missed.
                state.tell_at = Some(amount);
            }
            self.0.grown.notified().await;
        }
    }

    /// Bytes of the entries in memory.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.0.state.lock().cache_bytes
    }

    /// The index of the first entry in memory, or the one after the last, if there is none.
    pub(crate) fn first_cached(&self) -> u64 {
        let (_, end) = self.ends();
        self.0.state.lock().cache.front().map_or(end, |entry| entry.log_id.index)
    }

    /// The entries from `from` (at least one, if there is one) to before `end`, until they reach `bytes_max`.
    pub(crate) async fn entries(&self, from: u64, end: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        // The lock ends with this block: an append takes it too, and must not wait for a read from the disk.
        let (older, mut entries) = {
            let state = self.0.state.lock();
            let first_cached = state.cache.front().map_or(end, |entry| entry.log_id.index);
            let older = from..end.min(first_cached).min(from.saturating_add(READ_ROWS_MAX));
            // The entries in memory may not directly follow the older ones. The caller asks for them next.
            let cached = if older.is_empty() { state.cached(from..end) } else { 0..0 };
            (older, limited(state.cache.range(cached).cloned(), bytes_max))
        };
        if !older.is_empty() {
            let rows = self.0.database.read(older, bytes_max).await?;
            entries = limited(rows.into_iter().map(entry_of).collect::<io::Result<Vec<_>>>()?, bytes_max);
        }
        Ok(entries)
    }
}

/// The first entries, up to `bytes_max` bytes, but at least one if there is one. They go into one message. A message
/// that is too large for the receiver would be refused for ever, and replication would stop.
pub(crate) fn limited(entries: impl IntoIterator<Item = LogEntry>, bytes_max: usize) -> Vec<LogEntry> {
    let mut bytes = 0_usize;
    let is_within = |entry: &LogEntry| {
        let is_first = bytes == 0;
        bytes = bytes.saturating_add(size_of_entry(entry));
        is_first || bytes <= bytes_max
    };
    entries.into_iter().take_while(is_within).collect()
}

/// The bytes of an entry in a message, roughly.
pub(crate) fn size_of_entry(entry: &LogEntry) -> usize {
    let text = match &entry.payload {
        EntryPayload::Normal(command) => command.text().get().len(),
        _ => 0,
    };
    text + ENTRY_OVERHEAD_BYTES
}

impl LogSize {
    /// In entries or in bytes.
    fn reaches(self, other: LogSize) -> bool {
        self.entries >= other.entries || self.bytes >= other.bytes
    }
}

impl CachedLog {
    /// Returns where in the cache the entries with these indexes are: it has no holes, and up to 100,000 entries.
    fn cached(&self, indexes: Range<u64>) -> Range<usize> {
        let first = self.cache.front().map_or(0, |entry| entry.log_id.index);
        let place = |index: u64| {
            usize::try_from(index.saturating_sub(first))
                .map_or(self.cache.len(), |at| at.min(self.cache.len()))
        };
        let last = self.cache.back().map_or(0, |entry| entry.log_id.index);
        assert!(
            self.cache.is_empty() || last - first == self.cache.len() as u64 - 1,
            "R2: the log in memory has a hole"
        );
        let start = place(indexes.start);
        start..place(indexes.end).max(start)
    }

    fn push(&mut self, entry: LogEntry, cache_bytes_max: usize) {
        let (last, next) = (self.cache.back().map(|last| last.log_id), entry.log_id);
        assert!(
            last.is_none_or(|last| last.index + 1 == next.index),
            "R2: {next} does not follow {last:?} in the log"
        );
        assert!(
            last.is_none_or(|last| last.leader_id <= next.leader_id),
            "R2: {next} is of an earlier term than {last:?}"
        );
        self.last = Some(entry.log_id);
        let bytes = size_of_entry(&entry);
        self.cache_bytes += bytes;
        self.appended.entries += 1;
        self.appended.bytes += bytes as u64;
        self.cache.push_back(entry);
        // The last entry stays, however large. Followers need it next, and the database returns it only after its sync.
        while self.cache_bytes > cache_bytes_max && self.cache.len() > 1 {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            let bytes = size_of_entry(&entry);
            assert!(self.cache_bytes >= bytes, "R2: the log in memory counts fewer bytes than it holds");
            self.cache_bytes -= bytes;
        }
    }
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let Range { start: mut next, end } = indexes(&range);
        let mut entries: Vec<LogEntry> = Vec::new();
        while next < end {
            // There is no limit, because openraft requires all of the range.
            let part = self.entries(next, end, usize::MAX).await?;
            match part.last() {
                Some(last) => next = last.log_id.index + 1,
                // The database has no entry in this range: it is before the first entry, or behind the last.
                None => match self.0.state.lock().cache.front() {
                    Some(first) if first.log_id.index > next && entries.is_empty() => {
                        next = first.log_id.index
                    }
                    _ => break,
                },
            }
            entries.extend(part);
        }
        Ok(entries)
    }

    /// For the state machine. In parts, so that appends reach the database in between. A missing entry is an error.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let Range { start, end } = indexes(&range);
        let parts = stream::try_unfold((self.clone(), start), move |(log, next)| async move {
            // openraft may ask for more than there is.
            if next >= end.min(log.ends().1) {
                return Ok(None);
            }
            let part = log.entries(next, end, log.0.read_bytes_max).await?;
            if part.first().is_none_or(|first| first.log_id.index != next) {
                return Err(io::Error::other(format!("entry {next} is committed, but not in the log")));
            }
            let next = next + part.len() as u64;
            Ok(Some((stream::iter(part).map(Ok::<LogEntry, io::Error>), (log, next))))
        });
        parts.try_flatten().boxed()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        self.entries(start, end, self.0.read_bytes_max).await
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let state = self.0.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        // On disk first: a vote that a crash takes back must not be seen by anybody.
        self.0.database.save_vote(vote_record(vote)).await?;
        self.0.state.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.0.state.lock().committed = committed;
        if let Some(committed) = committed {
            // This need not be on disk: after a crash, the node learns from the leader what else is committed.
            self.0.database.save_committed(position(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.0.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        let mut rows = Vec::new();
        let mut has_data = false;
        let mut state = self.0.state.lock();
        for entry in entries {
            has_data |= matches!(entry.payload, EntryPayload::Normal(_));
            rows.push(LogRow { position: position(&entry.log_id()), command: command_text(&entry.payload) });
            state.push(entry, self.0.cache_bytes_max);
        }
        // A new leader's own first entry must not hide how long the cluster was down.
        if has_data {
            self.note_data();
        }

        let appended = state.appended;
        if state.tell_at.take_if(|amount| appended.reaches(*amount)).is_some() {
            self.0.grown.notify_one();
        }
        // Queued under the lock, so that the database gets appends and truncations in the order of the log.
        self.0.database.append(rows, Box::new(move |result| callback.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let mut state = self.0.state.lock();
        assert!(
            state.committed.is_none_or(|committed| last.is_some_and(|last| last.index >= committed.index)),
            "R54: a committed entry would be replaced"
        );
        while state.cache.back().is_some_and(|entry| last.is_none_or(|last| entry.log_id.index > last.index))
        {
            if let Some(entry) = state.cache.pop_back() {
                state.cache_bytes -= size_of_entry(&entry);
            }
        }
        // openraft expects the purged position as the last one if no entry is left.
        state.last = state.last.min(last).max(state.purged);
        self.0.database.truncate(last.map(|last| last.index));
        Ok(())
    }

    async fn purge(&mut self, through: LogId) -> Result<(), io::Error> {
        let mut state = self.0.state.lock();
        state.purged = state.purged.max(Some(through));
        // Compared by index: an entry of a later term at a lower index belongs to a conflicting tail.
        if state.last.is_none_or(|last| last.index <= through.index) {
            state.last = Some(through);
        }
        while state.cache.front().is_some_and(|entry| entry.log_id.index <= through.index) {
            state.pop_front();
        }
        // This need not be on disk yet: if a crash leaves these entries in the log, the snapshot covers them as well.
        self.0.database.purge(position(&through));
        Ok(())
    }
}

fn entry_of(row: LogRow) -> io::Result<LogEntry> {
    let LogRow { position, command } = row;
    let payload = parse_command(command).map_err(|error| {
        io::Error::other(format!("entry {} of the log cannot be parsed: {error}", position.index))
    })?;
    Ok(LogEntry { log_id: log_id_of(position), payload })
}

fn position(log_id: &LogId) -> LogPosition {
    LogPosition { term: log_id.leader_id.term, index: log_id.index }
}

fn log_id_of(position: LogPosition) -> LogId {
    LogId::new_term_index(position.term, position.index)
}

fn vote_record(vote: &Vote) -> VoteRecord {
    let leader = vote.leader_id;
    VoteRecord { term: leader.term, voted_for: leader.voted_for, committed: vote.committed }
}

fn vote_of(record: VoteRecord) -> Vote {
    let VoteRecord { term, voted_for, committed } = record;
    if committed { Vote::new_committed(term, voted_for) } else { Vote::new(term, voted_for) }
}
