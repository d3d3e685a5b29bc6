//! What the program says to a newcomer's guesses.

use super::bulk::ask;
use crate::support::command::run;
use crate::support::processes::Cluster;

#[test]
fn the_command_of_another_store_suggests_ours() {
    for (typed, meant) in [("rm", "'delete'"), ("set", "'put'"), ("imports", "'import'")] {
        let (code, _, stderr) = run(&[typed, "k"], &[]);
        assert!(code == 2 && stderr.contains(meant), "{stderr}");
    }
    assert!(!run(&["lease", "rm"], &[]).2.contains("'delete'"));
}

#[test]
fn a_quorum_of_0_is_rejected_with_the_reason() {
    let cluster = Cluster::start(1, 1, &[]);
    let leader = &cluster.nodes[0];
    for quorum in ["0", "x"] {
        for message in [
            leader.text("PUT", &format!("/kv/k?quorum={quorum}"), Some("1")).1,
            ask(&leader.url(), &["put", "k", "1", "--quorum", quorum], b"").2,
            run(&["cluster", "--write-quorum", quorum], &[]).2,
            run(&["serve"], &[("ROLE", "leader"), ("WRITE_QUORUM", quorum)]).2,
        ] {
            assert_eq!(message.contains("always waits for a follower"), quorum == "0", "{message}");
        }
    }
}

#[test]
fn a_watch_of_a_key_that_ends_in_a_slash_warns() {
    for (option, warns) in [("--key=shop/", true), ("--key=shop", false), ("--prefix=shop/", false)] {
        // The missing file ends the watch before it connects.
        let (_, _, stderr) = run(&["watch", option, "--token-file", "/dev/null/token"], &[]);
        assert_eq!(stderr.contains("use --prefix"), warns, "{stderr}");
    }
}
