//! Keys that are deleted, but not removed yet. PURE.
//!
//! A group may delete more keys than can be removed between two heartbeats. So in raft mode it hides them all at once, and they are removed
//! page by page afterwards, before the next write.

use std::sync::Arc;

use super::lease::split_tie;
use super::{Entry, Index, Key, LeaseId, Store, Version, Versioned};

pub(super) struct Hidden {
    keys: HiddenKeys,
    /// Views that were opened below this version still show the keys.
    pub version: Version,
}

enum HiddenKeys {
    /// Those whose ties begin with this.
    Tied(Key),
    /// Those of these entries, which are in key order.
    Deleted(Arc<[Entry]>),
}

impl Index {
    /// Returns true if this key, or the key of this tie, was hidden by `as_of`.
    pub(super) fn is_hidden(&self, key: &str, held: &Versioned, as_of: Version) -> bool {
        let Some(hidden) = self.hidden.as_ref().filter(|hidden| hidden.version <= as_of) else {
            return false;
        };
        match &hidden.keys {
            HiddenKeys::Tied(prefix) => {
                let tie = held.version.checked_sub(1).and_then(|version| self.ties.get(&version));
                key.starts_with(prefix.as_str())
                    || tie.and_then(|tie| tie.strip_prefix(prefix.as_str())) == Some(key)
            }
            HiddenKeys::Deleted(deletes) => {
                let is_deleted =
                    |key: &str| deletes.binary_search_by(|entry| entry.key.as_str().cmp(key)).is_ok();
                let is_tied = |key: &str| {
                    self.ties.contains_key(&held.version)
                        && self.keys.get(key).is_some_and(|tied| tied.version == held.version + 1)
                };
                is_deleted(key) || split_tie(key).is_some_and(|(_, key)| is_deleted(key) && is_tied(key))
            }
        }
    }
}

impl Store {
    /// Hides the keys and ties of a lease whose delete was just applied as `version`, within the same group. Until
    /// [`Store::stop_hiding`], nothing may be applied but their removal: each key before its tie.
    pub(crate) fn hide_keys_of(&self, lease: LeaseId, version: Version) {
        self.index.write().hidden = Some(Hidden { keys: HiddenKeys::Tied(lease.tie("")), version });
    }

    /// The same for deletes in key order, whose group was just applied up to `version`. Here each tie is removed before its key.
    pub(crate) fn hide_deleted(&self, deletes: Arc<[Entry]>, version: Version) {
        self.index.write().hidden = Some(Hidden { keys: HiddenKeys::Deleted(deletes), version });
    }

    /// The hidden keys are removed.
    pub(crate) fn stop_hiding(&self) {
        self.index.write().hidden = None;
    }
}
