//! `POST /delete_prefix` over real sockets, in both modes.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::leases::wait_for_records;
use crate::support::load::SetOnDrop;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, until};
use crate::support::raw::{exchange, send_with_key};

fn ok(node: &Process, target: &str, body: &Value) -> Value {
    let response = node.post(target, body).unwrap();
    assert_eq!(response.status, 200, "{target} {body}: {response:?}");
    response.body
}

/// Returns the last version.
fn write_all(node: &Process, keys: &[impl AsRef<str>]) -> u64 {
    let write = |keys: &[_]| {
        let op = |key| json!({"op": "write", "key": AsRef::<str>::as_ref(key), "value": 1});
        ok(node, "/txn", &json!({"then": keys.iter().map(op).collect::<Vec<_>>()}))["version"]
            .as_u64()
            .unwrap()
    };
    keys.chunks(128).map(write).max().unwrap()
}

fn keys_at(node: &Process, query: &str) -> Vec<String> {
    let response = node.get(&format!("/data?keys_only=true&{query}")).unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    response.body["data"].as_object().unwrap().keys().cloned().collect()
}

/// Three nodes, of which `first` and `second` take writes.
fn check_prefix_delete(cluster: &Cluster, first: usize, second: usize) {
    let [node, other] = [first, second].map(|node| &cluster.nodes[node]);
    write_all(node, &["a", "a/1", "a/\"ü\n", "a/gone", "a0", "b/1", "b/2"]);
    ok(node, "/write?ttl=1h", &json!({"key": "a/2", "value": 1}));
    let before = ok(node, "/delete", &json!({"key": "a/gone"}))["version"].as_u64().unwrap();

    for (target, body, advice) in [
        ("", json!({}), "\"all\":true"),
        ("", json!({"prefix": ""}), "\"all\":true"),
        ("", json!({"prefix": null, "all": false}), "\"all\":true"),
        ("", json!({"prefix": "a", "all": true}), "excludes"),
        ("", json!({"prefix": "a", "if_version": 1}), "unknown field"),
        ("", json!({"prefix": 7}), "a string"),
        ("", json!({"prefix": "a".repeat(1_025)}), "MAX_KEY_BYTES"),
        ("?if_version=1", json!({"prefix": "a"}), "unknown"),
        ("?quorum=9", json!({"prefix": "a"}), "quorum=9"),
    ] {
        let response = node.post(&format!("/delete_prefix{target}"), &body).unwrap();
        let message = response.body["message"].as_str().unwrap_or_default();
        assert!(response.status == 400 && message.contains(advice), "{body}: {response:?}");
    }
    // The form in which the request travels between nodes is not for clients.
    let forged = json!({"if": [{"key": "", "value": {"delete_prefix": ""}}]});
    assert_eq!(node.post("/txn", &forged).unwrap().status, 400);

    let deleted = ok(node, "/delete_prefix?quorum=2", &json!({"prefix": "a/"}));
    let (facts, last) =
        (["prefix", "deleted", "version", "acks"].map(|name| deleted[name].clone()), before + 3);
    assert_eq!(facts, [json!("a/"), json!(3), json!(last), json!(2)]);
    for node in &cluster.nodes {
        assert_eq!(keys_at(node, &format!("min_version={last}")), ["a", "a0", "b/1", "b/2"]);
        let events = node.get(&format!("/watch?from={before}&wait=30s")).unwrap().body["events"].clone();
        let event = |(version, key)| json!({"event": "delete", "key": key, "version": version, "group": [before + 1, last], "reason": "deleted"});
        assert_eq!(events, (before + 1..).zip(["a/\"ü\n", "a/1", "a/2"]).map(event).collect::<Value>());
    }
    let nothing = ok(node, "/delete_prefix", &json!({"prefix": "a/"}));
    assert_eq!((&nothing["deleted"], &nothing["version"]), (&json!(0), &json!(last)));

    // A retry deletes no key that was written since, whether the first attempt found several, one or none.
    for (prefix, count) in [("b/", 2), ("a0", 1), ("c/", 0)] {
        let body = json!({"prefix": prefix}).to_string();
        let once = send_with_key(node, "POST", "/delete_prefix", prefix, &body).json();
        write_all(node, &[format!("{prefix}new")]);
        let again = send_with_key(other, "POST", "/delete_prefix", prefix, &body);
        assert!(again.head.contains("idempotency-replayed: true"), "{again:?}");
        assert_eq!([&once["deleted"], &again.json()["deleted"]], [count, count]);
        assert_eq!(again.json()["version"], once["version"]);
    }
    assert_eq!(send_with_key(node, "POST", "/delete_prefix", "b/", r#"{"prefix":"a"}"#).status, 422);

    assert_eq!(ok(node, "/delete_prefix", &json!({"prefix": "_quorate/"}))["deleted"], 0);
    let all = ok(node, "/delete_prefix", &json!({"all": true}));
    assert_eq!(all["deleted"], 4);
    for node in &cluster.nodes {
        assert_eq!(keys_at(node, &format!("min_version={}", all["version"])), [""; 0]);
        assert_eq!(keys_at(node, "prefix=_quorate/retry/").len(), 3, "the records stay");
    }
}

/// Shows G21.
#[test]
fn a_prefix_is_deleted_as_one_group_in_quorum_mode() {
    let cluster = Cluster::start(2, 1, &[]);
    check_prefix_delete(&cluster, 0, 0);
    check_leased_keys(&cluster.nodes[0]);
    assert_eq!(cluster.nodes[1].post("/delete_prefix", &json!({"prefix": "a"})).unwrap().status, 421);
}

/// Shows G21.
#[test]
fn a_prefix_is_deleted_as_one_group_in_raft_mode() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    check_prefix_delete(&members, (leader + 1) % 3, leader);
    check_leased_keys(&members.nodes[leader]);
}

fn check_leased_keys(node: &Process) {
    let lease = ok(node, "/lease", &json!({"ttl": "1h"}))["lease"].as_str().unwrap().to_owned();
    for key in ["l/1", "l/2", "m"] {
        ok(node, &format!("/write?lease={lease}"), &json!({"key": key, "value": 1}));
    }
    assert_eq!(ok(node, "/delete_prefix", &json!({"prefix": "l/"}))["deleted"], 2);
    // The lease, and the tie of m.
    wait_for_records(node, 2);
    assert_eq!(ok(node, "/delete_prefix", &json!({"all": true}))["deleted"], 1);
    assert_eq!(node.get(&format!("/lease?lease={lease}")).unwrap().body["keys"], json!([]));
}

/// The most keys of 7 bytes that fit into one message under [`TIGHT`].
const LARGEST: usize = (1 << 20) / (7 + 82);
/// The least that holds a batch and one request, and a store that those keys nearly fill.
const TIGHT: &[(&str, &str)] = &[
    ("BATCH_MAX_BYTES", "64KiB"),
    ("MAX_PEER_BODY_BYTES", "1152KiB"),
    ("MAX_STORE_BYTES", "2MiB"),
    ("WRITE_TIMEOUT", "20s"),
    ("READ_TIMEOUT", "20s"),
];

/// Returns the response to the request named `largest`.
fn check_largest(cluster: &Cluster, writer: usize) -> Value {
    let node = &cluster.nodes[writer];
    write_all(node, &(0..=LARGEST).map(|nth| format!("k/{nth:05}")).collect::<Vec<_>>());
    let rejected = send_with_key(node, "POST", "/delete_prefix", "largest", r#"{"prefix":"k/"}"#);
    let advice = format!("more than the {LARGEST} keys that fit into MAX_BODY_BYTES");
    assert!(rejected.status == 400 && rejected.body.contains(&advice), "{rejected:?}");
    ok(node, "/delete", &json!({"key": "k/00000"}));
    let fill = |(nth, bytes): (usize, usize)| {
        node.post("/write", &json!({"key": format!("fill{nth}"), "value": "x".repeat(bytes)})).unwrap().status
    };
    let sizes = (0..18).rev().flat_map(|shift| [1 << shift; 2]);
    assert_eq!(
        [100_000; 20].into_iter().chain(sizes).enumerate().map(fill).collect::<Vec<_>>().pop(),
        Some(507)
    );

    let before = ok(node, "/txn", &json!({}))["version"].clone();
    let deleted = send_with_key(node, "POST", "/delete_prefix", "largest", r#"{"prefix":"k/"}"#).json();
    assert_eq!(deleted["deleted"], LARGEST, "{deleted}");
    for node in &cluster.nodes {
        let page = node.get(&format!("/watch?from={before}&wait=30s")).unwrap().body;
        assert_eq!(page["events"].as_array().map(Vec::len), Some(LARGEST), "{:.300}", page.to_string());
        assert_eq!(keys_at(node, "prefix=k/"), [""; 0]);
    }
    assert_eq!(fill((99, 1_000)), 200);
    deleted
}

fn check_replay(node: &Process, first: &Value) {
    let again = retried(node.addr(), "/delete_prefix", "largest", &json!({"prefix": "k/"}));
    assert_eq!((&again["deleted"], &again["version"]), (&first["deleted"], &first["version"]));
    assert_eq!(keys_at(node, "prefix=k/"), [""; 0]);
}

/// Shows G19.
#[test]
fn the_largest_prefix_leaves_a_full_store_and_its_record_survives_the_leader() {
    let mut cluster = Cluster::start(2, 2, TIGHT);
    let deleted = check_largest(&cluster, 0);
    cluster.kill(&[0]);
    cluster.restart(&[0]);
    cluster.wait_whole(0);
    check_replay(&cluster.nodes[0], &deleted);
    assert_eq!(ok(&cluster.nodes[0], "/delete_prefix", &json!({"prefix": "k/"}))["deleted"], 0);
}

/// Shows R49.
#[test]
fn the_largest_prefix_leaves_a_full_store_and_its_record_survives_all_members() {
    let mut members = Members::started(3, &[TIGHT, &[("SNAPSHOT_EVERY", "20")]].concat());
    let deleted = check_largest(&members, (members.leader() + 1) % 3);
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1, 2]);
    members.nodes.iter().for_each(Process::wait_ready);
    members.nodes.iter().for_each(|node| check_replay(node, &deleted));
}

#[test]
fn max_tail_bounds_a_prefix_but_not_the_retry_of_one() {
    let cluster = Cluster::start(1, 1, &[("MAX_TAIL", "4")]);
    let node = &cluster.nodes[0];
    let delete = || send_with_key(node, "POST", "/delete_prefix", "once", r#"{"prefix":"k"}"#);
    assert_eq!(delete().json()["deleted"], 0);
    for key in ["k1", "k2", "k3", "k4", "k5"] {
        write_all(node, &[key]);
    }
    assert_eq!(delete().json()["deleted"], 0);
    let rejected = node.post("/delete_prefix", &json!({"prefix": "k"})).unwrap();
    assert!(
        rejected.status == 400 && rejected.body.to_string().contains("4 keys that MAX_TAIL"),
        "{rejected:?}"
    );
    ok(node, "/delete", &json!({"key": "k1"}));
    assert_eq!(ok(node, "/delete_prefix", &json!({"prefix": "k"}))["deleted"], 4);
}

/// Sends a request with an idempotency key until its outcome is known, which must be a success.
fn retried(addr: SocketAddr, target: &str, name: &str, body: &Value) -> Value {
    let body = body.to_string();
    let request = format!(
        "POST {target} HTTP/1.0\r\nhost: x\r\ncontent-type: application/json\r\nidempotency-key: {name}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let attempt = || {
        let (mut stream, mut response) = (TcpStream::connect(addr)?, String::new());
        stream.set_read_timeout(Some(TIME_LIMIT))?;
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response).map(|_| response)
    };
    until("the outcome is known", || {
        let response = attempt().map_err(|error| error.to_string())?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
        match head.split(' ').nth(1) {
            Some("200") => serde_json::from_str(body).map_err(|error| error.to_string()),
            Some("503" | "504") => Err(response.clone()),
            _ => panic!("{response}"),
        }
    })
}

/// Writes new keys at two nodes while both delete their prefix, and restarts the leader meanwhile. Each delete must have taken exactly the
/// keys whose versions lie between its own and that of the delete before it.
fn check_races(cluster: &mut Cluster, leader: usize, writers: [usize; 2]) {
    let addrs = writers.map(|node| cluster.nodes[node].addr());
    let (is_over, done) = (&AtomicBool::new(false), &AtomicUsize::new(0));
    let rounds = || (0_u32..).take_while(|_| !is_over.load(Ordering::Relaxed));
    let (written, mut deletes): (Vec<_>, Vec<_>) = thread::scope(|scope| {
        let write = |client: usize| {
            let one = |nth| {
                let key = format!("p/{client}-{nth}");
                let written = retried(addrs[client % 2], "/write", &key, &json!({"key": key, "value": 1}));
                (written["version"].as_u64().unwrap(), key)
            };
            rounds().map(one).collect::<Vec<_>>()
        };
        let delete = |client: usize| {
            let one = |nth| {
                let name = format!("delete-{client}-{nth}");
                let deleted = retried(addrs[client], "/delete_prefix", &name, &json!({"prefix": "p/"}));
                done.fetch_add(usize::from(deleted["deleted"] != 0), Ordering::Relaxed);
                (deleted["version"].as_u64().unwrap(), deleted["deleted"].as_u64().unwrap())
            };
            rounds().map(one).collect::<Vec<_>>()
        };
        let writing = [0, 1, 2, 3].map(|client| scope.spawn(move || write(client)));
        let deleting = [0, 1].map(|client| scope.spawn(move || delete(client)));
        let stop = SetOnDrop(is_over);
        let wait_for_deletes = || {
            let goal = done.load(Ordering::Relaxed) + 40;
            until("deletes find keys", || {
                (done.load(Ordering::Relaxed) >= goal).then_some(()).ok_or_else(String::new)
            });
        };
        wait_for_deletes();
        cluster.kill(&[leader]);
        cluster.restart(&[leader]);
        wait_for_deletes();
        drop(stop);
        (
            writing.into_iter().flat_map(|client| client.join().unwrap()).collect(),
            deleting.into_iter().flat_map(|client| client.join().unwrap()).collect(),
        )
    });
    deletes.sort_unstable();
    let mut previous = 0;
    for (version, count) in deletes {
        let between = written.iter().filter(|(at, _)| (previous..version).contains(at)).count();
        assert_eq!(count, between as u64, "the delete of version {version}, after that of {previous}");
        previous = version;
    }
    let left: BTreeSet<_> =
        written.into_iter().filter(|(at, _)| *at > previous).map(|(_, key)| key).collect();
    assert_eq!(cluster.converged(&[0, 1, 2]).into_keys().collect::<BTreeSet<_>>(), left);
}

/// Shows G21.
#[test]
fn a_concurrent_write_is_deleted_or_comes_later_in_quorum_mode() {
    check_races(&mut Cluster::start(2, 1, &[]), 0, [0, 0]);
}

/// Shows G21.
#[test]
fn a_concurrent_write_is_deleted_or_comes_later_in_raft_mode() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    check_races(&mut members, leader, [(leader + 1) % 3, (leader + 2) % 3]);
}

