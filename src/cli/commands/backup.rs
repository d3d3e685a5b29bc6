//! `quorate backup FILE` and `quorate backup verify FILE`: save a cluster, and check a file.
//!
//! A backup is written under a temporary name, read back and checked, and only then renamed, so a file with the final
//! name is always a complete backup. It knows `/backup` from the HTTP contract and the format from `store::backup`, as
//! a node that restores it does.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use tempfile::NamedTempFile;

use crate::cli::CliError;
use crate::cli::output::{print, remark};
use crate::cli::target::{BaseUrl, Effect, Target, check_origin, not_answered, refused};
use crate::store::backup::{Summary, verify};
use crate::wire::{Credentials, Download, Downloaded, HttpResponse};

/// The time for which a node may be silent, unless --timeout says otherwise.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `backup`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// The file or pipe to write; - for standard output
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Save the node's own copy even if it may lack acknowledged writes, as that of a survivor without a quorum does
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Check a backup to its last byte: exit code 0 if it is whole
    Verify(VerifyArgs),
}

/// Arguments of `backup verify`.
#[derive(Args)]
struct VerifyArgs {
    /// The file to check; - for standard input
    file: PathBuf,
}

pub(crate) async fn backup(args: BackupArgs) -> Result<(), CliError> {
    let json = args.target.json;
    if let Some(BackupCommand::Verify(VerifyArgs { file })) = args.command {
        let summary = verify(if file == Path::new("-") { Path::new("/dev/stdin") } else { &file })
            .map_err(|error| failed(&file, &error))?;
        return print(&describe(&file, &summary, json));
    }
    let Some(file) = args.file else {
        return Err(CliError::Usage("no file is named: quorate backup FILE".into()));
    };
    if file.file_name().is_none() {
        return Err(CliError::Usage(format!("{} names no file", file.display())));
    }
    let destination = Destination::of(&file).map_err(|error| failed(&file, &error))?;
    let idle_timeout = args.target.timeout.unwrap_or(IDLE_TIMEOUT);
    let credentials = args.target.clone().of_operator().credentials()?;
    // Any node will do: the first one that can.
    let mut outcome = Err(CliError::Usage("no node is named".into()));
    for (nth, url) in args.target.urls.iter().enumerate() {
        outcome = match begin(url, &credentials, idle_timeout, args.allow_stale).await {
            Ok(download) => save(url, download, &file, &destination).await,
            Err(error) => Err(error),
        };
        match (&outcome, args.target.urls.get(nth + 1)) {
            (Err(error), Some(next)) => remark(&format!("{}; trying {next}", error.message())),
            _ => break,
        }
    }
    let (part, summary) = outcome?;
    destination.deliver(part).map_err(|error| failed(&file, &error))?;
    let description = describe(&file, &summary, json);
    if let Destination::Stdout = destination {
        // The backup is delivered, whether or not anybody reads this.
        let _ = io::stderr().write_all(description.as_bytes());
        return Ok(());
    }
    print(&description)
}

/// Where a checked backup goes.
enum Destination {
    /// A regular file, which is replaced atomically.
    File(PathBuf),
    /// A pipe or a device.
    Stream(PathBuf),
    Stdout,
}

impl Destination {
    fn of(path: &Path) -> io::Result<Destination> {
        let inode = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        match fs::metadata(path) {
            _ if path == Path::new("-") => Ok(Destination::Stdout),
            Ok(_) if inode(path) == inode(Path::new("/dev/stdout")) => Ok(Destination::Stdout),
            Ok(found) if found.is_dir() => Err(ErrorKind::IsADirectory.into()),
            Ok(found) if !found.is_file() => Ok(Destination::Stream(path.to_owned())),
            // This includes a loop of links.
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => match fs::read_link(path) {
                Ok(target) => Destination::of(&directory_of(path).join(target)),
                Err(_) => Ok(Destination::File(path.to_owned())),
            },
        }
    }

