//! Reads and listings.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::Instant;

use crate::client::existing;
use crate::raw::{Effect, NodeRequest, QueryParams, Response};
use crate::{BoxFuture, Client, Entry, Result};

/// What a read reflects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// All that this client has written or seen.
    #[default]
    Session,
    /// Also every write that was acknowledged to anybody before the call. It takes one more request, and a leader.
    Latest,
    /// Whatever the node has.
    Stale,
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
struct Listing<Item> {
    version: u64,
    data: BTreeMap<String, Item>,
}

impl Client {
    /// The entry of a key, or `None` if it does not exist.
    pub fn get(&self, key: impl Into<String>) -> Get<'_> {
        Get { client: self, key: key.into(), consistency: Consistency::Session }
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
        List { client: self, query, consistency: Consistency::Session }
    }

    async fn read(
        &self,
        path: &str,
        query: &QueryParams,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Response> {
        if consistency == Consistency::Latest {
            self.catch_up(deadline).await?;
        }
        let min_version = || Some(self.seen()).filter(|seen| *seen > 0 && consistency != Consistency::Stale);
        self.call(deadline, || NodeRequest::Get {
            path,
            query: query.clone().with("min_version", min_version()),
        })
        .await
    }
}

impl Get<'_> {
    /// What it reflects.
    pub fn consistency(self, consistency: Consistency) -> Self {
        Get { consistency, ..self }
    }

    async fn send(self) -> Result<Option<Entry>> {
        let Get { client, key, mut consistency } = self;
        let (deadline, query) = (client.deadline(), QueryParams::default().with("key", Some(&key)));
        loop {
            if let Some(response) = existing(client.read("/read", &query, consistency, deadline).await)? {
                let entry = Entry { key, ..response.parse(Effect::Read)? };
                client.note(entry.version);
                return Ok(Some(entry));
            }
            if consistency == Consistency::Stale {
                return Ok(None);
            }
            // A 404 has no version, so a node that lacks the delete could show the key again. A listing has one.
            consistency = Consistency::Session;
            let first = QueryParams::default()
                .with("prefix", Some(&key))
                .with("limit", Some(1))
                .with("keys_only", Some(true));
            let listing: Listing<IgnoredAny> =
                client.read("/data", &first, consistency, deadline).await?.parse(Effect::Read)?;
            client.note(listing.version);
            if !listing.data.contains_key(&key) {
                return Ok(None);
            }
        }
    }
}

impl<'a> IntoFuture for Get<'a> {
    type Output = Result<Option<Entry>>;
    type IntoFuture = BoxFuture<'a, Option<Entry>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl List<'_> {
    /// Only keys after this one.
    pub fn after(self, key: impl Into<String>) -> Self {
        List { query: self.query.with("after", Some(key.into())), ..self }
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
            let response = client.read("/data", &query, consistency, client.deadline()).await?;
            let Listing::<Entry> { version, data } = response.parse(Effect::Read)?;
            // A quorum-mode follower may hold entries above its own version.
            client.note(data.values().map(|entry| entry.version).fold(version, u64::max));
            Ok(data.into_iter().map(|(key, entry)| Entry { key, ..entry }).collect())
        })
    }
}
