//! Nodes compare hashes of their states. `released/edited.rs` has a mismatch in raft mode.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use serde_json::{Value, json};

use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, PROGRAM, Process, TIME_LIMIT, until};
use crate::support::raw::post_as_peer;

/// The test sends messages as a leader does. A busy machine must not make a node count as down.
const SETTINGS: [(&str, &str); 3] =
    [("CLUSTER_TOKEN", ""), ("MAX_MISSED_HEARTBEATS", "50"), ("WRITE_TIMEOUT", "20s")];

/// Overwrites and deletes keys until it is dropped.
struct Writer(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl Writer {
    fn start(node: &Process) -> Writer {
        let (is_done, mut client) = (Arc::new(AtomicBool::new(false)), Client::new(node.addr(), TIME_LIMIT));
        let stop = is_done.clone();
        let thread = thread::spawn(move || {
            for nth in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let change = |key: u64| match (nth + key) % 3 {
                    0 => json!({"op": "delete", "key": format!("k{key}")}),
                    _ => json!({"op": "write", "key": format!("k{key}"), "value": nth}),
                };
                let changes = Vec::from_iter((0..50).map(|key| change((nth * 50 + key) % 2_000)));
                // What was stored makes no difference to whether the nodes agree.
                let _ = client.send("POST", "/txn", Some(&json!({"then": changes}).to_string()));
            }
        });
        Writer(stop, Some(thread))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        self.1.take().map(JoinHandle::join);
    }
}

fn health_when(node: &Process, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    until(what, || {
        let health = node.get("/health")?.body;
        if is_so(&health) { Ok(health) } else { Err(health.to_string()) }
    })
}

fn mismatch_at(node: &Process) -> Value {
    health_when(node, "a mismatch is found", |health| health["state_hash"]["mismatches"] != json!([]))
}

/// Waits until all `count` nodes have agreed at `version` or later. Returns that version.
fn agreed(node: &Process, count: usize, version: u64) -> u64 {
    let health = health_when(node, "all nodes agree", |health| {
        let agreed = &health["state_hash"]["agreed"];
        agreed["nodes"].as_array().map(Vec::len) == Some(count) && agreed["version"].as_u64() >= Some(version)
    });
    assert_eq!(health["state_hash"]["mismatches"], json!([]));
    health["state_hash"]["agreed"]["version"].as_u64().unwrap()
}

/// Writes `balance=1000`. These followers have got another entry of that version before, and ignore the right one. Returns the version.
pub(crate) fn write_with_fault(cluster: &Cluster, followers: &[usize], mut wrong: Value) -> u64 {
    let leader = cluster.nodes[0].health();
    let version = leader["version"].as_u64().unwrap() + 1;
    wrong["version"] = version.into();
    for follower in followers.iter().map(|nth| &cluster.nodes[*nth]) {
        let to = &post_as_peer(follower.addr(), "/peek", &json!({"key": "balance"})).json()["incarnation"];
        let message = json!({"header": {"epoch": leader["epoch"], "to": to}, "floor": 0, "entries": [wrong]});
        let response = follower.post("/replicate", &message).unwrap();
        assert_eq!(response.status, 200, "{response:?}");
    }
    let written = cluster.nodes[0].post("/write", &json!({"key": "balance", "value": 1000})).unwrap();
    assert_eq!(written.body["version"], version, "{written:?}");
    version
}

fn assert_rejects(node: &Process, targets: &[&str]) {
    for target in targets {
        let response = node.get(target).unwrap();
        assert_eq!((response.status, &response.body["reason"]), (503, &json!("incomplete")), "{target}");
        assert!(response.body["message"].as_str().unwrap().contains("restart it"), "{response:?}");
    }
}

fn compares_under_writes_and_when_idle(nodes: &[Process]) {
    let writer = Writer::start(&nodes[0]);
    let first = agreed(&nodes[0], 3, 2_000);
    agreed(&nodes[0], 3, first + 1);
    drop(writer);
    let last = nodes[0].post("/write", &json!({"key": "last", "value": 1})).unwrap().body["version"]
        .as_u64()
        .unwrap();
    for node in nodes {
        assert_eq!(agreed(node, 3, last), last);
        assert_eq!(node.metric("quorate_state_agreed_version"), last as f64);
        assert_eq!(node.metric("quorate_state_mismatches"), 0.0);
        assert!(!node.log().contains("mismatch"), "{}", node.log());
    }
}

#[test]
fn sound_replicas_agree_under_writes_and_when_idle() {
    compares_under_writes_and_when_idle(&Cluster::start(2, 1, &SETTINGS).nodes);
    compares_under_writes_and_when_idle(&Members::started(3, &SETTINGS).nodes);
}

