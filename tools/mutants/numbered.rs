//! `scripts/put_bugs_back.sh` selects mutants by the numbered names in `numbered.txt`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::{list, root};

#[test]
fn every_numbered_bug_is_a_mutant() {
    let mutants = list::read(root()).unwrap();
    for line in include_str!("numbered.txt").lines() {
        let (_, id) = line.split_once(' ').unwrap();
        assert!(mutants.iter().any(|mutant| mutant.id == id), "tools/mutants/numbered.txt: {line}");
    }
}

#[test]
fn the_script_selects_bugs_by_the_start_of_their_names() {
    // This cargo prints the selection instead of building it.
    let directory = tempfile::tempdir().unwrap();
    let cargo = directory.path().join("cargo");
    fs::write(&cargo, "#!/bin/sh\nprintf %s \"$MUTANTS\"\n").unwrap();
    fs::set_permissions(cargo, fs::Permissions::from_mode(0o755)).unwrap();
    let run = |args: &[&str]| {
        let path = format!("{}:/usr/bin:/bin", directory.path().display());
        let script = root().join("scripts/put_bugs_back.sh");
        let output = Command::new("bash").arg(script).args(args).env("PATH", path).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(run(&["03", "17"]), (0, "acks-are-counted-not-collected backlog-gap-ignored".into()));
    assert_eq!(run(&["--first", "63-two-hops"]), (0, "forwarded-twice".into()));
    assert_eq!(run(&["7"]).1.split(' ').count(), 5);
    assert_eq!(run(&[]), (0, String::new()), "an empty selection runs all mutants");
    assert_eq!(run(&["03", "99"]), (2, String::new()));
}
