//! Keys with a time to live, in both modes: gone on time, never before, and only if they were not written again.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::backup::save;
use super::leases::in_both_modes;
use crate::support::durable::Durable;
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

fn read(node: &Process, key: &str) -> (u16, Value) {
    let answer = node.get(&format!("/read?key={key}")).unwrap();
    (answer.status, answer.body)
}

/// The next change of a key after a version, as a watch shows it.
fn next_change(node: &Process, key: &str, after: u64) -> Value {
    let answer = node.get(&format!("/watch?key={key}&from={after}&wait=30s")).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body["events"][0].clone()
}

fn check_expiry(cluster: &Cluster, writer: usize) {
    let node = &cluster.nodes[writer];
    let begun = Instant::now();
    let short = node.write("?ttl=2s", "short", "short");
    let replaced = node.write("?ttl=1s", "replaced", "replaced");
    let kept = node.write("", "replaced", "replaced");
    let renewed = node.write("?ttl=1s", "renewed", "renewed");
    node.write("?ttl=1h", "long", "long");
    for node in &cluster.nodes {
        node.get(&format!("/read?key=long&min_version={}", renewed + 1)).unwrap();
        let (status, answer) = read(node, "short");
        let left = answer["expires_in_ms"].as_u64().unwrap_or_default();
        assert!(status == 200 && (1..=2_000).contains(&left), "{answer}");
        assert_eq!(read(node, "replaced").1.get("expires_in_ms"), None);
        let left = read(node, "long").1["expires_in_ms"].as_u64().unwrap();
        assert!((3_500_000..=3_600_000).contains(&left), "{left}");
    }
    // Written again before its time, it begins anew.
    std::thread::sleep(Duration::from_millis(700));
    let renewed_at = Instant::now();
    let renewed = node.write("?ttl=1s", "renewed", "renewed");
    let expired = next_change(node, "renewed", renewed);
    assert!(renewed_at.elapsed() >= Duration::from_secs(1), "{:?}", renewed_at.elapsed());
    assert_eq!((&expired["event"], &expired["reason"]), (&json!("delete"), &json!("expired")), "{expired}");
    let expired = next_change(node, "short", short);
    let took = begun.elapsed();
    assert!(took >= Duration::from_secs(2) && took < Duration::from_secs(12), "{took:?}");
    for node in &cluster.nodes {
        node.get(&format!("/read?key=long&min_version={}", expired["version"])).unwrap();
        assert_eq!(read(node, "short").0, 404);
        assert_eq!(read(node, "replaced").1["version"], kept);
        assert_eq!(read(node, "long").0, 200);
    }
    assert!(kept > replaced);
    for (target, expected) in [
        ("/write?ttl=999ms", "from 1s"),
        ("/write?ttl=2592001s", "from 1s"),
        ("/write?ttl=soon", "ttl"),
        ("/delete?ttl=5s", "a delete takes effect at once"),
    ] {
        let value = target.starts_with("/write").then_some(1);
        let answer = node.post(target, &json!({"key": "long", "value": value})).unwrap();
        assert_eq!(answer.status, 400, "{target}");
        assert!(answer.body["message"].as_str().unwrap().contains(expected), "{answer:?}");
    }
    let refused = node.post("/write", &json!({"key": "long", "value": 1, "ttl": "5s"})).unwrap();
    assert_eq!(refused.status, 400, "to pass over it would keep the key for ever: {refused:?}");
    assert_eq!(node.post("/write?ttl=2592000s", &json!({"key": "long", "value": 1})).unwrap().status, 200);
}

/// Never early, and a second late at most. A busy machine may need more than one attempt at that.
fn check_punctuality(node: &Process) {
    let mut late = Vec::new();
    while late.len() < 10 {
        let sent_at = Instant::now();
        let version = node.write("?ttl=1s", "punctual", "punctual");
        let written_at = Instant::now();
        assert_eq!(next_change(node, "punctual", version)["reason"], "expired");
        assert!(sent_at.elapsed() >= Duration::from_secs(1), "{:?}", sent_at.elapsed());
        late.push(written_at.elapsed().saturating_sub(Duration::from_secs(1)));
        if late.last() <= Some(&Duration::from_secs(1)) {
            return;
        }
    }
    panic!("always late: {late:?}");
}

/// Shows G15.
#[test]
fn keys_expire_on_time_in_quorum_mode() {
    let cluster = Cluster::start(2, 2, &[]);
    check_expiry(&cluster, 0);
    check_punctuality(&cluster.nodes[0]);
}

