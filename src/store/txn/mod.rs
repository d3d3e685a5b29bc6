//! Transactions: several keys compared, changed and read in one step. PURE.
//!
//! [`Transaction::decide`] says what a transaction does to a store. Whoever orders the writes calls it and applies the entries that it
//! returns as one group ([`Store::begin_group`](super::Store::begin_group)), so that nobody sees a part of them.
//!
//! `outcome` is its result, and `json_equality` compares values for its conditions. An `action` is any change that can be asked for.
//! `leased`, `kept` and `resolution` express those as transactions that are none, the last two on a `draft` of the store.

pub(crate) mod action;
pub(crate) mod bytes;
pub(crate) mod draft;
pub(super) mod increment;
pub(crate) mod json_equality;
pub(crate) mod kept;
pub(crate) mod leased;
pub(crate) mod outcome;
pub(crate) mod resolution;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::idempotency::key::floor_at;
use super::{Change, Companion, Entry, Key, RetryKey, Skips, Ttl, Value, Version, Versioned, json_len};
use outcome::{TransactionError, TransactionOutcome, TransactionResult};

/// Bytes of the values that a transaction may read: its outcome is one message.
const READ_BYTES_MAX: usize = 1 << 20;
/// The same of a transaction whose outcome is stored, for a request that may be sent again.
const RETRIED_READ_BYTES_MAX: usize = 16 << 10;
/// Bytes of the JSON of a comparison or an operation beside its key and value, at most.
const PART_OVERHEAD_BYTES: usize = 64;

/// A transaction, done in one step: `then` if all comparisons hold, else `otherwise`. Its JSON is that of `POST /txn`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TransactionBody, description = "A transaction: `then` if all comparisons hold, else `else`. What is left out is empty.")]
pub struct Transaction {
    /// Comparisons with what keys hold before the transaction. At most `TXN_OPS_MAX`.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Option<Vec<WireComparison>>)]
    pub comparisons: Vec<Comparison>,
    /// The operations if all comparisons hold. At most `TXN_OPS_MAX`; each key is written or deleted once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Option<Vec<WireTransactionOp>>)]
    pub then: Vec<TransactionOp>,
    /// The operations if a comparison fails, with the same limits as `then`.
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Option<Vec<WireTransactionOp>>)]
    pub otherwise: Vec<TransactionOp>,
    /// Its client may send it again. Clients say so in a header, and never here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(ignore, value_type = Object)]
    pub retry: Option<RetryKey>,
    /// Its reads return versions without values. Not for clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(ignore)]
    pub reads_versions: bool,
}

/// A comparison with what a key holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WireComparison", into = "WireComparison")]
pub struct Comparison {
    /// The key.
    pub key: Key,
    /// The contents that it must have.
    pub expected: Expected,
}

/// The contents that a key must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expected {
    /// This version (0: the key must not exist).
    Version(Version),
    /// Any value, or none.
    Exists(bool),
    /// A value that says the same: see [`json_equality`].
    Value(Value),
}

/// A part of a branch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WireTransactionOp", into = "WireTransactionOp")]
pub enum TransactionOp {
    /// Write or delete a key.
    Change {
        /// The key.
        key: Key,
        /// The change.
        change: Change,
    },
    /// Read a key, as the operations before it have left it.
    Read {
        /// The key.
        key: Key,
    },
}

/// The effect of a transaction on a store.
#[derive(Debug)]
pub(crate) struct Decided {
    /// Its outcome.
    pub outcome: TransactionOutcome,
    /// The records for a client that sends it again, and the entries that make room for them. They come first, so that the last
    /// version of the group is one that watches show.
    pub bookkeeping: Vec<Entry>,
    /// The entries that it writes: consecutive versions, each key once.
    pub entries: Vec<Entry>,
    /// The record of a transaction that writes one key and does nothing else. It has the version of that entry, and goes with it.
    pub companion: Option<Companion>,
}

