//! `CLUSTER_NAME` in raft mode.

use serde_json::json;

use crate::support::members::Members;
use crate::support::processes::{Process, until};

/// Waits until a node says that these names keep it out of a cluster.
fn expect_kept_out(node: &Process, own: &str, other: &str) {
    let expected = format!("CLUSTER_NAME is {own} on the new node, but {other} on its peer");
    until("the node says why it waits", || {
        let health = node.get("/health")?.body;
        assert!(health["cluster_id"].is_null(), "{health}");
        health["message"]
            .as_str()
            .filter(|message| message.contains(&expected))
            .map(drop)
            .ok_or(health.to_string())
    });
}

fn restart_as(members: &mut Members, node: usize, name: &str) {
    members.nodes[node].kill();
    members.nodes[node].set("CLUSTER_NAME", name);
    members.nodes[node].start();
}

/// Keeps out an empty node that a reused address leads into another cluster.
#[test]
fn an_empty_node_joins_only_a_cluster_of_its_name() {
    let mut members = Members::new(2, &[]);
    members.nodes[1].set("CLUSTER_NAME", "test");
    members.restart(&[0, 1]);
    expect_kept_out(&members.nodes[1], r#""test""#, "not set");
    restart_as(&mut members, 0, "prod");
    expect_kept_out(&members.nodes[1], r#""test""#, r#""prod""#);
    members.nodes[0].wait_ready();
    let added = members.nodes[0].post("/cluster/members", &json!({"url": members.nodes[1].url()})).unwrap();
    assert!(added.status == 400 && added.body.to_string().contains("CLUSTER_NAME"), "{}", added.body);
    restart_as(&mut members, 1, "");
    expect_kept_out(&members.nodes[1], "not set", r#""prod""#);
    assert_eq!(members.nodes[0].health()["followers"], json!([]));
    restart_as(&mut members, 1, "prod");
    members.wait_voters(2);
}

#[test]
fn nodes_of_different_names_form_no_cluster() {
    let mut members = Members::new(2, &[("EXPECT_NODES", "2"), ("CLUSTER_NAME", "prod")]);
    let peers = format!("{},{}", members.nodes[0].url(), members.nodes[1].url());
    members.nodes[0].set("PEERS", &peers);
    members.nodes[1].set("CLUSTER_NAME", "test");
    members.restart(&[0, 1]);
    expect_kept_out(&members.nodes[0], r#""prod""#, r#""test""#);
    expect_kept_out(&members.nodes[1], r#""test""#, r#""prod""#);
    restart_as(&mut members, 1, "prod");
    members.wait_voters(2);
}

/// A write needs both members, so it shows that they work together while their names differ.
#[test]
fn a_rolling_restart_gives_a_cluster_its_name() {
    let mut members = Members::new(2, &[]).with_default_timeouts().start();
    for node in [1, 0] {
        restart_as(&mut members, node, "prod");
        members.nodes[node].wait_ready();
        members.nodes[node].write_eventually("k", node);
        assert_eq!(members.nodes[node].health()["cluster_name"], "prod");
    }
}
