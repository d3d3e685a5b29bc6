//! A store with planned changes on top, and a record of what the plan rests on. PURE.

use std::collections::BTreeMap;

use super::Item;
use crate::store::{Change, Comparison, Expected, Key, Store, Transaction, TransactionOp, Versioned};

pub(super) struct Overlay<'a> {
    pub store: &'a Store,
    /// Each key as it was first read. The store may change meanwhile, and then a comparison fails.
    read: BTreeMap<Key, Option<Versioned>>,
    pub changes: BTreeMap<Key, Change>,
}

impl Overlay<'_> {
    pub(super) fn new(store: &Store) -> Overlay<'_> {
        Overlay { store, read: BTreeMap::new(), changes: BTreeMap::new() }
    }

    /// The live value of a key without the planned changes.
    pub(super) fn stored(&mut self, key: &Key) -> Option<Versioned> {
        let live = || self.store.get(key).filter(|held| !held.change.is_delete());
        self.read.entry(key.clone()).or_insert_with(live).clone()
    }

    /// The live value of a key. A planned one has version 0.
    pub(super) fn get(&mut self, key: &Key) -> Option<Versioned> {
        match self.changes.get(key) {
            Some(change) => (!change.is_delete()).then(|| Versioned { version: 0, change: change.clone() }),
            None => self.stored(key),
        }
    }

    pub(super) fn item(&mut self, key: &Key) -> Option<Item> {
        Item::of(&self.get(key)?)
    }

    /// Makes the changes, in the order of their keys, if all that was read is unchanged.
    pub(super) fn into_transaction(self) -> Transaction {
        let comparison = |(key, held): (Key, Option<Versioned>)| Comparison {
            key,
            expected: Expected::Version(held.map_or(0, |held| held.version)),
        };
        Transaction {
            comparisons: self.read.into_iter().map(comparison).collect(),
            then: self
                .changes
                .into_iter()
                .map(|(key, change)| TransactionOp::Change { key, change })
                .collect(),
            ..Transaction::default()
        }
    }
}
