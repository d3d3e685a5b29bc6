//! The log as `/api/logs` shows it: the same shapes in both modes.
//!
//! In quorum mode the term is the epoch, the index is the version, and the log is what the leader's backlog still
//! holds.

use std::sync::Arc;

use crate::store::{Group, Key, Transaction, Value, Version};

/// Bytes of keys and values that end a page of the log.
pub(crate) const LOG_PAGE_BYTES: usize = 4 << 20;
/// The bytes that a line of the log counts for beside its key and value.
pub(crate) const LOG_LINE_BYTES: usize = 128;

/// The end of the part of the log that a node has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Applied {
    /// The index of the last entry applied.
    pub index: u64,
    /// The last version given.
    pub version: Version,
}

impl Applied {
    pub(crate) fn in_quorum_mode(version: Version) -> Applied {
        Applied { index: version, version }
    }
}

/// The part of the log that is wanted.
#[derive(Clone, Copy, Debug)]
pub struct LogRange {
    /// From this index on; `None` for the newest.
    pub from: Option<u64>,
    /// Lines, at most; but what was done in one step is never cut, and at least one comes, if there is one.
    pub lines_max: usize,
}

/// A part of the log, oldest entry first.
#[derive(Clone, Debug)]
pub struct LogPage {
    /// The index of the oldest entry that is still there; the next one to come, if there is none.
    pub first: u64,
    /// The index after the newest entry; `first`, if there is none.
    pub end: u64,
    /// The index after the last of `lines`, from which the next page begins. From `end` on there is nothing yet.
    pub next: u64,
    /// A line for each operation.
    pub lines: Vec<LogLine>,
}

/// An operation in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The entry it is in: in raft mode several operations may share one.
    pub index: u64,
    /// The term or epoch in which that was written.
    pub written_in: TermOrEpoch,
    /// The operation.
    pub op: LogOp,
    /// The versions that were given in one step, its own included, if they are several.
    pub group: Option<Group>,
    /// No change of leaders can take it back: a majority has it, or `WRITE_QUORUM` complete followers.
    pub is_committed: bool,
}

/// The term or the epoch in which an entry was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TermOrEpoch {
    /// Raft mode.
    Term(u64),
    /// Quorum mode.
    Epoch(Arc<str>),
}

/// The kinds of operations in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOp {
    /// A write, or a delete, which has no value.
    Change {
        /// The key.
        key: Key,
        /// The value, or `None` to delete the key.
        value: Option<Value>,
        /// Its outcome, as far as that is known.
        outcome: OpOutcome,
    },
    /// Raft mode: a transaction. Which branch was carried out shows in the keys that it changed. In quorum mode the log has its writes.
    Transaction {
        /// The whole of it.
        transaction: Arc<Transaction>,
        /// Its outcome, with the last version that it was given, or the store's if it was given none.
        outcome: OpOutcome,
    },
    /// Raft mode: who belongs to the cluster from here on.
    Membership(Vec<LogMember>),
    /// Raft mode: a new leader's mark.
    Blank,
}

/// The outcome of a write or delete in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpOutcome {
    /// It was done, as this version.
    Done(Version),
    /// Its condition did not hold, or there was nothing to delete: it has no version.
    Refused,
    /// It was sent again, and an earlier entry has applied it: it has no version of its own.
    Repeated,
    /// Not applied here yet, or so long ago that this node does not remember its outcome.
    Unknown,
}

/// A member in a change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogMember {
    /// Its name.
    pub node_id: String,
    /// Its address.
    pub url: String,
    /// It votes.
    pub is_voter: bool,
}

impl LogLine {
    /// The bytes that it counts for in a page.
    pub(crate) fn size_bytes(&self) -> usize {
        LOG_LINE_BYTES
            + match &self.op {
                LogOp::Change { key, value, .. } => {
                    key.len() + value.as_ref().map_or(0, |value| value.as_str().len())
                }
                LogOp::Transaction { transaction, .. } => transaction.size_bytes(),
                LogOp::Membership(members) => members.len() * LOG_LINE_BYTES,
                LogOp::Blank => 0,
            }
    }
}

/// Why a part of the log was not given.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// It is gone, its effect being in the store.
    #[error("the log begins at {first}")]
    Purged {
        /// The oldest that is still there.
        first: u64,
    },
    /// Quorum mode: only the leader has one.
    #[error("this node is a follower, and keeps no log")]
    NotLeader {
        /// The leader's URL, if this node has heard from one.
        leader: Option<String>,
    },
    /// It could not be read.
    #[error("the log cannot be read: {0}")]
    Failed(String),
}
