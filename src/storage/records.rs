//! The contents of the database, as plain numbers and texts.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::store::Checksum;

/// A place in the log. Ordered by term, then by index, as logs are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

/// A vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The term.
    pub term: u64,
    /// The member voted for.
    pub voted_for: u64,
    /// That member is known to lead the term.
    pub committed: bool,
}

impl VoteRecord {
    /// The part of a vote that never decreases.
    pub(crate) fn rank(self) -> (u64, bool) {
        (self.term, self.committed)
    }
}

/// An entry of the log as it is kept.
#[derive(Clone, Debug)]
pub struct LogRow {
    /// Its place in the log.
    pub position: LogPosition,
    /// A JSON array of operations.
    pub command: Arc<RawValue>,
}

/// The node's identity. Stored with the log, because a log without it could be mistaken for that of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Names this folder: drawn when it was made.
    pub storage_id: u64,
    /// The cluster it belongs to, once it belongs to one.
    pub cluster_id: Option<String>,
    /// It has voted there.
    /// The cluster id does not show that: a joining node learns it before the log names that node.
    pub was_member: bool,
    /// It has joined a cluster instead of restoring the backup that it was to begin with.
    pub restores_nothing: bool,
    /// It has learned that it was removed from there.
    pub was_removed: bool,
    /// The address of another cluster's member that called this node after it had founded its own, empty.
    pub displaced_by: Option<String>,
    /// It was found to hold less than the node has acknowledged.
    pub is_reverted: bool,
    /// Times that the folder was opened, this time included. This orders the node's announcements across restarts.
    pub start: u64,
    /// The source of the cluster's data, if this node founded it on existing data.
    pub origin: Option<FoundedOn>,
    /// A founding that is not finished. The folder must not be used until it is.
    pub unfinished: Option<FoundedOn>,
}

/// The existing data that a cluster was founded on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FoundedOn {
    /// A backup, by its checksum.
    RestoredFrom(String),
    /// The data of a member of another cluster, with that cluster's id.
    RecoveredFrom(String),
}

/// A cluster that this node founds, as its only member, on a snapshot that is in the folder already.
#[derive(Clone, Debug)]
pub(crate) struct Founding {
    /// The new cluster.
    pub cluster_id: String,
    /// The end of the log that the snapshot covers, which is all of it.
    pub through: LogPosition,
    /// A vote for this node, of a term that is not below any before.
    pub vote: VoteRecord,
    /// The data that it is founded on.
    pub origin: FoundedOn,
}

/// The facts that the database holds beside the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The last vote.
    pub vote: Option<VoteRecord>,
    /// Entries up to here are known to be committed.
    pub committed: Option<LogPosition>,
    /// Entries up to here are gone, their effect being in a snapshot.
    pub purged: Option<LogPosition>,
    /// The end of the log: the last entry, or `purged` without one.
    pub last: Option<LogPosition>,
    /// Bytes of all commands in the log.
    pub bytes: u64,
}

pub(super) fn read_position(row: &rusqlite::Row<'_>) -> rusqlite::Result<LogPosition> {
    let [term, index]: [i64; 2] = [row.get(0)?, row.get(1)?];
    Ok(LogPosition { term: term.cast_unsigned(), index: index.cast_unsigned() })
}

/// The checksum of a row of the log.
pub(super) fn checksum(position: LogPosition, command: &[u8]) -> u32 {
    let mut checksum = Checksum::default();
    checksum.add_bytes(&position.index.to_le_bytes());
    checksum.add_bytes(&position.term.to_le_bytes());
    checksum.add_bytes(command);
    checksum.finish()
}
