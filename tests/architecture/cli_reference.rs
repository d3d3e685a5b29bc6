//! `docs/cli.md` is generated from the definitions of the command line.

use clap::{Arg, Command, CommandFactory};
use quorate::cli::{Cli, EXIT_CODES};

use crate::generated::{UPDATE, assert_current, escaped};

fn row(arg: &Arg) -> String {
    let mut meaning = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let takes_value = arg.get_action().takes_values();
    let values = arg.get_possible_values();
    let lists = [
        (
            "values",
            Vec::from_iter(values.iter().filter(|_| takes_value).map(|value| value.get_name().into())),
        ),
        (
            "default",
            arg.get_default_values()
                .iter()
                .filter(|_| takes_value)
                .map(|value| value.to_string_lossy())
                .collect(),
        ),
        ("env", arg.get_env().iter().map(|name| name.to_string_lossy()).collect()),
        (
            "alias",
            arg.get_visible_aliases()
                .into_iter()
                .flatten()
                .map(|alias| format!("--{alias}").into())
                .collect(),
        ),
    ];
    for (label, items) in lists.iter().filter(|(_, items)| !items.is_empty()) {
        meaning += &format!(" [{label}: `{}`]", items.join("`, `"));
    }
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let cells = [format!("`{short}{arg}`"), escaped(&meaning).replace("\n\n", "<br>").replace('\n', " ")];
    format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}

fn rows(command: &Command) -> Vec<String> {
    let is_shown = |arg: &&Arg| !arg.is_hide_set() && arg.get_id() != "help";
    command
        .get_positionals()
        .chain(command.get_arguments().filter(|arg| !arg.is_positional()))
        .filter(is_shown)
        .map(row)
        .collect()
}

fn table(rows: &[String]) -> String {
    if rows.is_empty() {
        String::new()
    } else {
        format!("| argument | meaning |\n|---|---|\n{}\n", rows.concat())
    }
}

fn section(command: &Command, heading: &str, common: &[String]) -> String {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let (summary, details) = about.split_once("\n\n").unwrap_or((&about, ""));
    let about = escaped(format!("{}. {details}", summary.trim_end_matches('.')).trim_end());
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "").replace("\n       ", "\n");
    let name = command.get_bin_name().unwrap();
    let mut text = format!("{heading} {name}\n\n{about}\n\n```text\n{usage}\n```\n\n");
    let mut own = rows(command);
    let is_client = own.iter().any(|row| row.starts_with("| `--token-file "));
    own.retain(|row| !is_client || !common.contains(row));
    text += &table(&own);
    match command.get_after_help().map(ToString::to_string) {
        _ if command.get_name() == "serve" => text += "[Settings](settings.md) lists the variables.\n\n",
        // The common exit codes have a section of their own.
        Some(notes) if !notes.ends_with("(see `quorate --help`)") => {
            text += &format!("{}\n\n", escaped(&notes))
        }
        _ => {}
    }
    let below = command.get_subcommands().map(|command| section(command, &format!("{heading}#"), common));
    text + &below.collect::<String>()
}

fn reference() -> String {
    let mut program = Cli::command().disable_help_subcommand(true);
    program.build();
    let common = rows(program.find_subcommand("status").unwrap());
    let (mut index, mut sections) = (String::new(), String::new());
    // In the groups and the order of `--help`.
    let help = program.render_help().to_string();
    for (group, lines) in help.split("\n\n").filter_map(|paragraph| paragraph.split_once(":\n")) {
        let commands = Vec::from_iter(
            lines.lines().filter_map(|line| program.find_subcommand(line.split_whitespace().next()?)),
        );
        if !commands.is_empty() {
            let links = commands.iter().map(|command| format!("[{0}](#quorate-{0})", command.get_name()));
            index += &format!("| {group} | {} |\n", Vec::from_iter(links).join(", "));
            sections.extend(commands.iter().map(|command| section(command, "##", &common)));
        }
    }
    format!(
        "# Command line\n\n<!-- Generated from src/cli by: {UPDATE} -->\n\n\
         `quorate help COMMAND` and `quorate man COMMAND` print the same text.\n\n\
         | purpose | commands |\n|---|---|\n{index}\n\
         ## Client options\n\nAll commands that send requests to a cluster take these, and `bench` those from `--token` on.\n\n{}\
         ## Exit codes\n\n```text\n{}\n```\n\n{}\n",
        table(&common),
        EXIT_CODES.trim_start_matches("Exit codes:\n"),
        sections.trim_end(),
    )
}

#[test]
fn the_reference_matches_the_command_line() {
    assert_current("docs/cli.md", &reference());
}
