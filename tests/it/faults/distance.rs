//! Distant nodes: overlapping messages, reads on the lease, and a benchmark of the round trips that a request takes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use super::ways::Apart;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, TIME_LIMIT, knob, say, until};
use crate::support::slow_links::SlowLink;

const PATIENT: [(&str, &str); 5] = [
    ("ELECTION_TIMEOUT_MIN", "1s"),
    ("ELECTION_TIMEOUT_MAX", "2s"),
    ("MAX_MISSED_HEARTBEATS", "20"),
    ("WRITE_TIMEOUT", "30s"),
    ("READ_TIMEOUT", "30s"),
];

/// A quorum-mode leader, which is node 0, with two followers at the ends of these links.
fn quorum_apart(round_trip: Duration) -> (Cluster, Vec<SlowLink>) {
    let mut cluster =
        Cluster::start(2, 1, &[("MIN_DELAY", "0"), ("MAX_DELAY", "0"), PATIENT[2], PATIENT[3], PATIENT[4]]);
    cluster.kill(&[0]);
    let links: Vec<SlowLink> = cluster.nodes[1..].iter_mut().map(SlowLink::to).collect();
    links.iter().for_each(|link| link.round_trip(round_trip));
    let followers: Vec<String> = links.iter().map(|link| link.addr().to_string()).collect();
    cluster.nodes[0].set("FOLLOWERS", &followers.join(","));
    cluster.nodes[0].start();
    cluster.wait_whole(0);
    (cluster, links)
}

fn raft_apart(round_trip: Duration) -> Apart {
    let apart = Apart::new(Members::new(3, &PATIENT)).start();
    apart.round_trip(round_trip);
    apart
}

/// Eight clients each count up a key of their own by compare-and-swap at `writer`, and must see every step at `reader`.
fn count_up(writer: &Process, reader: &Process, guarantee: &str) {
    let (writer, reader) = (writer.addr(), reader.addr());
    std::thread::scope(|scope| {
        for nth in 0..8 {
            scope.spawn(move || {
                let (mut writer, mut reader) =
                    (Client::new(writer, TIME_LIMIT), Client::new(reader, TIME_LIMIT));
                let (key, mut version) = (format!("{}-{nth}", guarantee.replace('=', "-")), 0);
                for count in 0..20 {
                    // Of very different sizes, so that messages overtake one another.
                    let value = json!([count, "x".repeat(if (count + nth) % 7 == 0 { 50_000 } else { 0 })]);
                    let body = json!({"key": key, "value": value}).to_string();
                    let written =
                        writer.send("POST", &format!("/write?if_version={version}"), Some(&body)).unwrap();
                    assert_eq!(written.status, 200, "{written:?}");
                    version = written.body["version"].as_u64().unwrap();
                    let read = reader.send("GET", &format!("/read?key={key}&{guarantee}"), None).unwrap();
                    assert_eq!((read.status, &read.body["value"][0]), (200, &json!(count)));
                }
            });
        }
    });
}

#[test]
fn overlapping_messages_lose_and_reorder_no_write_in_raft_mode() {
    let apart = raft_apart(Duration::from_millis(20));
    let (leader, nodes) = (apart.members.leader(), &apart.members.nodes);
    let (one, other) = (&nodes[(leader + 1) % 3], &nodes[(leader + 2) % 3]);
    count_up(one, other, "consistency=linearizable");
    count_up(&nodes[leader], one, "consistency=lease");
    assert_eq!(apart.members.converged(&[0, 1, 2]).len(), 16);
}

#[test]
fn overlapping_messages_lose_and_reorder_no_write_in_quorum_mode() {
    let (cluster, _links) = quorum_apart(Duration::from_millis(20));
    count_up(&cluster.nodes[0], &cluster.nodes[0], "min_acks=2");
    assert_eq!(cluster.converged(&[0, 1, 2]).len(), 8);
    assert_eq!(cluster.nodes[0].get("/read?key=k&consistency=lease").unwrap().status, 404);
}

