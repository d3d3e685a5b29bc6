//! The processes of a lock's command: signals, terminals, pid namespaces, other users.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Signal, geteuid, kill_process, kill_process_group};
use serde_json::json;

use super::{Journal, end, start};
use crate::support::command::{exit_code, pid_of, wait_until};
use crate::support::processes::{Cluster, PROGRAM, Process, until};

/// Keeps a shell busy. Unlike a long `sleep`, it lets traps run.
const IDLE: &str = "while :; do sleep 0.05; done";

fn signal(pid: u32, signal: Signal) {
    kill_process(pid_of(pid), signal).unwrap();
}

/// Empty for a process that has ended, even if it is not reaped yet.
fn command_line(pid: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).into_owned()
}

fn wait_until_sleeping(pid: &str) {
    assert!(wait_until(|| command_line(pid).starts_with("sleep")), "{}", command_line(pid));
}

/// Zombies included.
fn children_of(parent: u32) -> Vec<u32> {
    let is_child = |pid: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains(&format!("\nPPid:\t{parent}\n"))
    };
    let names = std::fs::read_dir("/proc").unwrap().flatten();
    names.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_child).collect()
}

fn take_away(node: &Process) {
    assert_eq!(node.post("/delete", &json!({"key": "job"})).unwrap().status, 200);
}

fn first_line(stream: impl std::io::Read) -> String {
    BufReader::new(stream).lines().next().unwrap().unwrap()
}

/// Keeps out exit code 0 for work that was cut short, or done without the lock.
#[test]
fn a_lost_lock_is_never_a_success() {
    let cluster = Cluster::start(1, 1, &[]);
    let (node, journal) = (&cluster.nodes[0], Journal::new());
    let begin = journal.append("begun");
    let holder = start(&node.url(), &["--ttl", "6s"], &format!("trap 'exit 0' TERM; {begin}{IDLE}"));
    journal.wait_for(1);
    take_away(node);
    let (code, said) = end(holder);
    assert!(code == 6 && said.contains("exited with 0, but the lock job was lost"), "{code}: {said}");

    // The command ends before a renewal is due. If it is slow, a poll notices first.
    let script = format!("trap '' TERM; {PROGRAM} delete job");
    let (code, said) = end(start(&node.url(), &["--ttl", "1h"], &script));
    assert!(code == 6 && said.contains("was deleted"), "{code}: {said}");
}

/// Keeps out a request to reload that became one to stop.
#[test]
fn signals_reach_the_command_as_they_are() {
    let cluster = Cluster::start(1, 1, &[]);
    let (node, journal) = (&cluster.nodes[0], Journal::new());
    let signals = [
        ("HUP", Signal::HUP),
        ("USR1", Signal::USR1),
        ("USR2", Signal::USR2),
        ("ALRM", Signal::ALARM),
        ("INT", Signal::INT),
        ("TERM", Signal::TERM),
    ];
    let traps = signals.map(|(name, _)| format!("trap '{}' {name}; ", journal.append(name))).concat();
    let script = format!("{traps}trap 'exit 7' QUIT; ulimit -c 0; {}{IDLE}", journal.append("begun"));
    let holder = start(&node.url(), &["--ttl", "1h"], &script);
    journal.wait_for(1);
    for (count, (name, sent)) in (2..).zip(signals) {
        signal(holder.id(), sent);
        assert_eq!(journal.wait_for(count), name);
        assert_eq!(node.get("/read?key=job").unwrap().status, 200, "it is held after {name}");
    }
    signal(holder.id(), Signal::QUIT);
    assert_eq!(end(holder).0, 7);

    // A script that dies of the signal takes its children with it.
    let holder = start(&node.url(), &["--ttl", "1h"], &format!("sleep 100 & {}wait", journal.append("$!")));
    let child = journal.wait_for(signals.len() + 2);
    wait_until_sleeping(&child);
    signal(holder.id(), Signal::HUP);
    assert_eq!((end(holder).0, &*command_line(&child)), (129, ""));
}

