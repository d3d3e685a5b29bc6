//! `ready` means that the next node may stop, and the commands advise nothing that does harm.

use std::fs;

use serde_json::{Value, json};

use crate::support::command::run;
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN, until};

/// The exit code of a command that gets the URLs of these nodes, and all that it prints.
fn ask(args: &[&str], nodes: &[&Process]) -> (i32, String) {
    let urls = Vec::from_iter(nodes.iter().map(|node| node.url())).join(",");
    let (code, stdout, stderr) = run(args, &[("QUORATE_URL", &urls), ("CLUSTER_TOKEN", TOKEN)]);
    (code, stdout + &stderr)
}

fn prints(args: &[&str], nodes: &[&Process], words: &str) -> String {
    until(words, || match ask(args, nodes) {
        (_, text) if text.contains(words) => Ok(text),
        (_, text) => Err(text),
    })
}

fn voters(node: &Process) -> Vec<Value> {
    let list = node.get("/cluster/members").unwrap().ok();
    let voters = list["members"].as_array().unwrap().iter().filter(|member| member["kind"] == "voter");
    voters.map(|member| member["node_id"].clone()).collect()
}

fn start_empty(members: &mut Members, nodes: &[usize]) {
    let peers = Vec::from_iter(members.nodes.iter().map(Process::url)).join(",");
    members.kill(nodes);
    for node in nodes {
        fs::remove_dir_all(members.folder().join(format!("n{node}"))).unwrap();
        members.nodes[*node].set("PEERS", &peers);
    }
    members.restart(nodes);
}

/// Shows G31.
#[test]
fn two_replacements_at_once_are_ready_only_without_their_predecessors() {
    let mut members = Members::started(5, &[]);
    start_empty(&mut members, &[3, 4]);
    for node in [3, 4] {
        let name = json!(format!("n{node}"));
        assert_eq!(ask(&["health", "--sync=1s", "--wait=40s"], &[&members.nodes[node]]).0, 0);
        assert_eq!(voters(&members.nodes[node]).iter().filter(|voter| **voter == name).count(), 1);
    }
}

