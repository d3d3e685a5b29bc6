//! Slow and long ways between nodes, and slow disks: what is slow must not be taken for what is gone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, TIME_LIMIT, knob, say, until};
use crate::support::slow_links::SlowLink;

/// Bytes of a large value, and bytes a second of a slow link: two seconds. The issue's own figures are 1 MB at 500 kB/s;
/// in a debug build on a busy machine they would try the processor.
fn bytes_and_rate() -> (usize, u64) {
    (knob("WAYS_BYTES").unwrap_or(200_000) as usize, knob("WAYS_RATE").unwrap_or(100_000))
}

/// What is not about elections is not disturbed by them, however busy the machine is.
const PATIENT: [(&str, &str); 3] =
    [("ELECTION_TIMEOUT_MIN", "1s"), ("ELECTION_TIMEOUT_MAX", "2s"), ("WRITE_TIMEOUT", "30s")];

/// Less than a large value takes on a slow link: a node must not cut off what another one sends for so long.
const HASTY: (&str, &str) = ("HEADER_TIMEOUT", "1s");

/// Members that reach each other only over ways that can be made slow. The ways are dropped after the members.
pub(super) struct Apart {
    pub(super) members: Members,
    ways: Vec<SlowLink>,
}

impl Apart {
    /// Not started.
    pub(super) fn new(mut members: Members) -> Apart {
        let ways: Vec<SlowLink> = members.nodes.iter_mut().map(SlowLink::to).collect();
        let peers = ways.iter().map(|way| way.addr().to_string()).collect::<Vec<_>>().join(",");
        members.nodes.iter_mut().skip(1).for_each(|node| node.set("PEERS", &peers));
        Apart { members, ways }
    }

    pub(super) fn start(mut self) -> Apart {
        self.members = self.members.start();
        self
    }

    fn limit(&self, bytes_per_second: u64) {
        self.ways.iter().for_each(|way| way.limit(bytes_per_second));
    }

    pub(super) fn round_trip(&self, round_trip: Duration) {
        self.ways.iter().for_each(|way| way.round_trip(round_trip));
    }
}

/// A large value.
fn large() -> serde_json::Value {
    json!("x".repeat(bytes_and_rate().0))
}

fn term(node: &Process) -> u64 {
    node.health()["term"].as_u64().unwrap()
}

/// Whatever a leader says of its followers while this lives: who was down, if anybody.
struct Watch {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<(usize, usize)>>,
}

impl Watch {
    fn over(leader: &Process) -> Watch {
        let (stop, addr) = (Arc::new(AtomicBool::new(false)), leader.addr());
        let is_over = stop.clone();
        let thread = std::thread::spawn(move || {
            let (mut client, mut looks, mut down) = (Client::new(addr, TIME_LIMIT), 0, 0);
            while !is_over.load(Ordering::Relaxed) {
                if let Ok(answer) = client.send("GET", "/health", None) {
                    let followers = answer.body["followers"].as_array().cloned().unwrap_or_default();
                    looks += 1;
                    down += usize::from(followers.iter().any(|follower| follower["state"] == "down"));
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            (looks, down)
        });
        Watch { stop, thread: Some(thread) }
    }

    /// A busy machine may let a follower miss a few heartbeats; one that is taken for dead misses all.
    fn assert_seldom_down(mut self, why: &str) {
        self.stop.store(true, Ordering::Relaxed);
        let (looks, down) = self.thread.take().unwrap().join().unwrap();
        assert!(down * 4 <= looks, "{why}: somebody was down in {down} of {looks} looks");
    }
}

/// Writes until it is acknowledged, as a client does that is refused. Returns the refusals and unknown outcomes: on a busy
/// machine there may be some; where heartbeats or entries are cut off, there is nothing else.
fn insist(node: &Process, key: &str, value: &serde_json::Value) -> usize {
    let mut tries = 0;
    until("a write is acknowledged", || {
        tries += 1;
        let answer = node.post("/write", &json!({"key": key, "value": value}))?;
        if answer.status == 200 { Ok(()) } else { Err(format!("{answer:?}")) }
    });
    tries - 1
}

/// Writes a large value and small ones beside it. Returns how long the large one took.
fn write_large(node: &Process, key: &str) -> Duration {
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let large = scope.spawn(|| node.post("/write", &json!({"key": key, "value": large()})));
        let small = node.post("/write", &json!({"key": "small", "value": [1]})).unwrap();
        assert_eq!(small.status, 200, "{small:?}");
        let large = large.join().unwrap().unwrap();
        assert_eq!(large.status, 200, "{large:?}");
    });
    begun.elapsed()
}

