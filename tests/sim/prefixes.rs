//! Prefix deletes, each with a write that races with it.

use std::sync::Arc;
use std::time::Duration;

use quorate::store::{
    Change, Comparison, Expected, Key, Transaction, TransactionOp, TransactionOutcome, Ttl, Value,
};
use tokio::time::{Instant, sleep};

use crate::{expiry, json_text};

/// Writes two keys, then deletes their prefix while a third is written: afterwards no key is older than the delete. The keys expire, so
/// that none is left of a delete that fails. `number` is written nowhere else, and `transact` returns nothing unless the outcome is
/// final. Takes fewer versions than [`expiry::LEASE_VERSIONS`]. Returns what happened, to be counted.
pub async fn try_delete<F: Future<Output = Option<Arc<TransactionOutcome>>>>(
    rng: &mut fastrand::Rng,
    number: u64,
    transact: impl Fn(Transaction) -> F,
) -> &'static str {
    let (prefix, ttl) = (format!("{}{number}/", expiry::PREFIX), Duration::from_secs(2));
    let keys = ["a", "b", "c"].map(|name| Key::from(format!("{prefix}{name}")));
    let write = |keys: &[Key]| {
        let change =
            Change::Put { value: Value::from_json_text(&json_text::carrying(number)), ttl: Ttl::new(ttl) };
        let then = keys.iter().map(|key| TransactionOp::Change { key: key.clone(), change: change.clone() });
        Transaction { then: then.collect(), ..Transaction::default() }
    };
    let expires_at = Instant::now() + ttl;
    let are_written = transact(write(&keys[..2])).await.is_some();
    // The form of `store/txn/released.rs`, because intents are not public.
    let intent = Expected::Value(Value::from_json_text(&format!(r#"{{"delete_prefix":"{prefix}"}}"#)));
    let delete = Transaction {
        comparisons: vec![Comparison { key: "".into(), expected: intent }],
        ..Transaction::default()
    };
    let after_a_while = async |ms, transaction| {
        sleep(Duration::from_millis(ms)).await;
        transact(transaction).await
    };
    let (racing, deleting) =
        (after_a_while(rng.u64(..4), write(&keys[2..])), after_a_while(rng.u64(..4), delete));
    let (raced, Some(deleted)) = futures::join!(racing, deleting) else {
        return "prefixes that may be there";
    };
    assert!(deleted.succeeded, "{prefix} was not resolved");
    if let Some(raced) = raced.filter(|_| are_written && Instant::now() < expires_at) {
        let count = 2 + usize::from(raced.version <= deleted.version);
        assert_eq!(deleted.results.len(), count, "{prefix}: {deleted:?} and {raced:?}");
    }
    let reads = keys.map(|key| TransactionOp::Read { key }).into();
    let Some(left) = transact(Transaction { then: reads, ..Transaction::default() }).await else {
        return "deleted prefixes not seen";
    };
    let has_survived = left.results.iter().any(|key| (1..=deleted.version).contains(&key.version));
    assert!(!has_survived, "{prefix} was deleted at version {}, and has {left:?}", deleted.version);
    "deleted prefixes seen"
}
