//! `/data` with the consistency options of `/read`, at nodes that are behind.

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process};

/// The status, and the count or the error.
fn list(node: &Process, query: &str) -> (u16, String) {
    let [listed, counted] = ["", "&count_only=true"].map(|more| {
        let response = node.get(&format!("/data?{query}{more}")).unwrap();
        let error = response.body["error"].as_str().map(str::to_owned);
        (response.status, error.unwrap_or_else(|| response.body["count"].to_string()))
    });
    assert_eq!(listed, counted, "{query}");
    listed
}

fn check_advice(node: &Process, query: &str, advice: &str) {
    let response = node.get(&format!("/data?{query}")).unwrap();
    assert!(response.status == 400 && response.body.to_string().contains(advice), "{query}: {response:?}");
}

/// Shows Q8.
#[test]
fn a_listing_waits_for_versions_and_for_followers() {
    let cluster =
        Cluster::start(2, 1, &[("MIN_DELAY", "1ms"), ("MAX_DELAY", "40ms"), ("READ_TIMEOUT", "1s")]);
    let (leader, followers) = (&cluster.nodes[0], &cluster.nodes[1..]);
    for count in 1..=10 {
        let version = leader.write("", &count.to_string(), 1);
        let query = if count % 2 == 0 { format!("min_version={version}") } else { String::new() };
        if query.is_empty() {
            assert_eq!(list(leader, "min_acks=2"), (200, count.to_string()));
        }
        followers.iter().for_each(|follower| assert_eq!(list(follower, &query), (200, count.to_string())));
    }
    assert_eq!(list(&followers[0], "min_acks=1"), (421, "not_leader".into()));
    assert_eq!(list(&followers[0], "min_version=99999999"), (504, "not_caught_up".into()));
    check_advice(leader, "quorum=2", "consistency=linearizable");
    assert_eq!(list(leader, "consistency=linearizable"), (200, "10".into()));
    check_advice(leader, "min_acks=3", "from 1 to 2");

    // Nothing is unreplicated, but a leader that nobody confirms may have been replaced.
    followers[0].freeze();
    assert_eq!(list(leader, "min_acks=2"), (504, "not_enough_acks".into()));
    assert_eq!(list(leader, "min_acks=1&min_version=10&consistency=local"), (200, "10".into()));
}

/// Shows R9.
#[test]
fn a_linearizable_listing_has_every_acknowledged_write_or_fails() {
    let mut members = Members::started(3, &[("ALLOW_FAULTS", "1")]);
    let leader = members.leader();
    let (slow, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (node, behind) = (&members.nodes[leader], &members.nodes[slow]);
    assert_eq!(node.text("PUT", &format!("/faults/n{slow}"), Some(r#"{"delay_min":"40ms"}"#)).0, 200);
    for count in 1..=10 {
        let version = node.write("", &count.to_string(), 1);
        let query =
            if count % 2 == 0 { format!("min_version={version}") } else { "consistency=linearizable".into() };
        assert_eq!(list(behind, &query), (200, count.to_string()));
    }
    check_advice(behind, "quorum=2", "consistency=linearizable");
    check_advice(behind, "min_acks=1", "consistency=linearizable");

    members.kill(&[leader, other]);
    assert_eq!(list(&members.nodes[slow], ""), (503, "unavailable".into()));
    assert_eq!(list(&members.nodes[slow], "consistency=local"), (200, "10".into()));
}
