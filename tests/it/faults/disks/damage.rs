//! A stored value that changes under the real binary, while it is stopped or while it runs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use quorate::replication::backup::Restore;
use serde_json::json;

use super::save_backup;
use crate::support::files::files_in;
use crate::support::members::Members;
use crate::support::processes::{Cluster, PROGRAM, Process, until};

/// Overwrites every `from` in a file with `to` as a failing disk would: its metadata stays the same.
fn overwrite(path: &Path, from: &str, to: &str) {
    let (bytes, file) = (fs::read(path).unwrap(), File::options().write(true).open(path).unwrap());
    let places = Vec::from_iter(memchr::memmem::find_iter(&bytes, from));
    assert!(!places.is_empty(), "{from} is not in {}", path.display());
    let modified = file.metadata().unwrap().modified().unwrap();
    places.into_iter().for_each(|at| file.write_all_at(to.as_bytes(), at as u64).unwrap());
    file.set_modified(modified).unwrap();
}

fn write_balance(node: &Process) {
    assert_eq!(node.post("/write", &json!({"key": "balance", "value": [1000]})).unwrap().status, 200);
}

pub(super) fn change_balance(path: &Path) {
    overwrite(path, "[1000]", "[9000]");
}

fn assert_balance(node: &Process) {
    node.wait_ready();
    assert_eq!(node.get("/read?key=balance&consistency=linearizable").unwrap().body["value"], json!([1000]));
}

/// The node ends with an error that says all of this.
pub(super) fn assert_stops(node: &mut Process, parts: &[&str]) {
    assert!(!node.exit().success());
    parts.iter().for_each(|part| node.wait_for_log(part));
}

fn assert_not_recovered(directory: &Path, cluster_id: &str, file: &str) {
    for accepted in [&[][..], &["--accept-loss", cluster_id]] {
        let mut recover = Command::new(PROGRAM);
        let output = recover.args(["recover", "--data-dir"]).arg(directory).args(accepted).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains("is damaged") && error.contains(file), "{error}");
        assert!(error.contains("restore a backup") && !error.contains("same command"), "{error}");
    }
}

fn cluster_id(node: &Process) -> String {
    node.get("/api/status").unwrap().body["cluster_id"].as_str().unwrap().to_owned()
}

/// Keeps out a member that serves 9000 where 1000 was written.
/// Shows R60.
#[test]
fn a_value_that_was_changed_on_disk_is_never_served() {
    let mut members = Members::started(3, &[]);
    let (directory, cluster_id) = (members.folder().join("n1"), cluster_id(&members.nodes[1]));
    write_balance(&members.nodes[1]);
    assert_balance(&members.nodes[1]);
    members.nodes[1].stop();
    change_balance(&directory.join("raft.sqlite"));
    let damaged = files_in(&directory);
    members.restart(&[1]);
    let says = format!("{} is damaged: raft.sqlite: entry", directory.display());
    assert_stops(&mut members.nodes[1], &[&says, "does not match its checksum", "join again"]);
    assert_not_recovered(&directory, &cluster_id, "raft.sqlite");
    assert!(files_in(&directory) == damaged, "a file has changed");
    // The advice works.
    fs::remove_dir_all(directory).unwrap();
    members.restart(&[1]);
    members.nodes.iter().for_each(assert_balance);
}

/// Shows R60.
#[test]
fn an_entry_that_changes_under_a_running_member_is_neither_shown_nor_replicated() {
    let mut members = Members::new(2, &[("SYNCHRONOUS", "off")]);
    let database = members.folder().join("n0/raft.sqlite");
    let [leader, joiner] = &mut members.nodes[..] else { unreachable!() };
    leader.start();
    leader.wait_ready();
    write_balance(leader);
    // SQLite reads the middle of a long row from the file each time, and a short row from its cache.
    let long = Vec::from_iter((0..10_000).map(|_| [1000]));
    assert_eq!(leader.post("/write", &json!({"key": "long", "value": long})).unwrap().status, 200);
    leader.stop();
    for is_replicated in [false, true] {
        // After a start, the entries are no longer in memory.
        leader.start();
        assert_balance(leader);
        change_balance(&database);
        if is_replicated {
            joiner.start();
        } else if let Ok(response) = leader.get("/api/logs?from=0") {
            let is_unchanged = !response.body.to_string().contains("[9000]");
            assert!(response.status >= 500 || is_unchanged, "a changed entry is shown");
        }
        // SQLite may still read the row from its cache. Then the reader gets what was written, and nothing has to stop.
        let ended = until("the damage is found, or the entry is read unchanged", || {
            if let Some(status) = leader.has_ended() {
                return Ok(Some(status));
            }
            let response = match is_replicated {
                true => joiner.get("/read?key=long")?,
                false => leader.get("/api/logs?from=0")?,
            };
            let text = response.body.to_string();
            assert!(!text.contains("[9000]"), "a changed entry was passed on");
            if response.status == 200 && text.contains("[1000]") {
                Ok(None)
            } else {
                Err(response.status.to_string())
            }
        });
        let Some(status) = ended else { return };
        assert!(!status.success());
        for part in ["is damaged: raft.sqlite: entry", "does not match its checksum"] {
            leader.wait_for_log(part);
        }
        overwrite(&database, "[9000]", "[1000]");
    }
    leader.start();
    assert_balance(joiner);
}

