//! `quorate lock` and `quorate elect`: of several processes one has the lock, whatever happens to nodes and holders.

mod broken;
mod command;
mod failover;

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::command::{exit_code, pid_of, quorate, text_of, wait_until};
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::turns;

/// A file to which commands append a line when they begin and when they end: `+token`, `-token`.
struct Journal(PathBuf);

impl Journal {
    fn new() -> Journal {
        let name = format!("quorate-lock-{}-{:x}", std::process::id(), fastrand::u64(..));
        Journal(std::env::temp_dir().join(name))
    }

    fn lines(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.0).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// A shell's command that appends a line.
    fn append(&self, line: &str) -> String {
        format!("echo {line} >> {}; ", self.0.display())
    }

    /// Waits until so many lines are there, and returns the last.
    fn wait_for(&self, count: usize) -> String {
        until("the command says so", || {
            let lines = self.lines();
            if lines.len() >= count { Ok(lines[count - 1].clone()) } else { Err(format!("{lines:?}")) }
        })
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

pub(crate) fn urls(cluster: &Cluster) -> String {
    cluster.nodes.iter().map(Process::url).collect::<Vec<_>>().join(",")
}

/// Starts a shell's command under the lock `job`.
#[expect(clippy::disallowed_methods, reason = "where the tools are is no setting of the program")]
pub(crate) fn start(urls: &str, options: &[&str], script: &str) -> Child {
    let args = [&["lock", "job"], options, &["--", "sh", "-c", script]].concat();
    let path = std::env::var("PATH").unwrap_or_default();
    let env = [("QUORATE_URL", urls), ("PATH", path.as_str())];
    quorate(&args, &env).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Its exit code, and what it wrote to stderr.
pub(crate) fn end(mut child: Child) -> (i32, String) {
    (exit_code(&mut child), text_of(&mut child.stderr.take().unwrap()))
}

fn token(line: &str) -> u64 {
    line[1..].parse().unwrap()
}

/// Keeps out a lock that gives up although it was told how long to wait.
#[test]
fn nodes_that_are_not_there_are_waited_for_as_long_as_asked() {
    const WAIT: Duration = Duration::from_millis(400);
    // Nobody listens there.
    let nowhere = "http://127.0.0.1:1";
    let begin = Instant::now();
    let (code, message) = end(start(nowhere, &["--wait", "400ms"], "true"));
    assert_eq!(code, 7, "{message}");
    assert!(begin.elapsed() >= WAIT, "{message}");
    // It would wait for ever.
    assert_eq!(end(start(nowhere, &[], "true")).0, 7);
}

/// Five contenders, and the leader is killed under them. The first command runs for so long that its lock must be renewed.
/// Shows G16.
#[test]
fn commands_run_one_at_a_time_while_leaders_are_killed() {
    turns::take_a_core();
    let mut members = Members::started(3, &[]);
    let (journal, urls) = (Journal::new(), urls(&members));
    let script = |seconds: &str| {
        let begin = journal.append("+$QUORATE_FENCING_TOKEN");
        format!("{begin}sleep {seconds}; {}", journal.append("-$QUORATE_FENCING_TOKEN"))
    };
    let (long, short) = (script("5"), script("0.05"));
    let contend = |script: &str, times: usize| {
        for _ in 0..times {
            let (code, said) = end(start(&urls, &["--ttl", "9s"], script));
            assert_eq!(code, 0, "{said}");
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| contend(&long, 1));
        journal.wait_for(1);
        for _ in 0..4 {
            scope.spawn(|| contend(&short, 4));
        }
        for _ in 0..2 {
            let leader = members.leader();
            members.kill(&[leader]);
            members.restart(&[leader]);
            members.wait_voters(3);
        }
    });
    let lines = journal.lines();
    assert_eq!(lines.len(), 2 * 17, "{lines:?}");
    let mut last = 0;
    for pair in lines.chunks(2) {
        assert!(pair[0].starts_with('+') && pair[1].starts_with('-'), "two at a time: {lines:?}");
        assert_eq!(token(&pair[0]), token(&pair[1]));
        assert!(token(&pair[0]) > last, "tokens must grow: {lines:?}");
        last = token(&pair[0]);
    }
}

/// Shows G16.
#[test]
fn a_frozen_holder_loses_the_lock_and_has_the_lower_token() {
    let cluster = Cluster::start(2, 1, &[]);
    let (journal, urls) = (Journal::new(), urls(&cluster));
    let begin = journal.append("+$QUORATE_FENCING_TOKEN");
    let holds = format!("{begin}while :; do sleep 0.05; done");
    let frozen = start(&urls, &["--ttl", "3s", "--holder", "the first"], &holds);
    let first = token(&journal.wait_for(1));
    let signal = |child: &Child, signal| rustix::process::kill_process(pid_of(child.id()), signal).unwrap();
    signal(&frozen, rustix::process::Signal::STOP);
    let (code, said) = end(start(&urls, &["--ttl", "3s"], &begin));
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("job is held by the first: waiting"), "{said}");
    let second = token(&journal.wait_for(2));
    assert!(second > first, "{second} is not above {first}");
    signal(&frozen, rustix::process::Signal::CONT);
    let (code, said) = end(frozen);
    // Another one has the lock already, so there is no time left for the command to end by itself.
    assert!([137, 143].contains(&code), "{code}: {said}");
    assert!(said.contains("this process was stopped for longer than --ttl"), "{said}");
}

/// Shows G16.
#[test]
fn a_command_never_goes_on_without_its_lock() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let (journal, urls) = (Journal::new(), urls(&cluster));
    let holds = format!("{}while :; do sleep 0.05; done", journal.append("$$"));
    // Its holder is killed.
    let mut killed = start(&urls, &["--ttl", "2s"], &holds);
    let pid = journal.wait_for(1);
    killed.kill().unwrap();
    killed.wait().unwrap();
    // It may stay as a zombie, without a command line, until somebody asks for its exit code.
    let is_gone = || std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
    assert!(wait_until(is_gone), "the command outlives its holder");
    // Nobody renews the lock.
    let deaf = format!("trap '' TERM; {holds}");
    for (script, code) in [(&holds, 143), (&deaf, 137)] {
        let lines = journal.lines().len();
        let holder = start(&urls, &["--ttl", "2s"], script);
        journal.wait_for(lines + 1);
        cluster.kill(&[0]);
        let (ended, said) = end(holder);
        assert_eq!(ended, code, "{said}");
        assert!(said.contains("the lock job is lost, and its command gets SIGTERM"), "{said}");
        cluster.restart(&[0]);
        cluster.nodes[0].wait_ready();
    }
}

