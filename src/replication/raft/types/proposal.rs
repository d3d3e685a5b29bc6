//! The requests of clients to the log, and their JSON. Pure.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub(crate) use crate::store::Operation;
use crate::store::{Action, Change, DeleteReason, Intent, Key, RetryKey, Transaction, Ttl, Value, Version};

/// Bytes of a proposal's JSON beside its keys and values, at most, with its identity and its part of a forwarding
/// message.
const PROPOSAL_OVERHEAD_BYTES: usize = 256;

/// A client's request to the log: a write of one key, or a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// A write or a delete.
    Write(Operation),
    /// Several keys in one step.
    Transaction(Arc<Transaction>),
}

/// A proposal as JSON: `{"op":"write","key","value"}`, `{"op":"delete","key"}`, each with `if_version` if there is one, or
/// `{"op":"txn","txn":{…}}` with what `POST /txn` takes. A write with an `Idempotency-Key` is a transaction, too, but has a short form, because
/// every member reads it: `{"op":"write_once","key","value","retry"}`.
/// In a command `from` says whose write it is: `[origin, start, sequence, settled]`. It holds for the proposals after it
/// as well, each with the next sequence, until the next `from`; four zeros are no identity.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WireProposal {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::replication::raft) from: Option<[u64; 4]>,
    op: Op,
    /// Not of a transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<Key>,
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::store::present")]
    value: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    if_version: Option<Version>,
    /// Of a write: the key is deleted after that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<Ttl>,
    /// Of a delete: whether the key had expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    expired: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    txn: Option<Arc<Transaction>>,
    /// Of a write with an `Idempotency-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retry: Option<RetryKey>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Op {
    Write,
    WriteOnce,
    Delete,
    Txn,
}

impl From<Operation> for Proposal {
    fn from(operation: Operation) -> Proposal {
        Proposal::Write(operation)
    }
}

impl Proposal {
    /// Fails for an intent, which the log cannot hold.
    pub(crate) fn of(action: &Action) -> Result<Proposal, &Arc<Intent>> {
        match action {
            Action::Write(operation) => Ok(Proposal::Write(operation.clone())),
            Action::Transaction(transaction) => Ok(Proposal::Transaction(transaction.clone())),
            Action::Intent(intent) => Err(intent),
        }
    }

    pub(crate) fn into_action(self) -> Action {
        match self {
            Proposal::Write(operation) => Action::Write(operation),
            Proposal::Transaction(transaction) => Action::Transaction(transaction),
        }
    }
}

/// Bytes of an action in the log or on its way to the leader, at most: a batch must fit into a message.
pub(crate) fn size_bytes(action: &Action) -> usize {
    PROPOSAL_OVERHEAD_BYTES + action.size_bytes()
}

impl WireProposal {
    const BLANK: WireProposal = WireProposal {
        from: None,
        op: Op::Txn,
        key: None,
        value: None,
        if_version: None,
        ttl_ms: None,
        expired: false,
        txn: None,
        retry: None,
    };

    pub(in crate::replication::raft) fn new(proposal: &Proposal, from: Option<[u64; 4]>) -> WireProposal {
        let wire = WireProposal { from, ..WireProposal::BLANK };
        match proposal {
            Proposal::Write(Operation { key, change, if_version }) => WireProposal {
                op: if change.is_delete() { Op::Delete } else { Op::Write },
                key: Some(key.clone()),
                value: change.value().cloned(),
                if_version: *if_version,
                ttl_ms: change.ttl(),
                expired: *change == Change::Delete { reason: DeleteReason::Expired },
                ..wire
            },
            Proposal::Transaction(transaction) => match transaction.as_write_once() {
                Some((key, change, retry)) => WireProposal {
                    op: Op::WriteOnce,
                    key: Some(key.clone()),
                    value: change.value().cloned(),
                    ttl_ms: change.ttl(),
                    retry: Some(retry.clone()),
                    ..wire
                },
                None => WireProposal { txn: Some(transaction.clone()), ..wire },
            },
        }
    }

    /// A field that means nothing to this operation. It may to a newer version.
    fn stray_field(&self) -> Option<&'static str> {
        let is_put = matches!(self.op, Op::Write | Op::WriteOnce);
        let fields = [
            ("key", self.key.is_some(), self.op != Op::Txn),
            ("value", self.value.is_some(), is_put),
            ("if_version", self.if_version.is_some(), matches!(self.op, Op::Write | Op::Delete)),
            ("ttl_ms", self.ttl_ms.is_some(), is_put),
            ("expired", self.expired, self.op == Op::Delete),
            ("txn", self.txn.is_some(), self.op == Op::Txn),
            ("retry", self.retry.is_some(), self.op == Op::WriteOnce),
        ];
        fields.into_iter().find_map(|(name, is_set, is_known)| (is_set && !is_known).then_some(name))
    }

    pub(in crate::replication::raft) fn into_proposal(self) -> Result<Proposal, String> {
        if let Some(name) = self.stray_field() {
            return Err(format!("unknown field `{name}` for this operation"));
        }
        let WireProposal { op, key, value, if_version, ttl_ms, expired, txn, retry, .. } = self;
        let change = match op {
            Op::Txn => return Ok(Proposal::Transaction(txn.ok_or("missing field `txn`")?)),
            Op::Write | Op::WriteOnce => {
                Change::Put { value: value.ok_or("missing field `value`")?, ttl: ttl_ms }
            }
            Op::Delete if expired => Change::Delete { reason: DeleteReason::Expired },
            Op::Delete => Change::DELETE,
        };
        let key = key.ok_or("missing field `key`")?;
        if op == Op::WriteOnce {
            let retry = retry.ok_or("missing field `retry`")?;
            return Ok(Proposal::Transaction(Transaction::write_once(key, change, retry).into()));
        }
        Ok(Proposal::Write(Operation { key, change, if_version }))
    }
}

impl Serialize for Proposal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        WireProposal::new(self, None).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Proposal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Proposal, D::Error> {
        WireProposal::deserialize(deserializer)?.into_proposal().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_that_say_two_things_are_refused() {
        for json in [
            r#"{"op":"write","key":"k"}"#,
            r#"{"op":"delete","key":"k","value":null}"#,
            r#"{"op":"x","key":"k"}"#,
            r#"{"op":"delete"}"#,
            r#"{"op":"txn"}"#,
            r#"{"op":"delete","key":"k","txn":{}}"#,
            r#"{"op":"write_once","key":"k","value":1}"#,
            r#"{"op":"write","key":"k","value":1,"retry":["r",1,1000,1]}"#,
            r#"{"op":"delete","key":"k","retry":["r",1,1000,1]}"#,
            r#"{"op":"write_once","key":"k","value":1,"if_version":1,"retry":["r",1,1000,1]}"#,
        ] {
            assert!(serde_json::from_str::<Proposal>(json).is_err(), "{json}");
        }
    }
}