/// A member with a snapshot that holds the balance and whose log no longer does, and a node that has not joined it yet.
fn with_snapshot() -> Members {
    let mut members = Members::new(2, &[("SNAPSHOT_EVERY", "10"), ("SYNCHRONOUS", "off")]);
    let node = &mut members.nodes[0];
    node.start();
    node.wait_ready();
    write_balance(node);
    until("the balance is purged from the log", || {
        assert_eq!(node.text("PUT", "/kv/other", Some("1")).0, 200);
        match node.get("/api/logs?from=5")?.status {
            410 => Ok(()),
            status => Err(status.to_string()),
        }
    });
    // No further snapshot becomes due.
    node.stop();
    node.unset("SNAPSHOT_EVERY");
    node.start();
    assert_balance(node);
    members
}

/// Keeps out a leader that sends the same damaged snapshot for ever, and cannot start again.
/// Shows R60.
#[test]
fn a_snapshot_that_is_damaged_when_it_is_sent_is_written_again() {
    // The receiver notices the first change, and the sender the second.
    for (from, to) in [("[1000]", "[9000]"), ("[1000]", "{1000]")] {
        let mut members = with_snapshot();
        overwrite(&members.folder().join("n0/snapshot"), from, to);
        members.restart(&[1]);
        assert_balance(&members.nodes[1]);
        members.kill(&[0, 1]);
        members.restart(&[0, 1]);
        members.nodes.iter().for_each(assert_balance);
    }
}

/// Keeps out a log that is dropped because it contradicts a snapshot whose first record is damaged.
#[test]
fn a_damaged_snapshot_stops_the_start_and_costs_no_entry() {
    let mut members = with_snapshot();
    let directory = members.folder().join("n0");
    let (node, snapshot) = (&mut members.nodes[0], directory.join("snapshot"));
    let cluster_id = cluster_id(node);
    assert_eq!(node.text("PUT", "/kv/last", Some("1")).0, 200);
    node.stop();
    let sound = fs::read(&snapshot).unwrap();
    for (from, to) in [("[1000]", "[9000]"), ("\"leader_id\":1,", "\"leader_id\":9,")] {
        overwrite(&snapshot, from, to);
        node.start();
        assert_stops(node, &[&format!("{} is damaged", snapshot.display()), "join again"]);
        assert_not_recovered(&directory, &cluster_id, "snapshot");
        fs::write(&snapshot, &sound).unwrap();
    }
    node.start();
    assert_balance(node);
    assert_eq!(node.get("/read?key=last").unwrap().status, 200);
}

#[test]
fn a_changed_backup_is_restored_in_neither_mode() {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("changed.backup");
    let mut cluster = Cluster::start(1, 1, &[]);
    write_balance(&cluster.nodes[0]);
    save_backup(&cluster.nodes[0], &backup);
    change_balance(&backup);
    cluster.kill(&[0, 1]);
    let assert_rejected = |node: &mut Process| {
        node.set("RESTORE_FROM", backup.to_str().unwrap());
        node.start();
        assert_stops(node, &["changed.backup: it is damaged", "nothing was restored", "use another backup"]);
    };
    assert_rejected(&mut cluster.nodes[0]);
    drop(cluster);
    assert_rejected(&mut Members::new(1, &[]).nodes[0]);
}

/// Keeps out a cluster without writes whose only backup is damaged, and a changed version that outranks every later backup.
#[test]
fn a_damaged_backup_in_the_backup_directory_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let settings =
        [("BACKUP_DIR", directory.path().to_str().unwrap()), ("BACKUP_EVERY", "1s"), ("BACKUP_KEEP", "1")];
    let cluster = Cluster::start(1, 1, &settings);
    write_balance(&cluster.nodes[0]);
    let sound_backup = || {
        until("a sound backup is the newest", || {
            let backup = &cluster.nodes[0].health()["backup"];
            let file =
                backup["file"].as_str().filter(|_| backup["version"] == 1).ok_or(backup.to_string())?;
            Restore::open(Path::new(file), 1 << 10, 1 << 20).map(|restore| restore.path)
        })
    };
    change_balance(&sound_backup());
    overwrite(&sound_backup(), "\"version\":1,\"node_id\"", "\"version\":9,\"node_id\"");
    sound_backup();
}