/// Shows R56.
#[test]
fn a_frozen_leader_serves_no_stale_lease_read_after_a_voter_has_restarted() {
    let mut members = Members::started(3, &[]);
    let write = |node: &Process, value: u64| {
        until("a write is acknowledged", || {
            let response = node.post("/write", &json!({"key": "k", "value": value}))?;
            if response.status == 200 { Ok(()) } else { Err(format!("{response:?}")) }
        });
    };
    write(&members.nodes[0], 1);
    let leader = members.leader();
    let (restarted, other) = ((leader + 1) % 3, (leader + 2) % 3);
    members.nodes[leader].freeze();
    members.kill(&[restarted]);
    members.restart(&[restarted]);
    write(&members.nodes[other], 2);

    // These wait in its sockets, so it reads them before it can have heard of its successor.
    let addr = members.nodes[leader].addr();
    let targets = ["/read?key=k&consistency=lease", "/kv/k?consistency=lease", "/data?consistency=lease"];
    let waiting = targets.map(|target| {
        let mut stream = std::net::TcpStream::connect(addr).unwrap();
        let request = format!("GET {target} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\r\n");
        std::io::Write::write_all(&mut stream, request.as_bytes()).unwrap();
        stream
    });
    members.nodes[leader].thaw();
    for (stream, current) in waiting.into_iter().zip([r#""value":2"#, "\r\n\r\n2", r#""value":2"#]) {
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.1 503") || response.contains(current), "{response}");
    }
    for node in &members.nodes {
        let value = until("a lease read succeeds", || {
            match run(&["get", "k", "--lease-read", "--url", &node.url()], &[]) {
                (0, value, _) => Ok(value),
                failed => Err(format!("{failed:?}")),
            }
        });
        assert_eq!(value.trim(), "2");
    }
}

/// The median latency of closed-loop clients, in round trips. A target that begins with `/write` is posted.
fn round_trips(node: &Process, clients: usize, target: &str, round_trip: Duration) -> f64 {
    let (addr, next_key, begun) = (node.addr(), AtomicU64::new(0), Instant::now());
    let client = || {
        let (mut client, mut latencies) = (Client::new(addr, TIME_LIMIT), Vec::new());
        std::thread::sleep(round_trip.mul_f64(fastrand::f64()));
        while begun.elapsed() < round_trip * 50 {
            let key = format!("k{}", next_key.fetch_add(1, Ordering::Relaxed));
            let body = target.starts_with("/write").then(|| json!({"key": key, "value": 1}).to_string());
            let sent_at = Instant::now();
            let response =
                client.send(if body.is_some() { "POST" } else { "GET" }, target, body.as_deref()).unwrap();
            assert_eq!(response.status, 200, "{response:?}");
            latencies.extend((sent_at - begun > round_trip * 20).then(|| sent_at.elapsed()));
        }
        latencies
    };
    let mut latencies: Vec<Duration> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..clients).map(|_| scope.spawn(client)).collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    latencies.sort_unstable();
    latencies[latencies.len() / 2].div_duration_f64(round_trip)
}

#[test]
#[ignore = "a benchmark: scripts/distance.sh"]
fn round_trips_of_each_request() {
    let round_trip = Duration::from_millis(knob("ROUND_TRIP_MS").unwrap_or(100));
    let report = |what: &str, node: &Process, clients: usize, target: &str| {
        say(&format!("{what}, {clients} × {target}: {:.2}", round_trips(node, clients, target, round_trip)));
    };
    {
        let apart = raft_apart(round_trip);
        let leader = apart.members.leader();
        for (what, node) in [("raft leader", leader), ("raft follower", (leader + 1) % 3)] {
            let node = &apart.members.nodes[node];
            report(what, node, 1, "/write");
            for target in
                ["/write", "/read?key=k0&consistency=linearizable", "/read?key=k0&consistency=lease"]
            {
                report(what, node, 8, target);
            }
        }
    }
    let (cluster, _links) = quorum_apart(round_trip);
    for (clients, target) in [(1, "/write"), (8, "/write"), (8, "/read?key=k0&min_acks=1")] {
        report("quorum leader", &cluster.nodes[0], clients, target);
    }
}
