//! Transactions over real sockets, in both modes: what they answer, and that nobody ever sees a part of one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::backup::{keys_of, save};
use crate::support::files::Folder;
use crate::support::load::SetOnDrop;
use crate::support::members::Members;
use crate::support::processes::{Answer, Client, Cluster, Process, TIME_LIMIT, until};
use crate::support::{size, turns};

fn transact(node: &Process, transaction: &Value) -> Answer {
    node.post("/txn", transaction).unwrap()
}

fn done(node: &Process, transaction: &Value) -> Value {
    let answer = transact(node, transaction);
    assert_eq!(answer.status, 200, "{transaction}: {answer:?}");
    answer.body
}

/// What a transaction answers, and what it leaves, whatever the mode. `writer` must take writes.
fn check_transactions(cluster: &Cluster, writer: usize) {
    let writer = &cluster.nodes[writer];
    let first = done(
        writer,
        &json!({"then": [
            {"op": "write", "key": "a", "value": {"n": 1}},
            {"op": "write", "key": "b", "value": null, "ttl": "1h"},
            {"op": "read", "key": "a"},
            {"op": "delete", "key": "missing"},
            {"op": "read", "key": "missing"},
        ]}),
    );
    let last = first["version"].as_u64().unwrap();
    assert_eq!(first["succeeded"], true);
    assert_eq!(
        first["results"],
        json!([
            {"op": "write", "key": "a", "version": last - 1},
            {"op": "write", "key": "b", "version": last},
            {"op": "read", "key": "a", "value": {"n": 1}, "version": last - 1},
            {"op": "delete", "key": "missing", "found": false},
            {"op": "read", "key": "missing", "found": false},
        ])
    );
    assert!(
        first["acks"].as_u64() >= first["quorum"].as_u64() && first["quorum"].as_u64() > Some(0),
        "{first}"
    );
    let left = writer.get(&format!("/read?key=b&min_version={last}")).unwrap().body["expires_in_ms"]
        .as_u64()
        .unwrap();
    assert!((3_500_000..=3_600_000).contains(&left), "{left}");

    // All comparisons hold, then one does not: then nothing of `then` happens.
    let swap = |value: Value| {
        json!({
            "if": [{"key": "a", "version": last - 1}, {"key": "b", "exists": true}, {"key": "a", "value": value}],
            "then": [{"op": "delete", "key": "a"}, {"op": "write", "key": "c", "value": 3}],
            "else": [{"op": "read", "key": "a"}, {"op": "read", "key": "c"}],
        })
    };
    let refused = done(writer, &swap(json!({"n": 2})));
    let results = json!([
        {"op": "read", "key": "a", "value": {"n": 1}, "version": last - 1},
        {"op": "read", "key": "c", "found": false},
    ]);
    assert_eq!(
        (&refused["succeeded"], &refused["version"], &refused["results"]),
        (&json!(false), &json!(last), &results)
    );
    let swapped = done(writer, &swap(json!({"n": 1})));
    assert_eq!((&swapped["succeeded"], &swapped["version"]), (&json!(true), &json!(last + 2)));
    assert_eq!(done(writer, &json!({}))["version"], last + 2, "nothing was written");

    for node in &cluster.nodes {
        assert_eq!(node.get(&format!("/read?key=c&min_version={}", last + 2)).unwrap().body["value"], 3);
        assert_eq!(node.get("/read?key=a").unwrap().status, 404);
        let events = until("the changes are final there", || {
            let answer = node.get(&format!("/watch?from={}&wait=1s", last - 2)).unwrap().body;
            let events = answer["events"].as_array().unwrap().clone();
            if events.len() == 4 { Ok(events) } else { Err(answer.to_string()) }
        });
        let seen: Vec<Value> = events.iter().map(|event| json!([event["version"], event["group"]])).collect();
        let (one, two) = (json!([last - 1, last]), json!([last + 1, last + 2]));
        assert_eq!(
            seen,
            [json!([last - 1, one]), json!([last, one]), json!([last + 1, two]), json!([last + 2, two])]
        );
    }
    let answer = writer.post("/txn?quorum=2", &json!({"then": [{"op": "delete", "key": "c"}]})).unwrap();
    let facts = ["quorum", "acks", "version"].map(|name| answer.body[name].clone());
    assert_eq!((answer.status, facts), (200, [json!(2), json!(2), json!(last + 3)]), "{answer:?}");
    check_refusals(writer);
}

