//! Transactions whose writes name leases, or keep them. PURE.
//!
//! The log has no such write. Each becomes a tie and a write, and `otherwise` ends with a read of every lease: if one has ended, nothing
//! changes, and those reads say why.

use serde::Deserialize;

use super::bytes::{ClientComparison, value_or_bytes};
use super::kept::KeptKeys;
use super::resolution::Intent;
use super::{Comparison, Expected, OpName, Transaction, TransactionOp, WireTransactionOp};
use crate::store::{Action, LeaseId, RetryKey, TransactionOutcome, TransactionResult};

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
struct ClientOp(TransactionOp, OpLease<String>);

struct OpLease<Lease> {
    lease: Option<Lease>,
    keeps_ttl: bool,
}

impl OpLease<LeaseId> {
    /// Returns true if a tie, or its placeholder, comes before the operation.
    fn has_tie(&self) -> bool {
        self.lease.is_some() || self.keeps_ttl
    }
}

impl TryFrom<WireTransactionOp> for ClientOp {
    type Error = String;

    fn try_from(mut wire: WireTransactionOp) -> Result<ClientOp, String> {
        let (lease, key) = (wire.lease.take(), &wire.key);
        let keeps_ttl = wire.keep_ttl.take() == Some(true);
        if (lease.is_some() || keeps_ttl) && wire.op != OpName::Write {
            let field = if keeps_ttl { "keep_ttl" } else { "lease" };
            return Err(format!("the operation on key {key:?} takes no `{field}`: only a write has one"));
        }
        if lease.is_some() && wire.ttl.is_some() {
            return Err(format!(
                "the write of key {key:?} has a `ttl` and a `lease`, which exclude each other"
            ));
        }
        if let Some(text) = wire.value_base64.take() {
            wire.value = value_or_bytes(wire.value, Some(&text))?;
        }
        Ok(ClientOp(wire.try_into()?, OpLease { lease, keeps_ttl }))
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
    then: Vec<OpLease<Lease>>,
    otherwise: Vec<OpLease<Lease>>,
}

impl OpLeases<String> {
    /// Reads the names.
    pub(crate) fn parse<E>(self, parse: impl Fn(&str) -> Result<LeaseId, E>) -> Result<OpLeases, E> {
        let parse = |OpLease { lease, keeps_ttl }: OpLease<String>| {
            Ok(OpLease { lease: lease.as_deref().map(&parse).transpose()?, keeps_ttl })
        };
        let branch = |names: Vec<_>| names.into_iter().map(parse).collect::<Result<_, E>>();
        Ok(OpLeases { then: branch(self.then)?, otherwise: branch(self.otherwise)? })
    }
}

impl OpLeases {
    fn distinct(&self) -> Vec<LeaseId> {
        let mut distinct = Vec::new();
        for lease in self.then.iter().chain(&self.otherwise).flat_map(|op| &op.lease) {
            if !distinct.contains(lease) {
                distinct.push(*lease);
            }
        }
        distinct
    }

    pub(crate) fn kept(&self, transaction: &Transaction) -> KeptKeys {
        let kept = |branch: &[TransactionOp], leases: &[OpLease<LeaseId>]| {
            branch.iter().zip(leases).filter(|(_, op)| op.keeps_ttl).map(|(op, _)| op.key().clone()).collect()
        };
        KeptKeys {
            then: kept(&transaction.then, &self.then),
            otherwise: kept(&transaction.otherwise, &self.otherwise),
        }
    }

    /// The transaction that attaches the keys as well. `None` if no write may have a lease.
    pub(crate) fn attach(&self, transaction: &Transaction) -> Option<Action> {
        let leases =
            self.then.iter().chain(&self.otherwise).any(OpLease::has_tie).then(|| self.distinct())?;
        let with_ties = |branch: &[TransactionOp], leases: &[OpLease<LeaseId>]| {
            let mut operations = Vec::new();
            for (operation, OpLease { lease, keeps_ttl }) in branch.iter().zip(leases) {
                let tie = lease.map(|lease| lease.attach(operation.key()));
                operations.extend(tie.or_else(|| keeps_ttl.then(TransactionOp::no_tie)));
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
        let own = branch.iter().filter_map(|lease| all.nth(usize::from(lease.has_tie()))).collect();
        match self.distinct().into_iter().zip(all).find(|(_, read)| read.version == 0) {
            Some((ended, _)) => Err(ended),
            None => Ok(own),
        }
    }
}
