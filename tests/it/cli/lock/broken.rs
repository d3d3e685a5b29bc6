//! Holders whose key is deleted or replaced. Their TTL is so long that no renewal is due during a test.

use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::{Journal, end, start, urls};
use crate::features::leases::in_both_modes;
use crate::support::command::{pid_of, quorate, wait_until};
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process};
use crate::support::proxy::Proxies;

/// Starts a holder of `job`, whose command exits with 0 at SIGTERM.
fn hold(urls: &str) -> Child {
    let journal = Journal::new();
    let script = format!("trap 'exit 0' TERM; {}while :; do sleep 0.05; done", journal.append("begun"));
    let holder = start(urls, &["--ttl", "1h"], &script);
    journal.wait_for(1);
    holder
}

/// Gives the lock to somebody else, and checks that this is what ends its holder.
fn replace(holder: Child, leader: &Process) {
    leader.write_eventually("job", json!({"holder": "the next", "id": "1"}));
    let (code, said) = end(holder);
    assert!(code == 6 && said.contains("gets SIGTERM: the next has it"), "{code}: {said}");
}

fn wait_for_watch(cluster: &Cluster) {
    let is_watched = |node: &Process| node.is_started() && node.metric("quorate_watches") > 0.0;
    assert!(wait_until(|| cluster.nodes.iter().any(is_watched)), "the holder does not watch");
}

/// Keeps out two jobs that ran side by side until the first one's next renewal.
#[test]
fn a_holder_ends_when_its_key_is_deleted() {
    in_both_modes(&[], |cluster, leader, _| {
        let leader = &cluster.nodes[leader];
        let holder = hold(&urls(cluster));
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
fn a_holder_and_its_watch_outlast_a_restart_of_the_leader() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let holder = hold(&cluster.nodes[0].url());
    wait_for_watch(&cluster);
    // The next leader's history begins after this write, and so after the position of the watch.
    cluster.nodes[0].write("", "other", 1);

    cluster.kill(&[0]);
    cluster.restart(&[0]);
    cluster.nodes[0].wait_ready();
    wait_for_watch(&cluster);
    replace(holder, &cluster.nodes[0]);
}

#[test]
fn a_holder_and_its_watch_outlast_a_failover() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let other = (leader + 1) % 3;
    let holder = hold(&[leader, other].map(|node| members.nodes[node].url()).join(","));
    wait_for_watch(&members);

    members.kill(&[leader]);
    wait_for_watch(&members);
    replace(holder, &members.nodes[other]);
}

/// A node with another history may report changes that the cluster does not have.
#[test]
fn a_false_event_does_not_end_a_holder() {
    let cluster = Cluster::start(1, 1, &[]);
    let leader = &cluster.nodes[0];
    let has_lied = AtomicBool::new(false);
    let lie_once = move |_: &[u8], response: Vec<u8>| {
        let text = String::from_utf8(response).unwrap();
        if text.contains(r#""event":"put""#) && !has_lied.swap(true, Ordering::Relaxed) {
            return text.replace(r#""id""#, r#""no""#).into_bytes();
        }
        text.into_bytes()
    };
    let proxies = Proxies::new();
    let holder = hold(&proxies.rewriting(leader.addr(), Arc::new(lie_once)).to_string());

    let read = || leader.get("/read?key=job").unwrap().ok();
    let version = leader.write("?ttl=1h", "job", &read()["value"]);
    assert!(wait_until(|| read()["version"] != version), "the holder does not renew");

    kill_process(pid_of(holder.id()), Signal::TERM).unwrap();
    let (code, said) = end(holder);
    assert_eq!(code, 0, "{said}");
}
