//! The keys that each session holds. PURE.
//!
//! A locked key's value names its holder, so this index follows from the data. It is neither stored nor replicated, and a native write or
//! delete of a locked key leaves nothing behind.

use std::collections::BTreeSet;

use super::{Item, SessionId, named_holder};
use crate::store::{Change, Entry, Key};

#[derive(Default)]
pub(in crate::store) struct Holders {
    held: BTreeSet<(SessionId, Key)>,
}

impl Holders {
    /// Records that an entry has replaced `old`.
    pub(in crate::store) fn replace(&mut self, Entry { key, change, .. }: &Entry, old: Option<&Change>) {
        if let Some(id) = old.and_then(named_holder) {
            self.held.remove(&(id, key.clone()));
        }
        if let Some(id) = named_holder(change).and_then(|_| Item::parse(change.value()?.as_str(), 0).session)
        {
            self.held.insert((id, key.clone()));
        }
    }

    pub(in crate::store) fn keys(&self, id: SessionId) -> impl Iterator<Item = Key> {
        self.held
            .range((id, Key::new())..)
            .map_while(move |(holder, key)| (*holder == id).then(|| key.clone()))
    }
}
