//! What a leader says while its followers' disks hang.

use serde_json::Value;

use crate::support::command::run_as_admin;
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Process, until};

fn wait_for_writes(leader: &Process, state: &str) -> Value {
    until(&format!("writes are {state}"), || {
        let writes = leader.health()["writes"].take();
        if writes["state"] == state { Ok(writes) } else { Err(writes.to_string()) }
    })
}

/// Keeps out "Writes work." until another write finds that they do not.
#[test]
fn hanging_disks_stop_writes_without_another_write_and_the_leader_can_still_be_saved() {
    let mut durable = Durable::new(3, 2, &[]);
    let disks = durable.forgetful();
    durable.start_all();
    // A round of heartbeats. One that records the start waits for the disk, and the follower would look silent.
    durable.leader().get("/data?min_acks=3").unwrap().ok();
    disks[1..].iter().for_each(|disk| disk.hang_syncs(true));
    durable.leader().write("?quorum=3", "a", 1);
    until("both disks are named", || {
        let writes = wait_for_writes(durable.leader(), "stopped");
        let advice = writes["advice"].as_str().unwrap();
        (advice.matches("check the disk").count() == 2).then_some(()).ok_or_else(|| writes.to_string())
    });
    assert_eq!(durable.leader().get("/ready").unwrap().status, 503);
    assert_eq!(durable.leader().try_write("", "b", 1).status, 503);
    let saved = run_as_admin(&["backup", "-", "--url", &durable.leader().url()]);
    assert!(saved.status.success(), "{saved:?}");
    disks[1..].iter().for_each(|disk| disk.hang_syncs(false));
    wait_for_writes(durable.leader(), "working");
    durable.leader().write("?durability=disk&quorum=3", "b", 1);
}

#[test]
fn hanging_disks_stop_writes_without_another_write_in_raft_mode() {
    let members = Members::on_forgetful_disks(3, &[("WRITE_TIMEOUT", "1s")]).start();
    let leader = members.leader();
    let hang = |hang| (1..3).for_each(|nth| members.disks[(leader + nth) % 3].hang_syncs(hang));
    hang(true);
    let _write = members.nodes[leader].begin_write(r#"{"key":"a","value":1}"#);
    wait_for_writes(&members.nodes[leader], "stopped");
    hang(false);
    wait_for_writes(&members.nodes[leader], "working");
}
