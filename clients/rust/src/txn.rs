//! Transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::raw::{Effect, Response, Retry, millis};
use crate::value::present;
use crate::{Client, Entry, Error, Result, Value, Write};

/// The fields of a comparison or an operation. Their order is part of the request that an idempotency key stands for.
#[derive(Clone, Debug, Default, Serialize)]
struct Fields {
    #[serde(skip_serializing_if = "Option::is_none")]
    exists: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_ttl: Option<bool>,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    op: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// A value without a JSON form fails the transaction before it is sent.
    #[serde(skip)]
    problem: Option<Box<Error>>,
}

impl Fields {
    fn of(key: &str) -> Fields {
        Fields { key: key.to_owned(), ..Fields::default() }
    }

    fn with_value(self, value: impl Serialize) -> Fields {
        match Value::new(&value) {
            Ok(value) => Fields { value: Some(value), ..self },
            Err(problem) => Fields { problem: Some(problem.into()), ..self },
        }
    }

    fn checked(&self) -> Result<&Fields> {
        self.problem.as_deref().map_or(Ok(self), |problem| Err(problem.clone()))
    }
}

/// A condition of a transaction.
#[derive(Clone, Debug)]
pub struct Compare(Fields);

impl Compare {
    /// Holds if the key is at this version; 0 means that it does not exist.
    pub fn version(key: impl AsRef<str>, version: u64) -> Compare {
        Compare(Fields { version: Some(version), ..Fields::of(key.as_ref()) })
    }

    /// Holds if the key has this value. Numbers are compared by their text, so 1 is not 1.0.
    pub fn value(key: impl AsRef<str>, value: impl Serialize) -> Compare {
        Compare(Fields::of(key.as_ref()).with_value(value))
    }

    /// Holds if the key exists, or with `false` if it does not.
    pub fn exists(key: impl AsRef<str>, exists: bool) -> Compare {
        Compare(Fields { exists: Some(exists), ..Fields::of(key.as_ref()) })
    }
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
#[must_use]
pub struct Op(Fields);

impl Op {
    fn new(op: &'static str, fields: Fields) -> Op {
        Op(Fields { op: Some(op), ..fields })
    }

    fn is_read(&self) -> bool {
        self.0.op == Some("read")
    }

    /// A write.
    pub fn put(key: impl AsRef<str>, value: impl Serialize) -> Op {
        Op::new("write", Fields::of(key.as_ref()).with_value(value))
    }

    /// A delete. A missing key is no error.
    pub fn delete(key: impl AsRef<str>) -> Op {
        Op::new("delete", Fields::of(key.as_ref()))
    }

    /// A read, which sees the earlier operations of its branch.
    pub fn get(key: impl AsRef<str>) -> Op {
        Op::new("read", Fields::of(key.as_ref()))
    }

    /// For a write, as [`Write::ttl`].
    pub fn ttl(self, ttl: Duration) -> Op {
        Op(Fields { ttl: Some(millis(ttl)), ..self.0 })
    }

    /// For a write, as [`Write::lease`].
    pub fn lease(self, lease: impl AsRef<str>) -> Op {
        Op(Fields { lease: Some(lease.as_ref().to_owned()), ..self.0 })
    }

    /// For a write, as [`Write::keep_ttl`].
    pub fn keep_ttl(self) -> Op {
        Op(Fields { keep_ttl: Some(true), ..self.0 })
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
        self.operations().all(Op::is_read)
    }

    pub(crate) fn into_body(self) -> Result<Value> {
        fn branch(operations: &[Op]) -> Result<Vec<&Fields>> {
            operations.iter().map(|Op(fields)| fields.checked()).collect()
        }

        let when = self.when.iter().map(|Compare(fields)| fields.checked()).collect::<Result<_>>()?;
        Value::new(&BTreeMap::from([
            ("if", when),
            ("then", branch(&self.then)?),
            ("else", branch(&self.otherwise)?),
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
    pub(crate) fn of(done: Result<Response>, effect: Effect) -> Result<TxnResult> {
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
        let Outcome { succeeded, version, results } = done?.parse(effect)?;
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
    /// Runs a transaction atomically. One with no write or delete in either branch is a linearizable read: it
    /// gets no idempotency key, and its failure is never an unknown outcome.
    ///
    /// One that changes keys and reads more than 16 KiB cannot have an idempotency key. After a lost response or a silent node, it
    /// fails with [`Error::OutcomeUnknown`].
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
        if txn.is_read_only() {
            let mut read = self.change("/txn", txn.into_body(), |done| TxnResult::of(done, Effect::Read));
            read.retry = Retry::ReadOnly;
            return read;
        }

        let has_reads = txn.operations().any(Op::is_read);
        let mut write = self.change("/txn", txn.into_body(), |done| TxnResult::of(done, Effect::Change));
        write.may_drop_key = has_reads;
        write
    }
}
