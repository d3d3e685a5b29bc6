//! An idempotent request is still in flight when its key is changed again, and the leader dies as soon as W followers hold that change.
//! The next leader must recognize the retry. Random faults rarely hit this moment, so each seed aims at it.

use std::time::Duration;

use crate::node::Node as _;
use futures::FutureExt;
use quorate::replication::outcome::{ReadError, ReadOptions, Write};
use quorate::store::{Change, Comparison, Expected, RetryKey, Transaction, TransactionOp, Ttl, Value};
use tokio::time::{sleep, timeout};

use super::{CONVERGENCE, LeaderHandle, Plan, Sim};
use crate::seeds::{self, Outcome};
use crate::size::size;
use crate::transactions::TransactionRequest;

const KEY: &str = "a";

/// The ways in which a client changes [`KEY`].
#[derive(Clone, Copy, Debug)]
enum Kind {
    Write,
    CompareAndSwap,
    Delete,
    CompareAndDelete,
    TwoKeys,
}

const KINDS: [Kind; 5] =
    [Kind::Write, Kind::CompareAndSwap, Kind::Delete, Kind::CompareAndDelete, Kind::TwoKeys];

/// Stores a change at the leader without waiting for followers. With a `name` it is idempotent. Returns it as a transaction.
async fn begin(
    leader: &LeaderHandle,
    kind: Kind,
    name: Option<&str>,
    ttl: Option<Ttl>,
) -> TransactionRequest {
    let held = leader.quorum.read(KEY, ReadOptions::default()).await.map_or(0, |found| found.version);
    let change = match kind {
        Kind::Delete | Kind::CompareAndDelete if held > 0 => Change::DELETE,
        _ => Change::Put { value: Value::from_json_text("1"), ttl },
    };
    let if_version = matches!(kind, Kind::CompareAndSwap | Kind::CompareAndDelete).then_some(held);
    let keys: &[&str] = if matches!(kind, Kind::TwoKeys) { &[KEY, "b"] } else { &[KEY] };
    let comparison = |version| Comparison { key: KEY.into(), expected: Expected::Version(version) };
    let transaction = Transaction {
        comparisons: if_version.map(comparison).into_iter().collect(),
        then: keys
            .iter()
            .map(|key| TransactionOp::Change { key: (*key).into(), change: change.clone() })
            .collect(),
        retry: name.map(|name| RetryKey::new(name, &[], Ttl::new(Ttl::MAX).expect("in range"), 20)),
        ..Transaction::default()
    };
    let request = TransactionRequest { transaction: transaction.into(), quorum: None };
    let before = leader.quorum.status().version;
    let is_in_flight = if name.is_none() && keys.len() == 1 {
        let write = Write { key: KEY.into(), change, quorum: None, if_version, is_traced: false };
        leader.quorum.write(write).now_or_never().is_none()
    } else {
        leader.carry_out(&request).now_or_never().is_none()
    };
    assert!(is_in_flight && leader.quorum.status().version > before, "{request:?} was not stored");
    request
}

async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let asking = async {
        loop {
            match ask().await {
                Some(found) => return found,
                None => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(CONVERGENCE, asking).await.expect(what)
}

async fn run(seed: u64, verbose: bool) -> Outcome {
    let mut rng = fastrand::Rng::with_seed(seed);
    let expires = seed.is_multiple_of(8);
    let followers = rng.usize(1..=3);
    let sim = Sim::new(Plan {
        followers,
        write_quorum: rng.usize(1..=followers),
        backlog_max_bytes: 1 << 20,
        max_tail: 1_000,
        // An expiry overtakes only an entry that is delayed for longer than its time to live.
        max_delay: if expires { 5 * Ttl::MIN } else { Duration::from_millis(400) },
        past_from: None,
        verbose,
        ..Plan::from_seed(seed)
    });
    sim.start_leader();
    let leader = until("the first leader serves", async || sim.whole_leader()).await;
    let settled = ReadOptions { min_acks: Some(sim.plan.write_quorum as u64), ..ReadOptions::default() };
    begin(&leader, Kind::Write, None, None).await;
    until("the key exists", async || leader.quorum.read(KEY, settled).await.ok()).await;

    let ttl = Ttl::new(Ttl::MIN).filter(|_| expires);
    let first = begin(&leader, KINDS[rng.usize(..KINDS.len())], Some("first"), ttl).await;
    let version = leader.quorum.status().version;
    for nth in 0..if expires { 0 } else { rng.usize(1..=3) } {
        let (kind, name) =
            (KINDS[rng.usize(..KINDS.len())], (rng.u8(..3) == 0).then(|| format!("later-{nth}")));
        sim.trace(format!("{kind:?} {name:?}"));
        begin(&leader, kind, name.as_deref(), None).await;
    }
    until("W followers hold the last change", async || match leader.quorum.read(KEY, settled).await {
        Ok(_) if !expires => Some(()),
        Err(ReadError::KeyNotFound) => Some(()),
        _ => None,
    })
    .await;

    sim.kill_leader(leader).await;
    sim.start_leader();
    let leader = until("the next leader serves", async || sim.whole_leader()).await;
    let told = leader.carry_out(&first).await;
    let outcome = told.result.and_then(Result::ok).and_then(|written| written.transaction);
    let outcome = outcome.map(|outcome| (outcome.is_replayed, outcome.version));
    assert_eq!(outcome, Some((true, version)), "seed {seed}: {first:?} was stored again");
    sim.network.count(if expires { "retries after an expiry" } else { "retries after a later write" });
    let counts = sim.network.counts();
    sim.stop().await;
    Outcome { counts, trace: Vec::new() }
}

/// Shows R16.
#[test]
fn a_replaced_idempotent_write_is_never_stored_again() {
    let must_happen = ["retries after an expiry", "retries after a later write"];
    seeds::run_all("quorum", size(150, 500), &must_happen, |seed, verbose| {
        seeds::run(seed, run(seed, verbose))
    });
}
