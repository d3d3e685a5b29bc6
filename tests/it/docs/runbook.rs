//! The shell of docs/operations.md, block by block as it stands there, but for the ports.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use parking_lot::Mutex;

use super::tour::blocks;
use crate::support::files::Folder;
use crate::support::processes::PROGRAM;
use crate::support::{size, turns};

/// What stands in place of 900 in 9000 to 9009, so that these ports are free.
pub(crate) fn free_ports() -> String {
    // A runbook's ports look free while it restarts its nodes.
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let is_free = |base: &u16| (0..10).all(|n| TcpListener::bind(("127.0.0.1", base * 10 + n)).is_ok());
    let mut bases = (0..500).map(|_| fastrand::u16(1100..3000));
    bases
        .find(|base| TAKEN.lock().insert(*base) && is_free(base))
        .expect("ten ports in a row are free")
        .to_string()
}

/// The title and the commands of each procedure in the runbook of a mode.
fn procedures(mode: &str) -> Vec<(&'static str, String)> {
    let (_, rest) =
        include_str!("../../../docs/operations.md").split_once(&format!("\n## {mode}\n")).unwrap();
    let sections = rest.split("\n## ").next().unwrap().split("\n### ").skip(1);
    let commands = |section| blocks(section).into_iter().map(|block| block.text).collect();
    sections.map(|section| (section.lines().next().unwrap(), commands(section))).collect()
}

/// Runs commands whose ports begin with `ports`.
fn run(commands: &str, ports: &str) {
    turns::take_one();
    let folder = Folder::new();
    let script = format!(
        "trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT\n{}",
        commands.replace(ports, &free_ports())
    );
    crate::support::signals::reset_for_children();
    let output = Command::new("timeout")
        .args(["200", "bash", "-euxc", &script])
        .current_dir(folder.path())
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", Path::new(PROGRAM).parent().unwrap().display()))
        .env("RECOVERY_WAIT", size("500ms", "2s"))
        .output()
        .unwrap();
    let trace = String::from_utf8_lossy(&output.stderr);
    let lines = Vec::from_iter(trace.lines());
    assert!(
        output.status.success(),
        "{}\n{}",
        output.status,
        lines[lines.len().saturating_sub(40)..].join("\n")
    );
}

/// What must hold after each procedure of quorum mode, beside that the data is there and writes work.
const OUTCOMES: [(&str, &str); 11] = [
    ("Start (quorum mode)", "shows 'needs 2 of 3 followers; 3 are up'"),
    ("Turn disks on", "shows 'up with a disk: 3. Writes wait for the disks'"),
    ("Grow", "shows 'needs 3 of 5 followers; 5 are up'"),
    ("Shrink", "shows 'needs 2 of 3 followers; 3 are up'"),
    ("Back up and restore (quorum mode)", "grep 'the cluster begins with a backup' 8000.log"),
    ("Replace", "quorate get greeting --url http://127.0.0.1:8006"),
    ("Lost followers (quorum mode)", "grep greeting survivor.backup"),
    ("Split brain (quorum mode)", ""),
    ("Lost leader (quorum mode)", "shows 'Writes wait for the disks'"),
    ("Move to raft mode", "shows 'needs 2 of 3 members'"),
    ("Clean up (quorum mode)", ""),
];

/// Runs these procedures on a cluster that was started and given disks.
fn run_quorum_mode(chosen: &[&str]) {
    let procedures = procedures("Quorum mode");
    assert_eq!(Vec::from_iter(procedures.iter().map(|(title, _)| *title)), OUTCOMES.map(|(title, _)| title));
    let mut script =
        "shows() { until quorate status | tr '\\n' ' ' | grep -F \"$1\"; do sleep 0.1; done; }\n".to_owned();
    for (nth, ((title, commands), (_, outcome))) in procedures.iter().zip(OUTCOMES).enumerate() {
        if outcome.is_empty() {
            script += commands;
        } else if nth < 2 || chosen.contains(title) {
            let is_kept = format!("test \"$(quorate get greeting)\" = '\"hello\"'\nquorate put step{nth} 1");
            script += &format!("{commands}{outcome}\n{is_kept}\n");
        }
    }
    run(&script, "800");
}

#[test]
fn a_cluster_gets_disks_grows_and_shrinks() {
    run_quorum_mode(&["Grow", "Shrink"]);
}

#[test]
fn a_cluster_is_restored_and_a_follower_replaced() {
    run_quorum_mode(&["Back up and restore (quorum mode)", "Replace"]);
}

#[test]
fn a_cluster_goes_on_without_lost_followers() {
    run_quorum_mode(&["Lost followers (quorum mode)"]);
}

#[test]
fn a_lost_leader_is_replaced() {
    run_quorum_mode(&["Lost leader (quorum mode)"]);
}

#[test]
fn a_cluster_moves_to_raft_mode() {
    // At full size, after all other procedures.
    run_quorum_mode(size(&["Move to raft mode"], &OUTCOMES.map(|(title, _)| title)));
}

#[test]
fn the_runbook_of_raft_mode_works_word_for_word() {
    let procedures = procedures("Raft mode");
    assert!(procedures.len() >= 6, "{procedures:?}");
    run(&procedures.into_iter().map(|(_, commands)| commands).collect::<String>(), "900");
}
