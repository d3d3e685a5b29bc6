//! The commands of docs/operations.md, backup.md and troubleshooting.md, which `runbook/scenarios.sh` follows on real nodes.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use parking_lot::Mutex;

use crate::support::files::Folder;
use crate::support::processes::{PROGRAM, STEADY_TIMEOUTS};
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

/// Runs these steps of the script, in order.
fn run(steps: &str) {
    turns::take_one();
    let folder = Folder::new();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/docs/runbook/scenarios.sh");
    crate::support::signals::reset_for_children();
    let output = Command::new("timeout")
        .args(["200", "bash", script, &free_ports()])
        .args(steps.split(' '))
        .current_dir(folder.path())
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", Path::new(PROGRAM).parent().unwrap().display()))
        .envs(STEADY_TIMEOUTS)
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

#[test]
fn every_block_of_the_pages_is_followed() {
    run("no_block_is_left_out");
}

#[test]
fn a_cluster_gets_disks_grows_and_shrinks() {
    run("quorum grow_and_shrink");
}

#[test]
fn a_quorum_cluster_is_restored() {
    run("quorum quorum_restore");
}

#[test]
fn a_follower_is_replaced() {
    run("quorum quorum_replace");
}

#[test]
fn a_cluster_goes_on_without_lost_followers() {
    run("quorum lost_followers");
}

#[test]
fn a_lost_leader_is_replaced() {
    run("quorum lost_leader");
}

#[test]
fn a_cluster_moves_to_raft_mode() {
    run(size(
        "quorum move_to_raft",
        "quorum grow_and_shrink quorum_restore quorum_replace lost_followers lost_leader move_to_raft",
    ));
}

#[test]
fn a_raft_cluster_is_restored() {
    run("raft raft_restore");
}

#[test]
fn a_raft_member_is_replaced() {
    run("raft raft_replace");
}

#[test]
fn a_raft_cluster_grows_and_recovers_from_a_lost_quorum() {
    run(size("raft raft_lost_quorum", "raft raft_replace raft_restore raft_lost_quorum"));
}

#[test]
fn a_scheduled_backup_is_found_and_restored() {
    run("single_node scheduled_restore");
}

#[test]
fn troubleshooting_shows_the_causes() {
    run("raft troubleshoot");
}
