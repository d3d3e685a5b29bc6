//! `/history`: what a node keeps, and where it says that its key history begins.

use serde_json::{Value, json};

use crate::cli::bulk::in_both_modes;
use crate::support::consul;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

fn history(node: &Process, query: &str) -> Value {
    node.get(&format!("/history?{query}")).unwrap().ok()
}

/// Each change as its key, and its states before and after.
fn changes(node: &Process, query: &str) -> Vec<Value> {
    let page = history(node, query);
    let row = |change: &Value| json!([change["key"], change["before"], change["after"]]);
    page["changes"].as_array().unwrap().iter().map(row).collect()
}

#[test]
fn each_change_has_the_value_that_it_replaced_and_pages_lose_none() {
    in_both_modes(&[], |leader, _| {
        leader.write("", "a", Value::Null);
        leader.write("", "ab", 1);
        let then =
            json!([{"op": "write", "key": "a", "value": 2, "ttl": "1s"}, {"op": "delete", "key": "ab"}]);
        leader.post("/txn", &json!({"then": then})).unwrap().ok();

        let mut page = until("the key has expired", || match history(leader, "") {
            page if page["changes"][0]["reason"] == "expired" => Ok(page),
            page => Err(page.to_string()),
        });
        assert_eq!([&page["first"], &page["version"]], [1, 5]);
        let all = page["changes"].clone();
        for change in page["changes"].as_array_mut().unwrap() {
            assert!(change.as_object_mut().unwrap().remove("applied_unix_ms").is_some());
        }
        let expiring = json!({"value": 2, "ttl_ms": 1000});
        let expected = json!([
            {"version": 5, "key": "a", "kind": "delete", "reason": "expired", "before": expiring},
            {"version": 4, "key": "ab", "kind": "delete", "reason": "deleted", "transaction": [3, 4], "before": {"value": 1}},
            {"version": 3, "key": "a", "kind": "put", "transaction": [3, 4], "before": {"value": null}, "after": expiring},
            {"version": 2, "key": "ab", "kind": "put", "after": {"value": 1}},
            {"version": 1, "key": "a", "kind": "put", "after": {"value": null}},
        ]);
        assert_eq!(page["changes"], expected);

        let first = history(leader, "key=a&limit=2");
        let second = history(leader, &format!("key=a&limit=1&before={}", first["next"]));
        assert_eq!([&first["changes"], &second["changes"]], [&json!([all[0], all[2]]), &json!([all[4]])]);
        assert_eq!(second["next"], Value::Null);
        assert_eq!(leader.get("/history?history_id=other").unwrap().status, 410);
    });
}

/// Keeps out heartbeats that flush the history.
#[test]
fn renewals_records_and_held_keys_are_not_kept() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, _| {
        let lease = leader.post("/lease", &json!({"ttl": "1h"})).unwrap().ok()["lease"].take();
        let leased = format!("?lease={}", lease.as_str().unwrap());
        let session = consul::session(leader, r#"{"Behavior":"delete"}"#);
        leader.write("", "taken", "data");

        for beat in 0..3 {
            leader.write("?ttl=1h", "alive", 1);
            leader.write("", "_quorate/probe/lock/a#b", beat);
            for key in ["leased", "taken", "freed"] {
                leader.write(&leased, key, beat);
            }
            consul::done(leader, &format!("PUT /v1/kv/locked?acquire={session}"), &beat.to_string());
            leader.post("/lease/keep_alive", &json!({"lease": lease})).unwrap().ok();
        }
        leader.write("", "freed", "data");
        leader.post("/lease/revoke", &json!({"lease": lease})).unwrap().ok();
        consul::done(leader, &format!("PUT /v1/session/destroy/{session}"), "");

        let expected = [
            json!(["freed", {"held": true}, {"value": "data"}]),
            json!(["taken", {"value": "data"}, {"held": true}]),
            json!(["alive", null, {"value": 1, "ttl_ms": 3_600_000}]),
            json!(["taken", null, {"value": "data"}]),
        ];
        assert_eq!(changes(leader, ""), expected);
        assert_eq!(changes(leader, "prefix=_quorate"), [Value::Null; 0]);
    });
}

