//! `BACKUP_DIR` after restarts, losses and restores: which backups stay, and when `/health` warns. All nodes share the directory.

use std::path::{Path, PathBuf};

use serde_json::json;
use tempfile::{TempDir, tempdir};

use crate::support::command::run_as_admin;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

fn settings(directory: &TempDir) -> [(&str, &str); 3] {
    [("BACKUP_DIR", directory.path().to_str().unwrap()), ("BACKUP_EVERY", "1s"), ("BACKUP_KEEP", "2")]
}

/// Writes a key until it is acknowledged, and returns the backup that holds it.
fn save(leader: &Process) -> PathBuf {
    let version = until("it is written", || {
        let response = leader.post("/write", &json!({"key": "k", "value": 1}))?;
        response.body["version"].as_u64().filter(|_| response.status == 200).ok_or(format!("{response:?}"))
    });
    until("it is saved", || {
        let backup = &leader.health()["backup"];
        backup["file"]
            .as_str()
            .filter(|_| backup["version"] == version)
            .map(PathBuf::from)
            .ok_or(backup.to_string())
    })
}

/// Saves one backup more than are kept, and waits until only the last two are left with the `others`. Returns those two.
fn rotate(leader: &Process, directory: &TempDir, others: &[PathBuf]) -> Vec<PathBuf> {
    let [_, kept @ ..] = [(); 3].map(|()| save(leader));
    let mut expected = [others, &kept].concat();
    expected.sort();
    until("the old ones are pruned", || {
        let paths = directory.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> =
            paths.filter(|path| path.extension().is_some_and(|end| end == "backup")).collect();
        files.sort();
        if files == expected { Ok(()) } else { Err(format!("{files:?}, not {expected:?}")) }
    });
    kept.into()
}

fn expect_warning(node: &Process, lost: &[PathBuf]) {
    let expected = if lost.is_empty() { json!(["healthy", null]) } else { json!(["degraded", lost]) };
    until("/health names the backups with lost writes", || {
        let health = node.get("/health")?.body;
        let found = json!([health["status"], health["backup"]["lost_writes_in"]]);
        if found == expected { Ok(()) } else { Err(format!("{health}, not {expected}")) }
    });
    if let Some(newest) = lost.last().and_then(|newest| newest.to_str()) {
        for route in ["/health", "/api/status"] {
            assert!(node.text("GET", route, None).1.contains("RESTORE_FROM"), "{route}");
        }
        node.wait_for_log(&format!("the newest is {newest}"));
        node.wait_ready();
    }
}

/// The failures of a mode. Each returns the leader afterwards.
trait Failures {
    fn lose_leader(&mut self) -> &Process;
    fn lose_all(&mut self, restore_from: Option<&Path>) -> &Process;
}

fn start_all(cluster: &mut Cluster, restore_from: Option<&Path>) {
    match restore_from {
        Some(path) => cluster.nodes[0].set("RESTORE_FROM", path.to_str().unwrap()),
        None => cluster.nodes[0].unset("RESTORE_FROM"),
    }
    cluster.restart(&[0, 1, 2]);
}

impl Failures for Cluster {
    fn lose_leader(&mut self) -> &Process {
        self.kill(&[0]);
        self.restart(&[0]);
        &self.nodes[0]
    }

    fn lose_all(&mut self, restore_from: Option<&Path>) -> &Process {
        self.kill(&[0, 1, 2]);
        start_all(self, restore_from);
        &self.nodes[0]
    }
}

impl Failures for Members {
    fn lose_leader(&mut self) -> &Process {
        let old = self.leader();
        self.kill(&[old]);
        self.leader();
        self.restart(&[old]);
        self.wait_voters(3);
        &self.nodes[self.leader()]
    }

    fn lose_all(&mut self, restore_from: Option<&Path>) -> &Process {
        self.kill(&[0, 1, 2]);
        std::fs::remove_dir_all(self.folder()).unwrap();
        start_all(self, restore_from);
        self.wait_voters(3);
        &self.nodes[self.leader()]
    }
}

fn check_retention(cluster: &mut impl Failures, directory: &TempDir) {
    // Another leader continues the history.
    let leader = cluster.lose_leader();
    let first = rotate(leader, directory, &[]);
    expect_warning(leader, &[]);

    // An empty start does not, even with another leader and versions above the old ones.
    let leader = cluster.lose_all(None);
    rotate(leader, directory, &first);
    expect_warning(leader, &first);
    let leader = cluster.lose_leader();
    let second = rotate(leader, directory, &first);
    expect_warning(leader, &first);

    let mut kept = [&first[..], &second].concat();
    expect_warning(cluster.lose_all(None), &kept);

    // A restore of the newest backup still lacks what came before the loss, until the operator moves that away.
    let archive = directory.path().join("archive");
    std::fs::create_dir(&archive).unwrap();
    let leader = cluster.lose_all(Some(&second[1]));
    expect_warning(leader, &first);
    for file in kept.drain(..first.len()) {
        std::fs::rename(&file, archive.join(file.file_name().unwrap())).unwrap();
    }
    let third = rotate(leader, directory, &kept);
    expect_warning(leader, &[]);
    kept.extend_from_slice(&third);

    // A restore of an older one lacks the newer one.
    let leader = cluster.lose_all(Some(&archive.join("..").join(third[0].file_name().unwrap())));
    expect_warning(leader, &third[1..]);
    rotate(leader, directory, &kept);
    expect_warning(leader, &third[1..]);
    std::fs::rename(&third[1], archive.join("lost.backup")).unwrap();
    expect_warning(leader, &[]);
}

