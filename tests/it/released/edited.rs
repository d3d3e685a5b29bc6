//! A data directory that was changed while it had no checksums is found out by the other members.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::nodes::{Headers, Nodes, send};
use crate::support::command::run;
use crate::support::processes::until;

const KEY: &str = "log/value/7";
const RIGHT: &str = "123456789012345678901234567890";
const WRONG: &str = "923456789012345678901234567890";

/// A recorded cluster in which `n2` has another digit in its log.
fn edited_archive(directory: &Path) -> PathBuf {
    let recorded =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released/2e27b1b/raft-log-stopped.tar.gz");
    let tar = |args: &[&str]| {
        assert!(Command::new("tar").args(args).current_dir(directory).status().unwrap().success())
    };
    tar(&["-xzf", recorded.to_str().unwrap()]);
    let database = directory.join("n2/raft.sqlite");
    let mut bytes = std::fs::read(&database).unwrap();
    // A page that was split may have left a stale copy.
    let places = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(RIGHT.as_bytes())));
    assert!(!places.is_empty());
    places.into_iter().for_each(|at| bytes[at..][..WRONG.len()].copy_from_slice(WRONG.as_bytes()));
    std::fs::write(&database, bytes).unwrap();
    tar(&["-czf", "edited.tar.gz", "n1", "n2", "n3"]);
    directory.join("edited.tar.gz")
}

fn health_when(nodes: &Nodes, node: usize, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    until(what, || {
        let health = send("GET", &format!("{}/health", nodes.urls[node]), &Headers::new(), None);
        let health = health.map_err(|error| error.to_string())?.json();
        if is_so(&health) { Ok(health) } else { Err(health.to_string()) }
    })
}

/// Keeps out a member that returns an edited value to linearizable reads while all members say `healthy`.
/// Shows G20.
#[test]
fn an_edited_member_is_outvoted_until_it_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = Nodes::unpack(&edited_archive(directory.path()), &[]);
    nodes.cluster.restart(&[0, 1, 2]);
    let blames_n2 = |health: &Value| {
        let mismatches = health["state_hash"]["mismatches"].as_array().unwrap();
        matches!(&mismatches[..], [one] if one["node_id"] == "n2" && one["outvoted"] == true)
    };
    let sound_leader = |nodes: &Nodes| {
        let is_sound = |health: &Value| health["leader_id"] == "n1" || health["leader_id"] == "n3";
        let health = health_when(nodes, 1, "a sound member leads", is_sound);
        if health["leader_id"] == "n1" { 0 } else { 2 }
    };
    health_when(&nodes, 1, "n2 knows that it differs", blames_n2);
    let leader = sound_leader(&nodes);
    for node in [leader, 1] {
        let health = health_when(&nodes, node, "the mismatch is shown", |health| {
            blames_n2(health) && health["status"] == "degraded"
        });
        let message = health["message"].as_str().unwrap();
        assert!(
            message.contains("n2 (") && message.contains("at version") && message.contains("DATA_DIR"),
            "{health}"
        );
    }
    let read = format!("/read?key={KEY}&consistency=linearizable");
    for target in [&read, &format!("/read?key={KEY}"), "/data", "/backup", "/watch?prefix=k", "/ready"] {
        let response = nodes.get(1, target);
        assert!(response.status == 503 && response.text.contains("state mismatch"), "{target}: {response:?}");
    }

    // It passes the leadership on as soon as it has it.
    let term = health_when(&nodes, leader, "it leads", |health| health["role"] == "leader")["term"]
        .as_u64()
        .unwrap();
    let transfer = nodes.send(leader, "POST", "/cluster/leader", &Headers::new(), Some(r#"{"to":"n2"}"#));
    assert_eq!(transfer.status, 200, "{transfer:?}");
    health_when(&nodes, 1, "it has led, and follows again", |health| {
        health["term"].as_u64() >= Some(term + 2) && health["role"] == "follower"
    });
    assert!(nodes.get(sound_leader(&nodes), &read).text.contains(RIGHT));

    // Alone after a restart, it has only its directory to go by.
    let directory = nodes.directory.path().join("n2");
    until("the verdict is stored", || {
        directory.join("outvoted").exists().then_some(()).ok_or_else(String::new)
    });
    let cluster_id = nodes.get(1, "/health").json()["cluster_id"].as_str().unwrap().to_owned();
    nodes.cluster.kill(&[0, 1, 2]);
    let (code, _, error) =
        run(&["recover", "--data-dir", directory.to_str().unwrap(), "--accept-loss", &cluster_id], &[]);
    assert!(code != 0 && error.contains("differed from the majority's"), "{error}");
    nodes.cluster.restart(&[1]);
    assert!(blames_n2(&health_when(&nodes, 1, "it responds", |_| true)));
    assert!(nodes.get(1, "/data").text.contains("state mismatch"));
    nodes.cluster.restart(&[0, 2]);

    nodes.cluster.kill(&[1]);
    std::fs::remove_dir_all(nodes.directory.path().join("n2")).unwrap();
    nodes.cluster.nodes[1].set("PEERS", &nodes.urls.join(","));
    nodes.cluster.restart(&[1]);
    for node in [1, 0, 2] {
        health_when(&nodes, node, "the mismatch is cleared", |health| {
            let found = &health["state_hash"];
            let all_agree = found["agreed"]["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3);
            all_agree && found["mismatches"] == json!([]) && health["status"] == "healthy"
        });
    }
    nodes.wait_in_sync();
    assert!(nodes.get(1, &read).text.contains(RIGHT));
}