/// Keeps out tests that fail under `nohup`, or in the background of a script.
#[test]
fn signals_reach_the_command_however_the_tests_were_started() {
    crate::support::turns::take_one();
    let mut tests = Command::new("sh");
    tests.args(["-c", r#"trap '' HUP INT QUIT USR1; exec "$0" signals_reach_the_command_as_they_are"#]);
    let output = tests.arg(std::env::current_exe().unwrap()).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
}

/// Keeps out an allocator that turns huge pages off for the process, which its children inherit.
#[test]
fn the_command_keeps_its_huge_pages() {
    let cluster = Cluster::start(1, 1, &[]);
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let own = status.lines().find(|line| line.starts_with("THP_enabled")).unwrap();
    let script = format!("grep -qx '{own}' /proc/self/status");
    assert_eq!(end(start(&cluster.nodes[0].url(), &["--ttl", "1h"], &script)).0, 0);
}

/// Keeps out a zombie for each orphan of a long-running command.
#[test]
fn orphans_are_reaped_and_a_daemon_may_stay() {
    let cluster = Cluster::start(1, 1, &[]);
    let (url, journal) = (cluster.nodes[0].url(), Journal::new());
    let orphan = format!("(sleep 0.1 & {}); ", journal.append("$!"));
    let holder = start(&url, &["--ttl", "1h"], &format!("{}{IDLE}", orphan.repeat(5)));
    journal.wait_for(5);
    for pid in journal.lines() {
        assert!(wait_until(|| !std::fs::exists(format!("/proc/{pid}")).unwrap()), "{pid} is a zombie");
    }
    signal(holder.id(), Signal::TERM);
    assert_eq!(end(holder).0, 143);

    let daemon = format!("sleep 100 >/dev/null 2>&1 & {}", journal.append("$!"));
    assert_eq!(end(start(&url, &["--ttl", "1h"], &daemon)).0, 0);
    let daemon = journal.wait_for(6);
    wait_until_sleeping(&daemon);
    signal(daemon.parse().unwrap(), Signal::KILL);
}

/// Starts `quorate` in a pid namespace of its own, which sees the outer `/proc`.
fn start_as_process_1(url: &str, args: &[&str]) -> Child {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--pid", "--kill-child", PROGRAM]).args(args).env("QUORATE_URL", url);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn stop_process_1(mut unshare: Child) -> i32 {
    signal(children_of(unshare.id())[0], Signal::TERM);
    exit_code(&mut unshare)
}

/// Keeps out a container that `docker stop` has to kill.
#[test]
#[ignore = "needs user namespaces: run scripts/test_full.sh"]
fn sigterm_stops_process_1() {
    let cluster = Cluster::start(1, 1, &[]);
    let (node, journal) = (&cluster.nodes[0], Journal::new());
    let script = format!("sleep 100 & {}wait", journal.append("begun"));
    let holder = start_as_process_1(&node.url(), &["lock", "job", "--ttl", "1h", "--", "sh", "-c", &script]);
    journal.wait_for(1);
    for (args, code) in [(&["lock", "job", "--", "true"][..], 143), (&["elect", "job"], 4)] {
        let mut waiter = start_as_process_1(&node.url(), args);
        assert!(first_line(waiter.stderr.as_mut().unwrap()).ends_with("waiting"));
        assert_eq!(stop_process_1(waiter), code, "{args:?}");
    }
    for args in [&["watch", "--from", "0"][..], &["log", "--follow"]] {
        let mut reader = start_as_process_1(&node.url(), args);
        assert!(first_line(reader.stdout.as_mut().unwrap()).contains("job"));
        assert_eq!(stop_process_1(reader), 143, "{args:?}");
    }
    assert_eq!(stop_process_1(holder), 143);
    assert_eq!(node.get("/read?key=job").unwrap().status, 404);
}

/// Keeps out a waiter that cannot start its command after an upgrade.
#[test]
fn a_waiter_outlasts_the_replacement_of_its_binary() {
    let cluster = Cluster::start(1, 1, &[]);
    let (url, journal) = (cluster.nodes[0].url(), Journal::new());
    let holder = start(&url, &["--ttl", "1h"], &format!("{}{IDLE}", journal.append("begun")));
    journal.wait_for(1);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (installed, new) = (directory.path().join("quorate"), directory.path().join("new"));
    std::fs::hard_link(PROGRAM, &installed).unwrap();
    let mut waiter = Command::new(&installed);
    waiter.args(["lock", "job", "--url", &url, "--", "sh", "-c", "exit 42"]);
    let mut waiter = waiter.stderr(Stdio::piped()).spawn().unwrap();
    assert!(first_line(waiter.stderr.as_mut().unwrap()).ends_with("waiting"));
    std::fs::write(&new, "not a program").unwrap();
    std::fs::rename(&new, &installed).unwrap();
    signal(holder.id(), Signal::TERM);
    assert_eq!(end(holder).0, 143);
    assert_eq!(end(waiter).0, 42);
}

/// Runs a script under the lock at a terminal, whose keyboard is the standard input of the result.
fn start_at_terminal(url: &str, ttl: &str, script: &str) -> Child {
    let mut command = Command::new("script");
    command.args(["-qec", r#"exec "$PROGRAM" lock job --ttl "$TTL" -- sh -c "$JOB""#, "/dev/null"]);
    command.envs([
        ("SHELL", "/bin/sh"),
        ("PROGRAM", PROGRAM),
        ("QUORATE_URL", url),
        ("TTL", ttl),
        ("JOB", script),
    ]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
}

/// Shows G16.
#[test]
#[ignore = "needs util-linux: run scripts/test_full.sh"]
fn at_a_terminal_the_children_of_a_script_end_with_the_lock() {
    let cluster = Cluster::start(1, 1, &[]);
    let (node, journal) = (&cluster.nodes[0], Journal::new());
    // The end of the terminal must not be what ends them.
    let child = |ignored: &str| format!("(trap '' {ignored}; exec sleep 100) & {}", journal.append("$!"));
    let script = format!("{}{}wait", child("HUP"), child("HUP TERM"));
    let mut terminal = start_at_terminal(&node.url(), "3s", &script);
    journal.wait_for(2);
    journal.lines().iter().for_each(|pid| wait_until_sleeping(pid));
    take_away(node);
    assert_eq!(exit_code(&mut terminal), 137);
    assert!(journal.lines().iter().all(|pid| command_line(pid).is_empty()));

    // The command can read the keyboard, and Ctrl-C leaves nothing behind.
    let script = format!("trap 'exit 3' INT; read word; {}{}wait", journal.append("$word"), child("HUP"));
    let mut terminal = start_at_terminal(&node.url(), "1h", &script);
    terminal.stdin.as_mut().unwrap().write_all(b"typed\n").unwrap();
    assert_eq!(journal.wait_for(3), "typed");
    let left = journal.wait_for(4);
    wait_until_sleeping(&left);
    terminal.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    assert_eq!((exit_code(&mut terminal), &*command_line(&left)), (3, ""));
}

/// Shows G16.
#[test]
#[ignore = "needs util-linux: run scripts/test_full.sh"]
fn nothing_outlives_a_killed_holder_or_guard() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    // A change of the user clears the parent-death signal. Whoever may not change it has the same effect directly.
    let change_user = if geteuid().is_root() { "setpriv --reuid 65534" } else { "setpriv --pdeathsig clear" };
    for victim in ["holder", "group", "guard"] {
        let journal = Journal::new();
        let (child, own) = (journal.append("$!"), journal.append("$$"));
        let script = format!("(setsid sleep 100 & {child}); {own}exec {change_user} sleep 100");
        let mut holder = Command::new(PROGRAM);
        holder.args(["lock", "job", "--ttl", "1h", "--url", &node.url(), "--", "sh", "-c", &script]);
        let mut holder = holder.process_group(0).spawn().unwrap();
        journal.wait_for(2);
        journal.lines().iter().for_each(|pid| wait_until_sleeping(pid));
        match victim {
            "holder" => signal(holder.id(), Signal::KILL),
            "group" => kill_process_group(pid_of(holder.id()), Signal::KILL).unwrap(),
            _ => signal(children_of(holder.id())[0], Signal::KILL),
        }
        let code = exit_code(&mut holder);
        for pid in journal.lines() {
            assert!(wait_until(|| command_line(&pid).is_empty()), "{pid} outlives the {victim}");
        }
        match victim {
            "guard" => assert_eq!((code, node.get("/read?key=job").unwrap().status), (137, 404)),
            _ => take_away(node),
        }
    }
}

/// Shows G16.
#[test]
fn a_command_dies_with_its_guard_while_the_holder_cannot_act() {
    let cluster = Cluster::start(1, 1, &[]);
    let journal = Journal::new();
    let script = format!("{}exec sleep 100", journal.append("$$"));
    let holder = start(&cluster.nodes[0].url(), &["--ttl", "1h"], &script);
    let command = journal.wait_for(1);
    signal(holder.id(), Signal::STOP);
    until("the holder is stopped", || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", holder.id())).unwrap();
        if status.contains("(stopped)") { Ok(()) } else { Err(status) }
    });
    signal(children_of(holder.id())[0], Signal::KILL);
    let has_ended = wait_until(|| command_line(&command).is_empty());
    signal(holder.id(), Signal::CONT);
    assert_eq!((end(holder).0, has_ended), (137, true));
}
