//! Nodes of other versions, played by a proxy that rewrites the responses of a real node. `upgrades.rs` uses the released binaries.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::features::addresses::waits_for;
use crate::features::replicas::wait_kinds;
use crate::support::in_process::InProcess;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::proxy::Proxies;
use crate::support::raw::{post_bytes, raw, send_with_key};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const TOO_NEW: &str = r#"{"version":"9.0.0","protocol":9,"protocol_min":8,"features":[],"more":1}"#;
const WITHOUT_TTL: &str =
    r#"{"version":"0.9.0","protocol":4,"protocol_min":2,"features":["transactions","unknown"]}"#;

/// Among the paths: a snapshot of only what the follower lacks. Protocol 1 would take it for the whole store.
const ADDITION: &str = "addition";

#[derive(Clone, Copy)]
enum Plays {
    Itself,
    Protocol1,
    Protocol2,
    Build(&'static str),
}

/// The proxy before a node.
struct Disguise {
    url: String,
    plays: Arc<Mutex<Plays>>,
    /// The paths of the messages that have reached the node.
    paths: Arc<Mutex<Vec<String>>>,
}

impl Disguise {
    fn of(node: &Process, proxies: &Proxies, plays: Plays) -> Disguise {
        let (plays, paths) = (Arc::new(Mutex::new(plays)), Arc::<Mutex<Vec<String>>>::default());
        let (played, seen) = (plays.clone(), paths.clone());
        let rewrite = move |request: &[u8], response: Vec<u8>| {
            let path = str::from_utf8(request).unwrap().split(' ').nth(1).unwrap();
            let is_addition = str::from_utf8(request).unwrap().contains(r#""onto":"#);
            seen.lock().extend(
                [Some(path), is_addition.then_some(ADDITION)].into_iter().flatten().map(String::from),
            );
            disguised(*played.lock(), path, str::from_utf8(&response).unwrap()).into_bytes()
        };
        Disguise {
            url: format!("http://{}", proxies.rewriting(node.addr(), Arc::new(rewrite))),
            plays,
            paths,
        }
    }

    fn got_writes(&self) -> bool {
        let writes = ["/replicate", "/snapshot", "/raft/append", "/raft/snapshot", "/raft/write"];
        self.paths.lock().iter().any(|path| writes.contains(&path.as_str()))
    }
}

fn disguised(plays: Plays, path: &str, response: &str) -> String {
    if let (Plays::Protocol1, "/raft/hello" | "/raft/heartbeat") = (plays, path) {
        let body = r#"{"status":"error","error":"not_found","message":"there is no route","node_id":"n"}"#;
        return format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    }
    let line = |line: &str| match (plays, line.split(':').next().unwrap()) {
        (Plays::Protocol1, "quorate-peer" | "quorate-build") | (Plays::Protocol2, "quorate-build") => {
            String::new()
        }
        (Plays::Build(build), "quorate-build") => format!("quorate-build: {build}\r\n"),
        // A field that it does not send, hidden under a name of the same length.
        (Plays::Protocol1, _) => line.replace("forgotten_through", "unknown_to_anyone"),
        _ => line.to_owned(),
    };
    response.split_inclusive("\r\n").map(line).collect()
}

/// A cluster with the key `old`, whose leader was restarted and now sees its second follower in a disguise.
fn quorum_cluster(proxies: &Proxies, write_quorum: usize, plays: Plays) -> (Cluster, Disguise) {
    let mut cluster = Cluster::start(2, 2, &[("CLUSTER_TOKEN", "")]);
    let disguise = Disguise::of(&cluster.nodes[2], proxies, Plays::Itself);
    let followers = format!("{},{}", cluster.nodes[1].url(), disguise.url);
    cluster.kill(&[0, 1, 2]);
    cluster.nodes[0].set("FOLLOWERS", &followers);
    cluster.nodes[0].set("WRITE_QUORUM", &write_quorum.to_string());
    cluster.restart(&[2, 1, 0]);
    cluster.wait_whole(0);
    assert_eq!(cluster.nodes[0].text("PUT", "/kv/old?quorum=2", Some("1")).0, 200);
    cluster.kill(&[0]);
    *disguise.plays.lock() = plays;
    disguise.paths.lock().clear();
    cluster.restart(&[0]);
    (cluster, disguise)
}

/// Waits until `/health` and the log of a node have all of these texts.
pub(crate) fn wait_for_conflict(node: &Process, texts: &[&str]) {
    let texts = [texts, &[VERSION]].concat();
    until("/health names the versions", || {
        let health = node.get("/health")?.body;
        let message = health["message"].as_str().unwrap_or_default();
        let is_named = health["status"] != "healthy" && texts.iter().all(|text| message.contains(text));
        if is_named { Ok(()) } else { Err(health.to_string()) }
    });
    texts.iter().for_each(|text| node.wait_for_log(text));
}

/// Sends a request for every feature of protocol 2 to a quorum leader. Returns each feature with the response.
pub(crate) fn use_features(leader: &Process) -> Vec<(&'static str, (u16, String))> {
    let once = |method, name, body| {
        let response = send_with_key(leader, method, "/kv/once", name, body);
        (response.status, response.body)
    };
    vec![
        ("ttl", leader.text("PUT", "/kv/brief?ttl=1h", Some("1"))),
        ("ttl", leader.text("POST", "/write?ttl=1h", Some(r#"{"key":"brief","value":1}"#))),
        (
            "transactions",
            leader.text("POST", "/txn", Some(r#"{"then":[{"op":"write","key":"t","value":1}]}"#)),
        ),
        ("idempotency", once("PUT", "a", "1")),
        ("idempotency", once("DELETE", "b", "")),
        ("quorum_change", leader.text("PUT", "/config", Some(r#"{"write_quorum":1}"#))),
    ]
}

/// Shows V1.
#[test]
fn a_feature_waits_until_every_follower_has_it() {
    let proxies = Proxies::new();
    let (cluster, disguise) = quorum_cluster(&proxies, 2, Plays::Protocol1);
    cluster.wait_whole(0);
    let leader = &cluster.nodes[0];
    assert!(!disguise.paths.lock().contains(&ADDITION.into()));
    assert_eq!(leader.get("/read?key=old&quorum=3").unwrap().body["value"], 1);
    assert_eq!(leader.text("PUT", "/kv/plain", Some("1")).0, 200);
    let version = leader.health()["version"].clone();
    for (feature, (status, body)) in use_features(leader) {
        let is_clear = [&format!("`{feature}`"), &disguise.url, "0.1.0", VERSION]
            .iter()
            .all(|text| body.contains(*text));
        assert!(status == 503 && is_clear, "{feature}: {status} {body}");
    }
    assert_eq!(leader.health()["version"], version);

    *disguise.plays.lock() = Plays::Protocol2;
    assert_eq!(leader.text("PUT", "/kv/plain", Some("2")).0, 200);
    let status = leader.get("/api/status").unwrap().body;
    let mut protocols: Vec<_> =
        status["nodes"].as_array().unwrap().iter().map(|node| node["build"]["protocol"].as_u64()).collect();
    protocols.sort();
    assert_eq!(protocols, [Some(2), Some(3), Some(3)]);
    for (feature, (status, body)) in use_features(leader) {
        assert_eq!(status, 200, "{feature}: {body}");
    }
}

/// Shows V1.
#[test]
fn a_follower_that_lacks_a_feature_in_use_gets_no_writes() {
    let proxies = Proxies::new();
    let (mut cluster, disguise) = quorum_cluster(&proxies, 1, Plays::Itself);
    cluster.wait_whole(0);
    assert_eq!(send_with_key(&cluster.nodes[0], "PUT", "/kv/k?quorum=2", "once", "1").status, 200);
    cluster.kill(&[0]);
    *disguise.plays.lock() = Plays::Protocol1;
    disguise.paths.lock().clear();
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    leader.wait_ready();
    wait_for_conflict(leader, &["protocol 1", "upgrade that node"]);
    assert!(send_with_key(leader, "PUT", "/kv/k?quorum=2", "once", "1").status != 503, "it is stored");
    assert_eq!(leader.text("PUT", "/kv/brief?ttl=1h", Some("1")).0, 200);
    assert!(!disguise.got_writes());
    *disguise.plays.lock() = Plays::Itself;
    cluster.wait_whole(0);
    assert_eq!(cluster.nodes[2].text("GET", "/kv/brief", None).0, 200);
}

#[test]
fn a_leader_names_a_follower_that_is_too_new_and_the_safe_order() {
    let proxies = Proxies::new();
    let (cluster, disguise) = quorum_cluster(&proxies, 2, Plays::Build(TOO_NEW));
    wait_for_conflict(&cluster.nodes[0], &["9.0.0", "followers first"]);
    assert_eq!(cluster.nodes[0].text("PUT", "/kv/k", Some("1")).0, 503);
    assert!(!disguise.got_writes());
}

#[tokio::test]
async fn a_node_shows_its_version_and_rejects_a_sender_that_is_too_new() {
    let cluster = InProcess::start(1, 1).await;
    assert_eq!(cluster.get(1, "/health").await.1["build"]["version"], VERSION);
    assert!(
        cluster.text(1, "/metrics").await.contains(&format!("quorate_build_info{{version=\"{VERSION}\"}}"))
    );
    for (build, status) in [(WITHOUT_TTL, 200), ("3", 400), (TOO_NEW, 400)] {
        let headers = format!("content-type: application/json\r\nquorate-build: {build}\r\n");
        let response = raw(cluster.addr(1), &post_bytes("/peek", &headers, br#"{"key":"k"}"#)).await;
        assert!(response.status == status && response.head.contains(VERSION), "{response:?}");
    }
    let (_, health) = cluster.get(1, "/health").await;
    assert!(health["status"] == "degraded" && health["message"].to_string().contains("9.0.0"), "{health}");
    cluster.stop_all().await;
}

fn raft_cluster(proxies: &Proxies, plays: Plays) -> (Members, Vec<Disguise>) {
    let (members, disguises) = unstarted_raft_cluster(proxies, plays);
    (members.start(), disguises)
}

fn unstarted_raft_cluster(proxies: &Proxies, plays: Plays) -> (Members, Vec<Disguise>) {
    // The tests count on one leader throughout.
    let mut members = Members::new(3, &[("ELECTION_TIMEOUT_MIN", "2s"), ("ELECTION_TIMEOUT_MAX", "4s")]);
    let disguises: Vec<_> = members.nodes.iter().map(|node| Disguise::of(node, proxies, plays)).collect();
    for (nth, (node, disguise)) in members.nodes.iter_mut().zip(&disguises).enumerate() {
        node.set("ADVERTISE", &disguise.url);
        node.set("PEERS", if nth == 0 { "" } else { &disguises[0].url });
    }
    (members, disguises)
}

/// Keeps out a write that was applied a dozen times: the leader carried out every retry, and no response counted as its own.
/// Shows V1.
#[test]
fn no_write_is_forwarded_to_a_leader_of_protocol_1() {
    let proxies = Proxies::new();
    let (mut members, disguises) = raft_cluster(&proxies, Plays::Itself);
    let leader = members.leader();
    let follower = (leader + 1) % 3;
    members.kill(&[follower]);
    *disguises[leader].plays.lock() = Plays::Protocol1;
    disguises[leader].paths.lock().clear();
    members.restart(&[follower]);
    let node = &members.nodes[follower];
    wait_for_conflict(node, &["protocol 1", "Stop all members"]);
    let (status, body) = node.text("PUT", "/kv/k", Some("1"));
    assert!(status == 503 && body.contains("protocol 1"), "{status} {body}");
    assert!(!disguises[leader].got_writes());

    // Messages of that protocol do not name their sender's start.
    let health = node.health();
    let header = json!({"cluster_id": health["cluster_id"], "from": 7, "to": health["storage_id"]});
    let join =
        json!({"cluster_id": Value::Null, "storage_id": 7, "node_id": "old", "url": disguises[leader].url});
    for (path, message) in [("/raft/read_index", json!({"header": header, "body": {}})), ("/raft/join", join)]
    {
        let (status, body) = node.text("POST", path, Some(&message.to_string()));
        assert!(status == 400 && body.contains("protocol 1"), "{path}: {status} {body}");
    }

    *disguises[leader].plays.lock() = Plays::Protocol2;
    assert_eq!(node.post("/write", &json!({"key": "k", "value": 2})).unwrap().body["version"], 1);
}

/// Keeps out a read replica that an older leader promotes, or whose mark an older member skips.
#[test]
fn a_read_replica_waits_until_every_member_knows_replicas() {
    let proxies = Proxies::new();
    let (mut members, disguises) = unstarted_raft_cluster(&proxies, Plays::Protocol2);
    members.restart(&[0, 1]);
    members.wait_voters(2);
    members.nodes[2].set("VOTER", "0");
    *disguises[2].plays.lock() = Plays::Itself;
    members.restart(&[2]);
    waits_for(&members, 2, &["`replicas`", &disguises[0].url]);
    *disguises[0].plays.lock() = Plays::Itself;
    waits_for(&members, 2, &["once every member has the feature `replicas`", &disguises[1].url]);
    assert_eq!(
        members.nodes[0].get("/cluster/members").unwrap().body["members"].as_array().unwrap().len(),
        2
    );
    *disguises[1].plays.lock() = Plays::Itself;
    wait_kinds(&members, &["voter", "voter", "replica"]);
}

/// Shows V1.
#[test]
fn a_feature_waits_until_every_member_has_it() {
    let proxies = Proxies::new();
    let (members, disguises) = raft_cluster(&proxies, Plays::Build(WITHOUT_TTL));
    let requests = [("PUT", "/kv/k?ttl=1h", "1"), ("POST", "/lease", r#"{"ttl":"10m"}"#)];
    for node in &members.nodes {
        assert_eq!(node.text("PUT", "/kv/plain", Some("1")).0, 200);
        for (method, target, body) in requests {
            let (status, body) = node.text(method, target, Some(body));
            assert!(
                status == 503 && body.contains("`ttl`") && body.contains("0.9.0"),
                "{target}: {status} {body}"
            );
        }
    }
    disguises.iter().for_each(|disguise| *disguise.plays.lock() = Plays::Itself);
    let node = &members.nodes[1];
    assert_eq!(
        node.post("/write?quorum=2", &json!({"key": "plain", "value": 2})).unwrap().body["version"],
        4
    );
    for (method, target, body) in requests {
        assert_eq!(node.text(method, target, Some(body)).0, 200, "{target}");
    }
}

/// Shows V1.
#[test]
fn a_prefix_delete_needs_a_new_leader_but_no_new_follower() {
    let proxies = Proxies::new();
    let (members, disguises) = unstarted_raft_cluster(&proxies, Plays::Itself);
    let members = members.start();
    let leader = members.leader();
    let (follower, body) = (&members.nodes[(leader + 1) % 3], json!({"prefix": "plain"}));
    follower.wait_ready();
    let delete_while_old = |old: usize| {
        *disguises[old].plays.lock() = Plays::Protocol2;
        assert_eq!(members.nodes[leader].text("PUT", "/kv/plain?quorum=2", Some("1")).0, 200);
        let response = follower.post("/delete_prefix", &body).unwrap();
        *disguises[old].plays.lock() = Plays::Itself;
        response
    };
    let rejected = delete_while_old(leader);
    assert!(
        rejected.status == 503 && rejected.body.to_string().contains("`resolution` on the leader"),
        "{rejected:?}"
    );
    assert_eq!(delete_while_old((leader + 2) % 3).body["deleted"], 1);
    drop(members);

    let (cluster, _disguise) = quorum_cluster(&proxies, 2, Plays::Protocol2);
    cluster.wait_whole(0);
    assert_eq!(cluster.nodes[0].post("/delete_prefix", &json!({"all": true})).unwrap().body["deleted"], 1);
}

#[test]
fn a_legacy_key_is_deleted_only_once_every_node_can() {
    let (backup, proxies) = (crate::released::backup_with_legacy_keys(), Proxies::new());
    let delete = json!({"op": "delete", "key": "_quorate/retry/tail-job"});
    let assert_rejected = |node: &Process| {
        for (target, body) in [("/delete", &delete), ("/txn", &json!({"then": [delete]}))] {
            let response = node.post(target, body).unwrap();
            assert!(
                response.status == 503 && response.body.to_string().contains("`legacy_keys`"),
                "{response:?}"
            );
        }
    };
    let plays = |disguise: &Disguise, plays, leader: &Process| {
        *disguise.plays.lock() = plays;
        assert_eq!(leader.text("PUT", "/kv/plain?quorum=2", Some("1")).0, 200);
    };

    let (mut members, disguises) = unstarted_raft_cluster(&proxies, Plays::Itself);
    members.nodes[0].set("RESTORE_FROM", backup.path().to_str().unwrap());
    let members = members.start();
    let leader = members.leader();
    let follower = &members.nodes[(leader + 1) % 3];
    follower.wait_ready();
    for old in [leader, (leader + 2) % 3] {
        plays(&disguises[old], Plays::Protocol2, &members.nodes[leader]);
        assert_rejected(follower);
        plays(&disguises[old], Plays::Itself, &members.nodes[leader]);
    }
    assert_eq!(follower.post("/delete", &delete).unwrap().status, 200);
    drop(members);

    let (mut cluster, disguise) = quorum_cluster(&proxies, 2, Plays::Protocol2);
    cluster.kill(&[0, 1, 2]);
    cluster.nodes[0].set("RESTORE_FROM", backup.path().to_str().unwrap());
    cluster.restart(&[2, 1, 0]);
    cluster.wait_whole(0);
    assert_rejected(&cluster.nodes[0]);
    assert_eq!(cluster.nodes[0].post("/delete_prefix", &json!({"all": true})).unwrap().status, 503);
    plays(&disguise, Plays::Itself, &cluster.nodes[0]);
    assert_eq!(cluster.nodes[0].post("/delete", &json!({"key": "_quorate/retry/"})).unwrap().status, 200);
    assert_eq!(send_with_key(&cluster.nodes[0], "POST", "/delete", "once", &delete.to_string()).status, 200);

    // The next leader must not deny what this one has stored.
    cluster.kill(&[0]);
    *disguise.plays.lock() = Plays::Protocol2;
    cluster.restart(&[0]);
    cluster.wait_whole(0);
    let retried = send_with_key(&cluster.nodes[0], "POST", "/delete", "once", &delete.to_string());
    assert!(retried.status == 504 && !retried.body.contains("nothing was stored"), "{retried:?}");
}
