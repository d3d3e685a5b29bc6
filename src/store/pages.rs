//! Pages of entries in the order of their keys.

use std::ops::Bound;

use super::collections::btree::Listed;
use super::idempotency::key::{RETRY_END, RETRY_FLOOR};
use super::idempotency::table::RequestCursor;
use super::{Entry, Key, LeaseId, Store, Tied, Version, Versioned, is_shown};

/// The entries that a scan returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    /// Tombstones too.
    All,
    /// No tombstones.
    Live,
    /// Neither tombstones nor a node's own records, however many of them lie in between.
    Listed,
}

/// What a scan is of.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub prefix: &'a str,
    pub entries: Scanned,
    /// The keys that were hidden by this version are left out, although they may not be removed yet.
    pub as_of: Version,
}

impl Scope<'_> {
    /// Of the store as it is now.
    pub(super) fn now(prefix: &str, entries: Scanned) -> Scope<'_> {
        Scope { prefix, entries, as_of: Version::MAX }
    }
}

impl Listed for Versioned {
    fn is_listed(&self, key: &Key) -> bool {
        let entry = || Entry { key: key.clone(), version: self.version, change: self.change.clone() };
        !self.change.is_delete() && (!key.starts_with("_quorate/") || is_shown(&entry(), ""))
    }
}

impl Store {
    /// Up to `limit` live entries whose key starts with `prefix` and comes after `after`, in key order.
    pub fn page(&self, prefix: &str, after: Option<&str>, limit: usize) -> Vec<Entry> {
        let _whole = self.between_groups();
        self.scan(Scope::now(prefix, Scanned::Live), after, limit, usize::MAX, &mut RequestCursor::default())
    }

    /// The first `limit` keys of clients that begin with `prefix`: never a node's own records, even if the prefix names them.
    pub(crate) fn listed_keys(&self, prefix: &str, limit: usize) -> Vec<Key> {
        let _whole = self.between_groups();
        let scope = Scope::now(prefix, Scanned::Listed);
        let entries = self.scan(scope, None, limit, usize::MAX, &mut RequestCursor::default());
        entries.into_iter().map(|entry| entry.key).collect()
    }

    /// The next entries after key `after` in key order, tombstones included, until they reach `bytes_max` (at least
    /// one entry, if there is one). What snapshots are made of.
    pub(crate) fn snapshot_page(&self, after: Option<&str>, bytes_max: usize) -> Vec<Entry> {
        let _whole = self.between_groups();
        self.scan(Scope::now("", Scanned::All), after, usize::MAX, bytes_max, &mut RequestCursor::default())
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

    /// The keys of a lease, hidden or not, page by page: each page has up to `count_max` ties, and ends once they reach `bytes_max`.
    /// Each page shows the store as it is when that page is taken.
    pub(crate) fn tied_to(
        &self,
        lease: LeaseId,
        count_max: usize,
        bytes_max: usize,
    ) -> impl Iterator<Item = Tied> + '_ {
        let (prefix, mut after) = (lease.tie(""), None::<Key>);
        std::iter::from_fn(move || {
            let _whole = self.between_groups();
            let scope = Scope { prefix: &prefix, entries: Scanned::Live, as_of: 0 };
            let ties =
                self.scan(scope, after.as_deref(), count_max, bytes_max, &mut RequestCursor::default());
            after = Some(ties.last()?.key.clone());
            let (index, mut tied) = (self.index.read(), Tied::default());
            for tie in ties {
                let key = tie.key.strip_prefix(&*prefix).unwrap_or_default();
                let held = index.keys.get(key);
                if held.is_some_and(|held| held.version == tie.version + 1 && !held.change.is_delete()) {
                    tied.keys.push((key.into(), tie.version + 1));
                }
                tied.ties.push(tie.key);
            }
            Some(tied)
        })
    }

    /// The next entries after `after`, in key order, until there are `limit` of them or they reach `bytes_max`. Whoever reads page after page
    /// keeps the cursor. To be called [between groups](Store::between_groups).
    pub(super) fn scan(
        &self,
        scope: Scope<'_>,
        after: Option<&str>,
        limit: usize,
        bytes_max: usize,
        cursor: &mut RequestCursor,
    ) -> Vec<Entry> {
        let Scope { prefix, entries: scanned, as_of } = scope;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (start, is_excluded) = match after {
            Some(after) if after >= prefix => (after, true),
            _ => (prefix, false),
        };
        let bound = |key| if is_excluded { Bound::Excluded(key) } else { Bound::Included(key) };
        let index = self.index.read();
        let only_listed = scanned == Scanned::Listed;
        let keys =
            index.keys.scan_from(bound(start), only_listed).take_while(|(key, _)| key.starts_with(prefix));
        let is_wanted = |(key, held): &&(Key, Versioned)| {
            (!only_listed || held.is_listed(key)) && !index.is_hidden(key, held, as_of)
        };
        let mut keys = keys.filter(is_wanted).map(entry_of).peekable();
        // The keys of requests lie between the others. They are put in order only if the page reaches them.
        let reaches_requests = prefix.starts_with(RETRY_FLOOR) || RETRY_FLOOR.starts_with(prefix);
        let mut has_requests = !only_listed && reaches_requests && start < RETRY_END;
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
            if entry.change.is_delete() && scanned != Scanned::All {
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
