//! Requests that no transaction expresses, and that the leader *resolves* into one. PURE.
//!
//! A prefix delete becomes the deletes of the keys that exist. A transaction with leases and changes in `else` has three outcomes, and
//! is reduced to two. The leader resolves against exactly the state to which the result is applied, so logs, snapshots and followers
//! see ordinary transactions only.
//!
//! Until then the request travels as a [`Transaction`], whose first comparison is of the empty key, which no client can name, with
//! its [`Intent`] as the value.

use serde::{Deserialize, Serialize};

use super::{Comparison, Expected, Transaction, TransactionOp};
use crate::store::consul::SessionEnd;
use crate::store::{Change, Key, Store, Value, json_len};

/// Keys of one prefix delete, at most. Every node applies them without a pause, which must not cost a leader its heartbeats.
pub(in crate::store) const PREFIX_KEYS_MAX: usize = 32_768;

/// Bytes that a deleted key adds to a message beside its name, at most: its entry, and its result in an idempotency record.
const DELETE_OVERHEAD_BYTES: usize = 82;

/// What the leader has to decide.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Intent {
    /// Delete the keys that begin with this.
    DeletePrefix(String),
    /// Change nothing unless the leases exist that this many operations at the end of `otherwise` read.
    RequireLeases(usize),
    /// Fail unless each of these prefixes has that many keys.
    CountKeys(Vec<(String, usize)>),
    /// Take the next step of a session's end.
    EndSession(SessionEnd),
}

impl From<Intent> for Comparison {
    fn from(intent: Intent) -> Comparison {
        // Strings and numbers always serialize.
        let text = serde_json::to_string(&intent).unwrap_or_default();
        Comparison { key: "".into(), expected: Expected::Value(Value::from_json_text(&text)) }
    }
}

/// The size of the group that a prefix delete may become.
#[derive(Clone, Copy)]
pub(crate) struct GroupLimits {
    /// `MAX_BODY_BYTES`: a message between nodes has room for a batch and one request of that size.
    pub bytes: usize,
    /// The keys that `MAX_TAIL` allows, in quorum mode.
    pub keys: usize,
}

impl Transaction {
    /// Deletes the keys of clients that begin with `prefix`. Its outcome has one result for each.
    pub(crate) fn delete_prefix(prefix: String) -> Transaction {
        Transaction { comparisons: vec![Intent::DeletePrefix(prefix).into()], ..Transaction::default() }
    }

    /// The same, on the condition that each prefix has that many keys of clients.
    pub(in crate::store) fn counting(mut self, prefixes: Vec<(String, usize)>) -> Transaction {
        if !prefixes.is_empty() {
            self.comparisons.insert(0, Intent::CountKeys(prefixes).into());
        }
        self
    }

    /// The next step of a session's end.
    pub(crate) fn end_session(end: SessionEnd) -> Transaction {
        Transaction { comparisons: vec![Intent::EndSession(end).into()], ..Transaction::default() }
    }

    fn intent(&self) -> Option<Intent> {
        match self.comparisons.first()? {
            Comparison { key, expected: Expected::Value(intent) } if key.is_empty() => {
                serde_json::from_str(intent.as_str()).ok()
            }
            _ => None,
        }
    }

    /// Returns true if it must be resolved before it is decided or stored.
    pub(crate) fn is_unresolved(&self) -> bool {
        self.intent().is_some()
    }

