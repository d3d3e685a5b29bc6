//! `quorate export`: the keys of one moment, for `quorate import`.
//!
//! The listing goes to a temporary file first. So a slow reader of the output holds no view at the node, and a listing that is cut off
//! prints nothing.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Seek, Write};

use clap::Args;

use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::formats::{self, ExportWriter, Format, temporary_file, temporary_file_failed};
use crate::cli::target::{Effect, TIMEOUT_DEFAULT, Target, check_origin, not_answered, refused};
use crate::wire::{Download, Downloaded};

#[derive(Args)]
pub(crate) struct ExportArgs {
    /// Only keys with this prefix
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn export(args: ExportArgs) -> Result<(), CliError> {
    let listing = download(&args.prefix.unwrap_or_default(), &args.target).await?;
    let written = ExportWriter::begin(BufWriter::new(io::stdout().lock())).and_then(|mut writer| {
        let mut failure = None;
        let read = formats::read(listing, Some(Format::Data), &mut |record| {
            writer.write(&record).map_err(|error| failure.insert(error).to_string())
        });
        failure.map_or(Ok(()), Err)?;
        match read {
            Ok((_, notes)) => writer.finish().map(|()| Ok(notes)),
            Err(problem) => Ok(Err(problem)),
        }
    });
    match written {
        Ok(Ok(notes)) => notes.print(),
        Ok(Err(problem)) => {
            return Err(CliError::Failed(format!("cannot read the node's listing: {problem}")));
        }
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
        Err(error) => return Err(CliError::Failed(format!("cannot write the output: {error}"))),
    }
    Ok(())
}

async fn download(prefix: &str, target: &Target) -> Result<File, CliError> {
    let mut file = temporary_file().map_err(CliError::Failed)?;
    let session = Session::open(target).await?;
    let (url, version) = (&session.url, session.version.to_string());
    let query = [("prefix", prefix), ("min_version", &version), ("expiry", "true")];
    let idle_timeout = target.timeout.unwrap_or(TIMEOUT_DEFAULT);
    let started = Download::start(&format!("{url}/data"), &query, &target.credentials()?, idle_timeout).await;
    let mut download = match started.map_err(|error| not_answered(url, &error, Effect::Read))? {
        Downloaded::Begun(download) => download,
        Downloaded::Refused(response) => {
            return Err(match refused(&check_origin(url, response, Effect::Read)?, Effect::Read) {
                CliError::Usage(message) => CliError::Failed(format!(
                    "{message}\nA node of an older release cannot export. `quorate import` also reads a file of `quorate backup`."
                )),
                error => error,
            });
        }
    };
    let cut_off = |error| {
        CliError::Failed(format!(
            "{url}: the listing was cut off ({error}), and nothing was written: try again"
        ))
    };
    let failed = |error| CliError::Failed(temporary_file_failed(&error));
    while let Some(chunk) = download.chunk().await.map_err(cut_off)? {
        file.write_all(&chunk).map_err(failed)?;
    }
    file.rewind().map_err(failed)?;
    Ok(file)
}
