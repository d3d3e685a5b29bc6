//! What has become of the edits so far.

use std::collections::{BTreeMap, BTreeSet};

use super::edit::Edit;
use super::plan::{Action, Step};
use super::preview::list_deletes;
use crate::cli::CliError;
use crate::cli::bulk::{keys, stopped_midway};
use crate::cli::formats::Notes;
use crate::cli::process::interrupt::Progress;
use crate::cli::remote::Target;
use crate::cli::undo::Undo;

/// The keys by their outcome.
#[derive(Default)]
pub(in crate::cli) struct Tally {
    pub written: u64,
    /// The existing keys among those.
    pub overwritten: u64,
    pub deleted: BTreeSet<String>,
    pub unchanged: u64,
    pub kept: u64,
    pub held: u64,
    /// The keys that were not written, because they have changed since the [`Basis`](super::Basis).
    pub outdated: BTreeSet<String>,
    /// Only for a source that has all keys in memory anyway. A key that it plans again then counts once.
    pub named: Option<Named>,
    pub notes: Notes,
    pub undo: Undo,
    /// What to do after an early end, if not to run the command again.
    pub advice: Option<String>,
    /// The name of the command, for its messages.
    command: &'static str,
    is_json: bool,
    is_dry_run: bool,
    /// The keys that are to have a value.
    total: u64,
    /// Sent, with an unknown outcome.
    pub(super) unconfirmed: u64,
    /// The deletes among those.
    pub(super) perhaps_deleted: BTreeSet<String>,
    /// Given up, because every compare-and-swap failed.
    contended: u64,
    /// No more writes may be sent.
    pub(super) is_interrupted: bool,
}

/// The keys behind the counts of a [`Tally`].
#[derive(Default)]
pub(in crate::cli) struct Named {
    /// Each with whether it existed.
    pub written: BTreeMap<String, bool>,
    held: BTreeSet<String>,
}

impl Named {
    /// Returns false if the key was counted like that before.
    fn add(&mut self, key: &str, step: &Step) -> bool {
        match step.action {
            Action::Write => self.written.insert(key.to_owned(), step.version > 0).is_none(),
            Action::Held => self.held.insert(key.to_owned()),
            _ => true,
        }
    }
}

impl Tally {
    pub(in crate::cli) fn new(command: &'static str, target: &Target, is_dry_run: bool) -> Tally {
        let undo = Undo::new(target);
        Tally { command, is_json: target.json, is_dry_run, undo, ..Tally::default() }
    }

    pub(super) fn expect_writes(&mut self, count: u64) {
        self.total = self.written + count;
    }

    pub(super) fn count(&mut self, key: &str, step: &Step) {
        if let Some(warning) = step.warning {
            self.notes.add(warning, key);
        }
        if self.named.as_mut().is_some_and(|named| !named.add(key, step)) {
            return;
        }

        match step.action {
            Action::Write => {
                self.written += 1;
                self.overwritten += u64::from(step.version > 0);
            }
            Action::Delete => _ = self.deleted.insert(key.to_owned()),
            Action::Gone => {}
            Action::Unchanged => self.unchanged += 1,
            Action::Keep => self.kept += 1,
            Action::Held => {
                self.held += 1;
                self.notes.add_uncut(
                    "left alone, because a lock, a session or a lease holds it in the cluster",
                    key,
                );
            }
            Action::Outdated => _ = self.outdated.insert(key.to_owned()),
        }
    }

    pub(super) fn give_up(&mut self, edit: &Edit) {
        let verb = if edit.is_delete() { "deleted" } else { "written" };
        self.contended += 1;
        self.notes.add_uncut(&format!("not {verb}, because another client keeps changing it"), edit.key());
    }

    /// Needs [`Tally::named`].
    pub(in crate::cli) fn has_changed_key(&self, key: &str) -> bool {
        self.deleted.contains(key) || self.named.as_ref().is_some_and(|named| named.written.contains_key(key))
    }

    pub(in crate::cli) fn has_changed(&self) -> bool {
        self.written > 0 || !self.deleted.is_empty()
    }

    pub(in crate::cli) fn may_have_changed(&self) -> bool {
        self.has_changed() || self.unconfirmed > 0
    }

    /// The result of the command, given that of its requests.
    pub(super) fn conclude(&self, sent: Result<(), CliError>) -> Result<(), CliError> {
        let error = match sent {
            Ok(()) if self.contended == 0 => return Ok(()),
            Ok(()) => CliError::Failed(format!("{} could not be written", keys(self.contended))),
            Err(error) => error,
        };
        Err(stopped_midway(error, self.has_changed(), &self.state()))
    }

    /// The same for an error while edits are planned, which may follow the writes of an earlier plan.
    pub(super) fn explain(&self, error: CliError) -> CliError {
        if !self.has_changed() {
            return error;
        }
        let error = error
            .map(|message| format!("in a further pass, for keys that have changed meanwhile: {message}"));
        stopped_midway(error, true, &self.state())
    }
}

impl Progress for Tally {
    fn interrupt(&mut self) -> bool {
        if self.is_dry_run {
            *self = Tally::default();
        }
        self.is_interrupted = true;
        self.unconfirmed > 0
    }

    fn undo(&mut self) -> &mut Undo {
        &mut self.undo
    }

    fn report(&mut self, has_succeeded: bool) {
        // A dry run has listed its deletes, and a summary in JSON has them.
        let is_listed = self.is_dry_run || (self.is_json && has_succeeded);
        if !is_listed {
            list_deletes(&self.deleted);
        }

        for key in &self.perhaps_deleted {
            self.notes.add_uncut("perhaps deleted", key);
        }
        self.notes.print();
        self.undo.print(has_succeeded && !self.is_interrupted, self.unconfirmed > 0);
    }

    fn state(&self) -> String {
        let open = match self.unconfirmed {
            0 if !self.has_changed() => return "Nothing was written.".into(),
            0 => String::new(),
            count => format!(", and perhaps {count} more"),
        };
        let deleted = if self.deleted.is_empty() {
            String::new()
        } else {
            format!(" and deleting {}", self.deleted.len())
        };
        format!(
            "The {} stopped after writing {} of {}{deleted}{open}. {}",
            self.command,
            self.written,
            keys(self.total),
            self.advice.as_deref().unwrap_or("It can be run again.")
        )
    }
}
