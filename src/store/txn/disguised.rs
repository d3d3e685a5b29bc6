//! How releases up to 0.3.0 express an [`Intent`]: as the value of a transaction's first comparison, of the empty key, which no client can
//! name. It is converted where a message or a call of the library arrives. PURE.

use serde::{Deserialize, Serialize};

use crate::store::consul::SessionEnd;
use crate::store::{Action, Comparison, Expected, Intent, Transaction, Value};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ReleasedIntent {
    DeletePrefix(String),
    RequireLeases(usize),
    CountKeys(Vec<(String, usize)>),
    EndSession(SessionEnd),
}

impl Intent {
    /// Its released form, if 0.2.0 has one.
    pub(crate) fn released(&self) -> Option<Transaction> {
        let (released, mut transaction) = match self {
            Intent::DeletePrefix { prefix, retry } => (
                ReleasedIntent::DeletePrefix(prefix.clone()),
                Transaction { retry: retry.clone(), ..Transaction::default() },
            ),
            Intent::RequireLeases(count, transaction) => {
                (ReleasedIntent::RequireLeases(*count), transaction.clone())
            }
            _ => return None,
        };
        let expected = Expected::Value(Value::from_json_text(&serde_json::to_string(&released).ok()?));
        transaction.comparisons.insert(0, Comparison { key: "".into(), expected });
        Some(transaction)
    }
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
    let Expected::Value(released) = &first.expected else { return None };
    let rest = Transaction { comparisons: others.to_vec(), ..transaction.clone() };
    Some(match serde_json::from_str(released.as_str()).ok()? {
        ReleasedIntent::DeletePrefix(prefix) => Intent::DeletePrefix { prefix, retry: rest.retry },
        ReleasedIntent::RequireLeases(count) => Intent::RequireLeases(count, rest),
        ReleasedIntent::CountKeys(prefixes) => Intent::CountKeys(prefixes, rest),
        ReleasedIntent::EndSession(end) => Intent::EndSession(end),
    })
}
