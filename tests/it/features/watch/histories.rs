//! Positions and entity tags that clients remember from before a loss of data.

use std::process::Command;

use tempfile::NamedTempFile;

use super::*;
use crate::support::processes::PROGRAM;

fn save(node: &Process) -> NamedTempFile {
    let (status, backup) = node.text("GET", "/backup", None);
    assert_eq!(status, 200, "{backup}");
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(backup.as_bytes()).unwrap();
    file
}

/// Writes `k` twelve times, and returns the versions.
fn write_history(node: &Process, value: &str) -> Vec<u64> {
    (0..12).map(|_| node.write("", "k", value)).collect()
}

fn expect_gone(node: &Process, position: u64) {
    for (query, last_id) in
        [(format!("from={position}&wait=1s"), None), ("initial=true".into(), Some(position))]
    {
        let (status, body) =
            Events::try_open(node, &query, last_id).err().unwrap_or_else(|| panic!("{query}"));
        assert!(status == 410 && body["error"] == "purged" && body["first"].is_u64(), "{query}: {body}");
    }
}

/// The ids of a node's cluster and history, which all routes must agree on.
fn ids(node: &Process) -> (String, String) {
    let (health, status) = (node.health(), node.get("/api/status").unwrap().ok());
    let [cluster, history] = ["cluster_id", "history_id"].map(|field| {
        assert_eq!(health[field], status[field]);
        health[field].as_str().unwrap().to_owned()
    });
    let header = format!("quorate-history-id: {history}\r\n");
    for target in ["/data", "/data?count_only=true", "/watch?wait=1ms"] {
        let response =
            until("the node serves its own history", || match request(node, "GET", target, &header) {
                (200, response) => Ok(response),
                (_, response) => Err(response),
            });
        assert!(
            response.contains(&header) && response.contains(&format!(r#""history_id":"{history}""#)),
            "{response}"
        );
    }
    (cluster, history)
}

/// Expects that a node has left the history `old`, and rejects it even with a position that it could serve.
fn expect_history_gone(node: &Process, old: &str) {
    let (own, version) = (ids(node).1, node.health()["version"].clone());
    for target in
        [format!("/watch?from={version}&wait=1ms"), format!("/watch?from={version}"), "/data?after=a".into()]
    {
        let gone = node.get(&format!("{target}&history_id={old}")).unwrap();
        assert_eq!(
            (gone.status, &gone.body["error"], &gone.body["history_id"]),
            (410, &json!("purged"), &json!(own))
        );
        assert_eq!(request(node, "GET", &target, &format!("quorate-history-id: {old}\r\n")).0, 410);
    }
}

/// Writes as much as was lost, at the first of `nodes`, and expects that none of the `old` versions means anything at any of them.
fn check_new_history(nodes: &[Process], old: &[u64]) {
    let mut events = Events::open(&nodes[0], "key=k", None);
    let new = write_history(&nodes[0], "new");
    assert_eq!(events.next(), Some(put_event("k", "new", new[0])));
    assert!(old.iter().all(|old| *old < new[0]), "fencing tokens keep growing: {old:?}, {new:?}");
    assert!(new[11] < 1 << 53);
    for node in nodes {
        assert_eq!(node.get(&format!("/read?key=k&min_version={}", new[11])).unwrap().status, 200);
        old.iter().for_each(|position| expect_gone(node, *position));
    }
    for version in old {
        let conditional =
            |method, name| request(&nodes[0], method, "/kv/k", &format!("{name}: \"{version}\"\r\n")).0;
        assert_eq!((conditional("GET", "if-none-match"), conditional("DELETE", "if-match")), (200, 412));
    }
}

/// `restore` starts a cluster from the backup in this file, or an empty one if the name is empty.
fn check_restores<C: std::ops::Deref<Target = Cluster>>(restore: impl Fn(&str) -> C) {
    let first = restore("");
    let mut old = vec![first.nodes[0].write("", "k", "saved")];
    let backup = save(&first.nodes[0]);
    old.extend(write_history(&first.nodes[0], "old"));
    let mut before = ids(&first.nodes[0]);
    drop(first);
    // The same file again gives yet another history.
    for _ in 0..2 {
        let cluster = restore(backup.path().to_str().unwrap());
        let read = cluster.nodes[1].get("/read?key=k").unwrap().body;
        assert_eq!((&read["value"], &read["version"]), (&json!("saved"), &json!(1)));
        check_new_history(&cluster.nodes, &old);
        expect_history_gone(&cluster.nodes[1], &before.1);
        assert_ne!(ids(&cluster.nodes[0]).0, before.0);
        before = ids(&cluster.nodes[0]);
        old.push(cluster.nodes[0].write("", "k", "last"));
    }
}

/// Keeps out a watch that skips the changes after a restore, and a 304 for another value.
/// Shows G14.
#[test]
fn a_restore_begins_a_new_history_in_quorum_mode() {
    check_restores(|file| {
        let mut cluster = Cluster::start(1, 1, &FAULTS);
        cluster.kill(&[0, 1]);
        cluster.nodes[0].set("RESTORE_FROM", file);
        cluster.restart(&[1, 0]);
        cluster.wait_whole(0);
        Box::new(cluster)
    });
}

/// Shows G14.
#[test]
fn a_restore_begins_a_new_history_in_raft_mode() {
    check_restores(|file| {
        let mut members = Members::new(2, &[]);
        members.nodes[0].set("RESTORE_FROM", file);
        members.start()
    });
}

#[test]
fn an_accepted_loss_begins_a_new_history() {
    let mut cluster = Cluster::start(2, 1, &[("RECOVERY_WAIT", "200ms")]);
    let old = write_history(&cluster.nodes[0], "old");
    let (_, history) = ids(&cluster.nodes[0]);
    cluster.kill(&[0, 1, 2]);
    cluster.restart(&[1, 0]);
    let epoch = until("the leader waits for the other follower", || {
        let recovery = &cluster.nodes[0].get("/health")?.body["recovery"];
        let epoch = recovery["epoch"].as_str().filter(|_| recovery["overdue"] == true);
        epoch.map(str::to_owned).ok_or(recovery.to_string())
    });
    assert!(cluster.accept_loss(0, &epoch).status.success());
    cluster.nodes[0].wait_ready();
    check_new_history(&cluster.nodes[..2], &old);
    cluster.nodes[..2].iter().for_each(|node| expect_history_gone(node, &history));
}

#[test]
fn a_recovery_begins_a_new_history() {
    let mut members = Members::started(3, &[]);
    let (cluster_id, history) = ids(&members.nodes[0]);
    members.kill(&[2]);
    members.leader();
    let old = write_history(&members.nodes[0], "old");
    members.kill(&[0, 1]);
    let mut recover = Command::new(PROGRAM);
    recover.args(["recover", "--accept-loss", &cluster_id, "--data-dir"]).arg(members.folder().join("n2"));
    let recovered = recover.output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    members.restart(&[2]);
    members.nodes[2].wait_ready();
    check_new_history(&members.nodes[2..], &old);
    expect_history_gone(&members.nodes[2], &history);
}

/// An empty cluster counts from 1, unless it begins with a backup, which may be empty.
#[test]
fn a_quorum_cluster_that_lost_everything_rejects_old_positions() {
    let mut cluster = Cluster::start(1, 1, &FAULTS);
    let empty = save(&cluster.nodes[0]);
    let old = write_history(&cluster.nodes[0], "old");
    let lose_all = |cluster: &mut Cluster| {
        cluster.kill(&[0, 1]);
        cluster.restart(&[1, 0]);
        cluster.wait_whole(0);
    };
    lose_all(&mut cluster);
    assert_eq!(cluster.nodes[0].write("", "k", "new"), 1);
    cluster.nodes.iter().for_each(|node| expect_gone(node, old[11]));

    cluster.nodes[0].set("RESTORE_FROM", empty.path().to_str().unwrap());
    lose_all(&mut cluster);
    check_new_history(&cluster.nodes, &old);
}

/// Keeps out a watch that misses an empty start, and resumes at a version that the new history has reached too.
#[test]
fn ids_survive_a_restart_but_no_empty_start_in_quorum_mode() {
    let mut cluster = Cluster::start(1, 1, &[]);
    write_history(&cluster.nodes[0], "old");
    let before = ids(&cluster.nodes[0]);
    for lost in [&[0][..], &[1], &[1, 0]] {
        cluster.nodes.iter().for_each(|node| assert_eq!(ids(node), before));
        cluster.kill(lost);
        cluster.restart(lost);
        cluster.nodes.iter().for_each(Process::wait_ready);
        cluster.wait_whole(0);
    }
    write_history(&cluster.nodes[0], "new");
    cluster.nodes.iter().for_each(|node| expect_history_gone(node, &before.1));
    assert_ne!(ids(&cluster.nodes[0]).0, before.0);
}

#[test]
fn ids_survive_a_restart_but_no_empty_start_in_raft_mode() {
    let mut members = Members::started(1, &[]);
    let before = ids(&members.nodes[0]);
    members.kill(&[0]);
    members = members.start();
    assert_eq!(ids(&members.nodes[0]), before);
    members.kill(&[0]);
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    members = members.start();
    expect_history_gone(&members.nodes[0], &before.1);
    assert_ne!(ids(&members.nodes[0]).0, before.0);
}

/// Keeps out a client that follows a 421 into another cluster, and writes there.
#[test]
fn a_request_for_another_cluster_is_rejected() {
    let (cluster, mut other) = (Cluster::start(1, 1, &[]), Members::new(2, &[]));
    let redirect = cluster.nodes[1].try_write("", "k", 1);
    assert_eq!(redirect.status, 421);
    let own = redirect.body["cluster_id"].as_str().unwrap();
    let delete =
        |node: &Process, id: &str| request(node, "DELETE", "/kv/k", &format!("quorate-cluster-id: {id}\r\n"));

    other.restart(&[1]);
    until("the node without a cluster listens", || other.nodes[1].get("/health"));
    assert_eq!(delete(&other.nodes[1], own).0, 503);
    other.kill(&[1]);
    other.restart(&[0]);
    other.nodes[0].wait_ready();
    let foreign = ids(&other.nodes[0]).0;
    for (node, right, wrong) in [(&cluster.nodes[0], own, &*foreign), (&other.nodes[0], &foreign, own)] {
        node.write("", "k", 1);
        let (status, response) = delete(node, wrong);
        assert!(
            status == 409 && response.contains("wrong_cluster") && response.contains(right),
            "{response}"
        );
        assert_eq!(delete(node, right).0, 200, "the key is still there");
    }
}

/// Keeps out a follower that passes a write to whichever leader has the address of its own.
#[test]
fn nothing_is_relayed_into_another_cluster() {
    let mut cluster = Cluster::start(1, 1, &[("CONSUL_API", "1")]);
    cluster.kill(&[0]);
    let stranger = cluster.add_follower(&[]);
    cluster.configure_leader(0, &[stranger], 1);
    cluster.restart(&[0]);
    cluster.nodes[0].wait_ready();
    for (target, expected) in [("/v1/kv/k", 500), ("/api/nodes/leader/kv/k", 503)] {
        let (status, body) = cluster.nodes[1].text("PUT", target, Some("1"));
        assert!(status == expected && body.contains("another cluster"), "{target}: {status} {body}");
    }
    assert_eq!(cluster.nodes[0].get("/read?key=k").unwrap().status, 404);
    assert_ne!(cluster.nodes[1].health()["writes"]["state"], "working");
}

/// Only a position ahead of the whole cluster is of another history.
fn check_positions_ahead(leader: &Process, follower: &Process) {
    let version = leader.write("", "k", 0);
    for node in [leader, follower] {
        expect_gone(node, version + 2);
    }
    set_fault(leader, follower, r#"{"delay_min":"700ms","delay_max":"700ms"}"#);
    let [.., last] = [1, 2, 3].map(|value| leader.write("", "k", value));
    let mut events = Events::open(follower, "key=k", Some(last));
    let version = leader.write("", "k", 4);
    assert_eq!(events.next(), Some(put_event("k", 4, version)));
}

#[test]
fn a_position_ahead_of_a_lagging_node_waits_in_both_modes() {
    let settings = [FAULTS[0], FAULTS[1], ("MAX_MISSED_HEARTBEATS", "100")];
    let cluster = Cluster::start(2, 1, &settings);
    check_positions_ahead(&cluster.nodes[0], &cluster.nodes[1]);
    drop(cluster);
    let members = Members::started(3, &settings);
    let leader = members.leader();
    check_positions_ahead(&members.nodes[leader], &members.nodes[(leader + 1) % 3]);
}

/// Keeps out a watch that skips changes for good because its node could not ask the leader at first.
#[test]
fn a_position_that_cannot_be_checked_at_once_is_checked_later() {
    let settings = [FAULTS[0], FAULTS[1], ("MAX_MISSED_HEARTBEATS", "100")];
    let cluster = Cluster::start(1, 1, &settings);
    let (leader, follower) = (&cluster.nodes[0], &cluster.nodes[1]);
    let version = leader.write("", "k", 0);
    leader.freeze();
    let mut events = Events::open(follower, "key=k", Some(version + 9));
    leader.thaw();
    assert_eq!(events.next(), None);
    expect_gone(follower, version + 9);
}

/// Keeps out a 410 that tells a watch with `initial=true` to watch with `initial=true`.
#[test]
fn a_listing_that_waits_through_a_leaders_restart_is_told_to_try_again() {
    let mut cluster = Cluster::start(
        2,
        2,
        &[("WRITE_TIMEOUT", "100ms"), ("READ_TIMEOUT", "30s"), ("MAX_MISSED_HEARTBEATS", "100")],
    );
    cluster.nodes[2].freeze();
    assert_eq!(cluster.nodes[0].try_write("", "k", 1).status, 504);
    let follower = &cluster.nodes[1];
    until("it holds a write that is not final", || {
        follower.data()?.get("k").map(drop).ok_or_else(String::new)
    });

    let mut watch = TcpStream::connect(follower.addr()).unwrap();
    watch.write_all(b"GET /watch?initial=true HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    until("it waits", || (follower.metric("quorate_watches") == 1.0).then_some(()).ok_or_else(String::new));
    cluster.kill(&[0]);
    cluster.nodes[2].thaw();
    cluster.restart(&[0]);

    let mut status = [0; 12];
    watch.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 503");
}
