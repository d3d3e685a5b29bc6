//! `quorate revert`: gives keys the values that they had.
//!
//! It has three sources for [`reconcile`](crate::cli::reconcile). [`change`] undoes some transactions, and [`before`]
//! all from a version on: both are rules for one key of the history, which [`passes`] applies. [`backup`] reads a file.

mod backup;
mod before;
mod change;
mod changes;
mod passes;
mod report;
mod rescue;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{ArgGroup, Args};

use self::passes::Passes;
use super::kv::AckOptions;
use crate::cli::CliError;
use crate::cli::bulk::warn_of_open_prefix;
use crate::cli::formats::Notes;
use crate::cli::key_history::Selection;
use crate::cli::output::{print, printable};
use crate::cli::process::interrupt;
use crate::cli::reconcile::{DeleteCap, Destination, Named, Options, Tally};
use crate::cli::remote::Target;
use crate::cli::versions::Versions;

/// The reason for leaving a key out.
const WAS_HELD: &str = "a lock, a lease or a session held it then";

#[derive(Args)]
#[command(group(ArgGroup::new("keys")), group(ArgGroup::new("source").required(true)))]
pub(crate) struct RevertArgs {
    /// Revert only this key
    #[arg(group = "keys")]
    key: Option<String>,
    /// Revert only the keys with this prefix
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, group = "keys")]
    prefix: Option<String>,
    /// Revert every key
    #[arg(long, group = "keys")]
    all: bool,
    /// Undo the transactions of these versions and no others, such as 7,394-694. `quorate history` lists them
    #[arg(long, value_name = "VERSIONS", group = "source")]
    change: Option<Versions>,
    /// Write nothing unless the cluster has this history_id. In another history, the same versions are other changes
    #[arg(long, value_name = "ID", conflicts_with = "backup")]
    history_id: Option<String>,
    /// If keys have changed since --change, keep those changes and undo the rest, instead of exiting with 4
    #[arg(long, conflicts_with_all = ["before", "backup"])]
    keep_changed: bool,
    /// Undo the change of this version, all of its transaction, and every later one, whoever made it
    #[arg(long, value_name = "VERSION", group = "source", requires = "keys", value_parser = clap::value_parser!(u64).range(1..))]
    before: Option<u64>,
    /// Take the values from a file of `quorate backup` or `quorate export`, which may be gzipped; - for standard input
    #[arg(long, value_name = "FILE", group = "source", requires = "keys")]
    backup: Option<PathBuf>,
    /// List the first new (+) and changed (~) keys and all deleted (-) ones, but write nothing. A read token is enough
    #[arg(long)]
    dry_run: bool,
    /// If more than N keys would be deleted, list them, write nothing and exit with 4
    #[arg(long, value_name = "N")]
    max_deletes: Option<u64>,
    #[command(flatten)]
    acks: AckOptions,
    #[command(flatten)]
    target: Target,
}

/// What a source adds to the [`Tally`].
#[derive(Default)]
struct Outcome {
    /// The keys whose earlier values must not return.
    notes: Notes,
    /// The keys with a later change, which `--change` keeps. Each has the first version that was to be undone.
    kept: BTreeMap<String, u64>,
    /// The first version of each transaction that `--before` undoes.
    transactions: BTreeSet<u64>,
}

pub(crate) async fn revert(args: RevertArgs) -> Result<(), CliError> {
    // An unset variable in a script must not revert the store.
    if args.prefix.as_deref() == Some("") {
        return Err(CliError::Usage("--prefix is empty: to revert every key, use --all".into()));
    }

    let mut tally = Tally::new("revert", &args.target, args.dry_run);
    tally.named = Some(Named::default());
    let tally = RefCell::new(tally);

    let work = async {
        let mut outcome = Outcome::default();
        let result = run(&args, &tally, &mut outcome).await;

        outcome.notes.print();
        report::list_kept(&outcome.kept);
        report::list_undone(&args, &tally.borrow(), &outcome);
        result.map(|()| outcome)
    };
    let finish = |outcome: Outcome| {
        print(&report::summary(&args, &tally.borrow(), &outcome))?;
        if outcome.kept.is_empty() || args.keep_changed {
            return Ok(());
        }
        Err(report::changed_since(&args, &outcome.kept, true))
    };
    interrupt::run(&tally, work, finish).await
}

async fn run(args: &RevertArgs, tally: &RefCell<Tally>, outcome: &mut Outcome) -> Result<(), CliError> {
    let selection = Selection::new(args.key.as_ref(), args.prefix.as_ref());
    let mut destination = Destination::open(&args.target, args.dry_run).await?;
    if let Some(meant) = &args.history_id
        && destination.limits.history_id.as_ref() != Some(meant)
    {
        let found = destination.limits.history_id.as_deref().unwrap_or("none");
        return Err(CliError::Failed(printable(&format!(
            "these versions are of the history {meant}, but the cluster has {found}: it is another cluster, or has \
             lost its data since; nothing was written"
        ))));
    }
    if let Selection::Prefix(prefix) = &selection {
        warn_of_open_prefix(prefix);
        destination.limits.token.warn_unless_covers(prefix, "revert");
    }

    let options = Options {
        acks: args.acks.query(),
        is_dry_run: args.dry_run,
        is_json: args.target.json,
        prefers_atomic: true,
        keeps_existing: false,
        max_deletes: args.max_deletes.map(DeleteCap::Given),
        is_equivalent: |_, _| false,
        basis: None,
    };
    let Some(path) = &args.backup else {
        let passes = Passes::read(args, &selection, &destination).await?;
        return passes.run(&mut destination, options, tally, outcome).await;
    };

    let edits = backup::read(&mut destination, &selection, path, &mut outcome.notes).await?;
    let spool = destination.spool(edits)?;
    destination.apply(&spool, &options, tally).await
}
