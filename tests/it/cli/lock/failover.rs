//! Commands that read or wait for changes, while the node that they ask is frozen or cut off.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::{Candidate, Journal, end, start};
use crate::features::backup::save;
use crate::support::command::{pid_of, quorate, run};
use crate::support::members::Members;
use crate::support::processes::{Cluster, PROGRAM, Process, until};
use crate::support::proxy::Proxies;

const FAULTS: [(&str, &str); 2] = [("ALLOW_FAULTS", "1"), ("CLUSTER_TOKEN", "")];

/// Drops all messages between one node and the others. Clients still reach it.
fn cut_off(cluster: &Cluster, alone: usize) {
    let cut = |from: &Process, to: &Process| {
        let path = format!("/faults/{}", to.health()["node_id"].as_str().unwrap());
        until("the link is cut", || match from.text("PUT", &path, Some(r#"{"cut":"both"}"#)) {
            (200, _) => Ok(()),
            (_, body) => Err(body),
        });
    };
    for other in (0..cluster.nodes.len()).filter(|other| *other != alone) {
        cut(&cluster.nodes[other], &cluster.nodes[alone]);
        cut(&cluster.nodes[alone], &cluster.nodes[other]);
    }
}

/// `lost` is asked first, and is lost while a watcher, a waiter and a candidate wait there.
fn check_failover(cluster: &Cluster, leader: usize, lost: usize, lose: impl Fn()) {
    let order = [lost, 3 - leader - lost, leader];
    let urls = order.map(|node| cluster.nodes[node].url()).join(",");
    let (leader, journal) = (&cluster.nodes[leader], Journal::new());
    let put = |value: u64| {
        let written = leader.post("/write", &json!({"key": "k", "value": value})).unwrap();
        format!("{}\tput\tk\t{value}", written.body["version"].as_u64().unwrap())
    };
    let holder =
        start(&leader.url(), &["--ttl", "1h"], &format!("{}exec sleep 100", journal.append("begun")));
    journal.wait_for(1);
    let leads = json!({"key": "app", "value": {"holder": "a", "id": "a"}});
    assert_eq!(leader.post("/write", &leads).unwrap().status, 200);
    // Its TTL is so long that only the watch can wake it.
    let mut waiter = start(&urls, &["--ttl", "1h", "--timeout", "2s"], "exit 42");
    let mut said = BufReader::new(waiter.stderr.as_mut().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().ends_with("waiting")));
    let mut candidate = Candidate::start(&urls, "b");
    assert!((&mut candidate.stderr).lines().any(|line| line.unwrap().ends_with("waiting")));
    let args = ["watch", "--key", "k", "--from", "0", "--timeout", "2s", "--url", &urls];
    let mut watcher = quorate(&args, &[]).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut changes = BufReader::new(watcher.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(Some(put(0)), changes.next());

    lose();
    let written: Vec<String> = (1..=5).map(put).collect();
    rustix::process::kill_process(pid_of(holder.id()), rustix::process::Signal::TERM).unwrap();
    assert_eq!(end(holder).0, 143);
    assert_eq!(leader.post("/delete", &json!({"key": "app"})).unwrap().status, 200);
    let (code, said) = end(waiter);
    assert_eq!(code, 42, "{said}");
    candidate.elected();
    candidate.stop();
    assert_eq!(changes.by_ref().take(5).collect::<Vec<_>>(), written);
    assert_eq!(Some(put(6)), changes.next(), "none is repeated");
    watcher.kill().unwrap();
    watcher.wait().unwrap();
}

#[test]
fn waiters_leave_a_frozen_node() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    let lost = (leader + 1) % 3;
    check_failover(&members, leader, lost, || members.nodes[lost].freeze());
}

#[test]
fn waiters_leave_a_member_that_is_cut_off() {
    let members = Members::started(3, &FAULTS);
    let leader = members.leader();
    let lost = (leader + 1) % 3;
    check_failover(&members, leader, lost, || cut_off(&members, lost));
}

