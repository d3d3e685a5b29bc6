//! A `DATA_DIR` that leads elsewhere, or nowhere, while its node runs. A changed link stands in for a mount.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use crate::support::command::run_as_admin;
use crate::support::durable::Durable;
use crate::support::files::files_in;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

/// A snapshot or checkpoint is due after each large write.
pub(super) const SETTINGS: &[(&str, &str)] = &[("DURABILITY", "disk"), ("SNAPSHOT_EVERY_BYTES", "64KiB")];

fn point(link: &Path, target: &Path) {
    fs::create_dir_all(target).unwrap();
    symlink(target, link.with_extension("new")).unwrap();
    fs::rename(link.with_extension("new"), link).unwrap();
}

pub(super) fn wait_degraded(node: &Process, text: &str) {
    until(text, || {
        let health = node.get("/health")?.body;
        let says_so = health["status"] == "degraded" && health.to_string().contains(text);
        says_so.then_some(()).ok_or_else(|| health.to_string())
    });
}

fn wait_rejected(node: &Process) {
    until("writes are rejected", || {
        let response = node.try_write("?ttl=1h", "large", "x".repeat(100_000));
        (response.status == 503).then_some(()).ok_or_else(|| format!("{response:?}"))
    });
}

pub(super) fn start(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().rev().for_each(Process::start);
    cluster.nodes.iter().for_each(Process::wait_ready);
}

/// The last node has the directory `link`.
fn mount_late(cluster: &mut Cluster, link: &Path) {
    let stop = |cluster: &mut Cluster| cluster.nodes.iter_mut().for_each(Process::stop);
    let volume = link.with_file_name("volume");
    point(link, &volume);
    start(cluster);
    cluster.nodes[0].write_eventually("kept", 7);
    stop(cluster);
    let before = files_in(&volume);

    point(link, &link.with_file_name("mount-point"));
    start(cluster);
    point(link, &volume);
    wait_rejected(&cluster.nodes[0]);
    cluster.nodes.iter().for_each(|node| wait_degraded(node, "mounted over"));
    cluster.nodes.last().unwrap().wait_for_log("mounted over");
    stop(cluster);
    assert!(files_in(&volume) == before, "the volume was changed: {:?}", files_in(&volume).keys());

    start(cluster);
    assert_eq!(cluster.nodes[0].get("/read?key=kept").unwrap().ok()["value"], 7);
}

/// Keeps out an empty store in place of the volume's snapshot.
/// Shows G24.
#[test]
fn a_member_leaves_a_volume_alone_that_is_mounted_late() {
    let mut members = Members::new(1, SETTINGS);
    let link = members.folder().join("n0");
    mount_late(&mut members, &link);
}

/// Keeps out an empty store in place of the volume's checkpoint.
/// Shows G24.
#[test]
fn a_follower_leaves_a_volume_alone_that_is_mounted_late() {
    let mut durable = Durable::new(1, 1, SETTINGS);
    let link = durable.directory(1);
    mount_late(&mut durable.cluster, &link);
}

/// Deletes the directory that holds those of all nodes.
fn delete_all(cluster: &Cluster, parent: &Path) {
    cluster.nodes[0].write_eventually("only-in-memory", 7);
    cluster.converged(&cluster.all());
    fs::remove_dir_all(parent).unwrap();
    cluster.nodes.iter().for_each(|node| wait_degraded(node, "was deleted"));
    wait_rejected(&cluster.nodes[0]);
    for node in &cluster.nodes {
        let backup = run_as_admin(&["backup", "-", "--allow-stale", "--url", &node.url()]);
        let has_key = String::from_utf8_lossy(&backup.stdout).contains("only-in-memory");
        assert!(backup.status.success() && has_key, "{backup:?}");
    }
    assert!(!parent.exists());
}

/// Keeps out a healthy cluster that acknowledges writes, and is empty after a restart.
#[test]
fn members_without_directories_reject_writes_and_can_be_backed_up() {
    let members = Members::started(3, SETTINGS);
    delete_all(&members, members.folder());
}

/// The same in quorum mode.
#[test]
fn followers_without_directories_reject_writes_and_can_be_backed_up() {
    let durable = Durable::started(2, 2, SETTINGS);
    delete_all(&durable.cluster, durable.folder.path());
}

/// Keeps out a leader that holds on to its office, and a check that sees only the directory itself.
#[test]
fn the_others_continue_without_a_leader_whose_database_was_deleted() {
    let members = Members::started(3, &[]);
    let old = members.leader();
    fs::remove_file(members.folder().join(format!("n{old}/raft.sqlite"))).unwrap();
    wait_degraded(&members.nodes[old], "has lost its file raft.sqlite");
    let others: Vec<usize> = members.all().into_iter().filter(|node| *node != old).collect();
    members.nodes[others[0]].write_eventually("k", 1);
    wait_degraded(&members.nodes[members.leader_of(&others)], "has lost its file raft.sqlite");
    assert_eq!(members.nodes[old].try_write("", "k", 2).status, 503);
    assert_eq!(members.nodes[old].get("/ready").unwrap().status, 503);
}
