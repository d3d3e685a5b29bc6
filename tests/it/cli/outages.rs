//! What a command says and repeats when a node, a leader or a response is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::bulk::{done, in_both_modes};
use crate::support::command::run;
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Cluster, TOKEN, dead_url};
use crate::support::proxy::Proxies;

/// Keeps out a mail from cron for each command that has succeeded.
#[test]
fn a_follower_that_is_listed_first_is_not_worth_a_word() {
    in_both_modes(&[], |leader, follower| {
        let urls = format!("{},{}", follower.url(), leader.url());
        for command in ["put k 1", "get k", "increment k", "ls", "lease grant 1h", "txn {}", "delete k"] {
            let (code, _, said) = run(&Vec::from_iter(command.split(' ')), &[("QUORATE_URL", &urls)]);
            assert_eq!((code, &*said), (0, ""), "{command}");
        }
    });
}

/// Keeps out the advice to start a cluster, although one has responded.
fn check_cause(leader: &str, survivor: &str, changes: &[&str]) {
    let dead = dead_url();
    for urls in [format!("{leader},{survivor}"), format!("{survivor},{leader},{dead}")] {
        for command in ["get k", "ls"].iter().chain(changes) {
            let (code, _, said) = run(&Vec::from_iter(command.split(' ')), &[("QUORATE_URL", &urls)]);
            assert!(code == 5 && !said.contains("Is a node running"), "{command}: {code} {said}");
            assert_eq!(said.contains("--local"), !changes.contains(command), "{command}: {said}");
        }
        assert_eq!(run(&["get", "k", "--local", "--url", &urls], &[]).1, "1\n");
    }
}

#[test]
fn without_a_leader_the_response_of_a_follower_is_the_cause() {
    let mut cluster = Cluster::start(1, 1, &[]);
    cluster.nodes[0].write("", "k", 1);
    cluster.kill(&[0]);
    let [leader, follower] = [0, 1].map(|node| cluster.nodes[node].url());
    check_cause(&leader, &follower, &["put k 2", "lease grant 1h"]);

    let (_, _, said) = run(&["get", "k", "--linearizable", "--url", &follower], &[]);
    assert!(said.contains(&format!("cannot connect to {leader}")), "{said}");
}

#[test]
fn without_a_majority_the_response_of_a_member_is_the_cause() {
    let mut members = Members::started(2, &[("READ_TIMEOUT", "200ms")]);
    let leader = members.leader();
    members.nodes[leader].write("", "k", 1);
    members.converged(&[0, 1]);
    members.kill(&[leader]);

    check_cause(&members.nodes[leader].url(), &members.nodes[1 - leader].url(), &[]);
}

#[test]
fn a_watch_and_a_backup_keep_a_response_as_the_cause() {
    let (cluster, proxies, directory) = (Cluster::start(1, 1, &[]), Proxies::new(), Folder::new());
    let body = r#"{"error":"unavailable","message":"no leader","node_id":"n"}"#;
    let response = format!("HTTP/1.1 503 X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let unavailable =
        proxies.rewriting(cluster.nodes[0].addr(), Arc::new(move |_, _| response.clone().into()));

    let urls = format!("{unavailable},{},{}", dead_url(), dead_url());
    for args in [&["watch"][..], &["backup", directory.file("backup").to_str().unwrap()]] {
        let (code, _, said) = run(args, &[("QUORATE_URL", &urls), ("CLUSTER_TOKEN", TOKEN)]);
        assert_eq!(code, 5, "{args:?}: {said}");
    }
}

/// Keeps out an increment that gave up at its only URL, hid its key, or counted twice with it.
#[test]
fn an_increment_is_repeated_and_counts_once() {
    in_both_modes(&[("IDEMPOTENCY_MAX", "4")], |leader, _| {
        let (proxies, losses) = (Proxies::new(), Arc::new(AtomicUsize::new(2)));
        let left = losses.clone();
        let lose = move |_: &[u8], response| match left.try_update(SeqCst, SeqCst, |left| left.checked_sub(1))
        {
            Ok(_) => b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n".to_vec(),
            Err(_) => response,
        };
        let url = proxies.rewriting(leader.addr(), Arc::new(lose)).to_string();
        let increment = |options: &[&str]| run(&[&["increment", "n", "--url", &url], options].concat(), &[]);
        assert_eq!(increment(&[]), (0, "1\n".into(), String::new()));

        losses.store(usize::MAX, SeqCst);
        let (code, _, said) = increment(&["--timeout", "500ms"]);
        assert_eq!(code, 6, "{said}");
        let key = said.split("--retry-key ").nth(1).and_then(|rest| rest.lines().next()).expect(&said);
        losses.store(0, SeqCst);
        assert_eq!(increment(&["--retry-key", key]).1, "2\n");

        for _ in 0..6 {
            done(leader, &["increment", "other"], "");
        }
        let (code, _, said) = increment(&["--retry-key", key, "--timeout", "500ms"]);
        assert_eq!((code, &*done(leader, &["get", "n"], "")), (6, "2\n"), "{said}");
    });
}

#[test]
fn a_missing_token_names_the_option_and_not_the_library() {
    let cluster = Cluster::start(1, 1, &[]);
    let (code, _, said) = run(&["transfer", "n", "--url", &cluster.nodes[0].url()], &[]);
    assert!(code == 1 && said.contains("--token"), "{code}: {said}");
    assert!(!said.contains("Builder") && !said.contains("Bearer"), "{said}");
}
