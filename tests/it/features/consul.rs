//! Consul's API together with the other features. `tests/consul` compares its responses with Consul's.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::command::run;
use crate::support::consul::{Consul, ask, done, index_of, session, text_of};
use crate::support::files::Folder;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, until};
use crate::support::raw::Raw;

fn wait_for_watches(node: &Process, count: f64) {
    until("the queries wait", || match node.metric("quorate_watches") {
        open if open == count => Ok(()),
        open => Err(open.to_string()),
    });
}

/// The response to a blocking query that was waiting when `meanwhile` began.
fn woken(node: &Process, target: &str, meanwhile: impl FnOnce()) -> Raw {
    std::thread::scope(|scope| {
        let query = scope.spawn(|| ask(node, &format!("GET {target}"), ""));
        wait_for_watches(node, 1.0);
        meanwhile();
        query.join().unwrap()
    })
}

#[test]
fn it_is_off_by_default_and_a_follower_says_that_its_leader_lacks_it() {
    let mut cluster = Cluster::start(1, 1, &[]);
    // To a client of Consul, the 404 of a read says that there is no such key.
    for (request, status) in
        [("GET /v1/kv/k", 501), ("GET /v1/kv/?recurse", 501), ("GET //v1/kv/k", 501), ("PUT /v1/kv/k", 404)]
    {
        let missing = ask(&cluster.nodes[0], request, "");
        assert!(missing.status == status && missing.body.contains("CONSUL_API=1"), "{request}: {missing:?}");
    }
    assert_eq!(ask(&cluster.nodes[0], "GET /v2/kv/k", "").status, 404);

    cluster.kill(&[1]);
    cluster.nodes[1].set("CONSUL_API", "1");
    cluster.restart(&[1]);
    cluster.nodes[1].wait_ready();
    let relayed = ask(&cluster.nodes[1], "GET /v1/kv/k", "");
    assert!(relayed.status == 500 && relayed.body.contains("CONSUL_API=1"), "{relayed:?}");
    let health = cluster.nodes[1].health();
    assert!(health["status"] == "degraded" && health.to_string().contains("CONSUL_API=1"), "{health}");
    cluster.nodes[1].wait_for_log("CONSUL_API=1");
}

