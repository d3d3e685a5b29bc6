//! Read, modify, compare-and-swap. A write replaces a key's TTL or lease, so an update writes back what it has read of them.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::client::Backoff;
use crate::error::invalid;
use crate::raw::Effect;
use crate::read::{Listing, first_key};
use crate::{Cause, Client, Consistency, Entry, Error, Result, Value, Write};

/// The shortest TTL that nodes take.
const TTL_MIN: Duration = Duration::from_secs(1);
/// A key with less than that left is gone after this time, unless it is written again.
const EXPIRY_WAIT: Duration = Duration::from_secs(2);

/// What a read or a listing says about a key's lease.
#[derive(Deserialize)]
struct Tie {
    #[serde(default)]
    leased: bool,
    lease: Option<String>,
}

impl Client {
    /// Replaces the value of a key by what `function` makes of it, and returns the new entry. A missing key gives it `None`.
    ///
    /// Whenever another client has changed the key meanwhile, the function is called again. The timeout applies to each request.
    ///
    /// The key keeps its lease or its expiry, which moves by about one round trip. With less than a second left, the update waits for
    /// the key to expire, for at most two seconds. A missing key is created without a TTL, unless [`Client::update_with`] gives one.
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

    /// The same with `options` for the write, such as `|put| put.ttl(ttl)` for a new TTL.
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
        let (mut backoff, mut waits_until) = (Backoff::new(), None);
        loop {
            let (old, response) = self.get(key).send().await?.unzip();
            let (read_at, left) =
                (Instant::now(), old.as_ref().and_then(|old| old.ttl).filter(|_| keeps_expiry));
            // Rounded up each time, a key that is updated often would never expire.
            if let Some(left) = left.filter(|left| *left < TTL_MIN)
                && read_at < *waits_until.get_or_insert(read_at + EXPIRY_WAIT)
            {
                sleep(left + backoff.next()).await;
                continue;
            }
            let lease = match response.filter(|_| keeps_expiry && left.is_none()) {
                Some(response) => self.lease_of(key, response.parse(Effect::Read)?).await?,
                None => None,
            };
            let value = Value::new(&function(old.as_ref().map(|old| old.value.parse()).transpose()?)?)?;
            let put = options(self.put(key, &value)).if_version(old.map_or(0, |old| old.version));
            let put = match (&lease, left) {
                (Some(lease), _) => put.lease(lease),
                (None, Some(left)) => put.ttl(left.saturating_sub(read_at.elapsed()).max(TTL_MIN)),
                (None, None) => put,
            };
            match put.await {
                Ok(version) => return Ok(Entry { key: key.to_owned(), value, version, ttl: None }),
                // A lease that has ended takes the key along.
                Err(error)
                    if error.is(Cause::Conflict) || (lease.is_some() && error.is(Cause::LeaseNotFound)) =>
                {
                    sleep(backoff.next()).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn lease_of(&self, key: &str, read: Tie) -> Result<Option<String>> {
        if read.lease.is_none() && (read.leased || self.hides_lease(key).await?) {
            return Err(invalid(format!(
                "{key} has a lease that the node does not name, and nothing was stored: give the lease or a TTL with update_with"
            )));
        }
        Ok(read.lease)
    }

    /// A node of 0.3.0 tells only in a listing that a key has a lease. Older ones reject the question.
    async fn hides_lease(&self, key: &str) -> Result<bool> {
        if self.reads_name_leases() {
            return Ok(false);
        }
        match self
            .read("/data", &first_key(key).with("expiry", Some(true)), Consistency::Session, self.deadline())
            .await
        {
            Err(error) if error.is(Cause::Invalid) => Ok(false),
            listed => {
                Ok(listed?.parse::<Listing<Tie>>(Effect::Read)?.data.get(key).is_some_and(|tie| tie.leased))
            }
        }
    }
}
