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

use quorate_client::{KeyChange, KeyState};

use super::changes::{Changes, HAS_EXPIRED, Undone, is_among, is_expiry};
use super::rescue::Rescue;
use super::{Outcome, RevertArgs, before, change, report};
use crate::cli::CliError;
use crate::cli::formats::Notes;
use crate::cli::key_history::{Selection, may_be_cut, transaction_of};
use crate::cli::output::remark;
use crate::cli::reconcile::{Basis, Destination, Edit, Options, Tally};
use crate::cli::undo::command_line;
use crate::cli::versions::Versions;
use crate::store::{Ttl, Value};

const PASSES_MAX: u32 = 50;

/// What a pass undoes.
#[derive(Clone, Copy)]
enum Rule<'a> {
    /// These transactions. A later change stays.
    Change(&'a Versions),
    /// Every change from a version on, also one that follows the revert's own write.
    Before,
    /// The same once the history may lack the revert's own writes: keys that it has given up on are overwritten.
    Overwrite,
}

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
        if let Some(versions) = &args.change
            && matches!(selection, Selection::Prefix(prefix) if prefix.is_empty())
        {
            check_whole(versions, &changes, destination.limits.history_id.as_deref(), args)?;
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

    fn rule(&self) -> Rule<'a> {
        match &self.args.change {
            Some(versions) => Rule::Change(versions),
            None if self.given_up.is_empty() => Rule::Before,
            None => Rule::Overwrite,
        }
    }

    /// Returns the edits that are still to be made, deletes last, and notes in `outcome` what gets none.
    fn plan(&self, tally: &Tally, outcome: &mut Outcome) -> (Vec<Edit>, Basis) {
        let rule = self.rule();
        let is_settled = |key: &str| match rule {
            Rule::Change(_) => tally.has_changed_key(key),
            Rule::Before => false,
            Rule::Overwrite => tally.has_changed_key(key) && !self.given_up.contains(key),
        };
        outcome.kept.retain(|key, _| is_settled(key));
        outcome.notes = Notes::default();

        let mut edits = Vec::new();
        let mut existing = HashSet::new();
        for (key, changes) in self.changes.by_key.iter().filter(|(key, _)| !is_settled(key)) {
            let Some(Undone { state, left_out, has_changed, .. }) = self.undo(rule, key, changes) else {
                continue;
            };
            if let Some(reason) = left_out {
                outcome.notes.leave_out(reason, key);
            }
            if has_changed && let Rule::Change(versions) = rule {
                let first = changes.iter().find(|change| is_among(change, versions));
                outcome.kept.extend(first.map(|change| (key.clone(), change.version)));
            }

            let now = changes.last().and_then(|change| change.after.as_ref());
            if state == now {
                continue;
            }
            existing.extend(now.and_then(|now| now.value.as_ref()).map(|_| key.clone()));
            edits.push(edit_to(key, state));

            match rule {
                Rule::Change(versions) if now.is_none() && was_recreated(changes, versions) => {
                    outcome
                        .notes
                        .add_uncut("it returns, although somebody has created and deleted it since", key);
                }
                Rule::Change(_) => {}
                Rule::Before | Rule::Overwrite => {
                    let undone = changes
                        .iter()
                        .filter(|change| !is_expiry(change) && !is_among(change, &tally.undo.versions));
                    outcome.transactions.extend(undone.map(|change| *transaction_of(change).start()));
                }
            }
        }

        edits.sort_by_key(Edit::is_delete);
        (
            edits,
            Basis { version: self.changes.version, existing, overwrites: matches!(rule, Rule::Overwrite) },
        )
    }

    fn undo<'b>(&self, rule: Rule<'_>, key: &str, changes: &'b [KeyChange]) -> Option<Undone<'b>> {
        let now = changes.last()?.after.as_ref();
        let undone = match rule {
            Rule::Change(_) if self.given_up.contains(key) => Undone { has_changed: true, ..Undone::at(now) },
            Rule::Change(versions) => change::undo(changes, versions)?,
            Rule::Before | Rule::Overwrite => {
                before::undo(changes, matches!(self.selection, Selection::Key(_)))?
            }
        };

        let is_over = undone.replaced_by.is_some_and(|change| self.changes.would_have_expired(change));
        Some(if now.is_none() && is_over {
            Undone { state: None, replaced_by: None, ..undone }.left_out(HAS_EXPIRED)
        } else {
            undone
        })
    }
}

fn edit_to(key: &str, state: Option<&KeyState>) -> Edit {
    let key = key.to_owned();
    match state.and_then(|state| Some((state.value.as_ref()?, state.ttl))) {
        Some((value, ttl)) => {
            Edit::Write { key, value: Value::from_json_text(value.as_json()), ttl: ttl.and_then(Ttl::new) }
        }
        None => Edit::Delete { key },
    }
}

/// Returns true if a key was created after the last of its changes that are to be undone.
fn was_recreated(changes: &[KeyChange], versions: &Versions) -> bool {
    changes
        .iter()
        .rev()
        .take_while(|change| !is_among(change, versions))
        .any(|change| change.before.is_none())
}

/// Fails if `versions` may be only some of the steps of a command: its undo would leave half of the mistake.
fn check_whole(
    versions: &Versions,
    changes: &Changes,
    history_id: Option<&str>,
    args: &RevertArgs,
) -> Result<(), CliError> {
    let mut whole = versions.clone();
    let mut is_partial = false;
    for command in
        changes.commands.iter().filter(|command| command.each().any(|step| versions.overlaps(&step)))
    {
        if may_be_cut(command.start, changes.first) {
            return Err(CliError::Failed(format!(
                "these are steps of a command that began after version {}, and the key history only begins at version \
                 {}, so it may lack the first ones; nothing was written\n\
                 Use --backup FILE, or add a key or --prefix to undo what is left",
                command.start, changes.first
            )));
        }
        is_partial |= !command.each().all(|step| versions.overlaps(&step));
        command.each().for_each(|step| whole.add(step));
    }

    if !is_partial {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "these are only some of the steps of one command; nothing was written\n\
         To undo only a part, add a key or --prefix. To undo all: {}",
        command_line(&whole, history_id, &args.target)
    )))
}
