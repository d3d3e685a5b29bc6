//! Raft mode with real processes: joining, failing over, dying all at once, minorities, snapshots, wiped and removed members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::json_text;
use crate::support::members::Members;
use crate::support::processes::{Answer, Client, Process, Silence, TIME_LIMIT, say, until};
use crate::support::raw::post_as_peer;
use crate::support::raw::send_with_key;
use crate::support::{size, turns};

/// Shows R9.
#[test]
fn any_member_takes_writes_and_answers_linearizable_reads() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    let mut last = 0;
    for node in members.all() {
        let answer = members.nodes[node].try_write("", "k", [node as u64]);
        assert_eq!(answer.status, 200, "{answer:?}");
        let version = answer.body["version"].as_u64().unwrap();
        assert_eq!(version, last + 1, "versions have no gap");
        last = version;
        assert_eq!(answer.body["quorum"], 1);
        assert_eq!(answer.body["node_id"], format!("n{leader}"));
        let forwarded_by = if node == leader { Value::Null } else { json!(format!("n{node}")) };
        assert_eq!(answer.body["forwarded_by"], forwarded_by);
        for reader in members.all() {
            let read = members.nodes[reader].get("/read?key=k&consistency=linearizable").unwrap();
            assert_eq!((read.status, &read.body["value"]), (200, &json!([node])), "{read:?}");
            let read = members.nodes[reader].get(&format!("/read?key=k&min_version={version}")).unwrap();
            assert_eq!(read.body["version"], version);
        }
    }
    let follower = (leader + 1) % 3;
    let answer = members.nodes[follower].try_write("?if_version=1", "k", [9]);
    assert_eq!((answer.status, &answer.body["version"]), (412, &json!(last)), "{answer:?}");
    let answer = members.nodes[follower].try_write("?quorum=2", "other", [9]);
    assert_eq!((answer.status, &answer.body["acks"]), (200, &json!(2)), "{answer:?}");
    assert_eq!(members.nodes[follower].try_write("?quorum=3", "other", [9]).status, 400);
    let delete = |key: &str| members.nodes[follower].post("/delete", &json!({"key": key})).unwrap();
    assert_eq!(delete("nothing").status, 404);
    assert_eq!(delete("other").body["version"], last + 2);
    assert_eq!(members.nodes[leader].get("/read?key=other&consistency=linearizable").unwrap().status, 404);
    assert_eq!(members.nodes[leader].get("/read?key=k&min_acks=1").unwrap().status, 400);
    assert_eq!(members.converged(&members.all()).len(), 1);
}

/// Shows R8.
#[test]
fn a_minority_refuses_and_the_majority_goes_on() {
    let members = Members::started(3, &[("WRITE_TIMEOUT", "1s"), ("READ_TIMEOUT", "1s")]);
    assert_eq!(members.nodes[0].try_write("", "k", [1]).status, 200);
    let leader = members.leader();
    let others: Vec<usize> = members.all().into_iter().filter(|node| *node != leader).collect();
    others.iter().for_each(|node| members.nodes[*node].freeze());
    // Sent again, it may have been stored by the first attempt: it is never said to be stored nowhere.
    let repeated = || {
        send_with_key(
            &members.nodes[leader],
            "POST",
            "/write",
            "repeated",
            r#"{"key":"repeated","value":[2]}"#,
        )
    };
    assert_eq!(repeated().status, 504);
    until("the leader notices that it is alone", || {
        let answer = members.nodes[leader].try_write("", "k", [2]);
        // Until then it may not know what becomes of a write.
        if answer.status == 503 { Ok(answer) } else { Err(format!("{answer:?}")) }
    });
    let again = repeated();
    assert_eq!((again.status, &again.json()["error"]), (504, &json!("quorum_timeout")), "{again:?}");
    let read = members.nodes[leader].get("/read?key=k&consistency=linearizable").unwrap();
    assert_eq!((read.status, &read.body["error"]), (503, &json!("unavailable")), "{read:?}");
    assert_eq!(
        members.nodes[leader].get("/read?key=k&consistency=local").unwrap().status,
        200,
        "its own copy it shows"
    );
    others.iter().for_each(|node| members.nodes[*node].thaw());
    until("writes go on", || {
        let answer = members.nodes[leader].try_write("", "k", [3]);
        if answer.status == 200 { Ok(()) } else { Err(format!("{answer:?}")) }
    });
    assert_eq!(repeated().status, 200);
    let data = members.converged(&members.all());
    assert_eq!((data["k"].1, data["repeated"].1), (3, 2));

    // A minority with the leader in it: the others continue, and what it still believes when it wakes up does no harm.
    let leader = members.leader();
    let other = (leader + 1) % 3;
    members.nodes[leader].freeze();
    until("the majority goes on", || {
        let answer = members.nodes[other].try_write("", "k", [4]);
        if answer.status == 200 { Ok(()) } else { Err(format!("{answer:?}")) }
    });
    members.nodes[leader].thaw();
    let read = members.nodes[leader].get("/read?key=k&consistency=linearizable").unwrap();
    assert!(read.status == 503 || read.body["value"] == json!([4]), "{read:?}");
    let data = members.converged(&members.all());
    assert_eq!(data["k"].1, 4);
}