/// Waits for the backup that a leader makes of the data that it has begun with.
fn first_backup(leader: &Process) -> PathBuf {
    until("the leader has a backup of its own", || {
        let health = leader.get("/health")?.body;
        let file = health["backup"]["file"].as_str().map(PathBuf::from);
        file.filter(|_| health["backup"]["version"] == health["version"]).ok_or(health.to_string())
    })
}

/// Keeps out the advice to restore a copy of the backup that was just found to be the wrong one.
fn check_second_restore(cluster: &mut impl Failures, [older, newer]: [PathBuf; 2]) {
    let leader = cluster.lose_all(Some(&older));
    expect_warning(leader, std::slice::from_ref(&newer));
    first_backup(leader);
    first_backup(cluster.lose_leader());

    let leader = cluster.lose_all(Some(&newer));
    save(leader);
    expect_warning(leader, &[]);
}

/// Each of two histories has a write that the other lacks, whichever has the higher versions.
fn check_branches(cluster: &mut impl Failures, [common, first]: [PathBuf; 2]) {
    let second = save(cluster.lose_all(Some(&common)));
    let leader = cluster.lose_all(Some(&first));
    let copy = first_backup(leader);
    expect_warning(leader, std::slice::from_ref(&second));

    expect_warning(cluster.lose_all(Some(&second)), &[first, copy]);
}

/// Versions begin anew after a total data loss, so the backup that is left out has the lower one.
fn check_restore_after_loss(cluster: &mut impl Failures, [_, before]: [PathBuf; 2]) {
    let after = save(cluster.lose_all(None));
    expect_warning(cluster.lose_all(Some(&before)), &[after]);
}

#[test]
fn a_quorum_cluster_warns_of_what_it_stored_between_a_loss_and_the_restore() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    let backups = [(); 2].map(|()| save(&cluster.nodes[0]));
    check_restore_after_loss(&mut cluster, backups);
}

#[test]
fn a_raft_cluster_warns_of_what_it_stored_between_a_loss_and_the_restore() {
    let directory = tempdir().unwrap();
    let mut members = Members::started(3, &settings(&directory));
    let backups = [(); 2].map(|()| save(&members.nodes[members.leader()]));
    check_restore_after_loss(&mut members, backups);
}

#[test]
fn a_restore_that_the_directory_has_not_seen_causes_no_false_warning() {
    let [directory, elsewhere] = [(); 2].map(|()| tempdir().unwrap());
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    let [older, newer] = [(); 2].map(|()| save(&cluster.nodes[0]));
    expect_warning(cluster.lose_all(Some(&older)), std::slice::from_ref(&newer));

    cluster.nodes[0].set("BACKUP_DIR", settings(&elsewhere)[0].1);
    let newest = save(cluster.lose_all(Some(&newer)));

    cluster.nodes[0].set("BACKUP_DIR", settings(&directory)[0].1);
    let leader = cluster.lose_all(Some(&newest));
    save(leader);
    expect_warning(leader, &[]);
}

#[test]
fn a_quorum_cluster_warns_of_the_other_branch() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    let backups = [(); 2].map(|()| save(&cluster.nodes[0]));
    check_branches(&mut cluster, backups);
}

#[test]
fn a_raft_cluster_warns_of_the_other_branch() {
    let directory = tempdir().unwrap();
    let mut members = Members::started(3, &settings(&directory));
    let backups = [(); 2].map(|()| save(&members.nodes[members.leader()]));
    check_branches(&mut members, backups);
}

#[test]
fn a_restored_quorum_cluster_without_writes_leaves_none_to_lose() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    let backups = [(); 2].map(|()| save(&cluster.nodes[0]));
    check_second_restore(&mut cluster, backups);
}

#[test]
fn a_restored_raft_cluster_without_writes_leaves_none_to_lose() {
    let directory = tempdir().unwrap();
    let mut members = Members::started(3, &settings(&directory));
    let backups = [(); 2].map(|()| save(&members.nodes[members.leader()]));
    check_second_restore(&mut members, backups);
}

