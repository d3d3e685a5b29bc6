//! The leader's recent entries, for all links. They share their values with the store. PURE.
//!
//! A ring of consecutive versions, bounded in bytes: the oldest entries are dropped first, whole groups at a time. A follower
//! that needs a dropped entry gets a snapshot.

use std::sync::Arc;

use tokio::time::Instant;

use super::dependency::Dependency;
use crate::store::{BlockQueue, Companion, Entry, Group, RETRY_PREFIX, Version};
use crate::wire::WireEntry;

/// The memory of an entry beside its JSON: the ring's slot, the allocation, and its [`Constraints`].
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// One entry, ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct BacklogEntry {
    /// The entry.
    pub entry: WireEntry,
    /// Bytes of its JSON, at most.
    pub bytes: u32,
    /// The time at which the leader stored it: delays count from here.
    pub stored_at: Instant,
    /// A row is kept of how it reaches the followers.
    pub is_sampled: bool,
    /// What its group must observe. A plain write has none, which keeps a full backlog small.
    pub constraints: Option<Arc<Constraints>>,
}

/// The limits on the order in which a group may reach a follower. The group's entries share them.
#[derive(Debug)]
pub(crate) struct Constraints {
    group: Group,
    depends_on: Box<[Dependency]>,
}

impl Constraints {
    /// Returns `None` for a single entry that may overtake any other.
    pub(crate) fn of(group: Group, depends_on: Box<[Dependency]>) -> Option<Arc<Constraints>> {
        let is_free = group.is_single() && depends_on.is_empty();
        (!is_free).then(|| Arc::new(Constraints { group, depends_on }))
    }
}

impl BacklogEntry {
    /// Prepares an entry for the links. The last one of a group takes the group's `companion` along.
    pub(crate) fn new(
        entry: &Entry,
        constraints: Option<Arc<Constraints>>,
        companion: Option<&Companion>,
        stored_at: Instant,
    ) -> BacklogEntry {
        let mut entry = WireEntry::from(entry.clone());
        let is_last = constraints.as_ref().is_none_or(|constraints| constraints.group.last == entry.version);
        if is_last {
            entry.retry = companion.cloned().map(Box::new);
        }

        // A request has 1 GiB at most.
        let bytes = u32::try_from(entry.json_bytes_max()).unwrap_or(u32::MAX);
        BacklogEntry { entry, bytes, stored_at, is_sampled: false, constraints }
    }

    /// The versions that leave together with it.
    pub(crate) fn group(&self) -> Group {
        self.constraints.as_ref().map_or(Group::single(self.entry.version), |constraints| constraints.group)
    }

    /// What a follower must hold before it gets the group.
    pub(crate) fn depends_on(&self) -> &[Dependency] {
        self.constraints.as_ref().map_or(&[], |constraints| &constraints.depends_on)
    }

    /// The bytes that it counts towards the limit of the backlog.
    fn weight(&self) -> usize {
        self.bytes as usize + ENTRY_OVERHEAD_BYTES
    }

    /// Returns true if it stores its key and nothing else: no other key of a transaction, and no idempotency record.
    pub(crate) fn is_alone(&self) -> bool {
        self.group().is_single() && self.entry.retry.is_none()
    }
}

#[cfg(test)]
impl BacklogEntry {
    /// An entry that counts as that many bytes, for code that does not look into it.
    pub(crate) fn sample(bytes: usize, group: Group, stored_at: Instant) -> BacklogEntry {
        let entry = Entry { key: "k".into(), version: group.first, change: None.into() }.into();
        let constraints = Constraints::of(group, [].into());
        BacklogEntry { entry, bytes: bytes as u32, stored_at, is_sampled: false, constraints }
    }
}

/// The size of a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub entries: usize,
    /// Bytes of their JSON, at most.
    pub bytes: usize,
}

