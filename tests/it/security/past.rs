//! A token sees no value that was replaced before the node knew it.

use std::fs;

use serde_json::json;

use super::{Caller, MODES, Secured};
use crate::support::processes::until;

fn write(secured: &Secured, leader: usize, target: &str, key: &str, value: &str) -> u64 {
    let body = json!({"key": key, "value": value}).to_string();
    secured.root.done(secured.node(leader), &format!("POST {target}"), &body)["version"].as_u64().unwrap()
}

/// Leaves three values that hold `SECRET` in the past. Returns the last version.
fn replace_secrets(secured: &Secured, leader: usize) -> u64 {
    let node = secured.node(leader);
    write(secured, leader, "/write", "password", "SECRET");
    let take = r#"{"then":[{"op":"read","key":"password"},{"op":"delete","key":"password"}]}"#;
    secured.root.done(node, "POST /txn\nidempotency-key: take", take);
    write(secured, leader, "/write?ttl=1s", "code", "SECRET");
    until("the code has expired", || match secured.root.try_json(node, "/history?key=code")? {
        page if page["changes"][0]["reason"] == "expired" => Ok(()),
        page => Err(page.to_string()),
    });
    write(secured, leader, "/write", "k", "SECRET");
    write(secured, leader, "/write", "k", "kept")
}

fn wait_until_known(secured: &Secured, caller: &Caller) {
    for node in &secured.cluster.nodes {
        until("the token is known", || caller.try_json(node, "/api/whoami"));
    }
}

/// All that a caller can get of the past from one node, also by following the hints in a 410.
fn past(secured: &Secured, nth: usize, caller: &Caller, through: u64) -> String {
    let mut targets = Vec::from(
        ["/history", "/api/logs", "/data?prefix=_quorate", "/data?prefix=_quorate/retry/"].map(String::from),
    );
    for from in 0..=through + 10 {
        targets.push(format!("/api/logs?from={from}"));
        targets.push(format!("/watch?from={from}&wait=0"));
    }
    targets.iter().map(|target| caller.ask(secured.node(nth), &format!("GET {target}"), "").1).collect()
}

/// Shows G32.
#[test]
fn a_new_token_sees_only_what_follows_and_a_rotation_keeps_that() {
    for mode in MODES {
        let mut secured = Secured::configured(mode, &[]);
        let early = secured.caller("early", "read", &[]);
        secured.start();
        let leader = secured.wait_whole(&secured.root);
        let floor = replace_secrets(&secured, leader);
        let (late, admin) = (secured.caller("late", "read", &[]), secured.caller("admin", "admin", &[]));
        wait_until_known(&secured, &admin);
        until("it has a floor", || late.try_json(secured.node(leader), "/history"));

        write(&secured, leader, "/write", "k", "between");
        let last = write(&secured, leader, "/write", "k", "last");
        let rotated = secured.command(&["token", "rotate", "--name", "late"]);
        let rotated = late.with_token(Some(rotated.trim()));
        wait_until_known(&secured, &rotated);

        let node = secured.node(leader);
        let from_floor = format!("GET /watch?from={floor}&wait=5s");
        for request in ["GET /history", "GET /api/logs", &from_floor] {
            for caller in [&late, &rotated] {
                assert!(caller.done(node, request, "").to_string().contains("between"), "{mode} {request}");
            }
        }
        for request in ["GET /history", "GET /api/logs", "GET /watch?from=0&wait=5s"] {
            for caller in [&early, &admin] {
                assert!(caller.done(node, request, "").to_string().contains("SECRET"), "{mode} {request}");
            }
        }
        for nth in 0..3 {
            let seen = past(&secured, nth, &rotated, last);
            assert!(!seen.contains("SECRET"), "{mode} n{nth}: {seen}");
        }

        let records = admin.done(node, "GET /data?prefix=_quorate/retry/", "");
        let (record, _) = records["data"].as_object().unwrap().iter().next().unwrap();
        for selected in [format!("key={record}"), "prefix=_quorate/".to_owned()] {
            assert_eq!(late.ask(node, &format!("GET /watch?initial=true&{selected}"), "").0, 403);
        }

        assert_eq!(late.done(node, "GET /history", "")["first"], floor + 1);
        for request in ["GET /watch?from=0", "GET /api/logs?from=1"] {
            let (status, text) = late.ask(node, request, "");
            assert!(status == 410 && text.contains("purged"), "{mode} {request}: {text}");
        }
    }
}

