//! `quorate watch`, and the watch of the shell's client in `examples/clients`: a line for each change, whatever happens to the nodes.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use crate::support::command::{Guard, exit_code, pid_of, quorate, run, text_of, wait_until};
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process};

/// Writes more than a node with `WATCH_HISTORY_BYTES=4KiB` keeps.
fn put_many(node: &Process) {
    for value in 0..100 {
        node.write("", "other", value);
    }
}

fn urls<'a>(nodes: impl IntoIterator<Item = &'a Process>) -> String {
    nodes.into_iter().map(Process::url).collect::<Vec<_>>().join(",")
}

/// A process that prints changes.
pub(super) struct Watcher {
    process: Child,
    /// `None` once nobody reads them any more.
    lines: Option<BufReader<ChildStdout>>,
}

impl Watcher {
    pub(super) fn start(mut command: Command) -> Watcher {
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = process.stdout.take().map(BufReader::new);
        Watcher { process, lines }
    }

    fn quorate(args: &[&str], urls: &str) -> Watcher {
        Watcher::start(quorate(&[&["watch", "--timeout", "2s"], args].concat(), &[("QUORATE_URL", urls)]))
    }

    pub(super) fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.as_mut().unwrap().read_line(&mut line).unwrap();
        line
    }

    /// Its exit code, and what it wrote to stderr.
    pub(super) fn end(mut self) -> (i32, String) {
        (exit_code(&mut self.process), text_of(&mut self.process.stderr.take().unwrap()))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn watch_prints_a_line_for_each_change() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    node.write("", "app/a", json!({"text": "line\nbreak"}));
    node.write("", "b", 2);
    node.post("/delete", &json!({"key": "app/a"})).unwrap();
    let two = json!({"then": [{"op": "write", "key": "app/c", "value": 1}, {"op": "write", "key": "app/d", "value": null}]});
    node.post("/txn", &two).unwrap();
    for (args, expected) in [
        (
            &["--from", "0"][..],
            &[
                "1\tput\tapp/a\t{\"text\":\"line\\nbreak\"}\n",
                "2\tput\tb\t2\n",
                "3\tdelete\tapp/a\t-\n",
                "4\tput\tapp/c\t1\n",
                "5\tput\tapp/d\tnull\n",
            ][..],
        ),
        (&["--from", "1", "--key", "app/a"], &["3\tdelete\tapp/a\t-\n"]),
        (
            &["--from", "2", "--prefix", "app/", "--json"],
            &[
                "{\"event\":\"delete\",\"key\":\"app/a\",\"version\":3,\"reason\":\"deleted\"}\n",
                "{\"event\":\"put\",\"key\":\"app/c\",\"value\":1,\"version\":4,\"group\":[4,5]}\n",
            ],
        ),
    ] {
        let mut watcher = Watcher::quorate(args, &node.url());
        let lines: Vec<String> = expected.iter().map(|_| watcher.line()).collect();
        assert_eq!(lines, expected, "{args:?}");
        // Nobody reads on: that is no failure, but the end.
        watcher.lines = None;
        assert_eq!(watcher.end().0, 0, "{args:?}");
    }
}

/// Keeps out a `quorate watch | grep -m 1 ready` that ended only at the next change.
#[test]
fn a_command_that_waits_for_changes_ends_with_its_reader() {
    let cluster = Cluster::start(1, 1, &[]);
    cluster.nodes[0].write("", "k", "ready");
    let url = cluster.nodes[0].url();
    for args in [&["watch", "--from", "0"][..], &["log", "--follow"]] {
        let mut watcher = Watcher::start(quorate(args, &[("QUORATE_URL", &url)]));
        assert!(watcher.line().contains("ready"), "{args:?}");
        watcher.lines = None;
        assert_eq!(watcher.end(), (0, String::new()), "{args:?}");
    }
}

