//! The writer: turns requests into transactions. Runs on the database thread and blocks as long as the disk does.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::{Connection, OptionalExtension};
use tokio::time::Instant;

use super::error::Fault;
use super::layout::add_checksums;
use super::node_state::NodeState;
use super::records::{checksum, read_position};
use super::request::{Done, Request};
use super::{
    DISPLACED_BY, Directory, DurableState, FIRST_INDEX, Facts, FoundedOn, HighWaterMark, IS_REVERTED,
    Identity, LogPosition, LogRow, MARK_SYNC_EVERY, MARK_SYNC_REST, MARK_SYNC_REST_MAX, RECOVERED_FROM,
    RESTORED_FROM, RESTORES_NOTHING, STARTS, StoredBy, UNFINISHED, VoteRecord, WAS_MEMBER, WAS_REMOVED,
    fsync,
};
use crate::config::Synchronous;
use crate::mode::Mode;
use crate::observe::LatencyRecorder;

/// The commit index is written with other data, but not more often than this.
const COMMITTED_EVERY: Duration = Duration::from_millis(100);

/// The interval between two checks of the directory and its files.
pub(crate) const DIRECTORY_CHECK_EVERY: Duration = Duration::from_millis(250);

/// The newest commits whose times are kept one by one: a disk that becomes slow shows there first.
const RECENT_COMMITS: usize = 32;

/// Counts and times of commits.
#[derive(Clone, Default)]
pub struct CommitStats {
    /// Transactions.
    pub transactions: u64,
    /// Requests to append that they carried.
    pub appends: u64,
    /// Times that the end of the log was truncated, because another leader's entries replaced it.
    pub truncations: u64,
    /// Times from the beginning of a transaction until it is on disk.
    pub commit: LatencyRecorder,
    /// The newest of them, up to [`RECENT_COMMITS`], oldest first.
    pub recent: VecDeque<Duration>,
    /// That of the last transaction with a vote.
    pub vote: Duration,
}

impl CommitStats {
    /// The median of the newest commits.
    pub(crate) fn recent_median(&self) -> Option<Duration> {
        let mut recent: Vec<Duration> = self.recent.iter().copied().collect();
        recent.sort_unstable();
        recent.get(recent.len() / 2).copied()
    }

    fn record(&mut self, took: Duration, has_voted: bool) {
        self.commit.record(took);
        if self.recent.len() == RECENT_COMMITS {
            self.recent.pop_front();
        }
        self.recent.push_back(took);
        if has_voted {
            self.vote = took;
        }
    }
}

/// The connection and what is known of what it holds.
pub(super) struct Writer {
    pub(super) connection: Connection,
    /// Set before anything is written.
    mark: Option<HighWaterMark>,
    pub(super) directory: Directory,
    directory_checked: Instant,
    mode: Mode,
    pub(super) state: NodeState,
    pub(super) facts: Facts,
    /// No transaction was begun yet, so the files are as they were found.
    is_untouched: bool,
    /// The index of the lowest row, below `purged` while purged rows are still being deleted.
    pub(super) first_row: Option<u64>,
    /// The commit index that is not written yet. Other threads set it, without waking this one.
    pub(super) committed: Arc<Mutex<Option<LogPosition>>>,
    // By tokio's clock, which is the system's on a thread, and virtual in a simulation.
    pub(super) committed_written: Instant,
    pub(super) stored_by: StoredBy,
    mark_synced: Instant,
    /// The time that the last sync of the mark took.
    mark_sync_took: Duration,
    synchronous: Synchronous,
    failure: Option<String>,
    stats: Arc<Mutex<CommitStats>>,
    /// The lock on the folder, held as long as the writer lives.
    _lock: std::fs::File,
}

impl Writer {
    pub(super) fn new(
        connection: Connection,
        state: NodeState,
        directory: Directory,
        mode: Mode,
        lock: std::fs::File,
    ) -> Writer {
        Writer {
            connection,
            mark: None,
            directory,
            directory_checked: Instant::now(),
            mode,
            state,
            facts: Facts::default(),
            is_untouched: true,
            first_row: None,
            committed: Arc::default(),
            committed_written: Instant::now(),
            stored_by: StoredBy::default(),
            mark_synced: Instant::now(),
            mark_sync_took: Duration::ZERO,
            synchronous: Synchronous::Full,
            failure: None,
            stats: Arc::default(),
            _lock: lock,
        }
    }

