//! What a revert says at its end.

use std::collections::BTreeMap;

use serde_json::json;

use super::{Outcome, RevertArgs};
use crate::cli::CliError;
use crate::cli::bulk::keys;
use crate::cli::formats::Notes;
use crate::cli::output::{is_stderr_in_use, list, shell_word, shown_key};
use crate::cli::reconcile::Tally;

fn overwritten_keys(tally: &Tally) -> impl Iterator<Item = &String> {
    let written = tally.named.iter().flat_map(|named| &named.written);
    written.filter_map(|(key, existed)| existed.then_some(key))
}

/// Says what `--before` has undone. One transaction or one key is what the user has named, and ends no job's silence.
pub(super) fn list_undone(args: &RevertArgs, tally: &Tally, outcome: &Outcome) {
    let Some(version) = args.before.filter(|_| !args.target.json && tally.has_changed()) else { return };
    let count = outcome.transactions.len();
    let is_as_named = count <= 1 || args.key.is_some();
    if is_as_named && tally.deleted.is_empty() && !is_stderr_in_use() {
        return;
    }

    if !args.dry_run {
        list(overwritten_keys(tally).map(|key| format!("~ {}", shown_key(key))));
    }
    list([match count {
        1 => format!("--before {version} undoes 1 transaction"),
        _ => format!(
            "--before {version} undoes {count} transactions, whoever made them. --change undoes single ones"
        ),
    }]);
}

/// Lists the keys whose later changes `--change` has kept.
pub(super) fn list_kept(kept: &BTreeMap<String, u64>) {
    let mut notes = Notes::default();
    kept.keys().for_each(|key| notes.add_uncut("changed since, and that change stays", key));
    notes.print();
}

/// The error for those keys, without `--keep-changed`.
pub(super) fn changed_since(args: &RevertArgs, kept: &BTreeMap<String, u64>, has_written: bool) -> CliError {
    let count = kept.len() as u64;
    let verb = if count == 1 { "has" } else { "have" };
    let state = if has_written {
        "meanwhile; the others were reverted"
    } else {
        "since; nothing was written\nTo undo the rest, add --keep-changed"
    };

    // No argument can hold a NUL, so the command would name another key.
    let overwrite = kept.iter().find(|(key, _)| !key.contains('\0')).map(|(key, first)| {
        let dashes = if key.starts_with('-') { "-- " } else { "" };
        let options = args.target.as_options();
        format!(
            "\nTo overwrite such a key: quorate revert --before {first} {options} {dashes}{}",
            shell_word(key)
        )
    });
    CliError::ConditionFailed(format!(
        "{} {verb} changed {state}{}",
        keys(count),
        overwrite.unwrap_or_default()
    ))
}

/// The line for standard output.
pub(super) fn summary(args: &RevertArgs, tally: &Tally, outcome: &Outcome) -> String {
    let Tally { written, held, .. } = *tally;
    let deleted = tally.deleted.len() as u64;
    let left_out = outcome.notes.left_out;
    if args.target.json {
        let mut summary = json!({
            "dry_run": args.dry_run, "reverted": written + deleted, "written": written, "deleted": deleted,
            "deleted_keys": tally.deleted, "overwritten_keys": Vec::from_iter(overwritten_keys(tally)),
            "changed_keys": Vec::from_iter(outcome.kept.keys()),
            "held": held, "left_out": left_out, "versions": tally.undo.json(),
        });
        if args.before.is_some() {
            summary["transactions"] = outcome.transactions.len().into();
        }
        return format!("{summary}\n");
    }

    let verb = if args.dry_run { "would revert" } else { "reverted" };
    let mut line = format!("{verb} {}", keys(written + deleted));
    line.extend((!outcome.kept.is_empty()).then(|| format!("; {} changed since", outcome.kept.len())));
    line.extend((held > 0).then(|| format!("; {held} held and left alone")));
    line.extend((left_out > 0).then(|| format!("; {left_out} left out")));
    line + "\n"
}
