//! Requests that no transaction expresses, and that the leader *resolves* into one. PURE.
//!
//! The leader resolves against exactly the state to which the result is applied. So no request conflicts with another, and logs, snapshots
//! and followers see ordinary transactions only.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::draft::{GroupLimits, PREFIX_KEYS_MAX};
use super::increment::Increment;
use super::kept::KeptKeys;
use super::{Comparison, Expected, PART_OVERHEAD_BYTES, Transaction, TransactionOp};
use crate::store::consul::{self, Op, Report, Session, SessionEnd, SessionId};
use crate::store::{Change, Draft, Key, PROBE_PREFIX, RetryKey, json_len};

/// Bytes that a deleted key adds to a message beside its name, at most: its entry, and its result in an idempotency record.
const DELETE_OVERHEAD_BYTES: usize = 82;
/// Those of the result alone. The record is a value, and so must fit into `MAX_BODY_BYTES`.
const DELETE_RESULT_BYTES: usize = 32;

/// What the leader has to decide. Its JSON is what a raft member forwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Intent {
    /// Deletes the keys of clients that begin with `prefix`. Its outcome has one result for each.
    DeletePrefix {
        /// Empty for all keys.
        prefix: String,
        /// Makes it idempotent.
        retry: Option<RetryKey>,
    },
    /// Changes nothing unless the leases exist that this many operations at the end of `otherwise` read. That is a third outcome, next to
    /// the two branches.
    RequireLeases(usize, Transaction),
    /// The comparisons at these positions of the resolved transaction are of bytes.
    CompareBytes(Vec<usize>, Arc<Intent>),
    /// The writes of these keys keep their expiry or lease. It is part of no other intent.
    KeepTtl(KeptKeys, Arc<Intent>),
    /// Adds to a counter. Clients send it inside `KeepTtl`.
    Increment(Increment),
    /// Operations of Consul's API. Its transaction succeeds if all of them do.
    Consul(Vec<Op>),
    /// See [`Session::renewed`].
    RenewSession(SessionId),
    /// The next step of a session's end.
    EndSession(SessionEnd),
}

impl Intent {
    /// Its client may send it again.
    pub(crate) fn retry(&self) -> Option<&RetryKey> {
        match self {
            Intent::DeletePrefix { retry, .. } | Intent::Increment(Increment { retry, .. }) => retry.as_ref(),
            Intent::CompareBytes(_, intent) | Intent::KeepTtl(_, intent) => intent.retry(),
            Intent::RequireLeases(_, transaction) => transaction.retry.as_ref(),
            Intent::Consul(_) | Intent::RenewSession(_) | Intent::EndSession(_) => None,
        }
    }

    pub(super) fn only_reads(&self) -> bool {
        match self {
            Intent::RequireLeases(_, transaction) => transaction.only_reads(),
            Intent::CompareBytes(_, intent) => intent.only_reads(),
            Intent::Consul(ops) => !ops.iter().any(|op| op.verb.writes()),
            _ => false,
        }
    }

    pub(crate) fn kept_keys(&self) -> Option<&KeptKeys> {
        if let Intent::KeepTtl(keys, _) = self { Some(keys) } else { None }
    }

    /// Bytes of its JSON, about.
    pub(crate) fn size_bytes(&self) -> usize {
        PART_OVERHEAD_BYTES
            + match self {
                Intent::DeletePrefix { prefix, retry } => {
                    json_len(prefix) + retry.as_ref().map_or(0, RetryKey::size_bytes)
                }
                Intent::Increment(Increment { key, retry, .. }) => {
                    2 * (json_len(key) + PART_OVERHEAD_BYTES) + retry.as_ref().map_or(0, RetryKey::size_bytes)
                }
                Intent::RequireLeases(_, transaction) => transaction.size_bytes(),
                Intent::CompareBytes(_, intent) => intent.size_bytes(),
                Intent::KeepTtl(keys, intent) => keys.size_bytes() + intent.size_bytes(),
                Intent::Consul(ops) => ops.iter().map(Op::size_bytes).sum(),
                Intent::RenewSession(_) | Intent::EndSession(_) => 0,
            }
    }