    /// Reads what the database holds, and checks every entry.
    pub(super) fn load(&mut self) -> Result<(Identity, Facts), Fault> {
        let identity = self.read_identity();
        self.facts = self.read_facts()?;
        self.first_row = self.end_row("ASC")?.map(|first| first.index);

        // Layout 1 does not record where its log begins, and the scan below starts there.
        if self.state.is_layout_1
            && self.facts.purged.is_none()
            && let Some(first) = self.first_row
        {
            self.state.note(FIRST_INDEX, first);
        }

        // The scan fails on a missing or damaged entry.
        let mut bytes = 0;
        self.scan(0..u64::MAX, usize::MAX, |_, command| {
            bytes += command.len() as u64;
            Ok(())
        })?;
        self.facts.bytes = bytes;

        // Earlier versions may have written the commit index before its entry was here.
        if let Some(committed) = self.facts.committed
            && !self.holds(committed)?
        {
            self.facts.committed = None;
        }
        Ok((identity, self.facts))
    }

    /// Reads which node and cluster the database belongs to, and counts this start.
    fn read_identity(&self) -> Identity {
        let state = &self.state;
        let text = |key: &str| state.get(key).map(str::to_owned);
        let is_true = |key: &str| state.get(key) == Some("true");

        let origin = match (text(RESTORED_FROM), text(RECOVERED_FROM)) {
            (_, Some(cluster_id)) => Some(FoundedOn::RecoveredFrom(cluster_id)),
            (Some(sha256), None) => Some(FoundedOn::RestoredFrom(sha256)),
            (None, None) => None,
        };

        // A founding that cannot be parsed is unfinished as well.
        let unfinished = text(UNFINISHED)
            .filter(|text| !text.is_empty())
            .map(|text| serde_json::from_str(&text).unwrap_or(FoundedOn::RestoredFrom(text)));

        Identity {
            storage_id: state.number("storage_id").unwrap_or_default(),
            cluster_id: text("cluster_id"),
            was_member: is_true(WAS_MEMBER),
            restores_nothing: is_true(RESTORES_NOTHING),
            was_removed: is_true(WAS_REMOVED),
            displaced_by: text(DISPLACED_BY).filter(|member| !member.is_empty()),
            is_reverted: is_true(IS_REVERTED),
            start: state.number(STARTS).unwrap_or_default().saturating_add(1),
            origin,
            unfinished,
        }
    }

    /// Reads the vote and the positions in the log. `load` adds the log's size.
    fn read_facts(&self) -> Result<Facts, Fault> {
        let state = &self.state;
        let position = |term: &str, index: &str| {
            state.number(term).zip(state.number(index)).map(|(term, index)| LogPosition { term, index })
        };

        let committed = state.get("vote_committed") == Some("true");
        let vote = state.number("current_term").zip(state.number("voted_for"));
        let vote = vote.map(|(term, voted_for)| VoteRecord { term, voted_for, committed });

        // Purged rows may still await their deletion. A log with no others ends where it was purged.
        let purged = position("purged_term", "purged_index");
        let last_row = self.end_row("DESC")?;
        let last = last_row.filter(|last| purged.is_none_or(|purged| last.index > purged.index)).or(purged);

        Ok(Facts { vote, committed: position("commit_term", "commit_index"), purged, last, bytes: 0 })
    }

    /// The position of the lowest row for the `order` `ASC`, and of the highest for `DESC`.
    fn end_row(&self, order: &str) -> rusqlite::Result<Option<LogPosition>> {
        let sql = format!("SELECT term, index_ FROM logs ORDER BY index_ {order} LIMIT 1");
        self.connection.query_row(&sql, [], read_position).optional()
    }

    /// Commits the changes of `node_state` in a transaction of their own. If that fails, they go with the next one.
    pub(super) fn save_state(&mut self) -> Result<(), Fault> {
        let saved = self.begin().and_then(|()| self.commit());
        if !self.connection.is_autocommit() {
            self.execute("ROLLBACK")?;
        }
        saved?;
        self.raise_mark()
    }

