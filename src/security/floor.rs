//! Where a token's view of the past begins: at the moment when this node first loaded its name with
//! these prefixes.
//!
//! A node that lags, or is cut off, gets changes from before that moment later. So the position is taken once it has
//! caught up.
//!
//! Nothing is stored. The names of a start have no record here, because they begin at what the node recovers.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::tokens::{Record, Tokens};

/// How long a file waits for its node to catch up, so that a new token's own writes are above its floor. The file may also revoke a token.
const CATCH_UP_WAIT: Duration = Duration::from_millis(250);

/// Set once the node has caught up after loading a name.
pub(crate) type Loaded = Arc<SetOnce<Reached>>;

/// How far a node has got.
#[derive(Debug)]
pub(crate) struct Reached {
    /// The history that the numbers belong to.
    pub history_id: Option<String>,
    pub version: u64,
    /// The last entry of the log that was applied.
    pub index: u64,
}

/// A token's name and prefixes. A rotation keeps both, whereas other prefixes have a past that the name has not seen.
type Scope = (String, Option<BTreeSet<String>>);

fn scope(record: &Record) -> Scope {
    (record.name.clone(), record.prefixes.clone().map(BTreeSet::from_iter))
}

/// The names that were added, or got other prefixes, while the node runs. A revoked one stays, for its
/// requests in flight.
#[derive(Default)]
pub(super) struct AddedNames(Mutex<HashMap<Scope, Loaded>>);

impl AddedNames {
    /// Records the scopes that only `new` has. This must come before its tokens are accepted. Blocks.
    pub(super) fn note(&self, old: &Tokens, new: &Tokens, now: impl Fn() -> Loaded) {
        let known = BTreeSet::from_iter(old.records().map(scope));
        let added = Vec::from_iter(new.records().map(scope).filter(|scope| !known.contains(scope)));
        if added.is_empty() {
            return;
        }
        let loaded = now();
        self.0.lock().extend(added.into_iter().map(|scope| (scope, loaded.clone())));

        // The timer is in a task, which a shutdown cancels. On this thread, a shutdown would make it panic.
        let mut waiting = JoinSet::new();
        waiting.spawn(async move { timeout(CATCH_UP_WAIT, loaded.wait()).await.is_ok() });
        Handle::current().block_on(waiting.join_next());
    }

    pub(super) fn get(&self, record: &Record) -> Option<Loaded> {
        self.0.lock().get(&scope(record)).cloned()
    }
}
