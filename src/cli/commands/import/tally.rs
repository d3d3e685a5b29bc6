//! What an import has done so far, and how it says so.

use clap::ValueEnum;
use serde_json::json;

use super::ImportArgs;
use super::plan::{Action, Step};
use super::spool::Put;
use crate::cli::CliError;
use crate::cli::bulk::{keys, stopped_midway};
use crate::cli::formats::{Format, Notes};

/// Numbers of keys.
#[derive(Default)]
pub(super) struct Tally {
    pub total: u64,
    pub skipped: u64,
    pub left_out: usize,
    written: u64,
    deleted: u64,
    /// Sent, with an unknown outcome.
    pub unconfirmed: u64,
    /// Given up, because every compare-and-swap failed.
    contended: u64,
    overwritten: u64,
    unchanged: u64,
    kept: u64,
    held: u64,
    pub notes: Notes,
    /// No more writes may be sent.
    pub is_interrupted: bool,
}

impl Tally {
    pub(super) fn count(&mut self, key: &str, step: &Step) {
        if let Some(warning) = step.warning {
            self.notes.add(warning, key);
        }
        match step.action {
            Action::Write => {
                self.written += 1;
                self.overwritten += u64::from(step.version > 0);
            }
            Action::Delete => self.deleted += 1,
            Action::Gone => {}
            Action::Unchanged => self.unchanged += 1,
            Action::Keep => self.kept += 1,
            Action::Held => {
                self.held += 1;
                self.notes.add_unwritten(
                    "left alone, because a lock, a session or a lease holds it in the cluster",
                    key,
                );
            }
        }
    }

    pub(super) fn give_up(&mut self, put: &Put) {
        let verb = if put.value.is_some() { "written" } else { "deleted" };
        self.contended += 1;
        self.notes.add_unwritten(&format!("not {verb}, because another client keeps changing it"), &put.key);
    }

    /// The result of the import, given that of its requests.
    pub(super) fn conclude(&self, sent: Result<(), CliError>) -> Result<(), CliError> {
        let error = match sent {
            Ok(()) if self.contended == 0 => return Ok(()),
            Ok(()) => CliError::Failed(format!("{} could not be written", keys(self.contended))),
            Err(error) => error,
        };
        Err(stopped_midway(error, self.written + self.deleted > 0, &self.state()))
    }

    /// For an import that ends early.
    pub(super) fn state(&self) -> String {
        let open = match self.unconfirmed {
            0 if self.written + self.deleted == 0 => return "Nothing was written.".into(),
            0 => String::new(),
            count => format!(", and perhaps {count} more"),
        };
        let deleted =
            if self.deleted > 0 { format!(" and deleting {}", self.deleted) } else { String::new() };
        format!(
            "The import stopped after writing {} of {}{deleted}{open}. It can be run again.",
            self.written,
            keys(self.total)
        )
    }

    pub(super) fn summary(&self, format: Format, args: &ImportArgs) -> String {
        let Tally { skipped, left_out, overwritten, unchanged, kept, held, deleted, .. } = *self;
        let imported = self.written + unchanged;
        if args.target.json {
            let mut summary = json!({
                "format": format, "dry_run": args.dry_run, "written": imported, "unchanged": unchanged,
                "kept": kept, "held": held, "skipped": skipped, "left_out": left_out, "deleted": deleted,
            });
            if args.dry_run {
                summary["existing"] = (overwritten + unchanged + kept + held).into();
            }
            return format!("{summary}\n");
        }
        let (verb, format) = (
            if args.dry_run { "would import" } else { "imported" },
            format.to_possible_value().unwrap_or_default(),
        );
        let mut line = format!("{verb} {} (format {})", keys(imported), format.get_name());
        line.extend((unchanged > 0).then(|| format!(", {unchanged} of them unchanged")));
        line += &match (args.keep_existing, args.dry_run) {
            (true, true) => format!(", and keep {kept} existing"),
            (true, false) => format!(", and kept {kept} existing"),
            (false, true) => format!(", overwriting {overwritten}"),
            (false, false) => String::new(),
        };
        if args.prune {
            line += &format!("; {} {deleted}", if args.dry_run { "would delete" } else { "deleted" });
        }
        line.extend((held > 0).then(|| format!("; {held} held and left alone")));
        line.extend((left_out > 0).then(|| format!("; {left_out} left out")));
        line.extend((skipped > 0).then(|| format!("; {skipped} invalid and skipped")));
        line + "\n"
    }
}
