//! Where a token's view of the past begins: at the moment when this node first loaded its name.
//!
//! Nothing is stored. The names of a start have no record here, because they begin at what the node recovers.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::tokens::Tokens;

/// How far a node had got when it loaded a name.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    /// The history that the numbers belong to.
    pub history_id: Option<String>,
    pub version: u64,
    /// The last entry of the log that was applied.
    pub index: u64,
}

/// The names that were added while the node runs. A revoked one stays, for its requests in flight.
#[derive(Default)]
pub(super) struct AddedNames(Mutex<HashMap<String, Loaded>>);

impl AddedNames {
    /// Records the names that only `new` has. This must come before its tokens are accepted.
    pub(super) fn note(&self, old: &Tokens, new: &Tokens, now: &Loaded) {
        let known = BTreeSet::from_iter(old.names());
        let added = new.names().filter(|name| !known.contains(name));
        self.0.lock().extend(added.map(|name| (name.to_owned(), now.clone())));
    }

    pub(super) fn get(&self, name: &str) -> Option<Loaded> {
        self.0.lock().get(name).cloned()
    }
}
