//! Directories that are damaged, foreign, copied, locked, or of format 1.

use std::fs;
use std::path::Path;

use super::data;
use crate::support::durable::Durable;
use crate::support::files::files_in;
use crate::support::members::Members;
use crate::support::processes::{Process, until};

fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    fs::create_dir(to).unwrap();
    files_in(from).iter().for_each(|(name, bytes)| fs::write(to.join(name), bytes).unwrap());
}

fn does_not_start(node: &mut Process, expected: &str) {
    node.start();
    assert_eq!(node.exit().code(), Some(1), "{expected}");
    node.wait_for_log(expected);
}

fn wait_for_problem(durable: &Durable, expected: &str) {
    until("the leader names the problem", || {
        let followers = durable.leader().get("/health")?.body["followers"].to_string();
        if followers.contains(expected) { Ok(()) } else { Err(followers) }
    });
}

#[test]
fn a_damaged_or_locked_directory_stops_the_start_and_is_never_read_wrongly() {
    let mut durable = Durable::started(2, 1, &[("SNAPSHOT_EVERY_BYTES", "64KiB")]);
    let (directory, sound) = (durable.directory(2), durable.directory(9));
    durable.leader().text("PUT", "/kv/large", Some(&format!("\"{}in-the-checkpoint\"", "x".repeat(70_000))));
    until("a checkpoint is written", || {
        directory.join("checkpoint").exists().then_some(()).ok_or_else(String::new)
    });
    durable.leader().write("?quorum=2", "in-the-journal", 1);
    let mut twin = durable.cluster.twin(2);
    twin.move_to_another_port();
    does_not_start(&mut twin, "is in use by another process");
    durable.cluster.nodes[2].stop();
    copy(&directory, &sound);
    for (file, text, expected) in [
        ("checkpoint", "in-the-checkpoint", "checkpoint: it does not match its checksum"),
        ("quorum.sqlite", "in-the-journal", "of the log does not match its checksum"),
        ("checkpoint", "", "checkpoint is missing"),
        ("quorum.sqlite", "", "quorum.sqlite is missing"),
    ] {
        let mut bytes = fs::read(directory.join(file)).unwrap();
        if text.is_empty() {
            fs::remove_file(directory.join(file)).unwrap();
        } else {
            let places: Vec<usize> = memchr::memmem::find_iter(&bytes, text).collect();
            places.iter().for_each(|at| bytes[*at] ^= 1);
            fs::write(directory.join(file), bytes).unwrap();
        }
        does_not_start(&mut durable.cluster.nodes[2], expected);
        durable.leader().write("?durability=disk", "meanwhile", 1);
        copy(&sound, &directory);
    }
    durable.cluster.nodes[2].wait_for_log("move it away");
    fs::remove_dir_all(&directory).unwrap();
    durable.cluster.restart(&[2]);
    durable.cluster.nodes[2].wait_ready();
    assert_eq!(data(&durable.cluster.nodes[2]), data(durable.leader()));
}

#[test]
fn neither_mode_opens_a_directory_of_the_other() {
    let kept = tempfile::tempdir().unwrap();
    let (of_raft, of_quorum) = (kept.path().join("raft"), kept.path().join("quorum"));
    let mut durable = Durable::started(1, 1, &[]);
    durable.stop_all();
    copy(&durable.directory(1), &of_quorum);
    let mut follower = durable.cluster.twin(1);
    drop(durable);
    let mut members = Members::started(1, &[]);
    members.nodes[0].stop();
    copy(&members.folder().join("n0"), &of_raft);
    for (node, directory) in [(&mut follower, &of_raft), (&mut members.nodes[0], &of_quorum)] {
        let before = files_in(directory);
        node.set("DATA_DIR", &directory.to_string_lossy());
        does_not_start(node, "the data of the other MODE");
        assert!(files_in(directory) == before);
    }
}

#[test]
fn a_younger_directory_of_another_cluster_replaces_nothing_and_is_not_replaced() {
    let mut durable = Durable::started(3, 2, &[]);
    durable.leader().write("?quorum=3", "own", 1);
    durable.stop_all();
    (1..=3).for_each(|nth| fs::rename(durable.directory(nth), durable.directory(10 + nth)).unwrap());
    durable.start_all();
    durable.leader().write("?quorum=3", "foreign", 1);
    durable.stop_all();
    for nth in 1..=2 {
        fs::rename(durable.directory(nth), durable.directory(20 + nth)).unwrap();
        fs::rename(durable.directory(10 + nth), durable.directory(nth)).unwrap();
    }
    durable.cluster.restart(&durable.all());
    durable.leader().wait_ready();
    wait_for_problem(&durable, "holds data of cluster");
    let held = data(durable.leader());
    assert!(held["own"].is_object() && held["foreign"].is_null(), "{held}");
    durable.leader().write("?durability=disk", "more", 1);
    durable.stop_all();
    // With one more of its own cluster, the foreign directory has the majority.
    copy(&durable.directory(21), &durable.directory(1));
    durable.cluster.restart(&durable.all());
    durable.leader().wait_ready();
    assert!(data(durable.leader())["foreign"].is_object());
}

#[test]
fn a_copy_of_a_directory_does_not_count_twice_and_exchanged_ones_are_fine() {
    let mut durable = Durable::started(3, 2, &[]);
    durable.leader().write("?quorum=3", "a", 1);
    (2..=3).for_each(|nth| durable.cluster.nodes[nth].stop());
    durable.cluster.exchange_ports(2, 3);
    durable.cluster.restart(&[2, 3]);
    (2..=3).for_each(|nth| durable.cluster.nodes[nth].wait_ready());
    durable.stop_all();
    copy(&durable.directory(1), &durable.directory(2));
    durable.cluster.restart(&durable.all());
    durable.leader().wait_ready();
    wait_for_problem(&durable, "a copy of the DATA_DIR");
    assert_eq!(durable.leader().text("PUT", "/kv/b?quorum=3", Some("1")).0, 503);
}

/// The fixture has a checkpoint, and a journal with a transaction, a delete, a TTL and an idempotent write after it.
#[test]
fn a_directory_of_format_1_opens_whole() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/formats/quorum-1");
    let mut durable = Durable::new(1, 1, &[]);
    copy(&fixture, &durable.directory(1));
    durable.cluster.restart(&[1, 0]);
    // Its follower had another address, which nothing responds at.
    let epoch = until("the leader waits", || {
        let recovery = durable.leader().get("/health")?.body["recovery"].take();
        recovery["epoch"]
            .as_str()
            .filter(|_| recovery["overdue"] == true)
            .map(str::to_owned)
            .ok_or(recovery.to_string())
    });
    assert!(durable.cluster.accept_loss(0, &epoch).status.success());
    durable.leader().wait_ready();
    let expected = serde_json::json!({
        "checkpointed": {"value": {"n": 1.5}, "version": 1},
        "expiring": {"value": "soon", "version": 8},
        "once": {"value": true, "version": 9},
        "one": {"value": 1, "version": 5},
        "two": {"value": [2], "version": 6},
    });
    assert_eq!(data(durable.leader()), expected);
    assert!(durable.leader().get("/read?key=expiring").unwrap().body["expires_in_ms"].is_u64());
    let replay =
        super::succeeds(&["put", "once", "true", "--retry-key", "r1", "--url", &durable.leader().url()]);
    assert!(replay.contains("version 9,"), "{replay}");
}
