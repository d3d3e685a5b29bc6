//! Reads the rows of the log. Every read goes through [`Writer::scan`], which checks them.
//!
//! A row's checksum covers its index, term and command, so a row that has moved fails like one that has changed. The log has no holes, so
//! a missing row shows too; a missing end shows against the high-water mark. Nothing reads `timestamp`, or a row that is purged.

use std::ops::Range;

use serde_json::value::RawValue;

use super::error::Fault;
use super::records::{checksum, read_position};
use super::writer::Writer;
use super::{FIRST_INDEX, LogPosition, LogRow};
use crate::migration::migrate_record;

fn damaged(index: u64, what: &str) -> Fault {
    Fault::Damaged(format!("entry {index} of the log {what}"))
}

impl Writer {
    /// Passes the log's entries with these indexes to `take`, checked and in order, until their commands reach `bytes_max`.
    pub(super) fn scan(
        &self,
        indexes: Range<u64>,
        bytes_max: usize,
        mut take: impl FnMut(LogPosition, &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let after = |position: Option<LogPosition>| position.map_or(0, |at| at.index.saturating_add(1));
        let first = after(self.facts.purged).max(self.state.number(FIRST_INDEX).unwrap_or_default());
        let indexes = indexes.start.max(first)..indexes.end.min(after(self.facts.last));
        let mut select = self.connection.prepare_cached(match self.state.is_layout_1 {
            true => "SELECT term, index_, command FROM logs WHERE index_ >= ?1 ORDER BY index_",
            false => "SELECT term, index_, command, checksum FROM logs WHERE index_ >= ?1 ORDER BY index_",
        })?;
        let mut rows = select.query([indexes.start.cast_signed()])?;
        let mut bytes = 0;
        for index in indexes {
            if bytes >= bytes_max {
                break;
            }
            let row = rows.next()?.ok_or_else(|| damaged(index, "is missing"))?;
            let position = read_position(row)?;
            if position.index != index {
                return Err(damaged(index, "is missing"));
            }
            let command = row.get_ref(2)?.as_bytes().map_err(|_| damaged(index, "has no command"))?;
            if !self.state.is_layout_1 && row.get(3).ok() != Some(checksum(position, command)) {
                return Err(damaged(index, "does not match its checksum"));
            }
            bytes += command.len();
            take(position, command)?;
        }
        Ok(())
    }

    pub(super) fn read(&self, indexes: Range<u64>, bytes_max: usize) -> Result<Vec<LogRow>, Fault> {
        let mut found = Vec::new();
        self.scan(indexes, bytes_max, |position, command| {
            let command: Box<RawValue> = serde_json::from_slice(&migrate_record(command))
                .map_err(|error| damaged(position.index, &format!("is not JSON: {error}")))?;
            found.push(LogRow { position, command: command.into() });
            Ok(())
        })?;
        Ok(found)
    }

    /// The entry at this index, unless it is purged or beyond the end.
    pub(super) fn position_at(&self, index: u64) -> Result<Option<LogPosition>, Fault> {
        let mut found = None;
        self.scan(index..index.saturating_add(1), usize::MAX, |position, _| {
            found = Some(position);
            Ok(())
        })?;
        Ok(found)
    }

    /// Returns true if the log holds this entry, or has purged it.
    pub(super) fn holds(&self, at: LogPosition) -> Result<bool, Fault> {
        // What is purged was committed, so no other entry can have been at this index.
        if self.facts.purged.is_some_and(|purged| at.index <= purged.index) {
            return Ok(true);
        }
        Ok(self.position_at(at.index)? == Some(at))
    }
}
