//! A raft node without `PEERS` and `BOOTSTRAP`: it founds a cluster, unless it has lost one.

use serde_json::json;

use super::addresses::waits_for;
use crate::support::members::Members;
use crate::support::processes::{Process, until};

const LISTENS: &[(&str, &str)] = &[("BOOTSTRAP", "0")];

/// A cluster that grew from `n0` and holds `k`, after `n0` has lost its directory. Another member leads.
fn after_the_first_node_is_lost() -> Members {
    let mut members = Members::started(3, LISTENS);
    members.nodes[0].write_eventually("k", [1]);
    members.converged(&members.all());
    members.nodes[0].stop();
    members.leader_of(&[1, 2]);
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    members
}

fn assert_first_node_has_rejoined(members: &Members) {
    members.wait_voters(3);
    assert_eq!(members.nodes[0].health()["cluster_id"], members.nodes[1].health()["cluster_id"]);
    assert_eq!(members.converged(&members.all())["k"].1, 1);
}

#[test]
fn the_first_request_waits_for_the_founding() {
    let mut members = Members::new(1, LISTENS);
    let node = &mut members.nodes[0];
    node.start();
    until("it responds", || node.get("/health"));
    assert_eq!(node.get("/read?key=k").unwrap().status, 404);
    assert_eq!(node.try_write("", "k", [1]).status, 200);
}

/// Shows R41.
#[test]
fn an_emptied_first_node_joins_the_cluster_that_calls_it() {
    let mut members = after_the_first_node_is_lost();
    members.restart(&[0]);
    let read = until("it serves", || match members.nodes[0].get("/read?key=k&consistency=linearizable")? {
        answer if answer.status == 503 => Err(format!("{answer:?}")),
        answer => Ok(answer),
    });
    assert_eq!((read.status, &read.body["value"]), (200, &json!([1])), "{read:?}");
    assert_first_node_has_rejoined(&members);
}

/// The same cluster, after `n0` has founded another one, and has recorded the call of a member.
fn after_a_late_call() -> Members {
    let mut members = after_the_first_node_is_lost();
    members.nodes[1..].iter().for_each(Process::freeze);
    members.restart(&[0]);
    members.nodes[0].wait_ready();
    members.nodes[1..].iter().for_each(Process::thaw);
    members.nodes[0].wait_for_log("serves nothing");
    members
}

fn assert_first_node_serves_nothing(members: &Members) {
    waits_for(members, 0, &["serves nothing", "empty DATA_DIR and PEERS=", "BOOTSTRAP=1"]);
    let node = &members.nodes[0];
    let reads = ["/ready", "/read?key=k", "/read?key=k&consistency=linearizable", "/data"];
    let reads = reads.map(|target| node.get(target).unwrap());
    for answer in reads.into_iter().chain([node.try_write("", "k", [2])]) {
        assert_eq!((answer.status, &answer.body["reason"]), (503, &json!("no_cluster")), "{answer:?}");
    }
}

#[test]
fn a_displaced_founder_keeps_its_own_cluster_after_one_start_with_bootstrap() {
    let mut members: Members = after_a_late_call();
    for bootstrap in ["1", "0"] {
        members.kill(&[0]);
        members.nodes[0].set("BOOTSTRAP", bootstrap);
        members.restart(&[0]);
        members.nodes[0].write_eventually("own", [1]);
    }
}

/// Keeps out a second cluster after one restart, which responds with 404 for stored keys.
/// Shows R41.
#[test]
fn a_late_call_stops_the_founder_of_an_empty_cluster_until_it_is_emptied() {
    let mut members: Members = after_a_late_call();
    assert_first_node_serves_nothing(&members);

    // Nobody calls it now, so only its directory knows.
    members.nodes[1..].iter().for_each(Process::freeze);
    members.kill(&[0]);
    members.restart(&[0]);
    assert_first_node_serves_nothing(&members);
    members.nodes[1..].iter().for_each(Process::thaw);

    members.kill(&[0]);
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    let peers = members.nodes[1].url();
    members.nodes[0].set("PEERS", &peers);
    members.restart(&[0]);
    assert_first_node_has_rejoined(&members);
}

#[test]
fn a_call_does_not_stop_a_node_that_started_with_its_own_cluster() {
    let mut members = after_the_first_node_is_lost();
    members.nodes[1..].iter().for_each(Process::freeze);
    members.restart(&[0]);
    members.nodes[0].write_eventually("own", [1]);
    members.kill(&[0]);
    members.restart(&[0]);
    members.nodes[1..].iter().for_each(Process::thaw);

    waits_for(&members, 0, &["belongs to another cluster"]);
    members.nodes[0].write_eventually("own", [2]);
}
