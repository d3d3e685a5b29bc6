//! A page of the log for `/api/logs`, with a line for each operation.

use std::collections::BTreeSet;
use std::io;

use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;

use super::Raft;
use super::shared::MemberShared;
use crate::replication::history::{
    LOG_PAGE_BYTES, LogError, LogLine, LogMember, LogOp, LogPage, LogRange, TermOrEpoch,
};
use crate::replication::raft::types::proposal::{Operation, Proposal};
use crate::replication::raft::types::{LogEntry, StorageId};
use crate::store::{Change, Key, Transaction, TransactionOp};

/// Entries asked of the log at first; twice as many each time, up to [`ENTRIES_MAX`].
const ENTRIES_FIRST: u64 = 16;
/// Entries asked of the log at a time, at most.
const ENTRIES_MAX: u64 = 256;

impl Raft {
    /// A part of the log.
    pub async fn log(&self, range: LogRange) -> Result<LogPage, LogError> {
        self.0.log_page(range).await
    }
}

impl MemberShared {
    async fn log_page(&self, range: LogRange) -> Result<LogPage, LogError> {
        let (mut first, end) = self.log.ends();
        // The commit index is read before the entries. Otherwise an entry that was replaced meanwhile could show as committed.
        let mut page = PageBuilder { shared: self, committed: self.committed(), lines: Vec::new(), bytes: 0 };
        let next = match range.from {
            Some(from) if from < first => return Err(LogError::Purged { first }),
            Some(from) => page.forward(from, end, range.lines_max).await?,
            None => {
                first = page.backward(first, end, range.lines_max).await?;
                end
            }
        };
        Ok(LogPage { first, end, next, lines: page.lines })
    }

    /// Entries up to here are committed.
    fn committed(&self) -> u64 {
        let metrics = self.cluster.core.metrics();
        let known = metrics.borrow_watched().local_committed.map_or(0, |committed| committed.index);
        // The metrics lag behind, but every applied entry is committed.
        known.max(self.reader.applied().index)
    }
}

/// A page of the log that is being put together.
struct PageBuilder<'a> {
    shared: &'a MemberShared,
    committed: u64,
    lines: Vec<LogLine>,
    bytes: usize,
}

