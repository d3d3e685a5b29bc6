//! Reads the key history from a cluster, page by page, for `history` and `revert`.

use std::fmt;
use std::ops::RangeInclusive;

use quorate_client::{History, KeyChange};
use serde::Deserialize;

use super::CliError;
use super::bulk::Session;
use super::output::remark;
use super::remote::{Effect, NodeRequest, QueryParams, parse};
use super::versions::Versions;
use crate::wire::Response;

/// Changes that are asked for at a time.
pub(super) const PAGE_CHANGES: u64 = 5_000;

/// The keys that a command is about.
#[derive(Clone)]
pub(super) enum Selection {
    Key(String),
    Prefix(String),
}

impl Selection {
    /// All keys, if neither is given.
    pub(super) fn new(key: Option<&String>, prefix: Option<&String>) -> Selection {
        let Some(key) = key else { return Selection::Prefix(prefix.cloned().unwrap_or_default()) };
        if key.ends_with('/') {
            remark(&format!("this is only the key {key:?}: for the keys below it, use --prefix"));
        }
        Selection::Key(key.clone())
    }

    pub(super) fn has(&self, key: &str) -> bool {
        match self {
            Selection::Key(own) => key == own,
            Selection::Prefix(prefix) => key.starts_with(prefix),
        }
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Selection::Key(key) => write!(formatter, "the key {key:?}"),
            Selection::Prefix(prefix) if prefix.is_empty() => write!(formatter, "any key"),
            Selection::Prefix(prefix) => write!(formatter, "a key below {prefix:?}"),
        }
    }
}

/// The versions of a change's transaction, or its own.
pub(super) fn transaction_of(change: &KeyChange) -> RangeInclusive<u64> {
    change.transaction.clone().unwrap_or(change.version..=change.version)
}

/// Returns true if a history that begins at `first` may lack steps of a command that began after version `start`.
pub(super) fn may_be_cut(start: u64, first: u64) -> bool {
    first > start.saturating_add(1)
}

/// A response of `/history`.
pub(super) struct Page {
    pub history: History,
    pub node: Node,
    /// As the node has sent it.
    pub json: String,
}

/// What a page says about its node.
#[derive(Deserialize)]
pub(super) struct Node {
    node_id: String,
    max_bytes: u64,
    pub now_unix_ms: u64,
    pub history_id: Option<String>,
    #[serde(default)]
    pub commands: Vec<Steps>,
}

/// The transactions of one command, such as a large import.
#[derive(Clone, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Steps {
    /// The version before its first one.
    pub start: u64,
    /// The first and the last version of each that the history has.
    steps: Vec<(u64, u64)>,
}

impl Steps {
    pub(super) fn each(&self) -> impl ExactSizeIterator<Item = RangeInclusive<u64>> {
        self.steps.iter().map(|(first, last)| *first..=*last)
    }

    pub(super) fn versions(&self) -> Versions {
        let mut versions = Versions::default();
        self.each().for_each(|step| versions.add(step));
        versions
    }
}

impl Page {
    /// Reads the newest page, or the one that follows `previous`.
    pub(super) async fn read(
        session: &Session,
        selection: &Selection,
        previous: Option<&Page>,
        limit: u64,
    ) -> Result<Page, CliError> {
        let query = match selection {
            Selection::Key(key) => QueryParams::default().with("key", Some(key)),
            Selection::Prefix(prefix) => QueryParams::default().with("prefix", Some(prefix)),
        };
        let query = query
            .with("limit", Some(limit))
            .with("before", previous.and_then(|page| page.history.next))
            .with("history_id", previous.and_then(|page| page.node.history_id.as_ref()));

        Page::of(&session.send(&NodeRequest::Get { path: "/history", query }).await?)
    }

    pub(super) fn of(response: &Response) -> Result<Page, CliError> {
        Ok(Page {
            history: parse(response, Effect::Read)?,
            node: parse(response, Effect::Read)?,
            json: String::from_utf8_lossy(&response.body).into_owned(),
        })
    }

    /// Says how far back the history goes.
    pub(super) fn beginning(&self) -> String {
        let node_id = &self.node.node_id;
        match self.node.max_bytes {
            0 => format!("{node_id} keeps no key history, because its KEY_HISTORY_BYTES is 0"),
            _ => format!("the key history of {node_id} begins at version {}", self.history.first),
        }
    }
}
