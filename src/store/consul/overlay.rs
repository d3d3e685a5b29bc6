//! A draft of the store with the changes of one request on top, which have no versions yet. PURE.

use std::collections::BTreeMap;

use super::Item;
use crate::store::{Change, Draft, Key, Transaction, TransactionOp, Versioned};

pub(super) struct Overlay<'a> {
    pub draft: &'a Draft<'a>,
    pub changes: BTreeMap<Key, Change>,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(draft: &'a Draft<'a>) -> Overlay<'a> {
        Overlay { draft, changes: BTreeMap::new() }
    }

    /// The live value of a key. A planned one has version 0.
    pub(super) fn get(&self, key: &Key) -> Option<Versioned> {
        match self.changes.get(key) {
            Some(change) => (!change.is_delete()).then(|| Versioned { version: 0, change: change.clone() }),
            None => self.draft.get(key),
        }
    }

    pub(super) fn item(&self, key: &Key) -> Option<Item> {
        Item::of(&self.get(key)?)
    }

    /// Makes the changes in the order of their keys. Each of its operations takes one version.
    pub(super) fn into_transaction(self) -> Transaction {
        let has_effect = |(key, change): &(Key, Change)| !change.is_delete() || self.draft.get(key).is_some();
        let then = self
            .changes
            .into_iter()
            .filter(has_effect)
            .map(|(key, change)| TransactionOp::Change { key, change });
        Transaction { then: then.collect(), ..Transaction::default() }
    }
}
