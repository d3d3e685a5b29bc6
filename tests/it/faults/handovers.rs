//! Planned handovers between real raft members. The simulation asserts how long requests wait.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use super::partitions::cut;
use crate::support::command::{run, text_of};
use crate::support::members::Members;
use crate::support::processes::{Client, TIME_LIMIT, TOKEN, until};
use crate::support::raw::post_bytes;
use crate::support::turns;

fn transfer(members: &Members, from: usize, to: usize) -> (i32, String, String) {
    run(
        &["transfer", &format!("n{to}")],
        &[("QUORATE_URL", &members.nodes[from].url()), ("CLUSTER_TOKEN", TOKEN)],
    )
}

/// Ends the clients, also if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Keeps out reads that wait for a replaced leader, and errors in the log of a sound cluster. With these
/// settings, a read that waits for the timeout of a message fails.
#[test]
fn transfers_under_load_fail_no_request_and_log_no_error() {
    turns::take_a_core();
    let settings = [
        ("ELECTION_TIMEOUT_MIN", "2s"),
        ("ELECTION_TIMEOUT_MAX", "4s"),
        ("READ_TIMEOUT", "6s"),
        ("WRITE_TIMEOUT", "20s"),
        ("WORKER_THREADS", "2"),
    ];
    let requests = [
        ("GET", "/read?key=k&consistency=linearizable", None),
        ("GET", "/read?key=k&consistency=lease", None),
        ("POST", "/write", Some(r#"{"key":"k","value":2}"#)),
    ];
    let members = Members::started(3, &settings);
    members.nodes[0].write_eventually("k", 1);

    let is_over = &AtomicBool::new(false);
    let served = &AtomicUsize::new(0);
    thread::scope(|threads| {
        let _end = SetOnDrop(is_over);
        for node in &members.nodes {
            for (method, target, body) in requests {
                let mut client = Client::new(node.addr(), TIME_LIMIT);
                threads.spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        client.send(method, target, body).unwrap().ok();
                        served.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        }

        for _ in 0..3 {
            let goal = served.load(Ordering::Relaxed) + 300;
            until("the clients are busy", || {
                (served.load(Ordering::Relaxed) > goal).then_some(()).ok_or(String::new())
            });
            let leader = members.leader();
            let (code, _, stderr) = transfer(&members, leader, (leader + 1) % 3);
            assert_eq!(code, 0, "{stderr}");
        }
    });

    for node in &members.nodes {
        assert!(!node.log().contains("ERROR"), "{}", node.log());
    }
}

/// Keeps out a command that waits for its target although another member has won.
#[test]
fn a_transfer_that_fails_ends_with_the_name_of_the_winner() {
    let members = Members::started(3, &[("ALLOW_FAULTS", "1")]);
    let leader = members.leader();
    let [target, third] = [1, 2].map(|nth| (leader + nth) % 3);
    cut(&members, target, leader, "to");
    cut(&members, target, third, "to");

    let (code, stdout, stderr) = transfer(&members, leader, target);
    assert_eq!((code, stdout.as_str()), (6, ""), "{stderr}");
    assert!(
        [leader, third].iter().any(|winner| stderr.contains(&format!("n{winner} was elected"))),
        "{stderr}"
    );
    members.nodes[third].write_eventually("k", 1);
}

/// Keeps out a 503 for the reads that are in flight at a member that stops.
#[test]
fn the_leader_serves_the_reads_that_wait_at_a_member_that_stops() {
    let settings = [
        ("ALLOW_FAULTS", "1"),
        ("CONSUL_API", "1"),
        ("ELECTION_TIMEOUT_MIN", "2s"),
        ("ELECTION_TIMEOUT_MAX", "4s"),
        ("READ_TIMEOUT", "6s"),
        ("WRITE_TIMEOUT", "20s"),
    ];
    let mut members = Members::started(3, &settings);
    let leader = members.leader();
    let stopped = (leader + 1) % 3;
    members.nodes[leader].write("", "k", "old");
    members.nodes[stopped].get("/read?key=k&consistency=linearizable").unwrap().ok();
    cut(&members, leader, stopped, "to");
    let version = members.nodes[leader].write("", "k", "new");

    let reads = [
        (&*format!("/read?key=k&min_version={version}"), 200, "new"),
        (&*format!("/kv/k?min_version={version}"), 200, "new"),
        (&*format!("/data?min_version={version}"), 200, "new"),
        ("/read?key=k", 200, "new"),
        ("/read?key=none&consistency=linearizable", 404, "key_not_found"),
        ("/kv/k?consistency=lease", 200, "new"),
        ("/data?consistency=linearizable", 200, "new"),
        ("/data?consistency=linearizable&count_only=true", 200, r#""count":1"#),
        ("/v1/kv/k?raw", 200, "new"),
        // On its way to the leader, this would become another key.
        ("/kv/a/../k?consistency=linearizable", 503, "this node stops"),
    ];
    let streams = reads.map(|(target, ..)| {
        let mut stream = TcpStream::connect(members.nodes[stopped].addr()).unwrap();
        stream.write_all(format!("GET {target} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).unwrap();
        stream
    });
    let mut transaction = TcpStream::connect(members.nodes[stopped].addr()).unwrap();
    let body = br#"{"then":[{"op":"read","key":"k"}]}"#;
    transaction.write_all(&post_bytes("/txn", "content-type: application/json\r\n", body)).unwrap();
    // Connections are accepted in order.
    assert_eq!(members.nodes[stopped].get("/read?key=k&consistency=local").unwrap().ok()["value"], "old");
    members.nodes[stopped].stop();

    let response = text_of(&mut transaction);
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("new"), "{response}");
    for ((target, status, text), mut stream) in reads.into_iter().zip(streams) {
        let response = text_of(&mut stream);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text),
            "{target}: {response}"
        );
    }
}
