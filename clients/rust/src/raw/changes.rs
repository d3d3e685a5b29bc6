//! The changes of some keys, from whichever node has them.
//!
//! Each long poll continues from the version of the last one, so any node can give the next. A watch that began with a listing remembers
//! the keys that it has delivered. When no node has the history any more, it lists again and delivers the differences.
//! One without a listing goes on only if a node knows that it has missed nothing.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::failover::{Freshness, Node, Race};
use super::{Effect, NodeRequest, Nodes, QueryParams, Response, Transport, listing, millis};
use crate::BoxFuture;
use crate::error::{Cause, Error, Result, invalid};
use crate::value::{Value, present};

/// The pauses after rounds in which no node could respond grow from the first to the second.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// The longest time for which a node is asked to wait for a change.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// After a 410, the time that the other nodes get beyond their long poll, before the keys are listed again.
const PURGED_PATIENCE: Duration = Duration::from_secs(1);

/// Where a watch begins.
#[derive(Clone, Copy)]
pub enum Start {
    Now,
    After(u64),
    /// With a `put` for each existing key and a `synced`, as of this version or a later one.
    Listing(u64),
}

/// An event of `/watch`.
#[derive(Clone, Debug, Deserialize)]
pub struct Change {
    /// `put`, `delete` or `synced`.
    pub event: String,
    /// `synced` has none.
    pub key: Option<String>,
    #[serde(default, deserialize_with = "present")]
    pub value: Option<Value>,
    pub version: u64,
    pub reason: Option<String>,
    /// The whole event as the node sent it.
    #[serde(skip)]
    pub json: String,
}

impl Change {
    pub(super) fn parse(json: String) -> Result<Change> {
        let change = serde_json::from_str(&json).map_err(Change::unreadable)?;
        Ok(Change { json, ..change })
    }

    pub(super) fn unreadable(error: impl Display) -> Error {
        Error::new(Cause::Other, format!("the event is not one of a quorate node: {error}"))
    }

    /// Identifies the write. The version alone does not, because a cluster that starts empty reuses versions.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.version);
        // Server-sent events do not keep the kind of a line break.
        let json = self.value.as_ref().map_or("", Value::as_json).as_bytes();
        let mut start = 0;
        for end in memchr::memchr2_iter(b'\r', b'\n', json).chain([json.len()]) {
            hasher.write(&json[start..end]);
            start = end + 1;
        }
        hasher.finish()
    }
}

/// A watch. Its futures may be dropped at any time without losing a change.
pub struct Changes {
    nodes: Nodes,
    filter: QueryParams,
    pub(crate) start: Start,
    /// All changes up to this version are delivered. `None` until a node has said which version is the present one.
    position: Option<u64>,
    /// The fingerprint of each existing key, if the watch began with a listing.
    known: Option<BTreeMap<String, u64>>,
    /// `known` holds from this version on.
    listed_at: u64,
    /// A node has accepted `position`, so it is not that of a listing whose writes have vanished since.
    is_accepted: bool,
    /// The history that `position` belongs to. A node with another one responds with 410.
    history_id: Option<String>,
    /// The round in flight, and the runtime that drives it. It outlives a caller that gives up, which would
    /// otherwise never get past a silent node. The mutex only makes it `Sync`.
    round: Option<(runtime::Id, Mutex<BoxFuture<'static, Page>>)>,
    /// After a round that has failed, the last pause and its end.
    pause: Option<(Duration, Instant)>,
    /// Its owner reports failures, so nodes are passed over without a notice.
    pub(crate) is_quiet: bool,
}

impl Changes {
    pub fn new(nodes: &Nodes, key: Option<&str>, prefix: Option<&str>, start: Start) -> Changes {
        let filter = QueryParams::default().with("key", key).with("prefix", prefix);
        let position = if let Start::After(version) = start { Some(version) } else { None };
        Changes {
            nodes: nodes.clone(),
            filter,
            start,
            position,
            known: None,
            listed_at: 0,
            is_accepted: false,
            history_id: None,
            round: None,
            pause: None,
            is_quiet: false,
        }
    }

    pub fn position(&self) -> Option<u64> {
        self.position
    }

    /// Whether it has delivered every change up to this version of this history.
    pub(crate) fn has_reached(&self, version: u64, history_id: Option<&str>) -> bool {
        self.position >= Some(version) && !self.is_foreign(history_id)
    }

    /// Whether it is known to be another history than that of the position.
    fn is_foreign(&self, history_id: Option<&str>) -> bool {
        self.history_id.as_deref().zip(history_id).is_some_and(|(own, other)| own != other)
    }

    /// Gives up the round in flight, which loses no change. If the cluster has another history, the next round
    /// is a listing, because a node that was left behind would go on responding to polls of the old one.
    pub(crate) fn interrupt(&mut self, history_id: Option<&str>) {
        self.round = None;
        if self.is_foreign(history_id) {
            self.position = None;
            self.start = Start::Listing(0);
        }
    }

    /// Goes on after this version instead of that of its listing.
    pub(crate) fn rewind(&mut self, version: u64) {
        self.position = Some(version);
    }