    /// The transaction that does what is asked for if it is the next change of `draft`, and the report on operations of Consul's API. Fails
    /// if a prefix is too large.
    pub(crate) fn resolve(
        &self,
        draft: &Draft<'_>,
        limits: GroupLimits<'_>,
    ) -> Result<(Transaction, Option<Box<Report>>), String> {
        let transaction = match self {
            Intent::DeletePrefix { prefix, retry } => {
                // A retry gets its remembered outcome, however many keys there are by now.
                let keys = if draft.remembers(retry.as_ref()) {
                    Vec::new()
                } else {
                    keys_to_delete(draft, prefix, limits)?
                };
                let then = keys.into_iter().map(|key| TransactionOp::Change { key, change: Change::DELETE });
                Transaction { then: then.collect(), retry: retry.clone(), ..Transaction::default() }
            }
            Intent::RequireLeases(count, transaction) => {
                let mut resolved = transaction.clone();
                let mut leases = transaction.otherwise.iter().rev().take(*count).map(TransactionOp::key);
                if let Some(ended) = leases.find(|key| draft.get(key).is_none()) {
                    resolved
                        .comparisons
                        .push(Comparison { key: ended.clone(), expected: Expected::Exists(true) });
                    // Replaced, not removed, so that every result keeps its position.
                    let changes = resolved.otherwise.iter_mut().filter(|op| op.changed_key().is_some());
                    changes.for_each(|change| *change = TransactionOp::Read { key: ended.clone() });
                }
                resolved
            }
            Intent::CompareBytes(positions, intent) => {
                intent.resolve(draft, limits)?.0.decide_bytes(positions, draft)
            }
            Intent::KeepTtl(keys, intent) => {
                keys.resolve(intent.resolve(draft, limits)?.0, draft, limits.time_left)
            }
            Intent::Increment(increment) => increment.resolve(draft)?,
            Intent::Consul(ops) => {
                let (transaction, report) = consul::plan(ops, draft, limits);
                return Ok((transaction, Some(report.into())));
            }
            Intent::RenewSession(id) => Session::renew(*id, draft),
            Intent::EndSession(end) => end.step(draft, limits),
        };
        Ok((transaction, None))
    }
}

impl Transaction {
    /// Changes nothing, and does not succeed: no key is empty.
    pub(in crate::store) fn failing() -> Transaction {
        let never = Comparison { key: "".into(), expected: Expected::Exists(true) };
        Transaction { comparisons: vec![never], ..Transaction::default() }
    }
}

