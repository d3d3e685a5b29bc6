//! What the program says to a newcomer's guesses.

use std::process::Command;

use super::bulk::{ask, done, fails, in_both_modes};
use super::tree::remarks;
use crate::support::command::run;
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Cluster, PROGRAM, TOKEN};

#[test]
fn the_command_of_another_store_suggests_ours() {
    for (typed, meant) in [
        ("rm", "'delete'"),
        ("set", "'put'"),
        ("undo", "'revert'"),
        ("rollback", "'revert'"),
        ("imports", "'import'"),
    ] {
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

#[test]
fn get_points_out_a_directory_and_an_envelope() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    done(node, &["put", "shop/cfg", r#"{"a":1}"#, "--binary"], "");
    node.write("", "plain", 1);

    fails(node, &["get", "shop/"], "", (3, "quorate ls shop/"));
    assert!(remarks(node, &["get", "shop/cfg"], "").contains("get --text"));
    for args in [&["get", "shop/cfg", "--text"][..], &["get", "shop/cfg", "--json"], &["get", "plain"]] {
        assert_eq!(remarks(node, args, ""), "");
    }
}

#[test]
fn status_shows_the_name_of_the_cluster() {
    in_both_modes(&[("CLUSTER_NAME", "staging")], |_, follower| {
        assert!(done(follower, &["status"], "").contains("\nthe cluster's name is staging\n"));
    });
}

#[test]
fn the_write_of_a_single_member_is_called_committed() {
    let members = Members::started(1, &[]);
    assert_eq!(
        done(&members.nodes[0], &["put", "k", "1"], ""),
        "stored as version 1, committed by the only voter\n"
    );
}

#[test]
fn a_benchmark_at_a_follower_names_the_leader() {
    in_both_modes(&[], |leader, follower| {
        let mode = leader.health()["mode"].take();
        let args = ["bench", "--mode", mode.as_str().unwrap(), "--leader", &follower.url()];
        fails(follower, &args, "", (1, &format!("pass --leader {}", leader.url())));
    });
}

/// Keeps out a backup that opens its own file again for writing. Root would be allowed to, so it drops that right.
#[test]
fn a_backup_needs_no_right_to_write_its_file() {
    let cluster = Cluster::start(1, 1, &[]);
    let directory = Folder::new();
    let script = r#"umask 277; "$0" backup a && "$0" backup verify a --copy-to b && "$0" backup - | "$0" backup verify -"#;

    let mut command = Command::new("env");
    if rustix::process::geteuid().is_root() {
        command.args(["setpriv", "--bounding-set=-dac_override"]);
    }
    command.args(["sh", "-c", script, PROGRAM]).current_dir(directory.path());
    let output =
        command.envs([("QUORATE_URL", &*cluster.nodes[0].url()), ("CLUSTER_TOKEN", TOKEN)]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
