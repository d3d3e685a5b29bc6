//! Requests that are sent again with an `Idempotency-Key`, over real sockets, in both modes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::leases::in_both_modes;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::raw::{Raw, post_bytes, send_with_key};

fn is_replayed(answer: &Raw) -> bool {
    answer.head.contains("idempotency-replayed: true")
}

/// What a client meets that sends everything twice, the second time to another node if that takes writes.
fn check_retries(cluster: &Cluster, first: usize, second: usize) {
    let [first, second] = [first, second].map(|node| &cluster.nodes[node]);
    let mut number = 0;
    let mut twice = |method: &str, target: &str, body: &str| {
        number += 1;
        let name = format!("request-{number}");
        let before = send_with_key(first, method, target, &name, body);
        let after = send_with_key(second, method, target, &format!("\"{name}\""), body);
        assert_eq!((is_replayed(&before), is_replayed(&after)), (false, true), "{before:?}, {after:?}");
        let facts = |answer: &Raw| {
            let body = answer.json();
            let names = ["error", "key", "value", "version", "succeeded", "results"];
            (answer.status, names.map(|name| body[name].clone()))
        };
        assert_eq!(facts(&before), facts(&after));
        (before.status, before.json())
    };
    let (status, written) = twice("POST", "/write", r#"{"key":"a","value":{"n": 1}}"#);
    assert_eq!((status, &written["value"]), (200, &json!({"n": 1})));
    assert_eq!(twice("POST", "/write?if_version=99", r#"{"key":"a","value":2}"#).0, 412);
    assert_eq!(twice("PUT", "/kv/b?ttl=1h", "7").0, 200);
    assert_eq!(twice("DELETE", "/kv/b", "").0, 200);
    assert_eq!(twice("POST", "/delete", r#"{"key":"b"}"#).0, 404);
    // A condition that fails is told with the version, however large the value is.
    let large = format!(r#"{{"key":"large","value":"{}"}}"#, "x".repeat(20_000));
    let version = twice("POST", "/write", &large).1["version"].clone();
    let (status, refused) = twice("POST", "/write?if_version=99", &large);
    assert_eq!((status, &refused["version"]), (412, &version));
    assert_eq!(twice("DELETE", "/kv/large", "").0, 200);
    let take = r#"{"then":[{"op":"read","key":"a"},{"op":"delete","key":"a"}]}"#;
    assert_eq!(twice("POST", "/txn", take).1["results"][0]["value"], json!({"n": 1}));
    assert_eq!(twice("POST", "/api/command", r#"{"op":"write","key":"c","value":3}"#).0, 200);

    // Structured-field strings, which differ from each other by a space or an escape.
    for name in [r#""order 7""#, r#""order 7 ""#, r#""order \"7\"""#, r#""order \\7""#] {
        let [before, after] = [first, second].map(|node| send_with_key(node, "PUT", "/kv/c", name, "3"));
        assert_eq!((before.status, is_replayed(&before), is_replayed(&after)), (200, false, true), "{name}");
    }
    let put = |name: &str| {
        let (code, stdout, stderr) =
            run(&["put", "c", "3", "--json", "--retry-key", name, "--url", &first.url()], &[]);
        assert_eq!(code, 0, "{stderr}");
        serde_json::from_str::<Value>(&stdout).unwrap()["version"].clone()
    };
    for (option, header) in
        [(r#"my "order" 8"#, r#""my \"order\" 8""#), (r#""order 9""#, r#""order 9""#), (r"a\b", r"a\b")]
    {
        let version = put(option);
        let again = send_with_key(second, "POST", "/write", header, r#"{"key":"c","value":3}"#);
        assert_eq!((is_replayed(&again), &again.json()["version"]), (true, &version), "{option}");
    }

    let reused = send_with_key(first, "POST", "/write", "request-1", r#"{"key":"a","value":5}"#);
    assert_eq!((reused.status, &reused.json()["error"]), (422, &json!("idempotency_key_reused")));
    // So does another condition, which would have had another outcome.
    let put_if = |condition: &str| {
        send_with_key(first, "PUT", "/kv/c", &format!("conditional\r\n{condition}"), "4").status
    };
    assert_eq!(
        (put_if("if-none-match: *"), put_if("if-match: \"99\""), put_if("x-other: 1")),
        (412, 422, 422)
    );
    for wrong in ["", "a b", &"x".repeat(129)] {
        assert_eq!(
            send_with_key(first, "POST", "/write", wrong, r#"{"key":"a","value":5}"#).status,
            400,
            "{wrong}"
        );
    }
    let refused = first.post("/write", &json!({"key": "_quorate/retry/request-1", "value": 1})).unwrap();
    assert_eq!(refused.status, 400, "{refused:?}");
    // The last write is the newest anywhere. What is remembered is not listed, and watches do not show it.
    let data = until("it has the last write", || {
        let data = second.get("/data").unwrap().body;
        if data["data"]["c"].is_object() { Ok(data["data"].clone()) } else { Err(data.to_string()) }
    });
    assert_eq!(data.as_object().unwrap().keys().collect::<Vec<_>>(), ["c"]);
}

/// How few requests the nodes of [`check_memory`] remember, and for how long.
const SHORT_MEMORY: [(&str, &str); 2] = [("IDEMPOTENCY_MAX", "8"), ("IDEMPOTENCY_TTL", "10s")];

/// Clients that send the same request at the same time, and requests that are forgotten: one too many, and one too old.
fn check_memory(nodes: &[&Process]) {
    let add = |nth: usize, name: &str| {
        let body = json!({"key": name, "value": 1}).to_string();
        let answer = send_with_key(nodes[nth % nodes.len()], "POST", "/write", name, &body);
        assert_eq!(answer.status, 200, "{answer:?}");
        (is_replayed(&answer), answer.json()["version"].as_u64().unwrap())
    };
    for round in 0..5 {
        let name = format!("at-once-{round}");
        let answers: Vec<(bool, u64)> = thread::scope(|threads| {
            let clients: Vec<_> = (0..12)
                .map(|nth| {
                    threads.spawn({
                        let name = &name;
                        move || add(nth, name)
                    })
                })
                .collect();
            clients.into_iter().map(|client| client.join().unwrap()).collect()
        });
        assert!(answers.iter().all(|(_, version)| *version == answers[0].1), "{answers:?}");
        assert_eq!(answers.iter().filter(|(is_replayed, _)| !is_replayed).count(), 1, "{answers:?}");
    }
    let (_, first) = add(0, "first");
    (0..8).for_each(|nth| assert!(!add(nth, &format!("next-{nth}")).0));
    let (is_replayed, again) = add(0, "first");
    assert!(!is_replayed && again > first, "there were eight later ones: it is forgotten");
    assert_eq!(add(1, "first"), (true, again));

    let sent_at = Instant::now();
    let (_, old) = add(0, "old");
    until("it is forgotten", || {
        let (is_replayed, version) = add(1, "old");
        assert_eq!(is_replayed, version == old);
        if is_replayed { Err("it is remembered") } else { Ok(()) }.map_err(str::to_owned)
    });
    assert!(sent_at.elapsed() >= Duration::from_secs(10), "{:?}", sent_at.elapsed());
}

#[test]
fn requests_are_done_once_while_they_are_remembered_in_quorum_mode() {
    let cluster = Cluster::start(2, 1, &SHORT_MEMORY);
    check_memory(&[&cluster.nodes[0]]);
}

#[test]
fn requests_are_done_once_while_they_are_remembered_in_raft_mode() {
    let members = Members::started(3, &SHORT_MEMORY);
    check_memory(&members.nodes.iter().collect::<Vec<_>>());
}

#[test]
fn what_is_sent_twice_is_done_once_in_quorum_mode() {
    let mut cluster = Cluster::start(2, 1, &[("WRITE_TIMEOUT", "500ms")]);
    check_retries(&cluster, 0, 0);
    // Too few have it in time: the next attempts are about the same write.
    cluster.nodes[1..].iter().for_each(Process::freeze);
    let body = r#"{"key":"late","value":1}"#;
    let attempts: Vec<Value> = (0..2)
        .map(|_| {
            let answer = send_with_key(&cluster.nodes[0], "POST", "/write", "late", body);
            assert_eq!(answer.status, 504, "{answer:?}");
            answer.json()["version"].clone()
        })
        .collect();
    assert_eq!(attempts[0], attempts[1]);
    cluster.nodes[1..].iter().for_each(Process::thaw);
    let answer = until("it is on the quorum", || {
        let answer = send_with_key(&cluster.nodes[0], "POST", "/write", "late", body);
        if answer.status == 200 { Ok(answer) } else { Err(format!("{answer:?}")) }
    });
    assert_eq!((is_replayed(&answer), &answer.json()["version"]), (true, &attempts[0]));
    // The next leader knows it from the followers. Until it has heard from them, it cannot say that nothing was stored.
    cluster.kill(&[0]);
    cluster.nodes[1..].iter().for_each(Process::freeze);
    cluster.restart(&[0]);
    until("it listens", || cluster.nodes[0].get("/health"));
    let answer = send_with_key(&cluster.nodes[0], "POST", "/write", "late", body);
    assert_eq!((answer.status, &answer.json()["error"]), (504, &json!("quorum_timeout")), "{answer:?}");
    let refused = cluster.nodes[0].post("/write", &json!({"key": "new", "value": 1})).unwrap();
    assert_eq!(refused.status, 503, "a first attempt is certainly not stored: {refused:?}");
    cluster.nodes[1..].iter().for_each(Process::thaw);
    cluster.wait_whole(0);
    let answer = send_with_key(&cluster.nodes[0], "POST", "/write", "late", body);
    assert_eq!((is_replayed(&answer), &answer.json()["version"]), (true, &attempts[0]), "{answer:?}");
}

#[test]
fn what_is_sent_twice_is_done_once_in_raft_mode() {
    let mut members = Members::started(3, &[("SNAPSHOT_EVERY", "20")]);
    let leader = members.leader();
    check_retries(&members, leader, (leader + 1) % 3);
    let body = r#"{"key":"kept","value":1}"#;
    let version = send_with_key(&members.nodes[0], "POST", "/write", "kept", body).json()["version"].clone();
    (0..50).for_each(|value| {
        assert_eq!(
            members.nodes[0].post("/write", &json!({"key": "k", "value": value})).unwrap().status,
            200
        );
    });
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    let answer = send_with_key(&members.nodes[1], "POST", "/write", "kept", body);
    assert_eq!((is_replayed(&answer), &answer.json()["version"]), (true, &version), "{answer:?}");
}

/// Keeps out a client that holds two leases, or none, because the answer to its first request was lost.
#[test]
fn a_lease_is_begun_kept_and_ended_once() {
    in_both_modes(&[("LEASES_MAX", "2")], check_lease_retries);
}

fn check_lease_retries(members: &Cluster, leader: usize, other: usize) {
    let nodes = [leader, other, other].map(|node| &members.nodes[node]);
    let ask = |node: usize, route: &str, name: &str, body: &Value| {
        send_with_key(nodes[node], "POST", route, name, &body.to_string())
    };
    let facts =
        |answer: &Raw| (answer.status, answer.json()["lease"].clone(), answer.json()["error"].clone());
    let begin = &json!({"ttl": "1h"});
    let answers: Vec<Raw> = thread::scope(|threads| {
        let clients: Vec<_> =
            (0..9).map(|client| threads.spawn(move || ask(client % 3, "/lease", "begin", begin))).collect();
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });
    assert!(answers.iter().all(|answer| facts(answer) == facts(&answers[0])), "{answers:?}");
    assert_eq!(answers.iter().filter(|answer| !is_replayed(answer)).count(), 1, "{answers:?}");
    let lease = json!({"lease": answers[0].json()["lease"]});
    assert_eq!(answers[0].json()["ttl_ms"], 3_600_000);
    let reused = ask(0, "/lease", "begin", &json!({"ttl": "2h"}));
    assert_eq!((reused.status, &reused.json()["error"]), (422, &json!("idempotency_key_reused")));
    assert_eq!(ask(0, "/lease/revoke", "begin", &lease).status, 422, "another route");

    // There is no room for a third one, but whoever has begun one still learns which.
    let other = ask(1, "/lease", "other", begin).json()["lease"].clone();
    until("the node knows of both", || {
        match nodes[2].get(&format!("/lease?lease={}", other.as_str().unwrap()))? {
            answer if answer.status == 200 => Ok(()),
            answer => Err(format!("{answer:?}")),
        }
    });
    let full = ask(2, "/lease", "third", begin);
    assert_eq!((full.status, &full.json()["error"]), (504, &json!("quorum_timeout")), "{full:?}");
    assert_eq!(facts(&ask(2, "/lease", "begin", begin)), facts(&answers[0]));

    let key = json!({"key": "a", "value": 1});
    let target = format!("/write?lease={}", lease["lease"].as_str().unwrap());
    assert_eq!(nodes[0].post(&target, &key).unwrap().status, 200);
    for (route, name, status) in [
        ("/lease/keep_alive", "keep", 200),
        ("/lease/revoke", "end", 200),
        ("/lease/revoke", "end-again", 404),
        ("/lease/keep_alive", "keep-again", 404),
    ] {
        let [first, second] = [0, 1].map(|node| ask(node, route, name, &lease));
        assert_eq!(facts(&first), facts(&second));
        assert_eq!(
            (first.status, is_replayed(&first), is_replayed(&second)),
            (status, false, true),
            "{name}"
        );
    }
    assert_eq!(facts(&ask(2, "/lease/keep_alive", "keep", &lease)).0, 200, "the answer of then");
    // It took its key along, at every member as the same version.
    assert!(members.converged(&members.all()).is_empty());
    let left = members.nodes[0].get("/data?prefix=_quorate/lease/&keys_only=true").unwrap().body;
    assert_eq!(left["count"], 1, "the other lease: {left}");
}

/// Keeps out a counter that counts twice, or not at all, when leaders die and clients send again whatever has no answer.
#[test]
fn a_counter_counts_each_request_once_while_leaders_die() {
    let members = Members::started(3, &[("WRITE_TIMEOUT", "300ms")]);
    let is_over = AtomicBool::new(false);
    let mut counted = 0;
    for round in 0..2 {
        let leader = members.leader();
        let survivors: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        is_over.store(false, Ordering::Relaxed);
        let nodes = &members.nodes;
        counted += thread::scope(|threads| {
            let clients: Vec<_> = (0..4)
                .map(|client| {
                    let (is_over, survivors) = (&is_over, &survivors);
                    threads.spawn(move || {
                        let mut sent = 0;
                        while !is_over.load(Ordering::Relaxed) {
                            let name = format!("count-{round}-{client}-{sent}");
                            // Every request writes a key of its own: done twice, it would be there at another version.
                            let body = format!(r#"{{"key":"{name}","value":0}}"#);
                            let mut versions: Vec<Value> = Vec::new();
                            for attempt in 0.. {
                                let node = &nodes[survivors[attempt % 2]];
                                let answer = send_with_key(node, "POST", "/write", &name, &body);
                                if answer.status == 200 {
                                    versions.push(answer.json()["version"].clone());
                                    // Once more, as a client does whose connection broke.
                                    if versions.len() == 2 {
                                        break;
                                    }
                                }
                            }
                            assert_eq!(versions[0], versions[1], "{name}");
                            sent += 1;
                        }
                        sent
                    })
                })
                .collect();
            thread::sleep(Duration::from_millis(300));
            nodes[leader].freeze();
            thread::sleep(Duration::from_millis(1_500));
            is_over.store(true, Ordering::Relaxed);
            clients.into_iter().map(|client| client.join().unwrap()).sum::<u64>()
        });
        members.nodes[leader].thaw();
        members.wait_voters(3);
    }
    assert!(counted > 20, "{counted}");
    let data = members.converged(&[0, 1, 2]);
    assert_eq!(data.keys().filter(|key| key.starts_with("count-")).count() as u64, counted);
}

/// Keeps out a log that showed these writes as transactions without a key.
#[test]
fn the_raft_log_shows_an_idempotent_or_leased_write_as_a_write() {
    let members = Members::started(1, &[]);
    let node = &members.nodes[0];
    let lease = node.post("/lease", &json!({"ttl": "1h"})).unwrap().body["lease"].clone();
    let from = node.get("/api/logs").unwrap().body["next"].clone();
    let leased = format!("/kv/l?lease={}", lease.as_str().unwrap());
    let two = r#"{"then":[{"op":"write","key":"a","value":1},{"op":"delete","key":"l"}]}"#;
    let responses = [
        ("PUT", "/kv/k", "first", "1"),
        ("PUT", "/kv/k", "first", "1"),
        ("PUT", "/kv/k?if_version=0", "late", "2"),
        ("PUT", &leased, "leased", "3"),
        ("DELETE", "/kv/k", "delete", ""),
        ("POST", "/txn", "two", two),
    ]
    .map(|(method, target, name, body)| send_with_key(node, method, target, name, body).json());
    let version = |nth: usize| &responses[nth]["version"];
    let log = node.get(&format!("/api/logs?from={from}")).unwrap().body;
    let lines = log["entries"].as_array().unwrap().iter();
    let lines: Vec<_> = lines
        .map(|line| json!(["op", "key", "version", "refused", "repeated"].map(|field| &line[field])))
        .collect();
    let expected = [
        json!(["write", "k", version(0), null, null]),
        json!(["write", "k", null, null, true]),
        json!(["write", "k", null, true, null]),
        json!(["write", "l", version(3), null, null]),
        json!(["delete", "k", version(4), null, null]),
        json!(["txn", null, version(5), null, null]),
    ];
    assert_eq!(lines, expected);
    assert_eq!(log["entries"][3]["value"], 3);
}

/// Keeps out a 504 that quoted the "nothing was stored" of one attempt.
/// Shows G8.
#[test]
fn an_unknown_outcome_never_says_that_nothing_was_stored() {
    let mut members = Members::started(3, &[("WRITE_TIMEOUT", "1s")]);
    let leader = members.leader();
    members.kill(&[(leader + 1) % 3]);
    for node in [leader, (leader + 2) % 3] {
        until("the leader misses its follower", || {
            let response = send_with_key(&members.nodes[node], "PUT", "/kv/k?quorum=2", "once", "1");
            let denies = ["nothing was stored", "rejected"].iter().any(|words| response.body.contains(words));
            assert!(response.status == 504 && !denies, "{response:?}");
            if response.body.contains("only an earlier attempt") { Ok(()) } else { Err(response.body) }
        });
    }
}

/// Keeps out an attempt that its client has given up, and that undoes a later write.
/// Shows R16.
#[test]
fn an_attempt_that_outlives_its_record_at_a_frozen_follower_is_not_applied() {
    check_attempts_at_a_frozen_follower(0);
}

/// Keeps out a pause that goes unnoticed, because it comes right after another.
#[test]
fn an_attempt_that_outlives_its_record_in_a_second_pause_is_not_applied() {
    check_attempts_at_a_frozen_follower(1);
}

fn check_attempts_at_a_frozen_follower(earlier_pauses: usize) {
    let members = Members::started(3, &[("IDEMPOTENCY_MAX", "4")]);
    let leader = members.leader();
    let (leader, follower) = (&members.nodes[leader], &members.nodes[(leader + 1) % 3]);
    let body = |value: u32| json!({"key": "k", "value": value}).to_string();
    for _ in 0..earlier_pauses {
        follower.freeze();
        // The fault.
        thread::sleep(Duration::from_millis(600));
        follower.thaw();
        follower.get("/health").unwrap().ok();
    }

    follower.freeze();
    let waiting = [(0, " 504 "), (20, "idempotency-replayed: true")].map(|(value, expected)| {
        let headers =
            format!("content-type: application/json\r\nconnection: close\r\nidempotency-key: {value}\r\n");
        let mut stream = TcpStream::connect(follower.addr()).unwrap();
        stream.write_all(&post_bytes("/write", &headers, body(value).as_bytes())).unwrap();
        (stream, expected)
    });
    // The fault: as long as a client waits for a silent node.
    thread::sleep(Duration::from_millis(500));
    for value in 0..=21 {
        assert_eq!(send_with_key(leader, "POST", "/write", &value.to_string(), &body(value)).status, 200);
    }
    follower.thaw();
    for (mut stream, expected) in waiting {
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains(expected), "{response}");
    }
    assert_eq!(leader.get("/read?key=k&consistency=linearizable").unwrap().ok()["value"], 21);
    until("it takes new writes", || match send_with_key(follower, "POST", "/write", "22", &body(22)) {
        written if written.status == 200 => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