    /// A file that only its owner can read, and that is removed when it is dropped.
    fn create_part(&self) -> io::Result<NamedTempFile> {
        match self {
            // A rename works only within one file system.
            Destination::File(path) => NamedTempFile::with_prefix_in(".quorate.part-", directory_of(path)),
            _ => NamedTempFile::new(),
        }
    }

    fn deliver(&self, part: NamedTempFile) -> io::Result<()> {
        let mut checked = part.reopen()?;
        match self {
            Destination::File(path) => {
                part.persist(path)?;
                File::open(directory_of(path))?.sync_all()
            }
            Destination::Stream(path) => {
                io::copy(&mut checked, &mut File::options().write(true).open(path)?).map(drop)
            }
            Destination::Stdout => {
                io::copy(&mut checked, &mut io::stdout()).and_then(|_| io::stdout().flush())
            }
        }
    }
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
        match started.map_err(|error| not_answered(url, &error, Effect::Read))? {
            Downloaded::Refused(answer) => check_origin(url, answer, Effect::Read).map(Downloaded::Refused),
            begun @ Downloaded::Begun(_) => Ok(begun),
        }
    };
    let started = match get(if allow_stale { "/backup" } else { "/backup?fresh=true" }).await? {
        // A node of 0.1.0 does not know `fresh`.
        Downloaded::Refused(answer) if answer.status == 400 && !allow_stale => {
            match get("/ready?sync=5s").await? {
                Downloaded::Begun(_) => get("/backup").await?,
                not_ready @ Downloaded::Refused(_) => not_ready,
            }
        }
        Downloaded::Refused(answer) if allow_stale && has_gaps(&answer) => match get("/backup?gaps=true").await? {
            begun @ Downloaded::Begun(_) => {
                let cause = refused(&answer, Effect::Read);
                remark(&format!("the backup may have gaps, so save the other followers too: {}", cause.message()));
                begun
            }
            // Older releases do not know `gaps`.
            Downloaded::Refused(_) => Downloaded::Refused(answer),
        },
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

fn has_gaps(answer: &HttpResponse) -> bool {
    serde_json::from_slice::<serde_json::Value>(&answer.body).is_ok_and(|body| body["reason"] == "not_caught_up")
}

/// Downloads a backup into a temporary file, and checks it.
async fn save(
    url: &BaseUrl,
    mut download: Download,
    file: &Path,
    destination: &Destination,
) -> Result<(NamedTempFile, Summary), CliError> {
    let mut output = destination.create_part().map_err(|error| failed(file, &error))?;
    loop {
        match download.chunk().await {
            Ok(Some(chunk)) => output.write_all(&chunk).map_err(|error| failed(file, &error))?,
            Ok(None) => break,
            Err(error) => {
                return Err(CliError::Failed(format!(
                    "{url}: the node broke the backup off ({error}); {} was not written. Its log says why; try again, or \
                     ask another node",
                    file.display()
                )));
            }
        }
    }
    output.as_file().sync_all().map_err(|error| failed(file, &error))?;
    // The file on disk is checked, not the received bytes.
    let summary = verify(output.path()).map_err(|error| failed(file, &error))?;
    Ok((output, summary))
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn failed(file: &Path, error: &dyn std::fmt::Display) -> CliError {
    CliError::Failed(format!("{}: {error}", file.display()))
}

fn describe(file: &Path, Summary { head, count, sha256, .. }: &Summary, json: bool) -> String {
    if json {
        let summary = serde_json::json!({
            "file": file.to_string_lossy(), "head": head, "count": count, "version": head.version, "sha256": sha256,
        });
        return format!("{summary}\n");
    }
    let keys = if *count == 1 { "key" } else { "keys" };
    let of = match (&head.cluster_id, &head.epoch) {
        (Some(cluster_id), _) => format!("cluster {cluster_id}"),
        (None, Some(epoch)) => format!("epoch {epoch}"),
        (None, None) => "an unnamed cluster".to_owned(),
    };
    format!(
        "{}: {count} {keys} at version {} of {of} ({} mode, written by {}), sha256 {sha256}\n",
        file.display(),
        head.version,
        head.mode,
        head.node_id
    )
}