/// What clients were told of their writes: each writes keys of its own, each key once.
#[derive(Default)]
struct Told {
    acknowledged: BTreeMap<String, (u64, u64)>,
    unknown: BTreeMap<String, u64>,
    refused: Vec<String>,
}

/// Writes to any of the nodes until told to stop.
fn client(name: usize, addrs: &[std::net::SocketAddr], stop: &AtomicBool, told: &Mutex<Told>) {
    let mut clients: Vec<Client> =
        addrs.iter().map(|addr| Client::new(*addr, Duration::from_secs(5))).collect();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let key = format!("c{name}-{number}");
        let body = json_text::write_body(&key, number);
        let client = &mut clients[fastrand::usize(..addrs.len())];
        let sent = client.send("POST", "/write", Some(&body));
        let mut told = told.lock();
        match sent {
            Ok(Answer { status: 200, body }) => {
                told.acknowledged.insert(key, (body["version"].as_u64().unwrap(), number));
            }
            Ok(Answer { status: 503, .. }) | Err(Silence::NotSent(_)) => told.refused.push(key),
            Ok(Answer { status: 504, .. }) | Err(Silence::Unknown(_)) => {
                told.unknown.insert(key, number);
            }
            Ok(answer) => panic!("{answer:?}"),
        }
    }
}

/// Shows R7.
#[test]
fn two_of_five_then_all_five_killed_lose_nothing() {
    turns::take_a_core();
    let mut members = Members::started(5, &[("WRITE_TIMEOUT", "1s"), ("SNAPSHOT_EVERY", "500")]);
    let addrs: Vec<_> = members.nodes.iter().map(Process::addr).collect();
    let (stop, told) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Told::default())));
    let clients: Vec<_> = (0..4)
        .map(|name| {
            let (addrs, stop, told) = (addrs.clone(), stop.clone(), told.clone());
            std::thread::spawn(move || client(name, &addrs, &stop, &told))
        })
        .collect();
    let acknowledged = || told.lock().acknowledged.len();
    let wait_for_more = |more: usize| {
        let (begun, before) = (Instant::now(), acknowledged());
        until("writes go on", || if acknowledged() >= before + more { Ok(()) } else { Err(String::new()) });
        begun.elapsed()
    };
    wait_for_more(50);
    for _ in 0..3 {
        let leader = members.leader();
        let victims = [leader, (leader + 1 + fastrand::usize(..4)) % 5];
        members.kill(&victims);
        wait_for_more(50);
        members.restart(&victims);
        victims.iter().for_each(|node| members.nodes[*node].wait_ready());
    }
    let all = members.all();
    members.kill(&all);
    members.restart(&all);
    wait_for_more(50);
    stop.store(true, Ordering::Relaxed);
    clients.into_iter().for_each(|client| client.join().unwrap());

    let data = members.converged(&all);
    let told = told.lock();
    for (key, held) in &told.acknowledged {
        assert_eq!(data.get(key), Some(held), "{key} was acknowledged");
    }
    for key in &told.refused {
        assert!(!data.contains_key(key), "{key} was refused");
    }
    for (key, (_, number)) in &data {
        let is_known = told.acknowledged.contains_key(key) || told.unknown.get(key) == Some(number);
        assert!(is_known, "{key} came from nowhere");
    }
    // Every key was written once: a write applied twice would have taken a version more.
    let version = members.nodes[0].health()["version"].as_u64().unwrap();
    assert_eq!(version, data.len() as u64, "each write was applied once");
    say(&format!(
        "raft: {} kills, {} acknowledged, {} unknown, {} refused",
        members.kills,
        told.acknowledged.len(),
        told.unknown.len(),
        told.refused.len()
    ));
    assert!(told.acknowledged.len() >= 250);
}