/// Bad input is refused, and changes nothing.
fn check_refusals(writer: &Process) {
    let before = writer.health()["version"].clone();
    let read = json!({"op": "read", "key": "c"});
    for (transaction, expected) in [
        (json!({"then": [{"op": "write", "key": "x", "value": 1}, {"op": "delete", "key": "x"}]}), "twice"),
        (json!({"if": [{"key": "x"}], "then": [{"op": "write", "key": "x", "value": 1}]}), "exactly one of"),
        (json!({"if": [{"key": "x", "version": 1, "exists": true}]}), "exactly one of"),
        (json!({"then": [{"op": "write", "key": "x"}]}), "needs a `value`"),
        (json!({"then": [{"op": "write", "key": "", "value": 1}]}), "empty"),
        (json!({"then": [{"op": "write", "key": "x", "value": 1, "ttl": "1ms"}]}), "from 1s"),
        (
            json!({"then": [{"op": "write", "key": "x", "value": 1, "lifetime": 3}]}),
            "unknown field `lifetime`",
        ),
        (json!({"when": []}), "when"),
        (json!({"else": vec![read; 129]}), "TXN_OPS_MAX"),
        (json!([]), "object"),
    ] {
        let answer = transact(writer, &transaction);
        let message = answer.body["message"].as_str().unwrap_or_default();
        assert!(answer.status == 400 && message.contains(expected), "{transaction}: {answer:?}");
    }
    assert_eq!(writer.post("/txn?quorum=99", &json!({"then": []})).unwrap().status, 400);
    assert_eq!(writer.post("/txn?if_version=1", &json!({})).unwrap().status, 400);
    assert_eq!(writer.health()["version"], before);
    // Two of these are more than a transaction may read.
    let large = "x".repeat(600_000);
    for key in ["large1", "large2"] {
        assert_eq!(writer.post("/write", &json!({"key": key, "value": large})).unwrap().status, 200);
    }
    let answer = transact(
        writer,
        &json!({"then": [
            {"op": "write", "key": "x", "value": 1}, {"op": "read", "key": "large1"}, {"op": "read", "key": "large2"},
        ]}),
    );
    assert!(answer.status == 400 && answer.body["message"].as_str().unwrap().contains("1 MiB"), "{answer:?}");
    assert_eq!(writer.get("/read?key=x").unwrap().status, 404);
}

#[test]
fn transactions_do_what_they_say_in_quorum_mode() {
    check_transactions(&Cluster::start(2, 1, &[]), 0);
    let cluster = Cluster::start(2, 1, &[]);
    assert_eq!(
        transact(&cluster.nodes[1], &json!({})).status,
        421,
        "a follower of a fixed leader takes none"
    );
}

#[test]
fn transactions_do_what_they_say_in_raft_mode() {
    let members = Members::started(3, &[]);
    check_transactions(&members, members.leader());
    let members = Members::started(3, &[]);
    check_transactions(&members, (members.leader() + 1) % 3);
}

/// Writes `a`, then three keys in one step, then `a` again, then two keys in one step: versions 1 to 7.
fn write_groups(node: &Process) {
    for keys in [&["a"][..], &["b", "c", "d"], &["a"], &["b", "c"]] {
        let writes = keys.iter().map(|key| json!({"op": "write", "key": key, "value": 1}));
        match keys {
            [key] => drop(node.post("/write", &json!({"key": key, "value": 1})).unwrap()),
            _ => drop(done(node, &json!({"then": writes.collect::<Vec<_>>()}))),
        }
    }
}

