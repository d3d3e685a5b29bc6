//! Keys with a time to live, and leases with their keys: none is gone before its time is over, whoever leads meanwhile, and in the end
//! none is left.

use std::sync::Arc;
use std::time::Duration;

use quorate::replication::outcome::Write;
use quorate::store::{Change, Key, LeaseId, Transaction, TransactionOp, TransactionOutcome, Ttl, Value};
use tokio::time::{Instant, sleep};

use crate::json_text;

/// What the names of these keys begin with.
pub const PREFIX: &str = "expires";

/// The keys of [`burst`].
pub const BURST_KEYS: usize = 25_600;

/// Writes many keys that are all due at the same moment.
pub fn burst(ttl: Duration) -> Transaction {
    let change = Change::Put { value: Value::from_json_text("1"), ttl: Ttl::new(ttl) };
    let write = |nth| TransactionOp::Change { key: format!("burst{nth}").into(), change: change.clone() };
    Transaction { then: (0..BURST_KEYS).map(write).collect(), ..Transaction::default() }
}

/// Writes a key of its own, and looks for it some time later. `number` is written nowhere else. `write` says whether the write was
/// acknowledged, `read` whether the key is there, if it can say so with certainty. Returns what happened, to be counted.
pub async fn try_one(
    rng: &mut fastrand::Rng,
    number: u64,
    write: impl AsyncFnOnce(Write) -> bool,
    read: impl AsyncFnOnce(&str) -> Option<bool>,
) -> &'static str {
    let key = format!("{PREFIX}{number}");
    let time = Duration::from_millis(rng.u64(1_000..2_000));
    let value = Value::from_json_text(&json_text::carrying(number));
    let change = Change::Put { value, ttl: Ttl::new(time) };
    let expires_at = Instant::now() + time;
    let request =
        Write { key: key.as_str().into(), change, quorum: None, if_version: None, is_traced: false };
    if !write(request).await {
        return "expiring keys that may not be there";
    }
    sleep(Duration::from_millis(rng.u64(0..2_500))).await;
    match read(&key).await {
        Some(true) => "expiring keys seen",
        Some(false) => {
            let early = expires_at.saturating_duration_since(Instant::now());
            assert_eq!(early, Duration::ZERO, "{key} is gone too early, with a time to live of {time:?}");
            "expired keys seen"
        }
        None => "expiring keys not seen",
    }
}

/// Versions that a lease takes at most, from its beginning to its end: those of [`try_lease`].
pub const LEASE_VERSIONS: u64 = 14;

/// Begins a lease, writes two keys with it, keeps it alive for a while, and looks for the keys some time later: they end together.
/// `number` is written nowhere else, and `transact` returns nothing if the outcome is unknown. Returns what happened, to be counted.
pub async fn try_lease<F: Future<Output = Option<Arc<TransactionOutcome>>>>(
    rng: &mut fastrand::Rng,
    number: u64,
    transact: impl Fn(Transaction) -> F,
) -> &'static str {
    let time = Duration::from_millis(rng.u64(1_000..2_000));
    let lease = LeaseId::new(Ttl::new(time).expect("it is long enough"), number);
    let keys = ["a", "b"].map(|name| -> Key { format!("{PREFIX}{number}{name}").into() });
    let mut ends_at = Instant::now() + time;
    let check = |ends_at: Instant| {
        let early = ends_at.saturating_duration_since(Instant::now());
        assert_eq!(early, Duration::ZERO, "{lease} has ended too early");
    };
    if !transact(lease.renewal(false)).await.is_some_and(|outcome| outcome.succeeded) {
        return "leases that may not have begun";
    }
    for key in &keys {
        let mut write = Transaction::default();
        let value = Value::from_json_text(&json_text::carrying(number));
        write.change_with(lease, key.clone(), Change::put(value));
        match transact(write).await {
            Some(outcome) if outcome.succeeded => {}
            Some(_) => {
                check(ends_at);
                return "leases that ended before they had keys";
            }
            None => return "leases that may lack a key",
        }
    }
    for _ in 0..rng.u8(..4) {
        sleep(time.mul_f64(rng.f64())).await;
        let asked_at = Instant::now();
        match transact(lease.renewal(true)).await {
            Some(outcome) if outcome.succeeded => ends_at = asked_at + time,
            Some(_) => {
                check(ends_at);
                return "leases that ended before they were renewed";
            }
            // It may have been renewed.
            None => {}
        }
    }
    sleep(Duration::from_millis(rng.u64(0..2_500))).await;
    let reads = keys.map(|key| TransactionOp::Read { key }).into();
    let Some(outcome) = transact(Transaction { then: reads, ..Transaction::default() }).await else {
        return "leases not seen";
    };
    match outcome.results.iter().filter(|result| result.version > 0).count() {
        2 => "leases seen",
        0 => {
            check(ends_at);
            "ended leases seen"
        }
        _ => panic!("{lease} has ended for one of its keys only: {outcome:?}"),
    }
}