/// Keeps out a node that ends because a snapshot could not be written, and one that purges its log all the same.
/// Shows R46.
#[test]
fn a_failed_snapshot_is_retried_and_keeps_the_log() {
    let members = Members::started(1, &[("SNAPSHOT_EVERY", "20")]);
    let folder = members.folder().join("n0");
    std::fs::create_dir(folder.join("snapshot.new")).unwrap();
    let write_some = |from: u64| {
        (from..from + 60)
            .for_each(|number| assert_eq!(members.nodes[0].try_write("", "k", [number]).status, 200));
    };
    write_some(0);
    until("it says so", || match members.nodes[0].health()["message"].as_str() {
        Some(message) if message.contains("no snapshot can be written") => Ok(()),
        message => Err(format!("{message:?}")),
    });
    write_some(60);
    assert_eq!(members.nodes[0].get("/api/logs?from=0&limit=1").unwrap().status, 200, "nothing is purged");
    members.nodes[0].wait_for_log("a snapshot could not be written");
    assert_eq!(members.nodes[0].log().matches("a snapshot could not be written").count(), 1);
    std::fs::remove_dir(folder.join("snapshot.new")).unwrap();
    until("it is written", || folder.join("snapshot").exists().then_some(()).ok_or_else(String::new));
    until("it is well", || match members.nodes[0].health() {
        health if health["status"] == "healthy" => Ok(()),
        health => Err(health.to_string()),
    });
}

/// Keeps out a 404 for a key that a member had shown before all were started again.
/// Shows R48.
#[test]
fn members_that_all_start_again_show_nothing_older_than_before() {
    let mut members = Members::started(3, &[]);
    let all = members.all();
    for round in 0..4 {
        let last = (round + 1) * 50 - 1;
        for number in round * 50..=last {
            assert_eq!(members.nodes[0].try_write("", "k", [number]).status, 200);
        }
        // Each has shown it.
        assert!(members.converged(&all).values().all(|(_, number)| *number == last));
        members.kill(&all);
        members.restart(&all);
        for node in &all {
            let (mut incomplete, mut answers) = (0, 0);
            until("it shows it again", || {
                match members.nodes[*node].get("/read?key=k&consistency=local")? {
                    Answer { status: 200, body } => {
                        assert_eq!(body["value"], json!([last]));
                        answers += 1;
                        if answers > 20 { Ok(()) } else { Err(String::new()) }
                    }
                    Answer { status: 503, body } => {
                        assert_eq!(
                            (&body["error"], &body["reason"]),
                            (&json!("unavailable"), &json!("incomplete"))
                        );
                        incomplete += 1;
                        Err(format!("incomplete {incomplete} times"))
                    }
                    answer => panic!("{answer:?}"),
                }
            });
        }
    }
}

