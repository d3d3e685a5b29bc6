//! Keys that clients of 3ea0dad stored below `_quorate/retry/` and `_quorate/lease/`, together with the records that live there now.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::nodes::{Headers, MODES, Nodes, Response, encoded};
use super::stored::{Expected, recorded};
use crate::support::processes::{TIME_LIMIT, until};

/// The fixture has a client's value under the name of the floor.
const FLOOR: &str = "_quorate/retry/";
/// And one under a name that a lease could have.
const LEASE: &str = "10000-000000000000beef";

fn post_once(nodes: &Nodes, name: &str, target: &str, body: &Value) -> Response {
    nodes.send(0, "POST", target, &[("idempotency-key".into(), name.into())].into(), Some(&body.to_string()))
}

fn write_once(nodes: &Nodes, expected: &mut Expected, name: &str) -> u16 {
    let response = post_once(nodes, name, "/write", &json!({"key": "once", "value": 1}));
    if response.status == 200 {
        expected.data.insert("once".into(), ("1".into(), response.json()["version"].as_u64().unwrap()));
    }
    response.status
}

fn legacy_keys(expected: &Expected) -> Vec<String> {
    expected.data.keys().filter(|key| key.starts_with("_quorate/")).cloned().collect()
}

/// The keys with which a watch begins.
fn initial_keys(nodes: &Nodes, filter: &str) -> Vec<String> {
    let mut stream = TcpStream::connect(nodes.urls[1].trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream
        .write_all(format!("GET /watch?initial=true{filter} HTTP/1.0\r\nhost: x\r\n\r\n").as_bytes())
        .unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap).take_while(|line| line != "event: synced");
    let events = lines.filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    events.map(|event| event["key"].as_str().unwrap().into()).collect()
}

fn check_every_read(nodes: &Nodes, mode: &str, expected: &Expected) {
    expected.check(nodes);
    assert_eq!(nodes.get(1, "/data?count_only=true").json()["count"], expected.data.len());
    assert_eq!(initial_keys(nodes, ""), Vec::from_iter(expected.data.keys().cloned()));
    let linearizable = if mode == "raft" { "consistency=linearizable" } else { "min_acks=2" };
    for key in legacy_keys(expected) {
        let ((text, version), escaped) = (&expected.data[&key], encoded(&key));
        assert_eq!(nodes.get(1, &format!("/kv/{escaped}")).text, *text);
        assert_eq!(initial_keys(nodes, &format!("&key={escaped}")), [&*key]);
        let read = json!({"op": "read", "key": key});
        for found in [
            &nodes.get(0, &format!("/read?key={escaped}&{linearizable}")).json(),
            &nodes.get(1, &format!("/read?key={escaped}&quorum=2")).json(),
            &nodes.get(2, &format!("/data?prefix={escaped}&limit=1")).json()["data"][&key],
            &nodes.post("/api/command", &read).json(),
            &nodes.post("/txn", &json!({"if": [{"key": key, "version": version}], "then": [read]})).json()["results"]
                [0],
        ] {
            assert_eq!(
                (&found["value"].to_string(), &found["version"]),
                (text, &json!(version)),
                "{key}: {found}"
            );
        }
    }
}

/// Deletes them by all routes in turn.
fn delete_all(nodes: &Nodes, expected: &mut Expected) {
    for (nth, key) in legacy_keys(expected).into_iter().enumerate() {
        let body = json!({"key": key});
        let delete = json!({"op": "delete", "key": key});
        assert_eq!(nodes.post("/write", &json!({"key": key, "value": 1})).status, 400);
        let response = match nth % 5 {
            0 => nodes.post("/delete", &body),
            1 => nodes.send(0, "DELETE", &format!("/kv/{}", encoded(&key)), &Headers::new(), None),
            2 => nodes.post("/api/command", &delete),
            3 => nodes.post("/txn", &json!({"then": [delete]})),
            _ => {
                assert_eq!(post_once(nodes, &format!("delete-{nth}"), "/delete", &body).status, 200);
                post_once(nodes, &format!("delete-{nth}"), "/delete", &body)
            }
        };
        assert_eq!(response.status, 200, "{key}: {response:?}");
        assert_eq!(nodes.post("/delete", &body).status, 404, "{key}");
        expected.data.remove(&key);
        expected.deleted.push(key);
    }
    expected.check(nodes);
    // The name is free for a record, which no client can touch.
    assert_eq!(write_once(nodes, expected, "snapshot-job"), 200);
    nodes.wait_in_sync();
    for op in ["read", "delete", "write"] {
        let mut operation = json!({"op": op, "key": "_quorate/retry/snapshot-job"});
        if op == "write" {
            operation["value"] = 1.into();
        }
        assert_eq!(nodes.post("/api/command", &operation).status, 400, "{op}");
        assert_eq!(nodes.post("/txn", &json!({"then": [operation]})).status, 400, "{op}");
    }
    expected.deleted.retain(|key| key != "_quorate/retry/snapshot-job");
}

