//! Addresses and volumes that are mixed up, in quorum mode.

use std::fs;

use super::old_claims::{accept_loss, lead, says, stop, three_of, value};
use crate::support::command::run_as_admin;
use crate::support::durable::Durable;
use crate::support::processes::{Cluster, until};

/// Restarts a follower on the directory with this number, or without any.
fn mount(durable: &mut Durable, follower: usize, directory: Option<usize>) {
    let path = directory.map(|nth| durable.directory(nth));
    let node = &mut durable.cluster.nodes[follower];
    if node.is_started() {
        node.stop();
    }
    match path {
        Some(path) => node.set("DATA_DIR", &path.to_string_lossy()),
        None => node.unset("DATA_DIR"),
    }
    node.start();
    until("it listens", || node.get("/health"));
}

/// Waits until the leader writes again and all its followers have its newest record.
fn wait_recorded(durable: &Durable) {
    durable.cluster.wait_whole(0);
    until("all confirm the leader", || {
        let response = durable.leader().get("/read?key=k&min_acks=all")?;
        (response.status == 200).then_some(()).ok_or(response.body.to_string())
    });
}

/// Keeps out: the younger cluster's follower deposed the older leader, whose restart then overwrote its own followers.
/// Shows Q27.
#[test]
fn clusters_without_disks_that_share_an_address_leave_each_other_alone() {
    let mut cluster = Cluster::start(3, 2, &[]);
    cluster.nodes[0].write_eventually("k", "older");

    cluster.nodes[0].freeze();
    cluster.kill(&[3]);
    cluster.restart(&[3]);
    let followers = [3, cluster.add_follower(&[]), cluster.add_follower(&[])];
    let younger = cluster.add_leader(&followers, 2);
    cluster.restart(&[younger]);
    cluster.wait_whole(younger);
    cluster.nodes[younger].write_eventually("k", "younger");
    cluster.nodes[0].thaw();
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.kill(&[0]);
            cluster.restart(&[0]);
        }
        says(
            &cluster.nodes[0],
            &format!("{} rejects this node's messages: it holds data of cluster", cluster.nodes[3].url()),
        );
        [0, younger].iter().for_each(|leader| cluster.nodes[*leader].write_eventually("more", 1));
        let read = until("a quorum read succeeds", || {
            let response = cluster.nodes[1].get("/read?key=k&quorum=3")?;
            if response.status == 200 { Ok(response.body) } else { Err(response.body.to_string()) }
        });
        assert_eq!((&read["value"], &value(&cluster.nodes[younger])), (&"older".into(), &"younger".into()));
    }
}