impl Size {
    pub(crate) fn of(entries: &[Entry]) -> Size {
        let bytes = entries.iter().map(|entry| WireEntry::from(entry.clone()).json_bytes_max());
        Size { entries: entries.len(), bytes: bytes.sum() }
    }
}

/// The ring.
#[derive(Debug)]
pub(crate) struct Backlog {
    floor: Version,
    entries: BlockQueue<BacklogEntry>,
    bytes: usize,
    bytes_max: usize,
    last_idempotent: Version,
}

impl Backlog {
    /// An empty ring whose first entry will be `next`.
    pub(crate) fn new(next: Version, bytes_max: usize) -> Backlog {
        Backlog { floor: next, entries: BlockQueue::new(), bytes: 0, bytes_max, last_idempotent: 0 }
    }

    /// The oldest version held, or the next one if the ring is empty.
    pub(crate) fn floor(&self) -> Version {
        self.floor
    }

    /// Bytes of the entries, with their overhead.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The last version of the newest group that had an idempotency record; 0 if none had.
    pub(crate) fn last_idempotent(&self) -> Version {
        self.last_idempotent
    }

    /// The version after the newest.
    pub(crate) fn next(&self) -> Version {
        self.floor + self.entries.len() as u64
    }

    /// Adds the entry of version [`Backlog::next`]; drops the oldest groups while the limit is exceeded, but never this one's.
    pub(crate) fn append(&mut self, entry: BacklogEntry) {
        self.bytes += entry.weight();
        let newest = entry.group();
        if entry.entry.retry.is_some() || entry.entry.key.starts_with(RETRY_PREFIX) {
            self.last_idempotent = newest.last;
        }
        self.entries.push_back(entry);

        // The newest group stays even if it exceeds the limit alone: without it, every follower would need a snapshot.
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.entries.front().map(|entry| entry.group())
            && oldest != newest
        {
            while let Some(entry) = self.entries.pop_front_if(|entry| entry.group() == oldest) {
                let bytes = entry.weight();
                assert!(self.bytes >= bytes, "Q15: the backlog counts fewer bytes than it holds");
                self.bytes -= bytes;
                self.floor += 1;
            }
        }
    }

    /// Returns true if there is room for more entries of this size, or only entries up to `stable`
    /// would go for them.
    /// Dropping later ones would make every follower need a snapshot at once, and stop all writes.
    pub(crate) fn has_room(&self, size: Size, stable: Version) -> bool {
        let bytes = size.bytes + size.entries * ENTRY_OVERHEAD_BYTES;
        let mut excess = (self.bytes + bytes).saturating_sub(self.bytes_max);
        let goes = |entry: &&BacklogEntry| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(entry.weight());
            is_needed
        };
        let dropped = self.entries.iter_from(0).take_while(goes).count() as u64;
        dropped == 0 || self.floor + dropped - 1 <= stable
    }

    /// The entry of `version`, unless it was dropped or is not assigned yet.
    pub(crate) fn get(&self, version: Version) -> Option<&BacklogEntry> {
        self.entries.get(usize::try_from(version.checked_sub(self.floor)?).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_there_is_room_for_pushes_out_nothing_that_is_needed(
            sizes in proptest::collection::vec(1usize..500, 1..60), bytes_max in 0usize..5_000, stable in 0u64..60,
        ) {
            let mut backlog = Backlog::new(1, bytes_max);
            for size in sizes {
                let has_room = backlog.has_room(Size { entries: 1, bytes: size }, stable);
                let (floor, version) = (backlog.floor(), backlog.next());
                backlog.append(BacklogEntry::sample(size, Group::single(version), Instant::now()));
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
                backlog.append(BacklogEntry::sample(*size, group_of(version), Instant::now()));
                let next = version + 1;
                prop_assert_eq!(backlog.next(), next);
                prop_assert!(backlog.get(next).is_none());
                prop_assert_eq!(backlog.get(next - 1).map(|e| e.bytes as usize), Some(*size));
                let held = (backlog.floor()..next).map(|v| backlog.get(v).unwrap().weight());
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
