//! `quorate backup FILE` and `quorate backup verify FILE`: save a cluster, and check a file.
//!
//! A backup is written under a temporary name, and renamed only once it is checked and synced, so a file with the final
//! name is always a complete backup. It knows `/backup` from the HTTP contract and the format from `store::backup`, as
//! a node that restores it does.

mod destination;

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use tempfile::NamedTempFile;

use self::destination::{Destination, Output};
use crate::cli::output::{print, remark};
use crate::cli::process::owner;
use crate::cli::remote::{BaseUrl, Effect, Target, refused};
use crate::cli::{CliError, source};
use crate::store::backup::{Summary, Verified, verify_stream};
use crate::wire::{Credentials, Download, Downloaded, Response};

/// The time for which a node may be silent, unless --timeout says otherwise.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// The file or pipe to write; - for standard output
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Save the node's own copy even if it may lack acknowledged writes, as after a loss of quorum
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Verify a whole backup: exit code 0 if it is intact
    Verify(VerifyArgs),
}

#[derive(Args)]
struct VerifyArgs {
    /// The file to check; - for standard input
    file: PathBuf,
    /// Also write it to this file, which appears only if the backup is intact. Use it to copy a backup into a container. If root writes it, it belongs to the owner of its directory
    #[arg(long, value_name = "FILE")]
    copy_to: Option<PathBuf>,
}

pub(crate) async fn backup(args: BackupArgs) -> Result<(), CliError> {
    let json = args.target.json;
    if let Some(BackupCommand::Verify(VerifyArgs { file, copy_to })) = args.command {
        let mut input = source::open(&file).map_err(|error| failed(&file, &error))?;
        let Some(copy) = copy_to else {
            let verified = verify_stream(input).map_err(|error| failed(&file, &error))?;
            return print(&describe(&file, &verified, json));
        };
        let destination = destination_of(&copy)?;
        let mut output = destination.begin().map_err(|error| failed(&copy, &error))?;
        if let (Destination::File(_), Some(part)) = (&destination, output.part()) {
            owner::give_to_directory(part);
        }
        io::copy(&mut input, &mut output).map_err(|error| failed(&copy, &error))?;
        return deliver(output.finish().map_err(|error| failed(&file, &error))?, &copy, &destination, json);
    }
    let Some(file) = args.file else {
        return Err(CliError::Usage("no file is named: quorate backup FILE".into()));
    };
    let destination = destination_of(&file)?;
    let idle_timeout = args.target.timeout.unwrap_or(IDLE_TIMEOUT);
    let credentials = args.target.clone().of_operator().credentials()?;
    // Any node will do: the first one that can.
    let mut outcome = Err(CliError::Usage("no node is named".into()));
    for (nth, url) in args.target.urls.iter().enumerate() {
        let attempt = match begin(url, &credentials, idle_timeout, args.allow_stale).await {
            Ok(download) => match destination.begin().map_err(|error| failed(&file, &error))? {
                // What a stream has got cannot be taken back, so no other node is tried.
                direct if direct.part().is_none() => Ok(save(url, download, &file, direct).await?),
                part => save(url, download, &file, part).await,
            },
            Err(error) => Err(error),
        };
        if let (Err(error), Some(next)) = (&attempt, args.target.urls.get(nth + 1)) {
            let problem = error.message().lines().next().unwrap_or_default();
            remark(&format!("{problem}; trying {next}"));
        }

        // A node that has responded says more than one that was not there.
        if nth == 0 || !matches!(attempt, Err(CliError::NoConnection(_))) {
            outcome = attempt;
        }
        if outcome.is_ok() {
            break;
        }
    }
    deliver(outcome?, &file, &destination, json)
}

fn destination_of(file: &Path) -> Result<Destination, CliError> {
    if file.file_name().is_none() {
        return Err(CliError::Usage(format!("{} names no file", file.display())));
    }
    Destination::of(file).map_err(|error| failed(file, &error))
}

