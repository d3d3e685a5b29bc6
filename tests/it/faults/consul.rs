//! Consul's API at all nodes while leaders are killed.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::consul::{Consul, ask, done, session, text_of};
use crate::support::processes::{Client, TIME_LIMIT, until};
use crate::support::{size, turns};

/// Clients that append unique numbers to lists, and take turns at a lock.
#[derive(Default)]
struct Contest {
    is_over: AtomicBool,
    numbers: AtomicUsize,
    /// The list, the number, and whether its client was told that it is stored.
    told: Mutex<Vec<(&'static str, usize, bool)>>,
    holders: AtomicUsize,
    /// Appends by compare-and-swap, appends by transactions, and locks.
    successes: [AtomicUsize; 3],
}

/// Ends the clients, also when the test fails.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// `None` if the outcome is unknown.
fn send(client: &mut Client, method: &str, target: &str, body: &str) -> Option<(u16, Value)> {
    match client.send_text(method, target, Some(body)) {
        Ok((status @ (200 | 409), text)) => return Some((status, serde_json::from_str(&text).unwrap())),
        Ok((500, text)) => assert!(!text.starts_with("invalid session"), "{text}"),
        Ok(other) => panic!("{target}: {other:?}"),
        Err(_) => {}
    }
    std::thread::sleep(Duration::from_millis(20));
    None
}

impl Contest {
    /// Appends to `one` by compare-and-swap, or to both keys below `two/` by a transaction.
    fn append(&self, client: &mut Client, list: &'static str) -> Option<()> {
        let (_, entries) = send(client, "GET", &format!("/v1/kv/{list}?recurse"), "")?;
        let (entries, number) = (entries.as_array().unwrap(), self.numbers.fetch_add(1, Ordering::Relaxed));
        assert!(entries.iter().all(|entry| entry["Value"] == entries[0]["Value"]), "{entries:?}");
        let longer = format!("{} {number}", text_of(&entries[0]));
        let is_stored = if list == "one" {
            send(client, "PUT", &format!("/v1/kv/one?cas={}", entries[0]["ModifyIndex"]), &longer)?.1 == true
        } else {
            let swap = |entry: &Value| {
                let value = STANDARD.encode(&longer);
                json!({"KV": {"Verb": "cas", "Key": entry["Key"], "Index": entry["ModifyIndex"], "Value": value}})
            };
            send(client, "PUT", "/v1/txn", &Value::from_iter(entries.iter().map(swap)).to_string())?.0 == 200
        };
        self.told.lock().push((list, number, is_stored));
        self.successes[usize::from(list != "one")].fetch_add(is_stored.into(), Ordering::Relaxed);
        Some(())
    }

    fn lock(&self, client: &mut Client, id: &str) -> Option<()> {
        if send(client, "PUT", &format!("/v1/kv/lock?acquire={id}"), id)?.1 == true {
            assert_eq!(self.holders.fetch_add(1, Ordering::SeqCst), 0, "the lock has two holders");
            if let Some((_, entries)) = send(client, "GET", "/v1/kv/lock", "") {
                assert_eq!(entries[0]["Session"], id);
            }
            self.holders.fetch_sub(1, Ordering::SeqCst);
            self.successes[2].fetch_add(1, Ordering::Relaxed);
            assert_eq!(send(client, "PUT", &format!("/v1/kv/lock?release={id}"), "")?.1, true);
        }
        Some(())
    }

    fn compete(&self, addr: SocketAddr, id: &str) {
        let mut client = Client::new(addr, TIME_LIMIT);
        while !self.is_over.load(Ordering::Relaxed) {
            self.append(&mut client, "one");
            self.append(&mut client, "two/");
            self.lock(&mut client, id);
        }
    }

