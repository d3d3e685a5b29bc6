//! The metrics on which the critical alerts of `contrib/prometheus` depend.

use std::collections::BTreeSet;

use crate::processes::{Cluster, until};

/// Keeps out `QuorateNoQuorum` on a healthy cluster.
#[test]
fn followers_of_one_name_have_a_series_each() {
    let cluster = Cluster::start(2, 2, &[("NODE_ID", "same")]);
    let (_, metrics) = cluster.nodes[0].text("GET", "/metrics", None);
    let series: BTreeSet<&str> =
        metrics.lines().filter(|line| line.starts_with("quorate_follower_up{")).collect();
    assert_eq!(series.len(), 2, "{series:?}");
}

#[test]
fn rejected_writes_are_counted_and_rejected_reads_are_not() {
    let mut cluster = Cluster::start(1, 1, &[]);
    cluster.kill(&[0, 1]);
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    until("the leader listens", || leader.get("/health"));
    for (method, target, body) in [
        ("POST", "/write", r#"{"key":"k","value":1}"#),
        ("POST", "/txn", r#"{"then":[{"op":"write","key":"k","value":1}]}"#),
        ("PUT", "/kv/k", "1"),
        ("DELETE", "/kv/k", ""),
        ("GET", "/kv/k", ""),
    ] {
        assert_eq!(leader.text(method, target, Some(body)).0, 503, "{method} {target}");
    }
    let (_, metrics) = leader.text("GET", "/metrics", None);
    let count = metrics.lines().find_map(|line| line.strip_prefix("quorate_writes_unavailable_total "));
    assert_eq!(count.unwrap().parse(), Ok(4.0));
}
