//! The answer of `GET /data`, as clients read it.

use indexmap::IndexMap;
use serde::Deserialize;
use serde_json::value::RawValue;

/// One page of `GET /data`.
#[derive(Debug, Deserialize)]
pub(crate) struct DataPage<Item = DataItem> {
    /// Keys in order, and what is held for them.
    pub data: IndexMap<String, Item, ahash::RandomState>,
    /// Pass it as `after` to get the next page; `None` on the last one.
    pub next: Option<String>,
}

/// The value and the version of a key on one node.
#[derive(Debug, Deserialize)]
pub(crate) struct DataItem {
    /// Its text, as it was sent.
    pub value: Box<RawValue>,
    /// Its version.
    pub version: u64,
}