    fn wait_for_successes(&self) {
        for count in &self.successes {
            let goal = count.load(Ordering::Relaxed) + size(5, 30);
            until("clients succeed", || {
                (count.load(Ordering::Relaxed) >= goal)
                    .then_some(())
                    .ok_or_else(|| format!("{:?}", self.successes))
            });
        }
    }
}

fn lose_leaders(mode: &str) {
    turns::take_a_core();
    let (mut consul, contest) = (Consul::start(mode, &[]), Contest::default());
    for key in ["one", "two/a", "two/b"] {
        done(consul.follower(), &format!("PUT /v1/kv/{key}"), "");
    }
    let clients = consul.cluster.nodes.iter().flat_map(|node| [node; 2]);
    let clients = Vec::from_iter(clients.map(|node| (node.addr(), session(node, r#"{"TTL":"10m"}"#))));
    std::thread::scope(|scope| {
        let _over = Over(&contest.is_over);
        for (addr, id) in &clients {
            scope.spawn(|| contest.compete(*addr, id));
        }
        for _ in 0..size(1, 5) {
            contest.wait_for_successes();
            let leader = consul.leader();
            consul.cluster.kill(&[leader]);
            consul.cluster.restart(&[leader]);
        }
        consul.leader();
        contest.wait_for_successes();
    });
    for list in ["one", "two/"] {
        let text = text_of(&done(consul.follower(), &format!("GET /v1/kv/{list}?recurse"), "")[0]);
        let stored = Vec::from_iter(text.split_whitespace().map(|number| number.parse::<usize>().unwrap()));
        for (_, number, is_stored) in contest.told.lock().iter().filter(|(own, ..)| *own == list) {
            assert_eq!(stored.contains(number), *is_stored, "{number} in {list}");
        }
    }
}

#[test]
fn no_update_is_lost_and_no_lock_has_two_holders_in_quorum_mode() {
    lose_leaders("quorum");
}

#[test]
fn no_update_is_lost_and_no_lock_has_two_holders_in_raft_mode() {
    lose_leaders("raft");
}

/// A writer of the held key must not postpone the end either. Only the earliest time of the end is checked.
fn outlive_a_leader(mode: &str) {
    let (mut consul, life) = (Consul::start(mode, &[]), Duration::from_secs(2));
    let (leader, created) = (consul.leader(), Instant::now());
    let id = session(consul.follower(), r#"{"TTL":"1s","LockDelay":"1m"}"#);
    let locked = ask(consul.follower(), &format!("PUT /v1/kv/lock?acquire={id}"), "");
    std::thread::sleep(life / 4);
    let killed = Instant::now();
    consul.cluster.kill(&[leader]);
    // On a machine that has stalled, it may have ended before.
    let is_in_time = created.elapsed() < life;
    assert!(!is_in_time || locked.body == "true", "{locked:?}");
    consul.cluster.restart(&[leader]);
    let (node, mut count) = (consul.follower(), 0);
    until("the session ends", || {
        count += 1;
        ask(node, "PUT /v1/kv/lock", &count.to_string());
        let response = ask(node, "GET /v1/kv/lock", "");
        (response.status == 200 && !response.body.contains(&id)).then_some(()).ok_or(response.body)
    });
    assert!(if is_in_time { killed } else { created }.elapsed() >= life);
    assert_eq!(ask(node, &format!("PUT /v1/session/renew/{id}"), "").status, 404);
    let next = format!("PUT /v1/kv/lock?acquire={}", session(node, ""));
    assert_eq!(done(node, &next, ""), locked.body != "true", "a lock delay follows the end of a holder");
}

#[test]
fn a_session_gets_its_whole_life_again_from_a_restarted_leader() {
    outlive_a_leader("quorum");
}

#[test]
fn a_session_gets_its_whole_life_again_from_an_elected_leader() {
    outlive_a_leader("raft");
}

#[test]
fn without_a_quorum_nothing_is_false_and_stale_reads_work() {
    Consul::in_both_modes(&[("WRITE_TIMEOUT", "500ms"), ("READ_TIMEOUT", "500ms")], |consul| {
        let survivor = (consul.leader() + 1) % 3;
        let node = &consul.cluster.nodes[survivor];
        until("the follower has the key", || {
            ask(node, "PUT /v1/kv/k", "v");
            (node.get("/read?key=k")?.status == 200).then_some(()).ok_or_else(String::new)
        });
        consul.cluster.kill(&[(survivor + 1) % 3, (survivor + 2) % 3]);
        let node = &consul.cluster.nodes[survivor];
        for line in ["PUT /v1/kv/k?cas=0", "GET /v1/kv/k"] {
            let response = ask(node, line, "");
            assert_eq!(
                (response.status, response.header("content-type")),
                (500, Some("text/plain; charset=utf-8"))
            );
        }
        assert_eq!(ask(node, "GET /v1/kv/k?stale&raw", "").body, "v");
    });
}