impl Transaction {
    /// The branch that is carried out if the comparisons hold, or else.
    pub fn branch(&self, succeeded: bool) -> &[TransactionOp] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// A request that writes one key, whatever it holds, and may be sent again.
    pub(crate) fn write_once(key: Key, change: Change, retry: RetryKey) -> Transaction {
        let then = vec![TransactionOp::Change { key, change }];
        Transaction { then, retry: Some(retry), ..Transaction::default() }
    }

    /// The arguments of [`Transaction::write_once`], if it does no more than that.
    pub(crate) fn as_write_once(&self) -> Option<(&Key, &Change, &RetryKey)> {
        let Transaction { comparisons, then, otherwise, retry, reads_versions } = self;
        match (&**then, retry) {
            ([TransactionOp::Change { key, change }], Some(retry))
                if comparisons.is_empty()
                    && otherwise.is_empty()
                    && !reads_versions
                    && !change.is_delete() =>
            {
                Some((key, change, retry))
            }
            _ => None,
        }
    }

    /// Returns true if it stores nothing in either branch. An idempotency record would be stored.
    pub(crate) fn only_reads(&self) -> bool {
        let mut operations = self.then.iter().chain(&self.otherwise);
        self.retry.is_none() && operations.all(|operation| operation.changed_key().is_none())
    }

