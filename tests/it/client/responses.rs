//! The readers' types tolerate missing fields, so a misspelled one would go unnoticed without real responses.

use std::sync::Arc;

use quorate_client::api::{Details, Health, Member, Status};

use crate::support::command::run;
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::proxy::Proxies;

/// Checks what every leader tells, and returns it for the fields of its mode.
fn check_leader(leader: &Process, mode: &str) -> (Health, Status) {
    let version = leader.write("", "k", 1);
    let (health, status) = until("it reports all nodes as up", || {
        let health: Health = serde_json::from_value(leader.get("/health")?.body).unwrap();
        let status: Status = serde_json::from_value(leader.get("/api/status")?.body).unwrap();
        let is_up = |node: &Member| node.state == "up" && node.node_id.is_some() && node.lag.is_some();
        let is_whole = health.followers.iter().all(is_up) && health.status == "healthy";
        if is_whole { Ok((health, status)) } else { Err(format!("{health:?}")) }
    });
    assert_eq!((&*health.mode, health.is_leader(), health.write_quorum), (mode, true, Some(1)));
    assert_eq!(health.build.as_ref().unwrap().version, env!("CARGO_PKG_VERSION"));
    assert_eq!(health.counted_followers().count(), 2);
    assert!(!health.node_id.is_empty() && health.version >= Some(version), "{health:?}");
    assert!(health.followers.iter().all(|node| node.client_url.as_ref() == Some(&node.url)), "{health:?}");
    assert!(health.store.is_some() && health.state_hash.is_some() && health.shared_settings.is_some());
    let details: Details = serde_json::from_value(leader.health()).unwrap();
    assert_eq!(details.access.listens_on.port(), leader.addr().port());
    assert!(details.timing.round_trip_max_ms.is_some(), "{details:?}");
    assert_eq!(Vec::from_iter(details.rollback_obstacles.iter().map(|one| &*one.needs)), ["0.12.0"]);
    for writes in [health.writes.as_ref().unwrap(), &status.writes] {
        assert!([&writes.state, &writes.headline, &writes.detail].iter().all(|text| !text.is_empty()));
    }
    assert!(status.is_leaders() && status.version >= version, "{status:?}");
    assert_eq!((status.write_quorum, status.nodes.len()), (Some(1), 3));
    assert!(status.nodes.iter().all(|node| !node.role.is_empty() && node.restart.is_some()), "{status:?}");
    (health, status)
}

#[test]
fn responses_of_quorum_mode_fill_the_types() {
    let cluster = Durable::started(2, 1, &[]);
    let (leader, status) = check_leader(cluster.leader(), "quorum");
    assert!(leader.epoch.is_some() && leader.delays.is_some() && !leader.has_disk(), "{leader:?}");
    assert!(status.nodes.iter().all(|node| node.acked_version.is_some()), "{status:?}");
    let follower = until("the follower knows its leader's settings", || {
        let health: Health = serde_json::from_value(cluster.cluster.nodes[1].health()).unwrap();
        let is_informed = health.leader_settings.is_some() && health.data_epoch.is_some();
        if is_informed { Ok(health) } else { Err(format!("{health:?}")) }
    });
    assert!(follower.has_disk() && follower.last_contact_ms.is_some(), "{follower:?}");
    assert!(follower.leader.is_some() && follower.leader_client_url.is_some(), "{follower:?}");
    let settings = follower.leader_settings.unwrap();
    assert_eq!((Some(settings.epoch), settings.followers.len()), (leader.epoch, 2));
}

#[test]
fn responses_of_raft_mode_fill_the_types() {
    let members = Members::started(3, &[]);
    let (health, status) = check_leader(&members.nodes[members.leader()], "raft");
    assert!(health.has_disk() && health.cluster_id.is_some(), "{health:?}");
    assert!(health.commit_index > Some(0) && health.last_applied > Some(0), "{health:?}");
    assert_eq!((health.leader_id, status.term), (Some(health.node_id), health.term));
    assert!(status.synchronous.is_some() && status.nodes.iter().all(|node| node.match_index.is_some()));
}

#[test]
fn the_error_for_a_redirect_says_where_it_leads() {
    let (cluster, proxies) = (Cluster::start(1, 1, &[]), Proxies::new());
    let redirect = "HTTP/1.1 302 Found\r\nlocation: https://login.example/\r\ncontent-length: 0\r\n\r\n";
    let url = proxies.rewriting(cluster.nodes[0].addr(), Arc::new(move |_, _| redirect.into()));

    let (_, _, said) = run(&["get", "k", "--url", &url.to_string()], &[]);
    assert!(said.contains("a redirect to https://login.example/"), "{said}");
}
