//! Read, modify, compare-and-swap.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::client::Backoff;
use crate::raw::{Effect, Response};
use crate::{Cause, Client, Consistency, Entry, Error, Result, Value, Write};

/// The shortest TTL that nodes take.
const TTL_MIN: Duration = Duration::from_secs(1);

/// What ends a key.
#[derive(Clone)]
enum Lifetime {
    /// With the time that is left.
    Ttl(Duration),
    /// With its id, which a read shows only to a token that may use the lease.
    Lease(Option<String>),
}

impl Lifetime {
    /// `None` for a permanent key.
    fn of(entry: &Entry, read: &Response) -> Result<Option<Lifetime>> {
        #[derive(Deserialize)]
        struct Fields {
            #[serde(default)]
            leased: bool,
            lease: Option<String>,
        }

        if let Some(left) = entry.ttl {
            return Ok(Some(Lifetime::Ttl(left)));
        }
        let Fields { leased, lease } = read.parse(Effect::Read)?;
        Ok(leased.then_some(Lifetime::Lease(lease)))
    }
}

impl Client {
    /// Replaces the value of a key by what `function` makes of it, and returns the new entry. A missing key gives it `None`.
    ///
    /// Whenever another client has changed the key meanwhile, the function is called again. The timeout applies to each request.
    ///
    /// The key keeps its expiry or lease. If it vanishes during the call, it is created with its lease if that
    /// lives, or else the TTL that it had left, at least a second. A key that was missing from the start gets no
    /// TTL, unless [`Client::update_with`] gives one.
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

    /// The same with `options` for the write, such as `|put| put.ttl(ttl)` for a new TTL, or
    /// `|put| put.keep_ttl().ttl(ttl)` for a counter whose window begins with its first update.
    pub async fn update_with<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        mut function: impl FnMut(Option<T>) -> T,
        options: impl Fn(Write<'_, u64>) -> Write<'_, u64>,
    ) -> Result<Entry> {
        self.try_update_with(key, move |old| Ok(function(old)), options).await
    }

    /// An [update](Client::update) that stores nothing if `function` fails, and returns that error.
    ///
    /// ```no_run
    /// # use std::error::Error;
    /// # async fn example(store: quorate_client::Client) -> Result<(), Box<dyn Error>> {
    /// let sell = |seats: Option<u32>| -> Result<u32, Box<dyn Error>> {
    ///     Ok(seats.unwrap_or(0).checked_sub(1).ok_or("sold out")?)
    /// };
    /// store.try_update("seats", sell).await?;
    /// # Ok(()) }
    /// ```
    pub async fn try_update<T: Serialize + DeserializeOwned, E: From<Error>>(
        &self,
        key: &str,
        function: impl FnMut(Option<T>) -> Result<T, E>,
    ) -> Result<Entry, E> {
        self.try_update_with(key, function, |put| put).await
    }

    /// The same with `options` for the write.
    pub async fn try_update_with<T: Serialize + DeserializeOwned, E: From<Error>>(
        &self,
        key: &str,
        mut function: impl FnMut(Option<T>) -> Result<T, E>,
        options: impl Fn(Write<'_, u64>) -> Write<'_, u64>,
    ) -> Result<Entry, E> {
        let keeps_expiry = !options(self.put(key, ())).sets_expiry();
        let (mut backoff, mut last) = (Backoff::new(), None);
        loop {
            let read = self.get(key).consistency(Consistency::Latest).send().await?;
            let version = read.as_ref().map_or(0, |(old, _)| old.version);
            let lifetime = match &read {
                Some((old, response)) if keeps_expiry => Lifetime::of(old, response)?,
                _ => None,
            };
            last = lifetime.clone().or(last);
            let value = Value::new(&function(read.as_ref().map(|(old, _)| old.value.parse()).transpose()?)?)?;
            let put = options(self.put(key, &value)).if_version(version);
            let done = match last.clone().filter(|_| read.is_none()) {
                _ if lifetime.is_some() => put.keep_ttl().await,
                Some(Lifetime::Ttl(left)) => put.ttl(left.max(TTL_MIN)).await,
                Some(Lifetime::Lease(Some(lease))) => put.lease(lease).await,
                Some(Lifetime::Lease(None)) => put.ttl(TTL_MIN).await,
                None => put.await,
            };
            match done {
                Ok(version) => return Ok(Entry { key: key.to_owned(), value, version, ttl: None }),
                // A lease that has ended takes the key along.
                Err(error)
                    if error.is(Cause::Conflict) || (keeps_expiry && error.is(Cause::LeaseNotFound)) =>
                {
                    if error.is(Cause::LeaseNotFound) {
                        last = Some(Lifetime::Lease(None));
                    }
                    sleep(backoff.next()).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
