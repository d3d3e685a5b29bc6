//! What a running cluster shows of itself: predictions, traces and events; and what may be done to it by hand.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, until};
use crate::support::turns;

/// No token: on loopback anybody may change the cluster.
const OPEN: (&str, &str) = ("CLUSTER_TOKEN", "");

fn get(node: &Process, target: &str) -> Value {
    let (status, body) = node.text("GET", target, None);
    assert_eq!(status, 200, "{target}: {body}");
    serde_json::from_str(&body).unwrap()
}

fn put(node: &Process, target: &str, body: &str) -> (u16, String) {
    node.text("PUT", target, Some(body))
}

/// The lines of a node's stream of events.
pub(crate) fn events(addr: SocketAddr) -> impl Iterator<Item = String> {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream.write_all(b"GET /api/events HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    BufReader::new(stream).lines().map_while(Result::ok)
}

#[test]
fn predictions_offline_have_the_digits_of_the_server() {
    turns::take_all();
    // Delays that outweigh what else the machine is doing: the writes are independent of each other.
    let delays = [("PROBE_READS", "0"), ("MIN_DELAY", "1ms"), ("MAX_DELAY", "4ms")];
    let cluster = Cluster::start(3, 2, &delays);
    let mut writes = 0;
    until("enough independent writes are recorded", || {
        for _ in 0..200 {
            cluster.nodes[0].try_write(if writes % 5 == 0 { "?quorum=3" } else { "" }, "k", writes).ok();
            writes += 1;
        }
        let served = get(&cluster.nodes[0], "/predict");
        // Some more than are needed: their number varies with the acknowledgements that are still under way.
        if served["n_eff"].as_u64() > Some(300) { Ok(()) } else { Err(served.to_string()) }
    });
    let query = "/predict?r=2&t_ms=0,1.5&if=nobody:down";
    assert!(get(&cluster.nodes[0], query)["message"].as_str().unwrap().contains("nobody"));
    let url = cluster.nodes[0].url();
    let supposed = run(&["predict", "--url", &url, "--json", "--if", "a:down", "--if", "b:down"], &[]).1;
    assert!(supposed.contains(r#""if":["a:down","b:down"]"#), "{supposed}");
    // The acknowledgements of the last write may still be under way.
    let (rows, mut served) = until("the last row is settled", || {
        let rows = cluster.nodes[0].text("GET", "/predict/rows", None).1;
        let served = get(&cluster.nodes[0], "/predict?r=2&t_ms=0,1.5");
        if rows.lines().count() == writes as usize {
            Ok((rows, served))
        } else {
            Err(format!("{} rows", rows.lines().count()))
        }
    });
    assert_eq!(served["quorums"].as_array().unwrap().len(), 3, "{served}");
    assert_eq!(get(&cluster.nodes[2], "/predict?r=2&t_ms=0,1.5"), served, "a follower asks its leader");

    let offline = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["predict", "-", "--json", "--r", "2", "--t-ms", "0,1.5"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    offline.stdin.as_ref().unwrap().write_all(rows.as_bytes()).unwrap();
    let offline: Value = serde_json::from_slice(&offline.wait_with_output().unwrap().stdout).unwrap();
    for name in ["status", "node_id", "mode", "sampled", "write_quorum", "durability"] {
        served.as_object_mut().unwrap().remove(name);
    }
    assert_eq!(offline, served);
    let p50 = |name: &str| served["quorums"][1][name]["value"].as_f64().unwrap();
    assert!(p50("client_p50_ms") >= p50("p50_ms") && served["saturated"] == false, "{served}");
}

#[test]
fn advice_by_failures_needs_no_writes_and_ignores_the_running_quorum() {
    let cluster = Cluster::start(3, 3, &[]);
    let (leader, url) = (&cluster.nodes[0], cluster.nodes[0].url());
    let advice = get(leader, "/predict/recommend?survive=1&tolerate=1");
    assert_eq!((&advice["quorum"], &advice["eligible"]), (&json!(1), &json!([1, 2])), "{advice}");
    for query in ["", "?p99_ms=1", "?survive=-1", "?survive=1&max_stale=2"] {
        assert_eq!(leader.text("GET", &format!("/predict/recommend{query}"), None).0, 400, "{query}");
    }
    for (flags, code, said) in [
        (["--survive", "2", "--tolerate", "1"], 0, "Quorum 2 is the smallest"),
        (["--survive", "2", "--tolerate", "2"], 0, "That takes 4 followers"),
        (["--survive", "2", "--p99-ms", "5"], 0, "the limits cannot be checked"),
        (["--survive", "2", "--prefix", "a"], 2, "--prefix"),
        (["--max-stale", "0.1", "--p99-ms", "5"], 2, "--survive"),
    ] {
        let (ended, stdout, stderr) = run(&[&["predict", "--url", &url][..], &flags[..]].concat(), &[]);
        assert!(
            ended == code && (stdout.contains(said) || stderr.contains(said)),
            "{flags:?}: {stdout}{stderr}"
        );
    }
}

#[test]
fn a_row_has_the_time_since_the_request_before_it_on_its_connection() {
    let cluster = Cluster::start(1, 1, &[]);
    let mut stream = BufReader::new(TcpStream::connect(cluster.nodes[0].addr()).unwrap());
    stream.get_ref().set_read_timeout(Some(TIME_LIMIT)).unwrap();
    for _ in 0..2 {
        let request =
            "PUT /kv/k HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: 1\r\n\r\n1";
        stream.get_mut().write_all(request.as_bytes()).unwrap();
        stream.read_until(b'}', &mut Vec::new()).unwrap();
        std::thread::sleep(Duration::from_millis(30));
    }
    let rows = cluster.nodes[0].text("GET", "/predict/rows", None).1;
    let cycle_us = |row: &str| serde_json::from_str::<Value>(row).unwrap()["cycle_us"].as_u64();
    let cycles_us: Vec<_> = rows.lines().map(cycle_us).collect();
    assert!(matches!(cycles_us[..], [None, Some(30_000..)]), "{rows}");
}

#[test]
fn probe_writes_measure_each_quorum_in_turn() {
    let cluster = Cluster::start(3, 2, &[("PROBE_WRITES", "5")]);
    until("each quorum is measured", || {
        let (_, rows) = cluster.nodes[0].text("GET", "/predict/rows", None);
        let rows: Vec<Value> = rows.lines().map(|row| serde_json::from_str(row).unwrap()).collect();
        let is_measured = |quorum: u64| {
            rows.iter().any(|row| {
                row["quorum"] == quorum
                    && row["answered_us"].is_u64()
                    && row["key"].as_str().unwrap().starts_with("_quorate/probe/")
            })
        };
        if (1..=3).all(is_measured) { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    assert_eq!(get(&cluster.nodes[0], "/data")["count"], 0, "clients do not see these keys");
}

#[test]
fn a_probe_tells_whether_a_follower_shows_a_write() {
    let cluster = Cluster::start(2, 1, &[OPEN, ("ALLOW_FAULTS", "1"), ("PROBE_READS", "0")]);
    let leader = &cluster.nodes[0];
    let name = get(leader, "/api/status")["nodes"][1]["node_id"].clone();
    let path = format!("/faults/{}", name.as_str().unwrap());
    assert_eq!(put(leader, &path, r#"{"delay_min":"1s","delay_max":"1s"}"#).0, 200);
    let probe = |node: &Process, body: Value| node.post("/predict/probe", &body).unwrap();
    // The other follower has the write at once, so it is answered before this one has it.
    for (after, is_stale) in [("0ms", true), ("1900ms", false)] {
        let answer = probe(leader, json!({"follower": name, "after": after, "quorum": 1}));
        assert_eq!((answer.status, &answer.body["stale"]), (200, &json!(is_stale)), "{answer:?}");
        let (sent_ms, seen_ms) = (answer.body["sent_ms"].as_f64(), answer.body["seen_ms"].as_f64());
        assert!(sent_ms <= seen_ms && sent_ms >= Some(if is_stale { 0.0 } else { 1_899.0 }), "{answer:?}");
    }
    until("the rows have the reads", || {
        let (_, rows) = leader.text("GET", "/predict/rows", None);
        if rows.matches("\"stale\":").count() == 2 { Ok(()) } else { Err(rows) }
    });

    // Every write has reached that follower a second after its response.
    let early = || probe(leader, json!({"follower": name, "quorum": 1})).body["expected"].clone();
    assert_eq!(early(), Value::Null, "two rows are too few");
    until("a probe says what to expect of it", || match early() {
        expected if expected == 1.0 => Ok(()),
        expected => Err(expected.to_string()),
    });

    let version = leader.health()["version"].clone();
    for (status, node, body) in [
        (404, leader, json!({"follower": "nobody"})),
        (400, leader, json!({"follower": name, "after": "1h"})),
        (400, leader, json!({"follower": name, "quorum": 3})),
        (400, leader, json!({"after": "1ms"})),
        (421, &cluster.nodes[1], json!({"follower": name})),
    ] {
        assert_eq!(probe(node, body).status, status);
    }
    assert_eq!(leader.health()["version"], version, "nothing was written");
}

#[test]
fn a_member_passes_on_the_status_of_another_one() {
    let members = Members::started(3, &[]);
    let nodes = get(&members.nodes[0], "/api/status")["nodes"].clone();
    for node in nodes.as_array().unwrap() {
        let name = node["node_id"].as_str().unwrap();
        let status = get(&members.nodes[0], &format!("/api/status/{name}"));
        assert_eq!(
            (&status["node_id"], status["last_applied"].is_u64()),
            (&node["node_id"], true),
            "{status}"
        );
    }
    assert_eq!(members.nodes[0].text("GET", "/api/status/nobody", None).0, 404);
}

#[test]
fn a_traced_write_names_the_followers_that_have_it() {
    let cluster = Cluster::start(3, 2, &[]);
    let answer = cluster.nodes[0].try_write("?trace=true&quorum=3", "k", 1).ok();
    let acks = answer["acknowledged_by"].as_array().unwrap();
    let times: Vec<f64> = acks.iter().map(|ack| ack["ms"].as_f64().unwrap()).collect();
    assert!(acks.len() == 3 && times.is_sorted(), "{answer}");
    assert!(answer["latency_ms"].as_f64().unwrap() >= times[2], "{answer}");
    assert!(cluster.nodes[0].try_write("", "k", 2).ok().get("acknowledged_by").is_none());
}

#[test]
fn a_raft_leader_records_when_its_followers_had_a_write() {
    let members = Members::started(3, &[]);
    let leader = &members.nodes[members.leader()];
    let answer = leader.try_write("?trace=true", "k", 1).ok();
    assert!(!answer["acknowledged_by"].as_array().unwrap().is_empty(), "{answer}");
    for value in 0..50 {
        leader.try_write("", "k", value).ok();
    }
    until("rows are settled", || {
        let (_, rows) = leader.text("GET", "/predict/rows", None);
        let Some(row) = rows.lines().last() else { return Err("there are none".to_owned()) };
        let row: Value = serde_json::from_str(row).unwrap();
        let committed = row["commit_us"].as_u64().unwrap();
        let acks =
            row["followers"].as_array().unwrap().iter().map(|follower| follower["ack_us"].as_u64().unwrap());
        // One follower and the leader are a majority of three.
        assert!(acks.min().unwrap() <= committed, "{row}");
        Ok(())
    });
}

#[test]
fn faults_set_by_hand_act_and_can_be_taken_back() {
    let cluster = Cluster::start(2, 1, &[OPEN, ("ALLOW_FAULTS", "1"), ("WRITE_TIMEOUT", "1s")]);
    let leader = &cluster.nodes[0];
    let name = get(leader, "/api/status")["nodes"][1]["node_id"].as_str().unwrap().to_owned();
    let path = format!("/faults/{name}");
    assert_eq!(put(leader, &path, r#"{"delay_min":"30ms","delay_max":"40ms"}"#).0, 200);
    let answer = leader.try_write("?trace=true&quorum=2", "k", 1).ok();
    assert!(answer["latency_ms"].as_f64().unwrap() >= 30.0, "{answer}");
    let delayed = answer["acknowledged_by"].as_array().unwrap().iter().find(|ack| ack["node_id"] == name);
    assert!(delayed.unwrap()["ms"].as_f64().unwrap() >= 30.0, "{answer}");

    let follower = &cluster.nodes[1];
    for (fault, arrives) in [
        (r#"{"cut":"both"}"#, false),
        (r#"{"cut":"to"}"#, false),
        (r#"{"loss":1}"#, false),
        (r#"{"cut":"from"}"#, true),
    ] {
        assert_eq!(put(leader, &path, fault).0, 200, "{fault}");
        let version = leader.try_write("", "k", 1).ok()["version"].clone();
        until("it is down", || {
            let status = get(leader, "/api/status");
            if status["nodes"][1]["state"] == "down" { Ok(()) } else { Err(status.to_string()) }
        });
        match arrives {
            true => until("the write has arrived", || {
                let health = follower.health();
                if health["version"] == version { Ok(()) } else { Err(health.to_string()) }
            }),
            false => assert_ne!(follower.health()["version"], version, "{fault}"),
        }
        assert_eq!(leader.text("DELETE", "/faults", None).0, 200);
        cluster.wait_whole(0);
    }
    let fast = leader.try_write("?trace=true&quorum=2", "k", 2).ok();
    assert!(fast["latency_ms"].as_f64().unwrap() < 1_000.0, "{fast}");

    for (wrong, body) in
        [(&*path, r#"{"loss":1.5}"#), (&path, r#"{"delay_max":"5s"}"#), (&path, r#"{"dleay":"5s"}"#)]
    {
        assert_eq!(put(leader, wrong, body).0, 400, "{body}");
    }
    assert_eq!(put(leader, "/faults/nobody", "{}").0, 404);
}

#[test]
fn the_write_quorum_of_a_running_leader_changes() {
    let cluster = Cluster::start(3, 2, &[OPEN]);
    let leader = &cluster.nodes[0];
    let mut events = events(leader.addr());
    assert!(events.any(|line| line == "event: rates"), "it compares from now on");
    for quorum in [3, 1, 2] {
        let (status, body) = put(leader, "/config", &json!({"write_quorum": quorum}).to_string());
        assert_eq!(status, 200, "{body}");
        assert_eq!(leader.try_write("", "k", quorum).ok()["quorum"], quorum);
        until("followers know it", || {
            let known = get(&cluster.nodes[1], "/api/status")["write_quorum"].clone();
            if known == quorum { Ok(()) } else { Err(known.to_string()) }
        });
        let told = next_of_kind(&mut events, "config");
        assert!(told.contains(&format!("the write quorum is {quorum} now")), "{told}");
    }
    let (status, refused) = put(leader, "/faults/follower1", "{}");
    assert!(status == 404 && refused.contains("ALLOW_FAULTS=1"), "{refused}");
    assert_eq!(put(leader, "/config", r#"{"min_delay":"20ms","max_delay":"20ms"}"#).0, 200);
    assert!(leader.try_write("?trace=true", "k", 1).ok()["latency_ms"].as_f64().unwrap() >= 20.0);
    assert_eq!(put(leader, "/config", r#"{"write_quorum":4}"#).0, 400);
    assert_eq!(put(&cluster.nodes[1], "/config", r#"{"write_quorum":1}"#).0, 503);
    // All followers are needed, and one is not there: nothing changes.
    cluster.nodes[3].freeze();
    until("it is down", || if leader.health()["status"] == "degraded" { Ok(()) } else { Err(String::new()) });
    assert_eq!(put(leader, "/config", r#"{"write_quorum":3}"#).0, 503);
    assert_eq!(leader.try_write("", "k", 9).ok()["quorum"], 2);
    cluster.nodes[3].thaw();
}

#[test]
fn a_follower_passes_on_what_happens_at_its_leader() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let mut events = events(cluster.nodes[1].addr());
    assert!(events.any(|line| line == "event: status"));
    let killed_at = Instant::now();
    cluster.kill(&[2]);
    let told = events.find(|line| line.starts_with("data: {\"kind\":\"down\""));
    assert!(told.is_some_and(|line| line.contains("is down")));
    assert!(killed_at.elapsed() < Duration::from_secs(2), "{:?}", killed_at.elapsed());
}

/// The next event of this kind, with its message.
fn next_of_kind(events: &mut impl Iterator<Item = String>, kind: &str) -> String {
    let begun = format!("data: {{\"kind\":\"{kind}\"");
    events.find(|line| line.starts_with(&begun)).unwrap_or_else(|| panic!("there was no {kind}"))
}

#[test]
fn events_tell_of_faults_and_of_refused_writes() {
    let settings = [OPEN, ("ALLOW_FAULTS", "1"), ("WRITE_QUORUM", "2")];
    let cluster = Cluster::start(2, 2, &settings);
    let members = Members::started(3, &settings);
    for (nodes, leader) in [(&cluster.nodes, 0), (&members.nodes, members.leader())] {
        let (leader, follower) = (&nodes[leader], &nodes[(leader + 1) % 3]);
        let name = get(follower, "/health")["node_id"].as_str().unwrap().to_owned();
        let mut events = events(leader.addr());
        assert!(events.any(|line| line == "event: rates"), "it compares from now on");
        let fault = r#"{"delay_min":"1ms","delay_max":"2ms","loss":0.1}"#;
        assert_eq!(put(leader, &format!("/faults/{name}"), fault).0, 200);
        let told = next_of_kind(&mut events, "fault");
        assert!(told.contains(&format!("messages to {name} are held back for 1ms to 2ms")), "{told}");
        assert_eq!(leader.text("DELETE", "/faults", None).0, 200);
        assert!(next_of_kind(&mut events, "healed").contains(&name));

        // A write needs both followers.
        follower.freeze();
        let refusing = next_of_kind(&mut events, "refusing");
        let answer = leader.post("/write", &json!({"key": "k", "value": 1})).unwrap();
        assert_eq!((answer.status, &answer.body["reason"]), (503, &json!("followers_down")), "{answer:?}");
        assert!(refusing.contains("writes are rejected (followers_down)"), "{refusing}");
        follower.thaw();
        next_of_kind(&mut events, "accepting");
        leader.try_write("", "k", 2).ok();
    }
}

/// Keeps out a stream that goes silently from the old leader's events to those of the new one.
#[test]
fn a_member_tells_that_another_one_leads() {
    let mut members = Members::started(3, &[]);
    let old = members.leader();
    let mut events = events(members.nodes[(old + 1) % 3].addr());
    assert!(events.any(|line| line == "event: rates"));
    members.kill(&[old]);
    let new = members.leader_of(&[(old + 1) % 3, (old + 2) % 3]);
    if new == (old + 2) % 3 {
        let url = members.nodes[new].url();
        while !next_of_kind(&mut events, "leader").contains(&format!("{url} leads")) {}
    } else {
        assert!(events.last().is_some(), "the reader comes back for the events of the node itself");
    }
}

#[test]
fn metrics_count_batches_commits_snapshots_and_bytes() {
    let cluster = Cluster::start(2, 2, &[("PROBE_READS", "0")]);
    (0..20).for_each(|value| drop(cluster.nodes[0].try_write("", "k", value).ok()));
    let leader = &cluster.nodes[0];
    // A batch that is sent again counts again.
    assert!(leader.metric("quorate_batch_entries_sum") >= 40.0, "each write has gone to both");
    assert!(leader.metric("quorate_batch_entries_count") >= 2.0);
    assert!(leader.metric("quorate_snapshots_total") >= 2.0);

    let members = Members::started(3, &[OPEN, ("SNAPSHOT_EVERY", "10")]);
    let old = members.leader();
    let leader = &members.nodes[old];
    let begun = leader.metric("quorate_raft_commit_seconds_count");
    (0..20).for_each(|value| drop(leader.try_write("", "k", value).ok()));
    assert_eq!(leader.metric("quorate_raft_commit_seconds_count"), begun + 20.0);
    assert!(leader.metric("quorate_raft_commit_seconds_sum") > 0.0);
    assert!(leader.metric("quorate_storage_fsync_seconds_count") >= 20.0);
    assert!(leader.metric("quorate_storage_bytes") > 1_000.0);
    let (size, free) =
        (leader.metric("quorate_disk_size_bytes"), leader.metric("quorate_disk_available_bytes"));
    assert!(size > free && free > 0.0, "{free} of {size}");
    until("a snapshot is written", || match leader.metric("quorate_snapshots_total") {
        0.0 => Err("none".to_owned()),
        _ => Ok(()),
    });
    let changes = |node: &Process| node.metric("quorate_raft_leader_changes_total");
    let before: Vec<f64> = members.nodes.iter().map(changes).collect();
    let heir = &members.nodes[(old + 1) % 3];
    let name = get(heir, "/health")["node_id"].clone();
    assert_eq!(leader.post("/cluster/leader", &json!({"to": name})).unwrap().status, 200);
    for (node, before) in members.nodes.iter().zip(before) {
        until(
            "the change is counted",
            || if changes(node) > before { Ok(()) } else { Err(before.to_string()) },
        );
    }
}

/// Keeps out a node that waits for the reader of an answer without an end.
#[test]
fn open_streams_do_not_hold_up_a_stop() {
    let mut cluster = Cluster::start(1, 1, &[("SHUTDOWN_TIMEOUT", "20s")]);
    let mut streams: Vec<_> = (0..32).map(|_| events(cluster.nodes[0].addr())).collect();
    assert!(streams.iter_mut().all(|events| events.any(|line| line == "event: status")));
    assert_eq!(cluster.nodes[0].text("GET", "/api/events", None).0, 503, "one more");
    let begun = Instant::now();
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].exit().success());
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}
