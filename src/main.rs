//! The program: reads the command line, runs the command, and alone decides the exit code. `cli::EXIT_CODES` is what
//! `--help` says about the codes.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

use clap::Parser;
use clap::error::{ContextKind, ContextValue};
use quorate::cli::{self, Cli, CliError};

/// A node makes and drops a handful of small things per request, some of which stay for long (values, the backlog): the
/// system's allocator spends a tenth of the leader's time on that. jemalloc is as fast as this one, but needs `make` to build.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        // `--help` and `--version` come here as well.
        Err(error) => return not_a_command(&with_synonym(error)),
    };
    let Err(error) = cli::run(cli) else { return ExitCode::SUCCESS };
    if !error.message().is_empty() {
        cli::print_error(error.message());
    }
    ExitCode::from(exit_code(&error))
}

fn exit_code(error: &CliError) -> u8 {
    match error {
        CliError::Failed(_) => 1,
        CliError::Usage(_) => 2,
        CliError::NoSuchKey(_) => 3,
        CliError::ConditionFailed(_) => 4,
        CliError::Unavailable(_) => 5,
        CliError::UnknownOutcome(_) => 6,
        CliError::NoConnection(_) => 7,
        CliError::CommandEnded(code, _) => *code,
    }
}

/// Suggests our command for that of another store. clap goes by spelling, and would offer `promote` for `rm`.
fn with_synonym(mut error: clap::Error) -> clap::Error {
    // Within a command, as in `members rm`, the word means something else.
    let typed = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let first = std::env::args_os().nth(1).unwrap_or_default();
    let command = match typed.as_deref().filter(|typed| first == **typed) {
        Some("rm" | "remove") => "delete",
        Some("set") => "put",
        Some("undo" | "rollback") => "revert",
        _ => return error,
    };
    error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(command.into()));
    error
}

fn not_a_command(error: &clap::Error) -> ExitCode {
    let printed = error.print().and_then(|()| std::io::stdout().flush());
    match printed {
        _ if error.use_stderr() => ExitCode::from(2),
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            cli::print_error(&format!("cannot write the output: {error}"));
            ExitCode::from(1)
        }
        _ => ExitCode::SUCCESS,
    }
}
