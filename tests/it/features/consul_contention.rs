//! Consul's API with many writers of one key, many locks of one session, and large trees.

use std::collections::BTreeSet;
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::support::consul::{Consul, ask, done, index_of, session, text_of};
use crate::support::processes::{Client, Process, TIME_LIMIT};
use crate::support::{size, turns};

/// An election would lose the results of transactions in flight.
const PATIENT: &[(&str, &str)] = &[
    ("WRITE_TIMEOUT", "20s"),
    ("READ_TIMEOUT", "20s"),
    ("ELECTION_TIMEOUT_MIN", "5s"),
    ("ELECTION_TIMEOUT_MAX", "10s"),
];

/// Writes that many keys, which are as long as Vault's.
fn fill(node: &Process, count: usize) {
    let op = |nth| json!({"KV": {"Verb": "set", "Key": format!("tree/{nth:097}")}});
    for ops in Vec::from_iter((0..count).map(op)).chunks(128) {
        done(node, "PUT /v1/txn", &json!(ops).to_string());
    }
}

#[test]
fn writers_of_one_key_at_all_nodes_each_see_the_write_before_theirs() {
    turns::take_a_core();
    Consul::in_both_modes(PATIENT, |consul| {
        let (writers, rounds) = (size(30, 200), 5);
        done(consul.follower(), "PUT /v1/kv/hot", "first");
        let addrs = Vec::from_iter(consul.cluster.nodes.iter().map(Process::addr));
        let swap_all = |writer: usize| {
            let mut client = Client::new(addrs[writer % 3], TIME_LIMIT);
            Vec::from_iter((0..rounds).map(|round| {
                let value = format!("{writer}-{round}");
                let set =
                    json!({"KV": {"Verb": "set", "Key": "hot", "Value": BASE64_STANDARD.encode(&value)}});
                let ops = json!([{"KV": {"Verb": "get", "Key": "hot"}}, set]).to_string();
                let (status, body) = client.send_text("PUT", "/v1/txn", Some(&ops)).unwrap();
                assert_eq!(status, 200, "{body}");
                let results = serde_json::from_str::<Value>(&body).unwrap()["Results"].take();
                let index = |at: usize| results[at]["KV"]["ModifyIndex"].as_u64().unwrap();
                ((index(0), text_of(&results[0]["KV"])), (index(1), value))
            }))
        };
        let swaps: BTreeSet<_> = thread::scope(|scope| {
            let writing = Vec::from_iter((0..writers).map(|writer| scope.spawn(move || swap_all(writer))));
            writing.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
        });
        let entry = &done(consul.follower(), "GET /v1/kv/hot", "")[0];
        let mut held = (entry["CreateIndex"].as_u64().unwrap(), "first".to_owned());
        for (read, written) in swaps {
            assert_eq!(read, std::mem::replace(&mut held, written));
        }
        assert_eq!(held, (entry["ModifyIndex"].as_u64().unwrap(), text_of(entry)));
    });
}

/// Keeps out: each lock rewrote a list of all keys of its session.
#[test]
fn a_session_with_many_locks_keeps_its_record_and_releases_all_after_a_restart() {
    turns::take_a_core();
    Consul::in_both_modes(&PATIENT[..2], |consul| {
        let (node, count) = (consul.follower(), size(100, 800));
        let id = session(node, r#"{"LockDelay":"1ms"}"#);
        let record = || index_of(&ask(node, &format!("GET /v1/session/info/{id}"), ""));
        let mut client = Client::new(node.addr(), TIME_LIMIT);
        let mut lock = |nth| {
            let locked = client.send_text("PUT", &format!("/v1/kv/tree/{nth:0400}?acquire={id}"), Some(""));
            assert_eq!(locked.unwrap(), (200, "true".to_owned()));
        };
        (0..20).for_each(&mut lock);
        let before = record();
        (20..count).for_each(lock);
        assert_eq!(record(), before);

        let restarted = &[consul.leader()];
        consul.cluster.kill(restarted);
        consul.cluster.restart(restarted);
        let node = consul.follower();
        let held = || {
            let entries = done(node, "GET /v1/kv/tree/?recurse", "");
            assert_eq!(entries.as_array().unwrap().len(), count);
            entries.as_array().unwrap().iter().filter(|entry| entry["Session"] == *id).count()
        };
        assert_eq!(held(), count);
        assert_eq!(done(node, &format!("PUT /v1/session/destroy/{id}"), ""), true);
        assert_eq!(held(), 0);
    });
}

#[test]
fn a_tree_of_several_bodies_is_deleted_as_one_group() {
    turns::take_a_core();
    let (body, count) = size(("64KiB", 1_500), ("1MiB", 24_000));
    Consul::in_both_modes(&[PATIENT, &[("MAX_BODY_BYTES", body)]].concat(), |consul| {
        let node = consul.follower();
        fill(node, count);
        let before = index_of(&ask(node, "GET /v1/kv/none", ""));
        assert_eq!(done(node, "DELETE /v1/kv/tree/?recurse", ""), true);
        assert_eq!(ask(node, "GET /v1/kv/tree/?keys", "").status, 404);
        let events = node.get(&format!("/watch?from={before}&wait=30s")).unwrap().ok()["events"].take();
        assert_eq!(events[0]["group"], json!([before + 1, before + count as u64]));
    });
}
