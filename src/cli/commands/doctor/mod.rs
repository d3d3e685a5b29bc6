//! `quorate doctor`: checks a cluster for what may stop it, lose its data or expose it.
//!
//! `survey` asks every node for what it reports, `checks` judges that, and `report` prints each check. Only GET
//! requests are sent. What could not be learned is a warning, never `ok`.

mod checks;
mod report;
mod survey;

use clap::Args;

use crate::cli::CliError;
use crate::cli::output::print;
use crate::cli::remote::Target;
use report::{Level, Report};
use survey::Survey;

/// The end of its `--help`.
pub(crate) const DOCTOR_EXIT_CODES: &str = "\
Exit codes: 0 no check is bad, 1 a check is bad or the token is rejected, 2 usage, 7 no connection to any --url. \
A check that could not be made is a warning.";

#[derive(Args)]
#[command(mut_arg("json", |json| json.help("Print the checks as JSON")))]
pub(crate) struct DoctorArgs {
    /// Exit with 1 for a warning too
    #[arg(long)]
    strict: bool,
    /// Exit with 1 unless a rollback to this release, such as 0.12.0, is safe
    #[arg(long, value_name = "RELEASE", value_parser = checks::parse_target)]
    rollback_to: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn doctor(args: DoctorArgs) -> Result<(), CliError> {
    let report = Report::new(checks::all(&Survey::take(&args.target).await?, args.rollback_to.as_deref()));
    print(&match rustix::termios::tcgetwinsize(std::io::stdout()) {
        _ if args.target.json => report.json()?,
        Ok(terminal) => report.for_terminal(terminal.ws_col.into()),
        Err(_) => report.lines(),
    })?;
    let failing = report.names_from(if args.strict { Level::Warn } else { Level::Bad });
    match failing.is_empty() {
        true => Ok(()),
        false => Err(CliError::Failed(format!("failed checks: {}", failing.join(", ")))),
    }
}
