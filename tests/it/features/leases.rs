//! Leases over real sockets: keys that end together, and only then.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Answer, Cluster, Process, until};
use crate::support::raw::send_with_key;

fn post(node: &Process, target: &str, body: &Value) -> Answer {
    node.post(target, body).unwrap()
}

fn grant(node: &Process, ttl: &str) -> String {
    let answer = post(node, "/lease", &json!({"ttl": ttl}));
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body["lease"].as_str().unwrap().to_owned()
}

/// Runs a check with three nodes, their leader, and a node that takes writes: in raft mode, one that forwards them.
pub(crate) fn in_both_modes(settings: &[(&str, &str)], check: impl Fn(&Cluster, usize, usize)) {
    println!("quorum mode");
    check(&Cluster::start(2, 2, settings), 0, 0);
    println!("raft mode");
    let members = Members::started(3, settings);
    let leader = members.leader();
    check(&members, leader, (leader + 1) % 3);
}

/// Waits until the node has this many leases and ties. In quorum mode a tie goes a moment after its key.
pub(crate) fn wait_for_records(node: &Process, count: u64) {
    until("no tie is left over", || {
        let left = node.get("/data?prefix=_quorate/lease/&keys_only=true")?.body;
        if left["count"] == count { Ok(()) } else { Err(left.to_string()) }
    });
}

#[test]
fn keys_of_a_lease_end_with_it_in_one_step() {
    in_both_modes(&[], check_end);
}

fn check_end(members: &Cluster, leader: usize, other: usize) {
    let (node, other) = (&members.nodes[leader], &members.nodes[other]);
    let lease = grant(other, "30s");
    let first = other.write(&format!("?lease={lease}"), "a", 1);
    for key in ["b", "c/d"] {
        node.write(&format!("?lease={lease}"), key, 1);
    }
    // It is tied no more.
    assert_eq!(post(node, "/write", &json!({"key": "b", "value": 2})).status, 200);
    let read = |key: &str| node.get(&format!("/read?key={key}")).unwrap().ok();
    assert_eq!((&read("a")["leased"], &read("a")["lease"]), (&json!(true), &json!(lease)));
    assert_eq!((read("b").get("leased"), read("b").get("lease")), (None, None));
    let known = node.get(&format!("/lease?lease={lease}")).unwrap().body;
    assert_eq!((&known["keys"], &known["ttl_ms"]), (&json!(["a", "c/d"]), &json!(30_000)));
    assert!(known["expires_in_ms"].as_u64().unwrap() <= 30_000);

    assert_eq!(post(other, "/lease/keep_alive", &json!({"lease": lease})).status, 200);
    assert_eq!(post(other, "/lease/revoke", &json!({"lease": lease})).status, 200);
    for node in &members.nodes {
        let events = until("the deletes are final there", || {
            let answer = node.get(&format!("/watch?from={first}&wait=1s")).unwrap().body;
            let events = answer["events"].as_array().unwrap().clone();
            let deletes: Vec<Value> = events.into_iter().filter(|event| event["event"] == "delete").collect();
            if deletes.len() == 2 { Ok(deletes) } else { Err(answer.to_string()) }
        });
        assert_eq!(
            events.iter().map(|event| event["key"].as_str().unwrap()).collect::<Vec<_>>(),
            ["a", "c/d"]
        );
        assert!(
            events.iter().all(|event| event["reason"] == "deleted" && event["group"] == events[0]["group"])
        );
        assert_eq!(events[1]["group"][1], events[1]["version"], "the last of the group is shown");
        assert_eq!(node.get("/data").unwrap().body["data"].as_object().unwrap().len(), 1, "b is left");
    }

    // What ties a key goes with it. A lease that is kept alive would collect one for each key that it ever had.
    let jobs = grant(node, "30s");
    for key in ["job/1", "job/2", "job/3"] {
        node.write(&format!("?lease={jobs}"), key, 1);
        assert_eq!(post(node, "/delete", &json!({"key": key})).status, 200);
    }
    wait_for_records(node, 1);

    // What has ended, and what makes no sense.
    for (target, body, status) in [
        ("/lease/keep_alive", json!({"lease": lease}), 404),
        ("/lease/revoke", json!({"lease": lease}), 404),
        (&*format!("/write?lease={lease}"), json!({"key": "a", "value": 1}), 404),
        (&*format!("/write?lease={lease}&ttl=5s"), json!({"key": "a", "value": 1}), 400),
        ("/write?lease=7", json!({"key": "a", "value": 1}), 400),
        ("/write", json!({"key": "a", "value": 1, "lease": lease}), 400),
        ("/lease", json!({"ttl": "1ms"}), 400),
        ("/lease", json!({"ttl": "5s", "more": "x"}), 400),
        ("/write", json!({"key": format!("_quorate/lease/{lease}"), "value": 1}), 400),
    ] {
        assert_eq!(post(node, target, &body).status, status, "{target} {body}");
    }
    assert_eq!(node.get("/read?key=a").unwrap().status, 404);
}

