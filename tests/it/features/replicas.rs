//! Read replicas (`VOTER=0`), with real processes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::addresses::waits_for;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Process, TIME_LIMIT, until};
use crate::support::slow_links::SlowLink;

/// Not started. The nodes after the voters are replicas.
fn with_replicas(voters: usize, replicas: usize, settings: &[(&str, &str)]) -> Members {
    let mut members = Members::new(voters + replicas, settings);
    members.nodes[voters..].iter_mut().for_each(|node| node.set("VOTER", "0"));
    members
}

/// Waits until every running node is ready, and lists members of these kinds in the order of their names.
pub(crate) fn wait_kinds(members: &Members, expected: &[&str]) {
    for node in members.nodes.iter().filter(|node| node.is_started()) {
        until("the members are as expected", || {
            let body = node.get("/cluster/members")?.body;
            let kind = |member: &Value| match (member["kind"].as_str().unwrap(), member["replica"] == true) {
                ("learner", true) => "replica".to_owned(),
                (kind, _) => kind.to_owned(),
            };
            let kinds: Vec<String> = body["members"].as_array().into_iter().flatten().map(kind).collect();
            if kinds == expected { Ok(()) } else { Err(body.to_string()) }
        });
        node.wait_ready();
    }
}

/// Repeats a request until it succeeds, and returns the body.
fn done(node: &Process, method: &str, target: &str, body: Option<&str>) -> String {
    until(target, || match node.text(method, target, body) {
        (200, body) => Ok(body),
        other => Err(format!("{other:?}")),
    })
}

fn wait_status(node: &Process, what: &str, holds: impl Fn(&Value) -> bool) {
    until(what, || {
        let status = node.get("/api/status")?.body;
        if holds(&status) { Ok(()) } else { Err(status.to_string()) }
    });
}

fn first_index(node: &Process) -> u64 {
    node.get("/api/logs?limit=1").unwrap().body["first"].as_u64().unwrap()
}

fn command(node: &Process, args: &[&str]) -> String {
    let (code, stdout, stderr) = run(&[args, &["--url", &node.url()]].concat(), &[]);
    assert_eq!(code, 0, "{args:?}: {stderr}");
    stdout
}

fn does_not_start(node: &mut Process, reason: &str) {
    node.start();
    assert!(!node.exit().success());
    node.wait_for_log(reason);
}

const THREE_AND_ONE: &[&str] = &["voter", "voter", "voter", "replica"];