#[test]
fn a_page_of_the_backlog_never_cuts_a_transaction() {
    let cluster = Cluster::start(1, 1, &[]);
    write_groups(&cluster.nodes[0]);
    let group = |version: u64| match version {
        2..=4 => json!([2, 4]),
        6 | 7 => json!([6, 7]),
        _ => Value::Null,
    };
    for (query, versions) in [
        ("from=1&limit=2", 1..=1),
        ("from=1&limit=3", 1..=1),
        ("from=1&limit=4", 1..=4),
        ("from=2&limit=1", 2..=4),
        ("from=3&limit=1", 2..=4),
        ("from=4&limit=5", 2..=5),
        ("from=5", 5..=7),
        ("limit=1", 6..=7),
        ("limit=5", 5..=7),
        ("limit=6", 2..=7),
    ] {
        let page = cluster.nodes[0].get(&format!("/api/logs?{query}")).unwrap().body;
        let lines = page["entries"].as_array().unwrap().iter();
        let shown: Vec<Value> = lines.map(|line| json!([line["index"], line["group"]])).collect();
        let expected: Vec<Value> = versions.clone().map(|version| json!([version, group(version)])).collect();
        assert_eq!((shown, &page["next"]), (expected, &json!(versions.end() + 1)), "{query}");
    }
}

#[test]
fn the_log_of_raft_mode_says_which_versions_belong_together() {
    let members = Members::started(3, &[]);
    let leader = &members.nodes[members.leader()];
    write_groups(leader);
    let lease = leader.post("/lease", &json!({"ttl": "1h"})).unwrap().body["lease"].clone();
    // Version 8 begins it. Each key takes two, of which the first ties it to the lease.
    for key in ["e", "f"] {
        let target = format!("/write?lease={}", lease.as_str().unwrap());
        assert_eq!(leader.post(&target, &json!({"key": key, "value": 1})).unwrap().status, 200);
    }
    assert_eq!(leader.post("/lease/revoke", &json!({"lease": lease})).unwrap().status, 200);
    let (mut from, mut shown) = (leader.get("/api/logs?limit=1").unwrap().body["first"].clone(), Vec::new());
    loop {
        let page = leader.get(&format!("/api/logs?from={from}&limit=1")).unwrap().body;
        let lines = page["entries"].as_array().unwrap();
        let Some(line) = lines.first() else { break };
        assert_eq!(lines.len(), 1, "a transaction is one line: {page}");
        if !line["version"].is_null() {
            shown.push(json!([line["version"], line["group"]]));
        }
        from = page["next"].clone();
    }
    let expected = json!([
        [1, null],
        [4, [2, 4]],
        [5, null],
        [7, [6, 7]],
        [8, null],
        [10, [9, 10]],
        [12, [11, 12]],
        [15, [13, 15]],
    ]);
    assert_eq!(json!(shown), expected);
}

const ACCOUNTS: u64 = 6;
const IN_EACH: u64 = 100;

fn account(number: u64) -> String {
    // Far apart: other keys are between them, so that a listing of all needs several pages.
    format!("account/{number}")
}

fn another_pair(rng: &mut fastrand::Rng) -> (u64, u64) {
    let from = rng.u64(..ACCOUNTS);
    (from, (from + rng.u64(1..ACCOUNTS)) % ACCOUNTS)
}

/// Moves money between accounts until `is_over`, and counts how often that was done.
fn transfer(node: &Process, seed: u64, is_over: &AtomicBool, count: &AtomicU64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut known: BTreeMap<u64, u64> = BTreeMap::new();
    let (mut from, mut to) = (0, 1);
    while !is_over.load(Ordering::Relaxed) {
        let [has, gets] = [from, to].map(|number| known.get(&number).copied().unwrap_or(IN_EACH));
        if has == 0 {
            (from, to) = another_pair(&mut rng);
            continue;
        }
        let amount = rng.u64(1..=has);
        let [from_key, to_key] = [from, to].map(account);
        let transaction = json!({
            "if": [{"key": from_key, "value": has}, {"key": to_key, "value": gets}],
            "then": [
                {"op": "write", "key": from_key, "value": has - amount},
                {"op": "write", "key": to_key, "value": gets + amount},
            ],
            "else": [{"op": "read", "key": from_key}, {"op": "read", "key": to_key}],
        });
        let Ok(answer) = node.post("/txn", &transaction) else { continue };
        if answer.status != 200 {
            // Either nobody knows whether it was done, or nothing can be done now: the next attempt shows what is there.
            continue;
        }
        if answer.body["succeeded"] == true {
            known.extend([(from, has - amount), (to, gets + amount)]);
            count.fetch_add(1, Ordering::Relaxed);
            (from, to) = another_pair(&mut rng);
        } else {
            let read = |nth: usize| answer.body["results"][nth]["value"].as_u64().unwrap();
            known.extend([(from, read(0)), (to, read(1))]);
        }
    }
}

