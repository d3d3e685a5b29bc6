//! Every change that can be asked of a store. PURE.

use std::sync::Arc;

use crate::store::{Change, Increment, Intent, KeptKeys, Key, RetryKey, Transaction, Version, json_len};

/// A change of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A write or delete of one key.
    Write(Operation),
    /// Comparisons, and the operations that depend on them.
    Transaction(Arc<Transaction>),
    /// Becomes a transaction at the leader.
    Intent(Arc<Intent>),
}

/// A client's operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The key.
    pub key: Key,
    /// The change.
    pub change: Change,
    /// Only if the key's version is this one when it is applied (0: the key must not exist).
    pub if_version: Option<Version>,
}

impl Action {
    /// Its client may send it again.
    pub fn retry(&self) -> Option<&RetryKey> {
        match self {
            Action::Write(_) => None,
            Action::Transaction(transaction) => transaction.retry.as_ref(),
            Action::Intent(intent) => intent.retry(),
        }
    }

    /// Returns true if it stores nothing, whatever the store holds. It is then served as a linearizable read.
    pub(crate) fn only_reads(&self) -> bool {
        match self {
            Action::Write(_) => false,
            Action::Transaction(transaction) => transaction.only_reads(),
            Action::Intent(intent) => intent.only_reads(),
        }
    }

    /// A client's transaction in which the writes of these keys have `keep_ttl`.
    pub fn keeping_ttls(self, keys: KeptKeys) -> Action {
        if keys == KeptKeys::default() { self } else { self.within(|intent| Intent::KeepTtl(keys, intent)) }
    }

    pub(crate) fn kept_keys(&self) -> Option<&KeptKeys> {
        if let Action::Intent(intent) = self { intent.kept_keys() } else { None }
    }

    /// Makes a transaction or an intent part of another intent.
    pub(super) fn within(self, outer: impl FnOnce(Arc<Intent>) -> Intent) -> Action {
        match self {
            Action::Write(_) => self,
            Action::Transaction(transaction) => {
                outer(Intent::RequireLeases(0, Arc::unwrap_or_clone(transaction)).into()).into()
            }
            Action::Intent(intent) => outer(intent).into(),
        }
    }

    /// Bytes of its JSON, without a constant for the message that carries it.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Action::Write(Operation { key, change, .. }) => {
                json_len(key) + change.value().map_or(0, |value| value.as_str().len())
            }
            Action::Transaction(transaction) => transaction.size_bytes(),
            Action::Intent(intent) => intent.size_bytes(),
        }
    }
}

impl From<Transaction> for Action {
    fn from(transaction: Transaction) -> Action {
        Action::Transaction(transaction.into())
    }
}

impl From<Intent> for Action {
    fn from(intent: Intent) -> Action {
        Action::Intent(intent.into())
    }
}

impl From<Increment> for Action {
    fn from(increment: Increment) -> Action {
        let kept = KeptKeys { then: vec![increment.key.clone()], otherwise: Vec::new() };
        Action::from(Intent::Increment(increment)).keeping_ttls(kept)
    }
}