/// Shows G15.
#[test]
fn keys_expire_on_time_in_raft_mode() {
    let members = Members::started(3, &[("SNAPSHOT_EVERY", "10")]);
    let writer = (members.leader() + 1) % 3;
    check_expiry(&members, writer);
    check_punctuality(&members.nodes[writer]);
}

/// Keeps out a time to live that only the leader of the write knows.
/// Shows G15.
#[test]
fn a_key_outlives_leaders_that_die_but_not_its_time() {
    let mut members = Members::started(3, &[("SNAPSHOT_EVERY", "10")]);
    let leader = members.leader();
    let begun = Instant::now();
    members.nodes[leader].write("?ttl=3s", "k", "k");
    for n in 0..20 {
        members.nodes[leader].write("", &format!("other{n}"), format!("other{n}"));
    }
    members.kill(&[leader]);
    let survivor = (leader + 1) % 3;
    until("it has expired", || match read(&members.nodes[survivor], "k") {
        (404, _) => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert!(begun.elapsed() >= Duration::from_secs(3), "{:?}", begun.elapsed());

    // None of them has saved its age yet, so it may get its whole time again.
    members.nodes[survivor].write("?ttl=2s", "k", "k");
    let running: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    members.kill(&running);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    until("it has expired", || match read(&members.nodes[0], "k") {
        (404, _) => Ok(()),
        answer => Err(format!("{answer:?}")),
    });

    // In quorum mode the followers tell the next leader.
    let mut cluster = Cluster::start(2, 1, &[]);
    cluster.nodes[0].write("?ttl=2s", "k", "k");
    cluster.kill(&[0]);
    cluster.restart(&[0]);
    cluster.nodes[0].wait_ready();
    let begun = Instant::now();
    assert_eq!(read(&cluster.nodes[0], "k").0, 200);
    until("it has expired", || match read(&cluster.nodes[0], "k") {
        (404, _) => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert!(begun.elapsed() < Duration::from_secs(10));
}

/// Keeps out a counter that never expires, because each write adds to its time.
/// Shows G15.
#[test]
fn a_key_that_is_written_all_the_time_keeps_its_expiry() {
    in_both_modes(&[], |cluster, _, writer| {
        let (node, begun) = (&cluster.nodes[writer], Instant::now());
        node.write("?keep_ttl=true&ttl=1s", "hits", 0);
        let hit = json!({
            "if": [{"key": "hits", "exists": true}],
            "then": [{"op": "write", "key": "hits", "value": 1, "keep_ttl": true, "ttl": "1h"}],
        });
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| {
                    while post_ok(node, "/txn", &hit)["succeeded"] == true {
                        assert!(begun.elapsed() < Duration::from_secs(30), "it does not expire");
                    }
                });
            }
        });
        assert!(begun.elapsed() >= Duration::from_secs(1), "{:?}", begun.elapsed());
    });
}

fn post_ok(node: &Process, target: &str, body: &Value) -> Value {
    node.post(target, body).unwrap().ok()
}

