//! Entry points for micro-benchmarks: the work that a leader and its followers do for every write, without the network.

pub use super::link::internals::LinkBench;
use super::version_set::VersionSet;
use crate::store::{Change, Entry, Store, Value, Version};
use crate::wire::{CompactWriter, Epoch, Header, Incarnation, Payload};

/// Entries of versions 1, 2, 3, … on a hundred keys.
pub fn entries(count: u64, value_bytes: usize) -> Vec<Entry> {
    let text = format!("\"{}\"", "v".repeat(value_bytes));
    let entry = |version: Version| Entry {
        key: format!("key-{:02}", version % 100).into(),
        version,
        change: Change::put(Value::from_json_text(&text)),
    };
    (1..=count).map(entry).collect()
}

/// Encodes entries, and puts them into the message that carries them to a follower.
pub fn encode_batch(entries: &[Entry]) -> Payload {
    let epoch = Epoch { number: 1, leader: Incarnation(1) };
    let mut writer = CompactWriter::replicate(Header { epoch, to: Incarnation(2) }, 1, 1, &[]);
    entries.iter().for_each(|entry| writer.push(&entry.clone().into()));
    writer.finish()
}

/// Stores entries in an empty store. Returns how many keys it has then.
pub fn store(entries: &[Entry]) -> usize {
    let store = Store::new();
    for entry in entries {
        store.apply(entry);
    }
    store.count()
}

/// Records versions as held, in this order. Returns up to where there is no gap.
pub fn insert_versions(versions: &[Version]) -> Version {
    let mut held = VersionSet::through_only(0);
    for version in versions {
        held.insert(*version);
    }
    held.through()
}
