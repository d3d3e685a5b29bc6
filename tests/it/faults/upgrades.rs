//! Clusters of the last release, upgraded node by node under load. `scripts/upgrade_test.sh` builds its binary and runs these.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::consul::{ask, done, session};
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Cluster, PROGRAM, Process, text_knob, until};
use crate::support::raw::send_with_key;
use crate::support::writers::Writers;

fn released() -> String {
    text_knob("RELEASED_BINARY").expect("run scripts/upgrade_test.sh")
}

fn replace(node: &mut Process, program: &str) {
    node.stop();
    node.program = program.into();
    node.start();
}

/// Replaces every node. `between` is called with each one that was just started.
fn roll(
    cluster: &mut Cluster,
    writers: &Writers,
    order: &[usize],
    program: &str,
    between: impl Fn(&Cluster, usize),
) {
    writers.wait_for_progress();
    for node in order {
        replace(&mut cluster.nodes[*node], program);
        between(cluster, *node);
        writers.wait_for_progress();
    }
}

fn order(count: usize, leader: usize, is_leader_first: bool) -> Vec<usize> {
    let mut order = Vec::from_iter(0..count);
    order.sort_by_key(|node| (*node == leader) != is_leader_first);
    order
}

fn quorum_cluster() -> Cluster {
    let mut cluster = Cluster::start(3, 2, &[("CLUSTER_TOKEN", "")]);
    cluster.kill(&[0, 1, 2, 3]);
    cluster.nodes.iter_mut().for_each(|node| node.program = released());
    cluster.restart(&[3, 2, 1, 0]);
    cluster.wait_whole(0);
    cluster
}

fn raft_cluster() -> Members {
    let mut members = Members::new(3, &[("SNAPSHOT_EVERY", "100")]);
    members.nodes.iter_mut().for_each(|node| node.program = released());
    members.start()
}

/// In raft mode versions have no gaps, so a write that was applied twice leaves one.
fn assert_consecutive(versions: &BTreeSet<u64>) {
    assert_eq!(versions.last().unwrap() - versions.first().unwrap() + 1, versions.len() as u64);
}

/// Sends the same idempotent write with a TTL, which is the first write of its cluster.
fn assert_applied_once(node: &Process) {
    // A node that has just started may still wait for a leader, or catch up.
    let (written, read) = until("the node serves", || {
        let written = send_with_key(node, "PUT", "/kv/first?ttl=1h", "first", "1");
        let read = node.get("/read?key=first&min_version=1")?;
        match (written.status, read.status) {
            (503 | 504, _) | (_, 503 | 504) => Err(format!("{written:?}, {read:?}")),
            _ => Ok((written.json(), read.body)),
        }
    });
    assert!(written["version"] == 1 && read["expires_in_ms"].is_u64(), "{written}, {read}");
}

/// Each of these is an intent, which a raft member forwards.
fn assert_intents_work(node: &Process) {
    let post = |target: &str, body: Value| {
        until("a leader decides", || match node.post(target, &body)? {
            response if response.status < 500 => Ok(response.ok()),
            response => Err(format!("{response:?}")),
        })
    };
    let read =
        |key: &str, written: Value| node.get(&format!("/read?key={key}&min_version={}", written["version"]));

    let kept = post("/write?keep_ttl=true", json!({"key": "first", "value": 1}));
    assert!(read("first", kept).unwrap().ok()["expires_in_ms"].is_u64());

    let lease = post("/lease", json!({"ttl": "1h"}))["lease"].take();
    let leased = post("/txn", json!({"then": [{"op": "write", "key": "i/k", "value": 1, "lease": lease}]}));
    assert_eq!(read("i/k", leased).unwrap().ok()["lease"], lease);

    let deleted = post("/delete_prefix", json!({"prefix": "i/"}));
    assert_eq!(read("i/k", deleted).unwrap().status, 404);
}

/// Upgrades a cluster of quorum mode, and rolls it back.
fn upgrade_and_roll_back(cluster: &mut Cluster, is_leader_first: bool) {
    assert_applied_once(&cluster.nodes[0]);
    let writers = Writers::start(&cluster.nodes[..1]);
    for program in [PROGRAM, &released()] {
        roll(cluster, &writers, &order(4, 0, is_leader_first), program, |cluster, node| {
            cluster.nodes[node].wait_ready();
            cluster.wait_whole(0);
            assert_applied_once(&cluster.nodes[0]);
        });
    }
    writers.check(cluster, &cluster.all(), &format!("quorum, leader first: {is_leader_first}"));
}

