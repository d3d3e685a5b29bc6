//! The leader's recent entries, encoded once and shared by all links. PURE.
//!
//! A ring of consecutive versions, bounded in bytes: the oldest entries are dropped first, whole groups at a time. A follower
//! that needs a dropped entry gets a snapshot.

use bytes::Bytes;
use tokio::time::Instant;

use super::dependency::Dependency;
use crate::store::{BlockQueue, Change, Companion, DeleteReason, Group, Version};

/// The memory of an entry beside its JSON: the ring's slot, the allocation, the tally's slot.
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// One entry, ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct Encoded {
    /// A [`crate::wire::WireEntry`] as JSON.
    pub json: Bytes,
    /// The time at which the leader stored it: delays count from here.
    pub stored_at: Instant,
    /// A row is kept of how it reaches the followers.
    pub is_sampled: bool,
    /// The versions that leave together with it.
    pub group: Group,
    /// A follower must hold these before it gets the group. Only of the first in a group.
    pub depends_on: Box<[Dependency]>,
}

/// Encodes an entry before its version is known, so that little is left to do under the lock.
pub(crate) struct EntryEncoder(Vec<u8>);

impl EntryEncoder {
    /// Begins the text of an entry that has no version yet. What is remembered of its request may go with it.
    pub(crate) fn new(key: &str, change: &Change, companion: Option<&Companion>) -> EntryEncoder {
        let value_bytes = change.value().map_or(0, |value| value.as_str().len());
        // 64 bytes are enough for the member names and the version, so `finish` rarely has to reallocate under the
        // lock.
        let companion_bytes = companion.map_or(0, |companion| companion.len() + 16);
        let mut json = Vec::with_capacity(key.len() + value_bytes + companion_bytes + 64);
        json.extend_from_slice(b"{\"key\":");
        // Writing a string into memory cannot fail.
        let _ = serde_json::to_writer(&mut json, key);
        match change {
            Change::Put { value, ttl } => {
                json.extend_from_slice(b",\"value\":");
                json.extend_from_slice(value.as_str().as_bytes());
                if let Some(ttl) = ttl {
                    json.extend_from_slice(format!(",\"ttl_ms\":{}", ttl.duration().as_millis()).as_bytes());
                }
            }
            Change::Delete { reason: DeleteReason::Deleted } => {
                json.extend_from_slice(b",\"deleted\":true");
            }
            Change::Delete { reason: DeleteReason::Expired } => {
                json.extend_from_slice(b",\"deleted\":true,\"expired\":true");
            }
        }
        if let Some(companion) = companion {
            json.extend_from_slice(b",\"retry\":");
            let _ = serde_json::to_writer(&mut json, companion);
        }
        // The version comes last, because it is the only member that is not known before the lock is taken.
        json.extend_from_slice(b",\"version\":");
        EntryEncoder(json)
    }

    /// Bytes of the text so far.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The whole text, once the version is known.
    pub(crate) fn finish(self, version: Version) -> Bytes {
        let mut json = self.0;
        json.extend_from_slice(version.to_string().as_bytes());
        json.push(b'}');
        json.into()
    }
}

/// The most that [`EntryEncoder::finish`] adds.
const VERSION_BYTES_MAX: usize = 21;

/// The ring.
#[derive(Debug)]
pub(crate) struct Backlog {
    floor: Version,
    entries: BlockQueue<Encoded>,
    bytes: usize,
    bytes_max: usize,
}

impl Backlog {
    /// An empty ring whose first entry will be `next`.
    pub(crate) fn new(next: Version, bytes_max: usize) -> Backlog {
        Backlog { floor: next, entries: BlockQueue::new(), bytes: 0, bytes_max }
    }

    /// The oldest version held, or the next one if the ring is empty.
    pub(crate) fn floor(&self) -> Version {
        self.floor
    }

    /// Bytes of the entries, with their overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The version after the newest.
    pub(crate) fn next(&self) -> Version {
        self.floor + self.entries.len() as u64
    }

    /// Adds the entry of version [`Backlog::next`]; drops the oldest groups while the limit is exceeded, but never this one's.
    pub(crate) fn append(&mut self, entry: Encoded) {
        self.bytes += entry.json.len() + ENTRY_OVERHEAD_BYTES;
        let newest = entry.group;
        self.entries.push_back(entry);
        // The newest group stays even if it exceeds the limit alone: without it, every follower would need a snapshot.
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.entries.front().map(|entry| entry.group)
            && oldest != newest
        {
            while let Some(entry) = self.entries.pop_front_if(|entry| entry.group == oldest) {
                let bytes = entry.json.len() + ENTRY_OVERHEAD_BYTES;
                assert!(self.bytes >= bytes, "Q15: the backlog counts fewer bytes than it holds");
                self.bytes -= bytes;
                self.floor += 1;
            }
        }
    }

