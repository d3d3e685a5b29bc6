//! Transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::raw::{Effect, Response, Retry, millis};
use crate::value::present;
use crate::{Client, Entry, Result, Value, Write};

/// The fields of a comparison or an operation. A value without a JSON form fails the transaction before it is sent.
#[derive(Clone, Debug)]
struct Fields(Result<BTreeMap<&'static str, Value>>);

impl Fields {
    fn of(key: &str) -> Fields {
        Fields(Ok(BTreeMap::new())).with("key", key)
    }

    fn with(self, name: &'static str, value: impl Serialize) -> Fields {
        Fields(self.0.and_then(|mut fields| {
            fields.insert(name, Value::new(&value)?);
            Ok(fields)
        }))
    }
}

/// A condition of a transaction.
#[derive(Clone, Debug)]
pub struct Compare(Fields);

impl Compare {
    /// Holds if the key is at this version; 0 means that it does not exist.
    pub fn version(key: impl AsRef<str>, version: u64) -> Compare {
        Compare(Fields::of(key.as_ref()).with("version", version))
    }

    /// Holds if the key has this value. Numbers are compared by their text, so 1 is not 1.0.
    pub fn value(key: impl AsRef<str>, value: impl Serialize) -> Compare {
        Compare(Fields::of(key.as_ref()).with("value", value))
    }

    /// Holds if the key exists, or with `false` if it does not.
    pub fn exists(key: impl AsRef<str>, exists: bool) -> Compare {
        Compare(Fields::of(key.as_ref()).with("exists", exists))
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
#[must_use]
pub struct Op {
    fields: Fields,
    is_read: bool,
}

impl Op {
    fn new(op: &str, key: &str) -> Op {
        Op { fields: Fields::of(key).with("op", op), is_read: op == "read" }
    }

    fn with(self, name: &'static str, value: impl Serialize) -> Op {
        Op { fields: self.fields.with(name, value), ..self }
    }

    /// A write.
    pub fn put(key: impl AsRef<str>, value: impl Serialize) -> Op {
        Op::new("write", key.as_ref()).with("value", value)
    }

    /// A delete. A missing key is no error.
    pub fn delete(key: impl AsRef<str>) -> Op {
        Op::new("delete", key.as_ref())
    }

    /// A read, which sees the earlier operations of its branch.
    pub fn get(key: impl AsRef<str>) -> Op {
        Op::new("read", key.as_ref())
    }

    /// For a write, as [`Write::ttl`].
    pub fn ttl(self, ttl: Duration) -> Op {
        self.with("ttl", millis(ttl))
    }

    /// For a write, as [`Write::lease`].
    pub fn lease(self, lease: impl AsRef<str>) -> Op {
        self.with("lease", lease.as_ref())
    }

    /// For a write, as [`Write::keep_ttl`].
    pub fn keep_ttl(self) -> Op {
        self.with("keep_ttl", true)
    }
}

/// Comparisons, and the operations for both outcomes.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Txn {
    when: Vec<Compare>,
    then: Vec<Op>,
    otherwise: Vec<Op>,
}

impl Txn {
    /// One without comparisons, so that `then` runs.
    pub fn new() -> Txn {
        Txn::default()
    }

    /// Adds comparisons, all of which must hold.
    pub fn when(mut self, comparisons: impl IntoIterator<Item = Compare>) -> Txn {
        self.when.extend(comparisons);
        self
    }

    /// Adds operations that run if they hold.
    pub fn then(mut self, operations: impl IntoIterator<Item = Op>) -> Txn {
        self.then.extend(operations);
        self
    }

    /// Adds operations that run if one does not.
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = Op>) -> Txn {
        self.otherwise.extend(operations);
        self
    }

    fn operations(&self) -> impl Iterator<Item = &Op> {
        self.then.iter().chain(&self.otherwise)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.operations().all(|op| op.is_read)
    }

    pub(crate) fn into_body(self) -> Result<Value> {
        let branch =
            |operations: Vec<Op>| operations.into_iter().map(|op| op.fields.0).collect::<Result<Vec<_>>>();
        let when = self.when.into_iter().map(|Compare(fields)| fields.0).collect::<Result<_>>()?;
        Value::new(&BTreeMap::from([
            ("if", when),
            ("then", branch(self.then)?),
            ("else", branch(self.otherwise)?),
        ]))
    }
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnResult {
    /// All comparisons held, so that `then` ran.
    pub succeeded: bool,
    /// That of its last change, or else the store's.
    pub version: u64,
    /// The key of each [`Op::get`] of the branch that ran.
    pub reads: BTreeMap<String, Option<Entry>>,
}

impl TxnResult {
    pub(crate) fn of(done: Result<Response>) -> Result<TxnResult> {
        #[derive(Deserialize)]
        struct Outcome {
            succeeded: bool,
            version: u64,
            results: Vec<OpResult>,
        }
        #[derive(Deserialize)]
        struct OpResult {
            op: String,
            key: String,
            version: Option<u64>,
            #[serde(default, deserialize_with = "present")]
            value: Option<Value>,
        }
        let Outcome { succeeded, version, results } = done?.parse(Effect::Change)?;
        let reads = results.into_iter().filter(|result| result.op == "read").map(
            |OpResult { key, version, value, .. }| {
                (
                    key.clone(),
                    value.zip(version).map(|(value, version)| Entry { key, value, version, ttl: None }),
                )
            },
        );
        Ok(TxnResult { succeeded, version, reads: reads.collect() })
    }
}

impl Client {
    /// Runs a transaction atomically.
    ///
    /// One that changes keys and reads more than 16 KiB cannot have an idempotency key. After a lost response or a silent node, it
    /// fails with [`Error::OutcomeUnknown`](crate::Error::OutcomeUnknown).
    ///
    /// ```no_run
    /// use quorate_client::{Compare, Op, Txn};
    ///
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let transfer = Txn::new()
    ///     .when([Compare::value("ann", 100), Compare::value("bob", 0)])
    ///     .then([Op::put("ann", 70), Op::put("bob", 30)])
    ///     .otherwise([Op::get("ann")]);
    /// let done = store.txn(transfer).await?;
    /// if !done.succeeded {
    ///     println!("ann has {:?}", done.reads["ann"]);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn txn(&self, txn: Txn) -> Write<'_, TxnResult> {
        let (is_read_only, has_reads) = (txn.is_read_only(), txn.operations().any(|op| op.is_read));
        let mut write = self.change("/txn", txn.into_body(), TxnResult::of);
        write.may_drop_key = has_reads && !is_read_only;
        if is_read_only {
            // An idempotency record would limit what it reads to 16 KiB.
            write.retry = Retry::ReadOnly;
        }
        write
    }
}
