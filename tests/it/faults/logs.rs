//! The log of a node never hurts the node: wherever stderr leads, and whatever happens again and again.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;

use crate::support::members::Members;
use crate::support::processes::{Cluster, TIME_LIMIT, until};

/// A log file that has reached the limit of its size (`ulimit -f`), for which the kernel sends a signal as well.
const LIMITED: &str = "file at its limit";

/// Bytes that a pipe holds on Linux.
const PIPE_BYTES: usize = 1 << 16;

/// A pipe that is full, whose reader does not read.
fn full_pipe() -> (std::io::PipeReader, Stdio) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&[b'\n'; PIPE_BYTES]).unwrap();
    (reader, writer.into())
}

fn closed_pipe() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

fn dev_full() -> Stdio {
    std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap().into()
}

/// Keeps out the end of a node (exit code 101) at its first line that cannot be written, and a node that waits for whoever
/// should read its log.
#[test]
fn a_log_that_cannot_be_written_never_hurts_a_node() {
    let folder = tempfile::tempdir().unwrap();
    for which in ["full disk", "closed pipe", "unread pipe", LIMITED] {
        let mut unread = None;
        let mut stderr = || match which {
            "full disk" => dev_full(),
            "closed pipe" => closed_pipe(),
            LIMITED => std::fs::File::create(folder.path().join("log")).unwrap().into(),
            _ => {
                let (reader, stderr) = full_pipe();
                unread = Some(reader);
                stderr
            }
        };
        let mut cluster = Cluster::start(2, 2, &[("LOG", "debug")]);
        cluster.nodes[0].write("", "before", [1, 2]);
        // The followers keep what was written: their leader comes back with another log.
        cluster.nodes[0].terminate();
        assert_eq!(cluster.nodes[0].exit().code(), Some(0));
        cluster.nodes[0].start_with_log(stderr());
        cluster.nodes[0].wait_ready();
        if which == LIMITED {
            let leader = Pid::from_raw(cluster.nodes[0].pid().cast_signed());
            prlimit(leader, Resource::Fsize, Rlimit { current: Some(1), maximum: Some(1) }).unwrap();
        }
        // It loses a follower and gets it back: both are worth a line.
        cluster.kill(&[2]);
        until("the follower is down", || match cluster.follower_health(0, 2) {
            health if health["state"] == "down" => Ok(()),
            health => Err(health.to_string()),
        });
        cluster.restart(&[2]);
        cluster.wait_whole(0);
        cluster.nodes[0].write("", "after", [1, 2]);
        assert_eq!(cluster.nodes[0].data().unwrap().len(), 2, "{which}");
        cluster.nodes[0].terminate();
        assert_eq!(cluster.nodes[0].exit().code(), Some(0), "{which}");
        drop(unread);
    }
}

#[test]
fn a_start_that_fails_ends_though_nobody_reads_why() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let mut twin = cluster.twin(1);
    let (_reader, stderr) = full_pipe();
    twin.start_with_log(stderr);
    assert_eq!(twin.exit().code(), Some(2), "the port is in use");
    cluster.kill(&[0, 1]);
}

/// A peer that refuses every message, and counts them.
fn refusing_peer() -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (port, count) = (listener.local_addr().unwrap().port(), Arc::new(AtomicUsize::new(0)));
    let counted = count.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let counted = counted.clone();
            std::thread::spawn(move || {
                let mut stream = BufReader::new(stream);
                while refuse(&mut stream).is_some() {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    (port, count)
}

/// Reads a request and refuses it.
fn refuse(stream: &mut BufReader<TcpStream>) -> Option<()> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).ok()? == 0 {
            return None;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().ok()?;
        }
        if line.trim().is_empty() {
            break;
        }
    }
    stream.read_exact(&mut vec![0; length]).ok()?;
    let body = r#"{"status":"error","error":"unauthorized","message":"the token is not this cluster's"}"#;
    let answer = format!(
        "HTTP/1.1 401 Unauthorized\r\nquorate-peer: 1/\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.get_mut().write_all(answer.as_bytes()).ok()
}

/// Keeps out ten equal lines a second.
#[test]
fn a_follower_that_refuses_again_and_again_is_logged_once() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let leader = cluster.add_leader(&[], 1);
    let (port, refusals) = refusing_peer();
    cluster.nodes[leader].set("FOLLOWERS", &format!("127.0.0.1:{port}"));
    cluster.nodes[leader].set("HEARTBEAT_INTERVAL", "10ms");
    cluster.nodes[leader].start();
    until("it was refused many times", || match refusals.load(Ordering::Relaxed) {
        count if count >= 100 => Ok(()),
        count => Err(count.to_string()),
    });
    cluster.nodes[leader].wait_for_log("does not promise");
    let log = cluster.nodes[leader].log();
    let lines = log.lines().filter(|line| line.contains("does not promise")).count();
    assert!((1..=3).contains(&lines), "{lines} lines in\n{log}");
    assert!(log.contains("CLUSTER_TOKEN"), "{log}");
}

#[test]
fn a_log_in_json_is_an_object_a_line() {
    let mut cluster = Cluster::start(1, 1, &[("LOG_FORMAT", "json")]);
    cluster.nodes[1].terminate();
    assert_eq!(cluster.nodes[1].exit().code(), Some(0));
    let log = until("its last line arrives", || {
        let log = cluster.nodes[1].log();
        if log.contains("\"stopped\"") { Ok(log) } else { Err(log) }
    });
    for line in log.lines() {
        let line: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        for name in ["timestamp", "level", "message"] {
            assert!(line[name].is_string(), "{name} in {line}");
        }
    }
}

/// A request that fails leaves a line at the node that was asked, and a write also at the leader that it was forwarded to.
#[test]
fn the_trace_of_a_request_is_in_the_log_of_every_node_on_its_way() {
    let members =
        Members::started(3, &[("LOG", "info,quorate::http=debug,quorate::replication::raft::write=debug")]);
    let leader = members.leader();
    let (leader, follower) = (&members.nodes[leader], &members.nodes[(leader + 1) % 3]);
    let fail = |headers: &str| {
        let mut stream = TcpStream::connect(follower.addr()).unwrap();
        stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        let body = r#"{"key":"k","value":1}"#;
        let request = format!(
            "POST /write?if_version=7 HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/json\r\n\
             {headers}content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 412 "), "{answer}");
    };
    let id = "0af7651916cd43dd8448eb211c80319c";
    fail(&format!("traceparent: 00-{id}-b7ad6b7169203331-01\r\n"));
    for (node, event) in [(follower, "request failed"), (leader, "forwarded write failed")] {
        node.wait_for_log(id);
        let log = node.log();
        let line = log.lines().find(|line| line.contains(id)).unwrap();
        assert!(line.contains(event), "{line}");
    }
    let line = |log: &str| log.lines().rfind(|line| line.contains("request failed")).map(str::to_owned);
    let line = line(&follower.log()).unwrap();
    for field in
        ["method=POST", "route=\"/write\"", "status=412", "error=\"version_mismatch\"", "from=Client"]
    {
        assert!(line.contains(field), "{field} is not in {line}");
    }
    // Without a valid header there is a line all the same.
    fail("traceparent: 00-0af\r\n");
    until("there is a line without a trace", || {
        let log = follower.log();
        let is_there = log.lines().any(|line| line.contains("request failed") && !line.contains("trace_id"));
        if is_there { Ok(()) } else { Err(log) }
    });
}
