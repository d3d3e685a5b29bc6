//! Transactions that only read, and the version of a missing key: what a client's copy rests on.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};

use crate::support::durable::Durable;
use crate::support::load::SetOnDrop;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN, until};
use crate::support::raw::{exchange, send_with_key};
use crate::support::{size, turns};

const JSON: &str = "content-type: application/json\r\n";
const CONSUL_GET: &str = r#"[{"KV":{"Verb":"get","Key":"a"}},{"KV":{"Verb":"get-tree","Key":"b"}}]"#;

fn reading(keys: &[&str]) -> Value {
    json!({"then": Vec::from_iter(keys.iter().map(|key| json!({"op": "read", "key": key})))})
}

fn values(node: &Process, keys: &[&str]) -> Value {
    let response = node.post("/txn", &reading(keys)).unwrap().ok();
    response["results"].as_array().unwrap().iter().map(|result| result["value"].clone()).collect()
}

fn set_fault(node: &Process, towards: &Process, fault: Value) {
    let target = format!("PUT /faults/{}", towards.health()["node_id"].as_str().unwrap());
    let headers = format!("{JSON}authorization: Bearer {TOKEN}\r\n");
    assert_eq!(exchange(node.addr(), &target, &headers, fault.to_string()).status, 200);
}

/// Keeps out a log entry for a read, of whichever kind, and a copy that lags.
#[test]
fn any_raft_member_serves_one_without_an_entry() {
    let members = Members::started(3, &[("ALLOW_FAULTS", "1"), ("CONSUL_API", "1")]);
    let leader = &members.nodes[members.leader()];
    let slow = &members.nodes[(members.leader() + 1) % 3];
    set_fault(leader, slow, json!({"delay_min": "20ms"}));
    for number in 1..=5 {
        leader.write("", "a", number);
        assert_eq!(values(slow, &["a", "none"]), json!([number, null]));
    }
    let version =
        leader.post("/write", &json!({"key": "b", "value_base64": "AAH/"})).unwrap().ok()["version"].take();

    let commit_index = leader.metric("quorate_raft_commit_index");
    for node in &members.nodes {
        let of_bytes =
            json!({"if": [{"key": "b", "value_base64": "AAH/"}], "else": [{"op": "read", "key": "a"}]});
        for transaction in [json!({}), reading(&["a", "b"]), of_bytes] {
            let response = node.post("/txn?quorum=all", &transaction).unwrap().ok();
            assert_eq!((&response["succeeded"], &response["version"]), (&json!(true), &version));
            assert_eq!(response["node_id"], node.health()["node_id"]);
        }
        assert_eq!(node.text("PUT", "/v1/txn", Some(CONSUL_GET)).0, 200);
    }
    assert_eq!(leader.metric("quorate_raft_commit_index"), commit_index);

    // An idempotency record is stored, and a write in the other branch might have been.
    assert_eq!(send_with_key(slow, "POST", "/txn", "once", "{}").status, 200);
    slow.post("/txn", &json!({"else": [{"op": "delete", "key": "a"}]})).unwrap().ok();
    until("both have an entry", || {
        let entries = leader.metric("quorate_raft_commit_index") - commit_index;
        (entries == 2.0).then_some(()).ok_or_else(|| entries.to_string())
    });
}

/// Keeps out an old leader's copy, a 504, and a read that counts as a failed write.
#[test]
fn without_a_quorum_one_is_rejected_and_counts_as_no_write() {
    let settings = [("READ_TIMEOUT", "200ms"), ("WRITE_TIMEOUT", "1s"), ("CONSUL_API", "1")];
    let check = |cluster: &Cluster, leader: usize| {
        let node = &cluster.nodes[leader];
        node.write_eventually("a", 1);
        let failed_writes = || {
            ["quorate_writes_unavailable_total", "quorate_quorum_timeouts_total"]
                .map(|name| node.metric(name))
        };
        let before = failed_writes();
        cluster.nodes.iter().filter(|other| other.pid() != node.pid()).for_each(Process::freeze);

        let response = node.post("/txn", &reading(&["a"])).unwrap();
        assert_eq!(response.status, 503, "{response:?}");
        assert_eq!(node.text("PUT", "/v1/txn", Some(CONSUL_GET)).0, 500);
        assert_eq!(failed_writes(), before);
    };

    let members = Members::started(3, &settings);
    check(&members, members.leader());
    drop(members);
    check(&Cluster::start(2, 1, &settings), 0);
}

/// Keeps out reads of several keys that stop with the writes, while reads of one go on.
#[test]
fn followers_whose_disks_hang_still_confirm_one() {
    let mut durable = Durable::new(2, 2, &[("DURABILITY", "disk"), ("WRITE_TIMEOUT", "300ms")]);
    let disks = durable.forgetful();
    durable.start_all();
    let leader = durable.leader();
    leader.write_eventually("a", 1);
    until("the write is on both disks", || {
        let response = leader.get("/read?key=a&consistency=linearizable")?;
        (response.status == 200).then_some(()).ok_or_else(|| format!("{response:?}"))
    });

    disks[1].hang_syncs(true);
    until("writes are rejected", || {
        let response = leader.try_write("", "b", 1);
        (response.body["reason"] == "followers_down").then_some(()).ok_or_else(|| format!("{response:?}"))
    });
    until("it is served", || {
        let response = leader.post("/txn", &reading(&["a"]))?;
        (response.status == 200).then_some(()).ok_or_else(|| format!("{response:?}"))
    });
}

