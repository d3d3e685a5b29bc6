//! What an operator who makes a mistake is told, by the real binary: settings that nobody knows, folders that hold something
//! else, signals that end a cluster.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::command::{Guard, quorate, run};
use crate::support::processes::{Cluster, TOKEN, until};

fn send(child: &Child, signal: Signal) {
    kill_process(Pid::from_raw(child.id().cast_signed()).unwrap(), signal).unwrap();
}

#[test]
fn the_settings_in_force_are_printed_without_secrets() {
    let env = [("ROLE", "follower"), ("PORT", "0"), ("CLUSTER_TOKEN", "hunter2"), ("MIN_DELAY", "0")];
    let (code, stdout, stderr) = run(&["serve", "--print-settings"], &env);
    assert_eq!((code, stderr.as_str()), (0, ""));
    assert!(!stdout.contains("hunter2"), "{stdout}");
    let line = |name: &str| {
        let line = stdout.lines().find(|line| line.split_whitespace().next() == Some(name));
        line.unwrap_or_else(|| panic!("{name} is not in\n{stdout}")).split_whitespace().collect::<Vec<_>>()
    };
    assert_eq!(line("ROLE")[1..], ["follower", "given"]);
    assert_eq!(line("MIN_DELAY")[1..], ["0", "given"]);
    assert_eq!(line("WRITE_TIMEOUT")[1..], ["2s", "default"]);
    // An explicit 0 stops a node whose token is `local-only`, so it is not the default.
    assert!(!line("ALLOW_ANONYMOUS").contains(&"0"), "{stdout}");
    for setting in quorate::config::SETTINGS {
        line(setting.name);
    }
    let (code, stdout, _) = run(&["serve", "--print-settings", "--bootstrap"], &[("MODE", "raft")]);
    assert_eq!(code, 0);
    assert!(stdout.lines().any(|line| line.starts_with("BOOTSTRAP") && line.ends_with("given")), "{stdout}");
}

#[test]
fn a_fallback_variable_counts_only_without_the_settings_own() {
    let in_force = |env: &[(&str, &str)]| {
        let (code, stdout, stderr) =
            run(&["serve", "--print-settings"], &[&[("ROLE", "follower")], env].concat());
        assert!(code == 0 && !stdout.contains("not a setting"), "{stdout}{stderr}");
        let line = stdout.lines().find_map(|line| line.strip_prefix("WRITE_TIMEOUT ")).unwrap();
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let (own, fallback) = ("WRITE_TIMEOUT", "WRITE_TIMEOUT_IF_UNSET");
    assert_eq!(in_force(&[(fallback, "7s")]), "7s given");
    assert_eq!(in_force(&[(fallback, "")]), "2s default");
    assert_eq!(in_force(&[(own, "3s"), (fallback, "")]), "3s given");
    assert_eq!(in_force(&[(own, "3s"), (fallback, "nonsense")]), "3s given");
    assert_eq!(in_force(&[(own, ""), (fallback, "7s")]), "2s default");
    let (code, _, stderr) = run(&["serve"], &[("ROLE", "follower"), (fallback, "nonsense")]);
    assert!(code == 2 && stderr.contains("WRITE_TIMEOUT=nonsense"), "{stderr}");
}

/// Keeps out a cluster that runs with another quorum than its operator believes.
#[test]
fn a_setting_that_nobody_knows_is_named_with_the_nearest() {
    let env = [
        ("ROLE", "follower"),
        ("PORT", "0"),
        ("WRITE_QOURUM", "2"),
        ("CLUSTER_TOKEN", "hunter2"),
        ("DATA_DIR", ":memory:"),
    ];
    let mut child = quorate(&["serve"], &env).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let mut seen = Vec::new();
    while !seen.last().is_some_and(|line: &String| line.contains("listening")) {
        seen.push(log.next().expect("it listens"));
    }
    send(&child, Signal::TERM);
    assert!(child.wait().unwrap().success());
    let seen = seen.join("\n");
    assert!(seen.contains("WRITE_QOURUM is not a setting") && seen.contains("WRITE_QUORUM?"), "{seen}");
    assert!(seen.contains("settings: ROLE=follower") && !seen.contains("hunter2"), "{seen}");
    // If it is the reason for an error, the error names it.
    let (code, _, stderr) = run(&["serve"], &[("ROLES", "follower")]);
    assert_eq!(code, 2);
    assert!(stderr.contains("ROLES is not a setting"), "{stderr}");
    // A node must not run without a protection that it was meant to have.
    let (code, _, stderr) = run(&["serve"], &[("ROLE", "follower"), ("PORT", "0"), ("AUTHFILE", "tokens")]);
    assert!(code == 2 && stderr.contains("set AUTH_FILE, or unset AUTHFILE"), "{code}: {stderr}");
}

#[test]
fn wrong_settings_are_reported_as_json_where_the_log_is() {
    let (code, _, stderr) =
        run(&["serve"], &[("LOG_FORMAT", "json"), ("FOLLOWERS", "http://u:hunter2@a:1"), ("ROLE", "leader")]);
    let line: serde_json::Value = serde_json::from_str(&stderr).unwrap();
    let message = line.to_string();
    assert_eq!((code, line["level"].as_str()), (2, Some("ERROR")), "{line}");
    assert!(message.contains("FOLLOWERS=…@a:1: ") && !message.contains("hunter2"), "{message}");
}

/// A cluster of one or more raft members, ready.
fn raft_cluster(args: &[&str], env: &[(&str, &str)]) -> Guard {
    let args = [&["cluster", "--mode", "raft", "--log", "warn"], args].concat();
    let child = quorate(&args, env).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut child = Guard(child);
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("Ctrl-C stops it")), "it is ready");
    child
}

