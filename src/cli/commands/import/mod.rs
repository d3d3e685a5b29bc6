//! `quorate import`: the keys of a file, into a running cluster.
//!
//! The input is read once. Each record is checked against the cluster's [`limits`], and put into a batch in a temporary file
//! ([`spool`]). Only when all of it has passed is each batch compared with the cluster ([`plan`]) and sent ([`send`]). So a pipe works like
//! a file, what is written is what was checked, and the memory holds a few batches. The changes of a tree are sent
//! [`atomic`]ally if they fit into one transaction.

mod atomic;
mod check;
mod lifetimes;
mod limits;
mod plan;
mod preview;
mod prune;
mod send;
mod spool;
mod tally;

use std::cell::RefCell;
use std::io::{self, IsTerminal, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tokio::sync::oneshot;

use self::check::{Check, Checked};
use self::lifetimes::Lifetimes;
use self::limits::Limits;
use self::plan::Planner;
use self::preview::Preview;
use self::send::Sender;
use self::tally::Tally;
use super::kv::AckOptions;
use crate::cli::bulk::{Session, keys, warn_of_open_prefix};
use crate::cli::formats::Format;
use crate::cli::output::{print, printable, remark};
use crate::cli::process::signals::{StopSignals, die_of, ignored};
use crate::cli::remote::Target;
use crate::cli::{CliError, print_error};

/// Batches at a time: enough to hide the round trips and the fsyncs.
const IN_FLIGHT_MAX: usize = 8;
/// The time that the writes in flight get after Ctrl-C.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// The TOML parser allows 80 inline tables with 80 dotted names each, and drops those levels recursively.
const CHECK_STACK_BYTES: usize = 16 << 20;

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
    /// Add this prefix to every key
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Write only the keys that do not exist yet
    #[arg(long)]
    keep_existing: bool,
    /// Leave out the keys that the cluster's limits or the token do not allow, instead of writing nothing
    #[arg(long)]
    skip_invalid: bool,
    /// Check the file and list the first new (+), changed (~) and deleted (-) keys, but write nothing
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

    let (name, input) = open(&args.file)?;
    let (tally, ignored) = (RefCell::new(Tally::default()), ignored());
    let mut signals = StopSignals::catch()?;
    let mut work = Box::pin(run(&args, name, input, &tally));
    let (signal_name, signal) = loop {
        tokio::select! {
            biased;
            kind = signals.next_kind() => if !ignored.contains(&kind.1) { break kind },
            format = &mut work => {
                tally.borrow().notes.print();
                return print(&tally.borrow().summary(format?, &args));
            }
        }
    };
    tally.borrow_mut().is_interrupted = true;
    if tally.borrow().unconfirmed > 0 {
        let _ = tokio::time::timeout(SETTLE_MAX, &mut work).await;
    }
    drop(work);
    let tally = if args.dry_run { Tally::default() } else { tally.take() };
    tally.notes.print();
    print_error(&format!("interrupted by {signal_name}. {}", tally.state()));
    Err(die_of(signal))
}

async fn run(
    args: &ImportArgs,
    name: String,
    input: impl Read + Send + 'static,
    tally: &RefCell<Tally>,
) -> Result<Format, CliError> {
    let session = &Session::open(&args.target).await?;
    let limits = Limits::of(session).await?;
    let rejected =
        |problem: String| CliError::Usage(printable(&format!("{name}: {problem}; nothing was written")));
    let prefix = args.prefix.as_deref().unwrap_or_default();
    let check = Check {
        name: name.clone(),
        format: args.format,
        is_tree: args.tree,
        flattens: args.flatten,
        prunes: args.prune,
        prefix: prefix.to_owned(),
        limits: limits.clone(),
    };
    if args.tree {
        warn_of_open_prefix(prefix);
    }
    // On a thread that nothing joins, so that a signal ends an import whose input is silent.
    let (result, checked) = oneshot::channel();
    std::thread::Builder::new()
        .stack_size(CHECK_STACK_BYTES)
        .spawn(move || _ = result.send(check.run(input)))
        .map_err(|error| CliError::Failed(format!("cannot start a thread: {error}")))?;
    let Checked { format, mut spool, mut leaves, invalid, left_out } =
        checked.await.map_err(|_| CliError::Failed("the check has panicked".into()))?.map_err(rejected)?;
    if invalid > 0 && !args.skip_invalid {
        return Err(rejected(format!(
            "{} cannot be imported, and --skip-invalid imports the others",
            keys(invalid)
        )));
    }

    if args.prune {
        if leaves.values().all(Option::is_none) {
            return Err(rejected(
                "it has no keys to import. To empty a directory, use quorate delete --prefix".into(),
            ));
        }

        let stored = prune::stored_keys(session, &limits, prefix).await?;
        if !args.flatten {
            prune::keep_maps(session, &stored, &mut leaves).await?;
        }
        prune::fill(&mut spool, &limits, stored, &leaves)?;
    }
    let spool = spool.finish().map_err(rejected)?;

    tally.borrow_mut().total = if args.prune { leaves.len() as u64 - invalid } else { spool.keys };
    tally.borrow_mut().skipped = invalid;
    tally.borrow_mut().left_out = left_out;
    let mut lifetimes = Lifetimes::new(session);
    if !args.keep_existing || args.prune {
        lifetimes.prepare(&spool).await?;
    }
    let planner = Planner {
        session,
        acks: &args.acks,
        lifetimes,
        format,
        keeps_existing: args.keep_existing,
        prunes: args.prune,
    };

    let transaction = if args.tree { atomic::plan(&planner, &limits, &spool).await? } else { None };
    planner.check_room(&spool, limits.store, transaction.is_some()).await?;
    if args.dry_run {
        let mut preview = Preview::default();
        let counted = planner.survey(&spool, |put, step| {
            tally.borrow_mut().count(&put.key, &step);
            preview.add(&put, &step);
            ControlFlow::Continue(())
        });
        let _ = counted.await?;
        if !args.target.json {
            preview.print();
        }
        if args.tree && transaction.is_none() {
            remark("the changes do not fit into one transaction, so the import will take several steps");
        }
        return Ok(format);
    }

    let sender = Sender { planner: &planner, limits: &limits, tally };
    let sent = match transaction {
        Some(planned) => atomic::write(&sender, planned).await,
        // If existing keys are kept, the first write of a key stays, which must be its last value. A tree has
        // each key once.
        None => sender.write(&spool, args.keep_existing && !args.tree).await,
    };
    tally.borrow().conclude(sent).map(|()| format)
}

fn open(path: &Path) -> Result<(String, Box<dyn Read + Send>), CliError> {
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            remark("reading the keys from the terminal; Ctrl-D ends them");
        }
        return Ok(("standard input".into(), Box::new(io::stdin())));
    }
    let name = path.display().to_string();
    let file = crate::cli::source::open(path)
        .map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    Ok((name, Box::new(file)))
}