/// Keeps out snapshots that take a line break in a value for the end of a record: every node then refused to start again,
/// with the log behind the snapshot purged, and nobody could join.
/// Shows R35.
#[test]
fn any_json_text_survives_snapshots_restarts_and_a_new_member() {
    let mut members = Members::new(4, &[("SNAPSHOT_EVERY", "20")]);
    let first = [0, 1, 2];
    members.restart(&first);
    members.wait_voters(3);
    let seed = fastrand::u64(..);
    say(&format!("raft: JSON texts of seed {seed}"));
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut held = BTreeMap::from([("config".to_owned(), "{\n \"a\": 1\n}".to_owned())]);
    for number in 0..100 {
        held.insert(json_text::key_of(number), json_text::value(&mut rng));
    }
    for (nth, (key, value)) in held.iter().enumerate() {
        let (space, key) = (json_text::space(&mut rng), json_text::key_text(&mut rng, key));
        let body = format!("{{{space}\"key\":{space}{key},\"value\":{space}{value}{space}}}");
        let (status, answer) = members.nodes[nth % 3].text("POST", "/write", Some(&body));
        assert_eq!(status, 200, "{body}: {answer}");
    }
    let check = |members: &Members| {
        for node in members.nodes.iter().filter(|node| node.is_started()) {
            for (key, value) in &held {
                let key: String = url::form_urlencoded::byte_serialize(key.as_bytes()).collect();
                let (status, text) = node.text("GET", &format!("/read?key={key}"), None);
                let shown = [",", "}"].iter().any(|next| text.contains(&format!("\"value\":{value}{next}")));
                assert!(status == 200 && shown, "{value}: {text}");
            }
            let (status, data) = node.text("GET", "/data?limit=1000", None);
            assert_eq!(status, 200);
            held.values().for_each(|value| assert!(data.contains(value), "{value}: {data}"));
        }
    };
    let has_snapshot =
        |members: &Members, node: usize| members.folder().join(format!("n{node}/snapshot")).exists();
    let wait_current = |members: &Members, nodes: &[usize]| {
        for node in nodes {
            let read = || members.nodes[*node].text("GET", "/read?key=config&consistency=linearizable", None);
            until("the node is current", || match read() {
                (200, _) => Ok(()),
                answer => Err(format!("{answer:?}")),
            });
        }
    };
    wait_current(&members, &first);
    check(&members);
    for node in first {
        until("it takes a snapshot", || has_snapshot(&members, node).then_some(()).ok_or_else(String::new));
    }
    members.kill(&first);
    members.restart(&first);
    members.wait_voters(3);
    wait_current(&members, &first);
    check(&members);
    members.restart(&[3]);
    members.wait_voters(4);
    wait_current(&members, &members.all());
    assert!(has_snapshot(&members, 3), "the log it would need is purged");
    check(&members);
}

/// Shows R10.
#[test]
fn a_member_away_for_longer_than_the_log_gets_a_snapshot() {
    let mut members = Members::started(3, &[("SNAPSHOT_EVERY", "20")]);
    let away = (members.leader() + 1) % 3;
    members.kill(&[away]);
    let leader = members.leader();
    for number in 0..300 {
        let answer = members.nodes[leader].try_write("", &format!("k{}", number % 50), [number]);
        assert_eq!(answer.status, 200, "{number}: {answer:?}");
    }
    let folder = members.folder().join(format!("n{leader}"));
    assert!(folder.join("snapshot").exists());
    let begins = members.nodes[leader].get("/api/logs?from=0&limit=1").unwrap();
    assert_eq!((begins.status, &begins.body["error"]), (410, &json!("purged")), "{begins:?}");
    let had = members.folder().join(format!("n{away}")).join("snapshot").exists();
    assert!(!had, "it was away before there was any");
    members.restart(&[away]);
    let data = members.converged(&members.all());
    assert_eq!((data.len(), data["k49"]), (50, (300, 299)));
    assert!(members.folder().join(format!("n{away}")).join("snapshot").exists());
    // It can take part in everything from there on, after another restart too.
    members.kill(&[away]);
    members.restart(&[away]);
    members.nodes[away].wait_ready();
    assert_eq!(members.nodes[away].try_write("", "after", [7]).body["version"], 301);
    members.converged(&members.all());
}

