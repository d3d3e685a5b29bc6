//! Reads the two [`Intent`]s that a member of 0.10.0 forwards as a transaction. PURE.
//!
//! The intent is the value of its first comparison, of the empty key, which no client can name. Left as it
//! is, that comparison would fail, and the transaction would silently take its `else` branch.

use serde::Deserialize;

use crate::store::{Action, Expected, Intent, Transaction};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Disguised {
    DeletePrefix(String),
    RequireLeases(usize),
}

impl Action {
    /// The intent that a transaction stands for, or else the action itself.
    pub(crate) fn decoded(self) -> Action {
        let Action::Transaction(transaction) = &self else { return self };
        decode(transaction).map_or(self, Action::from)
    }
}

fn decode(transaction: &Transaction) -> Option<Intent> {
    let (first, others) = transaction.comparisons.split_first().filter(|(first, _)| first.key.is_empty())?;
    let Expected::Value(disguised) = &first.expected else { return None };
    let rest = Transaction { comparisons: others.to_vec(), ..transaction.clone() };
    Some(match serde_json::from_str(disguised.as_str()).ok()? {
        Disguised::DeletePrefix(prefix) => Intent::DeletePrefix { prefix, retry: rest.retry },
        Disguised::RequireLeases(count) => Intent::RequireLeases(count, rest),
    })
}
