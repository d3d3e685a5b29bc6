//! Holders whose key is deleted or replaced. Their TTL is so long that no renewal is due during a test.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::{Journal, end, start, urls};
use crate::features::leases::in_both_modes;
use crate::support::command::{pid_of, quorate, run, wait_until};
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process};
use crate::support::proxy::Proxies;

/// Starts a holder of `job`, whose command exits with 0 at SIGTERM. Returns it with its fencing token.
fn hold(urls: &str) -> (Child, u64) {
    let journal = Journal::new();
    let script = format!(
        "trap 'exit 0' TERM; {}while :; do sleep 0.05; done",
        journal.append("$QUORATE_FENCING_TOKEN")
    );
    let holder = start(urls, &["--ttl", "1h"], &script);
    (holder, journal.wait_for(1).parse().unwrap())
}

/// Gives the lock to somebody else, and checks that this is what ends its holder.
fn replace(holder: Child, leader: &Process) {
    leader.write_eventually("job", json!({"holder": "the next", "id": "1"}));
    let (code, said) = end(holder);
    assert!(code == 6 && said.contains("gets SIGTERM: the next has it"), "{code}: {said}");
}

fn polls(node: &Process) -> usize {
    let metrics = node.text("GET", "/metrics", None).1;
    let line = metrics.lines().find(|line| line.contains(r#"route="/read",code="200""#));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as usize)
}

fn wait_for_poll(node: &Process) {
    assert!(wait_until(|| polls(node) > 0), "the holder does not poll");
}

/// Keeps out two jobs that ran side by side until the first one's next renewal.
#[test]
fn a_holder_ends_when_its_key_is_deleted() {
    in_both_modes(&[("MAX_WATCHES", "0")], |cluster, leader, _| {
        let leader = &cluster.nodes[leader];
        let (holder, _) = hold(&urls(cluster));
        let mut elect = quorate(&["elect", "app", "--ttl", "1h", "--url", &urls(cluster)], &[]);
        let elected = elect.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        assert!(wait_until(|| leader.get("/read?key=app").unwrap().status == 200));

        for (key, process, expected) in [("job", holder, 6), ("app", elected, 5)] {
            leader.post("/delete", &json!({"key": key})).unwrap().ok();
            let (code, said) = end(process);
            assert!(code == expected && said.contains("was deleted"), "{code}: {said}");
        }
    });
}

#[test]
fn a_holder_and_its_polls_outlast_a_restart_of_the_leader() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let (holder, _) = hold(&cluster.nodes[0].url());
    wait_for_poll(&cluster.nodes[0]);

    cluster.kill(&[0]);
    cluster.restart(&[0]);
    cluster.nodes[0].wait_ready();
    wait_for_poll(&cluster.nodes[0]);
    replace(holder, &cluster.nodes[0]);
}

#[test]
fn a_holder_and_its_polls_outlast_a_failover() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let other = (leader + 1) % 3;
    let (holder, _) = hold(&[leader, other].map(|node| members.nodes[node].url()).join(","));
    wait_for_poll(&members.nodes[leader]);

    members.kill(&[leader]);
    wait_for_poll(&members.nodes[other]);
    replace(holder, &members.nodes[other]);
}

/// A node that lags may still show the previous holder.
#[test]
fn a_stale_read_does_not_end_a_holder() {
    let cluster = Cluster::start(1, 1, &[]);
    let leader = &cluster.nodes[0];
    let has_lied = AtomicBool::new(false);
    let lie_once = move |request: &[u8], response: Vec<u8>| {
        let text = String::from_utf8(response).unwrap();
        if request.starts_with(b"GET /read") && !has_lied.swap(true, Ordering::Relaxed) {
            return text.replace(r#""id""#, r#""no""#).into_bytes();
        }
        text.into_bytes()
    };
    let proxies = Proxies::new();
    let (holder, token) = hold(&proxies.rewriting(leader.addr(), Arc::new(lie_once)).to_string());

    let is_renewed = || leader.get("/read?key=job").unwrap().ok()["version"].as_u64() > Some(token);
    assert!(wait_until(is_renewed), "the holder does not renew");

    kill_process(pid_of(holder.id()), Signal::TERM).unwrap();
    let (code, said) = end(holder);
    assert_eq!(code, 0, "{said}");
}

/// Keeps out holders whose connections are never idle, so that the node has none left for other clients.
#[test]
fn more_holders_than_connections_leave_room_for_other_clients() {
    // Clients get 24 of them.
    let cluster = Cluster::start(1, 1, &[("MAX_CONNECTIONS", "32")]);
    let url = cluster.nodes[0].url();
    let elect = |nth| {
        let mut command = quorate(&["elect", &format!("app{nth}"), "--ttl", "1h", "--wait", "20s"], &[]);
        command.args(["--url", &url]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };

    let mut holders = Vec::from_iter((0..28).map(elect));
    let leads = |holder: &mut Child| BufReader::new(holder.stdout.as_mut().unwrap()).lines().next().is_some();
    let all_lead = holders.iter_mut().all(leads);
    // Other clients come once the holders have polled for a while.
    let all_poll = wait_until(|| polls(&cluster.nodes[0]) >= 4 * holders.len());
    let (code, _, said) = run(&["put", "k", "1", "--url", &url], &[]);
    let stop = |holder: Child| {
        kill_process(pid_of(holder.id()), Signal::TERM).unwrap();
        end(holder)
    };
    let ends = Vec::from_iter(holders.into_iter().map(stop));

    assert!(all_lead && all_poll && code == 0, "{code}: {said}");
    assert!(ends.iter().all(|(code, _)| *code == 0), "{ends:?}");
}