/// Shows R10.
#[test]
fn a_wiped_member_rejoins_and_a_removed_one_does_not() {
    let mut members = Members::started(3, &[]);
    for number in 0..20 {
        assert_eq!(members.nodes[0].try_write("", &format!("k{number}"), [number]).status, 200);
    }
    let leader = members.leader();
    let wiped = (leader + 1) % 3;
    let ids = |members: &Members| -> BTreeMap<String, u64> {
        let body = members.nodes[leader].get("/cluster/members").unwrap().body;
        let all = body["members"].as_array().unwrap().iter();
        all.map(|m| (m["node_id"].as_str().unwrap().to_owned(), m["storage_id"].as_u64().unwrap())).collect()
    };
    let before = ids(&members);
    members.kill(&[wiped]);
    std::fs::remove_dir_all(members.folder().join(format!("n{wiped}"))).unwrap();
    let peers = members.nodes[leader].url();
    members.nodes[wiped].set("PEERS", &peers);
    members.restart(&[wiped]);
    let name = format!("n{wiped}");
    until("the wiped member has taken its place", || {
        let now = ids(&members);
        if now.len() == 3 && now[&name] != before[&name] { Ok(()) } else { Err(format!("{now:?}")) }
    });
    members.wait_voters(3);
    assert_eq!(members.converged(&members.all()).len(), 20);

    // Another name is another matter: one that is removed is no member any more, and the rest go on.
    let mut client = Client::new(members.nodes[leader].addr(), TIME_LIMIT);
    let answer = client.send("DELETE", "/cluster/members/nobody", None).unwrap();
    assert_eq!(answer.status, 404, "{answer:?}");
    let follower = (0..3).find(|node| *node != leader && *node != wiped).unwrap();
    let answer = Client::new(members.nodes[follower].addr(), TIME_LIMIT)
        .send("DELETE", &format!("/cluster/members/{name}"), None)
        .unwrap();
    assert_eq!((answer.status, &answer.body["leader"]), (421, &json!(members.nodes[leader].url())));
    members.kill(&[wiped]);
    let answer = client.send("DELETE", &format!("/cluster/members/{name}"), None).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    members.wait_voters(2);
    assert_eq!(members.nodes[follower].try_write("", "k", [1]).status, 200);
    // The lead goes where it is asked to go.
    let answer =
        client.send("POST", "/cluster/leader", Some(&json!({"to": format!("n{follower}")}).to_string()));
    assert_eq!(answer.unwrap().status, 200);
    until("the leadership has gone over", || {
        let leads = members.nodes[follower].get("/health")?.body["role"].clone();
        if leads == "leader" { Ok(()) } else { Err(leads.to_string()) }
    });
}

/// Shows R11.
#[test]
fn a_folder_of_another_cluster_is_refused_both_ways() {
    let mut one = Members::started(1, &[]);
    let mut two = Members::started(1, &[]);
    let url = two.nodes[0].url();
    one.kill(&[0]);
    two.nodes[0].wait_ready();
    // A node with data of its own asks to join another cluster: it goes on as what it is.
    one.nodes[0].set("PEERS", &url);
    one.restart(&[0]);
    one.nodes[0].wait_ready();
    let url = "http://127.0.0.1:1";
    let start = json!({"number": 1, "id": 1});
    let join = |cluster_id: Value| {
        let body = json!({
            "cluster_id": cluster_id,
            "storage_id": 5,
            "node_id": "x",
            "url": url,
            "was_member": false,
            "start": start,
        });
        post_as_peer(two.nodes[0].addr(), "/raft/join", &body)
    };
    let health = one.nodes[0].health();
    let answer = join(health["cluster_id"].clone());
    assert_eq!((answer.status, &answer.json()["error"]), (409, &json!("wrong_cluster")), "{answer:?}");
    for (cluster_id, to) in [("another", json!(1)), ("own", json!(7))] {
        let own = two.nodes[0].health();
        let cluster_id = if cluster_id == "own" { own["cluster_id"].clone() } else { json!(cluster_id) };
        let to = if cluster_id == own["cluster_id"] { to } else { own["storage_id"].clone() };
        let header = json!({"cluster_id": cluster_id, "from": 3, "to": to});
        let message = json!({"header": header, "sender": {"url": url, "start": start}, "body": {}});
        let answer = post_as_peer(two.nodes[0].addr(), "/raft/read_index", &message);
        assert_eq!((answer.status, &answer.json()["error"]), (409, &json!("wrong_cluster")), "{answer:?}");
    }
    assert_eq!(two.nodes[0].health()["term"], 1, "nothing was changed");
    two.kill(&[0]);
}