    /// All keys that it compares, changes or reads.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        let compared = self.comparisons.iter().map(|comparison| &comparison.key);
        compared.chain(self.then.iter().chain(&self.otherwise).map(TransactionOp::key))
    }

    /// Its outcome with all values that it read. Those that were not remembered come from a store that may have
    /// changed since: `None` if one was overwritten.
    pub(crate) fn with_values(
        &self,
        outcome: &TransactionOutcome,
        held: impl Fn(&str) -> Option<Versioned>,
    ) -> Option<TransactionOutcome> {
        // A prefix delete that was resolved a second time may have fewer operations than its first outcome has results.
        let mut operations = self.branch(outcome.succeeded).iter();
        let with_value = |result: &TransactionResult| match operations.next() {
            Some(TransactionOp::Read { key })
                if result.version > 0 && result.value.is_none() && !self.reads_versions =>
            {
                let held = held(key).filter(|held| held.version == result.version)?;
                Some(TransactionResult { version: result.version, value: held.change.into_value() })
            }
            _ => Some(result.clone()),
        };
        let results = outcome.results.iter().map(with_value);
        Some(TransactionOutcome { results: results.collect::<Option<_>>()?, ..*outcome })
    }

    /// Decides what it does to a store in which keys hold what `held` says, and `last` is the last version given. `surplus_requests`
    /// returns the version up to which requests have to be forgotten, if that many are remembered.
    pub(crate) fn decide(
        &self,
        last: Version,
        skips: &Skips,
        mut held: impl FnMut(&str) -> Option<Versioned>,
        surplus_requests: impl FnOnce(usize) -> Option<Version>,
    ) -> Result<Decided, TransactionError> {
        let mut live = |key: &str| held(key).filter(|held| !held.change.is_delete());
        let retry = self.retry.as_ref();
        if let Some(retry) = retry
            && let Some(Versioned { version, change: Change::Put { value, .. } }) = live(&retry.key())
        {
            let outcome = retry.recall(version, &value)?;
            return Ok(Decided { outcome, bookkeeping: Vec::new(), entries: Vec::new(), companion: None });
        }
        let surplus = retry.and_then(|retry| surplus_requests(retry.remembered_max()));
        let mut bookkeeping = Vec::from_iter(surplus.map(|through| floor_at(last + 1, through)));
        // Not `all`, which stops at the first that does not hold: the caller learns from `held` what the decision rests on.
        let succeeded = self.comparisons.iter().fold(true, |holds, Comparison { key, expected }| {
            let held = live(key);
            // Values are compared only if it still matters: all other writes wait meanwhile.
            holds && expected.matches(held.as_ref(), skips)
        });
        let writes_one_key = match &*self.then {
            [TransactionOp::Change { key, change }] if succeeded => {
                !change.is_delete() || live(key).is_some()
            }
            _ => false,
        };
        let last = last + bookkeeping.len() as u64 + u64::from(retry.is_some() && !writes_one_key);
        let (mut version, mut entries) = (last, Vec::<Entry>::new());
        let (mut results, mut written) = (Vec::new(), BTreeMap::<&Key, usize>::new());
        let branch = self.branch(succeeded);
        // Keys in order, as one alone or those of a prefix delete, need no map of what was written.
        let may_repeat_keys = !branch.is_sorted_by(|one, next| one.key() < next.key());
        for operation in branch {
            let key = operation.key();
            // Asked only where it matters, for a write does not depend on the one that it replaces.
            let mut now = || match written.get(key).map(|at| &entries[*at]) {
                Some(Entry { change, .. }) if change.is_delete() => None,
                Some(Entry { version, change, .. }) => {
                    Some(Versioned { version: *version, change: change.clone() })
                }
                None => live(key),
            };
            results.push(match operation {
                TransactionOp::Read { .. } => match now() {
                    Some(Versioned { version, change }) => {
                        let value = if self.reads_versions { None } else { change.into_value() };
                        TransactionResult { version, value }
                    }
                    None => TransactionResult::default(),
                },
                TransactionOp::Change { change, .. } if change.is_delete() && now().is_none() => {
                    TransactionResult::default()
                }
                TransactionOp::Change { change, .. } => {
                    version += 1;
                    if may_repeat_keys {
                        written.entry(key).or_insert(entries.len());
                    }
                    entries.push(Entry { key: key.clone(), version, change: change.clone() });
                    TransactionResult { version, value: None }
                }
            });
        }
        let outcome = TransactionOutcome { succeeded, version, results, is_replayed: false };
        let read_bytes_max = if retry.is_some() { RETRIED_READ_BYTES_MAX } else { READ_BYTES_MAX };
        if outcome.read_bytes() > read_bytes_max {
            return Err(TransactionError::ReadTooLarge);
        }
        let companion = retry.filter(|_| writes_one_key).map(RetryKey::companion);
        if let Some(retry) = retry.filter(|_| !writes_one_key) {
            bookkeeping.push(Entry {
                key: retry.key().into(),
                version: last,
                change: retry.remember(&outcome),
            });
        }
        Ok(Decided { outcome, bookkeeping, entries, companion })
    }

    /// Why it cannot be carried out: too many operations, or a key that is written twice.
    pub(crate) fn check(&self, ops_max: usize) -> Result<(), String> {
        for (name, count) in
            [("if", self.comparisons.len()), ("then", self.then.len()), ("else", self.otherwise.len())]
        {
            if count > ops_max {
                return Err(format!(
                    "`{name}` has {count} elements, more than the {ops_max} that TXN_OPS_MAX allows"
                ));
            }
        }
        for (name, branch) in [("then", &self.then), ("else", &self.otherwise)] {
            let mut changed: Vec<&Key> = branch.iter().filter_map(TransactionOp::changed_key).collect();
            changed.sort_unstable();
            if let Some(twice) = changed.windows(2).find(|keys| keys[0] == keys[1]) {
                return Err(format!(
                    "`{name}` changes the key {:?} twice: a transaction gives each key one new value",
                    twice[0]
                ));
            }
        }
        Ok(())
    }

    /// Bytes of its JSON, at most.
    pub(crate) fn size_bytes(&self) -> usize {
        let part = |key: &str, value: Option<&Value>| {
            json_len(key) + value.map_or(0, |value| value.as_str().len()) + PART_OVERHEAD_BYTES
        };
        let compared = self.comparisons.iter().map(|comparison| match &comparison.expected {
            Expected::Value(value) => part(&comparison.key, Some(value)),
            Expected::Version(_) | Expected::Exists(_) => part(&comparison.key, None),
        });
        let operations = self.then.iter().chain(&self.otherwise).map(|operation| match operation {
            TransactionOp::Change { key, change } => part(key, change.value()),
            TransactionOp::Read { key } => part(key, None),
        });
        let retry = self.retry.as_ref().map_or(0, RetryKey::size_bytes);
        compared.chain(operations).sum::<usize>() + PART_OVERHEAD_BYTES + retry
    }
}