/// Keeps out: the shell of a command ended at a signal, the lock was given back, and what the shell had started went on.
/// Shows G16.
#[test]
#[ignore = "needs util-linux: run scripts/test_full.sh"]
fn a_command_ends_with_all_that_it_has_started() {
    let cluster = Cluster::start(2, 1, &[]);
    let journal = Journal::new();
    let script = format!("sleep 60 & {}wait", journal.append("$!"));
    // Without a terminal.
    let mut command = Command::new("setsid");
    command.args([env!("CARGO_BIN_EXE_quorate"), "lock", "job", "--url", &cluster.nodes[0].url(), "--"]);
    command.args(["sh", "-c", &script]).stderr(Stdio::piped());
    let holder = command.spawn().unwrap();
    let pid = journal.wait_for(1);
    let begun = Instant::now();
    rustix::process::kill_process(pid_of(holder.id()), rustix::process::Signal::TERM).unwrap();
    assert_eq!(end(holder).0, 143);
    assert!(begun.elapsed() < Duration::from_secs(30), "what it has started keeps stderr open");
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    assert!(command.is_empty(), "{} goes on without the lock", String::from_utf8_lossy(&command));
}

/// Keeps out: the node that was asked first took all the time that a renewal had.
/// Shows G16.
#[test]
fn a_frozen_node_costs_nobody_the_lock() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    let order = [(leader + 1) % 3, leader, (leader + 2) % 3];
    let urls = order.map(|node| members.nodes[node].url()).join(",");
    let journal = Journal::new();
    let holder = start(&urls, &["--ttl", "3s"], &format!("{}sleep 5", journal.append("begun")));
    journal.wait_for(1);
    members.nodes[order[0]].freeze();
    let (code, said) = end(holder);
    members.nodes[order[0]].thaw();
    assert_eq!(code, 0, "{said}");
}

/// Keeps out: whoever waited for a lock gave up when the node was restarted that it asked.
#[test]
fn who_waits_for_a_lock_outlasts_a_restart() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let (journal, url) = (Journal::new(), cluster.nodes[0].url());
    let holder =
        start(&url, &["--ttl", "12s", "--holder", "a"], &format!("{}sleep 4", journal.append("begun")));
    journal.wait_for(1);
    let mut waiter = start(&url, &[], "true");
    let mut said = String::new();
    BufReader::new(waiter.stderr.as_mut().unwrap()).read_line(&mut said).unwrap();
    assert_eq!(said, "job is held by a: waiting\n");
    cluster.kill(&[0]);
    // It asks once a second.
    let is_over = is_soon(Duration::from_millis(2_500), || waiter.try_wait().unwrap().is_some());
    assert!(!is_over, "it has given up: {:?}", end(waiter));
    cluster.restart(&[0]);
    assert_eq!(end(holder).0, 0);
    let (code, said) = end(waiter);
    assert_eq!(code, 0, "{said}");
}

/// Whether the condition comes true within this time.
fn is_soon(time_limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let begun = Instant::now();
    while begun.elapsed() < time_limit {
        if holds() {
            return true;
        }
        thread::sleep(Duration::from_millis(20));
    }
    false
}