    /// Returns true if there is room for that many more entries, which have that many bytes without their versions, or only entries up to `stable`
    /// would go for them.
    pub(crate) fn has_room(&self, (count, bytes): (usize, usize), stable: Version) -> bool {
        let bytes = bytes + count * (VERSION_BYTES_MAX + ENTRY_OVERHEAD_BYTES);
        let mut excess = (self.bytes + bytes).saturating_sub(self.bytes_max);
        let goes = |entry: &&Encoded| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(entry.json.len() + ENTRY_OVERHEAD_BYTES);
            is_needed
        };
        let dropped = self.entries.iter_from(0).take_while(goes).count() as u64;
        dropped == 0 || self.floor + dropped - 1 <= stable
    }

    /// The entry of `version`, unless it was dropped or is not assigned yet.
    pub(crate) fn get(&self, version: Version) -> Option<&Encoded> {
        self.entries.get(usize::try_from(version.checked_sub(self.floor)?).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use std::time::Duration;

    use super::*;
    use crate::store::{Entry, RetryKey, Ttl, Value};
    use crate::wire::WireEntry;

    #[test]
    fn the_encoder_agrees_with_serde() {
        let ttl = Ttl::new(Duration::from_secs(30));
        for change in [
            Change::put(Value::from_json_text("[1, 2.0]")),
            Change::Put { value: Value::from_json_text("null"), ttl },
            Change::DELETE,
            Change::Delete { reason: DeleteReason::Expired },
        ] {
            let expected = Entry { key: "a\"\u{1}ü".into(), version: 42, change };
            let companion = RetryKey::new("a\"\\", &[b"1"], Ttl::parse("10m").unwrap(), 1).companion();
            let json = EntryEncoder::new(&expected.key, &expected.change, Some(&companion)).finish(42);
            let entry: WireEntry = serde_json::from_slice(&json).unwrap();
            assert_eq!(entry.retry, Some(companion));
            assert_eq!(Entry::try_from(entry).unwrap(), expected);
        }
    }

    fn encoded(bytes: usize, group: Group) -> Encoded {
        Encoded {
            json: vec![b'x'; bytes].into(),
            stored_at: Instant::now(),
            is_sampled: false,
            group,
            depends_on: [].into(),
        }
    }

    proptest! {
        #[test]
        fn what_there_is_room_for_pushes_out_nothing_that_is_needed(
            sizes in proptest::collection::vec(1usize..500, 1..60), bytes_max in 0usize..5_000, stable in 0u64..60,
        ) {
            let mut backlog = Backlog::new(1, bytes_max);
            for size in sizes {
                let encoder = EntryEncoder::new("k", &Change::put(Value::from_json_text(&"7".repeat(size))), None);
                let has_room = backlog.has_room((1, encoder.len()), stable);
                let (floor, version) = (backlog.floor(), backlog.next());
                backlog.append(Encoded { json: encoder.finish(version), ..encoded(0, Group::single(version)) });
                prop_assert!(!has_room || backlog.floor() == floor || backlog.floor() - 1 <= stable);
            }
        }

        /// Shows Q15.
        #[test]
        fn holds_the_newest_entries_within_the_limit(
            first in 1u64..9, sizes in proptest::collection::vec(0usize..500, 1..60), bytes_max in 0usize..5_000,
            group_length in 1u64..6,
        ) {
            let mut backlog = Backlog::new(first, bytes_max);
            let group_of = |version: Version| {
                let begin = version - (version - first) % group_length;
                Group { first: begin, last: begin + group_length - 1 }
            };
            for (nth, size) in sizes.iter().enumerate() {
                let version = first + nth as u64;
                backlog.append(encoded(*size, group_of(version)));
                let next = version + 1;
                prop_assert_eq!(backlog.next(), next);
                prop_assert!(backlog.get(next).is_none());
                prop_assert_eq!(backlog.get(next - 1).map(|e| e.json.len()), Some(*size));
                let held = (backlog.floor()..next).map(|v| backlog.get(v).unwrap().json.len() + ENTRY_OVERHEAD_BYTES);
                let bytes: usize = held.sum();
                let oldest = group_of(backlog.floor());
                prop_assert_eq!(backlog.floor(), oldest.first, "a part of a group was dropped");
                prop_assert!(bytes <= bytes_max || oldest == group_of(version));
                // Nothing was dropped without need.
                if backlog.floor() > first {
                    let group = (backlog.floor() - group_length - first) as usize..(backlog.floor() - first) as usize;
                    let dropped: usize = sizes[group].iter().map(|size| size + ENTRY_OVERHEAD_BYTES).sum();
                    prop_assert!(bytes + dropped > bytes_max);
                    prop_assert!(backlog.get(backlog.floor() - 1).is_none());
                }
            }
        }
    }
}
