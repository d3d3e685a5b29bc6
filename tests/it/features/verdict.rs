//! Every node says whether writes work, and a write confirms it.

use serde_json::{Value, json};

use crate::http::live::events;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

const FAULTS: &[(&str, &str)] = &[("CLUSTER_TOKEN", ""), ("ALLOW_FAULTS", "1")];

/// Waits until `/health` and the status of the node have this state, with `part` in their words. Returns `writes`.
#[track_caller]
fn says(node: &Process, state: &str, part: &str) -> Value {
    until(&format!("writes are {state}: {part}"), || {
        let (health, status) = (node.get("/health")?.body, node.get("/api/status")?.body);
        let writes = &status["writes"];
        let is_agreed = status["verdict"].as_str().unwrap().ends_with(writes["detail"].as_str().unwrap());
        let is_said =
            writes["state"] == state && writes.to_string().contains(part) && health["writes"] == *writes;
        if is_said && is_agreed { Ok(writes.clone()) } else { Err(status.to_string()) }
    })
}

/// Checks that `quorate status` comes to print the words of the node.
fn status_prints_the_same(node: &Process) {
    until("status prints the same words", || {
        let writes = node.get("/health")?.body["writes"].clone();
        let words = ["headline", "detail", "advice"].map(|field| writes[field].as_str().unwrap_or_default());
        let printed = run(&["status", "--url", &node.url()], &[]).1;
        if printed.contains(&words.join("\n")) { Ok(()) } else { Err(format!("{writes} {printed}")) }
    });
}

/// Reads `status` events until one has this state.
fn await_event(lines: &mut impl Iterator<Item = String>, state: &str) {
    let mut data =
        lines.take(2_000).filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    assert!(data.any(|event| event["writes"]["state"] == state), "no event says {state}");
}