/// Keeps out a watch that ended with the first `read < FIFO` of a loop.
#[test]
fn a_watch_outlasts_a_reader_of_a_named_pipe() {
    let (cluster, directory) = (Cluster::start(1, 1, &[]), tempfile::tempdir().unwrap());
    let path = directory.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    // Opened for writing too, so that it waits for no writer.
    let open = || std::fs::File::options().read(true).write(true).open(&path).unwrap();
    let (first, output) = (open(), std::fs::File::create(&path).unwrap());
    let mut command = quorate(&["watch", "--from", "0", "--url", &cluster.nodes[0].url()], &[]);
    let mut watcher = command.stdout(output).spawn().unwrap();
    drop(command);
    cluster.nodes[0].write("", "k", 1);
    assert!(BufReader::new(first).lines().next().unwrap().unwrap().ends_with("k\t1"));
    // Meanwhile the pipe has no reader.
    cluster.wait_whole(0);
    assert_eq!(run(&["get", "k", "--url", &cluster.nodes[0].url()], &[]).1, "1\n");
    let next = open();
    assert!(watcher.try_wait().unwrap().is_none(), "it has ended with its first reader");
    cluster.nodes[0].write("", "k", 2);
    assert!(BufReader::new(next).lines().next().unwrap().unwrap().ends_with("k\t2"));
    watcher.kill().unwrap();
    watcher.wait().unwrap();
}

/// Keeps out a watch that ended at a restart of the leader although it had missed nothing, and one that goes on
/// although it has.
/// Shows G14.
#[test]
fn a_watch_outlasts_a_restart_of_the_leader_unless_it_misses_a_change() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let first = cluster.nodes[0].write("", "k", 0);
    let args = ["--key", "k", "--from", &(first - 1).to_string()];
    let mut watchers = [0, 1].map(|node| Watcher::quorate(&args, &cluster.nodes[node].url()));
    let mut expect = |version: u64, value: usize| {
        for watcher in &mut watchers {
            assert_eq!(watcher.line(), format!("{version}\tput\tk\t{value}\n"));
        }
    };
    let restart_leader = |cluster: &mut Cluster| {
        cluster.nodes[0].stop();
        cluster.restart(&[0]);
        cluster.wait_whole(0);
    };
    expect(first, 0);
    for round in 1..=2 {
        cluster.nodes[0].write("", "other", round);
        restart_leader(&mut cluster);
        expect(cluster.nodes[0].write("", "k", round), round);
    }

    let signal_all = |watchers: &[Watcher], signal| {
        watchers.iter().for_each(|watcher| kill_process(pid_of(watcher.process.id()), signal).unwrap());
    };
    signal_all(&watchers, Signal::STOP);
    // A poll that is in flight may still get the first.
    cluster.nodes[0].write("", "k", 3);
    restart_leader(&mut cluster);
    cluster.nodes[0].post("/delete", &json!({"key": "k"})).unwrap().ok();
    restart_leader(&mut cluster);
    signal_all(&watchers, Signal::CONT);
    for watcher in watchers {
        let (code, said) = watcher.end();
        assert!(code == 1 && said.contains("cannot be delivered"), "{code}: {said}");
    }
}

/// Keeps out a watch that ends, or misses a change, at a node that was restarted and has forgotten what the others still know.
fn check_losses(cluster: &mut Cluster, writer: usize, order: [usize; 2]) {
    let urls = urls(order.map(|node| &cluster.nodes[node]));
    let first = cluster.nodes[writer].write("", "k", 0);
    let mut watcher = Watcher::quorate(&["--key", "k", "--from", &(first - 1).to_string()], &urls);
    assert_eq!(watcher.line(), format!("{first}\tput\tk\t0\n"));
    for (round, lost) in order.into_iter().enumerate() {
        cluster.kill(&[lost]);
        let version = cluster.nodes[writer].write("", "k", round);
        assert_eq!(watcher.line(), format!("{version}\tput\tk\t{round}\n"));
        cluster.nodes[writer].write("", "other", 0);
        cluster.restart(&[lost]);
        cluster.nodes[lost].wait_ready();
        let version = cluster.nodes[writer].write("", "k", "back");
        assert_eq!(watcher.line(), format!("{version}\tput\tk\t\"back\"\n"));
    }
    // A node that was restarted may not have all changes any more. The next one is asked.
    let urls = self::urls([order[0], writer].map(|node| &cluster.nodes[node]));
    let mut watcher = Watcher::quorate(&["--key", "k", "--from", &(first - 1).to_string()], &urls);
    assert_eq!(watcher.line(), format!("{first}\tput\tk\t0\n"));
}