#[test]
fn keep_ttl_keeps_what_a_key_has_and_gives_others_the_ttl_or_lease_next_to_it() {
    in_both_modes(&[], |cluster, leader, writer| {
        let (leader, node) = (&cluster.nodes[leader], &cluster.nodes[writer]);
        let [old, new] = [(); 2].map(|()| post_ok(node, "/lease", &json!({"ttl": "1h"}))["lease"].take());
        let hours = |read: &Value| read["expires_in_ms"].as_u64().map(|left| left.div_ceil(3_600_000));
        let keys = ["timed", "leased", "plain", "missing"];
        for (field, value, of_others) in [
            ("ttl", Value::Null, json!([null, null])),
            ("ttl", json!("1h"), json!([1, null])),
            ("lease", new.clone(), json!([null, new])),
        ] {
            let query = value.as_str().map(|value| format!("&{field}={value}")).unwrap_or_default();
            let writes = keys
                .map(|key| json!({"op": "write", "key": key, "value": 2, "keep_ttl": true, field: value}));
            let never = json!([{"key": "plain", "value_base64": "AA"}]);
            for transaction in
                [None, Some(json!({"then": writes})), Some(json!({"if": never, "else": writes}))]
            {
                post_ok(node, "/delete_prefix", &json!({"all": true}));
                node.write("?ttl=720h", "timed", 1);
                node.write(&format!("?lease={}", old.as_str().unwrap()), "leased", 1);
                node.write("", "plain", 1);
                let results = transaction.map(|body| post_ok(node, "/txn", &body)["results"].take());
                let expected = [json!([720, null]), json!([null, old]), of_others.clone(), of_others.clone()];
                for (nth, key) in keys.into_iter().enumerate() {
                    let version = match &results {
                        Some(results) => results[nth]["version"].clone(),
                        None => node.write(&format!("?keep_ttl=true{query}"), key, 2).into(),
                    };
                    let (_, read) = read(leader, key);
                    assert_eq!((&read["value"], &read["version"]), (&json!(2), &version));
                    assert_eq!(
                        json!([hours(&read), read["lease"]]),
                        expected[nth],
                        "{key}{query}: {results:?}"
                    );
                }
            }
        }
        post_ok(node, "/write", &json!({"key": "leased", "value": 3, "keep_ttl": true}));
        let log = leader.get("/api/logs?limit=1000").unwrap().ok().to_string();
        assert!(log.contains("timed") && !log.contains(r#""key":"""#), "{log}");
        post_ok(node, "/lease/revoke", &json!({"lease": old}));
        assert_eq!(read(leader, "leased").0, 404);
        for (target, body, status) in [
            ("/write?keep_ttl=true&if_version=1", json!({"key": "timed", "value": 3}), 412),
            ("/delete?keep_ttl=true", json!({"key": "timed"}), 400),
            ("/txn", json!({"then": [{"op": "delete", "key": "timed", "keep_ttl": true}]}), 400),
        ] {
            assert_eq!(node.post(target, &body).unwrap().status, status, "{target}");
        }
    });
}

/// Keeps out last night's session that is valid in the morning, if only for the first request, although it was
/// written just before the stop.
/// Shows G15.
#[test]
fn a_key_that_expired_while_the_cluster_was_stopped_is_gone_at_once() {
    let mut quorum = Durable::started(2, 2, &[]);
    let mut raft = Members::started(1, &[]);
    for node in [quorum.leader(), &raft.nodes[0]] {
        node.write("?ttl=1h", "long", 1);
        node.write("?ttl=2s", "short", 1);
    }
    quorum.stop_all();
    raft.nodes[0].stop();

    // The downtime is what is measured.
    std::thread::sleep(Duration::from_millis(2_500));

    let check = |node: &Process| {
        let first = until("it serves", || match node.get("/read?key=short&consistency=linearizable")? {
            response if response.status == 503 => Err(format!("{response:?}")),
            response => Ok(response),
        });
        assert_eq!(first.status, 404, "{first:?}");

        let left = Duration::from_millis(read(node, "long").1["expires_in_ms"].as_u64().unwrap());
        assert!((Duration::from_mins(55)..Duration::from_secs(3_598)).contains(&left), "{left:?} are left");
    };
    quorum.cluster.nodes.iter_mut().rev().for_each(Process::start);
    check(quorum.leader());
    raft.nodes[0].start();
    check(&raft.nodes[0]);
}

/// Keeps out a restore that brings back a key which has expired since, or drops a lease and leaves its keys.
#[test]
fn a_restore_leaves_out_the_keys_whose_ttl_has_run_out() {
    let directory = Folder::new();
    let file = directory.file("backup");
    let source = Members::started(1, &[]);
    let node = &source.nodes[0];
    let lease = node.post("/lease", &json!({"ttl": "1m"})).unwrap().ok();
    let lease = lease["lease"].as_str().unwrap();
    node.write(&format!("?lease={lease}"), "leased", 1);
    node.write("?ttl=1m", "short", 1);
    node.write("?ttl=1h", "long", 1);
    save(node, &file);
    backdate(&file, Duration::from_mins(2));

    let settings = [("RESTORE_FROM", file.to_str().unwrap())];
    for node in [&Members::started(1, &settings).nodes[0], &Cluster::start(1, 1, &settings).nodes[0]] {
        assert_eq!(["short", "long", "leased"].map(|key| read(node, key).0), [404, 200, 200]);
        assert_eq!(node.get(&format!("/lease?lease={lease}")).unwrap().ok()["keys"], json!(["leased"]));
    }
}

/// Makes a backup that much older, and seals it again.
fn backdate(file: &Path, age: Duration) {
    let text = std::fs::read_to_string(file).unwrap();
    let (head, _) = text.split_once('\n').unwrap();
    let created = serde_json::from_str::<Value>(head).unwrap()["created_unix_ms"].as_u64().unwrap();
    let (sealed, tail) = text.trim_end().rsplit_once('\n').unwrap();

    let backdated = created - age.as_millis() as u64;
    let sealed = format!("{sealed}\n").replacen(&created.to_string(), &backdated.to_string(), 1);
    let old_sha256 = serde_json::from_str::<Value>(tail).unwrap()["sha256"].as_str().unwrap().to_owned();
    let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(&sealed));
    std::fs::write(file, format!("{sealed}{}\n", tail.replace(&old_sha256, &sha256))).unwrap();
}
