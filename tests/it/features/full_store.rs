//! A full store rejects the writes that would grow it, and serves everything else. `scripts/memory_test.sh` shows the same under a real
//! memory limit.

use std::process::Command;

use serde_json::{Value, json};

use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, PROGRAM, Process, TIME_LIMIT, until};
use crate::support::raw::send_with_key;

const LIMIT_BYTES: u64 = 32 << 10;
const SETTINGS: &[(&str, &str)] =
    &[("MAX_STORE_BYTES", "32KiB"), ("CLUSTER_TOKEN", ""), ("WRITE_TIMEOUT", "20s")];

fn status(node: &Process, method: &str, target: &str, body: &str) -> u16 {
    node.text(method, target, Some(body)).0
}

/// Writes tiny keys from several connections until each gets 507. Returns how many were stored.
fn fill(node: &Process, prefix: &str, query: &str) -> usize {
    let addr = node.addr();
    let write = |client: usize| {
        let mut connection = Client::new(addr, TIME_LIMIT);
        let is_rejected = |nth: usize| {
            let body = json!({"key": format!("{prefix}{client}-{nth}"), "value": 1}).to_string();
            let response = connection.send("POST", &format!("/write{query}"), Some(&body)).unwrap();
            assert!(matches!(response.status, 200 | 507), "{response:?}");
            response.status == 507
        };
        (0..1_000).position(is_rejected).expect("the store never fills")
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..8).map(|client| scope.spawn(move || write(client))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    })
}