/// Keeps out a watch that waits a silent node out.
#[test]
fn a_watch_begins_past_a_frozen_node() {
    let (cluster, output) = (Cluster::start(2, 1, &[]), tempfile::NamedTempFile::new().unwrap());
    cluster.nodes[1].freeze();
    let urls = urls([1, 0].map(|node| &cluster.nodes[node]));
    let mut command = quorate(&["watch", "--timeout", "1h", "--url", &urls], &[]);
    let _watcher = Guard(command.stdout(output.reopen().unwrap()).spawn().unwrap());
    // It prints only what is written after it has begun.
    assert!(wait_until(|| {
        cluster.nodes[0].write("", "k", 1);
        std::fs::read_to_string(&output).unwrap().contains("\tput\tk\t1\n")
    }));
}

#[test]
fn watch_goes_on_at_another_node_in_quorum_mode() {
    check_losses(&mut Cluster::start(2, 1, &[]), 0, [1, 2]);
}

#[test]
fn watch_goes_on_at_another_node_in_raft_mode() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    check_losses(&mut members, leader, [(leader + 1) % 3, (leader + 2) % 3]);
}

#[test]
fn watch_says_why_it_ends() {
    let mut cluster = Cluster::start(2, 1, &[("WATCH_HISTORY_BYTES", "4KiB")]);
    let first = cluster.nodes[0].write("", "k", 0);
    put_many(&cluster.nodes[0]);
    let all = urls(&cluster.nodes);
    let from = first.to_string();
    let gone = "http://127.0.0.1:1";
    for (args, urls, code, part) in [
        (&["--from", &from][..], &*all, 1, "`quorate data` prints what is there"),
        (&["--key", "k", "--prefix", "k"], &all, 2, "cannot be used with"),
        (&["--key", ""], &all, 2, "empty"),
        (&["--from=-1"], &all, 2, "--from"),
        (&[], gone, 7, "cannot connect"),
    ] {
        let (ended, printed, said) = run(&[&["watch"], args].concat(), &[("QUORATE_URL", urls)]);
        assert_eq!((ended, &*printed), (code, ""), "{args:?}: {said}");
        assert!(said.contains(part), "{args:?}: {said}");
    }
    // A watch that has begun waits for its node, and ends if that comes back without the changes.
    let last = cluster.nodes[0].write("", "k", 1);
    let mut watcher = Watcher::quorate(&["--from", &(last - 1).to_string()], &cluster.nodes[1].url());
    assert_eq!(watcher.line(), format!("{last}\tput\tk\t1\n"));
    cluster.kill(&[1]);
    let mut said = String::new();
    BufReader::new(watcher.process.stderr.as_mut().unwrap()).read_line(&mut said).unwrap();
    assert!(said.contains(&cluster.nodes[1].url()), "{said}");
    put_many(&cluster.nodes[0]);
    cluster.restart(&[1]);
    let (code, said) = watcher.end();
    assert_eq!(code, 1, "{said}");
}

