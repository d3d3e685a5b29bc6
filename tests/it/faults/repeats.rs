//! Each write is done once: though messages between nodes come twice, late and out of order, though gateways answer in the
//! place of nodes, and though leaders are killed and frozen while writes are on their way to them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::load::{Load, Oracle};
use crate::support::members::Members;
use crate::support::processes::{Answer, Client, Cluster, Silence, knob, say, until};
use crate::support::proxy::{Mischief, Proxies};
use crate::support::{size, turns};

const MISCHIEF: Mischief = Mischief { repeats: 150, answers: 30, drops: 30 };
const KEYS: u64 = 5;
const CLIENTS_AT_A_MEMBER: usize = 2;
/// The logs must be whole at the end.
const NO_SNAPSHOTS: [(&str, &str); 2] = [("SNAPSHOT_EVERY", "10000000"), ("SNAPSHOT_EVERY_BYTES", "1GiB")];
/// Longer than the nodes' own time-outs.
const CLIENT_PATIENCE: Duration = Duration::from_secs(30);

/// What clients were told of their writes. Each value is written by one request.
#[derive(Default)]
struct Told {
    values: AtomicU64,
    done: Mutex<BTreeMap<u64, u64>>,
    refused: Mutex<BTreeMap<u64, String>>,
    unknown: Mutex<Vec<String>>,
    longest: Mutex<Duration>,
}

impl Told {
    fn done(&self) -> usize {
        self.done.lock().len()
    }

    fn wait_for_more(&self, more: usize) {
        let goal = self.done() + more;
        until("writes go on", || {
            let done = self.done();
            if done >= goal { Ok(()) } else { Err(format!("{done} of {goal}, {:?}", self.unknown.lock())) }
        });
    }

    /// One client of one member.
    fn write_on(&self, addr: SocketAddr, stop: &AtomicBool) {
        let mut client = Client::new(addr, CLIENT_PATIENCE);
        while !stop.load(Ordering::Relaxed) {
            let value = self.values.fetch_add(1, Ordering::Relaxed);
            let body = json!({"key": format!("k{}", value % KEYS), "value": [value]}).to_string();
            let began = Instant::now();
            match client.send("POST", "/write", Some(&body)) {
                Ok(Answer { status: 200, body }) => {
                    self.done.lock().insert(value, body["version"].as_u64().unwrap());
                }
                Ok(Answer { status: 503, body }) => {
                    self.refused.lock().insert(value, body["reason"].to_string());
                }
                Err(Silence::NotSent(kind)) => {
                    self.refused.lock().insert(value, kind.to_string());
                }
                Ok(Answer { status: 504, body }) => {
                    self.unknown.lock().push(format!("{value} at {addr}: {}", body["message"]));
                }
                Err(silence) => self.unknown.lock().push(format!("{value} at {addr}: {silence}")),
                Ok(answer) => panic!("{answer:?}"),
            }
            let mut longest = self.longest.lock();
            *longest = longest.max(began.elapsed());
            drop(longest);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Runs clients of these members while `meanwhile` does what it does.
    fn under_load<T>(&self, addrs: &[SocketAddr], meanwhile: impl FnOnce() -> T) -> T {
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for addr in addrs.iter().flat_map(|addr| std::iter::repeat_n(*addr, CLIENTS_AT_A_MEMBER)) {
                let stop = &stop;
                scope.spawn(move || self.write_on(addr, stop));
            }
            let done = meanwhile();
            stop.store(true, Ordering::Relaxed);
            done
        })
    }

    /// The whole log of a member: each write that was acknowledged is there once as the version that its client was told, one
    /// that was refused is not, and no other is there twice. Returns how many repeats it holds.
    fn judge(&self, members: &Members, node: usize) -> usize {
        let (mut applied, mut repeats) = (BTreeMap::<u64, u64>::new(), 0);
        for line in log_of(members, node) {
            let value = line["value"][0].as_u64().unwrap();
            repeats += usize::from(line["repeated"] == true);
            let Some(version) = line["version"].as_u64() else { continue };
            if let Some(first) = applied.insert(value, version) {
                panic!("the write of {value} was applied twice, as versions {first} and {version}");
            }
        }
        for (value, version) in &*self.done.lock() {
            assert_eq!(applied.get(value), Some(version), "the acknowledged write of {value}");
        }
        let refused = self.refused.lock();
        let there: Vec<_> = refused.keys().filter(|value| applied.contains_key(value)).collect();
        assert!(there.is_empty(), "refused, and applied: {there:?}");
        repeats
    }
}

/// The writes in a member's log, at least up to where it ended when it was asked.
fn log_of(members: &Members, node: usize) -> Vec<Value> {
    let (mut writes, mut from) = (Vec::new(), 1);
    loop {
        let page = members.nodes[node].get(&format!("/api/logs?from={from}&limit=1000")).unwrap().ok();
        let lines = page["entries"].as_array().unwrap();
        writes.extend(lines.iter().filter(|line| line["op"] == "write").cloned());
        if lines.is_empty() {
            return writes;
        }
        from = page["next"].as_u64().unwrap();
    }
}