impl PageBuilder<'_> {
    /// Entries from `next` to before `end` until the page is full. Returns the index after the last.
    async fn forward(&mut self, mut next: u64, end: u64, lines_max: usize) -> Result<u64, LogError> {
        let mut count = ENTRIES_FIRST;
        while next < end && self.bytes < LOG_PAGE_BYTES && self.lines.len() < lines_max {
            let entries = self.read(next, end.min(next + count)).await?;
            if entries.is_empty() {
                break;
            }
            for entry in entries {
                let lines = self.lines_of(&entry);
                let is_full = self.lines.len() + lines.len() > lines_max || self.bytes >= LOG_PAGE_BYTES;
                // An entry is never cut. One that alone exceeds the page is returned, or the reader would never get past it.
                if is_full && !self.lines.is_empty() {
                    return Ok(next);
                }
                self.bytes += lines.iter().map(LogLine::size_bytes).sum::<usize>();
                self.lines.extend(lines);
                next += 1;
            }
            count = (count * 2).min(ENTRIES_MAX);
        }
        Ok(next)
    }

    /// The newest entries from `first` to before `end`, read from the end until the page is full. Returns where the log begins
    /// by then.
    async fn backward(&mut self, mut first: u64, mut end: u64, lines_max: usize) -> Result<u64, LogError> {
        let mut count = ENTRIES_FIRST;
        let mut newest_first: Vec<Vec<LogLine>> = Vec::new();
        let mut taken = 0;
        'page: while end > first {
            let from = end.saturating_sub(count).max(first);
            let entries = match self.read(from, end).await {
                // The log was purged meanwhile. Nobody asked for an entry that is gone: the newest are still there.
                Err(LogError::Purged { first: now }) => {
                    first = now;
                    continue;
                }
                entries => entries?,
            };
            for entry in entries.iter().rev() {
                let lines = self.lines_of(entry);
                let is_full = taken + lines.len() > lines_max || self.bytes >= LOG_PAGE_BYTES;
                if is_full && taken > 0 {
                    break 'page;
                }
                self.bytes += lines.iter().map(LogLine::size_bytes).sum::<usize>();
                taken += lines.len();
                newest_first.push(lines);
            }
            (end, count) = (from, (count * 2).min(ENTRIES_MAX));
        }
        self.lines.extend(newest_first.into_iter().rev().flatten());
        Ok(first)
    }

    /// All entries from `from` to before `end`.
    async fn read(&self, from: u64, end: u64) -> Result<Vec<LogEntry>, LogError> {
        let failed = |error: io::Error| LogError::Failed(error.to_string());
        let mut entries: Vec<LogEntry> = Vec::new();
        while from + (entries.len() as u64) < end {
            let next = from + entries.len() as u64;
            let part = self.shared.log.entries(next, end, usize::MAX).await.map_err(failed)?;
            if part.first().is_none_or(|entry| entry.log_id.index != next) {
                // Purged or truncated since the ends of the log were read.
                return match self.shared.log.ends() {
                    (first, _) if first > from => Err(LogError::Purged { first }),
                    _ => Ok(entries),
                };
            }
            entries.extend(part);
        }
        Ok(entries)
    }

    fn lines_of(&self, entry: &LogEntry) -> Vec<LogLine> {
        let index = entry.log_id.index;
        let line = |op, group| LogLine {
            index,
            written_in: TermOrEpoch::Term(entry.log_id.leader_id.term),
            op,
            group,
            is_committed: index <= self.committed,
        };
        match &entry.payload {
            EntryPayload::Blank => vec![line(LogOp::Blank, None)],
            EntryPayload::Membership(membership) => {
                let voters: BTreeSet<StorageId> = membership.voter_ids().collect();
                let members = membership.nodes().map(|(id, member)| LogMember {
                    node_id: member.node_id.clone(),
                    url: member.url.clone(),
                    is_voter: voters.contains(id),
                });
                vec![line(LogOp::Membership(members.collect()), None)]
            }
            EntryPayload::Normal(command) => {
                let proposals = command.proposals().iter().enumerate();
                let line_of = |(place, proposal): (usize, &Proposal)| {
                    let reader = &self.shared.reader;
                    let (key, change) = match proposal {
                        Proposal::Write(Operation { key, change, .. }) => (key, change),
                        Proposal::Transaction(transaction) => match single_change(transaction) {
                            Some(change) => change,
                            None => {
                                let (outcome, group) = reader.outcome(index, place);
                                return line(
                                    LogOp::Transaction {
                                        transaction: without_placeholders(transaction).into(),
                                        outcome,
                                    },
                                    group,
                                );
                            }
                        },
                    };
                    let (outcome, group) = reader.write_outcome(index, place);
                    line(LogOp::Change { key: key.clone(), value: change.value().cloned(), outcome }, group)
                };
                proposals.map(line_of).collect()
            }
        }
    }
}

/// The write or delete that a client has asked for, if it became a transaction only for its idempotency key, lease, `keep_ttl` or
/// `if-match: *`.
fn single_change(transaction: &Transaction) -> Option<(&Key, &Change)> {
    // Only those read versions, and the tie to a lease comes before the key.
    let is_single = transaction.reads_versions || transaction.as_write_once().is_some();
    match transaction.then.last() {
        Some(TransactionOp::Change { key, change }) if is_single => Some((key, change)),
        _ => None,
    }
}

fn without_placeholders(transaction: &Transaction) -> Transaction {
    let mut shown = transaction.clone();
    for branch in [&mut shown.then, &mut shown.otherwise] {
        branch.retain(|operation| *operation != TransactionOp::no_tie());
    }
    shown
}