fn keys_to_delete(draft: &Draft<'_>, prefix: &str, limits: GroupLimits<'_>) -> Result<Vec<Key>, String> {
    let count_max = (limits.body_bytes / DELETE_RESULT_BYTES).min(limits.keys).min(PREFIX_KEYS_MAX);
    // Clients may write probes, so they may delete them too, but only by asking for them.
    let keys: Vec<Key> = if prefix.starts_with(PROBE_PREFIX) {
        draft.live_keys(prefix, count_max + 1)
    } else {
        draft.listed_keys(prefix, count_max + 1)
    };
    let mut bytes = 0;
    let is_within = |key: &&Key| {
        bytes += json_len(key) + DELETE_OVERHEAD_BYTES;
        bytes <= limits.bytes
    };
    let fitting = keys.iter().take(count_max).take_while(is_within).count();
    if fitting == keys.len() {
        return Ok(keys);
    }
    let limit = match fitting {
        PREFIX_KEYS_MAX => "that one request may delete",
        _ if fitting == limits.keys => "that MAX_TAIL allows in one request",
        _ => "that fit into MAX_BODY_BYTES, BACKLOG_MAX_BYTES and MAX_PEER_BODY_BYTES",
    };
    Err(format!(
        "the prefix {prefix:?} has more than the {fitting} keys {limit}: nothing was deleted; delete longer prefixes, one at a time"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Entry, LeaseId, Store, TransactionOutcome, TransactionResult, Ttl, Value};

    const UNLIMITED: GroupLimits =
        GroupLimits { bytes: usize::MAX, keys: usize::MAX, body_bytes: usize::MAX, time_left: &|_| None };

    fn store_of(keys: impl IntoIterator<Item = Key>) -> Store {
        let store = Store::new();
        for (version, key) in (1..).zip(keys) {
            store.apply(&Entry { key, version, change: Change::put(Value::from_json_text("null")) });
        }
        store
    }

    fn deleted(store: &Store, prefix: &str, limits: GroupLimits) -> Result<Vec<String>, String> {
        let intent = Intent::DeletePrefix { prefix: prefix.into(), retry: None };
        let (resolved, _) = intent.resolve(&Draft::new(store, 0), limits)?;
        Ok(resolved.keys().map(ToString::to_string).collect())
    }

    /// Shows G21.
    #[test]
    fn a_prefix_has_the_live_keys_of_clients_only() {
        let tie = LeaseId::new(Ttl::parse("10s").unwrap(), 7).tie("a/1");
        let names = ["a", "a/1", "a/2", "a/\"3", "a0", "_quorate/probe/1", "_quorate/retry/legacy"];
        let store = store_of(names.map(Key::from).into_iter().chain([tie]));
        store.apply(&Entry { key: "a/2".into(), version: 99, change: Change::DELETE });
        assert_eq!(deleted(&store, "a/", UNLIMITED).unwrap(), ["a/\"3", "a/1"]);
        assert_eq!(deleted(&store, "a/\"", UNLIMITED).unwrap(), ["a/\"3"]);
        assert_eq!(deleted(&store, "_quorate/", UNLIMITED).unwrap(), ["_quorate/retry/legacy"]);
        assert_eq!(deleted(&store, "_quorate/probe/", UNLIMITED).unwrap(), ["_quorate/probe/1"]);
        assert_eq!(deleted(&store, "", UNLIMITED).unwrap().len(), 5);
    }

    #[test]
    fn each_limit_is_exact_and_is_named() {
        let store = store_of((0..=PREFIX_KEYS_MAX).map(|nth| format!("{nth:05}").into()));
        let bytes = 10 * (5 + DELETE_OVERHEAD_BYTES);
        assert_eq!(deleted(&store, "0000", GroupLimits { bytes, keys: 10, ..UNLIMITED }).unwrap().len(), 10);
        for (prefix, limits, expected) in [
            (
                "0000",
                GroupLimits { bytes: bytes - 1, keys: 10, ..UNLIMITED },
                "9 keys that fit into MAX_BODY_BYTES",
            ),
            (
                "0000",
                GroupLimits { body_bytes: 10 * DELETE_RESULT_BYTES - 1, ..UNLIMITED },
                "9 keys that fit into MAX_BODY_BYTES",
            ),
            ("0000", GroupLimits { bytes, keys: 9, ..UNLIMITED }, "9 keys that MAX_TAIL"),
            ("", UNLIMITED, "32768 keys that one request"),
        ] {
            let error = deleted(&store, prefix, limits).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// A raft member sends a request again after a lost response, and the leader resolves it again, when its keys are gone.
    /// Shows G21.
    #[test]
    fn a_repeat_keeps_the_number_of_keys() {
        let retry = Some(RetryKey::new("once", &[], Ttl::parse("10m").unwrap(), 9));
        let request = Intent::DeletePrefix { prefix: "a".into(), retry };
        let results = [1, 2].map(|version| TransactionResult { version, value: None }).to_vec();
        let first = TransactionOutcome { succeeded: true, version: 2, results, is_replayed: false };
        let (again, _) = request.resolve(&Draft::new(&Store::new(), 0), UNLIMITED).unwrap();
        assert_eq!(again.with_values(&first, |_| None), Some(first));
    }
}
