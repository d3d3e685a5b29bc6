//! The one line that an import prints on standard output.

use clap::ValueEnum;
use serde_json::json;

use super::ImportArgs;
use super::check::Checked;
use crate::cli::bulk::keys;
use crate::cli::reconcile::Tally;

pub(super) fn summary(args: &ImportArgs, checked: &Checked, tally: &Tally) -> String {
    let Checked { format, invalid: skipped, left_out, .. } = *checked;
    let Tally { overwritten, unchanged, kept, held, .. } = *tally;
    let deleted = tally.deleted.len();
    let imported = tally.written + unchanged;
    if args.target.json {
        let mut summary = json!({
            "format": format, "dry_run": args.dry_run, "written": imported, "unchanged": unchanged,
            "kept": kept, "held": held, "skipped": skipped, "left_out": left_out, "deleted": deleted,
            "deleted_keys": tally.deleted, "versions": tally.undo.json(),
        });
        if args.dry_run {
            summary["existing"] = (overwritten + unchanged + kept + held).into();
        }
        return format!("{summary}\n");
    }

    let verb = if args.dry_run { "would import" } else { "imported" };
    let format = format.to_possible_value().unwrap_or_default();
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