/// Requests go to `node`, which may forward them to `leader`.
fn check_full_store(node: &Process, leader: &Process) {
    let large = json!("x".repeat(2_000)).to_string();
    assert_eq!(status(node, "PUT", "/kv/large", &large), 200);
    let first = send_with_key(node, "PUT", "/kv/once", "before", "1");
    assert_eq!(status(node, "DELETE", "/kv/once", ""), 200);
    assert_eq!(leader.health()["status"], "healthy");

    let stored = fill(node, "k", "");
    assert!((200..500).contains(&stored), "a tiny key takes some 90 bytes, and {stored} were stored");
    let health = leader.health();
    let bytes = health["store"]["bytes"].as_u64().unwrap();
    assert!((LIMIT_BYTES - 100..=LIMIT_BYTES).contains(&bytes), "{health}");
    assert_eq!((&health["status"], &health["store"]["max_bytes"]), (&json!("degraded"), &json!(LIMIT_BYTES)));
    assert_eq!((leader.metric("quorate_store_bytes") as u64), bytes);
    leader.wait_for_log("% of MAX_STORE_BYTES");

    let longer = json!("x".repeat(100)).to_string();
    for (nth, (method, target, body)) in [
        ("POST", "/write", r#"{"key":"new","value":1}"#),
        ("PUT", "/kv/new?if_version=0", "1"),
        ("PUT", "/kv/k0-0", &*json!("x".repeat(300)).to_string()),
        ("PUT", "/kv/k0-0?ttl=1h", "1"),
        ("POST", "/api/command", r#"{"op":"write","key":"new","value":1}"#),
        (
            "POST",
            "/txn",
            r#"{"if":[{"key":"new","exists":true}],"else":[{"op":"write","key":"new","value":1}]}"#,
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let (status, text) = node.text(method, target, Some(body));
        assert!(status == 507 && text.contains(r#""error":"store_full""#), "{target}: {text}");
        let idempotent = send_with_key(node, method, target, &format!("full-{nth}"), body);
        assert!(idempotent.status == 507 && idempotent.body.contains("nothing was stored"), "{idempotent:?}");
    }
    assert_eq!(leader.health()["version"], health["version"]);
    let put = Command::new(PROGRAM).args(["put", "--url", &node.url(), "new", "1"]).output().unwrap();
    assert!(
        put.status.code() == Some(5) && String::from_utf8_lossy(&put.stderr).contains("store_full"),
        "{put:?}"
    );

    // Its key is gone, so as a new request it would grow the store.
    let replay = send_with_key(node, "PUT", "/kv/once", "before", "1");
    assert_eq!((replay.status, &replay.json()["version"]), (200, &first.json()["version"]));
    assert_eq!(status(node, "PUT", "/kv/large", &large), 200);
    assert_eq!(send_with_key(node, "PUT", "/kv/large", "overwrite", &large).status, 200);
    assert_eq!(status(node, "PUT", "/kv/new?if_version=1", "1"), 412);
    let untaken = r#"{"if":[{"key":"large","exists":false}],"then":[{"op":"write","key":"new","value":1}]}"#;
    assert_eq!(send_with_key(node, "POST", "/txn", "untaken", untaken).json()["succeeded"], false);
    let moved = format!(
        r#"{{"then":[{{"op":"write","key":"moved","value":{large}}},{{"op":"delete","key":"large"}}]}}"#
    );
    assert_eq!(status(node, "POST", "/txn", &moved), 200);
    assert_eq!(leader.text("GET", "/backup", None).0, 200);

    assert_eq!(send_with_key(node, "DELETE", "/kv/moved", "delete", "").status, 200);
    assert_eq!(send_with_key(node, "PUT", "/kv/new", "full-0-again", &longer).status, 200);
    let retried = send_with_key(node, "POST", "/write", "full-0", r#"{"key":"new","value":1}"#);
    assert_eq!(retried.status, 200, "a rejection is not remembered");

    assert!(fill(node, "t", "?ttl=1s") > 0);
    until("expiry makes room", || {
        match status(node, "PUT", "/kv/after", &json!("x".repeat(1_000)).to_string()) {
            200 => Ok(()),
            status => Err(status.to_string()),
        }
    });
}

fn wait_equal(cluster: &Cluster) {
    until("all nodes hold as much", || {
        let state = |node: &Process| {
            let health = node.get("/health")?.body;
            let records = node.metric(r#"quorate_memory_bytes{part="idempotency"}"#) as u64;
            Ok(json!([health["version"], health["store"]["bytes"], records]))
        };
        let states = cluster.nodes.iter().map(state).collect::<Result<Vec<Value>, String>>()?;
        if states.iter().all(|state| *state == states[0]) { Ok(()) } else { Err(format!("{states:?}")) }
    });
}

fn check_full_store_with_lease(node: &Process, leader: &Process) {
    let lease = node.post("/lease", &json!({"ttl": "1h"})).unwrap().body["lease"].clone();
    let leased = format!("/kv/leased?lease={}", lease.as_str().unwrap());
    assert_eq!(status(node, "PUT", &leased, "1"), 200);
    check_full_store(node, leader);

    until("the keys with a TTL are gone", || match leader.get("/data?prefix=t")?.body["count"].as_u64() {
        Some(0) => Ok(()),
        count => Err(format!("{count:?}")),
    });
    fill(node, "r", "");
    let body = json!({"lease": lease}).to_string();
    assert_eq!(status(node, "POST", "/lease", r#"{"ttl":"1h"}"#), 507);
    assert_eq!(status(node, "PUT", &leased.replace("leased", "second"), "1"), 507);
    assert_eq!(status(node, "PUT", &leased, "2"), 200);
    assert_eq!(status(node, "POST", "/lease/keep_alive", &body), 200);
    assert_eq!(status(node, "POST", "/lease/revoke", &body), 200);
    fill(node, "s", "");
    assert_eq!(status(node, "POST", "/lease/keep_alive", &body), 404);
}

/// Shows G19.
#[test]
fn a_full_store_rejects_only_growth_in_quorum_mode() {
    let mut cluster = Cluster::start(2, 1, SETTINGS);
    check_full_store_with_lease(&cluster.nodes[0], &cluster.nodes[0]);
    wait_equal(&cluster);

    // A store that is already larger loads, at a follower and at the leader, and can shrink.
    for node in [1, 0] {
        cluster.kill(&[node]);
        cluster.nodes[node].set("MAX_STORE_BYTES", "1KiB");
        cluster.restart(&[node]);
        cluster.nodes.iter().for_each(Process::wait_ready);
        wait_equal(&cluster);
    }
    let leader = &cluster.nodes[0];
    assert_eq!(status(leader, "PUT", "/kv/after", "1"), 200);
    assert_eq!(status(leader, "PUT", "/kv/another", "1"), 507);
    let probe = json!({"follower": cluster.nodes[1].health()["node_id"], "after": "0ms"}).to_string();
    assert_eq!(status(leader, "POST", "/predict/probe", &probe), 507);
}

/// Shows G19.
#[test]
fn a_full_store_rejects_only_growth_in_raft_mode() {
    let mut members = Members::started(3, &[SETTINGS, CALM].concat());
    let leader = members.leader();
    let follower = (leader + 1) % 3;
    // The limit of the member that forwards does not count.
    members.kill(&[follower]);
    members.nodes[follower].set("MAX_STORE_BYTES", "1KiB");
    members.restart(&[follower]);
    members.wait_voters(3);
    members.wait_whole(leader);
    let node = &members.nodes[follower];
    check_full_store_with_lease(node, &members.nodes[leader]);
    wait_equal(&members);

    members.kill(&[follower]);
    members.restart(&[follower]);
    members.wait_voters(3);
    wait_equal(&members);
}

/// No election on a busy machine: it would replace the leader whose limit is tested.
const CALM: &[(&str, &str)] =
    &[("HEARTBEAT_INTERVAL", "200ms"), ("ELECTION_TIMEOUT_MIN", "1500ms"), ("ELECTION_TIMEOUT_MAX", "3s")];

/// Only `leader` has the small limit.
fn check_records_are_bounded(cluster: &Cluster, leader: &Process) {
    assert_eq!(status(leader, "PUT", "/kv/k", &json!("x".repeat(8_000)).to_string()), 200);
    let read = |nth: usize| {
        send_with_key(leader, "POST", "/txn", &format!("r{nth}"), r#"{"then":[{"op":"read","key":"k"}]}"#)
    };
    for nth in 0..30 {
        assert_eq!(read(nth).status, 200);
    }
    let bytes = leader.metric(r#"quorate_memory_bytes{part="idempotency"}"#) as u64;
    assert!((40 << 10..80 << 10).contains(&bytes), "{bytes}");
    let is_replayed = |nth| read(nth).head.contains("idempotency-replayed: true");
    assert_eq!((is_replayed(29), is_replayed(0)), (true, false));
    wait_equal(cluster);
}

#[test]
fn idempotency_records_are_bounded_in_bytes_in_quorum_mode() {
    let mut cluster = Cluster::start(1, 1, &[("WRITE_TIMEOUT", "20s")]);
    cluster.kill(&[0]);
    cluster.nodes[0].set("IDEMPOTENCY_MAX_BYTES", "64KiB");
    cluster.restart(&[0]);
    cluster.wait_whole(0);
    check_records_are_bounded(&cluster, &cluster.nodes[0]);
}

/// Shows G19.
#[test]
fn idempotency_records_are_bounded_in_bytes_in_raft_mode() {
    let mut members = Members::new(2, &[&[("WRITE_TIMEOUT", "20s")], CALM].concat());
    members.nodes[0].set("IDEMPOTENCY_MAX_BYTES", "64KiB");
    let members = members.start();
    assert_eq!(members.leader(), 0);
    check_records_are_bounded(&members, &members.nodes[0]);
}

/// The earlier attempt is in the leader's log, but not applied, when the retry is judged.
/// Shows G19.
#[test]
fn a_retry_gets_no_507_while_its_first_attempt_may_be_stored() {
    let members =
        Members::started(2, &[&[("MAX_STORE_BYTES", "1KiB"), ("WRITE_TIMEOUT", "1s")], CALM].concat());
    let leader = members.leader();
    let (leader, follower) = (&members.nodes[leader], &members.nodes[1 - leader]);
    let value = json!("x".repeat(600)).to_string();
    until("the store has no room for another value", || match status(leader, "PUT", "/kv/old", &value) {
        200 => Ok(()),
        status => Err(status.to_string()),
    });
    follower.freeze();
    assert_eq!(status(leader, "DELETE", "/kv/old", ""), 504);
    // The leader's store still holds the old value, although its log has made room.
    assert_eq!(send_with_key(leader, "PUT", "/kv/new", "retried", &value).status, 504);
    follower.thaw();
    until("the retry succeeds", || match send_with_key(leader, "PUT", "/kv/new", "retried", &value) {
        response if response.status == 200 => Ok(()),
        response if response.status == 507 => panic!("{response:?}"),
        response => Err(format!("{response:?}")),
    });
}

#[test]
fn large_bodies_wait_for_memory_and_small_ones_do_not() {
    use std::io::Write;
    let cluster = Cluster::start(
        1,
        1,
        &[("MAX_MEMORY_BYTES", "64MiB"), ("HEADER_TIMEOUT", "1m"), ("WRITE_TIMEOUT", "20s")],
    );
    let leader = &cluster.nodes[0];
    let bodies = || leader.metric(r#"quorate_memory_bytes{part="request_bodies"}"#) as u64;
    let stall = |_| {
        let mut stream = std::net::TcpStream::connect(leader.addr()).unwrap();
        let head = "PUT /kv/k HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: 1048576\r\n\r\n";
        stream.write_all(head.as_bytes()).unwrap();
        stream
    };
    let stalled: Vec<_> = (0..6).map(stall).collect();
    until("the budget is taken", || (bodies() == 4 << 20).then_some(()).ok_or(bodies().to_string()));
    assert_eq!(status(leader, "PUT", "/kv/small", "1"), 200);
    let chunked = |value: String| {
        let mut stream = std::net::TcpStream::connect(leader.addr()).unwrap();
        let chunks =
            String::from_iter(["\"", &value, "\"", ""].map(|part| format!("{:x}\r\n{part}\r\n", part.len())));
        let head = "PUT /kv/k HTTP/1.1\r\nhost: x\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
        stream.write_all(format!("{head}{chunks}").as_bytes()).unwrap();
        move || assert!(std::io::read_to_string(stream).unwrap().starts_with("HTTP/1.1 200"))
    };
    let large = chunked("y".repeat(9_000));
    chunked("x".repeat(8_190))();
    assert_eq!(bodies(), 4 << 20);
    drop(stalled);
    large();
    assert_eq!(leader.get("/read?key=k").unwrap().ok()["value"], "y".repeat(9_000));
    assert_eq!(status(leader, "PUT", "/kv/large", &json!("x".repeat(100_000)).to_string()), 200);
    until("the budget is free", || (bodies() == 0).then_some(()).ok_or(bodies().to_string()));
}

#[test]
fn defaults_scale_to_the_memory_and_given_settings_stay() {
    let settings = |prelude: &str, env: &[(&str, &str)], names: &[&str]| {
        let script = format!("{prelude} exec \"$0\" serve --print-settings");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &script, PROGRAM]).env_clear().env("MODE", "raft").envs(env.iter().copied());
        let table = String::from_utf8(shell.output().unwrap().stdout).unwrap();
        let value = |name: &&str| {
            let row = table.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            row.unwrap_or_else(|| panic!("{name} is not in {table}"))
                .split_whitespace()
                .next()
                .unwrap()
                .to_owned()
        };
        names.iter().map(value).collect::<Vec<_>>().join(" ")
    };
    let names = [
        "MAX_STORE_BYTES",
        "BACKLOG_MAX_BYTES",
        "WATCH_HISTORY_BYTES",
        "WATCH_BUFFER_BYTES",
        "BACKUP_BUFFER_BYTES",
        "UNSYNCED_MAX_BYTES",
        "SNAPSHOT_EVERY_BYTES",
        "IDEMPOTENCY_MAX_BYTES",
        "MAX_CONNECTIONS",
    ];
    let small = "48MiB 6MiB 6MiB 192KiB 6MiB 6MiB 6MiB 16MiB 2048";
    assert_eq!(settings("", &[("MAX_MEMORY_BYTES", "256MiB")], &names), small);
    assert_eq!(settings("ulimit -d 262144;", &[], &names), small);
    let large = "2032MiB 64MiB 64MiB 1MiB 48MiB 64MiB 64MiB 256MiB 10000";
    assert_eq!(settings("", &[("MAX_MEMORY_BYTES", "8GiB")], &names), large);
    let given = [("MAX_MEMORY_BYTES", "256MiB"), ("BACKLOG_MAX_BYTES", "64MiB"), ("MAX_BODY_BYTES", "16MiB")];
    assert_eq!(settings("", &given, &names[..3]), "48MiB 64MiB 64MiB");
}
