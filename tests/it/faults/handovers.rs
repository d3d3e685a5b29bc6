//! Planned handovers between real raft members. The simulation asserts how long requests wait.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use super::partitions::cut;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Client, TIME_LIMIT, TOKEN, until};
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