#[test]
fn both_apis_share_one_key_space() {
    Consul::in_both_modes(&[], |consul| {
        let (leader, node) = (&consul.cluster.nodes[consul.leader()], consul.follower());
        let id = session(node, "");
        assert_eq!(done(node, &format!("PUT /v1/kv/a%20b/lock?acquire={id}&flags=7"), "pg0"), true);
        let events = until("the lock is watched", || {
            let events = node.get("/watch?from=0&wait=1s")?.body["events"].take();
            if events[0].is_null() { Err(events.to_string()) } else { Ok(events) }
        });
        let envelope = json!({"$text": "pg0", "$flags": "7", "$locks": 1, "$session": id});
        assert_eq!((&events[0]["key"], &events[0]["value"]), (&json!("a b/lock"), &envelope));
        leader.write("", "native", json!({"n": 1.5}));
        assert_eq!(ask(node, "GET /v1/kv/native?raw", "").body, r#"{"n":1.5}"#);
        assert_eq!(done(node, "GET /v1/kv/?keys", ""), json!(["a b/lock", "native"]));

        // A lock is not copied without its session.
        let (code, export, notes) = run(&["export", "--url", &leader.url()], &[]);
        assert!(code == 0 && export.contains("native") && !export.contains("pg0"), "{export} {notes}");
        assert!(notes.contains("a b/lock"), "{notes}");

        for line in [format!("DELETE /v1/kv/_quorate/lease/session/{id}"), "PUT /v1/kv/a/../b".to_owned()] {
            assert_eq!(ask(node, &line, "").status, 400, "{line}");
        }
        assert_eq!(ask(node, "GET /v1/kv/_quorate?recurse", "").status, 404);
        assert_eq!(done(node, "DELETE /v1/kv/?recurse", ""), true);
        assert_eq!(done(node, "GET /v1/session/list", "")[0]["ID"], id);
        for line in ["GET /v1/catalog/nodes", "PUT /v1/agent/service/register", "GET /v1/kv/k?ns=other"] {
            assert_eq!(ask(node, line, "").status, 501, "{line}");
        }
        assert_eq!(node.metric(r#"quorate_http_requests_total{route="/v1/session/create",code="200"}"#), 1.0);
    });
}

#[test]
fn a_long_listing_is_streamed_whole() {
    Consul::in_both_modes(&[], |consul| {
        let (node, value) = (consul.follower(), "v".repeat(30_000));
        (0..8).for_each(|nth| assert_eq!(done(node, &format!("PUT /v1/kv/k/{nth}"), &value), true));
        let entries = done(node, "GET /v1/kv/k?recurse", "");
        assert_eq!(Vec::from_iter(entries.as_array().unwrap().iter().map(text_of)), vec![value; 8]);
        assert_eq!(done(node, "GET /v1/kv/k?recurse&pretty", ""), entries);
    });
}

#[test]
fn a_transaction_that_only_reads_commits_nothing() {
    let consul = Consul::start("raft", &[]);
    let (leader, node) = (&consul.cluster.nodes[consul.leader()], consul.follower());
    done(leader, "PUT /v1/kv/k/1", "v");
    let read = done(node, "PUT /v1/txn", r#"[{"KV":{"Verb":"get-tree","Key":"k/"}}]"#);
    assert_eq!(text_of(&read["Results"][0]["KV"]), "v");
    let log = leader.get("/api/logs?from=1").unwrap().ok();
    let transactions =
        log["entries"].as_array().unwrap().iter().filter(|line| line.to_string().contains("k/1"));
    assert_eq!(transactions.count(), 1, "{log}");
}

#[test]
fn a_blocking_query_waits_for_its_own_keys_and_misses_no_change() {
    Consul::in_both_modes(&[], |consul| {
        let node = consul.follower();
        let put = |key: &str, value: &str| assert_eq!(done(node, &format!("PUT /v1/kv/{key}"), value), true);
        let empty = index_of(&ask(node, "GET /v1/kv/a/1", ""));
        let created = woken(node, &format!("/v1/kv/a/1?index={empty}"), || put("a/1", "1"));
        assert!(empty > 0 && created.status == 200 && index_of(&created) > empty, "{created:?}");
        for target in ["a/1?", "a/?recurse&", "a/?recurse&stale&"] {
            let index = index_of(&ask(node, "GET /v1/kv/a/1", ""));
            let response = woken(node, &format!("/v1/kv/{target}index={index}"), || {
                put("b", target);
                put("a/1", &text_of(&done(node, "GET /v1/kv/a/1", "")[0]));
                put("a/1", target);
            });
            assert_eq!(text_of(&response.json()[0]), target);
        }
        // At its timeout it keeps the index, whatever else was written.
        let index = index_of(&ask(node, "GET /v1/kv/a/?keys", ""));
        put("b", "again");
        let began = Instant::now();
        assert_eq!(index_of(&ask(node, &format!("GET /v1/kv/a/?keys&index={index}&wait=100ms"), "")), index);
        assert!(began.elapsed() >= Duration::from_millis(100));
        // A change before the query, and an index of another history, end it at once.
        assert_eq!(done(node, "DELETE /v1/kv/a/1", ""), true);
        for asked in [index, 1 << 40] {
            let gone = ask(node, &format!("GET /v1/kv/a/1?index={asked}"), "");
            assert!(gone.status == 404 && (index + 1..1 << 40).contains(&index_of(&gone)), "{gone:?}");
        }
    });
}

#[test]
fn a_blocking_query_outlasts_the_history_and_ends_with_its_client_or_its_node() {
    let mut consul = Consul::start("quorum", &[("WATCH_HISTORY_BYTES", "64KiB")]);
    let node = &consul.cluster.nodes[0];
    done(node, "PUT /v1/kv/k", "old");
    let index = index_of(&ask(node, "GET /v1/kv/k", ""));
    (0..4).for_each(|nth| _ = node.write("", "other", nth.to_string().repeat(40_000)));
    assert!(index_of(&ask(node, &format!("GET /v1/kv/k?recurse&index={index}"), "")) > index);
    let query = format!("GET /v1/kv/k?index={index}&raw HTTP/1.1\r\nhost: x\r\n\r\n");
    let waiting = || {
        let mut stream = TcpStream::connect(node.addr()).unwrap();
        stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        stream.write_all(query.as_bytes()).unwrap();
        wait_for_watches(node, 1.0);
        stream
    };
    drop(waiting());
    wait_for_watches(node, 0.0);

    // A request that is sent during the wait is served after it.
    let (mut stream, mut text) = (waiting(), String::new());
    stream.write_all(b"GET /v1/kv/?keys HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
    done(node, "PUT /v1/kv/k", "new");
    stream.read_to_string(&mut text).unwrap();
    assert!(text.contains("newHTTP/1.1 200") && text.ends_with(r#"["k","other"]"#), "{text}");

    let index = index_of(&ask(node, "GET /v1/kv/k", ""));
    let last = woken(node, &format!("/v1/kv/k?stale&index={index}"), || node.terminate());
    assert_eq!(index_of(&last), index);
    assert!(consul.cluster.nodes[0].exit().success());
}

#[test]
fn a_full_store_still_renews_and_ends_sessions() {
    Consul::in_both_modes(&[("MAX_STORE_BYTES", "1MiB"), ("LEASES_MAX", "1")], |consul| {
        let node = consul.follower();
        let id = session(node, r#"{"TTL":"1h"}"#);
        assert_eq!(done(node, &format!("PUT /v1/kv/lock?acquire={id}"), ""), true);
        let second = ask(&consul.cluster.nodes[consul.leader()], "PUT /v1/session/create", "");
        assert!(second.status == 500 && second.body.contains("LEASES_MAX"), "{second:?}");
        let large = ask(node, "PUT /v1/kv/large", &"x".repeat((512 << 10) + 1));
        assert!(large.status == 413 && large.body.contains("too large"), "{large:?}");
        for bytes in [512 << 10, 32 << 10, 2 << 10, 128, 0] {
            let put = |nth| ask(node, &format!("PUT /v1/kv/{bytes}/{nth}"), &"x".repeat(bytes)).status;
            assert_eq!((0..100).map(put).find(|status| *status != 200), Some(507), "{bytes}");
        }
        assert_eq!(done(node, &format!("PUT /v1/session/renew/{id}"), "")[0]["TTL"], "1h");
        assert_eq!(done(node, &format!("PUT /v1/session/destroy/{id}"), ""), true);
        assert_eq!(done(node, "GET /v1/kv/lock", "")[0]["Session"], Value::Null);
    });
}

#[test]
fn a_backup_keeps_sessions_with_their_locks() {
    let (consul, folder) = (Consul::start("raft", &[]), Folder::new());
    let (leader, backup) = (&consul.cluster.nodes[consul.leader()], folder.file("backup"));
    let id = session(leader, r#"{"Name":"pg0","Behavior":"delete"}"#);
    assert_eq!(done(leader, &format!("PUT /v1/kv/lock?acquire={id}&flags=1"), "pg0"), true);
    let (code, _, errors) = run(&["backup", "--url", &leader.url(), &backup.to_string_lossy()], &[]);
    assert_eq!(code, 0, "{errors}");
    let settings = [("CONSUL_API", "1"), ("RESTORE_FROM", &*backup.to_string_lossy())];
    let mut restored = Cluster::members(1, folder.path(), &settings);
    restored.nodes[0].start();
    restored.nodes[0].wait_ready();
    for line in ["GET /v1/kv/lock", "GET /v1/session/list"] {
        assert_eq!(done(&restored.nodes[0], line, ""), done(leader, line, ""));
    }
    assert_eq!(done(&restored.nodes[0], &format!("PUT /v1/session/destroy/{id}"), ""), true);
    assert_eq!(ask(&restored.nodes[0], "GET /v1/kv/lock", "").status, 404);
}