#[test]
fn leases_are_listed_in_pages() {
    in_both_modes(&[], |cluster, leader, _| {
        let node = &cluster.nodes[leader];
        let list = |query: &str| node.get(&format!("/leases?{query}")).unwrap().ok();
        assert_eq!(list("")["leases"], json!([]));
        let leases = ["1h", "2h", "3h", "4h"].map(|ttl| grant(node, ttl));
        node.write(&format!("?lease={}", leases[1]), "a", 1);
        node.write("?ttl=1h", "b", 1);
        post(node, "/lease/revoke", &json!({"lease": leases[3]})).ok();
        let names = |page: &Value| -> Value {
            page["leases"].as_array().unwrap().iter().map(|listed| listed["lease"].clone()).collect()
        };
        let first = list("limit=2");
        assert_eq!((names(&first), &first["next"]), (json!([leases[2], leases[0]]), &json!(leases[0])));
        let rest = list(&format!("limit=1&after={}", leases[0]));
        assert_eq!((names(&rest), rest.get("next")), (json!([leases[1]]), None));
        assert_eq!(rest["leases"][0]["ttl_ms"], 7_200_000);
        assert!((7_000_000..=7_200_000).contains(&rest["leases"][0]["expires_in_ms"].as_u64().unwrap()));
        assert_eq!(node.get("/leases?limit=0").unwrap().status, 400);
    });
}

