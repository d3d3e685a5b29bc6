//! Layout 1, which earlier versions wrote: a record a line. Read only; [`SnapshotStore::open`](super::SnapshotStore::open) rewrites it.
//!
//! ```text
//! {"snapshot":1,"meta":{…},"version":812}
//! {"key":"a","version":3,"value":"x"}
//! {"count":1,"checksum":271733878}                 over every byte above
//! ```
//!
//! Values keep the client's text, and where that has a line break the record spans lines, which the versions that wrote
//! this layout could not read back. JSON shows where it ends by itself, so records are read as JSON texts one after
//! another, not as lines. The checksum was taken over the same bytes either way and still holds.

use std::io::{self, Read};

use memchr::memrchr;
use serde::Deserialize;

use super::record::SnapshotHead;
use super::{SnapshotContents, invalid};
use crate::migration::migrate_record;
use crate::replication::raft::format::values;
use crate::replication::raft::types::SnapshotMeta;
use crate::replication::raft::types::dedup::Dedup;
use crate::store::{Store, Version};
use crate::wire::WireEntry;

#[derive(Deserialize)]
struct OldHead {
    snapshot: u32,
    #[serde(with = "values")]
    meta: SnapshotMeta,
    version: Version,
}

#[derive(Deserialize)]
struct OldEnd {
    count: u64,
    checksum: u32,
}

/// Returns true if a file that begins with these bytes has this layout.
pub(super) fn is_layout_1(start: &[u8]) -> bool {
    start.starts_with(b"{")
}

/// Reads and checks all of it. Blocks.
pub(super) fn load(mut input: impl Read) -> io::Result<SnapshotContents> {
    let mut bytes: Vec<u8> = Vec::new();
    input.read_to_end(&mut bytes)?;
    let last_break = memrchr(b'\n', bytes.trim_ascii_end()).ok_or_else(|| invalid("it is cut short"))?;
    let (records, end) = bytes.split_at(last_break + 1);
    let end: OldEnd = serde_json::from_slice(end)?;
    let checksum: u32 = crc32fast::hash(records);

    let records = migrate_record(records);
    let mut parser = serde_json::Deserializer::from_slice(&records);
    let OldHead { snapshot, meta, version } = OldHead::deserialize(&mut parser)?;
    if snapshot != 1 {
        return Err(invalid(format!("its layout is {snapshot}")));
    }

    let store = Store::new();
    let mut count: u64 = 0;
    for entry in parser.into_iter::<WireEntry>() {
        store.apply(&entry?.try_into().map_err(invalid)?);
        count += 1;
    }
    if (end.count, end.checksum) != (count, checksum) {
        return Err(invalid("count and checksum do not agree with what is in it"));
    }
    Ok(SnapshotContents { head: SnapshotHead::new(meta, version), store, dedup: Dedup::default() })
}
