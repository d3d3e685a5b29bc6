//! The smallest limits that a start allows, and the largest writes that they allow: replication never stops.

use serde_json::json;

use crate::support::members::Members;
use crate::support::processes::{Answer, Client, Cluster, TIME_LIMIT, until};

const CLIENTS: usize = 8;
const WRITES: usize = 20;
const KEY_BYTES: usize = 1024;
const BODY_BYTES: usize = 8 << 10;

/// The least `MAX_PEER_BODY_BYTES` that goes with these limits.
fn least_peer_body(batch_bytes: usize) -> String {
    (batch_bytes + BODY_BYTES + (64 << 10)).to_string()
}

/// A body as large as it may be, for a key that takes six times its bytes as JSON.
fn worst_body(client: usize, nth: usize) -> String {
    let name = format!("{client}-{nth}");
    let key = json!("\u{1}".repeat(KEY_BYTES - name.len()) + &name).to_string();
    let number = client * WRITES + nth;
    let body = |padding: usize| format!("{{\"key\":{key},\"value\":[{number},\"{}\"]}}", "x".repeat(padding));
    let body = body(BODY_BYTES - body(0).len());
    assert_eq!(body.len(), BODY_BYTES);
    body
}

/// Many clients write at once, so that their writes share messages.
fn write_the_worst(cluster: &Cluster, nodes: &[usize]) {
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let addr = cluster.nodes[nodes[client % nodes.len()]].addr();
            scope.spawn(move || {
                let mut connection = Client::new(addr, TIME_LIMIT);
                for nth in 0..WRITES {
                    let body = worst_body(client, nth);
                    // Refused while a follower that fell behind a small backlog is sent a snapshot; and the machine may be
                    // slow. Written twice, it is the same.
                    until("it is written", || match connection.send("POST", "/write", Some(&body)) {
                        Ok(Answer { status: 200, .. }) => Ok(()),
                        Ok(answer) if answer.status >= 503 => Err(format!("{answer:?}")),
                        answer => panic!("{answer:?}"),
                    });
                }
            });
        }
    });
}

/// Keeps out limits under which a batch of keys that JSON escapes grows too large for a peer, and is sent for ever.
/// Shows R49.
#[test]
fn the_largest_writes_fit_the_smallest_limits_in_raft_mode() {
    for (batch_bytes, snapshot_every) in [(1, "100000"), (64 << 10, "100000"), (1, "10"), (64 << 10, "10")] {
        let peer_body = least_peer_body(batch_bytes);
        let mut members = Members::started(
            3,
            &[
                ("MAX_BODY_BYTES", &BODY_BYTES.to_string()),
                ("BATCH_MAX_BYTES", &batch_bytes.to_string()),
                ("MAX_PEER_BODY_BYTES", &peer_body),
                ("SNAPSHOT_EVERY", snapshot_every),
                ("WRITE_TIMEOUT", "20s"),
                ("HEARTBEAT_INTERVAL", "200ms"),
                ("ELECTION_TIMEOUT_MIN", "1500ms"),
                ("ELECTION_TIMEOUT_MAX", "3s"),
            ],
        );
        let away = (members.leader() + 1) % 3;
        members.kill(&[away]);
        let there: Vec<usize> = members.all().into_iter().filter(|node| *node != away).collect();
        write_the_worst(&members, &there);
        members.restart(&[away]);
        assert_eq!(members.converged(&members.all()).len(), CLIENTS * WRITES);
    }
}

/// Shows R49.
#[test]
fn the_largest_writes_fit_the_smallest_limits_in_quorum_mode() {
    for (batch_bytes, backlog) in [(1, "64MiB"), (64 << 10, "64MiB"), (1, "8KiB"), (64 << 10, "8KiB")] {
        let peer_body = least_peer_body(batch_bytes);
        let mut cluster = Cluster::start(
            2,
            1,
            &[
                ("MAX_BODY_BYTES", &BODY_BYTES.to_string()),
                ("BATCH_MAX_BYTES", &batch_bytes.to_string()),
                ("MAX_PEER_BODY_BYTES", &peer_body),
                ("BACKLOG_MAX_BYTES", backlog),
                ("WRITE_TIMEOUT", "20s"),
            ],
        );
        cluster.kill(&[1]);
        write_the_worst(&cluster, &[0]);
        cluster.restart(&[1]);
        cluster.wait_whole(0);
        assert_eq!(cluster.converged(&[0, 1, 2]).len(), CLIENTS * WRITES);
        // A leader that starts again pulls everything from its followers.
        cluster.kill(&[0]);
        cluster.restart(&[0]);
        cluster.wait_whole(0);
        assert_eq!(cluster.converged(&[0, 1, 2]).len(), CLIENTS * WRITES);
    }
}
