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

use std::io::{self, BufRead, ErrorKind};

use serde::Deserialize;
use serde_json::value::RawValue;

use super::record::SnapshotHead;
use super::{SnapshotContents, invalid};
use crate::replication::raft::format::values;
use crate::replication::raft::types::SnapshotMeta;
use crate::replication::raft::types::dedup::Dedup;
use crate::store::{Checksum, Store, Version};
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
pub(super) fn load(input: impl BufRead) -> io::Result<SnapshotContents> {
    let mut texts = serde_json::Deserializer::from_reader(input).into_iter::<Box<RawValue>>();
    let mut next = || texts.next().transpose().map_err(|error| unreadable(&error));
    let mut checksum = Checksum::default();
    let mut add = |text: &RawValue| {
        checksum.add_bytes(text.get().as_bytes());
        // The JSON reader skips the line break after a record, but the checksum in the file covers it.
        checksum.add_bytes(b"\n");
        checksum.finish()
    };
    let head = next()?.ok_or_else(|| invalid("it is empty"))?;
    let mut checksum_before = add(&head);
    let OldHead { snapshot, meta, version } =
        serde_json::from_str(head.get()).map_err(|error| unreadable(&error))?;
    if snapshot != 1 {
        return Err(invalid(format!("its layout is {snapshot}")));
    }
    let store = Store::new();
    let (mut count, mut before) = (0, None::<Box<RawValue>>);
    while let Some(text) = next()? {
        // The text before is not the last one, so it is an entry.
        if let Some(entry) = before.replace(text) {
            checksum_before = add(&entry);
            let entry: WireEntry = serde_json::from_str(entry.get()).map_err(|error| unreadable(&error))?;
            store.apply(&entry.try_into().map_err(invalid)?);
            count += 1;
        }
    }
    let end = before.ok_or_else(|| invalid("it is cut short"))?;
    let end: OldEnd = serde_json::from_str(end.get()).map_err(|error| unreadable(&error))?;
    if (end.count, end.checksum) != (count, checksum_before) {
        return Err(invalid("count and checksum do not agree with what is in it"));
    }
    Ok(SnapshotContents { head: SnapshotHead::new(meta, version), store, dedup: Dedup::default() })
}

/// A failed read stays what it is; anything else is damage.
fn unreadable(error: &serde_json::Error) -> io::Error {
    let kind = error.io_error_kind().unwrap_or(ErrorKind::InvalidData);
    io::Error::new(kind, error.to_string())
}