/// The empty transaction at `asked` covers `acknowledged`, and a watch at every node reaches it in its history.
fn check_watches_reach_it(cluster: &Cluster, asked: usize, acknowledged: u64) {
    let response = until("it is served", || {
        cluster.nodes[asked].get("/health")?;
        let response = exchange(cluster.nodes[asked].addr(), "POST /txn", JSON, "{}");
        if response.status == 200 { Ok(response) } else { Err(response.body) }
    });
    let body = response.json();
    let version = body["version"].as_u64().unwrap();
    assert!(version >= acknowledged, "{body}");
    assert_eq!(response.header("quorate-history-id"), Some(body["history_id"].as_str().unwrap()));

    for node in &cluster.nodes {
        until("a watch reaches it", || {
            let poll = node.get("/watch?prefix=other/&wait=10ms")?.body;
            let has_reached =
                poll["version"].as_u64() >= Some(version) && poll["history_id"] == body["history_id"];
            has_reached.then_some(()).ok_or_else(|| format!("{poll} after {body}"))
        });
    }
}

/// Keeps out a version that only the next write would bring to the watches.
#[test]
fn the_watches_of_an_idle_quorum_cluster_reach_the_version_of_the_empty_one() {
    let mut durable = Durable::started(2, 1, &[("DURABILITY", "disk")]);
    check_watches_reach_it(&durable.cluster, 0, 0);
    let version = durable.leader().write("?durability=memory", "a", 1);
    check_watches_reach_it(&durable.cluster, 0, version);

    // It skips versions.
    durable.cluster.kill(&[0]);
    durable.cluster.restart(&[0]);
    check_watches_reach_it(&durable.cluster, 0, version);

    let response = durable.cluster.nodes[1].post("/txn", &json!({})).unwrap();
    assert!(response.status == 421 && !response.body.to_string().contains("writes"), "{response:?}");
}

#[test]
fn the_watches_of_an_idle_raft_cluster_reach_the_version_of_the_empty_one() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let follower = (leader + 1) % 3;
    check_watches_reach_it(&members, follower, 0);

    // Its last version is that of a record which watches hide.
    let version = send_with_key(&members.nodes[leader], "POST", "/txn", "once", "{}").json()["version"]
        .as_u64()
        .unwrap();
    check_watches_reach_it(&members, follower, version);

    members.nodes[follower].stop();
    let version = members.nodes[leader].write("", "a", 1);
    members.nodes[follower].start();
    check_watches_reach_it(&members, follower, version);
}

/// One thread applies writes of several keys while others read them, at a member that follows.
#[test]
fn one_shows_one_version_with_several_worker_threads() {
    let members = Members::started(3, &[("WORKER_THREADS", "3")]);
    turns::take_a_core();
    let leader = &members.nodes[members.leader()];
    let follower = &members.nodes[(members.leader() + 1) % 3];
    let keys = Vec::from_iter((0..64).map(|nth| format!("k{nth:02}")));
    let write_all = || {
        let writes = keys.iter().map(|key| json!({"op": "write", "key": key, "value": 1}));
        leader.post("/txn", &json!({"then": Vec::from_iter(writes)})).unwrap().ok();
    };
    write_all();

    let is_over = AtomicBool::new(false);
    let read = reading(&Vec::from_iter(keys.iter().map(String::as_str)));
    thread::scope(|threads| {
        threads.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                write_all();
            }
        });
        let _end = SetOnDrop(&is_over);
        for _ in 0..size(50, 2_000) {
            let response = follower.post("/txn", &read).unwrap().ok();
            let last = response["version"].as_u64().unwrap();
            let versions = response["results"]
                .as_array()
                .unwrap()
                .iter()
                .map(|result| result["version"].as_u64().unwrap());
            assert!(versions.eq(last - 63..=last), "{response}");
        }
    });
}

/// Keeps out a version after which a node that lags could show the key again. With delays, a quorum-mode
/// follower gets a delete before the writes below it.
#[test]
fn the_404_of_a_read_has_a_version_that_covers_the_delete() {
    let check = |cluster: &Cluster, leader: usize| {
        let leader = &cluster.nodes[leader];
        for round in 0..size(5, 100) {
            let written = leader.write("", "k", round);
            for node in &cluster.nodes {
                node.get(&format!("/read?key=k&min_version={written}")).unwrap().ok();
            }

            let _unanswered = leader.begin_write(r#"{"key":"other","value":1}"#);
            let deleted = leader.post("/delete", &json!({"key": "k"})).unwrap().ok()["version"].as_u64();
            for node in &cluster.nodes {
                let missing = until("the key is gone", || {
                    let response = node.get("/read?key=k&consistency=local")?;
                    if response.status == 404 { Ok(response.body) } else { Err(format!("{response:?}")) }
                });
                assert!(missing["store_version"].as_u64() >= deleted, "{missing} after {deleted:?}");
                assert_eq!(missing["version"], Value::Null);
            }
        }
        assert_eq!(leader.get("/read?key=k&quorum=2").unwrap().body["store_version"], Value::Null);
    };

    check(&Cluster::start(2, 1, &[("MIN_DELAY", "1ms"), ("MAX_DELAY", "80ms"), ("WORKER_THREADS", "2")]), 0);
    let members = Members::started(3, &[("WORKER_THREADS", "2")]);
    check(&members, members.leader());
}
