//! The waiters of a lock. Each has a *ticket*, a key with a short TTL, and watches only the ticket before its own.
//!
//! A ticket's *rank* is the version of its first write. Renewals store that as the value, which is 0 until then.

use std::time::Duration;

use serde_json::json;

use super::Moment;
use super::requests::{Creation, send, transact};
use crate::raw::{Attempts, Effect, NodeRequest, Nodes, OrderedMap, QueryParams, millis};
use crate::read::Listing;
use crate::{Cause, Compare, Error, Op, Result, Txn};

/// Nodes let clients write below `_quorate/probe/`, and leave those keys out of listings and watches.
pub const QUEUE_PREFIX: &str = "_quorate/probe/lock/";

/// A dead waiter blocks a free lock for this long. A live one loses nothing but time if its ticket expires.
const TICKET_TTL_MAX: Duration = Duration::from_secs(5);

/// A ticket's key ends with this much of the holder's name, for people who look at the queue. Its value cannot
/// carry the name, because waiters ignore a ticket whose value is no number.
const HOLDER_CHARS_MAX: usize = 64;

/// One contender's place in the queue.
pub(super) struct Queue {
    nodes: Nodes,
    prefix: String,
    ticket: String,
    /// The ticket's key without the holder, until it is needed.
    shorter: Option<String>,
    ttl: Duration,
    /// It outlasts the ticket, so that an outage costs nobody their place.
    rank: Option<u64>,
    /// When the ticket was written, if there may be one.
    written_at: Option<Moment>,
    creation: Creation,
    /// Why this contender cannot queue, such as a full store. It then tries whenever the lock is free.
    pub(super) rejection: Option<Error>,
}

impl Queue {
    pub(super) fn new(nodes: &Nodes, name: &str, id: &str, holder: &str, ttl: Duration) -> Queue {
        let prefix = format!("{QUEUE_PREFIX}{name}#");
        let holder = holder.chars().take(HOLDER_CHARS_MAX).collect::<String>().replace('#', "_");
        Queue {
            nodes: nodes.urgent().quiet(true),
            ticket: format!("{prefix}{id}={holder}"),
            shorter: Some(format!("{prefix}{id}")),
            prefix,
            ttl: ttl.min(TICKET_TTL_MAX),
            rank: None,
            written_at: None,
            creation: Creation::default(),
            rejection: None,
        }
    }

    /// The key of its ticket, while it waits in the queue.
    pub(super) fn ticket(&self) -> Option<&str> {
        (self.written_at.is_some() && self.rejection.is_none()).then_some(&self.ticket)
    }

    pub(super) fn may_join(&self) -> bool {
        self.written_at.is_none() && self.rejection.is_none()
    }

    /// Prepares the ticket, which [`Queue::stay`] sends.
    pub(super) fn join(&mut self) -> Result<()> {
        let query = QueryParams::default().with("ttl", Some(millis(self.ttl)));
        let body = json!({"key": self.ticket, "value": self.rank.unwrap_or(0)});
        self.creation = Creation::of(NodeRequest::post("/write", query, &body)?);
        self.written_at = Some(Moment::now());
        Ok(())
    }

    /// Waits until the ticket must be renewed.
    pub(super) async fn due(&self) {
        match self.ticket().and(self.written_at) {
            Some(written_at) => written_at.aged(self.ttl / 3).await,
            None => std::future::pending().await,
        }
    }

    /// Creates or renews the ticket, if that is due.
    pub(super) async fn stay(&mut self) -> Result<()> {
        let mut written = self.write().await;
        // The holder's name may be what exceeds `MAX_KEY_BYTES`.
        let is_unfit = self.rank.is_none() && written.as_ref().is_err_and(|error| error.is(Cause::Invalid));
        if let Some(shorter) = self.shorter.take_if(|_| is_unfit) {
            self.ticket = shorter;
            self.join()?;
            written = self.write().await;
        }
        self.unless_rejected(written).await.map(drop)
    }

    async fn write(&mut self) -> Result<()> {
        if let Some((response, _)) = self.creation.settle(&self.nodes).await? {
            let version = response.version(Effect::Change)?;
            // After an empty start, versions begin again.
            self.rank = Some(self.rank.map_or(version, |rank| rank.min(version)));
            // If requests take longer than a ticket lives, a renewal here would make it join without end.
            return Ok(());
        }
        if self.ticket().and(self.written_at).is_some_and(|written_at| written_at.elapsed() >= self.ttl / 3) {
            let (sent_at, put) = (Moment::now(), Op::put(&self.ticket, self.rank.unwrap_or(0)).ttl(self.ttl));
            let renewal = Txn::new().when([Compare::exists(&self.ticket, true)]).then([put]);
            self.written_at =
                transact(&self.nodes, renewal, &mut Attempts::default()).await?.succeeded.then_some(sent_at);
        }
        Ok(())
    }

    /// The ticket right before this contender's, and a version at which it exists.
    pub(super) async fn ahead(&mut self, min_version: u64) -> Result<Option<(String, u64)>> {
        if self.rejection.is_some() {
            return Ok(None);
        }
        let query =
            QueryParams::default().with("prefix", Some(&self.prefix)).with("min_version", Some(min_version));
        let listed =
            send(&self.nodes, &NodeRequest::Get { path: "/data", query }, &mut Attempts::default()).await;
        let Some(response) = self.unless_rejected(listed).await? else { return Ok(None) };
        let Listing { version, data: OrderedMap(data) } = response.parse(Effect::Read)?;
        // Another `#` belongs to the name of another lock.
        let is_rival = |key: &str| {
            key != self.ticket && key.strip_prefix(&self.prefix).is_some_and(|id| !id.contains('#'))
        };
        let places = data.iter().filter(|(key, _)| is_rival(key)).filter_map(|(key, entry)| {
            let rank: u64 = entry.value.parse().ok()?;
            Some((if rank == 0 { entry.version } else { rank }, key))
        });
        let ahead = places.filter(|place| *place < (self.rank.unwrap_or(u64::MAX), &self.ticket)).max();
        Ok(ahead.map(|(_, key)| (key.clone(), version)))
    }

    pub(super) async fn leave(&mut self) -> Result<()> {
        self.creation.close(&self.nodes).await?;
        if let Some(ticket) = self.ticket() {
            transact(&self.nodes, Txn::new().then([Op::delete(ticket)]), &mut Attempts::default()).await?;
        }
        self.note_left();
        Ok(())
    }

    pub(super) fn note_left(&mut self) {
        self.written_at = None;
    }

    /// Goes on without a ticket. One that stayed would block the others for its TTL.
    pub(super) async fn give_up(&mut self, rejection: Error) {
        if self.rank.is_some() {
            let _ = self.leave().await;
        }
        self.rejection = Some(rejection);
    }

    async fn unless_rejected<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if !error.is_transient() => {
                self.give_up(error).await;
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}