/// Keeps out a leader that takes the keys from its store while its log has more.
/// Shows G21.
#[test]
fn a_write_that_timed_out_before_the_delete_is_deleted() {
    let settings = [("WRITE_TIMEOUT", "2s"), ("ELECTION_TIMEOUT_MIN", "5s"), ("ELECTION_TIMEOUT_MAX", "10s")];
    let members = Members::started(2, &settings);
    let leader = members.leader();
    let (node, follower) = (&members.nodes[leader], &members.nodes[1 - leader]);
    write_all(node, &["p/applied"]);
    // From now on the leader needs no blank entry, unless it loses track.
    ok(node, "/delete_prefix", &json!({"prefix": "other/"}));
    follower.freeze();
    assert_eq!(node.post("/write", &json!({"key": "p/late", "value": 1})).unwrap().status, 504);
    let log_end = || node.get("/api/logs").unwrap().body["next"].as_u64().unwrap();
    let (before, addr) = (log_end(), node.addr());
    let deleting = thread::spawn(move || {
        exchange(addr, "POST /delete_prefix", "content-type: application/json\r\n", r#"{"prefix":"p/"}"#)
            .json()
    });
    until("the leader has begun with it", || (log_end() > before).then_some(()).ok_or_else(String::new));
    follower.thaw();
    assert_eq!(deleting.join().unwrap()["deleted"], 2);
    assert_eq!(keys_at(node, "consistency=linearizable"), [""; 0]);
}

/// Keeps out a follower that shows a key under a deleted prefix, because the earlier delete of that key is still in flight.
/// Shows Q20.
#[test]
fn a_prefix_delete_overtakes_no_earlier_delete() {
    let cluster = Cluster::start(3, 1, &[("MIN_DELAY", "0ms"), ("MAX_DELAY", "60ms")]);
    let leader = &cluster.nodes[0];
    let pair = |round| ["a", "b"].map(|name| format!("{round}/{name}"));
    let last = write_all(leader, &(0..20).flat_map(pair).collect::<Vec<_>>());
    for round in 0..20 {
        let ([a, _], query) = (pair(round), format!("prefix={round}/&min_version={last}"));
        ok(leader, "/delete", &json!({"key": a}));
        ok(leader, "/delete_prefix", &json!({"prefix": format!("{round}/")}));
        let mut behind: Vec<&Process> = cluster.nodes[1..].iter().collect();
        for _ in 0..TIME_LIMIT.as_millis() {
            behind.retain(|follower| {
                let keys = keys_at(follower, &query);
                assert_ne!(keys, [a.as_str()]);
                !keys.is_empty()
            });
            if behind.is_empty() {
                break;
            }
            thread::sleep(Duration::from_millis(1));
        }
        assert!(behind.is_empty(), "the delete does not arrive");
    }
}