    /// The transaction that does what this one asks for, if it is the next change of `store`. Fails if that is too large.
    pub(crate) fn resolve(&self, store: &Store, limits: GroupLimits) -> Result<Transaction, String> {
        let mut resolved = self.clone();
        let Some(intent) = self.intent() else { return Ok(resolved) };
        resolved.comparisons.remove(0);
        match intent {
            // A retry gets its remembered outcome, however many keys there are by now.
            Intent::DeletePrefix(_) if self.retry.as_ref().is_some_and(|retry| store.remembers(retry)) => {}
            Intent::DeletePrefix(prefix) => {
                let delete = |key| TransactionOp::Change { key, change: Change::DELETE };
                resolved.then = keys_to_delete(store, &prefix, limits)?.into_iter().map(delete).collect();
            }
            Intent::CountKeys(prefixes) => {
                if prefixes.iter().any(|(prefix, count)| store.listed_keys(prefix, count + 1).len() != *count)
                {
                    // No key is empty.
                    resolved
                        .comparisons
                        .push(Comparison { key: "".into(), expected: Expected::Exists(true) });
                }
            }
            Intent::EndSession(end) => resolved = end.step(store, limits.bytes, limits.keys),
            Intent::RequireLeases(count) => {
                let mut leases = self.otherwise.iter().rev().take(count).map(TransactionOp::key);
                let has_ended = |key: &&Key| store.get(key).is_none_or(|held| held.change.is_delete());
                if let Some(ended) = leases.find(has_ended) {
                    resolved
                        .comparisons
                        .push(Comparison { key: ended.clone(), expected: Expected::Exists(true) });
                    // Replaced, not removed, so that every result keeps its position.
                    let changes = resolved.otherwise.iter_mut().filter(|op| op.changed_key().is_some());
                    changes.for_each(|change| *change = TransactionOp::Read { key: ended.clone() });
                }
            }
        }
        Ok(resolved)
    }
}

fn keys_to_delete(store: &Store, prefix: &str, limits: GroupLimits) -> Result<Vec<Key>, String> {
    let count_max = (limits.bytes / DELETE_OVERHEAD_BYTES).min(limits.keys).min(PREFIX_KEYS_MAX);
    let keys = store.listed_keys(prefix, count_max + 1);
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
        _ => "that fit into MAX_BODY_BYTES",
    };
    Err(format!(
        "the prefix {prefix:?} has more than the {fitting} keys {limit}: nothing was deleted; delete longer prefixes, one at a time"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Entry, LeaseId, RetryKey, TransactionOutcome, TransactionResult, Ttl};

    const UNLIMITED: GroupLimits = GroupLimits { bytes: usize::MAX, keys: usize::MAX };

    fn store_of(keys: impl IntoIterator<Item = Key>) -> Store {
        let store = Store::new();
        for (version, key) in (1..).zip(keys) {
            store.apply(&Entry { key, version, change: Change::put(Value::from_json_text("null")) });
        }
        store
    }

    fn deleted(store: &Store, prefix: &str, limits: GroupLimits) -> Result<Vec<String>, String> {
        let resolved = Transaction::delete_prefix(prefix.into()).resolve(store, limits)?;
        assert!(resolved.comparisons.is_empty() && !resolved.is_unresolved());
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
        assert_eq!(deleted(&store, "", UNLIMITED).unwrap().len(), 5);
    }

    #[test]
    fn each_limit_is_exact_and_is_named() {
        let store = store_of((0..=PREFIX_KEYS_MAX).map(|nth| format!("{nth:05}").into()));
        let bytes = 10 * (5 + DELETE_OVERHEAD_BYTES);
        assert_eq!(deleted(&store, "0000", GroupLimits { bytes, keys: 10 }).unwrap().len(), 10);
        for (prefix, limits, expected) in [
            ("0000", GroupLimits { bytes: bytes - 1, keys: 10 }, "9 keys that fit into MAX_BODY_BYTES"),
            ("0000", GroupLimits { bytes, keys: 9 }, "9 keys that MAX_TAIL"),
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
        let request = Transaction { retry, ..Transaction::delete_prefix("a".into()) };
        let results = [1, 2].map(|version| TransactionResult { version, value: None }).to_vec();
        let first = TransactionOutcome { succeeded: true, version: 2, results, is_replayed: false };
        let again = request.resolve(&Store::new(), UNLIMITED).unwrap();
        assert_eq!(again.with_values(&first, |_| None), Some(first));
    }
}
