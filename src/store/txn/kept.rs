//! Writes that keep their key's expiry or lease (`keep_ttl`). PURE.
//!
//! The log has no such write, so that every release can read it. The leader gives each the key's lease, or the time that it has left,
//! rounded up to the shortest TTL. Its own deadline stays as it was, so neither the rounding nor the time of a commit adds up.
//! Followers know only the rounded time. If a key is written with 200 ms left, they show 1 s, and a leader
//! that takes over then gives it that second.
//!
//! Each of these writes follows a tie or a [placeholder](TransactionOp::no_tie) for one. So the results keep their positions, whatever
//! the key holds when a retry is resolved.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{PART_OVERHEAD_BYTES, Transaction, TransactionOp};
use crate::store::{Change, Draft, Key, Ttl, json_len};

/// The keys of such writes, in each branch of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeptKeys {
    /// In the branch that is taken if all comparisons hold.
    pub then: Vec<Key>,
    /// In the other branch.
    pub otherwise: Vec<Key>,
}

impl KeptKeys {
    pub(crate) fn branch(&self, succeeded: bool) -> &[Key] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Key> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Bytes that they add to an intent, or their ties to its transaction, at most.
    pub(crate) fn size_bytes(&self) -> usize {
        self.all().map(|key| json_len(key) + PART_OVERHEAD_BYTES).sum()
    }

    /// Gives these writes what their keys have in `draft`. `time_left` knows the keys of its store.
    pub(super) fn resolve(
        &self,
        mut transaction: Transaction,
        draft: &Draft<'_>,
        time_left: &dyn Fn(&str) -> Option<Duration>,
    ) -> Transaction {
        for (keys, branch) in
            [(&self.then, &mut transaction.then), (&self.otherwise, &mut transaction.otherwise)]
        {
            for at in 1..branch.len() {
                let [tie, TransactionOp::Change { key, change: Change::Put { ttl, .. } }] =
                    &mut branch[at - 1..=at]
                else {
                    continue;
                };
                let Some(held) = draft.get(key).filter(|_| keys.contains(key)) else { continue };
                if let Some(lease) = draft.lease_at(key, held.version) {
                    (*tie, *ttl) = (lease.attach(key), None);
                } else if let Some(whole) = held.change.ttl() {
                    let left = time_left(key).filter(|_| !draft.has_changed(key)).and_then(round_up);
                    (*tie, *ttl) = (TransactionOp::no_tie(), left.or(Some(whole)));
                }
            }
        }
        transaction
    }
}

fn round_up(left: Duration) -> Option<Ttl> {
    Ttl::new((left + Duration::from_nanos(999_999)).max(Ttl::MIN))
}

impl TransactionOp {
    /// Changes nothing: no key is empty.
    pub fn no_tie() -> TransactionOp {
        TransactionOp::Change { key: "".into(), change: Change::DELETE }
    }
}
