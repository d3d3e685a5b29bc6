//! A local copy of a prefix, whose reads make no request. `keeper` has the task that keeps it current.

mod keeper;

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout_at;

use crate::client::Backoff;
use crate::error::invalid;
use crate::raw::Moment;
use crate::{Cause, Client, Entry, Error, Result, Value};
use keeper::Keeper;

/// A copy of the keys with a prefix, which a task keeps current with a [watch](crate::Watch).
///
/// Reads never wait for the network, and never show a part of a transaction. They lag behind the cluster, also
/// behind your own writes, unless you [`sync`](Mirror::sync). After any failure, it serves what it has,
/// [says so once](crate::Builder::on_notice) and keeps trying, while its [`age`](Mirror::age) grows.
///
/// Clones share the copy. The task ends with the last one, or with the runtime that has created the mirror.
/// That runtime must keep running, which a current-thread one does only within `block_on`.
#[derive(Clone)]
pub struct Mirror {
    client: Client,
    prefix: String,
    state: watch::Receiver<State>,
    syncs: mpsc::UnboundedSender<SyncWaiter>,
}

/// Gets the outcome of the next sync that begins.
type SyncWaiter = oneshot::Sender<Result<()>>;

struct State {
    entries: HashMap<String, Held>,
    changes: u64,
    /// The beginning of the last complete sync.
    synced_at: Moment,
}

/// It lies in the map's slot, so that a read waits for the memory of the key and of the value at the same time.
struct Held {
    value: Value,
    version: u64,
}

impl Held {
    fn entry(&self, key: &str) -> Entry {
        Entry { key: key.to_owned(), value: self.value.clone(), version: self.version, ttl: None }
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Client {
    /// Loads the keys that begin with `prefix` into a [`Mirror`], which has every write that was acknowledged
    /// before this call.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let flags = store.mirror("flags/").await?;
    /// let is_dark = flags.get("flags/dark")?.is_some_and(|flag| flag.value.parse() == Ok(true));
    /// # Ok(()) }
    /// ```
    pub async fn mirror(&self, prefix: impl Into<String>) -> Result<Mirror> {
        let prefix = prefix.into();
        let (syncs, requests) = mpsc::unbounded_channel();
        let (state, is_current) = Keeper::start(self, &prefix, requests).await?;

        let mirror = Mirror { client: self.clone(), prefix, state, syncs };
        if !is_current {
            mirror.sync().await?;
        }
        Ok(mirror)
    }
}

impl Mirror {
    /// The entry of a key, without its TTL, or `None` if it does not exist. It fails only for a key outside the
    /// prefix, with [`Cause::Invalid`].
    pub fn get(&self, key: impl AsRef<str>) -> Result<Option<Entry>> {
        let key = key.as_ref();
        if !key.starts_with(&self.prefix) {
            return Err(invalid(format!("the key {key:?} is outside the mirror's prefix {:?}", self.prefix)));
        }

        Ok(self.state.borrow().entries.get(key).map(|held| held.entry(key)))
    }

    /// All entries, in key order and as they were at one version.
    pub fn list(&self) -> Vec<Entry> {
        let mut entries =
            Vec::from_iter(self.state.borrow().entries.iter().map(|(key, held)| held.entry(key)));
        entries.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        entries
    }

    /// It has every write that was acknowledged longer ago than this. It syncs every 2 s, so in a healthy
    /// cluster this is hardly more.
    pub fn age(&self) -> Duration {
        self.state.borrow().synced_at.elapsed()
    }

    /// Returns once it has every write that was acknowledged to anybody before this call. If it cannot get there
    /// within the client's timeout, it fails with the cause.
    pub async fn sync(&self) -> Result<()> {
        let deadline = self.client.deadline();
        let mut backoff = Backoff::new();
        let mut failure = Error::new(
            Cause::Unavailable,
            "no node has responded to the mirror in time, or the runtime that has created it is idle",
        );
        loop {
            let (waiter, outcome) = oneshot::channel();
            let _ = self.syncs.send(waiter);
            let Ok(outcome) = timeout_at(deadline, outcome).await else { return Err(failure) };
            failure = match outcome.map_err(|_| runtime_stopped())? {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };

            if !self.client.pause_after(&failure, &mut backoff, deadline).await {
                return Err(failure);
            }
        }
    }

    /// Returns the count of its changes, once that differs from `seen`. Changes that arrive together count as
    /// one, and so does loading: `changed(0)` returns at once. It is cancel safe, and fails only if the mirror's
    /// runtime has stopped.
    pub async fn changed(&self, seen: u64) -> Result<u64> {
        let mut state = self.state.clone();
        let changed = state.wait_for(|state| state.changes != seen).await;
        changed.map(|state| state.changes).map_err(|_| runtime_stopped())
    }
}

fn runtime_stopped() -> Error {
    Error::new(Cause::Other, "the runtime that kept the mirror current has stopped")
}
