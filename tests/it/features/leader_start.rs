//! Requests that reach a quorum-mode leader as soon as its `/health` responds.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::thread;

use crate::support::command::text_of;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, TOKEN, until};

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

fn put(target: &str, bytes: usize) -> String {
    let value = "x".repeat(bytes);
    format!("PUT {target} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n\"{value}\"", bytes + 2)
}

fn send(node: &Process, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.addr()).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream.write_all(requests.as_bytes()).unwrap();
    stream
}

/// To the node this client has left, but the test can still read the response.
fn send_and_leave(node: &Process, requests: &str) -> TcpStream {
    let stream = send(node, requests);
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

fn statuses(mut stream: TcpStream) -> Vec<u16> {
    text_of(&mut stream).split("HTTP/1.1 ").skip(1).map(|response| response[..3].parse().unwrap()).collect()
}

/// Keeps out a write that its client had given up, and that replaced the client's next, acknowledged one.
#[test]
fn a_write_that_waits_is_stored_only_if_its_client_stays() {
    const READ: &str = "GET /leases HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let mut cluster = Cluster::start(1, 1, &[("RECOVERY_WAIT", "30s"), ("CONSUL_API", "1")]);
    cluster.kill(&[0]);
    cluster.nodes[1].freeze();
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    until("it responds", || leader.get("/health"));

    let given_up = [
        (put("/kv/left/small", 1), 503),
        (put("/kv/left/large", 40_000), 503),
        (put("/kv/left/all?quorum=all", 1), 503),
        (put("/kv/left/first", 1) + &put("/kv/left/second", 1), 503),
        (put("/v1/kv/left/consul", 1), 500),
        (READ.to_owned(), 200),
    ]
    .map(|(requests, status)| (send_and_leave(leader, &requests), status));
    let json = leader.begin_write(r#"{"key":"left/json","value":1}"#);
    json.shutdown(Shutdown::Write).unwrap();
    let pipelined = send(leader, &(put("/kv/first", 40_000) + &put("/kv/second", 1) + READ));
    // Connections are accepted in order.
    assert_eq!(leader.get("/ready").unwrap().status, 503);
    cluster.nodes[1].thaw();

    assert_eq!(statuses(pipelined), [200; 3]);
    assert_eq!(statuses(json), [503]);
    for (nth, (stream, status)) in given_up.into_iter().enumerate() {
        assert_eq!(statuses(stream), [status], "request {nth}");
    }
    assert_eq!(leader.get("/data?prefix=left/").unwrap().ok()["count"], 0);

    // A write that need not wait is served after a half-close.
    assert_eq!(statuses(send_and_leave(leader, &put("/kv/k", 1))), [200]);
}

/// Keeps out the same for a write that a follower relays, and for a change of the write quorum.
#[test]
fn a_relayed_write_or_a_new_quorum_that_waits_counts_only_if_its_client_stays() {
    let mut cluster = Cluster::start(2, 2, &[("RECOVERY_WAIT", "30s"), ("CONSUL_API", "1")]);
    cluster.nodes[0].write("", "k", 1);
    cluster.kill(&[0]);
    cluster.nodes[2].freeze();
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    let follower = &cluster.nodes[1];
    until("it responds", || leader.get("/health"));

    let left = send_and_leave(follower, &put("/v1/kv/left", 1));
    let stayed = send(follower, &put("/v1/kv/stayed", 40_000).replace("host:", "connection: close\r\nhost:"));
    let change = format!(
        "PUT /config HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {TOKEN}\r\ncontent-type: application/json\r\n\
         content-length: 18\r\n\r\n{{\"write_quorum\":1}}"
    );
    let change = send_and_leave(leader, &change);
    // This request takes the same way, behind them.
    follower.get("/api/nodes/leader/config").unwrap();
    assert_eq!(leader.get("/ready").unwrap().status, 503);
    cluster.nodes[2].thaw();

    assert_eq!([left, stayed, change].map(statuses), [[500], [200], [503]]);
    assert_eq!(
        ["left", "stayed"].map(|key| leader.text("GET", &format!("/v1/kv/{key}"), None).0),
        [404, 200]
    );
    assert_eq!(leader.get("/config").unwrap().ok()["write_quorum"], 2);

    // A write that need not wait is served after a half-close.
    assert_eq!(statuses(send_and_leave(follower, &put("/v1/kv/k", 1))), [200]);
}
