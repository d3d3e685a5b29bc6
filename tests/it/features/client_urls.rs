//! `ADVERTISE_CLIENT`: nodes learn each other's, name it to clients, and commands work whichever of the two addresses they reach.

use serde_json::{Value, json};

use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

/// No election because the machine is busy.
const RAFT: &[(&str, &str)] = &[("ELECTION_TIMEOUT_MIN", "1s"), ("ELECTION_TIMEOUT_MAX", "2s")];

/// Another name of the node's own address.
fn by_name(node: &Process) -> String {
    format!("http://localhost:{}", node.addr().port())
}

/// Restarts the nodes of quorum mode one by one, each with its address for clients.
fn advertise(cluster: &mut Cluster, client_url: impl Fn(&Cluster, usize) -> String) {
    for node in (0..3).rev() {
        let url = client_url(cluster, node);
        cluster.kill(&[node]);
        cluster.nodes[node].set("ADVERTISE_CLIENT", &url);
        cluster.restart(&[node]);
        cluster.nodes[node].wait_ready();
        cluster.wait_whole(0);
    }
}

/// Three members with these addresses for clients, and a fourth that never starts: nothing listens at its port.
fn members_with(client_url: impl Fn(&Cluster, usize) -> String) -> Members {
    let mut members = Members::new(4, RAFT);
    for node in 0..3 {
        let url = client_url(&members, node);
        members.nodes[node].set("ADVERTISE_CLIENT", &url);
    }
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    members
}

fn not_leader(follower: &Process) -> Value {
    let (status, body) = follower.text("PUT", "/api/load", Some(r#"{"running":false}"#));
    assert_eq!(status, 421, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[track_caller]
fn succeeds(args: &[&str]) -> String {
    let (code, stdout, stderr) = run(args, &[]);
    assert_eq!(code, 0, "{args:?}: {stdout}{stderr}");
    stdout
}

/// Checks that `status` at a follower and `bench` at the leader reach each node at `expected`.
fn check_commands(cluster: &Cluster, leader: usize, mode: &str, expected: impl Fn(&Process) -> String) {
    let status = succeeds(&["status", "--url", &cluster.nodes[(leader + 1) % 3].url()]);
    let is_shown = |node| status.contains(&format!("  {}\n", expected(node)));
    assert!(cluster.nodes[..3].iter().all(is_shown) && !status.contains("no response"), "{status}");
    let (directory, url) = (tempfile::tempdir().unwrap(), cluster.nodes[leader].url());
    let file = directory.path().join("results.json");
    let length = ["--writes", "5", "--warmup", "1", "--json", file.to_str().unwrap()];
    succeeds(&[&["bench", "--mode", mode, "--leader", &url][..], &length].concat());
    let results = std::fs::read_to_string(&file).unwrap();
    assert!(
        [1, 2].iter().all(|nth| results.contains(&expected(&cluster.nodes[(leader + nth) % 3]))),
        "{results}"
    );
}

/// Checks the responses of nodes whose address for clients is [`by_name`].
fn check_responses(cluster: &Cluster, leader: usize) {
    let (nodes, leading) = (&cluster.nodes[..3], &cluster.nodes[leader]);
    for node in nodes {
        until("it knows the addresses for clients", || {
            let status = node.get("/api/status")?.body;
            let is_right = |listed: &Value| {
                nodes.iter().any(|node| listed["url"] == node.url() && listed["client_url"] == by_name(node))
            };
            let has_leader =
                status["leader"] == leading.url() && status["leader_client_url"] == by_name(leading);
            if has_leader && status["nodes"].as_array().unwrap().iter().all(is_right) {
                Ok(())
            } else {
                Err(status.to_string())
            }
        });
    }
    let error = not_leader(&nodes[(leader + 1) % 3]);
    assert_eq!((&error["leader"], &error["leader_peer"]), (&json!(by_name(leading)), &json!(leading.url())));
    assert!(error["message"].as_str().unwrap().contains(&by_name(leading)), "{error}");
}

#[test]
fn quorum_nodes_name_their_addresses_for_clients() {
    let mut cluster = Cluster::start(2, 1, &[("CLUSTER_TOKEN", "")]);
    advertise(&mut cluster, |cluster, node| by_name(&cluster.nodes[node]));
    check_responses(&cluster, 0);
    check_commands(&cluster, 0, "quorum", by_name);

    // Without the setting, the followers forget the old address.
    cluster.kill(&[0]);
    cluster.nodes[0].unset("ADVERTISE_CLIENT");
    cluster.restart(&[0]);
    cluster.wait_whole(0);
    let error = not_leader(&cluster.nodes[1]);
    assert_eq!((&error["leader"], error.get("leader_peer")), (&json!(cluster.nodes[0].url()), None));
}

#[test]
fn raft_members_name_their_addresses_for_clients() {
    let members = members_with(|cluster, node| by_name(&cluster.nodes[node]));
    let leader = members.leader();
    check_responses(&members, leader);
    check_commands(&members, leader, "raft", by_name);
    let listed = succeeds(&["members", "--url", &members.nodes[(leader + 1) % 3].url()]);
    assert!(
        members.nodes[..3].iter().all(|node| listed.contains(&node.url()) && listed.contains(&by_name(node))),
        "{listed}"
    );
}

/// As in a container: the leader's address for clients leads nowhere, one follower's to the leader, and the other's needs TLS.
fn useless(cluster: &Cluster, node: usize) -> String {
    let nowhere = cluster.nodes[3].addr();
    [format!("http://{nowhere}/kv"), by_name(&cluster.nodes[0]), format!("https://{nowhere}/kv")][node]
        .clone()
}

#[test]
fn commands_fall_back_to_the_addresses_among_the_nodes() {
    let mut cluster = Cluster::start(2, 1, &[("CLUSTER_TOKEN", "")]);
    cluster.add_leader(&[1], 1);
    advertise(&mut cluster, useless);
    assert_eq!(not_leader(&cluster.nodes[1])["leader"], useless(&cluster, 0));
    check_commands(&cluster, 0, "quorum", Process::url);
    succeeds(&["lock", "job", "--url", &cluster.nodes[1].url(), "--", "/bin/true"]);
    drop(cluster);

    let members = members_with(useless);
    assert_eq!(members.leader(), 0, "it has formed the cluster");
    check_commands(&members, 0, "raft", Process::url);
    succeeds(&["transfer", "n2", "--url", &members.nodes[1].url()]);
}