/// A restart of the leader skips versions, so an empty store need not be at version 0.
#[test]
fn no_empty_backup_follows_a_loss() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    let lost = [save(&cluster.nodes[0])];
    expect_warning(cluster.lose_all(None), &lost);
    cluster.lose_leader().wait_ready();
    // Long enough for two backups.
    std::thread::sleep(std::time::Duration::from_secs(3));
    let paths = directory.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(paths.max().as_ref(), Some(&lost[0]));
}

/// Shows G6.
#[test]
fn backups_outlive_the_loss_of_a_quorum_cluster() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    save(&cluster.nodes[0]);
    check_retention(&mut cluster, &directory);
}

/// Shows G6.
#[test]
fn backups_outlive_the_loss_of_a_raft_cluster() {
    let directory = tempdir().unwrap();
    let mut members = Members::started(3, &settings(&directory));
    save(&members.nodes[members.leader()]);
    check_retention(&mut members, &directory);
}

/// Keeps out a healthy cluster whose newest backup lies on another machine than the one that has restored.
#[test]
fn a_raft_member_that_joins_a_restored_cluster_warns_of_its_newer_backups() {
    let directory = tempdir().unwrap();
    let mut members =
        Members::started(3, &[("BACKUP_DIR", settings(&directory)[0].1), ("BACKUP_EVERY", "1s")]);
    let [restored, newer] = [(); 2].map(|()| save(&members.nodes[members.leader()]));

    let elsewhere = tempdir().unwrap();
    members.nodes[0].set("BACKUP_DIR", settings(&elsewhere)[0].1);
    members.nodes[1].unset("BACKUP_DIR");
    members.nodes[2].unset("BACKUP_DIR");
    members.lose_all(Some(&restored));

    // No process that has seen the restore is left when a member first looks into the directory.
    members.kill(&[0, 1, 2]);
    members.nodes[1].set("BACKUP_DIR", settings(&directory)[0].1);
    start_all(&mut members, None);
    expect_warning(&members.nodes[1], &[newer]);
}

#[test]
fn a_recovered_raft_member_warns_of_the_backups_that_it_had_missed() {
    let directory = tempdir().unwrap();
    let mut members = Members::started(3, &settings(&directory));
    let cluster_id = members.nodes[0].health()["cluster_id"].take();
    members.kill(&[2]);
    let missed = save(&members.nodes[members.leader()]);
    members.kill(&[0, 1]);

    let survivor = members.folder().join("n2");
    let (survivor, cluster_id) = (survivor.to_str().unwrap(), cluster_id.as_str().unwrap());
    let recovered = run_as_admin(&["recover", "--data-dir", survivor, "--accept-loss", cluster_id]);
    assert!(recovered.status.success(), "{recovered:?}");
    members.restart(&[2]);
    expect_warning(&members.nodes[2], &[missed]);
}

/// The leader that began empty records nothing: it is of an earlier release, or dies at once.
#[test]
fn a_loss_is_noticed_by_the_next_leader() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &settings(&directory));
    let lost = [save(&cluster.nodes[0])];
    cluster.nodes[0].unset("BACKUP_DIR");
    let leader = cluster.lose_all(None);
    leader.wait_ready();
    for value in 0..5 {
        assert_eq!(leader.post("/write", &json!({"key": "other", "value": value})).unwrap().status, 200);
    }
    cluster.nodes[0].set("BACKUP_DIR", settings(&directory)[0].1);
    expect_warning(cluster.lose_leader(), &lost);
}

/// The versions of the second epoch are as low as those of a cluster that has just begun.
#[test]
fn a_higher_max_tail_is_not_taken_for_a_loss() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 2, &[&settings(&directory)[..], &[("MAX_TAIL", "1000")]].concat());
    save(&cluster.nodes[0]);
    cluster.nodes[0].unset("BACKUP_DIR");
    cluster.nodes[0].unset("MAX_TAIL");
    cluster.lose_leader().wait_ready();

    cluster.nodes[0].set("BACKUP_DIR", settings(&directory)[0].1);
    let leader = cluster.lose_leader();
    save(leader);
    expect_warning(leader, &[]);
}

#[test]
fn backups_outlive_an_accepted_loss() {
    let directory = tempdir().unwrap();
    let mut cluster = Cluster::start(2, 1, &settings(&directory));
    let lost = [save(&cluster.nodes[0])];
    cluster.kill(&[0, 1, 2]);
    cluster.restart(&[0, 1]);
    let epoch = until("the leader waits for the other follower", || {
        let recovery = &cluster.nodes[0].get("/health")?.body["recovery"];
        recovery["epoch"]
            .as_str()
            .filter(|_| recovery["overdue"] == true)
            .map(str::to_owned)
            .ok_or(recovery.to_string())
    });
    assert!(cluster.accept_loss(0, &epoch).status.success());
    rotate(&cluster.nodes[0], &directory, &lost);
    expect_warning(&cluster.nodes[0], &lost);
}