/// Keeps out a token that inherits the floor of its name, because the node has loaded both changes at once.
/// Shows G32.
#[test]
fn a_name_that_gets_other_prefixes_sees_only_what_follows() {
    for mode in MODES {
        let mut secured = Secured::configured(mode, &[]);
        let caller = secured.caller("ci", "read", &["builds/"]);
        secured.start();
        let leader = secured.wait_whole(&secured.root);
        write(&secured, leader, "/write", "prod/password", "SECRET");
        let last = write(&secured, leader, "/write", "prod/password", "kept");

        let draft = secured.path("draft");
        fs::copy(secured.path("tokens"), &draft).unwrap();
        secured.command(&["token", "revoke", "--file", &draft, "--name", "ci"]);
        let token = secured.command(&[
            "token", "new", "--file", &draft, "--name", "ci", "--role", "read", "--prefix", "prod/",
        ]);
        fs::rename(draft, secured.path("tokens")).unwrap();
        let caller = caller.with_token(Some(token.trim()));
        wait_until_known(&secured, &caller);
        until("it has a floor", || caller.try_json(secured.node(leader), "/history"));

        for nth in 0..3 {
            let seen = past(&secured, nth, &caller, last);
            assert!(!seen.contains("SECRET"), "{mode} n{nth}: {seen}");
        }
        write(&secured, leader, "/write", "prod/password", "next");
        let history = caller.done(secured.node(leader), "GET /history", "").to_string();
        assert!(history.contains("kept"), "{mode}: {history}");
    }
}

/// Shows G32.
#[test]
fn what_a_node_replays_or_has_missed_is_from_before_its_start() {
    for (mode, is_emptied) in [("quorum", false), ("raft", false), ("raft", true)] {
        let mut secured = Secured::configured(mode, &[]);
        secured.start();
        let leader = secured.wait_whole(&secured.root);
        let other = (leader + 1) % 3;
        write(&secured, leader, "/write?quorum=2", "k", "SECRET");
        secured.cluster.nodes[other].stop();
        let last = replace_secrets(&secured, leader);
        let late = secured.caller("late", "read", &[]);

        if is_emptied {
            fs::remove_dir_all(secured.path(&format!("n{other}"))).unwrap();
            let peers = secured.node(leader).url();
            secured.cluster.nodes[other].set("PEERS", &peers);
        }
        secured.cluster.nodes[other].start();
        until("it has caught up", || late.try_json(secured.node(other), "/ready?sync=1s"));
        until("it serves watches", || late.try_json(secured.node(other), "/watch?wait=0"));

        let seen = past(&secured, other, &late, last);
        assert!(!seen.contains("SECRET"), "{mode}: {seen}");
        assert!(past(&secured, other, &secured.root, last).contains("SECRET"), "{mode}");
    }
}

/// Shows G32.
#[test]
fn what_a_node_has_missed_while_it_loaded_a_token_is_from_before_its_time() {
    for mode in MODES {
        let mut secured = Secured::configured(mode, &[("ALLOW_FAULTS", "1"), ("READ_TIMEOUT", "500ms")]);
        secured.start();
        let leader = secured.wait_whole(&secured.root);
        let other = (leader + 1) % 3;
        secured.root.done(secured.node(leader), &format!("PUT /faults/n{other}"), r#"{"cut":"both"}"#);
        // A quorum-mode follower knows its leader by its address.
        let name = if mode == "raft" {
            format!("n{leader}")
        } else {
            secured.node(leader).url().replace('/', "%2F")
        };
        secured.root.done(secured.node(other), &format!("PUT /faults/{name}"), r#"{"cut":"both"}"#);
        let last = replace_secrets(&secured, leader);
        let late = secured.caller("late", "read", &[]);
        wait_until_known(&secured, &late);
        assert_eq!(late.ask(secured.node(other), "GET /watch?wait=0", "").0, 503, "{mode}");

        for nth in [leader, other] {
            secured.root.done(secured.node(nth), "DELETE /faults", "");
        }
        until("it has caught up", || late.try_json(secured.node(other), "/ready?sync=1s"));
        until("it serves watches", || late.try_json(secured.node(other), "/watch?wait=0"));
        let seen = past(&secured, other, &late, last);
        assert!(!seen.contains("SECRET"), "{mode}: {seen}");
        assert!(past(&secured, other, &secured.root, last).contains("SECRET"), "{mode}");
    }
}