/// Shows G31.
#[test]
fn a_newcomer_stays_a_learner_while_a_voter_is_down() {
    let mut members = Members::new(4, &[]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    members.kill(&[2]);
    members.restart(&[3]);

    let newcomer = &members.nodes[3];
    let said = prints(&["health", "--sync=1s"], &[newcomer], "stays a learner");
    assert!(said.contains("Start or reconnect n2") && said.contains("quorate members remove n2"), "{said}");
    assert!(newcomer.health()["message"].as_str().unwrap().contains("stays a learner"));
    assert_eq!(voters(&members.nodes[0]).len(), 3);

    // One URL is a readiness probe, which a dead pod must not fail.
    let survivors = [&members.nodes[0], &members.nodes[1]];
    assert_eq!(ask(&["health", "--sync=5s", "--wait=30s"], &survivors[..1]).0, 0);
    prints(&["health", "--sync=5s"], &survivors, "the leader counts n2 as down");

    assert!(!ask(&["status"], &survivors).1.contains("to catch up"));
    assert!(!prints(&["members"], &survivors, "n3 waits for its vote").contains("catching up"));

    assert_eq!(ask(&["members", "remove", "n2"], &survivors).0, 0);
    assert_eq!(ask(&["health", "--sync=5s", "--wait=30s"], &[survivors[1], newcomer]).0, 0);
}

#[test]
fn the_urls_of_two_clusters_do_not_pass() {
    let (one, other) = (Cluster::start(1, 1, &[]), Cluster::start(1, 1, &[]));
    let (code, said) = ask(&["health", "--sync=5s", "--wait=30s"], &[&one.nodes[1], &other.nodes[1]]);
    assert!(code == 1 && said.contains("check the URLs"), "{code}: {said}");
}

#[test]
fn a_follower_that_the_leader_does_not_reach_shuts_the_gate() {
    let cluster = Cluster::start(2, 1, &[]);
    let followers = [&cluster.nodes[1], &cluster.nodes[2]];
    assert_eq!(ask(&["health", "--sync=5s", "--wait=30s"], &followers).0, 0);

    // At once, so before the leader counts it as down.
    cluster.nodes[2].freeze();
    let (code, said) = ask(&["health", "--sync=200ms"], &[&cluster.nodes[0], followers[0]]);
    assert!(code == 5 && said.contains("the leader counts"), "{code}: {said}");
}

#[test]
fn a_follower_whose_directory_is_gone_is_not_ready() {
    let durable = Durable::started(2, 1, &[]);
    fs::remove_dir_all(durable.directory(2)).unwrap();
    let (code, said) = ask(&["health", "--sync=5s"], &[&durable.cluster.nodes[2]]);
    assert!(code == 5 && said.contains("was deleted"), "{code}: {said}");
}

#[test]
fn a_directory_that_was_just_removed_from_an_unlisted_follower_shuts_the_gate() {
    let durable = Durable::started(2, 1, &[]);
    let listed = [durable.leader(), &durable.cluster.nodes[1]];
    assert_eq!(ask(&["health", "--sync=5s", "--wait=30s"], &listed).0, 0);

    fs::remove_dir_all(durable.directory(2)).unwrap();
    let (code, said) = ask(&["health", "--sync=5s"], &listed);
    assert!(code == 5 && said.contains("the leader counts"), "{code}: {said}");
}

#[test]
fn a_follower_without_a_disk_is_no_spare_one_for_disk_writes() {
    let mut durable = Durable::new(3, 2, &[("DURABILITY", "")]);
    durable.cluster.nodes[3].set("DATA_DIR", ":memory:");
    durable.start_all();
    for command in ["status", "doctor"] {
        prints(
            &[command],
            &[durable.leader()],
            "2 of 2 followers with a disk; 2 are up: one more failure stops writes",
        );
    }
    let status = durable.leader().get("/api/status").unwrap().ok();
    let is_safe = |node: usize| {
        let url = durable.cluster.nodes[node].url();
        status["nodes"].as_array().unwrap().iter().find(|node| node["url"] == url).unwrap()["restart"]["safe"]
            == true
    };
    assert_eq!([1, 2, 3].map(is_safe), [false, false, true]);

    let all = Vec::from_iter(&durable.cluster.nodes);
    prints(&["health", "--sync=5s"], &all, "as no spare follower, because it has no disk");

    durable.cluster.kill(&[0]);
    durable.cluster.nodes[0].set("WRITE_QUORUM", "1");
    durable.cluster.restart(&[0]);
    assert_eq!(ask(&["health", "--sync=5s", "--wait=30s"], &Vec::from_iter(&durable.cluster.nodes)).0, 0);
}

#[test]
fn a_follower_that_rejects_the_leader_is_not_to_be_replaced() {
    let mut durable = Durable::started(2, 1, &[]);
    let mut other = Durable::started(1, 1, &[]);
    other.stop_all();
    durable.cluster.kill(&[2]);
    prints(&["status"], &[durable.leader()], "empty follower");

    durable.cluster.nodes[2].set("DATA_DIR", &other.directory(1).to_string_lossy());
    durable.cluster.restart(&[2]);
    let advice = until("the advice names the data", || {
        let advice = durable.leader().health()["writes"]["advice"].to_string();
        if advice.contains("holds data of cluster") { Ok(advice) } else { Err(advice) }
    });
    assert!(!advice.contains("empty follower") && !advice.contains("Start or reconnect"), "{advice}");
}

#[test]
fn an_empty_node_at_the_first_url_does_not_hide_a_lost_majority() {
    let mut members = Members::started(3, &[]);
    start_empty(&mut members, &[0, 1]);
    members.nodes[..2].iter().for_each(|node| _ = until("it listens", || node.get("/health")));
    for command in ["status", "doctor"] {
        prints(&[command], &Vec::from_iter(&members.nodes), "quorate recover");
    }
}

#[test]
fn a_removed_node_lists_no_members() {
    let members = Members::started(3, &[]);
    let (removed, other) = (&members.nodes[2], &members.nodes[0]);
    assert_eq!(ask(&["members", "remove", "n2"], &[other]).0, 0);
    assert_eq!(removed.get("/cluster/members").unwrap().body["reason"], "removed");

    assert_eq!(ask(&["members"], &[removed]).0, 5);
    let (code, listed) = ask(&["members"], &[removed, other]);
    assert!(code == 0 && listed.contains("n1") && !listed.contains("n2"), "{listed}");
}
