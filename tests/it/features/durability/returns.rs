//! A follower returns with its directory: what it claims to hold, what it is sent, and the space that this takes.

use serde_json::json;

use crate::features::state_hash::write_with_fault;
use crate::support::durable::Durable;
use crate::support::processes::{Process, until};
use crate::support::raw::post_as_peer;

/// The tests send messages as a leader does.
const OPEN: (&str, &str) = ("CLUSTER_TOKEN", "");
/// A busy machine must not make a node count as down.
const PATIENT: (&str, &str) = ("MAX_MISSED_HEARTBEATS", "50");
const VALUE_BYTES: usize = 20_000;

/// Writes `count` large values to all followers.
fn fill(durable: &Durable, count: usize) {
    for nth in 0..count {
        durable.leader().write(
            "?quorum=all",
            &format!("k{nth}"),
            format!("{nth}{}", "x".repeat(VALUE_BYTES)),
        );
    }
}

fn delete(durable: &Durable, key: &str) {
    durable.leader().post("/delete", &json!({"key": key})).unwrap().ok();
}

/// Starts follower 2, and waits until it holds what the others do. Returns the leader's last log line about a snapshot for it.
fn bring_back(durable: &mut Durable) -> String {
    let url = durable.cluster.nodes[2].url();
    let last = |leader: &Process| {
        let log = leader.log();
        log.lines().rfind(|line| line.contains("in sync: ") && line.contains(&url)).map(str::to_owned)
    };
    let before = last(durable.leader());
    durable.cluster.restart(&[2]);
    durable.cluster.converged(&durable.all());
    until("the snapshot is logged", || {
        last(durable.leader()).filter(|line| Some(line) != before.as_ref()).ok_or_else(String::new)
    })
}

fn assert_added(line: &str, entries: usize) {
    assert!(
        line.contains("what it lacked was added") && line.contains(&format!("entries={entries} ")),
        "{line}"
    );
}

/// Keeps out a restart that puts the whole store into the journal, and fills the disk.
#[test]
fn a_restarted_follower_is_sent_only_what_it_lacks() {
    let mut durable = Durable::started(2, 1, &[]);
    fill(&durable, 30);
    for (round, is_clean) in [true, false].into_iter().enumerate() {
        durable.leader().write("?quorum=2&durability=disk", "synced", round);
        let follower = &mut durable.cluster.nodes[2];
        if is_clean {
            follower.stop()
        } else {
            follower.kill()
        }
        durable.leader().write("", "k29", round);
        durable.leader().write("?ttl=1h", &format!("new{round}"), 1);
        delete(&durable, &format!("k{round}"));
        assert_added(&bring_back(&mut durable), 3);
    }
    // What was added is on its disk, and is enough for a start.
    let before = durable.cluster.converged(&[0]);
    durable.stop_all();
    std::fs::remove_dir_all(durable.directory(1)).unwrap();
    durable.cluster.restart(&[1, 2, 0]);
    let epoch = until("the leader waits", || {
        let recovery = durable.leader().get("/health")?.body["recovery"].take();
        let epoch = recovery["epoch"].as_str().filter(|_| recovery["overdue"] == true);
        epoch.map(str::to_owned).ok_or(recovery.to_string())
    });
    assert!(durable.cluster.accept_loss(0, &epoch).status.success());
    assert_eq!(durable.cluster.converged(&durable.all()), before);
}

/// Shows Q2.
#[test]
fn a_follower_that_missed_a_forgotten_delete_gets_the_whole_store() {
    let small = [("BACKLOG_MAX_BYTES", "256KiB"), ("MAX_BODY_BYTES", "32KiB"), ("BATCH_MAX_BYTES", "32KiB")];
    let mut durable = Durable::started(2, 1, &small);
    let overflow_backlog = |durable: &Durable| {
        (0..20).for_each(|_| _ = durable.leader().write("", "k0", format!("1{}", "x".repeat(VALUE_BYTES))));
    };
    fill(&durable, 3);
    durable.cluster.nodes[2].stop();
    overflow_backlog(&durable);
    assert_added(&bring_back(&mut durable), 1);
    durable.cluster.nodes[2].stop();
    delete(&durable, "k1");
    overflow_backlog(&durable);
    assert!(bring_back(&mut durable).contains("snapshot installed"));
}

#[test]
fn a_follower_that_missed_the_leaders_start_keeps_only_what_that_has_found() {
    let mut durable = Durable::started(3, 2, &[]);
    fill(&durable, 3);
    let start_without_it = |durable: &mut Durable| {
        // So that the log shows only this start.
        durable.cluster.nodes[0] = durable.cluster.twin(0);
        durable.cluster.restart(&[1, 3, 0]);
        durable.leader().wait_ready();
    };
    durable.stop_all();
    start_without_it(&mut durable);
    assert_added(&bring_back(&mut durable), 0);

    durable.cluster.wait_whole(0);
    [1, 3].into_iter().for_each(|node| durable.cluster.nodes[node].stop());
    durable.leader().write("?quorum=1", "only-at-2", 1);
    [0, 2].into_iter().for_each(|node| durable.cluster.nodes[node].stop());
    start_without_it(&mut durable);
    assert!(bring_back(&mut durable).contains("snapshot installed"));
}

