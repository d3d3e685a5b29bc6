//! Backups of followers that have no leader.

use serde_json::{Value, json};

use crate::support::command::run_as_admin;
use crate::support::durable::Durable;
use crate::support::processes::{Process, until};
use crate::support::raw::post_as_peer;

/// The keys in a backup with `--allow-stale`, and what the command has said.
fn salvage(follower: &Process) -> (Vec<String>, String) {
    let output = run_as_admin(&["backup", "-", "--allow-stale", "--url", &follower.url()]);
    assert!(output.status.success(), "{output:?}");
    let records = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let keys = records.filter_map(|record| Some(record.unwrap()["key"].as_str()?.to_owned()));
    (keys.collect(), String::from_utf8(output.stderr).unwrap())
}

/// Keeps out exit code 5 at every follower, just when the runbook asks for a backup.
#[test]
fn after_a_crash_of_all_nodes_a_follower_is_saved_on_request_and_serves_nothing_else() {
    let mut durable = Durable::started(3, 2, &[("DURABILITY", "disk")]);
    durable.leader().write("?quorum=3", "a", 1);
    durable.kill_all();
    durable.cluster.restart(&[1]);
    for has_leader in [false, true] {
        if has_leader {
            durable.cluster.restart(&[0]);
            until("the leader waits for the others", || {
                let health = durable.leader().get("/health")?.body;
                (health["recovery"]["overdue"] == true).then_some(()).ok_or_else(|| health.to_string())
            });
        }
        let follower = &durable.cluster.nodes[1];
        until("the follower is back", || follower.get("/health"));
        let (keys, said) = salvage(follower);
        assert!(keys == ["a"] && !said.contains("gaps"), "{keys:?} {said}");
        assert_eq!(run_as_admin(&["backup", "-", "--url", &follower.url()]).status.code(), Some(5));
        for target in ["/read?key=a", "/data", "/watch?prefix=a"] {
            assert_eq!(follower.get(target).unwrap().status, 503, "{target}");
        }
    }
}

/// Entries overtake one another, so a crash under load may leave a gap at every follower.
#[test]
fn a_follower_with_a_gap_is_saved_with_a_warning() {
    let mut durable = Durable::started(1, 1, &[("DURABILITY", "disk"), ("CLUSTER_TOKEN", "")]);
    let version = durable.leader().write("", "a", 1);
    let (epoch, leader) = (durable.leader().health()["epoch"].take(), durable.leader().url());
    durable.cluster.kill(&[0]);
    // The leader's last message, which has overtaken another.
    let follower = &mut durable.cluster.nodes[1];
    let promise =
        post_as_peer(follower.addr(), "/promise", &json!({"epoch": epoch, "leader": leader})).json();
    let header = json!({"epoch": epoch, "to": promise["incarnation"]});
    let entries = json!([{"key": "c", "version": version + 2, "value": 3}]);
    follower.post("/replicate", &json!({"header": header, "floor": 0, "entries": entries})).unwrap().ok();
    for is_restarted in [false, true] {
        if is_restarted {
            follower.stop();
            follower.start();
        }
        until("the follower has no leader", || {
            let health = follower.get("/health")?.body;
            (health["status"] != "healthy").then_some(()).ok_or_else(|| health.to_string())
        });
        let (keys, said) = salvage(follower);
        assert!(keys == ["a", "c"] && said.contains("gaps"), "{keys:?} {said}");
        assert_eq!(follower.get("/backup").unwrap().body["reason"], "not_caught_up");
    }
    assert_eq!(follower.get("/backup?gaps=true&fresh=true").unwrap().status, 400);
}
