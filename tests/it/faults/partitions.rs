//! Partial and one-way partitions of real raft members. The simulation asserts how soon writes resume.

use std::time::Instant;

use serde_json::json;

use crate::support::members::Members;
use crate::support::processes::{say, until};

pub(super) fn cut(members: &Members, caller: usize, callee: usize, direction: &str) {
    let body = json!({"cut": direction}).to_string();
    let (status, text) = members.nodes[caller].text("PUT", &format!("/faults/n{callee}"), Some(&body));
    assert_eq!(status, 200, "{text}");
}

/// Kills one of five members and lets `partition` cut calls between the leader and the other three, which must then accept writes.
fn three_of_five_go_on(what: &str, partition: impl Fn(&Members, usize, &[usize])) {
    let mut members = Members::started(5, &[("ALLOW_FAULTS", "1")]);
    let leader = members.leader();
    let mut majority: Vec<usize> = members.all().into_iter().filter(|node| *node != leader).collect();
    members.kill(&majority.split_off(3));
    partition(&members, leader, &majority);
    let begun = Instant::now();
    let write = |node: usize| {
        until("a write is acknowledged", || {
            let response = members.nodes[node].post("/write", &json!({"key": "k", "value": node}))?;
            if response.status == 200 { Ok(()) } else { Err(format!("{response:?}")) }
        });
    };
    write(majority[2]);
    say(&format!("{what}: the first write took {:?}", begun.elapsed()));
    majority.iter().copied().for_each(write);
    let read = until("a linearizable read", || {
        let response = members.nodes[majority[0]].get("/read?key=k&consistency=linearizable")?;
        if response.status == 200 { Ok(response.body) } else { Err(format!("{response:?}")) }
    });
    assert_eq!(read["value"], majority[2]);
}

/// Keeps out a leader without a majority whose heartbeats keep one member from voting.
#[test]
fn a_majority_replaces_a_leader_that_reaches_one_of_them() {
    three_of_five_go_on("leader cut from two", |members, leader, majority| {
        for other in &majority[1..] {
            cut(members, leader, *other, "both");
            cut(members, *other, leader, "both");
        }
    });
}

/// Keeps out a leader that everybody hears and that can commit nothing.
#[test]
fn a_majority_replaces_a_leader_that_gets_no_responses() {
    three_of_five_go_on("responses lost", |members, leader, majority| {
        majority.iter().for_each(|other| cut(members, leader, *other, "from"));
    });
}

/// Keeps out a leader that no forwarded write reaches.
#[test]
fn a_majority_replaces_a_leader_that_it_cannot_call() {
    three_of_five_go_on("leader behind a firewall", |members, leader, majority| {
        majority.iter().for_each(|other| cut(members, *other, leader, "to"));
    });
}
