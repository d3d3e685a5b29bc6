//! Nodes that are out of touch with a leader: they end their watches, reject new ones, and serve them again afterwards.

use super::*;

/// A node with these settings rejects the entry of [`put_large`], and accepts heartbeats.
fn limit_messages(cluster: &mut Cluster, node: usize) {
    cluster.kill(&[node]);
    for (name, value) in
        [("MAX_BODY_BYTES", "32KiB"), ("BATCH_MAX_BYTES", "32KiB"), ("MAX_PEER_BODY_BYTES", "128KiB")]
    {
        cluster.nodes[node].set(name, value);
    }
    cluster.restart(&[node]);
    cluster.nodes[node].wait_ready();
}

fn put_large(node: &Process) {
    node.write("", "large", "x".repeat(300_000));
}

/// Runs `fault` while a stream and a long poll are open at each of `nodes`. Expects that they end for one of its reasons, and that new ones
/// are rejected. Returns the position of each stream.
fn expect_ends(nodes: &[(&Process, &[&str])], fault: impl FnOnce()) -> Vec<u64> {
    let streams: Vec<Events> = nodes.iter().map(|(node, _)| Events::open(node, "key=k", None)).collect();
    thread::scope(|threads| {
        let polls: Vec<_> = nodes
            .iter()
            .map(|(node, _)| threads.spawn(|| node.get("/watch?key=k&wait=30s").unwrap()))
            .collect();
        fault();
        let ends = nodes.iter().zip(streams).zip(polls).map(|(((node, reasons), mut events), poll)| {
            let has_reason = |body: &Value| reasons.iter().any(|reason| body["reason"] == *reason);
            let end = events.next().expect("it says that it ends");
            assert!(end.name == "unavailable" && has_reason(&end.data), "{end:?}");
            assert_eq!(events.next(), None);
            let polled = poll.join().unwrap();
            // On a slow machine its status may have been sent before.
            let is_empty = polled.body["events"] == json!([]);
            assert!(polled.status == 503 && has_reason(&polled.body) || is_empty, "{polled:?}");
            for query in ["key=k", "initial=true", "wait=1s"] {
                assert_eq!(
                    Events::try_open(node, query, None).err().map(|(status, _)| status),
                    Some(503),
                    "{query}"
                );
            }
            end.data["last"].as_u64().unwrap()
        });
        ends.collect()
    })
}

/// Freezes `others`, without which `leader` and `follower` have no quorum.
fn check_minority(leader: &Process, follower: &Process, others: &[&Process], reasons: &[&str]) {
    let freeze = || others.iter().for_each(|node| node.freeze());
    let positions = expect_ends(&[(leader, reasons), (follower, reasons)], freeze);
    others.iter().for_each(|node| node.thaw());
    let version = until("it is written", || {
        let response = leader.post("/write", &json!({"key": "k", "value": 1}))?;
        response.body["version"].as_u64().filter(|_| response.status == 200).ok_or(format!("{response:?}"))
    });
    for (node, last) in [leader, follower].into_iter().zip(positions) {
        let mut events = until("it accepts watches again", || {
            Events::try_open(node, "key=k", Some(last)).map_err(|rejected| format!("{rejected:?}"))
        });
        assert!(events.any(|event| event == put_event("k", 1, version)));
    }
}

/// Keeps out watches that send keep-alives and nothing else, also at a follower that still hears its leader.
/// Shows G14.
#[test]
fn a_minority_ends_its_watches_in_quorum_mode() {
    let cluster = Cluster::start(2, 2, &[("READ_TIMEOUT", "1s")]);
    let nodes = &cluster.nodes;
    check_minority(&nodes[0], &nodes[1], &[&nodes[2]], &["followers_down"]);
}

/// Shows G14.
#[test]
fn a_minority_ends_its_watches_in_raft_mode() {
    let members = Members::started(4, &[]);
    let leader = members.leader();
    let [leader, follower, third, fourth] = [0, 1, 2, 3].map(|nth| &members.nodes[(leader + nth) % 4]);
    check_minority(leader, follower, &[third, fourth], &["no_quorum", "no_leader"]);
}

#[test]
fn followers_that_get_no_messages_or_no_entries_end_their_watches() {
    let mut cluster = Cluster::start(3, 1, &FAULTS);
    limit_messages(&mut cluster, 2);
    let nodes = &cluster.nodes;
    let mut healthy = Events::open(&nodes[3], "key=k", None);
    expect_ends(&[(&nodes[1], &["no_leader"]), (&nodes[2], &["not_caught_up"])], || {
        set_fault(&nodes[0], &nodes[1], r#"{"cut":"both"}"#);
        put_large(&nodes[0]);
    });
    let version = nodes[0].write("", "k", 1);
    assert_eq!(healthy.next(), Some(put_event("k", 1, version)));
}

#[test]
fn members_that_are_removed_or_get_no_entries_end_their_watches() {
    let mut members = Members::started(4, &[]);
    let leader = members.leader();
    limit_messages(&mut members, (leader + 1) % 4);
    let removal = format!("/cluster/members/n{}", (leader + 2) % 4);
    let [leader, limited, removed] = [0, 1, 2].map(|nth| &members.nodes[(leader + nth) % 4]);
    let mut healthy = Events::open(leader, "key=k", None);
    expect_ends(&[(limited, &["not_caught_up"]), (removed, &["removed", "no_leader"])], || {
        assert_eq!(leader.text("DELETE", &removal, None).0, 200);
        put_large(leader);
    });
    let version = leader.write("", "k", 1);
    assert_eq!(healthy.next(), Some(put_event("k", 1, version)));
}

/// Keeps out a 410 from a deposed leader: the changes are not gone, another node has them.
#[test]
fn a_deposed_leader_ends_its_watches() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let next = cluster.add_leader(&[1], 1);
    // Followers object to a second leader only if it has another address.
    let advertise = cluster.nodes[0].url();
    cluster.nodes[next].set("ADVERTISE", &advertise);
    let (old, new) = cluster.nodes.split_at_mut(next);
    expect_ends(&[(&old[0], &["deposed"])], || new[0].start());
}