/// Keeps out a follower that serves wrong data while all nodes say `healthy`.
/// Shows G20.
#[test]
fn a_follower_that_differs_rejects_clients_until_it_is_restarted() {
    let mut cluster = Cluster::start(2, 1, &SETTINGS);
    for wrong in [
        json!({"key": "balance", "value": 9000}),
        json!({"key": "balance", "value": 1000, "ttl_ms": 600_000}),
        json!({"key": "balance", "deleted": true}),
    ] {
        let version = write_with_fault(&cluster, &[2], wrong);
        let _writer = Writer::start(&cluster.nodes[0]);
        let [leader, sound, faulty] = &cluster.nodes[..] else { unreachable!() };
        for node in [leader, faulty] {
            let health = mismatch_at(node);
            let [mismatch] = &health["state_hash"]["mismatches"].as_array().unwrap()[..] else {
                panic!("{health}")
            };
            assert_eq!((&mismatch["url"], &mismatch["outvoted"]), (&json!(faulty.url()), &json!(true)));
            assert!(
                mismatch["version"].as_u64() >= Some(version) && health["status"] == "degraded",
                "{health}"
            );
            assert!(health["message"].as_str().unwrap().contains(&faulty.url()), "{health}");
            assert_eq!(node.metric("quorate_state_mismatches"), 1.0);
        }
        assert_rejects(
            faulty,
            &["/read?key=balance", "/kv/balance", "/data", "/watch?prefix=k", "/backup", "/ready"],
        );
        assert_eq!(
            post_as_peer(faulty.addr(), "/peek", &json!({"key": "balance"})).status,
            503,
            "for a quorum read"
        );
        assert_eq!(sound.get("/read?key=balance&quorum=2").unwrap().body["value"], 1000);
        let status =
            Command::new(PROGRAM).env_clear().args(["status", "--url", &sound.url()]).output().unwrap();
        let status = String::from_utf8(status.stdout).unwrap();
        assert!(
            status.lines().any(|line| line.contains(", differs") && line.ends_with(&faulty.url())),
            "{status}"
        );

        cluster.kill(&[2]);
        cluster.restart(&[2]);
        agreed(&cluster.nodes[2], 3, version);
        cluster.wait_whole(0);
        assert_eq!(cluster.nodes[2].get("/read?key=balance").unwrap().body["value"], 1000);
    }
}

/// Keeps out wrong data that spreads through a leader's recovery.
#[test]
fn a_starting_leader_takes_nothing_from_an_outvoted_follower() {
    let mut cluster = Cluster::start(3, 3, &SETTINGS);
    let version = write_with_fault(&cluster, &[1], json!({"key": "balance", "value": 9000}));
    mismatch_at(&cluster.nodes[1]);
    cluster.kill(&[0]);
    cluster.restart(&[0]);
    agreed(&cluster.nodes[0], 4, version);
    assert_eq!(cluster.converged(&[0, 1, 2, 3])["balance"].1, 1000);
}

/// Keeps out a leader that is always taken to be right, and copies its data to a restarted follower.
#[test]
fn an_outvoted_leader_rejects_clients_and_sends_no_snapshot() {
    let mut cluster = Cluster::start(3, 3, &SETTINGS);
    let version = write_with_fault(&cluster, &[1, 2, 3], json!({"key": "balance", "value": 5}));
    let health = mismatch_at(&cluster.nodes[0]);
    assert_eq!(health["state_hash"]["mismatches"][0]["node_id"], health["node_id"]);
    assert_rejects(
        &cluster.nodes[0],
        &["/read?key=balance", "/read?key=balance&min_acks=2", "/data", "/ready"],
    );
    assert_eq!(cluster.nodes[0].post("/write", &json!({"key": "k", "value": 1})).unwrap().status, 503);
    cluster.kill(&[2]);
    cluster.restart(&[2]);
    cluster.nodes[0].wait_for_log("a majority contradicts this leader");
    cluster.kill(&[0]);
    cluster.restart(&[0]);
    agreed(&cluster.nodes[0], 4, version);
    assert_eq!(cluster.nodes[0].get("/read?key=balance").unwrap().body["value"], 5);
}

#[test]
fn without_a_majority_both_nodes_warn_and_serve_until_the_key_is_overwritten() {
    let cluster = Cluster::start(1, 1, &SETTINGS);
    let version = write_with_fault(&cluster, &[1], json!({"key": "balance", "value": 9000}));
    for node in &cluster.nodes {
        let health = mismatch_at(node);
        let message = health["message"].as_str().unwrap();
        assert!(message.contains(&format!("at version {version}, and no majority")), "{health}");
        assert!(health["status"] == "degraded" && node.get("/data").unwrap().status == 200, "{health}");
    }
    write_with_fault(&cluster, &[], json!({}));
    for node in &cluster.nodes {
        agreed(node, 2, version + 1);
        assert_eq!(node.health()["status"], "healthy");
    }
}