/// The money in all accounts, as one listing shows it.
fn total(data: &Value) -> u64 {
    let data = data["data"].as_object().unwrap();
    let accounts = (0..ACCOUNTS).map(|number| data[&account(number)]["value"].as_u64().unwrap());
    accounts.sum()
}

/// The same as a backup of a node shows it.
fn total_of_backup(node: &Process, folder: &Folder) -> u64 {
    let file = folder.file("backup");
    save(node, &file);
    let entries = keys_of(&file).into_iter().map(|line| serde_json::from_str::<Value>(&line).unwrap());
    let accounts: Vec<String> = (0..ACCOUNTS).map(account).collect();
    let values = entries.filter(|entry| accounts.iter().any(|account| entry["key"] == **account));
    values.map(|entry| entry["value"].as_u64().unwrap()).sum()
}

/// Clients at `writers` move money, while every node is asked again and again how much there is. `disturb` does what it wants
/// meanwhile.
fn check_totals(cluster: &Cluster, writers: &[usize], disturb: impl FnOnce()) {
    turns::take_a_core();
    let first = &cluster.nodes[writers[0]];
    let operations =
        (0..ACCOUNTS).map(|number| json!({"op": "write", "key": account(number), "value": IN_EACH}));
    let begun = done(first, &json!({"then": operations.collect::<Vec<_>>()}))["version"].clone();
    for number in 0..300 {
        // Between the accounts.
        let key = format!("account/{}/{number}", number % ACCOUNTS);
        assert_eq!(first.post("/write", &json!({"key": key, "value": 0})).unwrap().status, 200);
    }
    for node in &cluster.nodes {
        assert_eq!(node.get(&format!("/read?key=account/0&min_version={begun}")).unwrap().status, 200);
    }
    let (is_over, count, listings) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|threads| {
        let (is_over, count, listings) = (&is_over, &count, &listings);
        for client in 0..6 {
            let node = &cluster.nodes[writers[client % writers.len()]];
            threads.spawn(move || transfer(node, client as u64, is_over, count));
        }
        for node in &cluster.nodes {
            threads.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    match node.get("/data?prefix=account/") {
                        Ok(answer) if answer.status == 200 => {
                            assert_eq!(
                                total(&answer.body),
                                ACCOUNTS * IN_EACH,
                                "a part of a transaction is shown"
                            );
                            listings.fetch_add(1, Ordering::Relaxed);
                        }
                        // It was killed, or is not complete again yet.
                        _ => thread::sleep(Duration::from_millis(20)),
                    }
                }
            });
        }
        let _end = SetOnDrop(is_over);
        disturb();
        let folder = Folder::new();
        for node in cluster.nodes.iter().flat_map(|node| vec![node; size(2, 5)]) {
            node.wait_ready();
            assert_eq!(
                total_of_backup(node, &folder),
                ACCOUNTS * IN_EACH,
                "a part of a transaction is saved"
            );
        }
        until("there were many transfers and listings", || {
            let seen = [count, listings].map(|counter| counter.load(Ordering::Relaxed));
            if seen.iter().all(|count| *count > 50) { Ok(()) } else { Err(format!("{seen:?}")) }
        });
    });
}

/// Keeps out listings, snapshots and batches that hold a part of a transaction.
/// Shows Q20.
#[test]
fn no_node_ever_shows_a_part_in_quorum_mode() {
    let cluster = Cluster::start(3, 2, &[("WRITE_TIMEOUT", "500ms")]);
    check_totals(&cluster, &[0], || {
        thread::sleep(Duration::from_millis(700));
        // It gets a snapshot when it comes back.
        cluster.nodes[3].freeze();
        thread::sleep(Duration::from_millis(700));
        cluster.nodes[3].thaw();
        thread::sleep(Duration::from_millis(700));
    });
    let data = cluster.converged(&[0, 1, 2, 3]);
    assert!(data.len() > 300);
}