fn is_empty(folder: &Path) -> bool {
    std::fs::read_dir(folder).unwrap().next().is_none()
}

/// Keeps out a folder that is left behind, and then used by another run with the same process id.
/// Shows G12.
#[test]
fn temporary_data_is_removed_on_every_signal() {
    let place = tempfile::tempdir().unwrap();
    let env = [("TMPDIR", place.path().to_str().unwrap())];
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT] {
        let mut child = raft_cluster(&["--nodes", "1", "--base-port", "0"], &env);
        let folder = std::fs::read_dir(place.path()).unwrap().next().unwrap().unwrap().file_name();
        assert!(!folder.to_string_lossy().contains(&child.0.id().to_string()), "nobody else's: {folder:?}");
        send(&child.0, signal);
        let status = until("it ends", || child.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned()));
        assert_eq!(status.code(), Some(0), "{signal:?}");
        assert!(is_empty(place.path()), "{signal:?} leaves {folder:?} behind");
    }
}

/// Keeps out silence for 30 s, and a folder that could never be used again because the system had chosen its ports.
#[test]
fn a_folder_with_other_members_or_ports_is_refused_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    for args in [&["--nodes", "2", "--base-port", "0"][..], &["--base-port", "0"], &[]] {
        let mut child = raft_cluster(&[args, &["--data", data]].concat(), &[]);
        send(&child.0, Signal::TERM);
        assert!(child.0.wait().unwrap().success(), "{args:?}");
    }
    for (args, expected) in [
        (&["--nodes", "1"][..], "holds 2 members"),
        (&["--nodes", "2", "--base-port", "9000"], "know each other at the ports"),
    ] {
        let args = [&["cluster", "--mode", "raft", "--data", data], args].concat();
        let (code, _, stderr) = run(&args, &[]);
        assert_eq!(code, 2, "{stderr}");
        assert!(stderr.contains(expected), "{stderr}");
    }
}

/// Keeps out `-: Permission denied` under `sudo -u`. A socket cannot be opened anew either, not even by root.
#[test]
fn standard_input_is_read_without_opening_it_anew() {
    let cluster = Cluster::start(1, 1, &[]);
    let url = cluster.nodes[0].url();
    let env = [("QUORATE_URL", url.as_str()), ("CLUSTER_TOKEN", TOKEN)];
    let with_input = |args: &[&str], input: &str| {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        ours.write_all(input.as_bytes()).unwrap();
        drop(ours);
        let output = quorate(args, &env).stdin(OwnedFd::from(theirs)).output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
    };
    with_input(&["put", "a", "@/dev/stdin"], "1");
    with_input(&["import", "/dev/stdin"], r#"{"b":2}"#);
    let backup = until("a backup is confirmed", || match run(&["backup", "-"], &env) {
        (0, backup, _) => Ok(backup),
        (_, _, stderr) => Err(stderr),
    });
    assert!(backup.contains(r#"{"key":"a""#) && backup.contains(r#"{"key":"b""#), "{backup}");
    let directory = tempfile::tempdir().unwrap();
    let copy = directory.path().join("copy");
    with_input(&["backup", "verify", "-"], &backup);
    with_input(&["backup", "verify", "-", "--copy-to", copy.to_str().unwrap()], &backup);
    assert_eq!(std::fs::read_to_string(copy).unwrap(), backup);
}