/// Keeps out a `watch --initial` that ended with the advice to run `watch --initial`.
#[test]
fn an_initial_watch_prints_the_differences_where_changes_are_gone() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let [kept, changed, gone] = ["a", "b", "c"].map(|key| cluster.nodes[0].write("?quorum=2", key, 1));
    let mut watcher = Watcher::quorate(&["--initial"], &cluster.nodes[1].url());
    let listed = [(kept, "a"), (changed, "b"), (gone, "c")]
        .map(|(version, key)| format!("{version}\tput\t{key}\t1\n"));
    let mut lines = [(); 4].map(|()| watcher.line());
    lines.sort();
    assert_eq!(Vec::from_iter(lines.iter().filter(|line| !line.contains("synced"))), listed.each_ref());
    cluster.kill(&[1]);
    cluster.nodes[0].post("/delete", &json!({"key": "c"})).unwrap().ok();
    let last = cluster.nodes[0].write("", "b", 2);
    cluster.restart(&[1]);
    let differences = ["put\tb\t2", "delete\tc\t-", "synced\t-\t-"].map(|line| format!("{last}\t{line}\n"));
    assert_eq!([(); 3].map(|()| watcher.line()), differences);
    let next = cluster.nodes[0].write("", "a", 3);
    assert_eq!(watcher.line(), format!("{next}\tput\ta\t3\n"));
}

/// Writes and reads with the shell's client.
fn check_shell_client(script: &str, leader: &Process) {
    let run = |command: &str| {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!(". \"$0\"; {command}"), script]).env("QUORATE_URL", leader.url());
        let output = shell.output().unwrap();
        let [printed, said] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        (output.status.code(), printed, said)
    };
    let (code, printed, said) = run(r#"quorate_put 'a & b' '"it is\n\"ü\""'"#);
    assert_eq!((code, printed), (Some(0), format!("{}\n", leader.health()["version"])), "{said}");
    assert_eq!(run("quorate_get 'a & b'").1, "\"it is\\n\\\"ü\\\"\"\n");
    let (code, printed, said) = run("quorate_get missing");
    assert_eq!((code, &*printed), (Some(1), ""), "{said}");
    assert!(said.starts_with("key_not_found: "), "{said}");
}

/// Keeps out a shell's client that asked for purged changes again and again, without a pause.
#[test]
#[ignore = "needs jq: run scripts/test_full.sh"]
fn the_client_for_a_shell_begins_again_where_changes_are_gone() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let (leader, node) = (&cluster.nodes[0], &cluster.nodes[1]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/clients/quorate.sh");
    check_shell_client(script, leader);
    let mut shell = Command::new("bash");
    shell.args(["-c", ". \"$0\"; quorate_watch app/", script]).env("QUORATE_URL", node.url());
    // A value comes as it was stored, but for its line breaks.
    let (_, answer) = leader.text("POST", "/write", Some("{\"key\":\"app/a\",\"value\":{\"n\":\n 1.0}}"));
    let first = serde_json::from_str::<Value>(&answer).unwrap()["version"].as_u64().unwrap();
    node.get(&format!("/read?key=app/a&min_version={first}")).unwrap();
    let mut watcher = Watcher::start(shell);
    let event = |name: &str, key: &str, value: &str, version: u64| {
        format!("{{\"event\":\"{name}\",\"key\":\"{key}\",{value}\"version\":{version}}}\n")
    };
    let history = leader.health()["history_id"].take();
    let synced =
        |version: u64| format!("{{\"event\":\"synced\",\"version\":{version},\"history_id\":{history}}}\n");
    assert_eq!(
        [watcher.line(), watcher.line()],
        [event("put", "app/a", "\"value\":{\"n\": 1.0},", first), synced(first)]
    );
    let second = leader.write("", "app/b", 2);
    assert_eq!(watcher.line(), event("put", "app/b", "\"value\":2,", second));
    // It comes back with a copy of the leader's data, and without the changes that led to it.
    cluster.kill(&[1]);
    let leader = &cluster.nodes[0];
    leader.post("/delete", &json!({"key": "app/a"})).unwrap();
    let third = leader.write("", "app/c", 3);
    cluster.restart(&[1]);
    let lines = [watcher.line(), watcher.line(), watcher.line()];
    let there = [event("put", "app/b", "\"value\":2,", second), event("put", "app/c", "\"value\":3,", third)];
    assert_eq!(lines, [there[0].clone(), there[1].clone(), synced(third)]);
    let last = cluster.nodes[0].write("", "app/d", "");
    assert_eq!(watcher.line(), event("put", "app/d", "\"value\":\"\",", last));
}