#[test]
fn raft_takes_large_values_over_slow_links() {
    let settings: Vec<_> = PATIENT.into_iter().chain([HASTY]).collect();
    let apart = Apart::new(Members::new(3, &settings)).start();
    let leader = apart.members.leader();
    let (leader, follower) = (&apart.members.nodes[leader], &apart.members.nodes[(leader + 1) % 3]);
    let (bytes, rate) = bytes_and_rate();
    apart.limit(rate);
    let (before, watch) = (term(leader), Watch::over(leader));
    let at_leader = write_large(leader, "large-1");
    let at_follower = write_large(follower, "large-2");
    let after = leader.post("/write", &json!({"key": "after", "value": [2]})).unwrap();
    assert_eq!(after.status, 200, "{after:?}");
    watch.assert_seldom_down("a slow link is no dead follower");
    assert_eq!(term(leader), before, "nobody stood for election");
    say(&format!(
        "slow links: raft, {bytes} bytes at {rate} bytes/s: {at_leader:?} at the leader, {at_follower:?} at a follower"
    ));
    apart.limit(0);
}

#[test]
fn a_member_behind_a_slow_link_catches_up() {
    let settings: Vec<_> = PATIENT.into_iter().chain([HASTY, ("SNAPSHOT_EVERY", "10")]).collect();
    let mut apart = Apart::new(Members::new(3, &settings)).start();
    let leader = apart.members.leader();
    let away = (leader + 1) % 3;
    apart.members.kill(&[away]);
    for number in 0..24 {
        let value = if number < 3 { large() } else { json!([number]) };
        let answer =
            apart.members.nodes[leader].post("/write", &json!({"key": format!("k{number}"), "value": value}));
        assert_eq!(answer.unwrap().status, 200);
    }
    apart.limit(bytes_and_rate().1);
    apart.members.restart(&[away]);
    // More comes while it catches up, first with a snapshot, then with entries.
    let begun = Instant::now();
    let answer = apart.members.nodes[leader].post("/write", &json!({"key": "late", "value": large()}));
    assert_eq!(answer.unwrap().status, 200);
    let version = |nth: usize| apart.members.nodes[nth].health()["version"].clone();
    until("it has caught up", || match (version(away), version(leader)) {
        (ours, theirs) if ours == theirs => Ok(()),
        versions => Err(format!("{versions:?}")),
    });
    say(&format!("slow links: a member caught up with four large values in {:?}", begun.elapsed()));
    apart.limit(0);
}

#[test]
fn raft_works_with_its_defaults_at_long_round_trips() {
    let apart = Apart::new(Members::new(3, &[]).with_default_timeouts());
    let round_trip = Duration::from_millis(knob("WAYS_RTT_MS").unwrap_or(150));
    apart.round_trip(round_trip);
    let mut apart = apart.start();
    let leader = apart.members.leader();
    let before = term(&apart.members.nodes[leader]);
    let watch = Watch::over(&apart.members.nodes[leader]);
    let begun = Instant::now();
    let (mut written, mut refused) = (0, 0);
    while begun.elapsed() < Duration::from_secs(3) {
        let node = &apart.members.nodes[written % 3];
        refused += insist(node, "k", &json!([written]));
        until("a linearizable read is answered", || {
            let read = node.get("/read?key=k&consistency=linearizable")?;
            if read.status == 200 && read.body["value"] == json!([written]) {
                return Ok(());
            }
            refused += 1;
            Err(format!("{read:?}"))
        });
        written += 1;
    }
    watch.assert_seldom_down("a long way is no dead follower");
    let changes = term(&apart.members.nodes[leader]) - before;
    apart.members.kill(&[leader]);
    let begun = Instant::now();
    insist(&apart.members.nodes[(leader + 1) % 3], "k", &json!([0]));
    say(&format!(
        "long ways: raft, {round_trip:?}: {written} writes and reads in 3 s, {refused} refused, {changes} changes of leader, writes again {:?} after its death",
        begun.elapsed()
    ));
}

/// Shows G5.
#[test]
fn raft_works_with_its_defaults_on_slow_disks() {
    let members = Members::on_forgetful_disks(3, &[]).with_default_timeouts();
    let ms = knob("WAYS_SYNC_MS").unwrap_or(400);
    members.disks.iter().for_each(|disk| disk.slow_syncs(ms));
    let mut members = members.start();
    let leader = members.leader();
    let before = term(&members.nodes[leader]);
    let watch = Watch::over(&members.nodes[leader]);
    let begun = Instant::now();
    let (mut written, mut refused) = (0, 0);
    while begun.elapsed() < Duration::from_secs(5) {
        refused += insist(&members.nodes[written % 3], "k", &json!([written]));
        written += 1;
    }
    watch.assert_seldom_down("a slow disk is no dead follower");
    let changes = term(&members.nodes[leader]) - before;
    say(&format!(
        "slow disks: raft, +{ms} ms a sync: {written} writes in 5 s, {refused} refused, {changes} changes of leader"
    ));
    // The first member began alone. Now there is an election, for which two members sync their votes one after the other.
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1, 2]);
    let begun = Instant::now();
    insist(&members.nodes[0], "k", &json!([0]));
    say(&format!(
        "slow disks: raft, +{ms} ms a sync: writes again {:?} after all had restarted",
        begun.elapsed()
    ));
    // A member whose own disk is fast waits for the vote of the other one as long as that takes; the third is dead.
    members.disks[0].slow_syncs(0);
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1]);
    let begun = Instant::now();
    insist(&members.nodes[0], "k", &json!([1]));
    say(&format!(
        "slow disks: one fast, one slow, one dead: writes again {:?} after all had restarted",
        begun.elapsed()
    ));
    members.disks.iter().for_each(|disk| disk.slow_syncs(0));
}