    /// The next changes; none if there were none for a while. Outlasts any outage once it has a position. Before, a failure is more likely
    /// a mistake.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        loop {
            let was_working = self.pause.is_none();
            match self.paced_round(Duration::MAX).await {
                Err(failure) if failure.is_transient() && self.position.is_some() => {
                    if was_working {
                        self.nodes.notify(&format!("{failure}\nTrying again until a node responds"));
                    }
                }
                changes => return changes,
            }
        }
    }

    /// A round that pauses first if the last one has failed.
    pub(crate) async fn paced_round(&mut self, wait_max: Duration) -> Result<Vec<Change>> {
        if let Some((_, end)) = self.pause {
            sleep_until(end).await;
        }
        self.round(wait_max).await.inspect_err(|_| {
            let pause = self.pause.map_or(RETRY_PAUSES.0, |(last, _)| RETRY_PAUSES.1.min(last * 2));
            self.pause = Some((pause, Instant::now() + pause));
        })
    }

    /// Asks each node once. A poll waits `wait_max` for a change at most.
    pub(crate) async fn round(&mut self, wait_max: Duration) -> Result<Vec<Change>> {
        let runtime = Handle::current().id();
        self.round.take_if(|(driver, _)| *driver != runtime);
        let (_, round) = self.round.get_or_insert_with(|| {
            let may_list = self.known.is_some() && self.position >= Some(self.listed_at);
            let source = Source {
                nodes: self.nodes.quiet(self.is_quiet || self.pause.is_some()),
                wait_max: wait_max.min(WAIT_MAX),
                filter: self.filter.clone(),
                may_skip: self.is_accepted && !may_list,
            };
            let round: BoxFuture<'static, Page> = match (self.position, self.start) {
                (None, Start::Listing(version)) => Box::pin(source.list(self.nodes.in_order(), version)),
                (position, _) => Box::pin(source.poll(position, self.history_id.clone(), may_list)),
            };
            (runtime, Mutex::new(round))
        });
        let page = round.get_mut().unwrap_or_else(PoisonError::into_inner).await;
        self.round = None;
        let Page { mut changes, version, history_id, is_listing } = page?;
        if is_listing {
            if self.is_foreign(history_id.as_deref()) {
                self.nodes.notify("the cluster has lost data or was restored: the watch goes on with the keys that it has now");
            }
            changes = self.differences(changes, version)?;
            (self.position, self.listed_at, self.history_id) = (Some(version), version, history_id);
        } else {
            // Only ever forward: this node may be behind the last one.
            self.position = self.position.max(Some(version));
            self.history_id = history_id.or(self.history_id.take());
            self.is_accepted = true;
        }
        self.pause = None;
        self.remember(&changes);
        Ok(changes)
    }

    /// The differences between a listing and the known keys, and `synced`.
    fn differences(&mut self, mut changes: Vec<Change>, version: u64) -> Result<Vec<Change>> {
        let synced = changes.pop();
        let mut gone = self.known.get_or_insert_default().clone();
        changes.retain(|put| {
            put.key.as_ref().and_then(|key| gone.remove(key)).is_none_or(|known| known != put.fingerprint())
        });
        for key in gone.into_keys() {
            let delete = json!({"event": "delete", "key": key, "version": version});
            changes.push(Change::parse(delete.to_string())?);
        }
        if self.position.is_some() {
            changes.sort_by_key(|change| change.version);
        }
        changes.extend(synced);
        Ok(changes)
    }

    fn remember(&mut self, changes: &[Change]) {
        let Some(known) = &mut self.known else { return };
        for change in changes {
            match (change.event.as_str(), &change.key) {
                ("put", Some(key)) => known.insert(key.clone(), change.fingerprint()),
                ("delete", Some(key)) => known.remove(key),
                _ => None,
            };
        }
    }
}

/// The response to a long poll, or a listing.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub changes: Vec<Change>,
    pub version: u64,
    pub history_id: Option<String>,
    pub is_listing: bool,
}

impl Page {
    /// An empty page up to the version that a 410 names, if the keys have not changed until then.
    fn skipped(response: &Response) -> Option<Page> {
        #[derive(Deserialize)]
        struct Body {
            resume_from: u64,
        }
        let body = (response.status == 410).then_some(&response.body)?;
        let Body { resume_from } = serde_json::from_slice(body).ok()?;
        Some(Page { changes: Vec::new(), version: resume_from, history_id: None, is_listing: false })
    }

    fn of(mut response: Response, min_version: u64) -> Result<Page> {
        let page = match response.listing.take() {
            Some(listing) => *listing,
            None => Page::polled(&response)?,
        };
        if page.version < min_version {
            let message = format!("it is at version {}, not yet at {min_version}", page.version);
            let error = Error::new(Cause::Unavailable, message);
            return Err(error.with(|rejection| rejection.code = Some("not_caught_up".into())));
        }
        Ok(page)
    }

