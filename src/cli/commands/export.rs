//! `quorate export`: the keys of one moment, for `quorate import`.
//!
//! The listing goes to a temporary file first. So a slow reader of the output holds no view at the node, and a listing that is cut off
//! prints nothing. Without a writable `TMPDIR` it is printed as it arrives, and then lacks its trailer if it is cut off.

use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};

use clap::Args;

use crate::cli::CliError;
use crate::cli::bulk::{Session, warn_of_open_prefix};
use crate::cli::formats::{self, ExportWriter, Extent};
use crate::cli::logging::flush_plain_lines;
use crate::cli::output::{print, remark};
use crate::cli::remote::{Effect, TIMEOUT_DEFAULT, Target, refused};
use crate::cli::scratch::Scratch;
use crate::wire::{Download, Downloaded};

#[derive(Args)]
pub(crate) struct ExportArgs {
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Print nested JSON without the prefix, for import --tree
    ///
    /// Bytes that are not UTF-8, or a key such as a next to a/b, end it with exit code 1 and no output. Standard error lists the
    /// keys that an import would not bring back as they were. The tree is held in memory.
    #[arg(long)]
    tree: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn export(args: ExportArgs) -> Result<(), CliError> {
    let (prefix, session) = (args.prefix.unwrap_or_default(), Session::open(&args.target).await?);
    let token = session.token().await?;
    let download = start_listing(&session, &prefix, &args.target).await?;
    let tree_prefix = args.tree.then(|| prefix.clone()).inspect(|prefix| warn_of_open_prefix(prefix));
    let partial = !token.covers(&prefix);
    let covers = if partial { token.parts_of(&prefix) } else { Vec::new() };
    let extent = Extent { prefix: Some(prefix.clone()), partial, covers };
    let print_keys = move |listing: &mut dyn Read| match tree_prefix {
        Some(prefix) => print_tree(listing, &prefix).map(Some),
        None => print_export(listing, &extent),
    };

    // On a terminal, a remark must not land among the keys.
    flush_plain_lines();
    let count = match Scratch::on_disk() {
        Ok(mut scratch) => {
            copy(download, &mut scratch).await?;
            scratch.file().rewind().map_err(failed)?;
            print_keys(&mut scratch.file())?
        }
        Err(_) => {
            let (mut listing, pipe) = io::pipe().map_err(failed)?;
            let printing = tokio::task::spawn_blocking(move || print_keys(&mut listing));
            let copied = copy(download, pipe).await;
            copied.and(printing.await.map_err(failed)?)?
        }
    };
    if partial {
        remark(&format!(
            "the export is partial: the token sees only keys that begin with one of {:?}",
            token.prefixes
        ));
    }
    match count {
        Some(0) if prefix.is_empty() => remark("the export is empty"),
        Some(0) => remark(&format!("the export of the prefix {prefix:?} is empty")),
        _ => {}
    }
    Ok(())
}

/// Returns the number of keys, unless the reader of the output has gone.
fn print_export(listing: impl Read, extent: &Extent) -> Result<Option<u64>, CliError> {
    let written = ExportWriter::begin(BufWriter::new(io::stdout().lock()), extent).and_then(|mut writer| {
        let mut failure = None;
        let read = formats::read_listing(listing, &mut |record| {
            writer.write(&record).map_err(|error| failure.insert(error).to_string())
        });
        failure.map_or(Ok(()), Err)?;
        match read {
            Ok(notes) => writer.finish().map(|count| Ok((count, notes))),
            Err(problem) => Ok(Err(problem)),
        }
    });
    match written {
        Ok(Ok((count, notes))) => {
            notes.print();
            Ok(Some(count))
        }
        Ok(Err(problem)) => Err(failed(format!("cannot read the node's listing: {problem}"))),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(None),
        Err(error) => Err(failed(format!("cannot write the output: {error}"))),
    }
}

/// Returns the number of keys.
fn print_tree(listing: impl Read, prefix: &str) -> Result<u64, CliError> {
    let mut records = Vec::new();
    let read = formats::read_listing(listing, &mut |record| {
        records.push(record);
        Ok(())
    });
    let mut notes = read.map_err(|problem| failed(format!("cannot read the node's listing: {problem}")))?;

    let count = records.len() as u64;
    let tree = formats::tree::write(records, prefix, &mut notes)
        .map_err(|error| failed(format!("{error}. Export another prefix, or without --tree")))?;
    print(&tree)?;
    notes.print();
    Ok(count)
}

async fn start_listing(session: &Session, prefix: &str, target: &Target) -> Result<Download, CliError> {
    let (url, version) = (&session.url, session.version.to_string());
    let query = [("prefix", prefix), ("min_version", &version), ("expiry", "true")];
    let idle_timeout = target.timeout.unwrap_or(TIMEOUT_DEFAULT);
    let started = Download::start(&format!("{url}/data"), &query, &target.credentials()?, idle_timeout).await;
    match started.map_err(|error| error.error(url, Effect::Read))? {
        Downloaded::Begun(download) => Ok(download),
        Downloaded::Refused(response) => {
            Err(refused(&response.check_origin(url, Effect::Read)?, Effect::Read))
        }
    }
}

async fn copy(mut download: Download, mut to: impl Write) -> Result<(), CliError> {
    let cut_off = |error| {
        failed(format!("the node's listing was cut off ({error}), so the export has failed: try again"))
    };
    while let Some(chunk) = download.chunk().await.map_err(cut_off)? {
        match to.write_all(&chunk) {
            // Its reader says why it has ended.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => break,
            written => written.map_err(failed)?,
        }
    }
    Ok(())
}

fn failed(error: impl ToString) -> CliError {
    CliError::Failed(error.to_string())
}
