//! The guide docs/production.md builds a cluster, and the runbooks run on it: see `runbook/scenarios.sh`.

use std::process::Command;

use rustix::process::geteuid;

use crate::support::files::Folder;
use crate::support::processes::{PROGRAM, STEADY_TIMEOUTS};
use crate::support::{signals, turns};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/docs/runbook/scenarios.sh");

/// Runs these steps of the script, in order.
fn run(steps: &str) {
    turns::take_a_core();
    signals::reset_for_children();
    let folder = Folder::new();
    // In a user namespace, `sudo` would not become root.
    let as_root: &[&str] = if geteuid().is_root() { &[] } else { &["sudo", "--non-interactive"] };
    let output = Command::new("env")
        .args(as_root)
        .args(["timeout", "--signal=KILL", "600", "bash", SCRIPT, PROGRAM])
        .arg(STEADY_TIMEOUTS.map(|(name, value)| format!("{name}={value}")).join(" "))
        .args(steps.split(' '))
        .current_dir(folder.path())
        .output()
        .unwrap();
    let trace = String::from_utf8_lossy(&output.stderr);
    let lines = Vec::from_iter(trace.lines());
    let end = lines[lines.len().saturating_sub(120)..].join("\n");
    assert!(output.status.success(), "{}\n{end}", output.status);
}

#[test]
fn every_block_of_the_pages_is_followed() {
    let output = Command::new("bash").args([SCRIPT, "--unfollowed"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs root: run scripts/test_full.sh"]
fn a_raft_cluster_is_set_up_repaired_and_restored() {
    run(
        "raft documentation troubleshoot rolling_restart raft_replace raft_restore bootstrap_restore scheduled_restore",
    );
}

#[test]
#[ignore = "needs root: run scripts/test_full.sh"]
fn a_raft_cluster_grows_shrinks_and_recovers_from_a_lost_quorum() {
    run("raft replica grow_and_retire raft_lost_quorum recovery_as_root");
}

#[test]
#[ignore = "needs root: run scripts/test_full.sh"]
fn certificates_and_tokens_are_rotated_under_load_with_no_failed_request() {
    run("raft rotate");
}

#[test]
#[ignore = "needs root: run scripts/test_full.sh"]
fn a_quorum_cluster_is_set_up_changed_and_restored() {
    run("quorum turn_disks_on grow_and_shrink quorum_replace quorum_restore");
}

#[test]
#[ignore = "needs root: run scripts/test_full.sh"]
fn a_quorum_cluster_outlives_its_followers_and_leader_and_moves_to_raft_mode() {
    run("quorum lost_followers lost_leader move_to_raft");
}