impl Expected {
    fn matches(&self, held: Option<&Versioned>, skips: &Skips) -> bool {
        match (self, held) {
            (Expected::Version(version), held) => *version == held.map_or(0, |held| held.version),
            (Expected::Exists(exists), held) => *exists == held.is_some(),
            (Expected::Value(expected), Some(held)) => held.change.value().is_some_and(|value| {
                json_equality::says_the_same(value.as_str(), held.version, expected.as_str(), skips)
            }),
            (Expected::Value(_), None) => false,
        }
    }
}

impl TransactionOp {
    /// The key.
    pub fn key(&self) -> &Key {
        match self {
            TransactionOp::Change { key, .. } | TransactionOp::Read { key } => key,
        }
    }

    /// The word for it in JSON.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            TransactionOp::Change { change, .. } if change.is_delete() => "delete",
            TransactionOp::Change { .. } => "write",
            TransactionOp::Read { .. } => "read",
        }
    }

    pub(crate) fn changed_key(&self) -> Option<&Key> {
        matches!(self, TransactionOp::Change { .. }).then(|| self.key())
    }
}

/// A comparison as JSON: a key, and exactly one of `version`, `exists`, `value` and `value_base64`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ComparisonRequest)]
struct WireComparison {
    #[schema(value_type = String, example = "k")]
    key: Key,
    /// The key is at this version; 0: it does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    version: Option<Version>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exists: Option<bool>,
    /// The key has a value that says the same. Numbers are compared by their text.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "super::present")]
    value: Option<Value>,
    /// The key has these bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl TryFrom<WireComparison> for Comparison {
    type Error = String;

    fn try_from(wire: WireComparison) -> Result<Comparison, String> {
        if wire.value_base64.is_some() {
            // Only a client's request has one (see `bytes`). In a log it would be of a newer format.
            return Err("unknown field `value_base64`".into());
        }
        let expected = match (wire.version, wire.exists, wire.value) {
            (Some(version), None, None) => Expected::Version(version),
            (None, Some(exists), None) => Expected::Exists(exists),
            (None, None, Some(value)) => Expected::Value(value),
            _ => {
                return Err(format!(
                    "the comparison of key {:?} needs exactly one of `version`, `exists`, `value` and `value_base64`",
                    wire.key
                ));
            }
        };
        Ok(Comparison { key: wire.key, expected })
    }
}

impl From<Comparison> for WireComparison {
    fn from(comparison: Comparison) -> WireComparison {
        let mut wire = WireComparison {
            key: comparison.key,
            version: None,
            exists: None,
            value: None,
            value_base64: None,
        };
        match comparison.expected {
            Expected::Version(version) => wire.version = Some(version),
            Expected::Exists(exists) => wire.exists = Some(exists),
            Expected::Value(value) => wire.value = Some(value),
        }
        wire
    }
}

/// An operation as JSON.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = OpRequest)]
struct WireTransactionOp {
    /// `write`, `delete` or `read`
    #[schema(value_type = String, example = "read")]
    op: OpName,
    #[schema(value_type = String, example = "k")]
    key: Key,
    /// The value of a `write`: any JSON.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "super::present")]
    value: Option<Value>,
    /// The bytes of a `write`, in place of `value`. Even an empty string wins over a `value` of null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The TTL of a `write`, such as `30s`. The key is deleted after that time, unless it is written again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(example = "30s")]
    ttl: Option<String>,
    /// The lease of a `write`. The key is deleted when it ends, unless the key is written again without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// Whether a `write` keeps the key's expiry or lease. `ttl` or `lease` then applies only if the key has
    /// neither.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keep_ttl: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OpName {
    Write,
    Delete,
    Read,
}

