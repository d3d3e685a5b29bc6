//! What the dashboard does through a follower: the relay to other nodes, and the load switch.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN, until};
use crate::support::raw::exchange;

const SETTINGS: &[(&str, &str)] =
    &[("CLUSTER_TOKEN", TOKEN), ("ALLOW_FAULTS", "1"), ("READ_TIMEOUT", "500ms")];
const JSON: &str = "content-type: application/json\r\n";

/// Runs `check` on a cluster of each mode, with the leader and its two followers.
fn in_both_modes(check: impl Fn(&mut Cluster, [usize; 3])) {
    check(&mut Cluster::start(2, 1, SETTINGS), [0, 1, 2]);
    // A busy machine must not move the leadership.
    let steady = [("ELECTION_TIMEOUT_MIN", "1s"), ("ELECTION_TIMEOUT_MAX", "2s")];
    let mut members = Members::started(3, &[SETTINGS, &steady].concat());
    let leader = members.leader();
    check(&mut members, [0, 1, 2].map(|nth| (leader + nth) % 3));
}

fn with_token() -> String {
    format!("{JSON}authorization: Bearer {TOKEN}\r\n")
}

fn name(node: &Process) -> String {
    node.health()["node_id"].as_str().unwrap().to_owned()
}

#[test]
fn a_follower_relays_to_every_node_whatever_the_faults() {
    in_both_modes(|cluster, nodes| {
        let [leader, via, other] = nodes.map(|node| &cluster.nodes[node]);
        let put = |headers: &str| {
            exchange(
                via.addr(),
                r"PUT /api/nodes/leader/kv/a%2Fb//c\d%20e?quorum=2",
                &[JSON, headers].concat(),
                "1.0",
            )
        };
        let stored = put("idempotency-key: once\r\n");
        assert_eq!((stored.status, &stored.json()["acks"]), (200, &json!(2)), "{stored:?}");
        assert!(put("idempotency-key: once\r\n").head.contains("idempotency-replayed: true"));
        assert_eq!(put("if-none-match: *\r\n").status, 412);
        assert_eq!(put("if-match: \"999\"\r\n").status, 412);
        assert!(
            exchange(via.addr(), "GET /api/nodes/leader/kv/a/b//c%5Cd%20e", "", "").head.contains("etag: ")
        );
        for node in [leader, via, other] {
            let query = format!("key=a/b//c%5Cd%20e&min_version={}", stored.json()["version"]);
            let read = exchange(via.addr(), &format!("GET /api/nodes/{}/read?{query}", name(node)), "", "");
            assert!(read.body.contains(r#""value":1.0"#) && read.json()["node_id"] == name(node), "{read:?}");
        }
        let listing = via.get("/api/nodes/leader/data").unwrap().body;
        assert_eq!(listing["data"][r"a/b//c\d e"]["value"], 1.0, "{listing}");

        let path = format!("/api/nodes/{}/faults", name(leader));
        let cut = |line: String| {
            assert_eq!(exchange(via.addr(), &line, &with_token(), r#"{"cut":"both"}"#).status, 200)
        };
        let faults = via.get("/faults").unwrap().body;
        for other in faults["faults"].as_array().unwrap() {
            cut(format!("PUT /faults/{}", other["node_id"].as_str().unwrap().replace('/', "%2F")));
        }
        cut(format!("PUT {path}/{}", name(via)));
        assert!(via.text("GET", &path, None).1.contains("both"));
        assert_eq!(exchange(via.addr(), &format!("DELETE {path}"), &with_token(), "").status, 200);
        assert!(!leader.text("GET", "/faults", None).1.contains("both"));
    });
}

#[test]
fn the_relay_gives_no_right_that_the_caller_lacks() {
    in_both_modes(|cluster, [leader, via, _]| {
        let via = &cluster.nodes[via];
        let status = |line: &str, headers: &str| exchange(via.addr(), line, headers, "{}").status;
        for target in ["leader".to_owned(), name(via)] {
            for (method, path) in [
                ("DELETE", "faults"),
                ("PUT", "api/load"),
                ("PUT", "config"),
                ("POST", "recover"),
                ("POST", "cluster/leader"),
            ] {
                let line = format!("{method} /api/nodes/{target}/{path}");
                assert_eq!(status(&line, JSON), 401, "{line}");
                assert_ne!(status(&line, &with_token()), 401, "{line}");
            }
        }
        for path in [
            "backup",
            "raft/vote",
            "replicate",
            "api/nodes/leader/data",
            "api/status/x",
            "%62ackup",
            "/data",
            "data/",
            "kv",
        ] {
            let response = exchange(via.addr(), &format!("GET /api/nodes/leader/{path}"), &with_token(), "");
            assert!(
                response.status == 404 && response.body.contains("is not relayed"),
                "{path}: {response:?}"
            );
        }
        for path in [
            "kv/../backup",
            "kv/%2e%2E/backup",
            "kv/.%2e/backup",
            r"kv/..\backup",
            "faults/..%2Fbackup",
            "predict/./rows",
            "kv/%ff",
        ] {
            assert_eq!(status(&format!("GET /api/nodes/leader/{path}"), &with_token()), 400, "{path}");
        }
        // An address is no name, even that of a member.
        assert_eq!(status(&format!("GET /api/nodes/{}/data", cluster.nodes[leader].addr()), ""), 404);
        assert_eq!(
            status("GET /api/nodes/leader/data", "host: evil.example.org\r\naccept-language: en\r\n"),
            403
        );
        // What a form of another site can send without a preflight.
        assert_eq!(status("POST /api/nodes/leader/write", "content-type: text/plain\r\n"), 415);
    });
}

#[test]
fn a_relayed_write_that_may_have_arrived_is_never_said_to_be_rejected() {
    in_both_modes(|cluster, [_, via, other]| {
        let base = format!("/api/nodes/{}", name(&cluster.nodes[other]));
        let write = |cluster: &Cluster| {
            cluster.nodes[via].post(&format!("{base}/write"), &json!({"key": "k", "value": 1})).unwrap()
        };
        cluster.nodes[other].freeze();
        let unknown = write(cluster);
        assert_eq!((unknown.status, &unknown.body["error"]), (504, &json!("quorum_timeout")), "{unknown:?}");
        assert_eq!(cluster.nodes[via].get(&format!("{base}/read?key=k")).unwrap().status, 503);
        cluster.kill(&[other]);
        let rejected = write(cluster);
        assert_eq!((rejected.status, &rejected.body["reason"]), (503, &json!("unreachable")), "{rejected:?}");
    });
}

#[test]
fn the_load_brings_a_prediction_and_leaves_no_visible_key() {
    in_both_modes(|cluster, nodes| {
        let [leader, via, _] = nodes.map(|node| &cluster.nodes[node]);
        let load = || via.get("/api/load").unwrap().body;
        let switch =
            |path: &str, body: &str| exchange(via.addr(), &format!("PUT {path}"), &with_token(), body);
        assert_eq!((&load()["running"], &load()["ends_in_ms"]), (&json!(false), &Value::Null));
        assert_eq!(switch("/api/load", r#"{"running":true}"#).status, 421);
        assert_eq!(switch("/api/nodes/leader/api/load", r#"{"running":1}"#).status, 400);
        let started = switch("/api/nodes/leader/api/load", r#"{"running":true}"#).json();
        assert!(
            started["running"] == true && started["ends_in_ms"].as_u64().unwrap() <= 300_000,
            "{started}"
        );
        until("each quorum is predicted and measured", || {
            let (prediction, load) = (via.get("/predict")?.body, load());
            let is_measured = |nth: usize| prediction["quorums"][nth]["measured"]["p50_ms"].is_object();
            let is_there = is_measured(0) && is_measured(1) && load["acknowledged"].as_u64() > Some(200);
            if is_there { Ok(()) } else { Err(format!("{load} {prediction}")) }
        });
        assert_eq!(switch("/api/nodes/leader/api/load", r#"{"running":false}"#).json()["running"], false);
        until("the writes have ended", || {
            let before = leader.health()["version"].clone();
            std::thread::sleep(std::time::Duration::from_millis(200));
            if leader.health()["version"] == before { Ok(()) } else { Err(load().to_string()) }
        });
        assert_eq!(leader.get("/data").unwrap().body["count"], 0);
        let hidden = leader.get("/data?prefix=_quorate").unwrap().body;
        let keys: BTreeSet<String> = hidden["data"].as_object().unwrap().keys().cloned().collect();
        assert_eq!(keys, (0..64).map(|number| format!("_quorate/probe/load/{number}")).collect());
    });
}
