//! A starting leader takes neither empty followers for its cluster, nor another leader's.

use std::fs;

use serde_json::Value;

use super::succeeds;
use crate::support::durable::Durable;
use crate::support::processes::{Process, until};

/// The wait of a leader that has served other data than its followers hold.
fn waits_for_its_data(leader: &Process) -> Value {
    let recovery = until("the leader names its file", || {
        let mut health = leader.get("/health")?.body;
        let is_named =
            health["recovery"]["message"].as_str().is_some_and(|text| text.contains("leader.json"));
        if is_named { Ok(health["recovery"].take()) } else { Err(health.to_string()) }
    });
    for target in ["/ready", "/read?key=k", "/data"] {
        assert_eq!(leader.get(target).unwrap().status, 503, "{target}");
    }
    recovery
}

fn started(followers: usize, write_quorum: usize) -> Durable {
    let mut durable =
        Durable::new(followers, write_quorum, &[("DURABILITY", ""), ("RECOVERY_WAIT", "200ms")]);
    let directory = durable.directory(0);
    durable.cluster.nodes[0].set("DATA_DIR", &directory.to_string_lossy());
    durable.start_all();
    durable
}

fn value(node: &Process) -> Value {
    node.get("/read?key=k").unwrap().body["value"].take()
}

fn accept_loss(durable: &Durable, recovery: &Value) {
    assert!(durable.cluster.accept_loss(0, recovery["epoch"].as_str().unwrap()).status.success());
    durable.leader().wait_ready();
}

fn force_recovery_without(durable: &Durable, missing: usize) {
    let recovery = until("only those are missing", || {
        let recovery = durable.leader().get("/health")?.body["recovery"].take();
        let has_data = recovery["epoch"].as_str().is_some_and(|epoch| !epoch.starts_with("0-"));
        let is_waiting =
            recovery["overdue"] == true && recovery["missing"].as_array().unwrap().len() == missing;
        if has_data && is_waiting { Ok(recovery) } else { Err(recovery.to_string()) }
    });
    accept_loss(durable, &recovery);
}

/// Shows Q30.
#[test]
fn a_leader_with_empty_followers_waits_for_its_data_or_an_operator() {
    let mut durable = started(1, 1);
    let version = durable.leader().write("", "k", 1);
    let backup = durable.folder.file("backup").to_string_lossy().into_owned();
    succeeds(&["backup", &backup, "--url", &durable.leader().url()]);
    let (directory, aside) = (durable.directory(1), durable.folder.file("aside"));
    let restart_empty = |durable: &mut Durable| {
        durable.stop_all();
        _ = fs::remove_dir_all(&aside);
        fs::rename(&directory, &aside).unwrap();
        durable.cluster.restart(&[1, 0]);
    };

    restart_empty(&mut durable);
    let message = waits_for_its_data(durable.leader())["message"].to_string();
    assert!(message.contains("RESTORE_FROM") && message.contains("recover --accept-loss"), "{message}");
    durable.cluster.nodes[1].stop();
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&aside, &directory).unwrap();
    durable.cluster.restart(&[1]);
    durable.leader().wait_ready();
    assert_eq!(value(durable.leader()), 1);

    restart_empty(&mut durable);
    accept_loss(&durable, &waits_for_its_data(durable.leader()));
    assert_eq!(value(durable.leader()), Value::Null);
    assert!(durable.leader().write("", "k", 2) > version, "an old compare-and-swap could succeed");

    durable.cluster.nodes[0].set("RESTORE_FROM", &backup);
    restart_empty(&mut durable);
    durable.leader().wait_ready();
    assert_eq!(value(durable.leader()), 1);

    // The file has followed, and any machine without one can replace the leader.
    durable.cluster.nodes[0].unset("RESTORE_FROM");
    for _ in 0..2 {
        durable.kill_all();
        durable.start_all();
        assert_eq!(value(durable.leader()), 1);
        fs::remove_file(durable.directory(0).join("leader.json")).unwrap();
    }
}

/// Shows Q30.
#[test]
fn a_leader_goes_on_with_a_later_history_of_its_cluster() {
    let mut durable = started(2, 1);
    durable.leader().write("?quorum=2", "k", 1);
    let file = durable.directory(0).join("leader.json");
    let before = fs::read(&file).unwrap();
    durable.kill_all();
    durable.cluster.restart(&[1, 0]);
    force_recovery_without(&durable, 1);
    durable.leader().write("", "k", 2);

    // As on a machine that led before the forced recovery.
    durable.cluster.kill(&[0, 1]);
    fs::write(&file, before).unwrap();
    durable.start_all();
    assert_eq!(value(durable.leader()), 2);
}

/// Shows Q30.
#[test]
fn followers_that_were_given_up_are_not_served_although_they_are_a_quorum() {
    let mut durable = started(3, 2);
    durable.leader().write("?quorum=3", "k", 1);
    durable.kill_all();
    durable.cluster.configure_leader(0, &[1], 1);
    durable.cluster.restart(&[1, 0]);
    force_recovery_without(&durable, 2);
    durable.leader().write("", "k", 2);

    durable.cluster.kill(&[0, 1]);
    durable.cluster.configure_leader(0, &[1, 2, 3], 2);
    durable.cluster.restart(&[2, 3, 0]);
    waits_for_its_data(durable.leader());
    durable.cluster.restart(&[1]);
    durable.leader().wait_ready();
    assert_eq!(value(durable.leader()), 2);
}

fn waits_for_leader(second: &Process, first: &Process) {
    let cause: String = format!("the followers hear from another leader, {}", first.url());
    until("it waits for the other leader", || {
        let recovery: String = second.get("/health")?.body["recovery"].to_string();
        if recovery.contains(&cause) { Ok(()) } else { Err(recovery) }
    });
}

/// Shows Q31.
#[test]
fn a_second_leader_deposes_nobody_and_takes_over_once_the_first_has_stopped() {
    let mut durable = started(2, 1);
    durable.leader().write("", "k", 1);
    let epoch = durable.leader().health()["epoch"].take();
    assert!(epoch.is_string());

    let second = durable.cluster.add_leader(&[1, 2], 1);
    durable.cluster.nodes[second].set("RECOVERY_WAIT", "0");
    durable.cluster.restart(&[second]);
    waits_for_leader(&durable.cluster.nodes[second], durable.leader());
    durable.leader().write("", "k", 2);
    assert_eq!(durable.leader().health()["epoch"], epoch);

    durable.cluster.nodes[0].stop();
    durable.cluster.nodes[second].wait_ready();
    assert_eq!(value(&durable.cluster.nodes[second]), 2);
}

/// The second leader starts in the long pause between two heartbeats of the first.
#[test]
fn followers_judge_a_leaders_silence_by_its_own_interval() {
    let mut durable = Durable::new(1, 1, &[]);
    durable.cluster.nodes[0].set("HEARTBEAT_INTERVAL", "1500ms");
    durable.start_all();
    let health = until("the leader has been silent for a second", || {
        let health = durable.cluster.nodes[1].health();
        if health["last_contact_ms"].as_u64() > Some(1_000) { Ok(health) } else { Err(health.to_string()) }
    });
    assert_eq!(health["status"], "healthy", "{health}");

    let second = durable.cluster.add_leader(&[1], 1);
    durable.cluster.nodes[second].set("RECOVERY_WAIT", "0");
    durable.cluster.restart(&[second]);
    waits_for_leader(&durable.cluster.nodes[second], durable.leader());
    durable.leader().write("", "k", 1);
}