#[test]
fn metrics_count_keys_leases_and_watches() {
    in_both_modes(&[], |cluster, leader, other| {
        let node = &cluster.nodes[leader];
        let query = format!("?lease={}", grant(node, "1h"));
        // Neither ties, idempotency records nor tombstones are keys.
        node.write(&query, "leased", 1);
        node.write("", "gone", 1);
        assert_eq!(send_with_key(node, "DELETE", "/kv/gone", "once", "").status, 200);
        node.write("?ttl=1h", "plain", 1);
        let await_counts = |node: &Process, expected: [f64; 3]| {
            until("the metrics count them", || {
                let counts =
                    ["quorate_keys", "quorate_leases", "quorate_watches"].map(|name| node.metric(name));
                if counts == expected { Ok(()) } else { Err(format!("{counts:?}")) }
            });
        };
        let mut watch = TcpStream::connect(cluster.nodes[other].addr()).unwrap();
        watch.write_all(b"GET /watch HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
        await_counts(&cluster.nodes[other], [2.0, 1.0, 1.0]);
        drop(watch);
        cluster.nodes.iter().for_each(|node| await_counts(node, [2.0, 1.0, 0.0]));
    });
}

/// Keeps out a lease that ends early when its leader dies, or never.
#[test]
fn a_lease_ends_after_its_time_whoever_leads() {
    let mut members = Members::started(3, &[("LEASES_MAX", "2")]);
    let leader = members.leader();
    let survivor = (leader + 1) % 3;
    let lease = grant(&members.nodes[leader], "2s");
    let written = ["a", "b"].map(|key| members.nodes[leader].write(&format!("?lease={lease}"), key, 1));
    let other = grant(&members.nodes[survivor], "1h");
    assert_eq!(post(&members.nodes[leader], "/lease", &json!({"ttl": "5s"})).status, 503, "there are two");
    members.kill(&[leader]);
    let kept = until("another one leads", || {
        let answer = post(&members.nodes[survivor], "/lease/keep_alive", &json!({"lease": lease}));
        if answer.status == 200 { Ok(Instant::now()) } else { Err(format!("{answer:?}")) }
    });
    let ended = until("the keys have expired", || {
        let answer = members.nodes[survivor].get("/read?key=a&consistency=linearizable").unwrap();
        if answer.status == 404 { Ok(Instant::now()) } else { Err(format!("{answer:?}")) }
    });
    assert!(ended - kept >= Duration::from_millis(1_900), "{:?}", ended - kept);
    assert_eq!(members.nodes[survivor].get("/read?key=b").unwrap().status, 404);
    let target = format!("/watch?from={}&wait=30s", written[1]);
    let shown = members.nodes[survivor].get(&target).unwrap().body;
    let shown = shown["events"].as_array().unwrap().iter().map(|event| (&event["key"], &event["reason"]));
    let expired = json!("expired");
    assert_eq!(shown.collect::<Vec<_>>(), [(&json!("a"), &expired), (&json!("b"), &expired)]);
    assert_eq!(members.nodes[survivor].get(&format!("/lease?lease={other}")).unwrap().status, 200);
}

#[test]
fn a_follower_names_its_leader_even_at_the_limit() {
    let cluster = Cluster::start(1, 1, &[("LEASES_MAX", "1")]);
    let lease = json!({"lease": grant(&cluster.nodes[0], "1h")});
    let another = json!({"ttl": "1h"});
    assert_eq!(post(&cluster.nodes[0], "/lease", &another).body["reason"], "overloaded");
    for (target, body) in [("/lease", &another), ("/lease/keep_alive", &lease), ("/lease/revoke", &lease)] {
        assert_eq!(post(&cluster.nodes[1], target, body).status, 421, "{target}");
    }
}

/// Takes nodes away for longer than a lease lives. Afterwards it has its key and its whole life, and then expires. Returns true if a
/// much longer lease has started over too.
fn check_outage(cluster: &mut Cluster, lost: &[usize]) -> bool {
    const TTL: Duration = Duration::from_secs(2);
    let [long, lease] = ["1h", "2s"].map(|ttl| grant(&cluster.nodes[0], ttl));
    cluster.nodes[0].write(&format!("?lease={lease}"), "a", 1);
    // It takes a round of heartbeats, which tell the followers that there is no outage.
    cluster.nodes[0].get("/read?key=a&min_acks=all").unwrap().ok();
    cluster.kill(lost);
    until("the outage is noticed", || match cluster.nodes[0].get("/ready") {
        Ok(answer) if answer.status == 200 => Err(format!("{answer:?}")),
        _ => Ok(()),
    });
    std::thread::sleep(TTL);
    let returned = Instant::now();
    cluster.restart(lost);
    let leader = &cluster.nodes[0];
    until("the key has expired", || match leader.get("/read?key=a")? {
        answer if answer.status == 404 => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert!(returned.elapsed() >= TTL, "it has ended after {:?}", returned.elapsed());
    let left = leader.get(&format!("/lease?lease={long}")).unwrap().body["expires_in_ms"].as_u64().unwrap();
    let has_started_over = Duration::from_millis(left + 1) + returned.elapsed() >= Duration::from_secs(3_600);
    wait_for_records(leader, 1);
    has_started_over
}

/// Keeps out a leader that counts its own downtime against the leases, and one that renews them all.
#[test]
fn a_restarted_leader_spares_leases_for_the_outage() {
    assert!(!check_outage(&mut Cluster::start(2, 2, &[]), &[0]));
}

#[test]
fn a_leader_that_regains_its_quorum_spares_leases_for_the_outage() {
    assert!(!check_outage(&mut Cluster::start(2, 2, &[]), &[1]));
}

#[test]
fn leases_on_disk_outlive_the_loss_of_all_nodes() {
    assert!(check_outage(&mut Durable::started(2, 2, &[("DURABILITY", "disk")]).cluster, &[2, 1, 0]));
}

/// Keeps out a key that is attached while its lease ends, and stays for ever.
#[test]
fn no_key_that_races_with_a_revocation_outlives_it() {
    in_both_modes(&[], |cluster, leader, other| {
        let (leader, node) = (&cluster.nodes[leader], &cluster.nodes[other]);
        let lease = grant(node, "1h");
        let query = &format!("?lease={lease}");
        let count = || leader.get("/data?count_only=true").unwrap().body["count"].as_u64().unwrap();
        std::thread::scope(|threads| {
            for client in 0..4 {
                threads.spawn(move || {
                    let mut statuses =
                        (0..).map(|nth| node.try_write(query, &format!("{client}/{nth}"), 1).status);
                    assert_eq!(statuses.find(|status| *status != 200), Some(404));
                });
            }
            until("keys are attached", || (count() >= 20).then_some(()).ok_or(String::new()));
            assert_eq!(post(node, "/lease/revoke", &json!({"lease": lease})).status, 200);
            assert_eq!(count(), 0);
        });
        assert_eq!(count(), 0);
    });
}

#[test]
fn writes_of_a_transaction_take_leases_in_both_branches() {
    in_both_modes(&[("MAX_BODY_BYTES", "4KiB")], check_transactions);
}

fn check_transactions(members: &Cluster, leader: usize, other: usize) {
    let (node, other) = (&members.nodes[other], &members.nodes[leader]);
    let [one, two] = ["1h", "2h"].map(|ttl| grant(node, ttl));
    let put = |key: &str, lease: Option<&str>| json!({"op": "write", "key": key, "value": 1, "lease": lease});
    let read = json!({"op": "read", "key": "a"});
    let transaction = |holds: bool, then: &[&Value], otherwise: &[&Value]| json!({"if": [{"key": "absent", "exists": !holds}], "then": then, "else": otherwise});
    let keys_of = |lease: &str| other.get(&format!("/lease?lease={lease}")).unwrap().body["keys"].clone();
    let data = || other.get("/data").unwrap().body["data"].clone();
    let [a, b, c, d] = [put("a", Some(&one)), put("b", None), put("c", Some(&two)), put("d", Some(&one))];

    // The results are those of the client's operations, without ties and reads of leases.
    for (holds, then, otherwise, keys) in [
        (true, &[&a, &b, &c, &read][..], &[&read][..], &["a", "b", "c", "a"][..]),
        (false, &[&a], &[&read], &["a"]),
        (false, &[&c], &[&d, &read, &b], &["d", "a", "b"]),
        (true, &[&a], &[&b], &["a"]),
        (true, &[&b], &[&c], &["b"]),
    ] {
        let (response, data) = (post(node, "/txn", &transaction(holds, then, otherwise)).body, data());
        let results = response["results"].as_array().unwrap_or_else(|| panic!("{response}"));
        let shown: Vec<_> =
            results.iter().map(|result| (result["key"].clone(), result["version"].clone())).collect();
        let expected: Vec<_> = keys.iter().map(|key| (json!(key), data[key]["version"].clone())).collect();
        assert_eq!((&response["succeeded"], shown), (&json!(holds), expected));
    }
    assert_eq!([keys_of(&one), keys_of(&two)], [json!(["a", "d"]), json!(["c"])]);
    let once = transaction(false, &[], &[&d]).to_string();
    let first = send_with_key(node, "POST", "/txn", "before", &once).json();

    assert_eq!(post(node, "/lease/revoke", &json!({"lease": one})).status, 200);
    let left = data();
    assert_eq!(left.as_object().unwrap().keys().collect::<Vec<_>>(), ["b", "c"]);
    assert_eq!(send_with_key(other, "POST", "/txn", "before", &once).json()["results"], first["results"]);

    // Neither branch runs once a lease has ended, whichever of them names it.
    let branches = [(&[&c, &a][..], &[&read][..]), (&[&a], &[&b]), (&[&b], &[&c, &d]), (&[&a], &[])];
    for (nth, (then, otherwise)) in branches.into_iter().enumerate() {
        for holds in [true, false] {
            let (body, name) = (transaction(holds, then, otherwise), format!("{nth}-{holds}"));
            assert_eq!(post(node, "/txn", &body).body["error"], "lease_not_found", "{body}");
            for is_replayed in [false, true] {
                let response = send_with_key(node, "POST", "/txn", &name, &body.to_string());
                assert!(response.status == 404 && response.body.contains(&one), "{response:?}");
                assert_eq!(response.head.contains("idempotency-replayed"), is_replayed);
            }
        }
    }
    let long = ["x", "y", "z"].map(|name| put(&name.repeat(1_000), Some(&two)));
    for (then, status) in [
        (json!([put("e", Some("7"))]), 400),
        (json!([{"op": "write", "key": "e", "value": 1, "lease": two, "ttl": "5s"}]), 400),
        (json!([{"op": "delete", "key": "c", "lease": two}]), 400),
        (json!([put("_quorate/lease/e", Some(&two))]), 400),
        (json!(long), 413),
    ] {
        assert_eq!(post(node, "/txn", &json!({"then": then})).status, status, "{then}");
    }
    assert_eq!(data(), left);
}
