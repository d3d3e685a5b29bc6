//! The console examples of docs/import.md and docs/undo.md, in their order on one cluster each.

use super::tour::{Tour, blocks};
use crate::support::files::Folder;
use crate::support::local::LocalCluster;

/// The words of each line, without ages, and without what is shown only at a terminal: the values of a dry run,
/// and the command that undoes another.
fn comparable(output: &str) -> Vec<Vec<&str>> {
    let lines = output.lines().filter(|line| !line.starts_with("to undo: quorate revert --change "));
    let words = lines.map(|line| Vec::from_iter(line.split_whitespace()));
    let lines = words.map(|words| match words[..] {
        [sign @ ("+" | "~"), key, ..] => vec![sign, key],
        [version, _, _, "ago", ref change @ ..] => [&[version], change].concat(),
        _ => words,
    });
    lines.collect()
}

/// `$ cat FILE` makes the file that it shows.
fn check_page(page: &str, setup: &str) {
    let cluster = LocalCluster::start(&["--followers", "1"]);
    let directory = Folder::new();
    let tour = Tour::on(&cluster, &format!("export CLUSTER_TOKEN={}\nexec 2>&1\n", cluster.token));
    let run = |command: &str| tour.shell(command).current_dir(directory.path()).output().unwrap();
    assert!(run(setup).status.success());

    let examples = blocks(page).into_iter().filter(|block| block.language == "console");
    let session = format!("\n{}", String::from_iter(examples.map(|block| block.text)));
    assert!(session.matches("\n$ ").count() > 3, "{session}");
    for step in session.split("\n$ ").skip(1) {
        let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
        if let Some(name) = command.strip_prefix("cat ") {
            directory.put(name, expected.as_bytes());
            continue;
        }

        let shown = String::from_utf8(run(command).stdout).unwrap();
        assert_eq!(comparable(&shown), comparable(expected), "{command}");
    }
}

#[test]
fn the_examples_of_imports_are_true() {
    check_page(include_str!("../../../docs/import.md"), "true");
}

#[test]
fn the_examples_of_the_undo_runbook_are_true() {
    let mistake = "set -e; quorate put shop/db/host --text db.internal; quorate put shop/db/port 5432
        quorate backup monday.backup; quorate put shop/db/port 6432; quorate delete shop/db/host
        quorate put shop/banner --text 'Winter sale'";
    check_page(include_str!("../../../docs/undo.md"), mistake);
}
