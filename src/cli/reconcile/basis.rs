//! What a source has seen of the cluster, if its edits are right only as long as that holds.
//!
//! A file says what a key should have, whatever it has now. An edit from the key history instead undoes what
//! the history showed, and would overwrite a later write unseen, and tear its transaction.

use std::collections::HashSet;

pub(in crate::cli) struct Basis {
    /// The source knows every change up to this version.
    pub version: u64,
    /// The keys of the edits that existed then.
    pub existing: HashSet<String>,
    /// Write a key that has changed nevertheless, and name it. Otherwise it is left for the source to decide again.
    pub overwrites: bool,
}

impl Basis {
    /// Whether a key that is at `version` now, or 0 if it does not exist, was written or deleted since.
    pub(super) fn is_outdated(&self, key: &str, version: u64) -> bool {
        version > self.version || (version > 0) != self.existing.contains(key)
    }
}
