//! Raft members that come back at other addresses, and copies of their data folders, with real processes.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::members::Members;
use crate::support::processes::{Process, knob, say, until};
use crate::support::size;

/// Where the members are, as `node` knows it from the log, by name.
fn recorded(members: &Members, node: usize) -> Result<Vec<String>, String> {
    let body = members.nodes[node].get("/cluster/members")?.body;
    let mut known: Vec<(String, String)> = body["members"]
        .as_array()
        .ok_or_else(|| body.to_string())?
        .iter()
        .map(|member| (text(&member["node_id"]), text(&member["url"])))
        .collect();
    known.sort();
    Ok(known.into_iter().map(|(_, url)| url).collect())
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Waits until every running member knows from the log where all of them are now.
fn wait_recorded(members: &Members) {
    let urls: Vec<String> = members.nodes.iter().map(Process::url).collect();
    for node in members.all().into_iter().filter(|node| members.nodes[*node].is_started()) {
        until("the membership names the new addresses", || {
            let known = recorded(members, node)?;
            if known == urls { Ok(()) } else { Err(format!("{known:?}, not {urls:?}")) }
        });
    }
}

fn peers(members: &Members) -> String {
    members.nodes.iter().map(Process::url).collect::<Vec<_>>().join(",")
}

fn last_index(members: &Members, node: usize) -> u64 {
    members.nodes[node].get("/api/status").unwrap().body["last_index"].as_u64().unwrap()
}

/// Keeps out a leader that went on sending to the address of before, until another one was elected: then the loss of one
/// more member stopped the cluster.
/// Shows R38.
#[test]
fn a_member_at_another_address_counts_without_a_new_leader() {
    let mut members = Members::started(3, &[]);
    members.nodes[0].write_eventually("k", [1]);
    let leader = members.leader();
    let (moved, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let term = members.nodes[leader].health()["term"].clone();
    members.kill(&[moved]);
    members.nodes[moved].start_at_another_port();
    wait_recorded(&members);
    members.wait_whole(leader);
    assert_eq!(members.nodes[leader].health()["term"], term, "nobody had to be elected");
    members.kill(&[third]);
    members.nodes[moved].write_eventually("k", [2]);
    let data = members.converged(&[leader, moved]);
    assert_eq!(data["k"].1, 2);
}

/// Containers that were started again: nobody is where anybody looks, but for `PEERS`.
/// Shows R38.
#[test]
fn all_members_at_other_addresses_find_each_other_through_peers() {
    let mut members = Members::started(3, &[]);
    members.nodes[0].write_eventually("k", [1]);
    let all = members.all();
    members.kill(&all);
    members.nodes.iter_mut().for_each(Process::move_to_another_port);
    let peers = peers(&members);
    members.nodes.iter_mut().for_each(|node| node.set("PEERS", &peers));
    // One alone says whom it misses.
    members.restart(&[1]);
    until("it says that it finds nobody", || {
        let message = members.nodes[1].get("/health")?.body["message"].clone();
        let is_said =
            message.as_str().is_some_and(|text| text.contains("do not respond") && text.contains("PEERS"));
        if is_said { Ok(()) } else { Err(message.to_string()) }
    });
    members.restart(&[0, 2]);
    members.wait_voters(3);
    all.iter().for_each(|node| members.nodes[*node].write_eventually("k", [2 + *node as u64]));
    wait_recorded(&members);
    assert_eq!(members.converged(&all)["k"].1, 4);
}

/// Shows R38.
#[test]
fn members_that_swap_addresses_are_not_confused() {
    let mut members = Members::started(3, &[]);
    for round in 0..knob("EXCHANGES").unwrap_or(size(2, 6)) {
        // The leader is one of them in two rounds of three, and they start together or one after the other.
        let one = fastrand::usize(..3);
        let other = (one + 1 + fastrand::usize(..2)) % 3;
        let pause = Duration::from_millis([0, 0, 50, 400, 1_500][fastrand::usize(..5)]);
        say(&format!("{round}: n{one} and n{other}, {pause:?} apart, n{} leads", members.leader()));
        members.kill(&[one, other]);
        members.exchange_ports(one, other);
        members.restart(&[one]);
        std::thread::sleep(pause);
        members.restart(&[other]);
        wait_recorded(&members);
        members.wait_voters(3);
        members.nodes[one].write_eventually("k", [round]);
        assert_eq!(members.converged(&members.all())["k"].1, round);
    }
}

/// Keeps out a node that speaks of an election while a healthy leader tries to reach it.
#[test]
fn a_node_that_its_leader_cannot_reach_says_so() {
    let mut members = Members::new(2, &[]);
    members.nodes[0].start();
    members.nodes[0].wait_ready();
    // Nothing listens there.
    members.nodes[1].set("ADVERTISE", "127.0.0.1:1");
    members.nodes[1].start();
    until("it names the setting", || {
        let message = members.nodes[1].get("/health")?.body["message"].clone();
        let is_named = message.as_str().is_some_and(|text| text.contains("ADVERTISE"));
        if is_named { Ok(()) } else { Err(message.to_string()) }
    });
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Keeps out two processes that vote as one member, and change its address in the log many times a second.
/// Shows R39.
#[test]
fn a_copied_data_folder_that_runs_twice_is_refused() {
    let mut members = Members::started(3, &[]);
    members.nodes[0].write_eventually("k", [1]);
    let leader = members.leader();
    let copied = (leader + 1) % 3;
    members.kill(&[copied]);
    let (original, copy) = (members.folder().join(format!("n{copied}")), members.folder().join("copy"));
    copy_folder(&original, &copy);
    members.restart(&[copied]);
    members.nodes[copied].wait_ready();
    members.nodes[leader].write_eventually("k", [2]);
    members.converged(&members.all());
    let (before, recorded_before) = (last_index(&members, leader), recorded(&members, leader).unwrap());

    let mut twin = members.twin(copied);
    twin.set("DATA_DIR", &copy.to_string_lossy());
    twin.start_at_another_port();
    let status = twin.exit();
    let log = twin.log();
    assert!(!status.success() && log.contains("is a copy"), "{log}");
    assert_eq!(last_index(&members, leader), before, "no change of members was written for it");
    assert_eq!(recorded(&members, leader).unwrap(), recorded_before);
    // The member goes on.
    members.kill(&[3 - leader - copied]);
    members.nodes[copied].write_eventually("k", [3]);
}

/// Keeps out a copy of a cluster's only member, which acknowledged writes until the original had refused it.
/// Shows R39.
#[test]
fn a_copy_of_the_only_member_never_serves() {
    let mut members = Members::started(1, &[]);
    members.nodes[0].write_eventually("k", [1]);
    members.kill(&[0]);
    let copy = members.folder().join("copy");
    copy_folder(&members.folder().join("n0"), &copy);
    members.restart(&[0]);
    members.nodes[0].wait_ready();
    let mut twin = members.twin(0);
    twin.set("DATA_DIR", &copy.to_string_lossy());
    twin.start_at_another_port();
    let status = twin.exit();
    let log = twin.log();
    assert!(!status.success() && log.contains("is a copy") && !log.contains("listening on"), "{log}");
    members.nodes[0].write_eventually("k", [2]);
}

/// Three members with one write, the leader, and a follower that is down and whose data folder has a copy, `copy`.
fn with_copy_of_a_follower() -> (Members, usize, usize) {
    let mut members = Members::started(3, &[]);
    members.nodes[0].write_eventually("k", [1]);
    let leader = members.leader();
    let copied = (leader + 1) % 3;
    members.kill(&[copied]);
    copy_folder(&members.folder().join(format!("n{copied}")), &members.folder().join("copy"));
    (members, leader, copied)
}

/// Keeps out a member put back from an old copy that looks healthy, never gets another entry, and counts for a majority.
/// Shows R40.
#[test]
fn a_data_folder_put_back_from_an_old_copy_is_found_out() {
    let (mut members, leader, restored) = with_copy_of_a_follower();
    let (folder, copy) = (members.folder().join(format!("n{restored}")), members.folder().join("copy"));
    members.restart(&[restored]);
    members.wait_voters(3);
    (2..30).for_each(|number| members.nodes[leader].write_eventually("k", [number]));
    members.converged(&members.all());

    members.kill(&[restored]);
    std::fs::remove_dir_all(&folder).unwrap();
    copy_folder(&copy, &folder);
    for _ in 0..2 {
        members.restart(&[restored]);
        let status = members.nodes[restored].exit();
        let log = members.nodes[restored].log();
        assert!(!status.success() && log.contains("an older copy"), "{log}");
    }
    let health = members.nodes[leader].health();
    let message = health["message"].as_str().unwrap();
    // The leader quotes the member, which is found out by its log or by its start, whichever is compared first.
    let is_quoted = message.contains("says: this member") || message.contains("says: this is start");
    assert!(is_quoted && message.contains("an older copy"), "{health}");
    members.nodes[leader].wait_for_log("an older copy");
    // With an empty folder it takes its place again.
    std::fs::remove_dir_all(&folder).unwrap();
    let peers = peers(&members);
    members.nodes[restored].set("PEERS", &peers);
    members.restart(&[restored]);
    members.wait_voters(3);
    assert_eq!(members.converged(&members.all())["k"].1, 29);
}

/// Keeps out acknowledged writes that disappear without a word, because a member that has forgotten them helped to elect a leader.
/// Shows R54.
#[test]
fn a_member_does_not_replace_committed_writes_that_the_others_have_lost() {
    let (mut members, leader, restored) = with_copy_of_a_follower();
    let third = 3 - leader - restored;
    members.restart(&[restored]);
    members.wait_voters(3);
    members.kill(&[third]);
    members.nodes[leader].write_eventually("k", [2]);
    members.converged(&[leader, restored]);
    members.nodes[leader].terminate();
    assert!(members.nodes[leader].exit().success());
    members.kill(&[restored]);
    let folder = members.folder().join(format!("n{restored}"));
    std::fs::remove_dir_all(&folder).unwrap();
    copy_folder(&members.folder().join("copy"), &folder);
    // These two are a majority, and neither has the second write.
    members.restart(&[restored, third]);
    // The copy has forgotten the term in which its node took over from the old leader. So that may be the term of their first leader as well,
    // whom the old one does not follow then. It follows the next one.
    let first = members.leader_of(&[restored, third]);
    let next = format!("n{}", restored + third - first);
    until("the other one leads", || {
        let answer = members.nodes[first].post("/cluster/leader", &json!({"to": next}))?;
        if answer.status == 200 { Ok(()) } else { Err(format!("{answer:?}")) }
    });
    members.nodes[third].write_eventually("k", [3]);
    for _ in 0..2 {
        members.restart(&[leader]);
        let status = members.nodes[leader].exit();
        let log = members.nodes[leader].log();
        assert!(!status.success() && log.contains("R54") && log.contains("quorate recover"), "{log}");
    }
}

/// Keeps out an older copy that a supervisor starts again and again: each start was counted in it, and once it had as many as
/// the member had had, nobody could tell it from the member.
#[test]
fn an_older_copy_stays_refused_however_often_it_is_started() {
    let (mut members, leader, restored) = with_copy_of_a_follower();
    let (folder, copy) = (members.folder().join(format!("n{restored}")), members.folder().join("copy"));
    // Counted in the folder, but not in its copy, whose next start gets the same number.
    members.restart(&[restored]);
    members.nodes[restored].wait_ready();
    members.kill(&[restored]);
    // This leader knows nothing of what the member had acknowledged to the one before.
    members.kill(&[leader]);
    members.restart(&[leader]);
    members.nodes[leader].wait_ready();

    std::fs::remove_dir_all(&folder).unwrap();
    copy_folder(&copy, &folder);
    for _ in 0..5 {
        members.restart(&[restored]);
        let status = members.nodes[restored].exit();
        let log = members.nodes[restored].log();
        assert!(!status.success() && log.contains("an older copy"), "{log}");
    }
    let others: Vec<usize> = members.all().into_iter().filter(|node| *node != restored).collect();
    let leader = members.leader_of(&others);
    let health = members.nodes[leader].health();
    assert!(health["message"].as_str().is_some_and(|text| text.contains("an older copy")), "{health}");
}

/// Keeps out the advice to look for other addresses alone, where the data of a majority is gone.
#[test]
fn a_member_whose_majority_was_emptied_names_the_way_back() {
    let mut members = Members::started(3, &[]);
    let peers = peers(&members);
    members.kill(&[1, 2]);
    for emptied in [1, 2] {
        std::fs::remove_dir_all(members.folder().join(format!("n{emptied}"))).unwrap();
        members.nodes[emptied].set("PEERS", &peers);
    }
    members.restart(&[1, 2]);
    waits_for(&members, 0, &["was emptied", "quorate recover"]);
}

fn cluster_ids(members: &Members) -> Vec<Value> {
    members.nodes.iter().map(|node| node.health()["cluster_id"].clone()).collect()
}

pub(crate) fn waits_for(members: &Members, node: usize, parts: &[&str]) {
    until("it says what it waits for", || {
        let message = members.nodes[node].get("/health")?.body["message"].to_string();
        if parts.iter().all(|part| message.contains(part)) { Ok(()) } else { Err(message) }
    });
}

/// Restarts in the middle, and all of them at last: one cluster, whoever comes first.
/// Shows R41.
#[test]
fn nodes_that_expect_each_other_form_one_cluster() {
    let mut members = Members::new(3, &[("EXPECT_NODES", "3")]);
    let peers = peers(&members);
    members.nodes.iter_mut().for_each(|node| node.set("PEERS", &peers));
    let late = members.nodes[2].url();
    members.restart(&[0, 1]);
    [0, 1].iter().for_each(|node| waits_for(&members, *node, &["EXPECT_NODES=3", &late]));
    members.kill(&[0]);
    let killed = members.nodes[0].url();
    waits_for(&members, 1, &[&killed]);
    members.restart(&[2, 0]);
    members.wait_voters(3);
    let ids = cluster_ids(&members);
    assert!(ids[0].is_string() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    members.nodes[1].write_eventually("k", [5]);
    // A blank one beside the living joins it, also while only one of them is there to say so.
    let leader = members.leader();
    let (emptied, other) = ((leader + 1) % 3, (leader + 2) % 3);
    members.kill(&[emptied, other]);
    std::fs::remove_dir_all(members.folder().join(format!("n{emptied}"))).unwrap();
    members.restart(&[emptied]);
    until("it has found the cluster", || {
        let id = members.nodes[emptied].get("/health")?.body["cluster_id"].clone();
        if id == ids[0] { Ok(()) } else { Err(id.to_string()) }
    });
    members.restart(&[other]);
    members.wait_voters(3);
    assert_eq!(members.converged(&members.all())["k"].1, 5);
}

/// Keeps out a second cluster that acknowledges writes beside the first.
/// Shows R41.
#[test]
fn a_first_node_whose_disk_was_emptied_forms_no_second_cluster() {
    let mut members = Members::new(3, &[]);
    let peers = peers(&members);
    members.nodes.iter_mut().for_each(|node| node.set("PEERS", &peers));
    members.nodes[0].set("BOOTSTRAP", "1");
    let mut members = members.start();
    members.nodes[0].write_eventually("k", [5]);
    members.converged(&members.all());
    let ids = cluster_ids(&members);
    members.kill(&[0, 1, 2]);
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    members.restart(&[0]);
    waits_for(
        &members,
        0,
        &["BOOTSTRAP=1", &members.nodes[1].url(), &members.nodes[2].url(), "out of PEERS"],
    );
    let refused = members.nodes[0].post("/write", &json!({"key": "k", "value": [6]})).unwrap();
    assert_eq!((refused.status, &refused.body["reason"]), (503, &json!("no_cluster")));
    members.restart(&[1, 2]);
    members.wait_voters(3);
    assert_eq!(cluster_ids(&members), ids);
    assert_eq!(members.converged(&members.all())["k"].1, 5);
}

/// A first node with `BOOTSTRAP=1` and without `PEERS` asks nobody. What it does is seen on both sides.
/// Shows R42.
#[test]
fn a_second_cluster_is_named_by_both_sides() {
    let mut members = Members::started(3, &[]);
    members.nodes[1].post("/cluster/leader", &json!({"to": "n1"})).unwrap();
    members.kill(&[0]);
    until("another one leads", || {
        let leader = members.nodes[1].get("/health")?.body["leader_id"].clone();
        if leader == "n1" || leader == "n2" { Ok(()) } else { Err(leader.to_string()) }
    });
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    members.restart(&[0]);
    let first = members.nodes[1].health()["cluster_id"].clone();
    until("the emptied node has heard of the first cluster", || {
        let health = members.nodes[0].get("/health")?.body;
        let is_said =
            health["foreign_cluster"] == first && health["message"].to_string().contains("another cluster");
        if is_said { Ok(()) } else { Err(health.to_string()) }
    });
    let leader = if members.nodes[1].health()["role"] == "leader" { 1 } else { 2 };
    until("its leader has heard of the second", || {
        let health = members.nodes[leader].get("/health")?.body;
        if health["message"].to_string().contains("belongs to cluster") {
            Ok(())
        } else {
            Err(health.to_string())
        }
    });
    members.nodes[0].wait_for_log("belongs to another cluster");
}