#[test]
fn the_space_that_a_follower_asks_for_covers_a_whole_snapshot() {
    let mut durable = Durable::started(2, 1, &[("SNAPSHOT_EVERY_BYTES", "64KiB")]);
    fill(&durable, 100);
    let (follower, store) = (&mut durable.cluster.nodes[2], 100.0 * VALUE_BYTES as f64);
    // A stop folds the write-ahead log into the database.
    follower.stop();
    follower.start();
    follower.wait_ready();
    until("it asks for 3.5 times the store", || {
        let total = follower.metric("quorate_storage_bytes") + follower.metric("quorate_disk_needed_bytes");
        if (3.5..3.7).contains(&(total / store)) { Ok(()) } else { Err(format!("{total} for {store}")) }
    });
}

/// Makes the data of follower 2 differ, and waits until its directory says so.
fn outvote(durable: &Durable) {
    write_with_fault(&durable.cluster, &[2], json!({"key": "balance", "value": 9000}));
    until("the verdict is stored", || {
        durable.directory(2).join("outvoted").exists().then_some(()).ok_or_else(String::new)
    });
}

fn assert_repaired(durable: &Durable) {
    assert_eq!(durable.cluster.converged(&durable.all())["balance"].1, 1000);
    assert!(!durable.directory(2).join("outvoted").exists());
    assert_eq!(durable.cluster.nodes[2].health()["state_hash"]["mismatches"], json!([]));
}

/// Keeps out a leader that adopts the data of a restarted follower which was outvoted, and passes it on to the sound ones.
/// Shows G20.
#[test]
fn an_outvoted_follower_is_blank_after_a_restart() {
    let mut durable = Durable::started(3, 2, &[OPEN, PATIENT]);
    outvote(&durable);
    durable.stop_all();
    // So that the log shows only this start.
    durable.cluster.nodes[0] = durable.cluster.twin(0);
    durable.cluster.restart(&[2, 0]);
    durable.leader().wait_for_log("every follower that responded is blank");
    let health = durable.cluster.nodes[2].health();
    assert_eq!(health["state_hash"]["mismatches"][0]["outvoted"], true, "{health}");
    durable.cluster.restart(&[1, 3]);
    assert_repaired(&durable);
}

#[test]
fn an_outvoted_follower_gets_the_whole_store_from_a_running_leader() {
    let mut durable = Durable::started(2, 1, &[OPEN, PATIENT]);
    outvote(&durable);
    durable.cluster.kill(&[2]);
    assert!(bring_back(&mut durable).contains("snapshot installed"));
    assert_repaired(&durable);
}

/// Keeps out an empty store that replaces the disks: a leader of 2e27b1b took them for blank, and began anew at a follower without one.
/// Shows Q26.
#[test]
fn an_empty_start_of_a_leader_that_cannot_tell_replaces_no_disk() {
    let mut durable = Durable::new(3, 2, &[OPEN, ("DURABILITY", "disk")]);
    durable.cluster.nodes[3].unset("DATA_DIR");
    durable.cluster.nodes.iter_mut().for_each(Process::start);
    durable.leader().wait_ready();
    let version = durable.leader().write("", "k", 1);
    let epoch = format!("9{}", durable.leader().health()["epoch"].as_str().unwrap());
    durable.kill_all();
    durable.cluster.restart(&[1, 2, 3]);
    let followers = Vec::from_iter(durable.cluster.nodes[1..].iter().map(Process::url));
    let diskless = &durable.cluster.nodes[3];
    until("it listens", || diskless.get("/health"));
    let blank =
        post_as_peer(diskless.addr(), "/promise", &json!({"epoch": epoch, "leader": "http://127.0.0.1:1"}))
            .json();
    let membership = json!({"followers": followers, "write_quorum": 2, "max_tail": 1000, "uncounted": {}});
    let parts = [
        json!({"begin": {"through": 0, "memberships": [membership]}}),
        json!({"end": {"count": 0, "checksum": 0}}),
    ];
    for part in parts {
        let header = json!({"epoch": epoch, "to": blank["incarnation"]});
        let response = post_as_peer(
            diskless.addr(),
            "/snapshot",
            &json!({"header": header, "snapshot": 1, "part": part}),
        );
        assert_eq!(response.status, 200, "{response:?}");
    }
    durable.cluster.restart(&[0]);
    durable.leader().wait_for_log("different clusters or histories");
    durable.cluster.kill(&[3]);
    durable.cluster.restart(&[3]);
    assert_eq!(durable.cluster.converged(&durable.all())["k"].0, version);
}
