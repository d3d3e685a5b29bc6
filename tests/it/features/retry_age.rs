//! A retry that tells its age is never applied twice, and is applied if no record of that age is gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_client::Client;
use serde_json::json;

use super::leases::in_both_modes;
use crate::client::run;
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::proxy::Proxies;
use crate::support::raw::{Raw, exchange, send_with_key};

const FEW_RECORDS: &[(&str, &str)] = &[("IDEMPOTENCY_MAX", "4")];
const FIRST: &str = r#"{"key":"k","value":"first"}"#;

fn retry(node: &Process, name: &str, age: &str) -> Raw {
    let headers =
        format!("content-type: application/json\r\nidempotency-key: {name}\r\nquorate-retry-age: {age}\r\n");
    exchange(node.addr(), "POST /write", &headers, FIRST)
}

fn overwrite_and_evict(addr: std::net::SocketAddr) {
    for nth in 0..10 {
        let headers = format!("content-type: application/json\r\nidempotency-key: other-{nth}\r\n");
        assert_eq!(exchange(addr, "POST /write", &headers, r#"{"key":"k","value":"later"}"#).status, 200);
    }
}

fn value(node: &Process) -> serde_json::Value {
    node.get("/read?key=k&consistency=linearizable").unwrap().ok()["value"].take()
}

#[test]
fn a_retry_whose_record_may_be_gone_is_not_applied() {
    in_both_modes(FEW_RECORDS, |cluster, leader, other| {
        let first_sent = Instant::now();
        let age = || (first_sent.elapsed().as_millis() + 1).to_string();
        assert_eq!(send_with_key(&cluster.nodes[leader], "POST", "/write", "lost", FIRST).status, 200);
        assert_eq!(
            retry(&cluster.nodes[other], "lost", "86400000").header("idempotency-replayed"),
            Some("true")
        );

        overwrite_and_evict(cluster.nodes[leader].addr());
        for node in [leader, other].map(|node| &cluster.nodes[node]) {
            for age in [age(), u64::MAX.to_string()] {
                let unknown = retry(node, "lost", &age);
                assert!(unknown.status == 504 && unknown.body.contains("older than"), "{unknown:?}");
            }
            assert_eq!(retry(node, "lost", "2s").status, 400);
            let unnamed = "content-type: application/json\r\nquorate-retry-age: 1\r\n";
            assert_eq!(exchange(node.addr(), "POST /write", unnamed, FIRST).status, 400);
            assert_eq!(value(node), json!("later"));
        }

        // All that was forgotten is soon older than a young retry.
        until("a young retry is applied", || match retry(&cluster.nodes[other], "young", "1") {
            response if response.status == 200 => Ok(()),
            response => Err(response.body),
        });
    });
}

#[test]
fn the_library_reports_an_unknown_outcome_instead_of_writing_again() {
    in_both_modes(FEW_RECORDS, |cluster, leader, _| {
        let addr = cluster.nodes[leader].addr();
        let (proxies, is_first) = (Proxies::new(), AtomicBool::new(true));
        let losing = proxies.rewriting(
            addr,
            Arc::new(move |_, response| {
                if !is_first.swap(false, Ordering::Relaxed) {
                    return response;
                }
                overwrite_and_evict(addr);
                b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n".to_vec()
            }),
        );
        let store =
            Client::builder().urls([losing.to_string()]).timeout(Duration::from_secs(1)).build().unwrap();
        run(async { assert_eq!(store.put("k", "first").await.unwrap_err().cause(), None) });
        assert_eq!(value(&cluster.nodes[leader]), json!("later"));
    });
}

/// Records have expired, all nodes restart, and a retry arrives whose first attempt was not stored.
fn check_restart(cluster: &mut Cluster) {
    assert_eq!(send_with_key(&cluster.nodes[0], "POST", "/write", "expires", FIRST).status, 200);
    until("the record has expired", || {
        match send_with_key(&cluster.nodes[0], "POST", "/write", "expires", FIRST) {
            response if response.header("idempotency-replayed").is_none() => Ok(()),
            response => Err(response.body),
        }
    });

    cluster.nodes.iter_mut().for_each(Process::stop);
    cluster.restart(&cluster.all());
    cluster.nodes.iter().for_each(Process::wait_ready);

    // With the allowance for its transit, it counts as sent before the restart.
    let first_sent = Instant::now();
    check_applied(&cluster.nodes[0], first_sent);
}

fn check_applied(node: &Process, first_sent: Instant) {
    until("the retry is applied", || {
        let response = retry(node, "through", &first_sent.elapsed().as_millis().to_string());
        assert!(!response.body.contains("older than"), "{response:?}");
        if response.status == 200 { Ok(()) } else { Err(response.body) }
    });
}

#[test]
fn records_that_have_expired_hold_up_no_retry_after_a_restart_in_quorum_mode() {
    check_restart(&mut Durable::started(2, 2, &[("IDEMPOTENCY_TTL", "3s")]).cluster);
}

#[test]
fn records_that_have_expired_hold_up_no_retry_after_a_restart_in_raft_mode() {
    check_restart(&mut Members::started(3, &[("IDEMPOTENCY_TTL", "3s")]));
}

#[test]
fn a_replaced_member_learns_the_age_of_records_that_have_all_expired() {
    let mut members = Members::started(3, &[("IDEMPOTENCY_TTL", "2s")]);
    let leader = members.leader();
    let other = (leader + 1) % 3;
    assert_eq!(send_with_key(&members.nodes[leader], "POST", "/write", "expires", FIRST).status, 200);
    until("the record has expired", || {
        let records = members.nodes[leader].get("/data?prefix=_quorate/retry/expires")?.body;
        if records["data"] == json!({}) { Ok(()) } else { Err(records.to_string()) }
    });

    let (first_sent, peers) = (Instant::now(), members.nodes[leader].url());
    members.kill(&[other]);
    std::fs::remove_dir_all(members.folder().join(format!("n{other}"))).unwrap();
    members.nodes[other].set("PEERS", &peers);
    members.restart(&[other]);
    members.nodes[other].wait_ready();
    check_applied(&members.nodes[other], first_sent);
}