#[test]
fn a_name_protects_an_empty_follower_and_a_directory() {
    let mut durable = Durable::new(1, 1, &[("CLUSTER_NAME", "shop")]);
    let problem = |durable: &Durable, words: &str| {
        until(words, || {
            let health = durable.leader().get("/health")?.body;
            let is_named =
                health["followers"][0]["problem"].as_str().is_some_and(|text| text.contains(words));
            (is_named && health["status"] == "recovering").then_some(()).ok_or(health.to_string())
        });
    };
    durable.cluster.nodes[0].unset("CLUSTER_NAME");
    durable.cluster.restart(&[1, 0]);
    problem(&durable, r#"has CLUSTER_NAME "shop", and the leader has none"#);
    durable.cluster.nodes[0].set("CLUSTER_NAME", "shop");
    lead(&mut durable, &[1], 1);
    durable.cluster.wait_whole(0);
    stop(&mut durable, &[0]);
    until("promote takes the name over", || {
        let output = run_as_admin(&["promote", "--print", "--url", &durable.cluster.nodes[1].url()]);
        String::from_utf8_lossy(&output.stdout)
            .contains("CLUSTER_NAME=shop")
            .then_some(())
            .ok_or(format!("{output:?}"))
    });
    stop(&mut durable, &[1]);
    // The name of its data counts, whatever another program needs in the variable.
    durable.cluster.nodes[1].set("CLUSTER_NAME", "site-2");
    durable.cluster.restart(&[1, 0]);
    durable.cluster.wait_whole(0);
    stop(&mut durable, &[0, 1]);
    durable.cluster.nodes.iter_mut().for_each(|node| node.set("CLUSTER_NAME", "test"));
    durable.cluster.restart(&[1, 0]);
    problem(&durable, r#"holds data of CLUSTER_NAME "shop", not "test""#);
}

/// Keeps out: the volume came back and vouched for a write that only its replacement had acknowledged.
/// Shows Q29.
#[test]
fn a_follower_without_its_volume_counts_once_it_is_recorded_and_the_volume_vouches_no_more() {
    for replacement in [Some(9), None] {
        let mut durable = three_of(3, 2);
        stop(&mut durable, &[3]);
        mount(&mut durable, 1, replacement);
        says(durable.leader(), "once the others have recorded that");
        assert_ne!(durable.leader().try_write("?durability=memory", "other", 1).status, 200);
        durable.cluster.restart(&[3]);
        durable.cluster.wait_whole(0);
        // The first of its kind waits for the followers' records.
        until("memory writes are allowed", || {
            let response = durable.leader().try_write("?durability=memory&quorum=3", "other", 1);
            (response.status == 200).then_some(()).ok_or(response.body.to_string())
        });
        stop(&mut durable, &[3]);
        durable.leader().write("?durability=memory", "k", "new");
        stop(&mut durable, &[0, 2]);
        mount(&mut durable, 1, Some(1));
        mount(&mut durable, 3, Some(3));
        lead(&mut durable, &[1, 2, 3], 2);
        let only_second = format!("Start or reconnect {}; if", durable.cluster.nodes[2].url());
        says(durable.leader(), &only_second);
        durable.cluster.restart(&[2]);
        durable.cluster.nodes.iter().for_each(|node| assert_eq!(value(node), "new"));
    }
}

/// Shows Q29.
#[test]
fn a_start_without_the_volume_that_too_few_have_seen_leaves_it_a_member() {
    let mut durable = three_of(3, 2);
    stop(&mut durable, &[3]);
    for restarts_leader in [false, true] {
        mount(&mut durable, 1, Some(9));
        says(durable.leader(), "once the others have recorded that");
        if restarts_leader {
            lead(&mut durable, &[1, 2, 3], 2);
        }
        mount(&mut durable, 1, Some(1));
        durable.leader().write_eventually("other", 1);
        assert_eq!(value(durable.leader()), "old");
    }
}

/// The limit of the rule: nothing tells these volumes that they were replaced.
/// Shows Q26.
#[test]
fn a_leader_that_began_with_replaced_volumes_stops_and_the_later_writes_are_set_aside() {
    let mut durable = three_of(3, 2);
    stop(&mut durable, &[1, 2]);
    (1..=2).for_each(|nth| mount(&mut durable, nth, Some(10 + nth)));
    wait_recorded(&durable);
    durable.leader().write("?quorum=3", "k", "new");
    stop(&mut durable, &[0, 3]);
    (1..=2).for_each(|nth| mount(&mut durable, nth, Some(nth)));
    lead(&mut durable, &[1, 2, 3], 2);
    assert_eq!(value(durable.leader()), "old");
    lead(&mut durable, &[1, 2, 3], 2);
    durable.leader().wait_ready();
    let before = durable.leader().health();
    durable.cluster.restart(&[3]);
    says(durable.leader(), "holds later writes");
    // It must hear the third.
    durable.cluster.nodes[0].set("RECOVERY_WAIT", "30s");
    lead(&mut durable, &[1, 2, 3], 2);
    accept_loss(&durable, "mount the newer directories");
    durable.cluster.wait_whole(0);
    assert_ne!(durable.leader().health()["history_id"], before["history_id"]);
    durable.cluster.nodes[3].wait_for_log("what it held is kept in");
    let mut files = fs::read_dir(durable.directory(3)).unwrap().map(|file| file.unwrap().path());
    let backup = files.find(|path| path.extension().is_some_and(|ending| ending == "backup")).unwrap();
    assert!(fs::read_to_string(&backup).unwrap().contains(r#""value":"new""#));
    until("doctor names the file", || {
        let output = run_as_admin(&["doctor", "--json", "--url", &durable.leader().url()]);
        let name = backup.file_name().unwrap().to_str().unwrap();
        String::from_utf8_lossy(&output.stdout).contains(name).then_some(()).ok_or(format!("{output:?}"))
    });
}

/// Keeps out: a leader with the old list served the data of a replaced follower, and gave a version twice.
/// Shows Q25.
#[test]
fn at_w_equal_to_f_a_minority_with_data_serves_only_by_force_and_in_a_new_history() {
    let mut durable = three_of(4, 3);
    stop(&mut durable, &[3]);
    durable.cluster.restart(&[4]);
    lead(&mut durable, &[1, 2, 4], 3);
    durable.cluster.wait_whole(0);
    let (version, before) = (durable.leader().write("", "k", "new"), durable.leader().health());
    stop(&mut durable, &[0]);
    [(1, 11), (2, 12), (3, 3)]
        .into_iter()
        .for_each(|(nth, directory)| mount(&mut durable, nth, Some(directory)));
    lead(&mut durable, &[1, 2, 3], 3);
    accept_loss(&durable, "These hold nothing");
    durable.cluster.wait_whole(0);
    assert!(durable.leader().write("", "next", 1) > version);
    assert_ne!(durable.leader().health()["history_id"], before["history_id"]);
}

#[test]
fn followers_that_are_added_before_they_run_need_no_operator() {
    let mut durable = three_of(5, 2);
    lead(&mut durable, &[1, 2, 3, 4, 5], 2);
    durable.leader().write_eventually("k", "new");
    stop(&mut durable, &[0, 1, 2, 3]);
    durable.start_all();
    durable.cluster.nodes.iter().for_each(|node| assert_eq!(value(node), "new"));
}
