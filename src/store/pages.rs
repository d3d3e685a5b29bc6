//! Pages of entries in the order of their keys.

use std::ops::Bound;

use super::requests::RequestCursor;
use super::retry::{RETRY_END, RETRY_FLOOR};
use super::{Entry, Key, Store, Version, Versioned};

impl Store {
    /// Up to `limit` live entries whose key starts with `prefix` and comes after `after`, in key order.
    pub(crate) fn page(&self, prefix: &str, after: Option<&str>, limit: usize) -> Vec<Entry> {
        let _whole = self.between_groups();
        self.scan(prefix, after, limit, usize::MAX, false, &mut RequestCursor::default())
    }

    /// The next entries after key `after` in key order, tombstones included, until they reach `bytes_max` (at least
    /// one entry, if there is one). What snapshots are made of.
    pub(crate) fn snapshot_page(&self, after: Option<&str>, bytes_max: usize) -> Vec<Entry> {
        let _whole = self.between_groups();
        self.scan("", after, usize::MAX, bytes_max, true, &mut RequestCursor::default())
    }

    /// The entries above a version that come after key `after`, in key order, tombstones included, until they reach `bytes_max` (at least
    /// one entry, if there is one). Looks at all keys after that one.
    pub(crate) fn newer_page(&self, above: Version, after: Option<&str>, bytes_max: usize) -> Vec<Entry> {
        let _whole = self.between_groups();
        let index = self.index.read();
        let keys = index.keys.iter_from(after.map_or(Bound::Unbounded, Bound::Excluded));
        let mut newer: Vec<Entry> = keys.filter(|(_, held)| held.version > above).map(entry_of).collect();
        newer.extend(
            index.requests.newer(above).filter(|entry| after.is_none_or(|after| &*entry.key > after)),
        );
        // Of two entries with one key, the newer comes first and stays.
        newer.sort_by(|one, other| one.key.cmp(&other.key).then(other.version.cmp(&one.version)));
        newer.dedup_by(|older, newer| older.key == newer.key);
        let mut bytes = 0;
        let is_beyond = |entry: &Entry| {
            let is_full = bytes >= bytes_max;
            bytes += entry.size_bytes();
            is_full
        };
        if let Some(end) = newer.iter().position(is_beyond) {
            newer.truncate(end);
        }
        newer
    }

    /// The next entries after `after`, in key order, until there are `limit` of them or they reach `bytes_max`. Whoever reads page after page
    /// keeps the cursor. To be called [between groups](Store::between_groups).
    pub(super) fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
        bytes_max: usize,
        tombstones: bool,
        cursor: &mut RequestCursor,
    ) -> Vec<Entry> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (start, is_excluded) = match after {
            Some(after) if after >= prefix => (after, true),
            _ => (prefix, false),
        };
        let bound = |key| if is_excluded { Bound::Excluded(key) } else { Bound::Included(key) };
        let index = self.index.read();
        let mut keys = index.keys.iter_from(bound(start)).map(entry_of).peekable();
        // The keys of requests lie between the others. They are put in order only if the page reaches them.
        let mut has_requests = start < RETRY_END;
        let mut last_request: Option<Key> = None;
        while entries.len() < limit && bytes < bytes_max {
            let mut next = None;
            if has_requests && keys.peek().is_none_or(|entry| *entry.key > *RETRY_FLOOR) {
                let after = last_request.as_deref().map_or(bound(start), Bound::Excluded);
                let request = index.requests.next(cursor, after);
                has_requests = request.is_some();
                next = request.filter(|request| keys.peek().is_none_or(|entry| request.key <= entry.key));
            }
            if let Some(request) = &next {
                last_request = Some(request.key.clone());
                // It is newer than a legacy key of its name.
                keys.next_if(|entry| entry.key == request.key);
            }
            let next = next.or_else(|| keys.next());
            let Some(entry) = next.filter(|entry| entry.key.starts_with(prefix)) else { break };
            if entry.change.is_delete() && !tombstones {
                continue;
            }
            bytes += entry.size_bytes();
            entries.push(entry);
        }
        entries
    }
}

fn entry_of((key, held): &(Key, Versioned)) -> Entry {
    Entry { key: key.clone(), version: held.version, change: held.change.clone() }
}
