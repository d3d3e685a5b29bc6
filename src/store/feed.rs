//! The newest changes of a store in the order of their versions, for those who follow them. PURE.
//!
//! Entries reach a replica in any order, and the newest ones may vanish with their leader. A reader of the feed must neither miss a
//! change nor see one that is taken back. So the feed gives out a change only once it is *stable*: it can no longer vanish, and
//! no change below it is missing. Whoever records the changes says how far that is.
//!
//! ```text
//!             floor                  stable
//!   dropped     │    can be read       │    recorded, and may still vanish
//!  ─────────────┼──────────────────────┼────────────────────────────▶ versions
//! ```
//!
//! The feed is bounded in bytes, and drops the oldest changes first, whole groups at a time. A reader that needs a dropped change has to
//! read the store.

use super::{BlockQueue, Entry, Group, Version};

/// The memory of a change beside its texts, roughly.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// A change, and the group that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// The change.
    pub entry: Entry,
    /// The versions that were written with it in one step, its own included.
    pub group: Group,
}

impl Recorded {
    /// Returns true if no other change of its group comes after it: a reader may pause here.
    pub(crate) fn ends_group(&self) -> bool {
        self.entry.version == self.group.last
    }
}

/// Some of the changes that a reader needs were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("changes are kept from version {first} on")]
pub struct Purged {
    /// Every change from this version on can be read, now or later.
    pub first: Version,
}

/// The feed.
#[derive(Debug)]
pub(crate) struct Feed {
    /// In the order of their versions.
    changes: BlockQueue<Recorded>,
    /// No change above this version was dropped.
    floor: Version,
    stable: Version,
    bytes: usize,
    bytes_max: usize,
}

impl Feed {
    /// A feed of the changes above `floor`, which keeps `bytes_max` of them.
    pub(crate) fn new(floor: Version, bytes_max: usize) -> Feed {
        Feed { changes: BlockQueue::new(), floor, stable: 0, bytes: 0, bytes_max }
    }

    /// Bytes that it keeps.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes that it keeps, at most.
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// No change above this version was dropped.
    pub(crate) fn floor(&self) -> Version {
        self.floor
    }

    /// Every change up to this version was given out, or came before the feed.
    pub(crate) fn position(&self) -> Version {
        self.stable.max(self.floor)
    }

    /// Every change up to this version is final, and none is missing.
    pub(crate) fn stable(&self) -> Version {
        self.stable
    }

    /// Adds a change. Changes may come in any order, but each once, and none after it should have been given out.
    pub(crate) fn record(&mut self, entry: Entry, group: Group) {
        let version = entry.version;
        assert!(version > self.stable, "G14: version {version} comes after it was passed");
        if version <= self.floor {
            return;
        }
        let change = Recorded { entry, group };
        self.bytes += size(&change);
        match self.changes.back() {
            Some(last) if last.entry.version > version => {
                // Entries overtake only a few others, and a binary search would look at old ones, which no cache holds any more.
                let is_later = |other: &&Recorded| other.entry.version > version;
                let later = self.changes.iter_from(0).rev().take_while(is_later).count();
                self.changes.insert(self.changes.len() - later, change);
            }
            _ => self.changes.push_back(change),
        }
        while self.bytes > self.bytes_max && self.drop_oldest() {}
    }

    /// Drops the oldest group. The newest stays even if it exceeds the limit alone: without it, every reader would have to start over.
    fn drop_oldest(&mut self) -> bool {
        let (Some(oldest), Some(newest)) = (self.changes.front(), self.changes.back()) else { return false };
        let group = oldest.group;
        if newest.group == group {
            return false;
        }
        while let Some(change) = self.changes.pop_front_if(|change| change.group == group) {
            self.bytes -= size(&change);
        }
        self.floor = group.last;
        true
    }

    /// Records that every change up to `stable` is final, and none is missing. Returns whether that is new.
    pub(crate) fn advance(&mut self, stable: Version) -> bool {
        let is_new = stable > self.stable;
        self.stable = self.stable.max(stable);
        is_new
    }

    /// The stable changes above `after`, oldest first.
    pub(crate) fn above(&self, after: Version) -> Result<impl Iterator<Item = &Recorded>, Purged> {
        if after < self.floor {
            return Err(Purged { first: self.floor + 1 });
        }
        let start = self.changes.partition_point(|change| change.entry.version <= after);
        Ok(self.changes.iter_from(start).take_while(|change| change.entry.version <= self.stable))
    }
}

