//! Lets a member read the writes that it has forwarded and acknowledged.
//!
//! The leader's response may overtake the commit index. The write does not wait for that; a later read of a
//! key that it names does. The end of a lease or session names none, and a member that lags may not know its
//! keys yet, so all reads wait for that.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::replication::outcome::Reads;
use crate::replication::raft::applier::Reader;
use crate::store::{
    Action, Change, Entry, Intent, Key, Transaction, TransactionOp, Version, is_shown, lease_of,
};

/// The time after a write for which reads wait for it. A member that is cut off or far behind then shows what it has.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The version of a write, and the end of the wait for it.
type Write = (Version, Instant);

pub(crate) struct OwnWrites {
    reader: Reader,
    /// Spares reads the lock while all are applied.
    may_be_behind: AtomicBool,
    newest: Mutex<NewestWrites>,
}

#[derive(Default)]
struct NewestWrites {
    by_key: BTreeMap<Key, Write>,
    by_prefix: BTreeMap<Key, Write>,
    of_all: Option<Write>,
    /// The size of both maps after they were last pruned. That happens whenever it has doubled.
    pruned_len: usize,
}

fn raise(writes: &mut BTreeMap<Key, Write>, name: &str, write: Write) {
    let newest = writes.entry(name.into()).or_insert(write);
    *newest = write.max(*newest);
}

impl NewestWrites {
    fn note_transaction(&mut self, transaction: &Transaction, write: Write) {
        for operation in transaction.then.iter().chain(&transaction.otherwise) {
            match operation {
                TransactionOp::Change { key, change } if change.is_delete() && lease_of(key).is_some() => {
                    raise(&mut self.by_prefix, "", write);
                }
                // A placeholder.
                _ if operation.key().is_empty() => {}
                _ => raise(&mut self.by_key, operation.key(), write),
            }
        }
    }

    fn note_intent(&mut self, intent: &Intent, write: Write) {
        match intent {
            Intent::RequireLeases(_, transaction) => {
                self.note_transaction(transaction, write);
            }
            Intent::CompareBytes(_, intent) | Intent::KeepTtl(_, intent) => self.note_intent(intent, write),
            Intent::Consul(ops) => {
                for op in ops {
                    let writes = if op.verb.is_of_tree() { &mut self.by_prefix } else { &mut self.by_key };
                    raise(writes, &op.key, write);
                }
            }
            Intent::Increment(increment) => raise(&mut self.by_key, &increment.key, write),
            Intent::RenewSession(id) => raise(&mut self.by_key, &id.key(), write),
            Intent::DeletePrefix { prefix, .. } => raise(&mut self.by_prefix, prefix, write),
            Intent::EndSession(_) => raise(&mut self.by_prefix, "", write),
        }
    }

    fn len(&self) -> usize {
        self.by_key.len() + self.by_prefix.len()
    }

    /// The newest write that may have changed what is read.
    fn of(&self, reads: Reads<'_>) -> Option<Write> {
        let (Reads::Key(name) | Reads::Prefix(name)) = reads else { return self.of_all };
        let above = self.by_prefix.iter().filter(|(prefix, _)| name.starts_with(&***prefix));
        let below = |writes: &BTreeMap<Key, Write>| {
            let is_listed =
                |key: &Key| is_shown(&Entry { key: key.clone(), version: 0, change: Change::DELETE }, name);
            let within = writes.range(Key::from(name)..).take_while(|(key, _)| key.starts_with(name));
            within.filter(|(key, _)| is_listed(key)).map(|(_, write)| *write).max()
        };
        above.map(|(_, write)| *write).max().max(match reads {
            Reads::Key(key) => self.by_key.get(key).copied(),
            _ => below(&self.by_key).max(below(&self.by_prefix)),
        })
    }
}

impl OwnWrites {
    pub(crate) fn new(reader: Reader) -> OwnWrites {
        OwnWrites { reader, may_be_behind: AtomicBool::new(false), newest: Mutex::default() }
    }

    /// To be called before the client gets its response.
    pub(crate) fn note(&self, action: &Action, version: Version) {
        let (now, applied) = (Instant::now(), self.reader.applied().version);
        let (write, newest) = ((version, now + WAIT_MAX), &mut *self.newest.lock());
        if newest.len() > 2 * newest.pruned_len {
            for writes in [&mut newest.by_key, &mut newest.by_prefix] {
                writes.retain(|_, (version, until)| *version > applied && *until > now);
            }
            newest.pruned_len = newest.len();
        }
        newest.of_all = newest.of_all.max(Some(write));
        match action {
            Action::Write(operation) => raise(&mut newest.by_key, &operation.key, write),
            Action::Transaction(transaction) => newest.note_transaction(transaction, write),
            Action::Intent(intent) => newest.note_intent(intent, write),
        }
        self.may_be_behind.store(true, Ordering::Release);
    }

    /// The wait that a read has to begin with.
    pub(crate) fn wait(&self, reads: Reads<'_>) -> Option<BoxFuture<'_, ()>> {
        if !self.may_be_behind.load(Ordering::Acquire) {
            return None;
        }
        let (applied, newest) = (self.reader.applied().version, self.newest.lock());
        let is_missing = |(version, _): &Write| *version > applied;
        self.may_be_behind.store(newest.of_all.as_ref().is_some_and(is_missing), Ordering::Release);
        let (version, until) = newest.of(reads).filter(is_missing)?;
        Some(
            timeout_at(until, self.reader.wait_until(move |applied| applied.version >= version))
                .map(drop)
                .boxed(),
        )
    }
}
