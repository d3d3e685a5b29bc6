//! Reads and listings.

use std::mem::DropGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::client::existing;
use crate::raw::{Effect, NodeRequest, OrderedMap, QueryParams, Response};
use crate::{BoxFuture, Cause, Client, Entry, Error, Op, Result, Txn};

/// After an empty start, nodes hold a read back for a `min_version` that may never come, and for longer than many callers wait. So a read
/// that takes this long, or follows one that had no response, also asks whether the cluster still has that version.
const DOUBT_AFTER: Duration = Duration::from_millis(600);

/// What a read reflects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// All that this client has written or seen. Any node serves it.
    Session,
    /// Every write that was acknowledged to anybody before the call. It needs the leader.
    #[default]
    Latest,
    /// Whatever the node has.
    Stale,
}

impl Consistency {
    /// Adds the way to read during an outage. A raft member that waits for a leader may just be silent.
    fn advise(self, error: Error) -> Error {
        if self == Consistency::Stale || !error.is(Cause::Unavailable) {
            return error;
        }
        error.map(|message| {
            format!("{message}\nIf the leader is missing, Consistency::Stale reads a node's own copy.")
        })
    }
}

/// A read, which is sent when it is awaited.
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct Get<'a> {
    client: &'a Client,
    key: String,
    consistency: Consistency,
}

/// A listing, which is sent when it is awaited.
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct List<'a> {
    client: &'a Client,
    query: QueryParams,
    consistency: Consistency,
}

#[derive(Deserialize)]
pub(crate) struct Listing {
    pub version: u64,
    pub data: OrderedMap<String, Entry>,
}

impl Client {
    /// The entry of a key, or `None` if it does not exist.
    pub fn get(&self, key: impl Into<String>) -> Get<'_> {
        Get { client: self, key: key.into(), consistency: self.consistency }
    }

    /// The entries of several keys, without their TTLs, in the order of `keys` and at one version. It is one
    /// linearizable request, whatever the client's consistency, for at most 128 keys (`TXN_OPS_MAX`) and
    /// 1 MiB of values.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let accounts = store.get_many(["ann", "bob"]).await?;
    /// println!("bob exists: {}", accounts[1].is_some());
    /// # Ok(()) }
    /// ```
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>> {
        let keys = Vec::from_iter(keys);
        let reads = self.txn(Txn::new().then(keys.iter().map(Op::get))).await?.reads;

        let for_other_keys = || Error::new(Cause::Other, "the response is for other keys");
        keys.iter().map(|key| reads.get(key.as_ref()).cloned().ok_or_else(for_other_keys)).collect()
    }

    /// The entries whose keys begin with `prefix`, in key order and as they were at one moment.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let first = store.list("users/").limit(100).await?;
    /// if let Some(last) = first.last() {
    ///     let second = store.list("users/").after(&last.key).limit(100).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn list(&self, prefix: impl Into<String>) -> List<'_> {
        let query = QueryParams::default().with("prefix", Some(prefix.into()));
        List { client: self, query, consistency: self.consistency }
    }

    pub(crate) async fn read(
        &self,
        path: &str,
        query: &QueryParams,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Response> {
        if consistency == Consistency::Latest {
            let query = query.clone().with("consistency", Some("linearizable"));
            return self.call(deadline, || NodeRequest::Get { path, query: query.clone() }).await;
        }

        if consistency == Consistency::Session && self.must_catch_up.load(Ordering::Relaxed) {
            self.catch_up(deadline).await?;
            self.must_catch_up.store(false, Ordering::Relaxed);
        }
        let query = &query.clone().with("consistency", Some("local"));
        self.read_turns.run(deadline, Box::pin(self.read_at_once(path, query, consistency, deadline))).await
    }

    async fn read_at_once(
        &self,
        path: &str,
        query: &QueryParams,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Response> {
        let min_version = || Some(self.seen()).filter(|seen| *seen > 0 && consistency != Consistency::Stale);
        let request = || NodeRequest::Get { path, query: query.clone().with("min_version", min_version()) };
        // Set again if this read fails or is dropped.
        let was_in_doubt = self.is_in_doubt.swap(false, Ordering::Relaxed);
        let doubt = DropGuard::new(&self.is_in_doubt, |flag| flag.store(true, Ordering::Relaxed));
        let went_back = async {
            let asked = min_version()?;
            if !was_in_doubt {
                sleep(DOUBT_AFTER.min(self.timeout / 4)).await;
            }
            self.check_seen(deadline).await;
            (self.seen() < asked).then_some(())
        };
        let mut reader = self.clone();
        reader.nodes = self.nodes.for_reads();
        let done = tokio::select! {
            biased;
            done = reader.call_at_once(deadline, request) => done,
            Some(()) = went_back => reader.call_at_once(deadline, request).await,
        };
        if !done.as_ref().is_err_and(Error::is_transient) {
            DropGuard::dismiss(doubt);
        }
        done
    }
}

impl Get<'_> {
    /// What it reflects.
    pub fn consistency(self, consistency: Consistency) -> Self {
        Get { consistency, ..self }
    }

    pub(crate) async fn send(self) -> Result<Option<(Entry, Response)>> {
        let Get { client, key, consistency } = self;
        let query = QueryParams::default().with("key", Some(&key));
        let read = client.read("/read", &query, consistency, client.deadline()).await;
        let Some(response) = existing(read)? else { return Ok(None) };

        let entry = Entry { key, ..response.parse(Effect::Read)? };
        client.note(entry.version);
        Ok(Some((entry, response)))
    }
}

impl<'a> IntoFuture for Get<'a> {
    type Output = Result<Option<Entry>>;
    type IntoFuture = BoxFuture<'a, Option<Entry>>;

    fn into_future(self) -> Self::IntoFuture {
        let consistency = self.consistency;
        Box::pin(async move {
            Ok(self.send().await.map_err(|error| consistency.advise(error))?.map(|(entry, _)| entry))
        })
    }
}

impl List<'_> {
    /// Only keys after this one.
    pub fn after(self, key: impl Into<String>) -> Self {
        List { query: self.query.with("after", Some(key.into())), ..self }
    }

    /// Fills in [`Entry::ttl`].
    pub fn expiry(self) -> Self {
        List { query: self.query.with("expiry", Some(true)), ..self }
    }

    /// At most this many entries.
    pub fn limit(self, limit: usize) -> Self {
        List { query: self.query.with("limit", Some(limit)), ..self }
    }

    /// What it reflects.
    pub fn consistency(self, consistency: Consistency) -> Self {
        List { consistency, ..self }
    }
}

impl<'a> IntoFuture for List<'a> {
    type Output = Result<Vec<Entry>>;
    type IntoFuture = BoxFuture<'a, Vec<Entry>>;

    fn into_future(self) -> Self::IntoFuture {
        let List { client, query, consistency } = self;
        Box::pin(async move {
            let read = client.read("/data", &query, consistency, client.deadline()).await;
            let response = read.map_err(|error| consistency.advise(error))?;
            let Listing { version, data: OrderedMap(data) } = response.parse(Effect::Read)?;
            // A quorum-mode follower may hold entries above its own version.
            client.note(data.iter().map(|(_, entry)| entry.version).fold(version, u64::max));
            let mut entries = Vec::from_iter(data.into_iter().map(|(key, entry)| Entry { key, ..entry }));
            // A gateway may have reordered the fields. For sorted keys, this is one pass.
            entries.sort_unstable_by(|one, other| one.key.cmp(&other.key));
            Ok(entries)
        })
    }
}
