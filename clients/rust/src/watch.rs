//! Watches that never end. `raw::Changes` has the polls and the listings.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use tokio::time::timeout_at;

use crate::client::Backoff;
use crate::error::invalid;
use crate::raw::{Change, Changes, Start};
use crate::{BoxFuture, Cause, Client, Error, Result, Value};

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// It was written.
    Put,
    /// It was deleted, or has expired.
    Delete,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// A put or a delete.
    pub kind: EventKind,
    /// The key.
    pub key: String,
    /// A delete has none.
    pub value: Option<Value>,
    /// The version of the change. A delete that only a new listing has shown has the version of that listing.
    pub version: u64,
    /// `deleted` or `expired`, for a delete whose cause is known.
    pub reason: Option<String>,
}

impl Event {
    fn of(change: Change) -> Option<Event> {
        let kind = match change.event.as_str() {
            "put" => EventKind::Put,
            "delete" => EventKind::Delete,
            _ => return None,
        };
        Some(Event {
            kind,
            key: change.key?,
            value: change.value,
            version: change.version,
            reason: change.reason,
        })
    }
}

/// The start of a [`Watch`]. Awaiting it lists the keys, and fails if no node responds in time.
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct StartWatch<'a> {
    client: &'a Client,
    key: Option<String>,
    prefix: Option<String>,
    is_initial: bool,
    after: Option<u64>,
}

/// The changes of some keys, in order, through any outage.
///
/// It resumes at another node. If no node has the changes since its last event any more, it lists the keys again and delivers the
/// differences, deletes too. For that it keeps each key in memory, with a digest of its value.
pub struct Watch {
    client: Client,
    pub(crate) changes: Changes,
    pending: VecDeque<Event>,
    /// The existing keys were asked for and are not delivered yet, even if there are none.
    owes_listing: bool,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("position", &self.changes.position()).finish_non_exhaustive()
    }
}

impl Client {
    /// Follows a key from now on.
    pub fn watch(&self, key: impl Into<String>) -> StartWatch<'_> {
        StartWatch { client: self, key: Some(key.into()), prefix: None, is_initial: false, after: None }
    }

    /// Follows the keys that begin with `prefix` from now on; all keys if it is empty.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let mut settings = std::collections::BTreeMap::new();
    /// let mut watch = store.watch_prefix("app/").initial().await?;
    /// loop {
    ///     for event in watch.poll().await? {
    ///         match event.value {
    ///             Some(value) => settings.insert(event.key, value),
    ///             None => settings.remove(&event.key),
    ///         };
    ///     }
    ///     println!("{settings:?}");
    /// }
    /// # }
    /// ```
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> StartWatch<'_> {
        StartWatch { client: self, key: None, prefix: Some(prefix.into()), is_initial: false, after: None }
    }
}

impl StartWatch<'_> {
    /// Begins with a put for each existing key.
    pub fn initial(self) -> Self {
        StartWatch { is_initial: true, ..self }
    }

    /// Begins with the changes after this version. The watch fails with [`Cause::HistoryGone`] if no node has those before its start.
    pub fn after(self, version: u64) -> Self {
        StartWatch { after: Some(version), ..self }
    }

    async fn start(self) -> Result<Watch> {
        let StartWatch { client, key, prefix, is_initial, after } = self;
        if is_initial && after.is_some() {
            return Err(invalid("initial and after exclude each other: initial begins with what is there"));
        }
        let mut changes = Changes::new(&client.nodes, key.as_deref(), prefix.as_deref(), Start::Now);
        let (deadline, mut backoff) = (client.deadline(), Backoff::new());
        let listing = loop {
            changes.start = Start::Listing(client.seen());
            let is_late = |_| Err(Error::new(Cause::Unavailable, "no node has listed the keys in time"));
            match timeout_at(deadline, changes.round(Duration::ZERO)).await.unwrap_or_else(is_late) {
                Ok(listing) => break listing,
                Err(failure) if client.pause_after(&failure, &mut backoff, deadline).await => {}
                Err(failure) => return Err(failure),
            }
        };
        client.note(changes.position().unwrap_or_default());
        if let Some(version) = after {
            changes.rewind(version);
        }
        let pending = listing.into_iter().filter(|_| is_initial).filter_map(Event::of).collect();
        Ok(Watch { client: client.clone(), changes, pending, owes_listing: is_initial })
    }
}

impl<'a> IntoFuture for StartWatch<'a> {
    type Output = Result<Watch>;
    type IntoFuture = BoxFuture<'a, Watch>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.start())
    }
}

impl Watch {
    /// Waits for the next change. It fails only for a lasting cause, such as a revoked token, and is cancel safe.
    pub async fn next(&mut self) -> Result<Event> {
        self.owes_listing = false;
        loop {
            match self.pending.pop_front() {
                Some(event) => return Ok(event),
                None => self.fill().await?,
            }
        }
    }

    /// Like [`Watch::next`], but returns all that has arrived, and never splits a transaction. With [`initial`](StartWatch::initial),
    /// the first call returns the existing keys at once, even if there are none.
    pub async fn poll(&mut self) -> Result<Vec<Event>> {
        while self.pending.is_empty() && !self.owes_listing {
            self.fill().await?;
        }
        self.owes_listing = false;
        Ok(self.pending.drain(..).collect())
    }

    async fn fill(&mut self) -> Result<()> {
        let changes = self.changes.next().await?;
        self.pending.extend(self.events(changes));
        Ok(())
    }

    pub(crate) fn events(&self, changes: Vec<Change>) -> Vec<Event> {
        // A read after an event must not show what was before it.
        self.client.note(changes.last().map_or(0, |change| change.version));
        changes.into_iter().filter_map(Event::of).collect()
    }
}