/// Keeps out a replica that forms a cluster, counts for `EXPECT_NODES` or a quorum, leads, or serves less than a follower.
#[test]
fn a_replica_serves_everything_and_counts_for_nothing() {
    // It counts on one leader throughout.
    let settings = [("EXPECT_NODES", "3"), ("ELECTION_TIMEOUT_MIN", "2s"), ("ELECTION_TIMEOUT_MAX", "4s")];
    let mut members = with_replicas(3, 1, &settings);
    let peers = Vec::from_iter(members.nodes.iter().map(Process::url)).join(",");
    members.nodes.iter_mut().for_each(|node| node.set("PEERS", &peers));
    members.restart(&[3, 0, 1, 2]);
    wait_kinds(&members, THREE_AND_ONE);
    let replica = &members.nodes[3];

    let mut watch = TcpStream::connect(replica.addr()).unwrap();
    watch.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    watch.write_all(b"GET /watch?prefix=k HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut events = BufReader::new(watch).lines().map(Result::unwrap);
    assert!(events.next().unwrap().contains("200"));
    let written = done(replica, "POST", "/write?quorum=all", Some(r#"{"key":"k","value":"seen"}"#));
    let written: Value = serde_json::from_str(&written).unwrap();
    assert_eq!(written["acks"], 2, "{written}");
    assert!(events.any(|line| line.contains("seen")));
    let min_version = format!("&min_version={}", written["version"]);
    for guarantee in
        ["&consistency=linearizable", "&consistency=lease", &min_version, "&quorum=1", "&quorum=3", ""]
    {
        assert!(done(replica, "GET", &format!("/read?key=k{guarantee}"), None).contains("seen"));
    }
    assert_eq!(replica.text("GET", "/read?key=k&quorum=4", None).0, 400, "it counts voters");
    assert_eq!(replica.text("PUT", "/kv/k?quorum=3", Some("1")).0, 400);
    let backup = members.folder().join("backup");
    command(replica, &["backup", backup.to_str().unwrap()]);
    assert!(std::fs::read_to_string(backup).unwrap().contains("seen"));

    wait_status(replica, "it is healthy", |status| {
        status["status"] == "healthy" && status["replica"] == true
    });
    let leader = &members.nodes[members.leader()];
    wait_status(leader, "the leader shows it", |status| {
        let node = &status["nodes"][3];
        node["replica"] == true && node["state"] == "up" && status["writes"]["state"] == "working"
    });
    let transfer = leader.post("/cluster/leader", &json!({"to": "n3"})).unwrap();
    assert!(transfer.status == 400 && transfer.body.to_string().contains("read replica"), "{transfer:?}");
    for (args, text) in
        [("members", "n3    replica"), ("status", "n3    replica"), ("status", "2 of 3 members")]
    {
        let printed = command(leader, &[args]);
        assert!(printed.contains(text), "{printed}");
    }
    let metrics = done(leader, "GET", "/metrics", None);
    assert!(metrics.contains(r#"quorate_replica_up{replica="n3"}"#) && !metrics.contains(r#"follower="n3""#));
}

/// Keeps out a replica that a later leader forgets or promotes, and one whose absence is an alarm or holds the log.
#[test]
fn a_replica_that_is_down_costs_nothing_and_returns_by_snapshot() {
    let mut members = with_replicas(3, 1, &[("SNAPSHOT_EVERY", "10")]);
    members.restart(&[0, 1, 2, 3]);
    wait_kinds(&members, THREE_AND_ONE);
    let held = members.nodes[3].get("/api/status").unwrap().body["last_index"].as_u64().unwrap();
    members.kill(&[3]);
    until("the doctor warns, and finds no voter missing", || {
        let (_, report, _) = run(&["doctor", "--url", &members.nodes[0].url()], &[]);
        let is_found =
            |line: &str| line.starts_with("warn") && line.contains("n3: this read replica is down");
        if report.lines().any(is_found) { Ok(()) } else { Err(report) }
    });
    until("all voters have purged what it lacks", || {
        done(&members.nodes[0], "PUT", "/kv/k?quorum=all", Some("[1]"));
        let firsts = Vec::from_iter(members.nodes[..3].iter().map(first_index));
        if firsts.iter().all(|first| *first > held + 10) { Ok(()) } else { Err(format!("{firsts:?}")) }
    });
    members.kill(&[0, 1, 2]);
    let snapshot = std::fs::read_to_string(members.folder().join("n0/snapshot")).unwrap();
    assert!(snapshot.contains(r#"{"snapshot":4,"#), "{snapshot}");
    members.restart(&[0, 1, 2]);
    wait_kinds(&members, THREE_AND_ONE);
    wait_status(&members.nodes[members.leader()], "only a remark names it", |status| {
        (status["status"] == "healthy" && status["writes"]["state"] == "working")
            && (status["nodes"][3]["state"] == "down"
                && status["message"].to_string().contains("read replica n3"))
    });
    done(&members.nodes[1], "PUT", "/kv/k?quorum=all", Some("[2]"));

    members.nodes[3].start_at_another_port();
    assert_eq!(members.converged(&members.all())["k"].1, 2);
    let moved = members.nodes[3].url();
    wait_status(&members.nodes[0], "its address is recorded", |status| status["nodes"][3]["url"] == *moved);
    wait_kinds(&members, THREE_AND_ONE);

    members.kill(&[3]);
    std::fs::remove_dir_all(members.folder().join("n3")).unwrap();
    members.restart(&[3]);
    wait_kinds(&members, THREE_AND_ONE);
    assert_eq!(members.converged(&members.all())["k"].1, 2, "its successor has replaced it");
}

/// Keeps out a log without bound: openraft purges nothing that it still streams to a member, however far behind that one is.
#[test]
fn a_replica_that_is_slower_than_the_writes_does_not_hold_the_log() {
    // Long timeouts and small messages, so that no append fails by itself.
    let settings = [("SNAPSHOT_EVERY", "10"), ("BATCH_MAX_BYTES", "1"), ("MAX_MISSED_HEARTBEATS", "1000")];
    let mut members = with_replicas(1, 1, &settings);
    let link = SlowLink::to(&mut members.nodes[1]);
    members.restart(&[0, 1]);
    wait_kinds(&members, &["voter", "replica"]);
    link.round_trip(Duration::from_millis(500));
    let leader = &members.nodes[0];
    until("the log is purged beyond the replica", || {
        for _ in 0..10 {
            done(leader, "PUT", "/kv/k", Some("[1]"));
        }
        let first = first_index(leader);
        let held = leader.get("/api/status")?.body["nodes"][1]["match_index"].as_u64().unwrap();
        if first > held + 20 { Ok(()) } else { Err(format!("it holds {held}, the log begins at {first}")) }
    });
    link.round_trip(Duration::ZERO);
    done(leader, "PUT", "/kv/k", Some("[2]"));
    assert_eq!(members.converged(&[0, 1])["k"].1, 2);
}

/// Keeps out a changed `VOTER` that is ignored, and a recovered cluster without a voter.
#[test]
fn a_member_stays_of_its_kind_until_it_is_removed_or_recovered() {
    let mut members = with_replicas(1, 2, &[]);
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    members.nodes[2].set("PEERS", &nobody.local_addr().unwrap().to_string());
    members.restart(&[0, 1]);
    wait_kinds(&members, &["voter", "replica"]);
    members.restart(&[2]);
    waits_for(&members, 2, &["PEERS"]);
    let added = command(&members.nodes[0], &["members", "join", &members.nodes[2].url()]);
    assert!(added.contains("n2 is a read replica"), "{added}");
    wait_kinds(&members, &["voter", "replica", "replica"]);
    members.kill(&[2]);
    let empty = members.folder().join("empty");
    let mut successor = members.twin(2);
    successor.set("DATA_DIR", empty.to_str().unwrap());
    successor.set("PEERS", &members.nodes[0].url());
    successor.unset("VOTER");
    successor.start();
    until("it says why it waits", || {
        let health = successor.get("/health")?.body.to_string();
        if health.contains("n2 is a read replica of its cluster") { Ok(()) } else { Err(health) }
    });
    successor.kill();
    members.restart(&[2]);
    wait_kinds(&members, &["voter", "replica", "replica"]);
    command(&members.nodes[0], &["members", "remove", "n2"]);
    waits_for(&members, 2, &["was removed"]);
    done(&members.nodes[1], "PUT", "/kv/k", Some("[7]"));
    members.converged(&[0, 1]);
    let cluster_id = members.nodes[1].health()["cluster_id"].clone();
    members.kill(&[0, 1, 2]);

    let peers = members.nodes[1].url();
    members.nodes[0].set("VOTER", "0");
    does_not_start(&mut members.nodes[0], "name members of one in PEERS");
    members.nodes[0].set("PEERS", &peers);
    does_not_start(&mut members.nodes[0], "n0 is a voter of its cluster");
    members.nodes[1].unset("VOTER");
    does_not_start(&mut members.nodes[1], "n1 is a read replica of its cluster");

    let directory = members.folder().join("n1");
    let recover =
        ["recover", "--data-dir", directory.to_str().unwrap(), "--accept-loss", cluster_id.as_str().unwrap()];
    let (code, stdout, stderr) = run(&recover, &[]);
    assert!(code == 0 && stdout.contains("without VOTER=0"), "{stdout}{stderr}");
    members.restart(&[1]);
    wait_kinds(&members, &["voter"]);
    assert_eq!(members.converged(&[1])["k"].1, 7);
}
