//! Writes, deletes, and what all changes have in common.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{Backoff, existing};
use crate::raw::{Effect, NodeRequest, QueryParams, Response, Retry, millis, random_id};
use crate::{BoxFuture, Cause, Client, Entry, Error, Result, Value};

/// Where a quorum holds a write before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// In memory.
    Memory,
    /// Synced to disk.
    Disk,
}

/// A change that results in a `T`. It is sent when it is awaited; if that future is dropped, its outcome is unknown.
#[must_use = "it does nothing until it is awaited"]
pub struct Write<'a, T> {
    client: &'a Client,
    path: &'static str,
    body: Result<Value>,
    query: QueryParams,
    pub(crate) retry: Retry,
    finish: fn(Result<Response>) -> Result<T>,
}

impl Client {
    pub(crate) fn change<T>(
        &self,
        path: &'static str,
        body: Result<Value>,
        finish: fn(Result<Response>) -> Result<T>,
    ) -> Write<'_, T> {
        Write {
            client: self,
            path,
            body,
            query: QueryParams::default(),
            retry: Retry::Named(random_id()),
            finish,
        }
    }

    /// Stores a value as JSON, and returns its version. [`Value::from_bytes`] makes a value of bytes.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// let version = store.put("app/color", "red").quorum(2).await?;
    /// store.put("app/color", "blue").if_version(version).await?;
    /// store.put("app/key", quorate_client::Value::from_bytes([0, 255])).ttl(Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl Into<String>, value: impl Serialize) -> Write<'_, u64> {
        #[derive(Serialize)]
        struct Body<T> {
            key: String,
            value: T,
        }
        self.change("/write", Value::new(&Body { key: key.into(), value }), |done| {
            done?.version(Effect::Change)
        })
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&self, key: impl Into<String>) -> Write<'_, bool> {
        self.change("/delete", Value::new(&json!({"key": key.into()})), |done| {
            Ok(existing(done.and_then(|done| done.version(Effect::Change)))?.is_some())
        })
    }

    /// Atomically deletes the keys that begin with `prefix`, which must not be empty. Returns their number.
    pub fn delete_prefix(&self, prefix: impl Into<String>) -> Write<'_, usize> {
        #[derive(Deserialize)]
        struct Deleted {
            deleted: usize,
        }
        self.change("/delete_prefix", Value::new(&json!({"prefix": prefix.into()})), |done| {
            done?.parse(Effect::Change).map(|Deleted { deleted }| deleted)
        })
    }

    /// Replaces the value of a key by what `function` makes of it, and returns the new entry. A missing key gives it `None`.
    ///
    /// Whenever another client has changed the key meanwhile, the function is called again.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let visits = store.update("visits", |count: Option<u64>| count.unwrap_or(0) + 1).await?;
    /// # Ok(()) }
    /// ```
    pub async fn update<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        function: impl FnMut(Option<T>) -> T,
    ) -> Result<Entry> {
        self.update_with(key, function, |put| put).await
    }

    /// The same with `options` for the write, such as `|put| put.ttl(ttl)`. Like any write, an update without them clears a TTL or lease.
    pub async fn update_with<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        mut function: impl FnMut(Option<T>) -> T,
        options: impl Fn(Write<'_, u64>) -> Write<'_, u64>,
    ) -> Result<Entry> {
        let mut backoff = Backoff::new();
        loop {
            let old = self.get(key).await?;
            let value = Value::new(&function(old.as_ref().map(|old| old.value.parse()).transpose()?))?;
            match options(self.put(key, &value)).if_version(old.map_or(0, |old| old.version)).await {
                Ok(version) => return Ok(Entry { key: key.to_owned(), value, version }),
                Err(error) if error.is(Cause::Conflict) => tokio::time::sleep(backoff.next()).await,
                Err(error) => return Err(error),
            }
        }
    }
}

impl<T> Write<'_, T> {
    fn with(self, name: &'static str, value: impl ToString) -> Self {
        Write { query: self.query.with(name, Some(value)), ..self }
    }

    /// Waits for this many followers instead of `WRITE_QUORUM`.
    pub fn quorum(self, followers: usize) -> Self {
        self.with("quorum", followers)
    }

    /// Waits for all followers.
    pub fn quorum_all(self) -> Self {
        self.with("quorum", "all")
    }

    /// Instead of the leader's `DURABILITY`.
    pub fn durability(self, durability: Durability) -> Self {
        self.with(
            "durability",
            match durability {
                Durability::Memory => "memory",
                Durability::Disk => "disk",
            },
        )
    }

    /// Instead of a random key. The same change with the same key is applied once, even from another process.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Write { retry: Retry::named(key.into()), ..self }
    }
}

/// The options of [`Client::put`].
impl Write<'_, u64> {
    /// Makes it a compare-and-swap, which fails with [`Cause::Conflict`] unless the key is at this version. 0: it must not exist.
    pub fn if_version(self, version: u64) -> Self {
        self.with("if_version", version)
    }

    /// Deletes the key after this time, from a second on, unless it is written again.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with("ttl", millis(ttl))
    }

    /// Deletes the key with this [`Lease`](crate::Lease), or the one of this id, unless it is written again.
    pub fn lease(self, lease: impl AsRef<str>) -> Self {
        self.with("lease", lease.as_ref())
    }
}

/// The options of [`Client::delete`].
impl Write<'_, bool> {
    /// Fails with [`Cause::Conflict`] unless the key is at this version.
    pub fn if_version(self, version: u64) -> Self {
        self.with("if_version", version)
    }
}

impl<'a, T: 'a> IntoFuture for Write<'a, T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'a, T>;

    fn into_future(self) -> Self::IntoFuture {
        let Write { client, path, body, query, retry, finish } = self;
        Box::pin(async move {
            let request = NodeRequest::post(path, query, &body?)?.retried(retry);
            let done = client.call(client.deadline(), || request.clone()).await;
            // After a conflict too, so that the next read shows what it conflicts with.
            let version = match &done {
                Ok(response) => response.version(request.effect()).ok(),
                Err(error) => error.rejection().and_then(|rejection| rejection.version),
            };
            client.note(version.unwrap_or_default());
            finish(done).map_err(|mut error| {
                if let Error::OutcomeUnknown { idempotency_key, .. } = &mut error {
                    *idempotency_key = request.retry_key().map(str::to_owned);
                }
                error
            })
        })
    }
}