#[test]
fn a_leader_that_is_stopped_hands_the_lead_over_first() {
    // With time-outs like these an election would be noticed.
    let settings =
        [("ELECTION_TIMEOUT_MIN", "5s"), ("ELECTION_TIMEOUT_MAX", "10s"), ("WRITE_TIMEOUT", "20s")];
    let mut members = Members::started(3, &settings);
    let leader = members.leader();
    assert_eq!(members.nodes[leader].try_write("", "k", [1]).status, 200);
    members.nodes[leader].terminate();
    let begun = Instant::now();
    assert!(members.nodes[leader].exit().success());
    let other = (leader + 1) % 3;
    let answer = members.nodes[other].try_write("", "k", [2]);
    assert_eq!((answer.status, &answer.body["version"]), (200, &json!(2)), "{answer:?}");
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    members.restart(&[leader]);
    members.wait_voters(3);
    assert_eq!(members.converged(&members.all())["k"], (2, 2));
}

/// Shows R28.
#[test]
fn large_values_are_purged_by_bytes_not_by_count() {
    turns::take_a_core();
    // Far more than the log may take, in far fewer entries than would make a snapshot.
    let (values, snapshot_every, folder_mb) = size((60, "4MiB", 36), (300, "", 150));
    const VALUE_BYTES: usize = 900_000;
    let mut members = Members::started(3, &[("SNAPSHOT_EVERY_BYTES", snapshot_every)]);
    let leader = members.leader();
    let mut client = Client::new(members.nodes[leader].addr(), TIME_LIMIT);
    let value = "x".repeat(VALUE_BYTES);
    for number in 0..values {
        let body = format!(r#"{{"key":"k{}","value":[{number},"{value}"]}}"#, number % 5);
        let answer = client.send("POST", "/write", Some(&body)).unwrap();
        assert_eq!(answer.status, 200, "{number}: {}", answer.body["message"]);
    }
    let data = members.converged(&members.all());
    assert_eq!((data.len(), data["k4"]), (5, (values, values - 1)));
    for node in members.all() {
        let folder = members.folder().join(format!("n{node}"));
        // One that is gone meanwhile was a snapshot on its way to its place.
        let length =
            |file: std::io::Result<std::fs::DirEntry>| file.unwrap().metadata().map_or(0, |file| file.len());
        let bytes: u64 = std::fs::read_dir(&folder).unwrap().map(length).sum();
        // What may come between snapshots, what is kept behind one, the snapshot, and room for SQLite's own.
        assert!(bytes < folder_mb << 20, "{} MB in the folder of n{node}", bytes >> 20);
    }
    let all = members.all();
    members.kill(&all);
    members.restart(&all);
    until("a leader has applied all that is committed", || {
        match members.nodes[leader].get("/read?key=k4&consistency=linearizable")? {
            Answer { status: 200, .. } => Ok(()),
            answer => Err(format!("{}", answer.status)),
        }
    });
    assert_eq!(members.converged(&all), data);
}

/// Shows R29.
#[test]
fn a_missed_quorum_above_the_majority_is_not_a_refusal() {
    let settings = [
        ("WRITE_QUORUM", "2"),
        ("WRITE_TIMEOUT", "1s"),
        // A frozen follower is taken for up during the first write, and for down soon after.
        ("HEARTBEAT_INTERVAL", "50ms"),
        ("MAX_MISSED_HEARTBEATS", "60"),
    ];
    let members = Members::started(3, &settings);
    let leader = members.leader();
    let (frozen, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let answer = members.nodes[other].try_write("", "k", [1]);
    assert_eq!((answer.status, &answer.body["acks"], &answer.body["quorum"]), (200, &json!(2), &json!(2)));

    members.nodes[frozen].freeze();
    let answer = members.nodes[leader].try_write("", "k", [2]);
    assert_eq!((answer.status, &answer.body["error"]), (504, &json!("quorum_timeout")), "{answer:?}");
    let told = [&answer.body["version"], &answer.body["acks"], &answer.body["quorum"]];
    assert_eq!(told, [&json!(2), &json!(1), &json!(2)], "{answer:?}");
    assert!(answer.body["message"].as_str().unwrap().contains("committed and stays"), "{answer:?}");
    let read = |node: usize| members.nodes[node].get("/read?key=k&consistency=linearizable").unwrap();
    assert_eq!(read(other).body["value"], json!([2]));
    assert_eq!(members.nodes[other].try_write("?quorum=1", "k", [3]).status, 200);

    let reason = until("the leader takes it for down", || {
        let answer = members.nodes[other].try_write("", "k", [9]);
        // Until then it is stored, and one does not know.
        match answer.status {
            503 => Ok(answer.body["reason"].clone()),
            504 => Err(format!("{answer:?}")),
            _ => panic!("{answer:?}"),
        }
    });
    assert_eq!(reason, "followers_down");
    let before = read(other).body["version"].clone();
    assert_eq!(members.nodes[other].try_write("", "k", [10]).status, 503);
    assert_eq!(read(other).body["version"], before, "nothing was stored");

    // With a member less there can be no such quorum: that is no mistake of the client's, unless it asks for it itself.
    let name = format!("n{frozen}");
    let removed = Client::new(members.nodes[leader].addr(), TIME_LIMIT)
        .send("DELETE", &format!("/cluster/members/{name}"), None)
        .unwrap();
    assert_eq!(removed.status, 200, "{removed:?}");
    let answer = members.nodes[other].try_write("", "k", [11]);
    assert_eq!((answer.status, &answer.body["reason"]), (503, &json!("followers_down")), "{answer:?}");
    assert_eq!(members.nodes[other].try_write("?quorum=2", "k", [11]).status, 400);
    assert_eq!(members.nodes[other].try_write("?quorum=1", "k", [12]).status, 200);
    members.nodes[frozen].thaw();
}

/// Keeps out: writes that asked for a quorum took all places of the member that forwarded them, until their time was over.
/// Shows R51.
#[test]
fn a_write_that_waits_for_a_quorum_holds_up_no_other() {
    let settings =
        [("WRITE_TIMEOUT", "5s"), ("HEARTBEAT_INTERVAL", "50ms"), ("MAX_MISSED_HEARTBEATS", "200")];
    let members = Members::started(3, &settings);
    let leader = members.leader();
    let (frozen, other) = ((leader + 1) % 3, (leader + 2) % 3);
    members.nodes[frozen].freeze();
    let slow_write = |n| members.nodes[other].try_write("?quorum=2", "slow", [n]).status;
    std::thread::scope(|scope| {
        // One after the other: writes that arrive together are forwarded in one message, which takes one place.
        let begin = |n| {
            let write = scope.spawn(move || slow_write(n));
            std::thread::sleep(Duration::from_millis(50));
            write
        };
        let slow: Vec<_> = (0..4).map(begin).collect();
        until("one of them is stored", || match members.nodes[other].get("/read?key=slow").unwrap() {
            found if found.status == 200 => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
        for n in 0..20 {
            assert_eq!(members.nodes[other].try_write("", "quick", [n]).status, 200);
        }
        assert!(!slow.iter().any(|slow| slow.is_finished()), "they have waited for a slow one");
        assert!(slow.into_iter().all(|slow| slow.join().unwrap() == 504));
    });
    members.nodes[frozen].thaw();
}

/// Shows R30.
#[test]
fn a_read_of_several_members_shows_the_newest_of_what_they_hold() {
    let members = Members::started(3, &[("READ_TIMEOUT", "1s")]);
    let leader = members.leader();
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(members.nodes[leader].try_write("", "k", [1]).status, 200);
    let read = |node: usize, quorum: usize| {
        members.nodes[node].get(&format!("/read?key=k&quorum={quorum}")).unwrap()
    };
    for node in members.all() {
        assert_eq!(
            read(node, 3).body["value"],
            json!([1]),
            "one of them has acknowledged it with all it has applied"
        );
        for bad in [0, 4] {
            assert_eq!(read(node, bad).status, 400);
        }
    }
    members.nodes[behind].freeze();
    assert_eq!(members.nodes[leader].try_write("", "k", [2]).status, 200);
    for node in [leader, other] {
        assert_eq!(read(node, 2).body["value"], json!([2]), "the leader is one of two");
        let answer = read(node, 3);
        assert_eq!(
            (answer.status, &answer.body["reason"]),
            (503, &json!("quorum_not_reached")),
            "{answer:?}"
        );
    }
    let deleted = members.nodes[leader].post("/delete", &json!({"key": "k"})).unwrap();
    assert_eq!(deleted.status, 200);
    assert_eq!(read(other, 2).status, 404);
    members.nodes[behind].thaw();
    assert_eq!(read(behind, 3).status, 404);
}

#[test]
fn a_leader_that_is_asked_to_lead_goes_on() {
    let members = Members::started(1, &[]);
    let to = members.nodes[0].post("/cluster/leader", &json!({"to": "n0"})).unwrap();
    assert_eq!(to.status, 200, "{to:?}");
    let answer = members.nodes[0].try_write("", "k", [1]);
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// Shows R34.
#[test]
fn a_node_that_cannot_use_its_folder_says_which_and_what_to_do() {
    let mut members = Members::started(1, &[("SNAPSHOT_EVERY", "10")]);
    for number in 0..30 {
        assert_eq!(members.nodes[0].try_write("", "k", [number]).status, 200);
    }
    let folder = members.folder().join("n0");
    let ends = |node: &mut Process, expected: &str| {
        let status = node.exit();
        let log = node.log();
        assert!(!status.success(), "{expected}: {log}");
        assert!(log.contains(expected) && log.contains(&*folder.to_string_lossy()), "{expected}: {log}");
    };
    let mut twin = members.twin(0);
    twin.start_at_another_port();
    ends(&mut twin, "is in use by another process");

    members.kill(&[0]);
    let (database, snapshot) = (folder.join("raft.sqlite"), folder.join("snapshot"));
    for (file, expected) in [(&snapshot, "is damaged"), (&database, "is damaged")] {
        let good = std::fs::read(file).unwrap();
        let mut bad = good.clone();
        let middle = bad.len() / 2;
        bad[middle..].fill(0xff);
        bad[..16].fill(b'#');
        std::fs::write(file, bad).unwrap();
        members.restart(&[0]);
        ends(&mut members.nodes[0], expected);
        std::fs::write(file, good).unwrap();
    }
    let permissions = std::fs::metadata(&folder).unwrap().permissions();
    let mut read_only = permissions.clone();
    read_only.set_readonly(true);
    std::fs::set_permissions(&folder, read_only).unwrap();
    members.restart(&[0]);
    ends(&mut members.nodes[0], "is read-only");
    std::fs::set_permissions(&folder, permissions).unwrap();

    // None of that has changed anything.
    members.restart(&[0]);
    members.nodes[0].wait_ready();
    assert_eq!(members.nodes[0].try_write("", "k", [30]).body["version"], 31);
}

#[test]
fn nodes_join_by_the_names_and_addresses_that_people_type() {
    let mut members = Members::new(3, &[]);
    let ports: Vec<u16> = members.nodes.iter().map(|node| node.addr().port()).collect();
    for nth in members.all() {
        let peers: Vec<String> = ports[..nth].iter().map(|port| format!("localhost:{port}")).collect();
        let node = &mut members.nodes[nth];
        ["HOST", "NODE_ID", "PEERS"].iter().for_each(|name| node.unset(name));
        node.set("SERVER_ID", &format!("n{nth}"));
        if nth > 0 {
            node.set("PEERS", &peers.join(","));
        }
        node.start();
    }
    members.wait_voters(3);
    assert_eq!(members.nodes[2].try_write("", "k", [1]).status, 200);
}
