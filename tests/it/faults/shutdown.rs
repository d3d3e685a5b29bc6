//! A node that is told to stop: in time, with the right exit code, with nobody told anything untrue, and nothing left.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::json;

use crate::support::load::{Load, Oracle, Shape};
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, TIME_LIMIT, say, until};
use crate::support::turns;

/// Time that a test allows on top of what the node promises: the machine may be busy.
const SLACK: Duration = Duration::from_secs(3);

#[test]
fn a_stopping_leader_completes_open_requests() {
    let shutdown_timeout = Duration::from_secs(5);
    let (mut cluster, oracle) = (Cluster::start(5, 3, &[]), Oracle::default());
    let load = Load::shaped(&cluster, 0, &oracle, Shape { writers: 8, ..Shape::default() });
    oracle.wait_acknowledged(300);
    cluster.nodes[5].terminate();
    assert_eq!(cluster.nodes[5].exit().code(), Some(0), "a follower, in the middle of its batches");
    oracle.wait_acknowledged(100);
    let (pid, told_at) = (cluster.nodes[0].pid(), Instant::now());
    cluster.nodes[0].terminate();
    let status = cluster.nodes[0].exit();
    let took = told_at.elapsed();
    assert_eq!(status.code(), Some(0));
    assert!(took < shutdown_timeout + SLACK, "it took {took:?}");
    assert!(!std::path::Path::new(&format!("/proc/{pid}")).exists(), "something is left of it");
    load.stop();

    // Nobody was refused a write that is there, or promised one that is not.
    cluster.restart(&[5, 0]);
    cluster.wait_whole(0);
    oracle.judge(&cluster.converged(&[0, 1, 2, 3, 4, 5]));
    say(&format!("shutdown: under load, in {took:?}: {oracle}"));
}

#[test]
fn a_stopping_leader_reports_waiting_writes_as_unknown() {
    for (write_timeout, shutdown_timeout) in [("500ms", "5s"), ("5s", "500ms")] {
        let settings = [("WRITE_TIMEOUT", write_timeout), ("SHUTDOWN_TIMEOUT", shutdown_timeout)];
        let (mut cluster, oracle) = (Cluster::start(3, 2, &settings), Oracle::default());
        let load = Load::start(&cluster, 0, &oracle);
        oracle.wait_acknowledged(50);
        // From here on no write reaches its quorum: when the leader is told to stop, all writers wait.
        [1, 2].iter().for_each(|node| cluster.nodes[*node].freeze());
        std::thread::sleep(Duration::from_millis(100));
        let told_at = Instant::now();
        cluster.nodes[0].terminate();
        assert_eq!(cluster.nodes[0].exit().code(), Some(0));
        let took = told_at.elapsed();
        assert!(took < Duration::from_secs(1) + SLACK, "it took {took:?}");
        [1, 2].iter().for_each(|node| cluster.nodes[*node].thaw());
        load.stop();
        // What waited was a write for its quorum, or a refusal for what it rests on: that one stored nothing.
        let open = oracle.unknown() + oracle.refused("unsettled");
        assert!(open >= 4 && oracle.unknown() > 0, "every writer had a write open: {oracle}");

        cluster.restart(&[0]);
        cluster.wait_whole(0);
        oracle.judge(&cluster.converged(&[0, 1, 2, 3]));
        say(&format!(
            "shutdown: with writes open, SHUTDOWN_TIMEOUT={shutdown_timeout}, in {took:?}: {oracle}"
        ));
    }
}

#[test]
fn a_node_on_a_taken_port_exits_with_code_2() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let mut second = cluster.twin(1);
    second.start();
    assert_eq!(second.exit().code(), Some(2));
    until("it says so", || match second.log() {
        log if log.contains("already in use") => Ok(()),
        log => Err(log),
    });
    cluster.wait_whole(0);
    cluster.nodes[1].terminate();
    assert_eq!(cluster.nodes[1].exit().code(), Some(0));
}