#[test]
fn a_lock_says_what_became_of_it() {
    let cluster = Cluster::start(2, 1, &[]);
    let node = &cluster.nodes[0];
    let followers = cluster.nodes[1..].iter().map(Process::url).collect::<Vec<_>>().join(",");
    let journal = Journal::new();
    let script = format!("{}exit 42", journal.append("+$QUORATE_FENCING_TOKEN"));
    assert_eq!(end(start(&node.url(), &[], &script)).0, 42);
    let read = || node.get("/read?key=job").unwrap();
    assert_eq!(read().status, 404, "it is given back");
    assert_eq!(token(&journal.wait_for(1)), 1);

    // The second one is asked through followers, which name the leader.
    let script = journal.append("begun");
    let holder = start(&followers, &["--holder", "a"], &format!("{script}exec sleep 60"));
    journal.wait_for(2);
    let held = read().body;
    assert_eq!(held["value"]["holder"], "a", "{held}");
    assert!(held["expires_in_ms"].as_u64().is_some_and(|left| left <= 10_000), "{held}");
    for wait in ["0", "200ms"] {
        let (code, said) = end(start(&node.url(), &["--wait", wait], "true"));
        assert_eq!(code, 4, "{said}");
        assert!(said.contains("job is held by a"), "{said}");
    }
    // Asked to stop, it stops its command, and gives the lock back.
    rustix::process::kill_process(pid_of(holder.id()), rustix::process::Signal::TERM).unwrap();
    assert_eq!(end(holder).0, 143);
    assert_eq!(read().status, 404);

    let run = |args: &[&str]| crate::cli::run(args, &[("QUORATE_URL", &node.url())]);
    let (code, _, said) = run(&["lock", "job", "--", "/no/such/program"]);
    assert_eq!(code, 127, "{said}");
    assert!(said.contains("/no/such/program"), "{said}");
    assert_eq!(read().status, 404);
    node.post("/write", &serde_json::json!({"key": "job", "value": {"other": Value::Null}})).unwrap();
    for (args, code, part) in [
        (&["lock", "job", "--", "true"][..], 2, "holds other data"),
        (&["lock", "other", "--ttl", "10ms", "--", "true"], 2, "ttl"),
        (&["lock", "other"], 2, "COMMAND"),
        (&["lock", "other", "--json", "--", "true"], 2, "--json"),
    ] {
        let (ended, _, said) = run(args);
        assert_eq!(ended, code, "{said}");
        assert!(said.contains(part), "{said}");
    }
}

/// A process of `quorate elect`.
struct Candidate {
    process: Child,
    stdout: BufReader<ChildStdout>,
    stderr: BufReader<ChildStderr>,
}

impl Candidate {
    fn start(urls: &str, value: &str) -> Candidate {
        let args = ["elect", "app", "--value", value, "--ttl", "3s", "--json"];
        let mut command = quorate(&args, &[("QUORATE_URL", urls)]);
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let stderr = BufReader::new(process.stderr.take().unwrap());
        Candidate { process, stdout, stderr }
    }

    /// Waits until it leads, and returns its fencing token.
    fn elected(&mut self) -> u64 {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        let line: Value = serde_json::from_str(&line).unwrap();
        line["token"].as_u64().unwrap()
    }

    /// Waits until it says that another one leads.
    fn wait_beaten_by(&mut self, leader: &str) {
        let mut line = String::new();
        self.stderr.read_line(&mut line).unwrap();
        assert_eq!(line, format!("app is held by {leader}: waiting\n"));
    }

    fn stop(self) -> (i32, String) {
        rustix::process::kill_process(pid_of(self.process.id()), rustix::process::Signal::TERM).unwrap();
        self.end()
    }

    /// Its exit code, and what else it wrote to stderr.
    fn end(mut self) -> (i32, String) {
        (exit_code(&mut self.process), text_of(&mut self.stderr))
    }
}

#[test]
fn one_candidate_leads_until_it_stops_or_is_cut_off() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let urls = urls(&cluster);
    let mut first = Candidate::start(&urls, "a");
    let first_token = first.elected();
    let held = cluster.nodes[0].get("/read?key=app").unwrap().body;
    assert_eq!(held["value"]["holder"], "a", "{held}");
    let [mut second, mut third] = ["b", "c"].map(|value| Candidate::start(&urls, value));
    second.wait_beaten_by("a");
    third.wait_beaten_by("a");
    assert_eq!(third.stop().0, 4, "it was never elected");
    assert_eq!(first.stop(), (0, String::new()));
    let second_token = second.elected();
    assert!(second_token > first_token, "{second_token} is not above {first_token}");
    cluster.kill(&[0]);
    let (code, said) = second.end();
    assert_eq!(code, 5, "{said}");
    assert!(said.contains("the leadership of app is lost"), "{said}");
}
