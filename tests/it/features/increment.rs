//! `/increment`, in both modes.

use std::thread;
use std::time::Instant;

use serde_json::{Value, json};

use super::leases::in_both_modes;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Process, TIME_LIMIT, until};
use crate::support::raw::send_with_key;

fn add(node: &Process, query: &str, key: &str, by: i64) -> Value {
    node.post(&format!("/increment{query}"), &json!({"key": key, "by": by})).unwrap().ok()["value"].take()
}

fn read(node: &Process, key: &str) -> Value {
    node.get(&format!("/read?key={key}&consistency=linearizable")).unwrap().body
}

#[test]
fn a_counter_begins_at_zero_and_takes_only_integers() {
    in_both_modes(&[], |cluster, _, other| {
        let node = &cluster.nodes[other];
        assert_eq!(node.post("/increment", &json!({"key": "n"})).unwrap().ok()["value"], 1);
        assert_eq!(add(node, "", "n", -3), -2);
        let (code, printed, _) = run(&["increment", "n", "-5", "--url", &node.url()], &[]);
        assert_eq!((code, &*printed), (0, "-7\n"));

        let values = [json!("7"), json!(1.5), json!(7.0), json!(null), json!(u64::MAX), json!(i64::MAX)];
        for value in values {
            let version = node.write("", "n", &value);
            let rejected = node.post("/increment", &json!({"key": "n"})).unwrap();
            assert!(
                rejected.status == 400 && rejected.body["message"].to_string().contains("64 bits"),
                "{rejected:?}"
            );
            assert_eq!(read(node, "n")["version"], version);
        }
        for body in [
            json!({"key": "m", "by": "1"}),
            json!({"key": "m", "by": null}),
            json!({"key": "m", "value": 1}),
            json!({"key": "_quorate/retry/x"}),
        ] {
            assert_eq!(node.post("/increment", &body).unwrap().status, 400, "{body}");
        }
    });
}

#[test]
fn the_error_shows_the_beginning_of_what_the_key_holds() {
    in_both_modes(&[], |cluster, _, other| {
        let node = &cluster.nodes[other];
        for (value, shown) in [
            (json!("41"), r#"holds the string "41", which"#),
            (json!(1.5), "holds 1.5, which"),
            (json!("ü".repeat(1000)), "üü…, which"),
        ] {
            node.write("", "n", &value);
            let rejected = node.post("/increment", &json!({"key": "n"})).unwrap().body;
            let message = rejected["message"].as_str().unwrap();
            assert!(message.contains(shown) && message.len() < 200, "{message}");
        }
    });
}

/// Keeps out a member that responds before it has applied the increment that begins a window.
#[test]
fn the_response_has_the_time_that_is_left_of_the_window() {
    in_both_modes(&[], |cluster, _, other| {
        let node = &cluster.nodes[other];
        let left = |query: &str, key: &str| {
            let response = node.post(&format!("/increment{query}"), &json!({"key": key})).unwrap().ok();
            response.get("expires_in_ms").map(|left| left.as_u64().unwrap())
        };
        assert_eq!(left("", "for ever"), None);

        for nth in 0..20 {
            for query in ["?ttl=10m", "?ttl=1h", ""] {
                let left = left(query, &format!("window/{nth}"));
                assert!(left.is_some_and(|left| (500_000..=600_000).contains(&left)), "{query}: {left:?}");
            }
        }
        for _ in 0..2 {
            let response = send_with_key(node, "POST", "/increment?ttl=1m", "once", r#"{"key":"n"}"#).json();
            assert!(response["value"] == 1 && response["expires_in_ms"].is_u64(), "{response}");
        }
        node.post("/delete", &json!({"key": "n"})).unwrap().ok();
        let response = send_with_key(node, "POST", "/increment?ttl=1m", "once", r#"{"key":"n"}"#).json();
        assert_eq!(response["expires_in_ms"], 0, "{response}");
    });
}

#[test]
fn a_counter_keeps_its_expiry_or_lease() {
    in_both_modes(&[], |cluster, leader, other| {
        let (leader, node) = (&cluster.nodes[leader], &cluster.nodes[other]);
        add(node, "?ttl=1m", "window", 1);
        add(node, "?ttl=1h", "window", 1);
        add(node, "", "window", 1);
        assert!((1..=60_000).contains(&read(leader, "window")["expires_in_ms"].as_u64().unwrap()));

        let lease = node.post("/lease", &json!({"ttl": "1h"})).unwrap().ok()["lease"].take();
        node.write(&format!("?lease={}", lease.as_str().unwrap()), "held", 5);
        assert_eq!(add(node, "?ttl=1s", "held", 1), 6);
        assert_eq!(read(leader, "held")["lease"], lease);
    });
}

#[test]
fn many_callers_get_each_number_once_and_a_busy_window_ends() {
    in_both_modes(&[], |cluster, _, other| {
        let node = &cluster.nodes[other];
        let mut numbers: Vec<i64> = thread::scope(|scope| {
            let call = || Vec::from_iter((0..25).map(|_| add(node, "", "n", 1).as_i64().unwrap()));
            Vec::from_iter((0..8).map(|_| scope.spawn(call)))
                .into_iter()
                .flat_map(|caller| caller.join().unwrap())
                .collect()
        });
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(1..=200));

        add(node, "?ttl=1s", "window", 1 << 40);
        let deadline = Instant::now() + TIME_LIMIT;
        thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    while add(node, "?ttl=1h", "window", 1).as_i64() > Some(1 << 40) {
                        assert!(Instant::now() < deadline, "the window does not end");
                    }
                });
            }
        });
        let window = read(node, "window");
        assert!(window["value"] == 8 && window["expires_in_ms"].as_u64() > Some(60_000), "{window}");
    });
}

#[test]
fn a_retry_counts_once_through_a_failover_whatever_the_key_holds_by_then() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let send = |node: &Process| send_with_key(node, "POST", "/increment", "once", r#"{"key":"n","by":7}"#);
    let first = send(&members.nodes[leader]).json();
    members.nodes[leader].write("", "n", "no number");

    members.kill(&[leader]);
    let again = until("the next leader responds", || match send(&members.nodes[(leader + 1) % 3]) {
        response if response.status >= 500 => Err(response.body),
        response => Ok(response.json()),
    });
    assert_eq!((&again["value"], &again["version"]), (&json!(7), &first["version"]), "{again}");
}
