//! The changes of the selected keys from a version on, and what undoing some of them leaves of a key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use quorate_client::{KeyChange, KeyState};

use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::formats::is_held_lock;
use crate::cli::key_history::{PAGE_CHANGES, Page, Selection, Steps, transaction_of};
use crate::cli::versions::Versions;

/// Changes of the first page. Most reads need no more, and a pass must be quick to get between two writes of a key.
const FIRST_PAGE_CHANGES: u64 = 200;

/// The reason for leaving a key out.
pub(super) const HAS_EXPIRED: &str = "it has expired";

#[derive(Default)]
pub(super) struct Changes {
    /// The changes of each key, oldest first.
    pub by_key: BTreeMap<String, Vec<KeyChange>>,
    /// No change up to this version is missing.
    pub version: u64,
    /// The commands that some of them are steps of.
    pub commands: BTreeSet<Steps>,
    /// Where the history began at the last read.
    pub first: u64,
    /// The node's clock at that read.
    now_unix_ms: u64,
}

/// A key after an undo.
#[derive(Clone, Copy)]
pub(super) struct Undone<'a> {
    /// `None` if it is not to exist.
    pub state: Option<&'a KeyState>,
    /// The change that has replaced `state`, if that is an earlier state of the key.
    pub replaced_by: Option<&'a KeyChange>,
    /// Why its earlier value does not return.
    pub left_out: Option<&'static str>,
    /// A later change, which must stay, is in the way.
    pub has_changed: bool,
}

impl<'a> Undone<'a> {
    pub(super) fn at(state: Option<&'a KeyState>) -> Undone<'a> {
        Undone { state, replaced_by: None, left_out: None, has_changed: false }
    }

    /// The key as it was before `change`.
    pub(super) fn before(change: &'a KeyChange) -> Undone<'a> {
        Undone { replaced_by: Some(change), ..Undone::at(change.before.as_ref()) }
    }

    pub(super) fn left_out(self, reason: &'static str) -> Undone<'a> {
        Undone { left_out: Some(reason), ..self }
    }
}

/// Whether `versions` name the change, or another version of its transaction.
pub(super) fn is_among(change: &KeyChange, versions: &Versions) -> bool {
    versions.overlaps(&transaction_of(change))
}

pub(super) fn is_expiry(change: &KeyChange) -> bool {
    change.reason.as_deref() == Some("expired")
}

/// Whether a lease, a session or a lock holds a key in this state.
pub(super) fn is_held(state: &KeyState) -> bool {
    state.value.as_ref().is_none_or(|value| state.ttl.is_some() && is_held_lock(value.as_json()))
}

impl Changes {
    /// Adds the changes from the transaction of `version` on, or none if that fails.
    pub(super) async fn read(
        &mut self,
        session: &Session,
        selection: &Selection,
        version: u64,
    ) -> Result<(), CliError> {
        let is_wanted = |change: &KeyChange| *transaction_of(change).end() >= version;
        let mut newest_first = Vec::new();
        let mut page = Page::read(session, selection, None, FIRST_PAGE_CHANGES).await?;
        let through = page.history.version;
        loop {
            check_complete(&page, version, session)?;

            self.commands.extend(page.node.commands.drain(..));
            let is_last = page.history.next.is_none() || !page.history.changes.iter().all(is_wanted);
            newest_first.extend(page.history.changes.drain(..).filter(is_wanted));
            if is_last {
                break;
            }
            page = Page::read(session, selection, Some(&page), PAGE_CHANGES).await?;
        }

        for change in newest_first.into_iter().rev() {
            self.by_key.entry(change.key.clone()).or_default().push(change);
        }
        self.version = through;
        self.first = page.history.first;
        self.now_unix_ms = page.node.now_unix_ms;
        Ok(())
    }

    /// Returns true if the TTL of what a change has replaced would have run out by now, however much of it was left.
    pub(super) fn would_have_expired(&self, change: &KeyChange) -> bool {
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(self.now_unix_ms);
        let age = change.applied.and_then(|applied| now.duration_since(applied).ok()).or(change.min_age);
        age.zip(change.before.as_ref().and_then(|before| before.ttl)).is_some_and(|(age, ttl)| ttl <= age)
    }

    /// Adds the changes since the last read. Returns false if the history shows nothing newer, or has a gap by now.
    pub(super) async fn catch_up(&mut self, session: &Session, selection: &Selection) -> bool {
        let known = self.version;
        self.read(session, selection, known + 1).await.is_ok() && self.version > known
    }
}

/// Every page is checked: the node drops changes meanwhile, and after a failover another one responds. A history
/// never begins within a transaction.
fn check_complete(page: &Page, version: u64, session: &Session) -> Result<(), CliError> {
    if page.history.first > version {
        return Err(CliError::Failed(format!(
            "{}, so it cannot undo version {version}; nothing was written\n\
             Use --backup FILE instead. In raft mode, another member may have more: docs/undo.md",
            page.beginning()
        )));
    }

    if page.history.version < session.version {
        let problem = "too few followers hold the newest changes; nothing was written, try again";
        return Err(CliError::Unavailable(problem.into()));
    }
    Ok(())
}
