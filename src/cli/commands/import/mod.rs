//! `quorate import`: the keys of a file, into a running cluster.
//!
//! The input is read once. Each record is checked against the cluster's [`limits`], and put into a batch in a temporary file
//! ([`spool`]). Only when all of it has passed are the batches sent ([`send`]). So a pipe works like a file, what is written is what was
//! checked, and the memory holds a few batches.

mod limits;
mod send;
mod spool;

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use self::limits::Limits;
use self::send::Sender;
use self::spool::{Spool, SpoolWriter};
use super::kv::AckOptions;
use crate::cli::CliError;
use crate::cli::bulk::{Session, keys, progress};
use crate::cli::formats::{self, Format};
use crate::cli::output::{print, printable, remark};
use crate::cli::target::Target;

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// The file, which may be gzipped; - for standard input
    file: PathBuf,
    /// The format of the file, if it cannot be detected
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,
    /// Add this prefix to every key
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Write only the keys that do not exist yet
    #[arg(long)]
    keep_existing: bool,
    /// Check the file and count the keys that exist, but write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    acks: AckOptions,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn import(args: ImportArgs) -> Result<(), CliError> {
    let (name, input) = open(&args.file)?;
    let session = Session::open(&args.target).await?;
    let limits = Limits::of(&session, args.keep_existing).await?;
    let (format, spool) = check(input, &args, &limits)
        .map_err(|problem| CliError::Usage(printable(&format!("{name}: {problem}; nothing was written"))))?;
    let sender = Sender { session: &session, acks: &args.acks, keeps_existing: args.keep_existing };
    sender.check_room(&spool, limits.store).await?;
    let (total, format_name) = (spool.keys, format.to_possible_value().unwrap_or_default());
    let existing =
        if args.dry_run { sender.count_existing(&spool).await? } else { sender.write(&spool).await? };
    let kept = if args.keep_existing { existing } else { 0 };
    if args.target.json {
        let mut summary = serde_json::json!({"format": format, "dry_run": args.dry_run, "written": total - kept, "kept": kept});
        if args.dry_run {
            summary["existing"] = existing.into();
        }
        return print(&format!("{summary}\n"));
    }
    let verb = if args.dry_run { "would import" } else { "imported" };
    let others = match (args.keep_existing, args.dry_run) {
        (true, true) => format!(", and keep {kept} existing"),
        (true, false) => format!(", and kept {kept} existing"),
        (false, true) => format!(", overwriting {existing}"),
        (false, false) => String::new(),
    };
    print(&format!("{verb} {} (format {}){others}\n", keys(total - kept), format_name.get_name()))
}

fn open(path: &Path) -> Result<(String, Box<dyn Read>), CliError> {
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            remark("reading the keys from the terminal; Ctrl-D ends them");
        }
        return Ok(("standard input".into(), Box::new(io::stdin())));
    }
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    Ok((name, Box::new(file)))
}

/// Reads all of the input into a spool.
fn check(input: impl Read, args: &ImportArgs, limits: &Limits) -> Result<(Format, Spool), String> {
    let (mut spool, bar) = (SpoolWriter::new(limits.batch)?, progress("checking", None));
    let (format, notes) = formats::read(input, args.format, &mut |mut record| {
        record.key.insert_str(0, args.prefix.as_deref().unwrap_or_default());
        let bytes = limits.check(&record)?;
        bar.inc(1);
        spool.push(record, bytes)
    })?;
    drop(bar);
    notes.print();
    Ok((format, spool.finish()?))
}
