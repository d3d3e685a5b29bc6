//! `quorate completions` and `quorate man`: completions for shells and manual pages, made from the command line itself.

use std::path::PathBuf;

use clap::{Args, CommandFactory, ValueHint};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::cli::{Cli, CliError, print};

#[derive(Args)]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

pub(crate) fn completions(args: &CompletionsArgs) -> Result<(), CliError> {
    print(&script(args.shell))
}

fn script(shell: Shell) -> String {
    // clap copies the commands for `help` before it builds the deferred ones, so it would lack `help token new`.
    let mut built = Cli::command();
    built.build();
    let commands = built.get_subcommands().filter(|command| command.get_name() != "help").cloned();
    let mut program = clap::Command::new("quorate").version(env!("CARGO_PKG_VERSION")).subcommands(commands);

    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "quorate", &mut script);
    String::from_utf8_lossy_owned(script)
}

#[derive(Args)]
pub(crate) struct ManArgs {
    /// The command whose page to print; without one, the page of quorate itself
    #[arg(conflicts_with = "dir")]
    command: Option<String>,
    /// Write all pages to this existing directory instead
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,
}

pub(crate) fn man(args: &ManArgs) -> Result<(), CliError> {
    let pages = pages();
    if let Some(dir) = &args.dir {
        for page in pages {
            let path = dir.join(format!("{}.1", page.get_name()));
            std::fs::write(&path, roff(page)?)
                .map_err(|error| CliError::Failed(format!("cannot write {}: {error}", path.display())))?;
        }
        return Ok(());
    }
    let name =
        args.command.as_ref().map_or_else(|| "quorate".to_owned(), |command| format!("quorate-{command}"));
    match pages.into_iter().find(|page| page.get_name() == name) {
        Some(page) => print(&String::from_utf8_lossy(&roff(page)?)),
        None => Err(CliError::Usage(format!("{name} is not a command: see `quorate --help`"))),
    }
}

/// The program and each of its commands, under the names of their pages.
fn pages() -> Vec<clap::Command> {
    let mut program = Cli::command().disable_help_subcommand(true);
    // Completes usage lines and global arguments, which the pages show.
    program.build();
    let commands = program.get_subcommands().filter(|command| !command.is_hide_set()).map(|command| {
        // `name` takes only texts that live as long as the program; there are a dozen of them.
        let name: &'static str = format!("quorate-{}", command.get_name()).leak();
        command.clone().name(name).version(env!("CARGO_PKG_VERSION"))
    });
    std::iter::once(program.clone()).chain(commands).collect()
}

fn roff(command: clap::Command) -> Result<Vec<u8>, CliError> {
    let mut page = Vec::new();
    Man::new(command)
        .render(&mut page)
        .map_err(|error| CliError::Failed(format!("cannot make the manual page: {error}")))?;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page_and_every_shell_completions() {
        let pages = pages();
        assert!(pages.len() > 12);
        for page in pages {
            let name = page.get_name().to_owned();
            let text = String::from_utf8(roff(page).unwrap()).unwrap();
            assert!(text.contains(".SH NAME") && text.contains(".SH SYNOPSIS"), "{name}: {text}");
        }
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::Elvish, Shell::PowerShell] {
            assert!(script(shell).contains("transfer"), "{shell}");
        }
        for command in ["quorate;token;rotate", "quorate;help;token;rotate"] {
            assert!(script(Shell::PowerShell).contains(command), "{command}");
        }
    }
}
