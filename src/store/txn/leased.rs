//! Transactions whose writes name leases. PURE.
//!
//! The log has no such write. Each becomes a tie and a write, and `otherwise` ends with a read of every lease: if one has ended, nothing
//! changes, and those reads say why.

use serde::Deserialize;

use super::bytes::{ClientComparison, value_or_bytes};
use super::resolution::Intent;
use super::{Comparison, Expected, OpName, Transaction, TransactionOp, WireTransactionOp};
use crate::store::{Action, Change, LeaseId, RetryKey, TransactionOutcome, TransactionResult, Value};

/// The body of `POST /txn`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClientTransaction {
    #[serde(default, rename = "if")]
    comparisons: Vec<ClientComparison>,
    #[serde(default)]
    then: Vec<ClientOp>,
    #[serde(default, rename = "else")]
    otherwise: Vec<ClientOp>,
    #[serde(default)]
    retry: Option<RetryKey>,
    #[serde(default)]
    reads_versions: bool,
}

#[derive(Deserialize)]
#[serde(try_from = "WireTransactionOp")]
struct ClientOp(TransactionOp, Option<String>);

impl TryFrom<WireTransactionOp> for ClientOp {
    type Error = String;

    fn try_from(mut wire: WireTransactionOp) -> Result<ClientOp, String> {
        let (lease, key) = (wire.lease.take(), &wire.key);
        if lease.is_some() && wire.op != OpName::Write {
            return Err(format!("the operation on key {key:?} takes no `lease`: only a write has one"));
        }
        if lease.is_some() && wire.ttl.is_some() {
            return Err(format!(
                "the write of key {key:?} has a `ttl` and a `lease`, which exclude each other"
            ));
        }
        if let Some(text) = wire.value_base64.take() {
            wire.value = value_or_bytes(wire.value, Some(&text))?;
        }
        Ok(ClientOp(wire.try_into()?, lease))
    }
}

impl ClientTransaction {
    /// The transaction without its leases, those as the client has written them, and the positions of its comparisons of bytes.
    pub(crate) fn split(self) -> (Transaction, OpLeases<String>, Vec<usize>) {
        let ClientTransaction { comparisons, then, otherwise, retry, reads_versions } = self;
        let split = |branch: Vec<ClientOp>| branch.into_iter().map(|ClientOp(op, lease)| (op, lease)).unzip();
        let ((then, of_then), (otherwise, of_otherwise)) = (split(then), split(otherwise));
        let of_bytes = (0..comparisons.len()).filter(|at| comparisons[*at].is_of_bytes).collect();
        let comparisons = comparisons.into_iter().map(|asked| asked.comparison).collect();
        let transaction = Transaction { comparisons, then, otherwise, retry, reads_versions };
        (transaction, OpLeases { then: of_then, otherwise: of_otherwise }, of_bytes)
    }
}

/// The lease of each operation of a transaction.
pub(crate) struct OpLeases<Lease = LeaseId> {
    then: Vec<Option<Lease>>,
    otherwise: Vec<Option<Lease>>,
}

impl OpLeases<String> {
    /// Reads the names.
    pub(crate) fn parse<E>(self, parse: impl Fn(&str) -> Result<LeaseId, E>) -> Result<OpLeases, E> {
        let branch = |names: Vec<Option<String>>| -> Result<Vec<Option<LeaseId>>, E> {
            names.iter().map(|name| name.as_deref().map(&parse).transpose()).collect()
        };
        Ok(OpLeases { then: branch(self.then)?, otherwise: branch(self.otherwise)? })
    }
}

impl OpLeases {
    fn distinct(&self) -> Vec<LeaseId> {
        let mut distinct = Vec::new();
        for lease in self.then.iter().chain(&self.otherwise).flatten() {
            if !distinct.contains(lease) {
                distinct.push(*lease);
            }
        }
        distinct
    }

    /// The transaction that attaches the keys as well. `None` if no write has a lease.
    pub(crate) fn attach(&self, transaction: &Transaction) -> Option<Action> {
        let leases = Some(self.distinct()).filter(|leases| !leases.is_empty())?;
        let with_ties = |branch: &[TransactionOp], leases: &[Option<LeaseId>]| {
            let mut operations = Vec::new();
            for (operation, lease) in branch.iter().zip(leases) {
                operations.extend(lease.map(|lease| TransactionOp::Change {
                    key: lease.tie(operation.key()),
                    change: Change::put(Value::from_json_text("null")),
                }));
                operations.push(operation.clone());
            }
            operations
        };
        let mut attached = Transaction {
            then: with_ties(&transaction.then, &self.then),
            otherwise: with_ties(&transaction.otherwise, &self.otherwise),
            ..transaction.clone()
        };
        attached.otherwise.extend(leases.iter().map(|lease| TransactionOp::Read { key: lease.key() }));
        if transaction.otherwise.iter().any(|operation| operation.changed_key().is_some()) {
            // A comparison of the lease would make those changes when it has ended.
            return Some(Intent::RequireLeases(leases.len(), attached).into());
        }
        let exists = |lease: &LeaseId| Comparison { key: lease.key(), expected: Expected::Exists(true) };
        attached.comparisons.extend(leases.iter().map(exists));
        Some(attached.into())
    }

    /// The results of the client's own operations, or a lease that has ended.
    pub(crate) fn results<'a>(
        &self,
        outcome: &'a TransactionOutcome,
    ) -> Result<Vec<&'a TransactionResult>, LeaseId> {
        let branch = if outcome.succeeded { &self.then } else { &self.otherwise };
        let mut all = outcome.results.iter();
        let own = branch.iter().filter_map(|lease| all.nth(usize::from(lease.is_some()))).collect();
        match self.distinct().into_iter().zip(all).find(|(_, read)| read.version == 0) {
            Some((ended, _)) => Err(ended),
            None => Ok(own),
        }
    }
}
