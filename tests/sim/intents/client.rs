//! A client that submits any action, and retries it if it has an idempotency key.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate::replication::outcome::{Committed, Request, WriteFailure};
use quorate::store::consul::{Op, Report};
use quorate::store::{
    Action, Change, Intent, Key, RetryKey, Transaction, TransactionOp, TransactionOutcome, TransactionResult,
    Ttl, Value,
};
use tokio::time::sleep;

use crate::transactions::retry_key;

/// A simulated cluster of either mode.
pub trait Cluster: Sync {
    /// Submits a request at any node that takes writes. `None` if that dies, or its result may still be lost.
    fn submit(&self, request: Request) -> BoxFuture<'_, Option<Result<Committed, WriteFailure>>>;

    fn count(&self, what: &'static str);
}

#[derive(Debug)]
pub enum Reply {
    Done(Arc<TransactionOutcome>),
    /// Not stored, because the store is full.
    Full,
    /// Not stored, for another reason.
    Rejected,
    Unknown,
}

impl Reply {
    pub fn done(self) -> Option<Arc<TransactionOutcome>> {
        if let Reply::Done(outcome) = self { Some(outcome) } else { None }
    }

    /// The same for a request that takes no room.
    pub fn done_even_if_full(self) -> Option<Arc<TransactionOutcome>> {
        assert!(!matches!(self, Reply::Full), "a full store rejects a request that does not grow it");
        self.done()
    }
}

pub struct Client<'a> {
    cluster: &'a dyn Cluster,
    rng: Mutex<fastrand::Rng>,
}

impl<'a> Client<'a> {
    pub fn new(cluster: &'a dyn Cluster, rng: &mut fastrand::Rng) -> Client<'a> {
        Client { cluster, rng: Mutex::new(rng.fork()) }
    }

    pub fn draw<T>(&self, draw: impl FnOnce(&mut fastrand::Rng) -> T) -> T {
        draw(&mut self.rng.lock())
    }

    /// A number that nobody else draws.
    pub fn unique(&self) -> u64 {
        self.draw(|rng| rng.u64(1..))
    }

    pub fn count(&self, what: &'static str) {
        self.cluster.count(what);
    }

    pub fn maybe_retry_key(&self) -> Option<RetryKey> {
        self.draw(fastrand::Rng::bool).then(|| retry_key(&format!("{:x}", self.unique())))
    }

    /// Reads keys atomically and linearizably.
    pub async fn read(&self, keys: &[Key]) -> Option<Vec<TransactionResult>> {
        let then = keys.iter().map(|key| TransactionOp::Read { key: key.clone() }).collect();
        let read = self.send(Transaction { then, ..Transaction::default() }).await;
        Some(read.done_even_if_full()?.results.clone())
    }

    /// The leader's report on operations of Consul's API, which a retry between members may lose.
    pub async fn report(&self, ops: Vec<Op>) -> Option<Box<Report>> {
        self.cluster.submit(Request::new(Intent::Consul(ops))).await?.ok()?.report
    }

    /// Sends two requests at about the same time, so that either may be first, or both share a commit.
    pub async fn race(&self, one: impl Into<Action>, other: impl Into<Action>) -> (Reply, Reply) {
        let send = |action: Action| async move {
            sleep(Duration::from_millis(self.draw(|rng| rng.u64(..4)))).await;
            self.send(action).await
        };
        futures::join!(send(one.into()), send(other.into()))
    }

    pub async fn send(&self, action: impl Into<Action>) -> Reply {
        let action = action.into();
        let mut reply = self.attempt(&action).await;
        if action.retry().is_none() {
            return reply;
        }
        for _ in 0..3 {
            let Reply::Unknown = reply else { break };
            sleep(Duration::from_millis(self.draw(|rng| rng.u64(..300)))).await;
            // After a rejection the outcome stays unknown: an earlier attempt may still be in flight.
            if let done @ Reply::Done(_) = self.attempt(&action).await {
                self.count("idempotent retries");
                reply = done;
            }
        }
        if let Reply::Done(first) = &reply
            && self.draw(fastrand::Rng::bool)
        {
            self.replay(&action, first).await;
        }
        reply
    }

    /// Sends a request again, as if its response had been lost.
    async fn replay(&self, action: &Action, first: &TransactionOutcome) {
        let again = match self.attempt(action).await {
            Reply::Done(again) => again,
            // A rejection speaks of this attempt alone: its leader may have been replaced without knowing it.
            Reply::Unknown | Reply::Rejected => return,
            Reply::Full => panic!("{action:?} is stored, and its retry is told that the store is full"),
        };
        assert_eq!(
            *again,
            TransactionOutcome { is_replayed: true, ..first.clone() },
            "a retry of {action:?}"
        );
        let Action::Intent(intent) = action else { return };
        // No wildcard: a new intent needs a scenario.
        self.count(match **intent {
            Intent::DeletePrefix { .. } => "DeletePrefix replayed",
            Intent::RequireLeases(..) => "RequireLeases replayed",
            Intent::CompareBytes(..) => "CompareBytes replayed",
            Intent::KeepTtl(..) | Intent::Increment(_) => "KeepTtl replayed",
            Intent::Consul(_) | Intent::RenewSession(_) | Intent::EndSession(_) => {
                unreachable!("it has no key")
            }
        });
    }

    async fn attempt(&self, action: &Action) -> Reply {
        match self.cluster.submit(Request::new(action.clone())).await {
            Some(Ok(Committed { written, report })) => {
                let outcome = written.transaction.expect("a transaction has an outcome");
                if let Some(report) = report {
                    assert_eq!(report.errors.is_empty(), outcome.succeeded, "{report:?} of {outcome:?}");
                }
                Reply::Done(outcome)
            }
            Some(Err(WriteFailure::StoreFull(_))) => {
                if matches!(action, Action::Intent(_)) {
                    self.count("intents rejected by a full store");
                }
                Reply::Full
            }
            Some(Err(WriteFailure::Refused(_))) => Reply::Rejected,
            None | Some(Err(WriteFailure::Unknown { .. } | WriteFailure::Undecided { .. })) => Reply::Unknown,
            Some(Err(error)) => panic!("{action:?}: {error}"),
        }
    }
}

/// Makes the same change to each key.
pub fn change_all(keys: &[Key], change: Change) -> Transaction {
    let then = keys.iter().map(|key| TransactionOp::Change { key: key.clone(), change: change.clone() });
    Transaction { then: then.collect(), ..Transaction::default() }
}

pub fn expiring(ttl: Duration) -> Change {
    Change::Put { value: Value::from_json_text("0"), ttl: Ttl::new(ttl) }
}