/// Keeps out: 1,179 of 6,459 values were applied twice behind such a proxy.
/// Shows R16.
#[test]
fn writes_behind_repeating_proxies_are_applied_once() {
    turns::take_a_core();
    let proxies = Proxies::new();
    let mut members = Members::new(3, &NO_SNAPSHOTS);
    for node in &mut members.nodes {
        let proxy = proxies.before(node.addr(), MISCHIEF);
        node.set("ADVERTISE", &proxy.to_string());
    }
    let members = members.start();
    let told = Told::default();
    let addrs: Vec<SocketAddr> = members.nodes.iter().map(|node| node.addr()).collect();
    let writes = knob("REPEATED_WRITES").unwrap_or(size(200, 400)) as usize;
    told.under_load(&addrs, || {
        let mut left = writes;
        while left > 0 {
            let part = left.min(100);
            told.wait_for_more(part);
            left -= part;
        }
        // The proxies act by chance, and only some of their faults make a member send a write again.
        until("a write comes into the log twice", || {
            let counts = proxies.counts.all();
            let has_repeat = log_of(&members, 0).iter().any(|line| line["repeated"] == true);
            (has_repeat && !counts.contains(&0)).then_some(()).ok_or_else(|| format!("{counts:?}"))
        });
    });
    proxies.calm_down();
    members.converged(&members.all());
    let repeats = members.all().into_iter().map(|node| told.judge(&members, node)).max().unwrap();
    let [messages, repeated, answered, dropped] = proxies.counts.all();
    say(&format!(
        "proxies: {messages} messages, {repeated} repeated, {answered} answered by a proxy, {dropped} left without an answer; \
         {} writes acknowledged, {} refused, {} unknown; {repeats} repeats in the log",
        told.done(),
        told.refused.lock().len(),
        told.unknown.lock().len()
    ));
    assert!(repeated > 0 && answered > 0 && dropped > 0, "the proxies did nothing");
    assert!(repeats > 0, "no write came into the log twice");
}

/// The same for quorum mode, whose oracle knows what was acknowledged, refused and unknown.
#[test]
fn repeated_messages_lose_no_write_in_quorum_mode() {
    let proxies = Proxies::new();
    let mut cluster = Cluster::start(3, 2, &[]);
    let fronts: Vec<String> =
        (1..=3).map(|node| proxies.before(cluster.nodes[node].addr(), MISCHIEF).to_string()).collect();
    cluster.kill(&[0]);
    cluster.nodes[0].set("FOLLOWERS", &fronts.join(","));
    cluster.restart(&[0]);
    cluster.nodes[0].wait_ready();
    let oracle = Oracle::default();
    let load = Load::start(&cluster, 0, &oracle);
    oracle.wait_acknowledged(200);
    cluster.kill(&[1]);
    cluster.restart(&[1]);
    oracle.wait_acknowledged(200);
    load.stop();
    proxies.calm_down();
    cluster.wait_whole(0);
    oracle.judge(&cluster.converged(&[0, 1, 2, 3]));
    let [messages, repeated, answered, dropped] = proxies.counts.all();
    say(&format!(
        "proxies: {messages} messages, {repeated} repeated, {answered} answered by a proxy, {dropped} left without an answer"
    ));
    assert!(repeated > 0 && answered > 0 && dropped > 0, "the proxies did nothing");
}

/// Loses leaders under load at the other members. Returns the longest wait of a write.
fn lose_leaders(kills: usize, freezes: usize, write_timeout: &str) -> Duration {
    turns::take_a_core();
    let settings: Vec<(&str, &str)> =
        NO_SNAPSHOTS.into_iter().chain([("WRITE_TIMEOUT", write_timeout)]).collect();
    let mut members = Members::new(5, &settings).with_default_timeouts().start();
    let told = Told::default();
    let mut blows: Vec<bool> = (0..kills + freezes).map(|nth| nth < kills).collect();
    fastrand::shuffle(&mut blows);
    for is_kill in blows {
        let leader = members.leader();
        let others = members.all().into_iter().filter(|node| *node != leader);
        let survivors: Vec<SocketAddr> = others.map(|node| members.nodes[node].addr()).collect();
        told.under_load(&survivors, || {
            told.wait_for_more(50);
            match is_kill {
                true => members.kill(&[leader]),
                false => members.nodes[leader].freeze(),
            }
            told.wait_for_more(100);
        });
        match is_kill {
            true => members.restart(&[leader]),
            false => members.nodes[leader].thaw(),
        }
        members.wait_voters(5);
    }
    members.converged(&members.all());
    let repeats = told.judge(&members, 0);
    let longest = *told.longest.lock();
    say(&format!(
        "{kills} leaders killed and {freezes} frozen: {} writes acknowledged at survivors, refused {:?}, {} unknown, the longest wait \
         {longest:?}; {repeats} repeats in the log",
        told.done(),
        told.refused.lock().values().collect::<Vec<_>>(),
        told.unknown.lock().len()
    ));
    assert_eq!(told.unknown.lock().as_slice(), [""; 0], "writes of unknown outcome at survivors");
    longest
}

/// Keeps out: 20 kills of leaders gave 28 to 32 answers 504 at the others, and a frozen one cost all of `WRITE_TIMEOUT`. The
/// time-out is long here, for an election may take its time on a machine that does other things as well.
#[test]
fn a_lost_leader_leaves_no_write_of_a_survivor_unknown() {
    let longest = lose_leaders(size(2, 3), size(1, 2), "20s");
    assert!(longest < Duration::from_secs(15), "a write waited {longest:?}");
}

/// With the default settings: `LOST_LEADERS=50 FROZEN_LEADERS=20`.
#[test]
#[ignore = "as many leaders as one likes: `scripts/release_check.sh torture` runs it on the release binary"]
fn many_lost_leaders_leave_no_write_of_a_survivor_unknown() {
    let kills = knob("LOST_LEADERS").unwrap_or(50) as usize;
    let freezes = knob("FROZEN_LEADERS").unwrap_or(20) as usize;
    lose_leaders(kills, freezes, "2s");
}
