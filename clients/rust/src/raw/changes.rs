//! The changes of some keys, from whichever node has them.
//!
//! Each long poll continues from the version of the last one, so any node can give the next. A watch that began with a listing remembers
//! the keys that it has delivered. When no node has the history any more, it lists again and delivers the differences.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::{Attempts, BaseUrl, Effect, NodeRequest, Nodes, QueryParams, Response, listing, millis};
use crate::error::{Cause, Error, Result, invalid};
use crate::value::{Value, present};

/// The pauses after rounds in which no node could respond grow from the first to the second.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// The longest time for which a node is asked to wait for a change.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Where a watch begins.
#[derive(Clone, Copy)]
pub enum Start {
    Now,
    After(u64),
    /// With a `put` for each existing key and a `synced`, as of this version or a later one.
    Listing(u64),
}

/// An event of `/watch`.
#[derive(Deserialize)]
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
    fn parse(json: &Value) -> Result<Change> {
        let change = serde_json::from_str(json.as_json());
        let unreadable =
            |error| Error::new(Cause::Other, format!("the event is not one of a quorate node: {error}"));
        Ok(Change { json: json.as_json().to_owned(), ..change.map_err(unreadable)? })
    }

    /// Identifies the write. The version alone does not, because a cluster that starts empty reuses versions.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.version);
        // Server-sent events do not keep the kind of a line break.
        let lines = self.value.iter().flat_map(|value| value.as_json().split(['\r', '\n']));
        lines.for_each(|line| hasher.write(line.as_bytes()));
        hasher.finish()
    }
}

#[derive(Deserialize)]
struct Page {
    events: Vec<Value>,
    version: u64,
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
    attempts: Attempts,
}

impl Changes {
    pub fn new(nodes: &Nodes, key: Option<&str>, prefix: Option<&str>, start: Start) -> Changes {
        let filter = QueryParams::default().with("key", key).with("prefix", prefix);
        let position = if let Start::After(version) = start { Some(version) } else { None };
        Changes {
            nodes: nodes.detached(),
            filter,
            start,
            position,
            known: None,
            listed_at: 0,
            attempts: Attempts::default(),
        }
    }

    pub fn position(&self) -> Option<u64> {
        self.position
    }

    /// Goes on after this version instead of that of its listing.
    pub(crate) fn rewind(&mut self, version: u64) {
        self.position = Some(version);
    }

    /// The next changes; none if there were none for a while. Outlasts any outage once it has a position. Before, a failure is more likely
    /// a mistake.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        let mut pause = RETRY_PAUSES.0;
        loop {
            match self.round().await {
                Err(failure) if failure.is_transient() && self.position.is_some() => {
                    self.nodes
                        .remark(&self.attempts, &format!("{failure}\nTrying again until a node responds"));
                    self.attempts.is_quiet = true;
                    tokio::time::sleep(pause).await;
                    pause = RETRY_PAUSES.1.min(pause * 2);
                }
                changes => return changes,
            }
        }
    }

    /// Asks each node once.
    pub(crate) async fn round(&mut self) -> Result<Vec<Change>> {
        let (urls, mut failure, mut purged) = (self.nodes.urls(), invalid("no URL names a node"), None);
        for (nth, url) in urls.iter().enumerate() {
            let polled = match (self.position, self.start) {
                (None, Start::Listing(version)) => self.list(url, version).await,
                _ => self.poll(url).await,
            };
            failure = match polled {
                Ok(changes) => return Ok(changes),
                // One that was restarted has forgotten what another one still has.
                Err(error) if error.is(Cause::HistoryGone) => purged.insert((url, error)).1.clone(),
                // Another node would say the same.
                Err(error) if error.code().is_some() && !error.is_transient() => return Err(error),
                Err(error) if error.is(Cause::Unavailable) && error.code().is_some() => {
                    error.map(|message| format!("{url}: {message}"))
                }
                // One that has responded says more than one that was not there.
                Err(error) if failure.is(Cause::Unavailable) && nth + 1 == urls.len() => {
                    failure.map(|message| format!("{message}\n{error}"))
                }
                Err(error) => error,
            };
            if let Some(next) = urls.get(nth + 1) {
                self.nodes.remark(&self.attempts, &format!("{}; trying {next}", failure.first_line()));
            }
        }
        match purged {
            // At this node, because another one may be behind what was delivered.
            Some((url, _)) if self.known.is_some() && self.position >= Some(self.listed_at) => {
                self.list(url, 0).await
            }
            Some((_, error)) => Err(error),
            None => Err(failure),
        }
    }

    async fn poll(&mut self, url: &BaseUrl) -> Result<Vec<Change>> {
        let wait = match self.position {
            // The response must come before the timeout of the request.
            Some(_) => (self.nodes.transport.timeout / 2).min(WAIT_MAX),
            // If the node were lost during this wait, the next one would begin later, and skip changes.
            None => Duration::ZERO,
        };
        let query = self.filter.clone().with("from", self.position).with("wait", Some(millis(wait)));
        let request = NodeRequest::Get { path: "/watch", query };
        let (changes, version) = parse(&self.nodes.attempt(url, &request, &mut self.attempts).await?)?;
        // Only ever forward: this node may be behind the last one.
        self.advance(url, version.max(self.position.unwrap_or_default()), &changes);
        Ok(changes)
    }

    /// The differences between this node's keys and the known ones, and `synced`.
    async fn list(&mut self, url: &BaseUrl, min_version: u64) -> Result<Vec<Change>> {
        let response =
            self.nodes.judge(listing::list(&self.nodes.transport, url, self.filter.clone()).await)?;
        let (mut changes, version) = parse(&response)?;
        if version < min_version {
            let error = Error::new(
                Cause::Unavailable,
                format!("it is at version {version}, not yet at {min_version}"),
            );
            return Err(error.with(|rejection| rejection.code = Some("not_caught_up".into())));
        }
        let synced = changes.pop();
        let mut gone = self.known.get_or_insert_default().clone();
        changes.retain(|put| put.key.as_ref().and_then(|key| gone.remove(key)) != Some(put.fingerprint()));
        for key in gone.into_keys() {
            changes.push(Change::parse(&Value::new(
                &json!({"event": "delete", "key": key, "version": version}),
            )?)?);
        }
        if self.position.is_some() {
            changes.sort_by_key(|change| change.version);
        }
        changes.extend(synced);
        self.listed_at = version;
        self.advance(url, version, &changes);
        Ok(changes)
    }

    fn advance(&mut self, url: &BaseUrl, version: u64, changes: &[Change]) {
        self.nodes.prefer(url);
        (self.position, self.attempts.is_quiet) = (Some(version), false);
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

fn parse(response: &Response) -> Result<(Vec<Change>, u64)> {
    let Page { events, version } = response.parse(Effect::Read)?;
    Ok((events.iter().map(Change::parse).collect::<Result<_>>()?, version))
}
