//! Requests that reach a quorum-mode leader as soon as its `/health` responds.

use std::thread;

use crate::support::command::text_of;
use crate::support::processes::{Cluster, until};

/// Keeps out a sweep over `WRITE_QUORUM` whose first writes all get 503.
#[test]
fn the_first_write_after_a_restart_succeeds_with_every_quorum() {
    let mut cluster = Cluster::start(3, 1, &[]);
    for (write_quorum, query) in [(1, "?quorum=all"), (2, ""), (3, "")] {
        cluster.kill(&[0]);
        cluster.configure_leader(0, &[1, 2, 3], write_quorum);
        cluster.restart(&[0]);
        until("it responds", || cluster.nodes[0].get("/health"));
        cluster.nodes[0].write(query, "k", write_quorum);
    }
}

/// With a stopped follower, the start takes all of `RECOVERY_WAIT`.
#[test]
fn every_route_of_the_store_waits_for_the_start() {
    let mut cluster = Cluster::start(3, 2, &[("CONSUL_API", "1")]);
    cluster.nodes[0].write("?quorum=3", "k", 1);
    cluster.kill(&[0, 3]);
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    until("it responds", || leader.get("/health"));
    thread::scope(|scope| {
        for (method, target, body, expected) in [
            ("POST", "/write", Some(r#"{"key":"a","value":1}"#), 200),
            ("PUT", "/kv/b?if_version=0", Some("1"), 200),
            ("PUT", "/kv/c?quorum=3", Some("1"), 503),
            ("POST", "/delete_prefix", Some(r#"{"prefix":"z"}"#), 200),
            ("GET", "/read?key=k&quorum=3", None, 200),
            ("GET", "/data", None, 200),
            ("GET", "/leases", None, 200),
            ("GET", "/v1/kv/k", None, 200),
            ("GET", "/v1/session/list", None, 200),
        ] {
            scope.spawn(move || {
                let (status, text) = leader.text(method, target, body);
                assert!(status == expected && !text.contains("recovering"), "{target}: {status} {text}");
            });
        }
    });
}

/// If a probe waited, it would use up the seconds in which the write does.
#[test]
fn the_probes_do_not_wait_for_the_start() {
    let mut cluster = Cluster::start(1, 1, &[("RECOVERY_WAIT", "30s")]);
    cluster.kill(&[0]);
    cluster.nodes[1].freeze();
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    assert_eq!(until("it responds", || leader.get("/health")).body["status"], "recovering");
    assert_eq!(leader.get("/ready").unwrap().status, 503);
    let _write = leader.begin_write(r#"{"key":"k","value":1}"#);
    assert_eq!(leader.get("/ready").unwrap().status, 503);
    cluster.nodes[1].thaw();
    until("the write is stored", || match leader.get("/read?key=k")? {
        read if read.status == 200 => Ok(()),
        read => Err(format!("{read:?}")),
    });
}

/// Keeps out a closed connection, after which a client cannot know that nothing was stored.
#[test]
fn a_leader_that_is_stopped_rejects_the_writes_that_wait() {
    let mut cluster = Cluster::start(1, 1, &[("RECOVERY_WAIT", "30s")]);
    cluster.kill(&[0, 1]);
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    until("it responds", || leader.get("/health"));
    let mut write = leader.begin_write(r#"{"key":"k","value":1}"#);
    // Connections are accepted in order.
    assert_eq!(leader.get("/ready").unwrap().status, 503);
    leader.terminate();
    let response = text_of(&mut write);
    assert!(response.starts_with("HTTP/1.1 503"), "{response}");
}