#[test]
fn the_history_stays_within_its_bound_and_says_where_it_begins() {
    in_both_modes(&[("KEY_HISTORY_BYTES", "4KiB")], |leader, _| {
        (1..=100).for_each(|number| _ = leader.write("", "k", number));
        let page = history(leader, "");
        let first = page["first"].as_u64().unwrap();
        assert!(first > 1 && changes(leader, "").len() as u64 == 101 - first, "{page}");
        assert!((3_000.0..=4_096.0).contains(&leader.metric("quorate_key_history_bytes")));
        until("the oldest change ages", || {
            (leader.metric("quorate_key_history_age_seconds") > 0.0).then_some(()).ok_or_else(String::new)
        });

        let version = leader.write("", "k", "x".repeat(5_000));
        assert_eq!((changes(leader, "").len(), &history(leader, "")["first"]), (0, &json!(version + 1)));
        leader.wait_for_log("larger than KEY_HISTORY_BYTES");
    });

    in_both_modes(&[("KEY_HISTORY_BYTES", "0")], |leader, _| {
        let version = leader.write("", "k", 1);
        assert_eq!((changes(leader, "").len(), &history(leader, "")["first"]), (0, &json!(version + 1)));
    });
}

/// Shows G30.
#[test]
fn a_quorum_leader_shows_only_what_cannot_vanish_and_begins_anew_after_a_restart() {
    let mut cluster = Cluster::start(
        1,
        1,
        &[("WRITE_TIMEOUT", "300ms"), ("READ_TIMEOUT", "300ms"), ("MAX_MISSED_HEARTBEATS", "100")],
    );
    cluster.nodes[0].write_eventually("k", 1);
    assert_eq!(cluster.nodes[1].get("/history").unwrap().body["error"], "not_leader");

    cluster.nodes[1].freeze();
    assert_eq!(cluster.nodes[0].try_write("", "k", 2).status, 504);
    assert_eq!(changes(&cluster.nodes[0], "").len(), 1);
    cluster.nodes[1].thaw();
    until("the write is final", || {
        (changes(&cluster.nodes[0], "").len() == 2).then_some(()).ok_or_else(String::new)
    });

    cluster.kill(&[0]);
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    leader.write_eventually("k", 3);
    let page = until("the write is final", || match history(leader, "") {
        page if page["changes"][0].is_object() => Ok(page),
        page => Err(page.to_string()),
    });
    assert_eq!(changes(leader, ""), [json!(["k", {"value": 2}, {"value": 3}])]);
    assert_eq!(page["first"], page["changes"][0]["version"]);
}

/// Keeps out a member that dates the changes which it has missed "0 s ago".
#[test]
fn a_raft_member_is_up_to_date_and_replays_its_history_without_times() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let other = (leader + 1) % 3;
    for number in 1..=20 {
        // The last one makes sure that all are on its disk.
        let quorum = if number < 20 { "?quorum=1" } else { "?quorum=all" };
        let version = members.nodes[leader].write(quorum, "k", number);
        assert_eq!(history(&members.nodes[other], "limit=1")["changes"][0]["version"], version);
    }

    members.kill(&[other]);
    members.nodes[leader].write("", "k", "missed");
    members.restart(&[other]);
    members.nodes[other].wait_ready();
    assert_eq!(history(&members.nodes[other], "limit=1")["changes"][0]["after"]["value"], "missed");
    members.nodes[other].write_eventually("k", 21);
    let page = history(&members.nodes[other], "");
    let has_time =
        page["changes"].as_array().unwrap().iter().map(|change| change["applied_unix_ms"].is_u64());
    assert_eq!(Vec::from_iter(has_time), [&[true][..], &[false; 21]].concat());
    assert_eq!(page["first"], 1);
}
