//! Directories that return with old data, or to another cluster, and changes of `FOLLOWERS` that lose nothing.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::durable::Durable;
use crate::support::files::files_in;
use crate::support::processes::{Process, until};

/// `count` followers, of which the first three run with their leader. `k` is "old".
pub(super) fn three_of(count: usize, write_quorum: usize) -> Durable {
    let mut durable =
        Durable::new(count, write_quorum, &[("DURABILITY", "disk"), ("RECOVERY_WAIT", "200ms")]);
    durable.cluster.restart(&[1, 2, 3]);
    lead(&mut durable, &[1, 2, 3], write_quorum);
    durable.cluster.wait_whole(0);
    durable.leader().write("?quorum=3", "k", "old");
    durable
}

/// Starts the leader anew.
pub(super) fn lead(durable: &mut Durable, followers: &[usize], write_quorum: usize) {
    if durable.leader().is_started() {
        durable.cluster.nodes[0].kill();
    }
    durable.cluster.configure_leader(0, followers, write_quorum);
    durable.cluster.restart(&[0]);
}

pub(super) fn stop(durable: &mut Durable, nodes: &[usize]) {
    nodes.iter().for_each(|node| durable.cluster.nodes[*node].stop());
}

/// The `/health` of a leader, once its message has these words.
pub(super) fn says(leader: &Process, words: &str) -> Value {
    until(words, || {
        let health = leader.get("/health")?.body;
        let is_said = health["message"].as_str().is_some_and(|message| message.contains(words));
        if is_said { Ok(health) } else { Err(health.to_string()) }
    })
}

pub(super) fn accept_loss(durable: &Durable, words: &str) {
    let health = says(durable.leader(), words);
    let output = durable.cluster.accept_loss(0, health["recovery"]["epoch"].as_str().unwrap());
    assert!(output.status.success(), "{output:?}");
}

pub(super) fn value(node: &Process) -> Value {
    node.wait_ready();
    node.get("/read?key=k").unwrap().ok()["value"].take()
}

/// Keeps out: the replaced follower responded first, and its data overwrote that of the others.
/// Shows Q25.
#[test]
fn a_replaced_follower_that_returns_first_overwrites_nothing() {
    // In the second round the cluster goes on with a lower W instead.
    for (followers, write_quorum) in [(&[1, 2, 4][..], 3), (&[1, 2], 2)] {
        let mut durable = three_of(4, 3);
        durable.cluster.kill(&[3]);
        durable.cluster.restart(&[4]);
        lead(&mut durable, followers, write_quorum);
        durable.cluster.wait_whole(0);
        let version = durable.leader().write("", "k", "new");
        stop(&mut durable, &[0, 1, 2, 4]);
        durable.cluster.restart(&[3]);
        lead(&mut durable, &[1, 2, 3, 4], 1);
        says(durable.leader(), "1 of 3 followers responded with data");
        durable.cluster.restart(&[1, 2, 4]);
        durable.cluster.wait_whole(0);
        durable.cluster.nodes.iter().for_each(|node| assert_eq!(value(node), "new"));
        assert!(durable.leader().write("", "next", 1) > version);
    }
}

/// Follower 1 was forced to go on alone, and has "new". The others served "old" without it, and it has returned.
fn forked() -> Durable {
    let mut durable = three_of(3, 2);
    stop(&mut durable, &[0, 2, 3]);
    lead(&mut durable, &[1, 2, 3], 1);
    accept_loss(&durable, "--accept-loss");
    durable.leader().wait_ready();
    durable.leader().write("", "k", "new");
    // It takes a heartbeat, so the follower has heard that the epoch serves.
    durable.leader().get("/read?key=k&min_acks=1").unwrap().ok();
    stop(&mut durable, &[0, 1]);
    durable.cluster.restart(&[2, 3]);
    lead(&mut durable, &[1, 2, 3], 2);
    assert_eq!(value(durable.leader()), "old");
    durable.cluster.restart(&[1]);
    says(durable.leader(), "holds data of history");
    // It must hear both sides.
    durable.cluster.nodes[0].set("RECOVERY_WAIT", "30s");
    lead(&mut durable, &[1, 2, 3], 2);
    says(durable.leader(), "different clusters or histories");
    durable
}

/// Shows Q26.
#[test]
fn after_a_split_brain_either_history_can_be_led_and_the_other_stays() {
    let mut durable = forked();
    lead(&mut durable, &[2, 3], 2);
    assert_eq!(value(durable.leader()), "old");
    let abandoned = durable.leader().health();
    lead(&mut durable, &[1], 1);
    assert_eq!(value(durable.leader()), "new");
    let forced = durable.leader().health();
    assert!(
        forced["cluster_id"] == abandoned["cluster_id"] && forced["history_id"] != abandoned["history_id"],
        "{forced}"
    );
    assert_eq!(value(&durable.cluster.nodes[2]), "old");
}

/// Keeps out: its leader deposed the live one, and took over the live followers.
/// Shows Q27.
#[test]
fn a_test_cluster_on_the_directory_of_a_removed_follower_leaves_the_live_one_alone() {
    for knows_it in [true, false] {
        let mut durable = three_of(4, 2);
        if !knows_it {
            stop(&mut durable, &[3]);
        }
        durable.cluster.restart(&[4]);
        lead(&mut durable, &[1, 2, 4], 2);
        durable.cluster.wait_whole(0);
        durable.leader().get("/read?key=k&min_acks=3").unwrap().ok();
        if knows_it {
            stop(&mut durable, &[3]);
        }
        durable.cluster.restart(&[3]);
        let test = durable.cluster.add_leader(&[3], 1);
        durable.cluster.restart(&[test]);
        let health = says(&durable.cluster.nodes[test], "has gone on without them");
        let output = durable.cluster.accept_loss(test, health["recovery"]["epoch"].as_str().unwrap());
        assert!(String::from_utf8_lossy(&output.stderr).contains("would not help"), "{output:?}");

        stop(&mut durable, &[3]);
        fs::remove_dir_all(durable.directory(3)).unwrap();
        durable.cluster.restart(&[3]);
        durable.cluster.wait_whole(test);
        assert!(durable.cluster.nodes[test].data().unwrap().is_empty());
        durable.leader().write("?quorum=3", "k", "new");
    }
}