impl TryFrom<WireTransactionOp> for TransactionOp {
    type Error = String;

    fn try_from(wire: WireTransactionOp) -> Result<TransactionOp, String> {
        let WireTransactionOp { op, key, value, value_base64: None, ttl, lease: None, keep_ttl: None } = wire
        else {
            // Only a client's request has one (see `leased`). In a log it would be of a newer format.
            return Err("unknown field `lease`, `keep_ttl` or `value_base64`".into());
        };
        let ttl = ttl.map(|ttl| Ttl::parse(&ttl)).transpose()?;
        match (op, value) {
            (OpName::Write, Some(value)) => {
                Ok(TransactionOp::Change { key, change: Change::Put { value, ttl } })
            }
            (OpName::Write, None) => {
                Err(format!("the write of key {key:?} needs a `value`; null is one too"))
            }
            (_, Some(_)) => Err(format!(
                "the operation on key {key:?} takes no `value` or `value_base64`: only a write has one"
            )),
            (_, None) if ttl.is_some() => {
                Err(format!("the operation on key {key:?} takes no `ttl`: only a write has one"))
            }
            (OpName::Delete, None) => Ok(TransactionOp::Change { key, change: Change::DELETE }),
            (OpName::Read, None) => Ok(TransactionOp::Read { key }),
        }
    }
}

