//! What a follower passes on to its leader for Consul's clients.

use std::io::Write;
use std::net::TcpStream;

use crate::support::consul::{Consul, done, session};
use crate::support::processes::{TOKEN, until};
use crate::support::raw::exchange;

/// Keeps out a limit on relayed requests that all clients share.
#[test]
fn no_request_waits_for_those_of_other_clients() {
    let consul = Consul::start(
        "quorum",
        &[("WRITE_TIMEOUT", "60s"), ("MAX_MISSED_HEARTBEATS", "1000"), ("ALLOW_FAULTS", "1")],
    );
    let (leader, node) = (&consul.cluster.nodes[0], consul.follower());
    let id = session(node, "");
    let version = || leader.health()["version"].as_u64().unwrap();
    let before = version();
    let reach = |count| {
        until("the leader has the requests", || {
            (version() >= before + count).then_some(()).ok_or_else(String::new)
        })
    };
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {TOKEN}\r\n");
    // From here on, every write stays in flight.
    for follower in &consul.cluster.nodes[1..] {
        let line = format!("PUT /faults/{}", follower.health()["node_id"].as_str().unwrap());
        assert_eq!(exchange(leader.addr(), &line, &headers, r#"{"cut":"both"}"#).status, 200);
    }
    let _writers = Vec::from_iter((0..100).map(|nth| {
        let mut stream = TcpStream::connect(node.addr()).unwrap();
        write!(stream, "PUT /v1/kv/{nth} HTTP/1.0\r\ncontent-length: 0\r\n\r\n").unwrap();
        stream
    }));
    reach(100);
    std::thread::scope(|scope| {
        scope.spawn(|| done(node, &format!("PUT /v1/session/renew/{id}"), ""));
        reach(101);
        assert_eq!(exchange(leader.addr(), "DELETE /faults", &headers, "").status, 200);
    });
}
