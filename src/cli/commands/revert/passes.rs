//! A revert from the key history, while other clients go on writing.
//!
//! Each *pass* turns the changes that it has read into edits, which are made only to keys that have not changed
//! since. One such key stops an atomic pass, and is skipped by a pass in several steps. The next pass then reads
//! the newer changes too, so it sees the whole transaction that has interfered.
//!
//! That ends after [`PASSES_MAX`], or once the revert's own writes have pushed those changes out of the history.
//! `--before` then overwrites such a key, and `--change` keeps it. Both name it.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::mem;

use quorate_client::KeyChange;

use super::changes::{Changes, Undone, is_among, is_expiry};
use super::rescue::Rescue;
use super::{Outcome, RevertArgs, before, change, report};
use crate::cli::CliError;
use crate::cli::formats::Notes;
use crate::cli::key_history::{Selection, transaction_of};
use crate::cli::output::remark;
use crate::cli::reconcile::{Basis, Destination, Edit, Options, Tally};
use crate::store::{Ttl, Value};

const PASSES_MAX: u32 = 50;

pub(super) struct Passes<'a> {
    args: &'a RevertArgs,
    selection: &'a Selection,
    changes: Changes,
    /// The keys that are not read again. Once there is one, `changes` may lack the revert's own writes.
    given_up: BTreeSet<String>,
    rescue: Option<Rescue>,
}

impl<'a> Passes<'a> {
    pub(super) async fn read(
        args: &'a RevertArgs,
        selection: &'a Selection,
        destination: &Destination,
    ) -> Result<Passes<'a>, CliError> {
        let session = &destination.session;
        let span = args.change.as_ref().and_then(|versions| versions.span());
        let first = span.as_ref().map(|span| *span.start()).or(args.before).unwrap_or_default();
        // `--before` may name the next version.
        if span.map_or(first - 1, |span| *span.end()) > session.version {
            let problem = format!("the cluster is only at version {}; nothing was written", session.version);
            return Err(CliError::Usage(problem));
        }

        let mut changes = Changes::default();
        changes.read(session, selection, first).await?;

        let mut all = changes.by_key.values().flatten();
        match &args.change {
            Some(versions) if !all.any(|change| is_among(change, versions)) => {
                return Err(CliError::Usage(format!(
                    "`quorate history` has no change of {selection} at version {versions}; nothing was written\n\
                     It leaves out writes that changed neither value nor TTL, and keys that a lease or a session held"
                )));
            }
            None if changes.by_key.is_empty() => {
                remark(&format!("`quorate history` has no change of these keys from version {first} on"));
            }
            _ => {}
        }
        Ok(Passes { args, selection, changes, given_up: BTreeSet::new(), rescue: None })
    }

    pub(super) async fn run(
        mut self,
        destination: &mut Destination,
        options: Options,
        tally: &RefCell<Tally>,
        outcome: &mut Outcome,
    ) -> Result<(), CliError> {
        let result = self.repeat(destination, options, tally, outcome).await;
        if result.is_ok() || !tally.borrow().may_have_changed() {
            self.rescue.into_iter().for_each(Rescue::discard);
        }
        result
    }

    async fn repeat(
        &mut self,
        destination: &mut Destination,
        mut options: Options,
        tally: &RefCell<Tally>,
        outcome: &mut Outcome,
    ) -> Result<(), CliError> {
        for pass in 1.. {
            let (edits, basis) = self.plan(&tally.borrow(), outcome);
            if !outcome.kept.is_empty() && !self.args.keep_changed && !tally.borrow().has_changed() {
                return Err(report::changed_since(self.args, &outcome.kept, false));
            }

            let spool = destination.spool(edits)?;
            if self.rescue.is_none() && !self.args.dry_run && !spool.is_one_batch() {
                self.rescue = Rescue::save(&spool);
                tally.borrow_mut().advice = self.rescue.as_ref().map(|file| file.advice(&self.args.target));
            }

            options.basis = (!self.args.dry_run).then_some(basis);
            destination.apply(&spool, &options, tally).await?;

            let outdated = mem::take(&mut tally.borrow_mut().outdated);
            if outdated.is_empty() {
                break;
            }
            if !self.changes.catch_up(&destination.session, self.selection).await || pass >= PASSES_MAX {
                self.given_up.extend(outdated);
            }
        }
        Ok(())
    }

    /// Returns the edits that are still to be made, deletes last, and notes in `outcome` what gets none.
    fn plan(&self, tally: &Tally, outcome: &mut Outcome) -> (Vec<Edit>, Basis) {
        // Only `--before` undoes a write that follows its own, and only while it can see it.
        let undoes_all = self.args.before.is_some();
        let has_given_up = !self.given_up.is_empty();
        let is_settled = |key: &str| tally.has_changed_key(key) && (!undoes_all || has_given_up);
        outcome.kept.retain(|key, _| is_settled(key));
        outcome.notes = Notes::default();

        let mut edits = Vec::new();
        let mut existing = HashSet::new();
        for (key, changes) in &self.changes.by_key {
            if is_settled(key) && !(undoes_all && self.given_up.contains(key)) {
                continue;
            }
            let Some(Undone { state, left_out, has_changed }) = self.undo(key, changes) else { continue };
            if let Some(reason) = left_out {
                outcome.notes.leave_out(reason, key);
            }
            if has_changed && let Some(versions) = &self.args.change {
                let first = changes.iter().find(|change| is_among(change, versions));
                outcome.kept.extend(first.map(|change| (key.clone(), change.version)));
            }

            let now = changes.last().and_then(|change| change.after.as_ref());
            if state == now {
                continue;
            }
            existing.extend(now.and_then(|now| now.value.as_ref()).map(|_| key.clone()));
            edits.push(match state.and_then(|state| Some((state.value.as_ref()?, state.ttl))) {
                Some((value, ttl)) => {
                    let value = Value::from_json_text(value.as_json());
                    Edit::Write { key: key.clone(), value, ttl: ttl.and_then(Ttl::new) }
                }
                None => Edit::Delete { key: key.clone() },
            });

            if undoes_all {
                let undone = changes
                    .iter()
                    .filter(|change| !is_expiry(change) && !is_among(change, &tally.undo.versions));
                outcome.transactions.extend(undone.map(|change| *transaction_of(change).start()));
            }
        }

        edits.sort_by_key(Edit::is_delete);
        (edits, Basis { version: self.changes.version, existing, overwrites: undoes_all && has_given_up })
    }

    fn undo<'b>(&self, key: &str, changes: &'b [KeyChange]) -> Option<Undone<'b>> {
        let Some(versions) = &self.args.change else {
            return before::undo(changes, matches!(self.selection, Selection::Key(_)));
        };
        if self.given_up.contains(key) {
            return Some(Undone { has_changed: true, ..Undone::at(changes.last()?.after.as_ref()) });
        }
        change::undo(changes, versions)
    }
}