/// Without disks and with them.
#[test]
#[ignore = "needs the last release: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_and_rolled_back() {
    for is_leader_first in [true, false] {
        upgrade_and_roll_back(&mut quorum_cluster(), is_leader_first);
        let mut durable = Durable::new(3, 2, &[("DURABILITY", "disk")]);
        durable.cluster.nodes.iter_mut().for_each(|node| node.program = released());
        durable.start_all();
        upgrade_and_roll_back(&mut durable.cluster, is_leader_first);
    }
}

/// Keeps out a default directory that the other release does not find.
#[test]
#[ignore = "needs the last release: run scripts/upgrade_test.sh"]
fn default_settings_are_upgraded_and_rolled_back() {
    for is_leader_first in [true, false] {
        let mut durable = Durable::by_default(3, 2);
        durable.cluster.nodes.iter_mut().for_each(|node| node.program = released());
        durable.start_all();
        let writers = Writers::start(&durable.cluster.nodes[..1]);

        let order = order(4, 0, is_leader_first);
        for program in [PROGRAM, &released()] {
            roll(&mut durable.cluster, &writers, &order, program, |cluster, _| cluster.wait_whole(0));

            // Only the disks have the data then.
            durable.kill_all();
            durable.start_all();
        }

        let what = format!("quorum with default settings, leader first: {is_leader_first}");
        writers.check(&durable.cluster, &durable.all(), &what);
    }
}

#[test]
#[ignore = "needs the last release: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_and_rolled_back() {
    for is_leader_first in [true, false] {
        let mut members = raft_cluster();
        assert_applied_once(&members.nodes[0]);
        let writers = Writers::start(&members.nodes);
        for program in [PROGRAM, &released()] {
            let order = order(3, members.leader(), is_leader_first);
            roll(&mut members, &writers, &order, program, |cluster, node| {
                cluster.nodes[node].wait_ready();
                assert_applied_once(&cluster.nodes[node]);
            });
        }
        assert_consecutive(&writers.check(
            &members,
            &members.all(),
            &format!("raft, leader first: {is_leader_first}"),
        ));
    }
}

/// Each node ends a session that another one has filled, whichever of them are upgraded.
#[test]
#[ignore = "needs the last release: run scripts/upgrade_test.sh"]
fn intents_and_consuls_api_work_at_every_step_and_back() {
    const LOCKS: usize = 20;
    let use_api = |cluster: &Cluster| {
        for (node, other) in cluster.nodes.iter().zip(cluster.nodes.iter().cycle().skip(1)) {
            let id = session(node, r#"{"Behavior":"delete","LockDelay":"1ms"}"#);
            for nth in 0..LOCKS {
                assert_eq!(done(node, &format!("PUT /v1/kv/locks/{nth}?acquire={id}"), ""), true);
            }
            assert_eq!(done(other, &format!("PUT /v1/session/renew/{id}"), "")[0]["ID"], id);
            assert_eq!(done(other, "PUT /v1/kv/locks/0?cas=0", ""), false);
            done(other, "PUT /v1/txn", r#"[{"KV":{"Verb":"delete-tree","Key":"locks/0"}}]"#);
            assert_eq!(done(other, "DELETE /v1/kv/locks/2?recurse", ""), true);
            assert_eq!(done(node, "GET /v1/kv/locks/?keys", "").as_array().unwrap().len(), LOCKS - 2);
            assert_eq!(done(other, &format!("PUT /v1/session/destroy/{id}"), ""), true);
            assert_eq!(ask(node, "GET /v1/kv/locks/?keys", "").status, 404);
        }
    };
    let check = |cluster: &mut Cluster, order: &[usize], writing: &[usize]| {
        assert_applied_once(&cluster.nodes[0]);
        let old = released();
        for (round, program) in [&*old, PROGRAM, &*old].into_iter().enumerate() {
            for node in order {
                cluster.nodes[*node].set("CONSUL_API", "1");
                replace(&mut cluster.nodes[*node], program);
                cluster.nodes.iter().for_each(Process::wait_ready);
                cluster.wait_whole(0);
                if round > 0 {
                    use_api(cluster);
                    writing.iter().for_each(|node| assert_intents_work(&cluster.nodes[*node]));
                }
            }
        }
    };
    for is_leader_first in [true, false] {
        check(&mut quorum_cluster(), &order(4, 0, is_leader_first), &[0]);
        let mut members = raft_cluster();
        let order = order(3, members.leader(), is_leader_first);
        check(&mut members, &order, &order);
    }
}
