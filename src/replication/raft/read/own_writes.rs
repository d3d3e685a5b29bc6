//! Lets a member read the writes that it has forwarded and acknowledged.
//!
//! The leader's response may overtake the commit index. The write does not wait for that; a later read of its key does. Keys share
//! slots by their hashes, so the memory is constant, and most reads of other keys are not delayed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use twox_hash::XxHash3_64;

use crate::replication::raft::machine::Reader;
use crate::store::{Action, TransactionOp, Version, is_reserved};

/// The time after a write for which reads wait for it. A member that is cut off or far behind then shows what it has.
const WAIT_MAX: Duration = Duration::from_secs(1);
const SLOTS: usize = 1_024;

/// The version of a write, and the end of the wait for it.
type Newest = Option<(Version, Instant)>;

pub(crate) struct OwnWrites {
    reader: Reader,
    /// Spares reads the lock while all are applied.
    may_be_behind: AtomicBool,
    newest: Mutex<NewestWrites>,
}

struct NewestWrites {
    by_key: Vec<Newest>,
    /// Of those that may change keys which they do not name.
    of_any_key: Newest,
    of_all: Newest,
}

fn slot(key: &str) -> usize {
    XxHash3_64::oneshot(key.as_bytes()) as usize % SLOTS
}

impl OwnWrites {
    pub(crate) fn new(reader: Reader) -> OwnWrites {
        let newest = NewestWrites { by_key: vec![None; SLOTS], of_any_key: None, of_all: None };
        OwnWrites { reader, may_be_behind: AtomicBool::new(false), newest: Mutex::new(newest) }
    }

    /// To be called before the client gets its response.
    pub(crate) fn note(&self, action: &Action, version: Version) {
        let write = Some((version, Instant::now() + WAIT_MAX));
        let raise = |newest: &mut Newest| *newest = write.max(*newest);
        let newest = &mut *self.newest.lock();
        raise(&mut newest.of_all);
        match action {
            Action::Write(operation) => raise(&mut newest.by_key[slot(&operation.key)]),
            Action::Transaction(transaction) => {
                for operation in transaction.then.iter().chain(&transaction.otherwise) {
                    raise(match operation {
                        // The end of a lease.
                        TransactionOp::Change { key, change } if change.is_delete() && is_reserved(key) => {
                            &mut newest.of_any_key
                        }
                        _ => &mut newest.by_key[slot(operation.key())],
                    });
                }
            }
            Action::Intent(_) => raise(&mut newest.of_any_key),
        }
        self.may_be_behind.store(true, Ordering::Release);
    }

    /// The wait that a read of this key, or without one of all keys, has to begin with.
    pub(crate) fn wait(&self, key: Option<&str>) -> Option<BoxFuture<'_, ()>> {
        if !self.may_be_behind.load(Ordering::Acquire) {
            return None;
        }
        let (applied, newest) = (self.reader.applied().version, self.newest.lock());
        let is_missing = |(version, _): &(Version, Instant)| *version > applied;
        self.may_be_behind.store(newest.of_all.as_ref().is_some_and(is_missing), Ordering::Release);
        let write = key.map_or(newest.of_all, |key| newest.by_key[slot(key)].max(newest.of_any_key));
        let (version, until) = write.filter(is_missing)?;
        Some(
            timeout_at(until, self.reader.wait_until(move |applied| applied.version >= version))
                .map(drop)
                .boxed(),
        )
    }
}
