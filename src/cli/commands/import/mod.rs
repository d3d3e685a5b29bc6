//! `quorate import`: the keys of a file, into a running cluster.
//!
//! The input is read once, and each record is checked and spooled ([`check`]) before the first write. So a pipe
//! works like a file, what is written is what was checked, and the memory holds a few batches. [`reconcile`](crate::cli::reconcile)
//! does the rest.

mod check;
mod prune;
mod summary;

use std::cell::RefCell;
use std::path::PathBuf;

use clap::Args;

use self::check::Check;
use super::kv::AckOptions;
use crate::cli::CliError;
use crate::cli::bulk::warn_of_open_prefix;
use crate::cli::formats::{Format, tree};
use crate::cli::output::print;
use crate::cli::process::interrupt;
use crate::cli::reconcile::{DeleteCap, Destination, Options, Tally};
use crate::cli::remote::Target;
use crate::cli::source::Input;
use crate::store::consul::Item;

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// The file, which may be gzipped; - for standard input
    file: PathBuf,
    /// The format of the file, if it cannot be detected
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,
    /// Read nested JSON, YAML or TOML, and make a key of each leaf, such as db/host
    #[arg(long)]
    tree: bool,
    /// Leave only scalars, as Traefik needs them: a list becomes keys such as servers/0/url
    #[arg(long, requires = "tree")]
    flatten: bool,
    /// Delete the keys below --prefix, which must end in /, that the tree lacks
    #[arg(long, requires_all = ["tree", "prefix"])]
    prune: bool,
    /// If --prune would delete more than N keys, list them, write nothing and exit with 4. By default, it deletes neither all keys of the directory, nor more than half of them and more than ten
    #[arg(long, value_name = "N", requires = "prune")]
    max_deletes: Option<u64>,
    /// Add this prefix to every key
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Write only the keys that do not exist yet
    #[arg(long)]
    keep_existing: bool,
    /// Leave out the keys that the cluster's limits or the token do not allow, instead of writing nothing
    #[arg(long)]
    skip_invalid: bool,
    /// Check the file and list the first new (+) and changed (~) keys and all deleted (-) ones, but write nothing. A read token is enough
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    acks: AckOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn import(args: ImportArgs) -> Result<(), CliError> {
    if args.prune && !args.prefix.as_ref().is_some_and(|prefix| prefix.ends_with('/')) {
        return Err(CliError::Usage("--prune needs a --prefix that ends in /".into()));
    }

    let input = Input::open(&args.file)?;
    let tally = RefCell::new(Tally::new("import", &args.target, args.dry_run));
    interrupt::run(&tally, run(&args, input, &tally), |summary| print(&summary)).await
}

/// Returns the summary.
async fn run(args: &ImportArgs, input: Input, tally: &RefCell<Tally>) -> Result<String, CliError> {
    let mut destination = Destination::open(&args.target, args.dry_run).await?;
    let prefix = args.prefix.as_deref().unwrap_or_default();
    if args.tree {
        warn_of_open_prefix(prefix);
    }

    let check = Check {
        format: args.format,
        is_tree: args.tree,
        flattens: args.flatten,
        skips_invalid: args.skip_invalid,
        needs_keys: args.prune,
        prefix: prefix.to_owned(),
        limits: destination.limits.clone(),
    };
    let mut checked = input.read(move |file, name| check.run(file, name)).await?;

    let is_dump = matches!(checked.format, Format::Consul | Format::Etcd);
    let mut options = Options {
        acks: args.acks.query(),
        is_dry_run: args.dry_run,
        is_json: args.target.json,
        prefers_atomic: args.tree,
        keeps_existing: args.keep_existing,
        max_deletes: args.max_deletes.map(DeleteCap::Given),
        is_equivalent: if is_dump { has_same_bytes } else { |_, _| false },
        basis: None,
    };
    if args.prune {
        destination.limits.token.warn_unless_covers(prefix, "prune");
        let stored = destination.keys_below(prefix).await?;
        options.max_deletes.get_or_insert(DeleteCap::OfDirectory(stored.len() as u64));
        checked.spool = prune::edits(&destination, stored, &checked, args.flatten).await?;
        // An exported tree has bytes as a string, and its import must change nothing.
        options.is_equivalent = |stored, wanted| tree::is_leaf_of(wanted, stored);
    }

    destination.apply(&checked.spool, &options, tally).await?;
    Ok(summary::summary(args, &checked, &tally.borrow()))
}

/// A dump of Consul or etcd has bytes, and does not say how they are stored.
fn has_same_bytes(stored: &str, wanted: &str) -> bool {
    let content = |json| {
        let Item { bytes, flags, .. } = Item::parse(json, 0);
        (bytes, flags)
    };
    content(stored) == content(wanted)
}
