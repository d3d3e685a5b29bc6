//! The statements that the writer puts into its transactions.

use std::time::{SystemTime, UNIX_EPOCH};

use rusqlite::{OptionalExtension, params};

use super::error::Fault;
use super::records::checksum;
use super::writer::Writer;
use super::{
    FIRST_INDEX, FoundedOn, Founding, LogPosition, LogRow, RECOVERED_FROM, RESTORED_FROM, UNFINISHED,
    VoteRecord, WAS_REMOVED,
};

/// Rows of purged entries that one transaction deletes, at most: a large delete would hold up the writes behind it.
const PURGE_ROWS_MAX: u64 = 256;
/// Bytes of commands that one transaction deletes, not counting the last row.
const PURGE_BYTES_MAX: u64 = 4 << 20;

impl Writer {
    pub(super) fn insert(&mut self, rows: &[LogRow]) -> Result<(), Fault> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut insert = self.connection.prepare_cached(
            "INSERT INTO logs (index_, term, command, timestamp, checksum) VALUES (?1, ?2, ?3, ?4, ?5)",
        )?;
        for LogRow { position, command } in rows {
            let last = self.facts.last;
            assert!(
                last.is_none_or(|last| last.index + 1 == position.index),
                "R1: {position:?} does not follow {last:?}"
            );
            assert!(
                last.is_none_or(|last| last.term <= position.term),
                "R1: {position:?} is of an earlier term than {last:?}"
            );
            let (index, term) = (position.index.cast_signed(), position.term.cast_signed());
            let checksum = checksum(*position, command.get().as_bytes());
            insert.execute(params![index, term, command.get(), since.as_secs_f64(), checksum])?;
            if last == self.facts.purged {
                self.state.note(FIRST_INDEX, position.index);
            }
            self.facts.last = Some(*position);
            self.first_row.get_or_insert(position.index);
        }
        Ok(())
    }

    pub(super) fn truncate(&mut self, after: Option<u64>) -> Result<(), Fault> {
        let (from, before) = (after.map_or(0, |after| after.saturating_add(1)), self.facts.last);
        if before.is_some_and(|last| last.index >= from) {
            let kept = after.map(|after| self.position_at(after)).transpose()?.flatten();
            self.facts.last = kept.or(self.facts.purged);
        }
        assert!(self.facts.last <= before, "R2: the log is longer after its end was taken back");
        self.connection.execute("DELETE FROM logs WHERE index_ >= ?1", [from.cast_signed()])?;
        self.first_row.take_if(|first| *first >= from);
        Ok(())
    }

    pub(super) fn purge(&mut self, through: LogPosition) {
        if self.facts.purged.is_some_and(|purged| purged.index >= through.index) {
            return;
        }
        self.facts.purged = Some(through);
        // A snapshot from the leader may reach beyond this log. Only the index counts here, because a conflicting tail may
        // have a later term.
        if self.facts.last.is_none_or(|last| last.index <= through.index) {
            self.facts.last = Some(through);
        }
        self.state.note("purged_term", through.term);
        self.state.note("purged_index", through.index);
    }

    pub(super) fn set_vote(&mut self, vote: VoteRecord) {
        self.facts.vote = Some(vote);
        self.state.put("current_term", vote.term);
        self.state.put("voted_for", vote.voted_for);
        self.state.put("vote_committed", vote.committed);
    }

    pub(super) fn set_committed(&mut self, committed: LogPosition) {
        self.facts.committed = Some(committed);
        self.state.note("commit_term", committed.term);
        self.state.note("commit_index", committed.index);
    }

    /// In one transaction, so that the folder belongs either to the old cluster or to the new one.
    pub(super) fn found(&mut self, Founding { cluster_id, through, vote, origin }: &Founding) {
        let before = self.facts.vote.map(|vote| vote.term);
        assert!(
            before <= Some(vote.term),
            "R52: a cluster is founded in term {}, before {before:?}",
            vote.term
        );
        assert!(self.facts.last <= Some(*through), "R52: a cluster is founded on less than the log holds");
        self.state.put("cluster_id", cluster_id);
        self.set_vote(*vote);
        self.purge(*through);
        self.set_committed(*through);
        self.state.put(WAS_REMOVED, false);
        match origin {
            FoundedOn::RestoredFrom(sha256) => self.state.put(RESTORED_FROM, sha256),
            FoundedOn::RecoveredFrom(cluster_id) => self.state.put(RECOVERED_FROM, cluster_id),
        }
        self.state.put(UNFINISHED, "");
    }

    pub(super) fn has_purged_rows(&self) -> bool {
        self.facts.purged.zip(self.first_row).is_some_and(|(purged, first)| first <= purged.index)
    }

    /// Deletes some of the rows whose entries are purged: the rest waits for the next transaction.
    pub(super) fn delete_purged_rows(&mut self) -> Result<(), Fault> {
        let Some((purged, first)) = self.facts.purged.zip(self.first_row) else { return Ok(()) };
        if first > purged.index {
            return Ok(());
        }
        let has_all = self.facts.last.is_some_and(|last| last.index >= purged.index);
        assert!(has_all, "R28: the log ends before what is purged");
        let through = self.last_to_delete(first, purged.index.min(first + PURGE_ROWS_MAX - 1))?;
        let mut delete = self.connection.prepare_cached("DELETE FROM logs WHERE index_ <= ?1")?;
        delete.execute([through.cast_signed()])?;
        // The log has no holes, so the next row, if there is one, is the next index.
        let next = "SELECT index_ FROM logs ORDER BY index_ LIMIT 1";
        let mut next = self.connection.prepare_cached(next)?;
        let next = next.query_row([], |row| row.get::<_, i64>(0)).optional()?;
        self.first_row = next.map(i64::cast_unsigned);
        Ok(())
    }

    /// The last of these rows that one transaction deletes.
    pub(super) fn last_to_delete(&self, first: u64, last: u64) -> Result<u64, Fault> {
        // The size is in the row's header, so the contents are not read.
        let sizes =
            "SELECT index_, octet_length(command) FROM logs WHERE index_ BETWEEN ?1 AND ?2 ORDER BY index_";
        let mut sizes = self.connection.prepare_cached(sizes)?;
        let mut rows = sizes.query([first.cast_signed(), last.cast_signed()])?;
        let mut bytes = 0;
        while let Some(row) = rows.next()? {
            let (index, size): (i64, i64) = (row.get(0)?, row.get(1)?);
            bytes += size.cast_unsigned();
            if bytes >= PURGE_BYTES_MAX {
                // This row goes too, so each transaction deletes at least one, however large it is.
                return Ok(index.cast_unsigned());
            }
        }
        Ok(last)
    }

    pub(super) fn execute(&self, sql: &str) -> Result<(), Fault> {
        self.connection.prepare_cached(sql)?.execute([])?;
        Ok(())
    }
}