fn size(Recorded { entry, .. }: &Recorded) -> usize {
    let value = entry.change.value().map_or(0, |value| value.as_str().len());
    entry.key.len() + value + CHANGE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::{Change, Value};

    fn change(version: Version) -> Entry {
        Entry { key: "k".into(), version, change: Change::put(Value::from_json_text(&version.to_string())) }
    }

    proptest! {
        /// A reader that comes back at any time sees each change once and in order, whatever order they were recorded in; or it is
        /// told that some are gone.
        /// Shows G14.
        #[test]
        fn readers_miss_nothing_and_see_nothing_twice(
            count in 1u64..60, seed in any::<u64>(), bytes_max in 0usize..4_000, floor in 0u64..5,
        ) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut versions: Vec<Version> = (floor + 1..=floor + count).collect();
            // Every change overtakes some of those before it.
            for at in 0..versions.len() {
                let other = rng.usize(at.saturating_sub(9)..=at);
                versions.swap(at, other);
            }
            let mut feed = Feed::new(floor, bytes_max);
            let (mut recorded, mut read, mut after) = (std::collections::BTreeSet::new(), Vec::new(), floor);
            for version in versions {
                feed.record(change(version), Group::single(version));
                recorded.insert(version);
                let through = (floor + 1..).take_while(|version| recorded.contains(version)).last().unwrap_or(floor);
                if rng.bool() {
                    feed.advance(rng.u64(floor..=through));
                }
                if rng.bool() {
                    match feed.above(after) {
                        Ok(changes) => read.extend(changes.map(|change| change.entry.version)),
                        Err(Purged { first }) => {
                            prop_assert!(first > after + 1, "nothing that it needs is gone");
                            (after, read) = (first - 1, Vec::new());
                            continue;
                        }
                    }
                    after = read.last().copied().unwrap_or(after);
                    prop_assert!(after <= feed.position());
                }
                let bytes: usize = feed.changes.iter_from(0).map(size).sum();
                prop_assert!(bytes == feed.bytes && (bytes <= bytes_max || feed.changes.len() == 1));
            }
            feed.advance(floor + count);
            if let Ok(changes) = feed.above(after) {
                read.extend(changes.map(|change| change.entry.version));
                let expected: Vec<Version> = (floor + count + 1 - read.len() as u64..=floor + count).collect();
                prop_assert_eq!(read, expected);
            }
        }
    }

    #[test]
    fn what_may_vanish_is_not_given_out() {
        let mut feed = Feed::new(10, 10_000);
        (11..15).for_each(|version| feed.record(change(version), Group::single(version)));
        let read =
            |feed: &Feed| feed.above(10).unwrap().map(|change| change.entry.version).collect::<Vec<_>>();
        assert_eq!((feed.position(), read(&feed)), (10, vec![]));
        assert!(feed.advance(12) && !feed.advance(11));
        assert_eq!((feed.position(), read(&feed)), (12, vec![11, 12]));
        assert_eq!(feed.above(9).err(), Some(Purged { first: 11 }));
        assert_eq!(feed.above(20).unwrap().count(), 0, "it waits");
    }

    /// Keeps out a reader that resumes in the middle of a transaction.
    #[test]
    fn groups_are_dropped_whole() {
        let bytes = size(&Recorded { entry: change(1), group: Group::single(1) });
        let mut feed = Feed::new(0, bytes * 4);
        let record = |feed: &mut Feed, group: Group| {
            (group.first..=group.last).for_each(|version| feed.record(change(version), group));
        };
        [Group { first: 1, last: 3 }, Group::single(4)]
            .into_iter()
            .for_each(|group| record(&mut feed, group));
        assert_eq!(feed.floor(), 0);
        feed.record(change(5), Group { first: 5, last: 9 });
        assert_eq!(feed.floor(), 3, "there is no place within the first group to resume from");
        (6..=9).for_each(|version| feed.record(change(version), Group { first: 5, last: 9 }));
        feed.advance(9);
        assert_eq!((feed.floor(), feed.above(4).unwrap().count()), (4, 5), "the newest one stays as a whole");
        assert_eq!(feed.above(3).err(), Some(Purged { first: 5 }));
    }
}
