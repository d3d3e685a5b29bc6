//! The list of commands in `quorate --help`, grouped by purpose. clap has only one heading for all of them.

use clap::{Command, Subcommand};

/// A test checks that each visible command is listed once.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Run", &["cluster", "serve"]),
    ("Keys", &["put", "get", "delete", "increment", "txn", "ls", "data", "watch"]),
    ("Undo", &["history", "revert"]),
    ("Coordination", &["lease", "lock", "elect"]),
    ("Monitoring", &["status", "top", "health", "doctor", "log"]),
    ("Performance", &["bench", "predict"]),
    ("Backup and migration", &["backup", "export", "import"]),
    ("Administration", &["members", "transfer", "promote", "recover", "certs", "token"]),
    ("Shell", &["completions", "man"]),
];

/// The layout of the program's help. clap does not wrap a template, so a command's summary must fit on its line.
pub(super) fn template<Commands: Subcommand>() -> String {
    let program = Commands::augment_subcommands(Command::new("quorate"));
    let (header, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        text += &format!("\n{header}{heading}:{header:#}\n");
        // `bench` is missing in a build without that feature.
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            text += &format!("  {literal}{:<11}{literal:#}  {about}\n", command.get_name());
        }
    }
    text + &format!(
        "\nSee `quorate help COMMAND` for its options.\n\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    )
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::cli::Cli;

    #[test]
    fn the_help_lists_each_command_once_and_fits_a_terminal() {
        let help = Cli::command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let listed = help.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(listed, usize::from(!command.is_hide_set()), "{} in\n{help}", command.get_name());
        }
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
    }
}