    /// Begins a transaction. The first one migrates a database of layout 1, so a crash leaves either layout whole.
    fn begin(&mut self) -> Result<(), Fault> {
        if std::mem::take(&mut self.is_untouched) {
            self.connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
        }
        self.execute("BEGIN IMMEDIATE")?;
        if self.state.is_layout_1 {
            let mut checksums = Vec::new();
            self.scan(0..u64::MAX, usize::MAX, |position, command| {
                checksums.push((position.index, checksum(position, command)));
                Ok(())
            })?;
            add_checksums(&self.connection, &checksums)?;
            (self.state.is_layout_1, self.state.is_changed) = (false, true);
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Fault> {
        if self.state.is_changed {
            self.state.save(&self.connection)?;
        }
        fsync::commit(&self.connection, || self.execute("COMMIT"))?;
        self.state.is_changed = false;
        Ok(())
    }

    pub(super) fn acknowledged(&self) -> DurableState {
        DurableState { last: self.facts.last, vote: self.facts.vote, revision: self.state.revision() }
    }

    /// The mark, which is synced if everything is.
    pub(super) fn set_mark(&mut self, mark: HighWaterMark, synchronous: Synchronous) {
        self.mark = Some(mark);
        self.synchronous = synchronous;
    }

    pub(super) fn stats(&self) -> Arc<Mutex<CommitStats>> {
        self.stats.clone()
    }

    pub(super) fn committed(&self) -> Arc<Mutex<Option<LogPosition>>> {
        self.committed.clone()
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Carries out a group of requests in one transaction, in order, and answers them. The group was complete at `begun`.
    /// `is_last` means that the node stops, so data that could be written later must be written now.
    pub(super) fn carry_out(&mut self, group: &mut Vec<Request>, begun: Instant, is_last: bool) {
        self.check_directory_if_due();

        // A group without writes needs a transaction only for work that was put off.
        let is_idle = group.is_empty();
        let has_new_time = !is_idle && self.stored_by.save(&mut self.state);
        let needs_transaction =
            has_new_time || group.iter().any(Request::is_write) || self.has_leftovers(is_last);

        let mut waiting = Vec::new();
        let mut reads = Vec::new();
        let result = if self.failure.is_some() {
            // After a failed write it is not known what is on disk. Nothing more is accepted.
            refuse(group.drain(..), &mut waiting, &mut reads);
            Ok(())
        } else if needs_transaction {
            self.transact(group, begun, is_last, &mut waiting, &mut reads)
        } else {
            self.apply_all(Ok(()), group, &mut waiting, &mut reads)
        };
        if let Err(fault) = result {
            self.fail(fault);
        }
        assert!(group.is_empty(), "R1: a request is neither carried out nor refused");

        // Only after the commit: what a caller is told to be stored must still be there after a crash.
        self.respond(waiting, reads);

        // The mark is synced after the responses: a sync before them costs a quarter of a lone write's time.
        if self.failure.is_none()
            && (is_last || self.is_mark_sync_due(is_idle))
            && let Err(fault) = self.sync_mark()
        {
            self.fail(fault);
        }
    }

    fn check_directory_if_due(&mut self) {
        if self.directory_checked.elapsed() < DIRECTORY_CHECK_EVERY {
            return;
        }
        self.directory_checked = Instant::now();

        // Not a failure of the database, which would stop the node. The modes ask `Directory::lost` and
        // `Directory::damage`.
        let _ = self.directory.check_all();
    }

    /// Returns true if purged rows await their deletion, or the node stops with an unwritten commit index.
    /// Purged rows alone do not change a database that is still as it was found.
    fn has_leftovers(&self, is_last: bool) -> bool {
        (self.has_purged_rows() && !self.is_untouched) || (is_last && self.committed.lock().is_some())
    }

    /// Gives each caller of a group its result. After a failure, all of them get that.
    fn respond(&self, waiting: Vec<Done>, reads: Vec<FinishedRead>) {
        let result = || self.failure.clone().map_or(Ok(()), |reason| Err(io::Error::other(reason)));

        for done in waiting {
            done(result());
        }
        for (reply, rows) in reads {
            // A caller that has timed out needs no response.
            let _ = reply.send(result().map(|()| rows));
        }
    }

    /// The mark is synced when the writer is idle, and at intervals under load.
    fn is_mark_sync_due(&self, is_idle: bool) -> bool {
        let since_sync = self.mark_synced.elapsed();

        // The next transaction waits for the sync. Without a pause, it would do so each time on a slow disk.
        let pause = (self.mark_sync_took * MARK_SYNC_REST).min(MARK_SYNC_REST_MAX);
        (is_idle || since_sync >= MARK_SYNC_EVERY) && since_sync >= pause
    }

    fn fail(&mut self, fault: Fault) {
        let path = self.directory.path();
        let reason = match fault {
            Fault::Damaged(_) => fault.in_folder(path, self.mode).to_string(),
            _ => format!("the database in {} can no longer be written: {fault}", path.display()),
        };
        tracing::error!("{reason}");
        self.failure = Some(reason);
    }

    /// Carries out the requests as long as nothing has failed, and refuses the rest.
    fn apply_all(
        &mut self,
        mut outcome: Result<(), Fault>,
        group: &mut Vec<Request>,
        waiting: &mut Vec<Done>,
        reads: &mut Vec<FinishedRead>,
    ) -> Result<(), Fault> {
        for request in group.drain(..) {
            if outcome.is_ok() {
                outcome = self.apply(request, waiting, reads);
            } else {
                refuse(std::iter::once(request), waiting, reads);
            }
        }
        outcome
    }

    fn transact(
        &mut self,
        group: &mut Vec<Request>,
        begun: Instant,
        is_last: bool,
        waiting: &mut Vec<Done>,
        reads: &mut Vec<FinishedRead>,
    ) -> Result<(), Fault> {
        let appends = group.iter().filter(|request| matches!(request, Request::Append { .. })).count() as u64;
        let has_voted = group.iter().any(|request| matches!(request, Request::Vote { .. }));
        let is_founded = group.iter().any(|request| matches!(request, Request::Found { .. }));

        // There is no ROLLBACK: nothing is executed after a failure, and SQLite drops an unfinished transaction by itself.
        let opened = self.begin();
        let outcome = self.apply_all(opened, group, waiting, reads);

        // The high-water mark never claims more than the database holds: it is lowered before a shorter log is
        // committed, and raised after a longer one is. A vote is synced with it before anybody learns of the vote.
        outcome
            .and_then(|()| self.write_committed(is_last))
            .and_then(|()| self.delete_purged_rows())
            .and_then(|()| self.lower_mark())
            .and_then(|()| self.commit())
            .and_then(|()| self.raise_mark())
            .and_then(|()| if has_voted || is_founded { self.sync_mark() } else { Ok(()) })?;

        let mut stats = self.stats.lock();
        stats.transactions += 1;
        stats.appends += appends;
        stats.record(begun.elapsed(), has_voted);
        Ok(())
    }

    /// Carries out a request: a write within the open transaction.
    fn apply(
        &mut self,
        request: Request,
        waiting: &mut Vec<Done>,
        reads: &mut Vec<FinishedRead>,
    ) -> Result<(), Fault> {
        match request {
            Request::Append { rows, done } => {
                waiting.push(done);
                self.insert(&rows)?;
            }
            Request::Vote { vote, done } => {
                waiting.push(done);
                let before = self.facts.vote.map(VoteRecord::rank);
                assert!(
                    before <= Some(vote.rank()),
                    "R1: the vote {vote:?} is below the one on disk, {before:?}"
                );
                self.set_vote(vote);
            }
            Request::JoinCluster { cluster_id, done } => {
                waiting.push(done);
                self.state.put("cluster_id", cluster_id);
            }
            Request::BeginFounding { origin, done } => {
                waiting.push(done);
                self.state.put(UNFINISHED, serde_json::to_string(&origin).map_err(io::Error::from)?);
            }
            Request::Found { founding, done } => {
                waiting.push(done);
                self.found(&founding);
            }
            Request::Remember { what, value, done } => {
                waiting.push(done);
                self.state.put(what, value);
            }
            Request::Truncate { after } => {
                self.stats.lock().truncations += 1;
                self.truncate(after)?;
            }
            Request::Purge { through } => self.purge(through),
            Request::Read { indexes, bytes_max, reply } => {
                let mut rows = self.read(indexes, bytes_max);
                // After an error the caller gets the failure in place of these rows.
                reads.push((reply, rows.as_mut().map(std::mem::take).unwrap_or_default()));
                rows?;
            }
            #[cfg(test)]
            Request::LimitPages { pages_max, done } => {
                self.connection.pragma_update(None, "max_page_count", pages_max)?;
                let _ = done.send(());
            }
            Request::Stop => {}
        }
        Ok(())
    }

    /// Writes the commit index at intervals. It is a hint that lets a starting node apply at once what its leader would
    /// otherwise have to confirm, and it costs a page of its own.
    fn write_committed(&mut self, is_last: bool) -> Result<(), Fault> {
        if !is_last && self.committed_written.elapsed() < COMMITTED_EVERY {
            return Ok(());
        }
        // Copied, so that the lock is free during the query below: openraft takes it with every commit.
        let known = *self.committed.lock();
        // The commit index may be known before its entry is here, while another leader's entry is still in its place. A
        // node that started from that would apply the wrong entry.
        let Some(committed) = known else { return Ok(()) };
        if !self.holds(committed)? {
            return Ok(());
        }
        // A newer index that came meanwhile stays for a later transaction.
        self.committed.lock().take_if(|newest| *newest == committed);
        self.committed_written = Instant::now();
        self.set_committed(committed);
        Ok(())
    }

    /// The high-water mark goes down before a truncation of the log is on disk.
    fn lower_mark(&mut self) -> Result<(), Fault> {
        let last = self.facts.last;
        let Some(mark) = &mut self.mark else { return Ok(()) };
        let acknowledged = mark.acknowledged();
        if acknowledged.last <= last {
            return Ok(());
        }
        // The mark keeps its vote for now, because a vote of this transaction is not on disk yet.
        mark.write(DurableState { last, ..acknowledged })?;
        self.sync_mark()
    }

    /// Records what is on disk now in the high-water mark, before it is acknowledged.
    fn raise_mark(&mut self) -> Result<(), Fault> {
        let now = self.acknowledged();
        let Some(mark) = &mut self.mark else { return Ok(()) };
        if mark.acknowledged() == now { Ok(()) } else { Ok(mark.write(now)?) }
    }

    /// A weaker `SYNCHRONOUS` skips this sync too. A mark that survives a power cut still reveals a loss.
    fn sync_mark(&mut self) -> Result<(), Fault> {
        if self.synchronous == Synchronous::Full
            && let Some(mark) = self.mark.as_mut().filter(|mark| !mark.is_synced())
        {
            let begun = Instant::now();
            mark.sync()?;
            self.mark_synced = Instant::now();
            self.mark_sync_took = self.mark_synced - begun;
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Closing removes the write-ahead log by name. SQLite's own check compares only inodes, which two volumes may have in common.
        if self.directory.check().is_err() {
            let _ = self.connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
        }
        self.directory.pin(&[]);
    }
}

type FinishedRead = (tokio::sync::oneshot::Sender<io::Result<Vec<LogRow>>>, Vec<LogRow>);

/// Requests that are no longer carried out. Only their callers need an answer.
fn refuse(requests: impl Iterator<Item = Request>, waiting: &mut Vec<Done>, reads: &mut Vec<FinishedRead>) {
    for request in requests {
        match request {
            Request::Append { done, .. }
            | Request::Vote { done, .. }
            | Request::JoinCluster { done, .. }
            | Request::BeginFounding { done, .. }
            | Request::Found { done, .. }
            | Request::Remember { done, .. } => waiting.push(done),
            // The caller never sees this empty answer: `respond` replaces it with the failure.
            Request::Read { reply, .. } => reads.push((reply, Vec::new())),
            _ => {}
        }
    }
}