#[test]
fn waiters_leave_a_follower_that_is_cut_off() {
    let cluster = Cluster::start(2, 1, &FAULTS);
    check_failover(&cluster, 0, 1, || {
        let path = format!("/faults/{}", cluster.nodes[1].health()["node_id"].as_str().unwrap());
        assert_eq!(cluster.nodes[0].text("PUT", &path, Some(r#"{"cut":"both"}"#)).0, 200);
    });
}

/// `k` is 100, but 45 at node 1, which is cut off.
fn with_stale_follower() -> Cluster {
    let cluster = Cluster::start(2, 1, &[FAULTS[0], FAULTS[1], ("READ_TIMEOUT", "200ms")]);
    cluster.nodes[0].write("?quorum=2", "k", 45);
    let path = format!("/faults/{}", cluster.nodes[1].health()["node_id"].as_str().unwrap());
    assert_eq!(cluster.nodes[0].text("PUT", &path, Some(r#"{"cut":"both"}"#)).0, 200);
    cluster.nodes[0].write("", "k", 100);
    cluster
}

/// Keeps out the old value of a follower that responded sooner than the leader, and a whole timeout for a frozen leader.
#[test]
fn a_stale_node_does_not_overtake_a_slow_one() {
    let (cluster, proxies) = (with_stale_follower(), Proxies::new());
    let delay = |_: &[u8], response: Vec<u8>| {
        std::thread::sleep(Duration::from_millis(600));
        response
    };
    let slow = proxies.rewriting(cluster.nodes[0].addr(), Arc::new(delay));
    let urls = format!("{slow},{}", cluster.nodes[1].url());
    assert_eq!(run(&["get", "k", "--local", "--url", &urls], &[]).1, "100\n");
    cluster.nodes[0].freeze();
    for options in
        [&["--timeout", "1h"][..], &["--timeout", "2s"], &["--timeout", "1h", "--min-version", "1"]]
    {
        let (_, value, said) =
            run(&[&["get", "k", "--local"][..], options].concat(), &[("QUORATE_URL", urls.as_str())]);
        assert!(value == "45\n" && said.contains(&slow.to_string()), "{options:?}: {value}{said}");
    }
}

/// No node can be confirmed as up to date then, although the leader is up.
#[test]
fn a_read_passes_a_frozen_node_while_writes_are_stopped() {
    let cluster = Cluster::start(2, 2, &[]);
    cluster.nodes[0].write("", "k", 1);
    cluster.nodes[1].freeze();
    let urls = format!("{},{}", cluster.nodes[1].url(), cluster.nodes[2].url());
    assert_eq!(run(&["get", "k", "--local", "--timeout=1h", "--url", &urls], &[]).1, "1\n");
}

/// The arguments that run the command `line` with `urls`, under a lock that is taken at `leader`.
fn under_lock<'a>(leader: &'a str, line: &'a str, urls: &'a str) -> Vec<&'a str> {
    let mut args = vec!["lock", "job", "--ttl", "1h", "--url", leader, "--", PROGRAM];
    args.extend(line.split(' '));
    args.extend(["--url", urls]);
    args
}

/// Each command reads what an earlier holder wrote, although it asks `stale` first, which lacks that.
fn check_reads_under_lock(leader: &str, stale: &str) {
    let print = |line: &str, urls: &str| {
        let (code, printed, said) = run(&under_lock(leader, line, urls), &[]);
        assert_eq!(code, 0, "{line}: {said}");
        printed
    };
    print("put app/fresh 7654321", leader);
    let lease = print("lease grant 1h", leader).trim().to_owned();

    let urls = format!("{stale},{leader}");
    for (line, expected) in [
        ("get app/fresh", "7654321"),
        ("ls app/", "fresh"),
        ("data --prefix app/", "7654321"),
        ("export --prefix app/", "7654321"),
        ("history app/fresh", "7654321"),
        ("delete --prefix app/ --dry-run", "would delete 1 key"),
        ("lease list", &lease),
        (&format!("lease show {lease}"), "ttl\t3600s"),
    ] {
        let printed = print(line, &urls);
        assert!(printed.contains(expected), "{line}: {printed}");
    }

    let mut watcher = quorate(&under_lock(leader, "watch --initial --prefix app/", &urls), &[]);
    let mut watcher = watcher.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let first = BufReader::new(watcher.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    rustix::process::kill_process(pid_of(watcher.id()), rustix::process::Signal::TERM).unwrap();
    end(watcher);
    assert!(first.ends_with("put\tapp/fresh\t7654321"), "{first}");

    assert_eq!(print("data --prefix app/ --local", stale), "");
}

/// Keeps out a locked increment that began with the value of a node that was cut off.
#[test]
fn a_plain_read_under_a_lock_is_linearizable_in_quorum_mode() {
    let cluster = with_stale_follower();
    let leader = cluster.nodes[0].url();
    let stale = cluster.nodes[1].url();
    check_reads_under_lock(&leader, &stale);

    // Without the lock, one URL would mean that node's own copy.
    for (line, expected) in [("get k", "100\n"), ("ls app/", "fresh"), ("data --prefix app/", "7654321")] {
        let (_, printed, said) = run(&under_lock(&leader, line, &stale), &[]);
        assert!(printed.contains(expected), "{line}: {printed}{said}");
    }

    // The leases have no linearizable route, so the node itself has to catch up.
    let (code, printed, said) = run(&under_lock(&leader, "lease list", &stale), &[]);
    assert_eq!((code, printed.as_str()), (5, ""), "{said}");
}

/// Keeps out leases and watches from the stale copy of a member that was cut off.
#[test]
fn a_plain_read_under_a_lock_is_linearizable_in_raft_mode() {
    let members = Members::started(3, &[FAULTS[0], FAULTS[1], ("READ_TIMEOUT", "200ms")]);
    let leader = members.leader();
    let stale = (leader + 1) % 3;
    cut_off(&members, stale);
    check_reads_under_lock(&members.nodes[leader].url(), &members.nodes[stale].url());
}

/// Keeps out a watch that skipped the changes of a restored cluster.
#[test]
fn a_watch_ends_when_its_cluster_is_restored() {
    let mut members = Members::started(1, &[]);
    let put = |node: &Process| assert_eq!(node.text("PUT", "/kv/k", Some("1")).0, 200);
    let file = members.folder().join("old.backup");
    put(&members.nodes[0]);
    save(&members.nodes[0], &file);
    (2..=13).for_each(|_| put(&members.nodes[0]));
    let mut watcher = quorate(&["watch", "--from", "12", "--url", &members.nodes[0].url()], &[]);
    let mut watcher = watcher.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut changes = BufReader::new(watcher.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(changes.next().as_deref(), Some("13\tput\tk\t1"));
    members.kill(&[0]);
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    members.nodes[0].set("RESTORE_FROM", file.to_str().unwrap());
    members.restart(&[0]);
    members.wait_voters(1);
    (0..20).for_each(|_| put(&members.nodes[0]));
    let (code, said) = end(watcher);
    assert!(code == 1 && said.contains("after version 13 cannot be delivered"), "{code}: {said}");
    assert_eq!(changes.next(), None);
}