fn deliver(
    (part, verified): (Option<NamedTempFile>, Verified),
    file: &Path,
    destination: &Destination,
    json: bool,
) -> Result<(), CliError> {
    if let Some(part) = part {
        destination.deliver(part).map_err(|error| failed(file, &error))?;
    }
    let description = describe(file, &verified, json);
    match destination {
        // A terminal joins both outputs, as that of `docker exec --tty` does, and nothing may follow the backup's tail.
        Destination::Stdout if io::stdout().is_terminal() => {}
        // The backup is delivered, whether or not anybody reads this.
        Destination::Stdout => drop(io::stderr().write_all(description.as_bytes())),
        _ => print(&description)?,
    }
    Ok(())
}

/// Asks a node for its backup.
async fn begin(
    url: &BaseUrl,
    credentials: &Credentials,
    idle_timeout: Duration,
    allow_stale: bool,
) -> Result<Download, CliError> {
    let get = async |target: &str| {
        let started = Download::start(&format!("{url}{target}"), &[], credentials, idle_timeout).await;
        match started.map_err(|error| error.error(url, Effect::Read))? {
            Downloaded::Refused(answer) => {
                Ok::<_, CliError>(Downloaded::Refused(answer.check_origin(url, Effect::Read)?))
            }
            begun @ Downloaded::Begun(_) => Ok(begun),
        }
    };
    let started = match get(if allow_stale { "/backup" } else { "/backup?fresh=true" }).await? {
        Downloaded::Refused(answer) if allow_stale && has_gaps(&answer) => {
            let started = get("/backup?gaps=true").await?;
            if matches!(started, Downloaded::Begun(_)) {
                let cause = refused(&answer, Effect::Read);
                remark(&format!(
                    "the backup may have gaps, so save the other followers too: {}",
                    cause.message()
                ));
            }
            started
        }
        started => started,
    };
    match started {
        Downloaded::Begun(download) => Ok(download),
        Downloaded::Refused(answer) if answer.status == 503 && !allow_stale => {
            let hint =
                "No backup was written. Ask another node, or save this one's own copy with --allow-stale";
            Err(refused(&answer, Effect::Read).map(|message| format!("{message}\n{hint}")))
        }
        Downloaded::Refused(answer) => Err(refused(&answer, Effect::Read)),
    }
}

fn has_gaps(answer: &Response) -> bool {
    serde_json::from_slice::<serde_json::Value>(&answer.body)
        .is_ok_and(|body| body["reason"] == "not_caught_up")
}

/// Downloads a backup, and checks it.
async fn save(
    url: &BaseUrl,
    mut download: Download,
    file: &Path,
    mut output: Output,
) -> Result<(Option<NamedTempFile>, Verified), CliError> {
    loop {
        match download.chunk().await {
            Ok(Some(chunk)) => output.write_all(&chunk).map_err(|error| failed(file, &error))?,
            Ok(None) => break,
            Err(error) => {
                let state = if output.part().is_some() { "was not written" } else { "is incomplete" };
                return Err(CliError::Failed(format!(
                    "{url}: the node broke the backup off ({error}); {} {state}. Its log says why; try again, or \
                     ask another node",
                    file.display()
                )));
            }
        }
    }
    output.finish().map_err(|error| failed(file, &error))
}

fn failed(file: &Path, error: &dyn std::fmt::Display) -> CliError {
    CliError::Failed(format!("{}: {error}", file.display()))
}

fn describe(file: &Path, Verified { summary, listed_keys }: &Verified, json: bool) -> String {
    let Summary { head, count, sha256, .. } = summary;
    if json {
        let summary = serde_json::json!({
            "file": file.to_string_lossy(), "head": head, "count": count, "version": head.version, "sha256": sha256,
        });
        return format!("{summary}\n");
    }
    let keys = if *listed_keys == 1 { "key" } else { "keys" };
    let of = match (&head.cluster_id, &head.epoch) {
        (Some(cluster_id), _) => format!("cluster {cluster_id}"),
        (None, Some(epoch)) => format!("epoch {epoch}"),
        (None, None) => "an unnamed cluster".to_owned(),
    };
    format!(
        "{}: {listed_keys} {keys} at version {} of {of} ({} mode, written by {}), sha256 {sha256}\n",
        file.display(),
        head.version,
        head.mode,
        head.node_id
    )
}
