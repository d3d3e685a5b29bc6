//! Writes, deletes, and what all changes have in common.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::existing;
use crate::raw::{Effect, NodeRequest, QueryParams, Response, Retry, millis};
use crate::{BoxFuture, Cause, Client, Entry, Error, Rejection, Result, Value};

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
    /// Its idempotency key is not the caller's, and its reads may not fit into the record of that key.
    pub(crate) may_drop_key: bool,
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
            retry: Retry::generated(),
            may_drop_key: false,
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

    /// Adds to the integer of a key atomically, and returns the new entry. A missing key counts as 0, and the key
    /// keeps its expiry or lease. Another value, or an overflow, fails with [`Cause::Invalid`].
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let minute = std::time::Duration::from_secs(60);
    /// let calls: i64 = store.increment("calls/ada", 1).ttl(minute).await?.value.parse()?;
    /// # Ok(()) }
    /// ```
    pub fn increment(&self, key: impl Into<String>, by: i64) -> Write<'_, Entry> {
        self.change("/increment", Value::new(&json!({"key": key.into(), "by": by})), |done| {
            done?.parse(Effect::Change)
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
}

impl<T> Write<'_, T> {
    fn with(self, name: &'static str, value: impl ToString) -> Self {
        Write { query: self.query.with(name, Some(value)), ..self }
    }

    pub(crate) fn sets_expiry(&self) -> bool {
        self.query.get("ttl").or(self.query.get("lease")).is_some()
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

    /// Instead of a generated key. The same change with the same key is applied once, even from another process.
    ///
    /// The cluster remembers a key for ten minutes by default, and less under load. After that, a call with the
    /// key of an [`Error::OutcomeUnknown`] applies nothing, and its outcome is unknown too. A key of your own has
    /// no such guard: the change is applied again.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Write { retry: Retry::named(key.into()), may_drop_key: false, ..self }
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

    /// Keeps the key's expiry or lease. [`ttl`](Self::ttl) and [`lease`](Self::lease) then apply only if it
    /// has neither.
    pub fn keep_ttl(self) -> Self {
        self.with("keep_ttl", true)
    }
}

/// The options of [`Client::increment`].
impl Write<'_, Entry> {
    /// Deletes the key after this time, from a second on, unless it has an expiry or a lease already.
    pub fn ttl(self, ttl: Duration) -> Self {
        self.with("ttl", millis(ttl))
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
        let Write { client, path, body, query, retry, may_drop_key, finish } = self;
        Box::pin(async move {
            let (mut request, deadline) =
                (NodeRequest::post(path, query, &body?)?.retried(retry), client.deadline());
            let mut done = client.call(deadline, || request.clone()).await;
            // No attempt has stored anything. If the key was not the cause, it is rejected again.
            if may_drop_key && done.as_ref().is_err_and(|error| error.is(Cause::Invalid)) {
                request = request.retried(Retry::Never);
                done = client.call(deadline, || request.clone()).await;
            }
            // An absence has no version, so a node that lacks somebody else's delete could show the key again.
            if let Err(Error::Rejected(
                Rejection { cause: Cause::KeyNotFound | Cause::LeaseNotFound, .. }
                | Rejection { version: Some(0), .. },
            )) = done
                && client.catch_up(deadline).await.is_err()
            {
                client.must_catch_up.store(true, Ordering::Relaxed);
            }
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
