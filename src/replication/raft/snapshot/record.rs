//! Records: what a snapshot holds, by kind, and the JSON of each.
//!
//! ```text
//! head    {"snapshot":4,"cluster_id":"…","meta":{…},"version":812}     first, once
//! writes  {"origin":7,"start":…,"settled":40,"outcomes":[{"done":3}]}   what is remembered of a node's writes (`types::dedup`)
//! entry   {"key":"a","version":3,"value":"x"}                          in key order
//! end     {"count":1,"contents":…,"checksum":…}                        last, once
//! ```
//!
//! *A new kind* is a variant of [`Record`], a line in each of its functions, and a place in
//! [`SnapshotContents`](super::SnapshotContents) that `SnapshotFile::load` puts it into. A reader that does not know a
//! kind or a field rejects the snapshot: leaving out what it does not understand would make its state differ from the others'.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::LAYOUT;
use crate::replication::raft::format::unknown::parse_strictly;
use crate::replication::raft::format::values;
use crate::replication::raft::types::dedup::DedupRecord;
use crate::replication::raft::types::{Member, SnapshotMeta};
use crate::store::{Checksum, Entry, Version};
use crate::wire::{WireEntry, encode};

/// The kind of the first record.
pub(crate) const HEAD: &str = "head";
/// The kind of the last record.
pub(crate) const END: &str = "end";
/// The kind of an entry of the store.
pub(super) const ENTRY: &str = "entry";
/// The kind of what is remembered of writes.
const WRITES: &str = "writes";

/// A record between head and end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// A key that exists.
    Entry(Entry),
    /// The writes of one node that are remembered, so that none is applied twice.
    Writes(DedupRecord),
}

impl Record {
    /// The name of its kind in the file and between nodes.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Record::Entry(_) => ENTRY,
            Record::Writes(_) => WRITES,
        }
    }

    /// Its JSON. It begins and ends with a bracket, never with white space.
    pub(crate) fn to_json(&self) -> Bytes {
        match self {
            Record::Entry(entry) => WireEntry::from(entry.clone()).to_json(),
            Record::Writes(writes) => encode(writes),
        }
    }

    /// Reads a record of this kind. The error says what is wrong.
    pub(crate) fn parse(kind: &str, json: &str) -> Result<Record, String> {
        match kind {
            ENTRY => {
                Entry::try_from(serde_json::from_str::<WireEntry>(json).map_err(|error| error.to_string())?)
                    .map(Record::Entry)
            }
            WRITES => parse_strictly(json).map(Record::Writes),
            unknown => Err(format!("unknown variant `{unknown}` of record")),
        }
    }

    /// Adds the record's contents, not its JSON, to a checksum.
    pub(crate) fn add_to(&self, checksum: &mut Checksum) {
        checksum.add_bytes(self.kind().as_bytes());
        match self {
            Record::Entry(entry) => checksum.add(entry),
            Record::Writes(writes) => writes.add_to(checksum),
        }
    }
}

/// The first record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotHead {
    pub(super) snapshot: u32,
    /// The cluster it belongs to. `None` if it covers no membership, which no snapshot of a running node does.
    #[serde(default)]
    pub cluster_id: Option<String>,
    /// The part of the log that it covers.
    #[serde(with = "values")]
    pub meta: SnapshotMeta,
    /// The last version that was given.
    pub version: Version,
}

impl SnapshotHead {
    /// The head of a snapshot that covers `meta`. Its cluster is that of the members.
    pub(crate) fn new(meta: SnapshotMeta, version: Version) -> SnapshotHead {
        let of_members =
            |(_, member): (_, &Member)| Some(member.cluster_id.clone()).filter(|id| !id.is_empty());
        let cluster_id = meta.last_membership.nodes().find_map(of_members);
        SnapshotHead { snapshot: LAYOUT, cluster_id, meta, version }
    }
}

/// The last record.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    /// Records between head and end.
    pub count: u64,
    /// The checksum of the records' contents ([`Record::add_to`]), computed before they became text.
    pub contents: u32,
    /// The checksum of every byte above.
    pub checksum: u32,
}