fn cut(from: &Process, to: &Process) {
    let path = format!("/faults/{}", to.health()["node_id"].as_str().unwrap());
    assert_eq!(from.text("PUT", &path, Some(r#"{"cut":"both"}"#)).0, 200);
}

#[test]
fn quorum_mode_tells_working_from_rejected_writes_at_every_node() {
    let mut cluster = Cluster::start(5, 3, &[]);
    let both_say =
        |cluster: &Cluster, state, part| [0, 1].map(|node| says(&cluster.nodes[node], state, part));
    both_say(&cluster, "working", "Any 3 nodes may be lost");
    cluster.kill(&[4, 5]);
    both_say(&cluster, "at_risk", "2 nodes are down");
    assert_eq!(cluster.nodes[0].try_write("", "k", 1).status, 200);
    cluster.kill(&[3]);
    for writes in both_say(&cluster, "stopped", "2 are up") {
        assert!(!writes.to_string().contains("may be lost"), "{writes}");
    }
    assert_eq!(cluster.nodes[0].try_write("", "k", 1).status, 503);
    status_prints_the_same(&cluster.nodes[1]);

    let mut stream = events(cluster.nodes[1].addr());
    await_event(&mut stream, "stopped");
    cluster.kill(&[0]);
    says(&cluster.nodes[1], "unknown", "Most likely the leader is down");
    await_event(&mut stream, "unknown");
    status_prints_the_same(&cluster.nodes[1]);

    // Two of five followers cannot vouch for writes at quorum 3.
    cluster.restart(&[0]);
    both_say(&cluster, "stopped", "quorate recover --accept-loss");
    assert_eq!(cluster.nodes[0].try_write("", "k", 1).status, 503);
}

#[test]
fn a_follower_that_is_cut_off_still_knows_whether_writes_work() {
    let cluster = Cluster::start(2, 1, FAULTS);
    let [leader, one, other] = &cluster.nodes[..] else { unreachable!() };
    cut(leader, one);
    says(one, "at_risk", "DELETE /faults");
    assert_eq!(leader.try_write("", "k", 1).status, 200);
    cut(leader, other);
    says(one, "stopped", "DELETE /faults");
    assert_eq!(leader.try_write("", "k", 1).status, 503);
    leader.text("DELETE", "/faults", None);
    says(one, "working", "2 are up");
    leader.freeze();
    says(one, "unknown", "probably stopped");
}

#[test]
fn raft_survivors_of_a_lost_majority_say_that_writes_are_rejected() {
    for does_leader_survive in [false, true] {
        let mut members = Members::started(5, &[]);
        let leader = members.leader();
        let [a, b, c, d] = [1, 2, 3, 4].map(|nth| (leader + nth) % 5);
        says(&members.nodes[a], "working", "Any 2 nodes may be lost");
        let mut stream = events(members.nodes[a].addr());
        members.kill(&[c, d]);
        says(&members.nodes[a], "at_risk", "one more failure stops writes");
        until("a write is acknowledged", || {
            (members.nodes[a].try_write("", "k", 1).status == 200).then_some(()).ok_or_else(String::new)
        });
        await_event(&mut stream, "at_risk");
        let (lost, survivor) = if does_leader_survive { (b, leader) } else { (leader, b) };
        members.kill(&[lost]);
        says(&members.nodes[a], "stopped", "3 of 5 members");
        await_event(&mut stream, "stopped");
        for node in [&members.nodes[a], &members.nodes[survivor]] {
            says(node, "stopped", "Start or reconnect");
            assert_ne!(node.try_write("", "k", 1).status, 200);
            status_prints_the_same(node);
        }
    }
}

/// Keeps out a follower whose events go on coming from a leader that was cut off and replaced.
#[test]
fn the_events_of_a_raft_follower_leave_a_leader_that_is_cut_off() {
    let members = Members::started(3, FAULTS);
    let leader = members.leader();
    let (old, others) = (&members.nodes[leader], [1, 2].map(|nth| (leader + nth) % 3));
    let streams = others.map(|node| {
        let mut stream = events(members.nodes[node].addr());
        await_event(&mut stream, "working");
        stream
    });
    for other in others {
        cut(old, &members.nodes[other]);
        cut(&members.nodes[other], old);
    }
    says(old, "stopped", "DELETE /faults");
    for other in others {
        says(&members.nodes[other], "at_risk", &format!("Start or reconnect n{leader}."));
    }
    let new = members.leader_of(&others);
    let (_, stream) = others.into_iter().zip(streams).find(|(node, _)| *node != new).unwrap();
    let from_new = format!(r#""node_id":"n{new}","role":"leader","mode""#);
    assert!(stream.take(500).any(|line| line.contains(&from_new)), "n{new} sends no status");
    assert_eq!(
        (old.try_write("", "k", 1).status, members.nodes[new].try_write("", "k", 1).status),
        (503, 200)
    );
}

fn check_full_store(cluster: &Cluster, leader: usize) {
    let follower = &cluster.nodes[(leader + 1) % cluster.nodes.len()];
    let leader = &cluster.nodes[leader];
    let put = |key: usize| {
        leader.post("/write", &json!({"key": key.to_string(), "value": "v".repeat(500)})).unwrap().status
    };
    let is_nearly_full = |key: &usize| put(*key) == 200 && leader.health()["status"] == "degraded";
    let last = (0..100).find(is_nearly_full).unwrap();
    says(follower, "at_risk", "Only small writes work");
    assert_eq!((last + 1..100).map(put).find(|status| *status != 200), Some(507));
    says(follower, "stopped", "the store is full");
    for key in 0..last {
        assert_eq!(leader.post("/delete", &json!({"key": key.to_string()})).unwrap().status, 200);
    }
    says(follower, "working", "Writes work.");
}

#[test]
fn a_full_store_stops_writes_in_both_modes() {
    let settings = [("MAX_STORE_BYTES", "32KiB")];
    check_full_store(&Cluster::start(1, 1, &settings), 0);
    let members = Members::started(3, &settings);
    check_full_store(&members, members.leader());
}
