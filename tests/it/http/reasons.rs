//! `up` means that a follower accepts what it is sent; what stands in its way is named in `/health`.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::members::Members;
use crate::support::processes::{Cluster, until};

/// Waits until the leader names `problem` of a follower that is down.
fn wait_for_problem(cluster: &Cluster, leader: usize, follower: usize, problem: &str) {
    until("the follower is down, and why", || {
        let (health, url) = (cluster.nodes[leader].get("/health")?.body, cluster.nodes[follower].url());
        let followers = health["followers"].as_array().ok_or_else(|| health.to_string())?;
        let health = followers.iter().find(|follower| follower["url"] == url).ok_or("it is not there")?;
        let is_named = health["problem"].as_str().is_some_and(|text| text.contains(problem));
        if is_named && health["state"] == "down" { Ok(()) } else { Err(health.to_string()) }
    });
}

fn wait_for_message(cluster: &Cluster, node: usize, part: &str) {
    until("the node says what is wrong", || {
        let health = cluster.nodes[node].get("/health")?.body;
        if health["message"].as_str().is_some_and(|text| text.contains(part)) {
            Ok(())
        } else {
            Err(health.to_string())
        }
    });
}

/// A write that needs a follower which does not accept it is refused at once, not after WRITE_TIMEOUT.
fn expect_refused_at_once(cluster: &Cluster) {
    let begun = Instant::now();
    let answer = cluster.nodes[0].post("/write", &json!({"key": "k", "value": [2]})).unwrap();
    assert_eq!((answer.status, &answer.body["error"]), (503, &json!("unavailable")), "{answer:?}");
    assert!(begun.elapsed() < Duration::from_secs(10), "WRITE_TIMEOUT is longer");
}

/// Keeps out a follower that refuses every message and counts as up, with a lag of 0.
/// Shows Q16.
#[test]
fn a_follower_with_another_token_is_down_and_says_why() {
    let mut cluster = Cluster::start(2, 2, &[("WRITE_TIMEOUT", "20s")]);
    cluster.kill(&[2]);
    cluster.nodes[2].set("CLUSTER_TOKEN", "another-one");
    cluster.restart(&[2]);
    wait_for_problem(&cluster, 0, 2, "CLUSTER_TOKEN");
    wait_for_message(&cluster, 0, "CLUSTER_TOKEN");
    expect_refused_at_once(&cluster);
    cluster.kill(&[2]);
    cluster.nodes[2].set("CLUSTER_TOKEN", "known-to-the-nodes-alone");
    cluster.restart(&[2]);
    cluster.wait_whole(0);
    let answer = cluster.nodes[0].post("/write", &json!({"key": "k", "value": [3]})).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// Keeps out a follower that answers heartbeats, takes no entries, and counts as up.
#[test]
fn a_follower_whose_limit_is_too_small_for_an_entry_is_down() {
    let mut cluster = Cluster::start(1, 1, &[("WRITE_TIMEOUT", "20s")]);
    cluster.kill(&[0, 1]);
    for (name, value) in
        [("BATCH_MAX_BYTES", "1KiB"), ("MAX_BODY_BYTES", "2KiB"), ("MAX_PEER_BODY_BYTES", "70KiB")]
    {
        cluster.nodes[1].set(name, value);
    }
    cluster.restart(&[1, 0]);
    cluster.wait_whole(0);
    let large = json!({"key": "large", "value": "x".repeat(100_000)});
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.nodes[0].post("/write", &large));
        wait_for_problem(&cluster, 0, 1, "does not acknowledge entries");
        expect_refused_at_once(&cluster);
        // The first write would wait for its time-out.
        cluster.nodes[0].terminate();
    });
}

#[test]
fn a_node_of_the_other_mode_is_named_in_both_modes() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::members(2, folder.path(), &[]);
    let follower = cluster.add_follower(&[("CLUSTER_TOKEN", "")]);
    let leader = cluster.add_leader(&[0, follower], 1);
    cluster.nodes[leader].set("CLUSTER_TOKEN", "");
    let url = cluster.nodes[follower].url();
    cluster.nodes[1].set("PEERS", &url);
    cluster.restart(&[0, 1, leader]);
    wait_for_problem(&cluster, leader, 0, "MODE=raft");
    wait_for_message(&cluster, 1, "MODE=quorum");
}

#[test]
fn a_name_that_cannot_be_resolved_is_named() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let leader = cluster.add_leader(&[1], 1);
    // No resolver has to be asked: no label of a name is that long.
    let name = "x".repeat(64);
    cluster.nodes[leader].set("FOLLOWERS", &format!("{name}:5000"));
    cluster.nodes[leader].start();
    until("the name is said to be wrong", || {
        let health: Value = cluster.nodes[leader].get("/health")?.body;
        let problem = health["followers"][0]["problem"].as_str().unwrap_or_default();
        // Only /health said so while the leader had not begun to serve.
        let log = cluster.nodes[leader].log();
        let is_named = [problem, &log].iter().all(|text| text.contains("cannot be resolved"));
        if is_named { Ok(()) } else { Err(format!("{health}\n{log}")) }
    });
}

/// Keeps out a leader without a majority that names one of the members that are down, and answers reads with a dump of the
/// membership.
#[test]
fn a_leader_that_has_lost_its_majority_says_so() {
    let members = Members::started(3, &[("ELECTION_TIMEOUT_MIN", "900ms"), ("ELECTION_TIMEOUT_MAX", "1s")]);
    let leader = members.leader();
    let others: Vec<usize> = members.all().into_iter().filter(|node| *node != leader).collect();
    let mut members = members;
    members.kill(&others);
    until("the leader says what it lacks", || {
        let health = members.nodes[leader].get("/health")?.body;
        let message = health["message"].as_str().unwrap_or_default();
        let is_told = message.starts_with("2 of 2 other members are down (no majority is left");
        let are_named = others.iter().all(|node| message.contains(&members.nodes[*node].url()));
        if is_told && are_named { Ok(()) } else { Err(health.to_string()) }
    });
    let answer = members.nodes[leader].get("/read?key=k&consistency=linearizable").unwrap();
    let message = answer.body["message"].as_str().unwrap();
    assert_eq!(answer.status, 503, "{answer:?}");
    assert!(!message.contains(['{', '[']), "{message}");
}

#[test]
fn a_raft_member_with_another_token_is_named_on_both_sides() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::members(3, folder.path(), &[("CLUSTER_TOKEN", "one")]);
    cluster.restart(&[0, 1, 2]);
    cluster.nodes.iter().for_each(|node| node.wait_ready());
    cluster.kill(&[2]);
    cluster.nodes[2].set("CLUSTER_TOKEN", "another-one");
    cluster.restart(&[2]);
    let url = cluster.nodes[2].url();
    until("the leader names it", || {
        let all: Vec<Value> = [0, 1].iter().map(|node| cluster.nodes[*node].health()).collect();
        let mut followers = all.iter().flat_map(|health| health["followers"].as_array().unwrap());
        let is_named = followers.any(|follower| {
            follower["url"] == url
                && follower["state"] == "down"
                && follower["problem"].as_str().is_some_and(|text| text.contains("CLUSTER_TOKEN"))
        });
        if is_named { Ok(()) } else { Err(json!(all).to_string()) }
    });
    wait_for_message(&cluster, 2, "CLUSTER_TOKEN");
}
