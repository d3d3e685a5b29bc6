//! Counters: an intent that the leader resolves to a write and a read of the key. PURE.
//!
//! The read puts the new value into the outcome, and so into the idempotency record.

use serde::{Deserialize, Serialize};

use super::{Transaction, TransactionOp};
use crate::store::{Change, Draft, Key, RetryKey, Ttl, Value};

/// The bytes of a value that an error quotes.
const QUOTED_BYTES_MAX: usize = 40;

/// Adds to the integer that a key holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Increment {
    /// A missing key counts as 0.
    pub key: Key,
    /// It may be negative.
    pub by: i64,
    /// For a key that has neither an expiry nor a lease.
    pub ttl: Option<Ttl>,
    /// Makes it idempotent.
    pub retry: Option<RetryKey>,
}

impl Increment {
    /// Fails for a value that is no integer, and for an overflow.
    pub(super) fn resolve(&self, draft: &Draft<'_>) -> Result<Transaction, String> {
        let Increment { key, by, ttl, retry } = self;

        // A retry gets its remembered outcome, whatever the key holds by now.
        let held = draft.get(key).filter(|_| !draft.remembers(retry.as_ref()));

        let old: i64 = match held.as_ref().and_then(|held| held.change.value()) {
            None => 0,
            Some(value) => value.as_str().parse().map_err(|_| {
                let held = describe(value.as_str());
                format!("{key:?} holds {held}, which is no integer of 64 bits, such as 7: nothing was stored")
            })?,
        };
        let new = old.checked_add(*by).ok_or_else(|| {
            format!("the value of {key:?} is {old}, and adding {by} overflows 64 bits: nothing was stored")
        })?;

        let change = Change::Put { value: Value::from_json_text(&new.to_string()), ttl: *ttl };
        let then = vec![
            TransactionOp::no_tie(),
            TransactionOp::Change { key: key.clone(), change },
            TransactionOp::Read { key: key.clone() },
        ];
        Ok(Transaction { then, retry: retry.clone(), ..Transaction::default() })
    }
}

/// The beginning of a value, for an error. A string is called one, because `"41"` looks like a number.
fn describe(json: &str) -> String {
    let kind = if json.starts_with('"') { "the string " } else { "" };
    let quoted = &json[..json.floor_char_boundary(QUOTED_BYTES_MAX)];
    let rest = if quoted.len() < json.len() { "…" } else { "" };
    format!("{kind}{quoted}{rest}")
}