    fn polled(response: &Response) -> Result<Page> {
        #[derive(Deserialize)]
        struct Body<'a> {
            #[serde(borrow)]
            events: Vec<&'a RawValue>,
            version: u64,
            history_id: Option<String>,
        }
        let Body { events, version, history_id } = response.parse(Effect::Read)?;
        let changes =
            events.iter().map(|event| Change::parse(event.get().to_owned())).collect::<Result<_>>()?;
        Ok(Page { changes, version, history_id, is_listing: false })
    }
}

/// Where a round gets its page.
struct Source {
    nodes: Nodes,
    wait_max: Duration,
    filter: QueryParams,
    /// The watch goes on past versions that are purged, if they changed none of its keys.
    may_skip: bool,
}

impl Source {
    async fn poll(self, position: Option<u64>, history_id: Option<String>, may_list: bool) -> Result<Page> {
        let wait = match position {
            // The response must come before the timeout of the request.
            Some(_) => (self.nodes.transport.timeout / 2).min(self.wait_max),
            // If the node were lost during this wait, the next one would begin later, and skip changes.
            None => Duration::ZERO,
        };
        let (due_at, mut purged) = (Instant::now() + wait, Vec::new());
        // After a position, every node has the same changes.
        let freshness = &Freshness::new(&self.nodes, position.is_none().then_some(&self.filter));
        // Not as a header, which a proxy might drop.
        let resumed = self.filter.clone().with("from", position).with("history_id", history_id);
        let race = Race::new(&self.nodes, self.nodes.in_order(), |transport: Transport, url| {
            let wait = due_at.saturating_duration_since(Instant::now());
            let query = resumed.clone().with("wait", Some(millis(wait)));
            async move {
                let _admission = freshness.admit(&transport, &url).await?;
                NodeRequest::Get { path: "/watch", query }.send(&transport, &url).await
            }
        });
        let page = self.first_page(race.due_at(due_at), 0, may_list.then_some(due_at), &mut purged).await;
        match page {
            // At these nodes, because another one may be behind what was delivered.
            Err(error) if error.is(Cause::HistoryGone) && may_list => self.list(purged, 0).await,
            page => page,
        }
    }

    async fn list(self, nodes: Vec<Node>, min_version: u64) -> Result<Page> {
        let filter = &self.filter;
        let freshness = &Freshness::new(&self.nodes, Some(filter));
        let race = Race::new(&self.nodes, nodes, |transport, url| async move {
            let _admission = freshness.admit(&transport, &url).await?;
            listing::list(&transport, &url, filter.clone()).await
        });
        self.first_page(race, min_version, None, &mut Vec::new()).await
    }

    /// `purged` gets the nodes that no longer have the changes. With `lists_at` their listing will do, so a silent node is not waited out.
    async fn first_page(
        &self,
        mut race: Race<'_>,
        min_version: u64,
        lists_at: Option<Instant>,
        purged: &mut Vec<Node>,
    ) -> Result<Page> {
        let (mut failure, mut gone) = (invalid("no URL names a node"), None);
        loop {
            let landed = match lists_at.filter(|_| !purged.is_empty()) {
                Some(at) => {
                    timeout_at(at.max(Instant::now()) + PURGED_PATIENCE, race.next()).await.ok().flatten()
                }
                None => race.next().await,
            };
            let Some((node, sent)) = landed else { break };
            let page = |response| match Page::skipped(&response).filter(|_| self.may_skip) {
                Some(page) => Ok(page),
                None => Page::of(response, min_version),
            };
            let error = match sent.and_then(page) {
                Ok(page) => {
                    self.nodes.note_reached();
                    return Ok(page);
                }
                // One that was restarted has forgotten what another one still has.
                Err(error) if error.is(Cause::HistoryGone) => {
                    purged.push(node);
                    gone.insert(error).clone()
                }
                // Another node would say the same.
                Err(error) if error.code().is_some() && !error.is_transient() => return Err(error),
                Err(error) if error.is(Cause::Unavailable) && error.code().is_some() => {
                    error.map(|message| format!("{}: {message}", node.url))
                }
                Err(error) => error,
            };
            if let Some(next) = race.successor() {
                self.nodes.notify(&format!("{}; trying {next}", error.first_line()));
            }

            // One that has responded says more than one that was not there.
            failure = match failure.is(Cause::Unavailable) && error.code().is_none() {
                true => failure.map(|message| format!("{message}\n{error}")),
                false => error,
            };
        }
        Err(gone.unwrap_or(failure))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_ignores_only_line_breaks() {
        let fingerprint = |value: &str, version: u64| {
            let event = format!(r#"{{"event":"put","key":"k","value":{value},"version":{version}}}"#);
            Change::parse(event).unwrap().fingerprint()
        };
        let plain = fingerprint("[1,\n2]", 1);
        assert_eq!([fingerprint("[1,\r\n2]", 1), fingerprint("[1,\r2]", 1)], [plain; 2]);
        for other in [fingerprint("[1,\n3]", 1), fingerprint("[0,\n2]", 1), fingerprint("[1,\n2]", 2)] {
            assert_ne!(other, plain);
        }
    }
}