/// Keeps out: it recorded the promise, and deposed its own leader when it was put back.
/// Shows Q27.
#[test]
fn a_directory_that_was_in_another_cluster_by_mistake_goes_back_unchanged() {
    let mut durable = three_of(6, 2);
    let other = durable.cluster.add_leader(&[4, 5, 6], 2);
    durable.cluster.restart(&[4, 5, 6, other]);
    durable.cluster.wait_whole(other);
    stop(&mut durable, &[3, 6, other]);
    let (own, borrowed) = (durable.directory(6), durable.directory(3));
    durable.cluster.nodes[6].set("DATA_DIR", &borrowed.to_string_lossy());
    durable.cluster.restart(&[6]);
    until("it listens", || durable.cluster.nodes[6].get("/health"));
    durable.cluster.restart(&[other]);
    says(&durable.cluster.nodes[other], "holds data of cluster");
    stop(&mut durable, &[6]);
    durable.cluster.nodes[6].set("DATA_DIR", &own.to_string_lossy());
    durable.cluster.restart(&[3, 6]);
    [0, other].iter().for_each(|leader| durable.cluster.wait_whole(*leader));
    durable.cluster.nodes[3].wait_ready();
    durable.leader().write("?quorum=3", "k", "new");
}

/// Keeps out: it responded first, and this leader took over its cluster.
/// Shows Q27.
#[test]
fn one_follower_of_another_cluster_does_not_choose_the_cluster() {
    let mut durable = three_of(5, 2);
    let other = durable.cluster.add_leader(&[3, 4, 5], 1);
    durable.cluster.restart(&[other]);
    says(&durable.cluster.nodes[other], "to tell which cluster this is");
    durable.leader().write("?quorum=3", "k", "new");
}

#[test]
fn a_dead_follower_is_replaced_without_accepting_a_loss_whatever_w_is() {
    let mut durable = three_of(6, 2);
    durable.cluster.restart(&[4, 5, 6]);
    for (dead, followers) in [(3, &[1, 2, 4][..]), (2, &[1, 4, 5]), (1, &[4, 5])] {
        durable.cluster.kill(&[dead]);
        lead(&mut durable, followers, followers.len());
        durable.cluster.wait_whole(0);
        assert_eq!(value(durable.leader()), "old");
    }
}

#[test]
fn a_change_that_never_served_is_taken_back_without_accepting_a_loss() {
    let mut durable = three_of(6, 2);
    lead(&mut durable, &[1, 4, 5, 6], 3);
    let recovery = says(durable.leader(), "to tell which cluster this is")["recovery"].take();
    let missing = recovery["missing"].as_array().unwrap();
    let is_missing = |nth: usize| missing.contains(&durable.cluster.nodes[nth].url().into());
    assert_eq!([2, 3, 4, 5, 6].map(is_missing), [false, false, true, true, true], "{recovery}");
    assert_eq!(recovery["overdue"], false, "no loss is advised");
    lead(&mut durable, &[1, 2, 3], 2);
    durable.cluster.wait_whole(0);
    assert_eq!(value(durable.leader()), "old");
}

fn on_fixture(name: &str) -> Durable {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/formats").join(name);
    let mut durable = Durable::new(1, 1, &[("RECOVERY_WAIT", "200ms")]);
    fs::create_dir(durable.directory(1)).unwrap();
    for (name, bytes) in files_in(&fixture) {
        fs::write(durable.directory(1).join(name), bytes).unwrap();
    }
    durable.cluster.restart(&[1, 0]);
    durable
}

/// The fixture is of the third epoch of a cluster with one follower, and has a checkpoint.
#[test]
fn a_directory_of_format_2_opens_whole() {
    let durable = on_fixture("quorum-2");
    // Its follower had another address, which nothing responds at.
    accept_loss(&durable, "--accept-loss");
    assert_eq!(value(durable.leader()), "third");
    assert_eq!(durable.leader().get("/read?key=first").unwrap().ok()["version"], 1);
}

/// The fixture has a roster, in which its directory has replaced another, and a `CLUSTER_NAME`. Its follower had another address.
#[test]
fn a_directory_with_roster_1_is_a_member_at_any_address() {
    let durable = on_fixture("quorum-2-roster-1");
    assert_eq!(value(durable.leader()), "second");
    assert_eq!(durable.leader().get("/read?key=first").unwrap().ok()["version"], 1);
}

/// The fixture is of the third start of its cluster, and has a checkpoint of the second.
#[test]
fn a_directory_with_lineage_1_passes_it_on() {
    let mut durable = on_fixture("quorum-2-lineage-1");
    assert_eq!(value(durable.leader()), "third");
    assert_eq!(durable.leader().get("/read?key=first").unwrap().ok()["version"], 1);
    durable.cluster.nodes[1].stop();
    let continued =
        r#""lineage_1":[["1798539441328-b4b622fad09dfb2c",1],["1798539442156-5dbd0943a750308e",1],["#;
    let mut files = files_in(&durable.directory(1)).into_iter();
    assert!(files.any(|(_, bytes)| String::from_utf8_lossy(&bytes).contains(continued)));
}