#[test]
fn legacy_keys_survive_records_snapshots_and_restores_until_they_are_deleted() {
    let (archive, mut expected) = recorded::<Expected>("raft-reserved-keys.tar.gz").remove(0);
    let mut nodes = Nodes::open(&archive, &[("SNAPSHOT_EVERY", "10"), ("IDEMPOTENCY_MAX", "4")]);
    check_every_read(&nodes, "raft", &expected);

    assert_eq!(write_once(&nodes, &mut expected, "any"), 422, "its floor would overwrite a client's value");
    assert_eq!(nodes.post("/delete", &json!({"key": FLOOR})).status, 200);
    expected.data.remove(FLOOR);
    nodes.wait_in_sync();
    assert_eq!(write_once(&nodes, &mut expected, "snapshot-job"), 422, "and so would its record");
    for target in ["/lease/keep_alive", "/lease/revoke"] {
        assert_eq!(nodes.post(target, &json!({"lease": LEASE})).status, 404);
    }
    assert_eq!(nodes.post(&format!("/write?lease={LEASE}"), &json!({"key": "k", "value": 1})).status, 404);
    // Each was written right after `_quorate/lease/web/<key>`, as if that tied it to a lease.
    expected.write(&nodes, "snapshot-owner");
    expected.write(&nodes, "tail-owner");
    let lease = nodes.post("/lease", &json!({"ttl": "1h"})).json()["lease"].as_str().unwrap().to_owned();
    let leased = nodes.post(&format!("/write?lease={lease}"), &json!({"key": "leased", "value": 1})).json();
    expected.data.insert("leased".into(), ("1".into(), leased["version"].as_u64().unwrap()));

    // Records before, between and after the legacy keys, most of which are forgotten again.
    let index = |node: usize, field: &str| nodes.get(node, "/api/status").json()[field].as_u64().unwrap();
    let before = index(0, "last_index");
    for (nth, letter) in (0..40).zip(["a", "t", "z"].iter().cycle()) {
        assert_eq!(write_once(&nodes, &mut expected, &format!("{letter}{nth}")), 200);
    }
    until("every member has a snapshot with records and a floor", || {
        let indexes = [0, 1, 2].map(|node| index(node, "snapshot_index"));
        if indexes.iter().all(|index| *index > before + 10) { Ok(()) } else { Err(format!("{indexes:?}")) }
    });
    nodes.kill_and_restart();
    check_every_read(&nodes, "raft", &expected);
    for record in [FLOOR.into(), format!("_quorate/lease/{lease}"), format!("_quorate/lease/{lease}/leased")]
    {
        assert_eq!(nodes.post("/delete", &json!({"key": record})).status, 400, "{record}");
    }
    let backup = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&backup, nodes.get(0, "/backup").text).unwrap();

    let mut left = expected.clone();
    delete_all(&nodes, &mut left);
    nodes.kill_and_restart();
    left.check(&nodes);
    drop(nodes);

    // Each mode restores the backup of the other.
    for mode in MODES {
        let nodes = Nodes::start(mode, Some(backup.path()));
        check_every_read(&nodes, mode, &expected);
        std::fs::write(&backup, nodes.get(1, "/backup").text).unwrap();
        delete_all(&nodes, &mut expected.clone());
    }
}