/// Shows Q20.
#[test]
fn no_member_ever_shows_a_part_when_leaders_freeze() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    check_totals(&members, &others, || {
        thread::sleep(Duration::from_millis(500));
        members.nodes[leader].freeze();
        thread::sleep(Duration::from_millis(1_500));
        members.nodes[leader].thaw();
        thread::sleep(Duration::from_millis(500));
    });
}

/// Writes the next number to five keys in one step, again and again, until the leader is killed. Meanwhile `fresh` reads, at any node, show
/// every transaction that was acknowledged, in whichever key. Afterwards all nodes have one number in all of them, and none that is older than
/// the last one acknowledged.
fn check_killed_leader(cluster: &mut Cluster, leader: usize, last: &AtomicU64, fresh: &str) {
    let addr = cluster.nodes[leader].addr();
    let readers: Vec<Client> =
        cluster.nodes.iter().map(|node| Client::new(node.addr(), TIME_LIMIT)).collect();
    let begun = last.load(Ordering::Relaxed);
    let (sent, done) = (AtomicU64::new(0), AtomicU64::new(begun));
    let (is_over, read) = (AtomicBool::new(false), AtomicU64::new(0));
    thread::scope(|threads| {
        threads.spawn(|| {
            let mut readers = readers;
            for key in (0..5).cycle() {
                for reader in &mut readers {
                    if is_over.load(Ordering::Relaxed) {
                        return;
                    }
                    let least = done.load(Ordering::Relaxed);
                    let target = format!("/read?key=part/{key}&{fresh}");
                    // The leader may be killed meanwhile.
                    let Ok(answer) = reader.send("GET", &target, None) else { continue };
                    if answer.status == 200 && least > begun {
                        assert!(answer.body["value"].as_u64() >= Some(least), "{least} is done: {answer:?}");
                        read.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        });
        threads.spawn(|| {
            let mut client = Client::new(addr, TIME_LIMIT);
            for number in done.load(Ordering::Relaxed) + 1.. {
                sent.store(number, Ordering::Relaxed);
                let writes =
                    (0..5).map(|key| json!({"op": "write", "key": format!("part/{key}"), "value": number}));
                let body = json!({"then": writes.collect::<Vec<_>>()}).to_string();
                match client.send("POST", "/txn", Some(&body)) {
                    Ok(answer) if answer.status == 200 => done.store(number, Ordering::Relaxed),
                    _ => return,
                }
            }
        });
        let end = SetOnDrop(&is_over);
        let goal = begun + fastrand::u64(5..50);
        until("transactions are acknowledged, and read", || {
            let seen = [&done, &read].map(|count| count.load(Ordering::Relaxed));
            if seen[0] >= goal && seen[1] >= 20 { Ok(()) } else { Err(format!("{seen:?} of {goal}")) }
        });
        drop(end);
        cluster.kill(&[leader]);
    });
    cluster.restart(&[leader]);
    cluster.nodes.iter().for_each(Process::wait_ready);
    let all: Vec<usize> = (0..cluster.nodes.len()).collect();
    let data = cluster.converged(&all);
    let numbers: Vec<u64> = data.values().map(|(_, number)| *number).collect();
    let [done, sent] = [done, sent].map(AtomicU64::into_inner);
    assert!(
        numbers.len() == 5 && numbers.iter().all(|number| *number == numbers[0]),
        "a part is left: {data:?}"
    );
    assert!((done..=sent).contains(&numbers[0]), "{numbers:?}, and {done} was acknowledged of {sent}");
    last.store(sent, Ordering::Relaxed);
}

#[test]
fn a_killed_leader_leaves_all_or_nothing_in_quorum_mode() {
    let (mut cluster, last) = (Cluster::start(3, 2, &[]), AtomicU64::new(0));
    // More nodes than may lack what two followers hold.
    (0..4).for_each(|_| check_killed_leader(&mut cluster, 0, &last, "quorum=2"));
}

#[test]
fn a_killed_leader_leaves_all_or_nothing_in_raft_mode() {
    let (mut members, last) = (Members::started(3, &[]), AtomicU64::new(0));
    for _ in 0..4 {
        let leader = members.leader();
        check_killed_leader(&mut members, leader, &last, "consistency=linearizable");
    }
}
