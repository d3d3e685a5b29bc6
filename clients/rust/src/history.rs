//! The key history: recent changes, each with the value that it replaced.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Deserializer};

use crate::raw::{Effect, NodeRequest, QueryParams};
use crate::value::{milliseconds, present};
use crate::{BoxFuture, Client, Result, Value};

/// A page of the key history.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The changes, newest first.
    pub changes: Vec<KeyChange>,
    /// Where the history begins: no change from this version on is missing.
    pub first: u64,
    /// Where it ends: later changes are not shown yet.
    pub version: u64,
    /// The [`before`](GetHistory::before) of the next page, if there is one.
    pub next: Option<u64>,
}

/// A change in the key history.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct KeyChange {
    /// The key.
    pub key: String,
    /// The version of the change.
    pub version: u64,
    /// The key before the change, if it existed.
    pub before: Option<KeyState>,
    /// The key after the change, unless that was a delete.
    pub after: Option<KeyState>,
    /// `deleted` or `expired`, for a delete.
    pub reason: Option<String>,
    /// The versions of the transaction that it belongs to, if it belongs to one.
    #[serde(default, deserialize_with = "versions")]
    pub transaction: Option<RangeInclusive<u64>>,
    /// The time at which the node applied it, if the node knows.
    #[serde(default, rename = "applied_unix_ms", deserialize_with = "unix_ms")]
    pub applied: Option<SystemTime>,
    /// If it does not, and `before` has a TTL: the age that the change has at least.
    #[serde(default, rename = "min_age_ms", deserialize_with = "milliseconds")]
    pub min_age: Option<Duration>,
}

/// A key that exists.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct KeyState {
    /// Its value. The history has none while a lease or a Consul session holds the key.
    #[serde(default, deserialize_with = "present")]
    pub value: Option<Value>,
    /// The TTL that it was written with.
    #[serde(default, rename = "ttl_ms", deserialize_with = "milliseconds")]
    pub ttl: Option<Duration>,
}

fn versions<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<RangeInclusive<u64>>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(|(first, last)| first..=last))
}

fn unix_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SystemTime>, D::Error> {
    Ok(milliseconds(deserializer)?.and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since)))
}

/// A read of the key history, which is sent when it is awaited.
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct GetHistory<'a> {
    client: &'a Client,
    query: QueryParams,
}

impl Client {
    /// The newest changes of a key, as far as the node's memory goes back. It needs a leader.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// for change in store.history("app/limit").limit(5).await?.changes {
    ///     println!("{}: {:?} -> {:?}", change.version, change.before, change.after);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn history(&self, key: impl Into<String>) -> GetHistory<'_> {
        GetHistory { client: self, query: QueryParams::default().with("key", Some(key.into())) }
    }

    /// The same for the keys that begin with `prefix`; all keys if it is empty.
    pub fn history_prefix(&self, prefix: impl Into<String>) -> GetHistory<'_> {
        GetHistory { client: self, query: QueryParams::default().with("prefix", Some(prefix.into())) }
    }
}

impl GetHistory<'_> {
    /// Only changes below this version.
    pub fn before(self, version: u64) -> Self {
        GetHistory { query: self.query.with("before", Some(version)), ..self }
    }

    /// At most this many changes, instead of 100. A page also ends after about 1 MiB.
    pub fn limit(self, limit: usize) -> Self {
        GetHistory { query: self.query.with("limit", Some(limit)), ..self }
    }
}

impl<'a> IntoFuture for GetHistory<'a> {
    type Output = Result<History>;
    type IntoFuture = BoxFuture<'a, History>;

    fn into_future(self) -> Self::IntoFuture {
        let GetHistory { client, query } = self;
        Box::pin(async move {
            let request = || NodeRequest::Get { path: "/history", query: query.clone() };
            let history: History = client.call(client.deadline(), request).await?.parse(Effect::Read)?;
            client.note(history.version);
            Ok(history)
        })
    }
}