impl From<TransactionOp> for WireTransactionOp {
    fn from(operation: TransactionOp) -> WireTransactionOp {
        match operation {
            TransactionOp::Change { key, change } => {
                let op = if change.is_delete() { OpName::Delete } else { OpName::Write };
                let ttl = change.ttl().map(|ttl| ttl.to_string());
                WireTransactionOp {
                    op,
                    key,
                    value: change.into_value(),
                    value_base64: None,
                    ttl,
                    lease: None,
                    keep_ttl: None,
                }
            }
            TransactionOp::Read { key } => WireTransactionOp {
                op: OpName::Read,
                key,
                value: None,
                value_base64: None,
                ttl: None,
                lease: None,
                keep_ttl: None,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::outcome::REMEMBERED_BYTES_MAX;
    use super::*;
    use crate::store::Store;

    fn parse(text: &str) -> Result<Transaction, String> {
        serde_json::from_str(text).map_err(|error| error.to_string())
    }

    /// A store in which `a` is `{"n":1}` at version 3, and `gone` was deleted at version 4.
    fn held(key: &str) -> Option<Versioned> {
        match key {
            "a" => {
                let value = Value::from_json_text("{\"n\": 1}");
                Some(Versioned { version: 3, change: Change::put(value) })
            }
            "gone" => Some(Versioned { version: 4, change: Change::DELETE }),
            _ => None,
        }
    }

    #[test]
    fn every_comparison_has_to_hold() {
        for (comparisons, holds) in [
            ("", true),
            (r#"{"key":"a","version":3}"#, true),
            (r#"{"key":"a","version":2}"#, false),
            (r#"{"key":"a","exists":true},{"key":"gone","exists":false}"#, true),
            (r#"{"key":"gone","version":0},{"key":"never","version":0}"#, true),
            (r#"{"key":"gone","version":4}"#, false),
            (r#"{"key":"a","value":{ "n":1 }}"#, true),
            (r#"{"key":"a","value":{"n":1.0}}"#, false),
            (r#"{"key":"never","value":null}"#, false),
            (r#"{"key":"a","version":3},{"key":"never","exists":true}"#, false),
            (r#"{"key":"a","version":2},{"key":"a","exists":true}"#, false),
        ] {
            let text = format!(r#"{{"if":[{comparisons}],"then":[],"else":[{{"op":"read","key":"a"}}]}}"#);
            let outcome = parse(&text).unwrap().decide(4, &Skips::default(), held, |_| None).unwrap().outcome;
            assert_eq!((outcome.succeeded, outcome.results.len()), (holds, usize::from(!holds)), "{text}");
            assert_eq!(outcome.version, 4, "nothing was written");
        }
    }

    #[test]
    fn operations_see_what_those_before_them_did() {
        let text = r#"{"then":[{"op":"read","key":"a"},{"op":"delete","key":"a"},{"op":"read","key":"a"},
            {"op":"delete","key":"gone"},{"op":"write","key":"b","value":null,"ttl":"1m"},{"op":"read","key":"b"}]}"#;
        let Decided { outcome, entries, .. } =
            parse(text).unwrap().decide(4, &Skips::default(), held, |_| None).unwrap();
        let results: Vec<(Version, Option<&str>)> =
            outcome.results.iter().map(|r| (r.version, r.value.as_ref().map(Value::as_str))).collect();
        let read = [(3, Some("{\"n\": 1}")), (5, None), (0, None), (0, None), (6, None), (6, Some("null"))];
        assert_eq!((results, outcome.version), (read.to_vec(), 6));
        let written: Vec<_> = entries.iter().map(|e| (&*e.key, e.version, e.change.is_delete())).collect();
        assert_eq!(written, [("a", 5, true), ("b", 6, false)]);
    }

    #[test]
    fn a_remembered_outcome_has_all_values_or_gets_them_back() {
        let transaction = parse(
            r#"{"then":[{"op":"read","key":"a"},{"op":"read","key":"never"},{"op":"delete","key":"a"}]}"#,
        );
        let transaction = transaction.unwrap();
        for bytes in [1, REMEMBERED_BYTES_MAX, REMEMBERED_BYTES_MAX + 1, READ_BYTES_MAX] {
            let value = Value::from_json_text(&"1".repeat(bytes));
            let held = |key: &str| {
                (key == "a").then(|| Versioned { version: 3, change: Change::put(value.clone()) })
            };
            let outcome = transaction.decide(4, &Skips::default(), held, |_| None).unwrap().outcome;
            let remembered = Arc::new(outcome.clone()).remembered();
            assert!(remembered.read_bytes() <= REMEMBERED_BYTES_MAX);
            assert_eq!(transaction.with_values(&remembered, held).as_ref(), Some(&outcome));
            // The transaction itself has deleted the key.
            let is_small = bytes <= REMEMBERED_BYTES_MAX;
            assert_eq!(transaction.with_values(&remembered, |_| None), is_small.then_some(outcome));
        }
    }

    /// Applies what was decided to a store, which then holds this many remembered requests at most.
    fn apply(
        store: &Store,
        last: &mut Version,
        transaction: &Transaction,
    ) -> Result<TransactionOutcome, TransactionError> {
        let decided = transaction.decide(
            *last,
            &store.skips,
            |key| store.get(key),
            |max| store.surplus_requests(max),
        )?;
        for entry in decided.bookkeeping.iter().chain(&decided.entries) {
            *last += 1;
            assert_eq!(entry.version, *last, "versions are consecutive");
            assert!(store.apply(entry));
        }
        if let Some(companion) = decided.companion {
            assert!(store.remember(companion, *last));
        }
        assert!(decided.outcome.is_replayed || decided.outcome.version == *last);
        Ok(decided.outcome)
    }

    /// Shows R16.
    #[test]
    fn what_is_sent_again_is_done_once() {
        let (store, mut last) = (Store::new(), 0);
        let retried = |text: &str, name: &str| {
            let retry = Some(RetryKey::new(name, &[text.as_bytes()], Ttl::parse("10m").unwrap(), 2));
            Transaction { retry, ..parse(text).unwrap() }
        };
        let add = r#"{"if":[{"key":"a","version":0}],"then":[{"op":"write","key":"a","value":1}],"else":[{"op":"read","key":"a"}]}"#;
        let first = apply(&store, &mut last, &retried(add, "one")).unwrap();
        assert_eq!((first.succeeded, first.version, last), (true, 1, 1), "it takes no version of its own");
        let again = apply(&store, &mut last, &retried(add, "one")).unwrap();
        assert_eq!((again, last), (TransactionOutcome { is_replayed: true, ..first.clone() }, 1));
        // A refusal is remembered too, whatever has changed since.
        let refused = apply(&store, &mut last, &retried(add, "two")).unwrap();
        assert_eq!((refused.succeeded, last), (false, 2));
        apply(&store, &mut last, &parse(r#"{"then":[{"op":"delete","key":"a"}]}"#).unwrap()).unwrap();
        assert!(!apply(&store, &mut last, &retried(add, "two")).unwrap().succeeded);
        let other = retried(r#"{"then":[]}"#, "two");
        assert_eq!(apply(&store, &mut last, &other).err(), Some(TransactionError::RetryKeyReused));
        // The third makes room by forgetting the first.
        assert_eq!(last, 3);
        assert!(apply(&store, &mut last, &retried(add, "three")).unwrap().succeeded);
        assert_eq!(last, 5, "the floor and the write");
        assert!(!apply(&store, &mut last, &retried(add, "one")).unwrap().is_replayed);
        assert!(apply(&store, &mut last, &retried(add, "three")).unwrap().is_replayed);
    }

    #[test]
    fn what_is_read_has_a_limit() {
        let value = Value::from_json_text(&"1".repeat(READ_BYTES_MAX / 2 + 1));
        let held = |_: &str| Some(Versioned { version: 3, change: Change::put(value.clone()) });
        let read = r#"{"op":"read","key":"a"}"#;
        assert!(
            parse(&format!(r#"{{"then":[{read}]}}"#))
                .unwrap()
                .decide(4, &Skips::default(), held, |_| None)
                .is_ok()
        );
        let twice =
            parse(&format!(r#"{{"then":[{{"op":"write","key":"b","value":1}},{read},{read}]}}"#)).unwrap();
        assert_eq!(
            twice.decide(4, &Skips::default(), held, |_| None).err(),
            Some(TransactionError::ReadTooLarge)
        );
    }

    #[test]
    fn a_transaction_keeps_its_text() {
        for text in [
            r#"{"if":[{"key":"a","version":0},{"key":"b","exists":false},{"key":"c","value":null}],"then":[{"op":"write","key":"a","value":{"x": 1.0},"ttl":"1.5s"}],"else":[{"op":"delete","key":"b"},{"op":"read","key":"c"}]}"#,
            "{}",
        ] {
            let transaction = parse(text).unwrap();
            assert_eq!(serde_json::to_string(&transaction).unwrap(), text);
            assert!(transaction.size_bytes() >= text.len());
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for (text, why) in [
            (r#"{"if":[{"key":"a"}]}"#, "exactly one of"),
            (r#"{"if":[{"key":"a","version":1,"exists":true}]}"#, "exactly one of"),
            (r#"{"then":[{"op":"write","key":"a"}]}"#, "needs a `value`"),
            (r#"{"then":[{"op":"read","key":"a","value":1}]}"#, "takes no `value`"),
            (r#"{"then":[{"op":"delete","key":"a","ttl":"1s"}]}"#, "takes no `ttl`"),
            (r#"{"then":[{"op":"write","key":"a","value":1,"ttl":"1ms"}]}"#, "from 1s"),
            (r#"{"then":[{"op":"swap","key":"a"}]}"#, "unknown variant"),
            (r#"{"when":[]}"#, "unknown field"),
            (r#"{"then":[{"op":"write","key":"a","value":1,"lease":"x"}]}"#, "unknown field `lease`"),
            (r#"{"then":[{"op":"read","key":"a","if_version":1}]}"#, "unknown field"),
        ] {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(why), "{text}: {refused}");
        }
        let twice = r#"{"else":[{"op":"write","key":"a","value":1},{"op":"read","key":"a"},{"op":"delete","key":"a"}]}"#;
        assert!(parse(twice).unwrap().check(3).unwrap_err().contains("twice"));
        assert!(parse(twice).unwrap().check(2).unwrap_err().contains("TXN_OPS_MAX"));
    }
}
