//! `kill NAME` and `start NAME` on the standard input of `quorate cluster`.

use std::process::{Command, Stdio};

use rustix::process::{Signal, kill_process};

use super::is_running;
use crate::support::command::{exit_code, pid_of, wait_until};
use crate::support::local::LocalCluster;
use crate::support::processes::PROGRAM;
use crate::support::terminal::Terminal;
use crate::support::turns;

/// The process that the next `start` reports.
fn started(cluster: &mut LocalCluster) -> u32 {
    let line = cluster.read_to(" started as process ").pop().unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

/// The first node is killed by a command, the second from outside, and the cluster outlives both.
fn check_restarts(args: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let args = [args, &["--data", directory.path().to_str().unwrap()]].concat();
    let mut cluster = LocalCluster::with_input(&args, Stdio::piped());
    let [(first, _, first_pid), (second, _, second_pid)] = cluster.nodes.clone().try_into().unwrap();
    assert!(cluster.printed.iter().any(|line| line.contains(&format!("`start {first}`"))));
    assert!(
        wait_until(|| cluster.ask(0, &["put", "k", "7", "--durability", "disk", "--quorum", "1"]).0 == 0)
    );

    cluster.type_in(&format!("kill {first}\n"));
    cluster.read_to(&format!("{first} has ended (signal: 9"));
    assert!(!is_running(first_pid));
    kill_process(pid_of(second_pid), Signal::KILL).unwrap();
    cluster.read_to(&format!("no node is left. Type `start {second}`"));

    cluster.type_in(&format!("start {first}\n  START  {second}\r\n"));
    let pids = [started(&mut cluster), started(&mut cluster)];
    // At the end of its input, it runs on.
    drop(cluster.child.stdin.take());
    assert!(wait_until(|| (0..2).all(|nth| cluster.ask(nth, &["get", "k"]).1 == "7\n")), "the key is lost");
    assert!(wait_until(|| cluster.ask(0, &["put", "k", "8"]).0 == 0), "writes do not resume");
    assert!(pids.iter().all(|pid| is_running(*pid)));
    cluster.signal(Signal::KILL);
    assert!(wait_until(|| !pids.iter().any(|pid| is_running(*pid))), "a restarted node outlives its cluster");
}

#[test]
fn killed_nodes_of_quorum_mode_start_again_with_their_data() {
    check_restarts(&["--followers", "1"]);
}

#[test]
fn killed_members_of_raft_mode_start_again_with_their_data() {
    check_restarts(&["--mode", "raft", "--nodes", "2"]);
}

#[test]
fn wrong_lines_are_explained_and_a_closed_input_ends_a_cluster_without_nodes() {
    let mut cluster = LocalCluster::with_input(&["--followers", "1"], Stdio::piped());
    for (typed, reply) in [
        ("\nkill\n", "type `kill NAME` or `start NAME`"),
        ("kill leader follower1\n", "unknown command"),
        ("kill \u{1b}x\n", r#"no node is named "\u{1b}x": the nodes are leader, follower1"#),
        ("start leader\n", "leader is already running"),
        ("kill leader\nstart leader\n", "leader started as process"),
        ("kill leader\nkill leader\n", "leader is not running"),
        ("kill follower1\n", "no node is left"),
    ] {
        cluster.type_in(typed);
        cluster.read_to(reply);
    }
    drop(cluster.child.stdin.take());
    assert_eq!(exit_code(&mut cluster.child), 1);
}

/// Keeps out a background job that is suspended because it reads its terminal.
#[test]
#[ignore = "needs util-linux: run scripts/test_full.sh"]
fn a_background_cluster_runs_on_and_takes_commands_in_the_foreground() {
    turns::take_one();
    let script = r#"set -m; "$0" cluster --base-port 0 --followers 1 & read -r _; jobs; fg"#;
    let mut shell =
        Terminal::run(Command::new("setsid").args(["--ctty", "bash", "-c", script, PROGRAM]), 100);
    let shown = shell.wait_for("Ctrl-C stops it.");
    let follower = shown.lines().find(|line| line.starts_with("  follower1")).unwrap();
    kill_process(pid_of(follower.rsplit(' ').next().unwrap().parse().unwrap()), Signal::KILL).unwrap();
    shell.wait_for("follower1 has ended");
    // A line for the shell, Ctrl-D, and a line for the cluster.
    shell.type_in("\n\u{4}start follower1\n");
    let shown = shell.wait_for("follower1 started as process");
    assert!(shown.contains("Running") && !shown.contains("Stopped"), "{shown}");
    shell.type_in("\u{3}");
    assert_eq!(exit_code(&mut shell.child.0), 0);
}
