//! What a node reports to its service manager, whose datagram socket the test holds.

use std::io::{BufRead, BufReader, ErrorKind};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Stdio};

use rustix::process::{Signal, kill_process};
use tempfile::TempDir;

use crate::support::command::{DEADLINE, exit_code, pid_of, quorate, run, text_of, wait_until};
use crate::support::processes::Port;

/// A process with `NOTIFY_SOCKET`, and the other end of that socket.
struct Service {
    child: Child,
    socket: UnixDatagram,
    _directory: TempDir,
}

impl Service {
    fn start(args: &[&str], env: &[(&str, &str)]) -> Service {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut command = quorate(args, env);
        command.env("NOTIFY_SOCKET", path).current_dir(directory.path());
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        Service { child, socket, _directory: directory }
    }

    fn receive(&self) -> std::io::Result<String> {
        let mut buffer = [0; 4096];
        let length = self.socket.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    /// Skips changes of the status, and nothing else, until a message begins with `start`.
    fn expect(&self, start: &str) {
        loop {
            let message = self.receive().expect(start);
            if message.starts_with(start) {
                return;
            }
            assert!(
                message.starts_with("STATUS=") && message.lines().count() == 1,
                "{message:?} before {start:?}"
            );
        }
    }

    fn terminate(&mut self) {
        kill_process(pid_of(self.child.id()), Signal::TERM).unwrap();
        assert_eq!(exit_code(&mut self.child), 0);
    }

    /// For a process that has ended.
    fn assert_silent(&self) {
        self.socket.set_nonblocking(true).unwrap();
        assert_eq!(self.receive().map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts the second node only after the first has reported `READY=1`, as a deployment tool does.
fn start_one_after_the_other(port: &str, first: &[(&str, &str)], second: &[(&str, &str)]) {
    let url = format!("http://127.0.0.1:{port}");
    let mut first = Service::start(&["serve"], first);
    first.expect(&format!("READY=1\nSTATUS=not ready, listening on {url}: "));
    assert_eq!(run(&["health", "--url", &url], &[]).0, 0);
    assert_ne!(run(&["health", "--ready", "--url", &url], &[]).0, 0);

    let second = Service::start(&["serve"], second);
    second.expect("READY=1\nSTATUS=");
    first.expect(&format!("STATUS=ready, listening on {url}\n"));

    first.terminate();
    first.expect("STOPPING=1\nSTATUS=stopping\n");
}

/// Keeps out a first start in which each machine waits for the next.
#[test]
fn a_raft_member_has_started_before_its_cluster_forms() {
    let held = [Port::take(), Port::take()];
    let [first, second] = held.each_ref().map(|port| port.number.to_string());
    let peers = format!("127.0.0.1:{first},127.0.0.1:{second}");
    let member = |port| [("MODE", "raft"), ("PORT", port), ("PEERS", peers.as_str()), ("EXPECT_NODES", "2")];
    start_one_after_the_other(&first, &member(first.as_str()), &member(second.as_str()));
}

/// The same in quorum mode.
#[test]
fn a_leader_has_started_before_its_followers() {
    let held = [Port::take(), Port::take()];
    let [first, second] = held.each_ref().map(|port| port.number.to_string());
    let followers = format!("127.0.0.1:{second}");
    let leader = [("ROLE", "leader"), ("PORT", &first), ("FOLLOWERS", &followers), ("WRITE_QUORUM", "1")];
    start_one_after_the_other(&first, &leader, &[("ROLE", "follower"), ("PORT", &second)]);
}

/// Keeps out a `systemctl start` that succeeds although the node cannot run.
#[test]
fn a_node_that_cannot_open_its_data_never_reports_ready() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let env = [("MODE", "raft"), ("PORT", "0"), ("DATA_DIR", file.path().to_str().unwrap())];
    let mut service = Service::start(&["serve"], &env);
    assert_eq!(exit_code(&mut service.child), 1);
    service.assert_silent();
}

/// Keeps out nodes that report the start and stop of a service whose children they are.
#[test]
fn the_nodes_of_a_local_cluster_report_nothing() {
    let mut service = Service::start(&["cluster", "--followers", "1", "--base-port", "0"], &[]);
    let stdout = service.child.stdout.take().unwrap();
    let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("Ctrl-C stops it.")), "the cluster did not start");
    service.terminate();
    service.assert_silent();
}

/// Keeps out a node that fails because of a variable which was meant for another program.
#[test]
fn a_node_serves_without_its_service_manager_and_warns() {
    let directory = tempfile::tempdir().unwrap();
    let held = Port::take();
    let (missing, port) = (directory.path().join("missing"), held.number.to_string());
    let env = [
        ("ROLE", "follower"),
        ("PORT", &port),
        ("DATA_DIR", ":memory:"),
        ("NOTIFY_SOCKET", missing.to_str().unwrap()),
    ];
    let mut child = quorate(&["serve"], &env).stderr(Stdio::piped()).spawn().unwrap();
    let url = format!("http://127.0.0.1:{port}");
    let serves = wait_until(|| run(&["health", "--url", &url], &[]).0 == 0);
    kill_process(pid_of(child.id()), Signal::TERM).unwrap();
    assert_eq!((serves, exit_code(&mut child)), (true, 0));
    let log = text_of(&mut child.stderr.take().unwrap());
    assert!(log.contains("cannot notify the service manager at NOTIFY_SOCKET="), "{log}");
}