#[test]
fn quorum_mode_works_over_slow_and_long_ways() {
    let settings = [("WRITE_TIMEOUT", "30s"), HASTY];
    let mut cluster = Cluster::start(2, 2, &settings);
    cluster.kill(&[0]);
    let ways: Vec<SlowLink> = (1..=2).map(|nth| SlowLink::to(&mut cluster.nodes[nth])).collect();
    let urls = ways.iter().map(|way| way.addr().to_string()).collect::<Vec<_>>().join(",");
    cluster.nodes[0].set("FOLLOWERS", &urls);
    // The followers still hold what they had: nothing.
    cluster.nodes[0].start();
    cluster.wait_whole(0);
    let watch = Watch::over(&cluster.nodes[0]);
    let (bytes, rate) = bytes_and_rate();
    ways.iter().for_each(|way| way.limit(rate));
    let took = write_large(&cluster.nodes[0], "large");
    say(&format!("slow links: quorum, {bytes} bytes at {rate} bytes/s in {took:?}"));
    watch.assert_seldom_down("a slow link is no dead follower");
    // A snapshot, and a follower's store for a new leader, go the same way.
    cluster.kill(&[1]);
    cluster.nodes[1].start();
    cluster.wait_whole(0);
    cluster.kill(&[0]);
    cluster.nodes[0].start();
    cluster.wait_whole(0);
    ways.iter().for_each(|way| way.limit(0));

    let watch = Watch::over(&cluster.nodes[0]);
    for round_trip in [150, 400] {
        ways.iter().for_each(|way| way.round_trip(Duration::from_millis(round_trip)));
        let begun = Instant::now();
        for number in 0..5 {
            let answer = cluster.nodes[0].post("/write", &json!({"key": "k", "value": [number]})).unwrap();
            assert_eq!(answer.status, 200, "{answer:?}");
        }
        say(&format!("long ways: quorum, {round_trip} ms: 5 writes in {:?}", begun.elapsed()));
    }
    watch.assert_seldom_down("a long way is no dead follower");
}

/// Keeps out a rolling restart that goes on while the last node still lacks what was acknowledged without it.
#[test]
fn a_node_can_be_waited_for_until_it_has_all() {
    let slow = [("MIN_DELAY", "40ms"), ("MAX_DELAY", "80ms")];
    let (cluster, members) = (Cluster::start(2, 1, &slow), Members::started(3, &[]));
    let raft = members.leader();
    for (leader, others) in [
        (&cluster.nodes[0], &cluster.nodes[1..]),
        (&members.nodes[raft], std::slice::from_ref(&members.nodes[(raft + 1) % 3])),
    ] {
        for number in 0..10 {
            let written = leader.post("/write", &json!({"key": "k", "value": number})).unwrap();
            assert_eq!(written.status, 200, "{written:?}");
            for node in others {
                let ready = node.get("/ready?sync=10s").unwrap();
                assert_eq!(ready.status, 200, "{ready:?}");
                assert_eq!(node.get("/read?key=k").unwrap().body["value"], number);
            }
        }
        for wrong in ["sync=2m", "sync=5", "sync=", "wait=1s"] {
            assert_eq!(others[0].get(&format!("/ready?{wrong}")).unwrap().status, 400, "{wrong}");
        }
    }
}

/// Keeps out a probe command that passes although the node cannot show that it has caught up.
#[test]
fn health_with_sync_fails_at_a_node_that_is_only_ready() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let url = cluster.nodes[1].url();
    let health = |option| run(&["health", option, "--url", &url], &[]);
    until("the follower has caught up", || match health("--sync=10s") {
        (0, shown, _) if shown == "ready\n" => Ok(()),
        other => Err(format!("{other:?}")),
    });
    cluster.nodes[0].kill();
    assert_eq!(["--ready", "--sync=1s", "--sync=2m"].map(|option| health(option).0), [0, 5, 2]);
}
