//! What changed in the versions that a new feed skips, so that a watch can tell that it has missed nothing.
//!
//! A quorum-mode leader that restarts has no history, and skips the versions that it may have assigned. But its
//! store shows the last change of each key, and so which keys have none after a position.
//!
//! The reader decides whether to go on. A listing may have shown writes above its version that vanished with
//! the leader, and only the reader knows whether it has seen one.

use std::ops::RangeInclusive;

use super::Filter;
use crate::store::{Entry, Store, Version};

/// Versions by which a position may be behind: it moves with each response, also without a change.
const BEHIND_MAX: Version = 4_096;
/// Bytes of entries that are kept, the newest first.
const CHANGED_BYTES_MAX: usize = 1 << 20;

/// The versions between a store's last ones and the floor of its feed.
pub(crate) struct Gap {
    /// No write up to one of these has vanished, and `changed` has all that is newer.
    positions: RangeInclusive<Version>,
    changed: Vec<Entry>,
    floor: Version,
}

impl Gap {
    /// `store` has every write up to `held_through`, and every tombstone above `forgotten_through`. Looks at all
    /// of its keys.
    pub(crate) fn new(
        store: &Store,
        held_through: Version,
        forgotten_through: Version,
        floor: Version,
    ) -> Gap {
        let mut lowest = held_through.saturating_sub(BEHIND_MAX).max(forgotten_through);
        let mut changed = store.newer_page(lowest, None, usize::MAX);
        changed.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.version));
        let mut bytes = 0;
        let is_beyond = |entry: &Entry| {
            bytes += entry.size_bytes();
            bytes > CHANGED_BYTES_MAX
        };
        if let Some(end) = changed.iter().position(is_beyond) {
            lowest = changed[end].version;
            changed = changed[..end].to_vec();
        }
        Gap { positions: lowest..=held_through, changed, floor }
    }

    /// The version from which a watch at `position` can go on, if none of its keys has changed in between.
    pub(super) fn resume_from(&self, filter: &Filter, position: Version) -> Option<Version> {
        let is_missed = |entry: &Entry| entry.version > position && filter.matches(entry);
        let is_known = self.positions.contains(&position) && position < self.floor;
        (is_known && !self.changed.iter().any(is_missed)).then_some(self.floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Value};

    /// Keeps out a watch that goes on past a change, a forgotten delete, or a write that has vanished.
    /// Shows G14.
    #[test]
    fn only_a_watch_that_has_missed_nothing_goes_on() {
        let store = Store::new();
        let put = |text: &str| Change::put(Value::from_json_text(text));
        let large = format!("\"{}\"", "x".repeat(CHANGED_BYTES_MAX));
        for (key, version, change) in
            [("large", 2, put(&large)), ("a", 4, put("1")), ("b", 5, Change::DELETE)]
        {
            store.apply(&Entry { key: key.into(), version, change });
        }
        let resumed = |forgotten_through, filter: Filter| {
            let gap = Gap::new(&store, 6, forgotten_through, 100);
            Vec::from_iter((0..=100).filter(|position| gap.resume_from(&filter, *position) == Some(100)))
        };
        assert_eq!(resumed(0, Filter::Key("a".into())), [4, 5, 6]);
        assert_eq!(resumed(0, Filter::Prefix("".into())), [5, 6]);
        assert_eq!(resumed(0, Filter::Key("large".into())), [2, 3, 4, 5, 6]);
        assert_eq!(resumed(3, Filter::Key("gone".into())), [3, 4, 5, 6]);
    }
}