/// Writers at nodes that stay, one each: what they were told, and the longest time that one of them waited for its next
/// success.
struct Writers {
    stop: Arc<AtomicBool>,
    told: Arc<Mutex<Told>>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

#[derive(Default)]
struct Told {
    statuses: BTreeMap<u16, usize>,
    longest_gap: Duration,
}

impl Writers {
    fn at(addrs: &[SocketAddr]) -> Writers {
        let (stop, told) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Told::default())));
        let write = |addr: SocketAddr| {
            let (stop, told) = (stop.clone(), told.clone());
            std::thread::spawn(move || {
                let (mut client, mut last) = (Client::new(addr, TIME_LIMIT), Instant::now());
                let body = json!({"key": addr.to_string(), "value": [1]}).to_string();
                while !stop.load(Ordering::Relaxed) {
                    let answer = client.send("POST", "/write", Some(&body)).unwrap();
                    let mut told = told.lock();
                    *told.statuses.entry(answer.status).or_default() += 1;
                    if answer.status == 200 {
                        told.longest_gap = told.longest_gap.max(last.elapsed());
                        last = Instant::now();
                    }
                }
            })
        };
        let threads = addrs.iter().map(|addr| write(*addr)).collect();
        Writers { stop, told, threads }
    }

    /// Waits for that many more successes.
    fn wait(&self, more: usize) {
        let successes = || self.told.lock().statuses.get(&200).copied().unwrap_or(0);
        let before = successes();
        until("writes go on", || if successes() >= before + more { Ok(()) } else { Err(String::new()) });
    }

    fn stop(self) -> Told {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        std::mem::take(&mut *self.told.lock())
    }
}

/// A client that sends half a request and then nothing.
fn send_half(addr: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(addr).unwrap();
    let half = "POST /write HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: 1000\r\n\r\n{\"key\":";
    stream.write_all(half.as_bytes()).unwrap();
    stream
}

/// Keeps out: a leader waited for its clients before it handed over, and one that never sent the rest of its request
/// kept everybody from writing for `SHUTDOWN_TIMEOUT`.
#[test]
fn a_stopping_member_causes_no_pause_in_writes() {
    turns::take_a_core();
    let mut members = Members::started(3, &[]);
    for is_leader in [true, false] {
        let leader = members.leader();
        let stopped = if is_leader { leader } else { (leader + 1) % 3 };
        let others: Vec<_> = members.all().into_iter().filter(|node| *node != stopped).collect();
        let addrs: Vec<_> = others.iter().map(|node| members.nodes[*node].addr()).collect();
        let writers = Writers::at(&addrs);
        writers.wait(50);
        let half = send_half(members.nodes[stopped].addr());
        writers.wait(20);
        let told_at = Instant::now();
        members.nodes[stopped].terminate();
        assert_eq!(members.nodes[stopped].exit().code(), Some(0));
        let took = told_at.elapsed();
        writers.wait(50);
        let told = writers.stop();
        drop(half);
        assert!(took < Duration::from_secs(1) + SLACK, "it took {took:?}");
        assert!(told.longest_gap < SLACK, "nobody could write for {:?}", told.longest_gap);
        assert!(!told.statuses.contains_key(&504), "{:?}", told.statuses);
        say(&format!(
            "shutdown: raft, {} with half a request open, in {took:?}: longest pause {:?}, {:?}",
            if is_leader { "the leader" } else { "a follower" },
            told.longest_gap,
            told.statuses
        ));
        members.restart(&[stopped]);
        members.wait_voters(3);
    }
}

#[test]
fn half_a_request_does_not_delay_a_stop() {
    let mut cluster = Cluster::start(2, 1, &[]);
    for node in [1, 0] {
        let half = send_half(cluster.nodes[node].addr());
        let told_at = Instant::now();
        cluster.nodes[node].terminate();
        assert_eq!(cluster.nodes[node].exit().code(), Some(0));
        let took = told_at.elapsed();
        assert!(took < Duration::from_secs(1) + SLACK, "it took {took:?}");
        drop(half);
    }
}
