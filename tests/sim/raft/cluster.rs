//! One simulated cluster: real members on the simulated network with real databases on simulated disks, clients, and a
//! hand that breaks things.
//!
//! The hand keeps to the promise's terms: a folder of data is lost only while the cluster is whole, one at a time.
//! Processes, messages, links and disks it treats as it likes. A crash takes what a member had in memory, and what its
//! disk had not synced yet.

mod failover;
mod handovers;
mod intents;
mod joining;
mod moving;
mod operated;
mod partial;
mod swaps;

mod deadlines;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::node::Node as _;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate::address::PeerUrl;
use quorate::config::{Limits, MemberConfig, Synchronous};
use quorate::mode::Mode;
use quorate::observe::Observer;
use quorate::replication::backup::Restore;
use quorate::replication::history::{LogOp, LogRange, OpOutcome};
use quorate::replication::outcome::{ReadError, ReadOptions, Write, WriteFailure, Written};
use quorate::replication::raft::message::Message;
use quorate::replication::raft::storage::{Opened, open};
use quorate::replication::raft::{Disk, Environment, Joining, Proposal, Raft, Settings, SimulatedDisk};
use quorate::replication::status::{Condition, MemberStatus, ModeStatus, Role};
use quorate::store::{Transaction, TransactionOp, Value, Version};
use quorate::tasks::Tasks;
use quorate::wire::{PeerMark, PeerPath, Refusal};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::oracle::{Asked, Key, Oracle};
use crate::disk;
use crate::expiry;
use crate::folder::Folder;
use crate::intents::{Client, Scenarios, Workload, prefixes};
use crate::json_text;
use crate::key_history::Histories;
use crate::linearizability::Value as Number;
use crate::network::{Addressee, Network, Way, Weather};
use crate::past::{Past, key_name};
use crate::seeds::Outcome;
use crate::serializability::History;
use crate::transactions::{Part, SentTransaction, Told, TransactionRequest, Transactions};
use crate::watching::WatchLog;

const KEYS: usize = 5;
const CLIENTS: usize = 4;
const WATCHERS: usize = 2;
const HEARTBEAT: Duration = Duration::from_millis(40);
/// `ELECTION_TIMEOUT_MAX`.
const LEASE: Duration = Duration::from_millis(300);
/// The longest that a disk takes for a piece of work, in milliseconds, unless it is slow.
const DISK_MS: u64 = 3;
/// A time for writes in which not every election ends.
const SHORT_WRITE_TIMEOUT: Duration = Duration::from_millis(600);
/// A time for writes in which, in calm weather, every election ends.
const LONG_WRITE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Once another leader is known, writes that were waiting for one are answered within this time.
const AFTER_ELECTION: Duration = Duration::from_millis(200);
/// After the last fault, the cluster must take a write within this time.
const SERVING: Duration = Duration::from_secs(5);
/// A majority whose minority is cut off must take a write within this time, in any weather.
const GOING_ON: Duration = Duration::from_secs(10);
/// And be whole and equal everywhere within this.
const CONVERGENCE: Duration = Duration::from_secs(60);

/// What a seed decides once and for all.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The voters.
    pub members: usize,
    /// A read replica comes after them.
    pub has_replica: bool,
    pub workload: Workload,
    pub operations: u64,
    pub snapshot_every: u64,
    pub snapshot_every_bytes: u64,
    pub batch_max_bytes: usize,
    pub write_timeout: Duration,
    /// The `ELECTION_TIMEOUT_MAX` of member 0.
    pub first_lease: Duration,
    pub way: Way,
    /// Whether the cluster begins with a backup.
    pub has_past: bool,
    /// Prints the history as it happens.
    pub verbose: bool,
}

impl Plan {
    pub fn from_seed(seed: u64) -> Plan {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x4af7);
        Plan {
            seed,
            members: [3, 5][rng.usize(..2)],
            has_replica: false,
            workload: Workload::Plain,
            operations: 240,
            snapshot_every: [8, 30, 10_000][rng.usize(..3)],
            snapshot_every_bytes: [1_000, 10_000, 64 << 20, 64 << 20][rng.usize(..4)],
            batch_max_bytes: [100, 1 << 20][rng.usize(..2)],
            write_timeout: [SHORT_WRITE_TIMEOUT, LONG_WRITE_TIMEOUT][rng.usize(..2)],
            first_lease: LEASE,
            way: Way::draw(&mut rng, 60..150),
            has_past: rng.u8(..3) == 0,
            verbose: false,
        }
    }

    /// What the length of the way adds to a wait: a write at a follower, or an election, takes several round trips.
    fn ways(&self) -> Duration {
        self.way.round_trip * 8
    }

    /// The time that a slow way takes for the whole log, and for the writes that follow meanwhile.
    fn log_transfer(&self) -> Duration {
        let bytes = self.operations * 500;
        Duration::from_millis((bytes * 1_000).checked_div(self.way.bytes_per_second).unwrap_or(0))
    }

    /// Whether the logs still hold everything at the end.
    fn keeps_whole_log(&self) -> bool {
        self.snapshot_every > 1_000 && self.snapshot_every_bytes > 1_000_000
    }
}

/// A write or a delete.
struct Change {
    key: Key,
    is_delete: bool,
    if_version: Option<Version>,
    quorum: Option<u64>,
}

/// What each seed has.
#[derive(Clone, Copy)]
enum Fault {
    CutLinks,
    CutOff,
    RestartLeader,
}

/// What the names of keys begin with that the store keeps for itself.
const INTERNAL: &str = "_quorate/";

/// A member that runs. Cheap to clone.
#[derive(Clone)]
struct Member {
    raft: Raft,
    tasks: Tasks,
    disk: Tasks,
    overheard: Arc<Overheard>,
}

/// What was seen of messages on their way to members.
#[derive(Default)]
struct Overheard {
    /// Snapshots that were taken in whole.
    snapshots: AtomicU64,
    /// Who sent each write on to another member.
    forwarders: Mutex<BTreeMap<Number, BTreeSet<u64>>>,
    /// The terms whose leaders have asked a member to take over.
    transfers: Mutex<BTreeSet<u64>>,
    /// The terms whose unreachable leaders a voter has agreed to replace.
    takeovers: Mutex<BTreeSet<u64>>,
}

/// The part of `POST /raft/write` that has values.
#[derive(Deserialize)]
struct ForwardedBatch {
    writes: Vec<ForwardedAction>,
}

#[derive(Deserialize)]
struct ForwardedAction {
    /// Most intents have none.
    operation: Option<Proposal>,
}

/// Returns true if the values of this key carry numbers. Those of leases and scenarios do not.
fn is_numbered(key: &str) -> bool {
    !key.starts_with(INTERNAL) && !crate::intents::owns(key)
}

impl Overheard {
    fn forwarded(&self, body: &[u8]) {
        let message: Message<ForwardedBatch> = serde_json::from_slice(body).expect("messages are JSON");
        let change = |operation: &TransactionOp| match operation {
            TransactionOp::Change { key, change } if is_numbered(key) => change.value().cloned(),
            _ => None,
        };
        for operation in message.body.writes.into_iter().filter_map(|write| write.operation) {
            let values: Vec<Value> = match operation {
                Proposal::Write(operation) => operation.change.into_value().into_iter().collect(),
                // Its client may send it to several nodes.
                Proposal::Transaction(transaction) if transaction.retry.is_some() => Vec::new(),
                Proposal::Transaction(transaction) => transaction.then.iter().filter_map(change).collect(),
            };
            for value in &values {
                let forwarders = &mut *self.forwarders.lock();
                forwarders.entry(number_of(value)).or_default().insert(message.header.from);
            }
        }
    }

    fn pre_voted(&self, request: &[u8], response: &[u8]) {
        let request: Message<serde_json::Value> = serde_json::from_slice(request).expect("messages are JSON");
        let response: serde_json::Value = serde_json::from_slice(response).expect("responses are JSON");
        if request.body["leadership_transfer"] == true && response["vote_granted"] == true {
            let next_term = request.body["vote"]["leader_id"]["term"].as_u64().expect("it names a term");
            self.takeovers.lock().insert(next_term - 1);
        }
    }

    /// A write goes one hop, not two: only who took it from its client sends it on.
    fn judge(&self) {
        for (value, forwarders) in &*self.forwarders.lock() {
            assert_eq!(forwarders.len(), 1, "the write of {value} was sent on by {forwarders:?}");
        }
    }
}

impl Addressee for Member {
    const MODE: Mode = Mode::Raft;

    fn handle(&self, path: PeerPath, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let member = self.clone();
        if path == PeerPath::RaftWrite {
            self.overheard.forwarded(&body);
        }
        if path == PeerPath::RaftTransfer {
            let message: Message<serde_json::Value> =
                serde_json::from_slice(&body).expect("messages are JSON");
            let term =
                message.body["from_leader"]["leader_id"]["term"].as_u64().expect("it names its leader");
            self.overheard.transfers.lock().insert(term);
        }
        let is_last_part = path == PeerPath::RaftSnapshot
            && body.windows(14).any(|window| window == b"\"is_last\":true".as_slice());
        async move {
            let reply = member.raft.handle(path, body.clone()).await;
            if let (PeerPath::RaftPreVote, Ok(response)) = (path, &reply) {
                member.overheard.pre_voted(&body, response);
            }
            if is_last_part && reply.is_ok() {
                member.overheard.snapshots.fetch_add(1, Ordering::Relaxed);
            }
            reply
        }
        .boxed()
    }

    fn mark(&self) -> PeerMark {
        self.raft.mark()
    }

    fn is_dead(&self) -> bool {
        self.tasks.is_stopping()
    }
}

impl Member {
    fn term_and_id(&self) -> (u64, u64) {
        let status = member_status(&self.raft);
        (status.term, status.storage_id)
    }
}

fn member_status(raft: &Raft) -> MemberStatus {
    match raft.status().mode {
        ModeStatus::Member(member) => *member,
        ModeStatus::Leader { .. } | ModeStatus::Follower { .. } => panic!("a node of quorum mode"),
    }
}

/// A place for a member: an address, which may change, and a folder, whoever stands there.
struct Place {
    url: Mutex<PeerUrl>,
    folder: PathBuf,
    /// The longest that its disk takes for a piece of work, in milliseconds.
    disk_ms_max: Arc<AtomicU64>,
    /// The error of its wall clock.
    clock_ahead_ms: Arc<AtomicU64>,
    /// The backup that its folder began with.
    restore: Mutex<Option<Restore>>,
    member: Mutex<Option<Member>>,
}

impl Place {
    fn url(&self) -> PeerUrl {
        self.url.lock().clone()
    }

    fn member(&self) -> Option<Member> {
        self.member.lock().clone()
    }
}

struct Inner {
    rng: fastrand::Rng,
    oracle: Oracle,
    transactions: Transactions,
    history: History,
    /// Of the watchers that are done.
    watched: Vec<WatchLog>,
    key_histories: Histories,
    operations_left: u64,
    /// The member that was seen to lead last.
    leader: Option<u64>,
    /// The newest version of a key that each member, named by its folder, has shown: it must never show an older one, after
    /// a restart neither.
    shown: BTreeMap<(u64, Key), Version>,
    /// A crash runs no destructor. If a client dropped one of these late, it would delete the snapshot that its successor stages.
    killed: Vec<Member>,
    trace: Vec<String>,
}

impl Inner {
    fn note_shown(&mut self, member: &Member, key: Key, version: Version) {
        let newest = self.shown.entry((member.term_and_id().1, key)).or_default();
        *newest = version.max(*newest);
    }
}

/// The cluster. Cheap to clone.
#[derive(Clone)]
struct Sim {
    plan: Plan,
    network: Network<Member>,
    tasks: Tasks,
    started: Instant,
    places: Arc<Vec<Place>>,
    overheard: Arc<Overheard>,
    scenarios: Arc<Scenarios>,
    inner: Arc<Mutex<Inner>>,
    folder: Arc<Folder>,
}

/// Runs one seed to its end. Panics if anything that was promised did not hold.
pub async fn run(plan: Plan) -> Outcome {
    let sim = Sim::new(plan);
    sim.network.set_way(sim.plan.way);
    sim.form().await;
    let clients = Tasks::new();
    for n in 0..CLIENTS {
        let (sim, seed) = (sim.clone(), sim.plan.seed.wrapping_mul(31).wrapping_add(n as u64));
        clients.spawn("client", async move { sim.client(fastrand::Rng::with_seed(seed)).await });
    }
    for n in 0..WATCHERS {
        let (sim, seed) = (sim.clone(), sim.plan.seed.wrapping_mul(37).wrapping_add(n as u64));
        clients.spawn("watcher", async move { sim.watch(fastrand::Rng::with_seed(seed)).await });
    }
    let (expiring, seed) = (sim.clone(), sim.plan.seed.wrapping_mul(41));
    clients.spawn("expiring", async move { expiring.let_expire(fastrand::Rng::with_seed(seed)).await });
    // Whatever chance brings, each seed has these, in some order.
    let mut due = vec![Fault::CutOff, Fault::RestartLeader, Fault::CutLinks];
    sim.draw(|rng| rng.shuffle(&mut due));
    while (sim.inner.lock().operations_left > 0 || !due.is_empty()) && !clients.is_stopping() {
        let next = if sim.draw(|rng| rng.bool()) { due.last().copied() } else { None };
        if sim.break_something(next).await {
            due.pop();
        }
    }
    sim.heal().await;
    assert!(clients.join(Duration::from_secs(60)).await, "a client hangs");
    assert!(!clients.is_stopping(), "a client found what must not be");
    sim.finish_scenarios().await;
    sim.converge().await;
    sim.stop().await;
    let trace = std::mem::take(&mut sim.inner.lock().trace);
    let counts = sim.network.counts();
    for what in ["elections", "partition", "leader restart"] {
        assert!(counts.0.contains_key(what), "seed {}: without {what}", sim.plan.seed);
    }
    Outcome { counts, trace }
}

impl Sim {
    fn new(plan: Plan) -> Sim {
        let tasks = Tasks::new();
        let folder = Folder::new();
        let place = |nth: usize| Place {
            url: Mutex::new(address(nth, 5000)),
            folder: folder.path().join(format!("n{nth}")),
            disk_ms_max: Arc::new(AtomicU64::new(DISK_MS)),
            clock_ahead_ms: Arc::default(),
            restore: Mutex::new(None),
            member: Mutex::new(None),
        };
        let inner = Inner {
            rng: fastrand::Rng::with_seed(plan.seed.rotate_left(17)),
            oracle: Oracle::default(),
            transactions: Transactions::default(),
            history: History::default(),
            watched: Vec::new(),
            key_histories: Histories::default(),
            operations_left: plan.operations,
            leader: None,
            shown: BTreeMap::new(),
            killed: Vec::new(),
            trace: Vec::new(),
        };
        Sim {
            network: Network::new(plan.seed, tasks.clone()),
            tasks,
            started: Instant::now(),
            places: Arc::new((0..plan.members + usize::from(plan.has_replica)).map(place).collect()),
            overheard: Arc::default(),
            scenarios: Arc::default(),
            inner: Arc::new(Mutex::new(inner)),
            folder: Arc::new(folder),
            plan,
        }
    }

    fn trace(&self, line: String) {
        let at = self.started.elapsed().as_millis();
        if self.plan.verbose {
            println!("{at} {line}");
        }
        self.inner.lock().trace.push(format!("{at} {line}"));
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut fastrand::Rng) -> T) -> T {
        draw(&mut self.inner.lock().rng)
    }

    // ---- members ------------------------------------------------------------------------------------------------

    async fn start(&self, nth: usize, bootstrap: bool) {
        let place = &self.places[nth];
        let (tasks, disk) = (Tasks::new(), Tasks::new());
        let (seed, disk_seed) = self.draw(|rng| (rng.u64(..), rng.u64(..)));
        let (rng, ms_max) = (Mutex::new(fastrand::Rng::with_seed(disk_seed)), place.disk_ms_max.clone());
        let latency = move || Duration::from_millis(rng.lock().u64(0..=ms_max.load(Ordering::Relaxed)));
        let (started, clock_ahead_ms) = (self.started, place.clock_ahead_ms.clone());
        let unix_ms = move || started.elapsed().as_millis() as u64 + clock_ahead_ms.load(Ordering::Relaxed);
        let env = Environment {
            advertise: place.url(),
            transport: self.network.transport(&place.url(), &tasks),
            disk: Disk::Simulated(SimulatedDisk { latency: Arc::new(latency), tasks: disk.clone() }),
            tasks: tasks.clone(),
            seed,
            unix_ms: Arc::new(unix_ms),
            observer: Observer::default(),
        };
        let settings = Settings {
            node_id: name(nth),
            member: MemberConfig {
                data_dir: place.folder.clone(),
                peers: self.places.iter().map(Place::url).collect(),
                bootstrap,
                election_timeout_min: Duration::from_millis(150),
                election_timeout_max: if nth == 0 { self.plan.first_lease } else { LEASE },
                snapshot_every: self.plan.snapshot_every,
                snapshot_every_bytes: self.plan.snapshot_every_bytes,
                ..MemberConfig::default()
            },
            limits: Limits {
                heartbeat_interval: HEARTBEAT,
                write_timeout: self.plan.write_timeout + self.plan.ways(),
                read_timeout: Duration::from_millis(400) + self.plan.ways(),
                batch_max_bytes: self.plan.batch_max_bytes,
                max_body_bytes: self.plan.workload.max_body_bytes(),
                ..Limits::default()
            },
            restore: place.restore.lock().clone(),
        };
        disk::power_on(&place.folder, disk_seed, &disk);
        let mut joining = Joining::default();
        joining.is_replica = self.is_replica(nth);
        let raft = Raft::start(settings, joining, self.plan.workload.memory(), env).await;
        let raft = raft.unwrap_or_else(|error| panic!("{} does not start: {error}", place.url()));
        raft.start_contact_probe();
        let member = Member { raft, tasks, disk, overheard: self.overheard.clone() };
        self.trace(format!("start n{nth} at {}", place.url()));
        self.network.put(&place.url(), member.clone());
        *place.member.lock() = Some(member);
    }

    /// At once, like a crash.
    async fn kill(&self, nth: usize) {
        let place = &self.places[nth];
        let Some(member) = place.member.lock().take() else { return };
        self.trace(format!("kill n{nth}"));
        self.network.remove(&place.url());
        // First of all the disk: nothing that is done on the way down gets there.
        disk::cut_power(&place.folder);
        member.tasks.cancel();
        member.disk.join(Duration::ZERO).await;
        assert!(member.tasks.join(Duration::from_secs(10)).await, "n{nth} does not end");
        self.count_tails(&member);
        self.inner.lock().killed.push(member);
    }

    fn count_tails(&self, member: &Member) {
        (0..member.raft.commit_stats().truncations).for_each(|_| self.network.count("tails taken back"));
    }

    fn is_replica(&self, nth: usize) -> bool {
        nth == self.plan.members
    }

    fn running(&self) -> Vec<usize> {
        (0..self.places.len()).filter(|nth| self.places[*nth].member.lock().is_some()).collect()
    }

    /// Who leads the highest term.
    fn leader(&self) -> Option<usize> {
        let leads = |nth: &usize| {
            let member = self.places[*nth].member()?;
            let (term, id) = member.term_and_id();
            (member.raft.status().role == Role::Leader).then_some((term, id, *nth))
        };
        let (_, id, nth) = (0..self.places.len()).filter_map(|nth| leads(&nth)).max()?;
        let before = self.inner.lock().leader.replace(id);
        if before.is_some_and(|before| before != id) {
            self.network.count("leader changes");
        }
        Some(nth)
    }

    /// Whether all places are taken by members that have joined, and there are no others.
    fn is_whole(&self) -> bool {
        let Some(leader) = self.leader().and_then(|nth| self.places[nth].member()) else { return false };
        let members = leader.raft.members();
        let has_joined = |nth: usize| {
            let id = self.places[nth].member().map(|member| member.term_and_id().1);
            members.iter().find(|member| Some(member.storage_id) == id).is_some_and(|member| {
                assert!(
                    !(member.is_voter && self.is_replica(nth)),
                    "seed {}: the replica votes",
                    self.plan.seed
                );
                member.is_voter || (self.is_replica(nth) && self.says_it_has_joined(nth))
            })
        };
        members.len() == self.places.len() && (0..self.places.len()).all(has_joined)
    }

    fn says_it_has_joined(&self, nth: usize) -> bool {
        self.places[nth]
            .member()
            .is_some_and(|member| member.raft.status().condition != Condition::Recovering)
    }

    /// Whether all members know that, too. A change of members that not all know to be over rests on the old ones, who may be gone.
    fn is_whole_everywhere(&self) -> bool {
        let sees_all = |nth: usize| {
            let members = self.places[nth].member().map(|member| member.raft.members()).unwrap_or_default();
            let voters = members.iter().filter(|member| member.is_voter).count();
            (members.len(), voters) == (self.places.len(), self.plan.members) && self.says_it_has_joined(nth)
        };
        self.is_whole() && (0..self.places.len()).all(sees_all)
    }

    async fn form(&self) {
        if self.plan.has_past {
            self.begin_with_backup();
        }
        // The first one forms the cluster. With a backup, it waits until all others have answered.
        let mut order: Vec<usize> = (0..self.places.len()).collect();
        order.rotate_left(usize::from(self.plan.has_past));
        for nth in order {
            self.start(nth, nth == 0).await;
        }
        self.wait_for("all vote", CONVERGENCE, || self.is_whole()).await;
        self.trace("formed".into());
    }

    /// Hands a backup to the member that forms the cluster. The setting stays as long as its folder does.
    fn begin_with_backup(&self) {
        self.network.count("clusters that begin with a backup");
        let Inner { rng, oracle, .. } = &mut *self.inner.lock();
        let past = Past::draw(rng, KEYS, 0, |key, is_delete, version| {
            let value = oracle.new_value();
            let asked = oracle.ask(key, (!is_delete).then_some(value), None);
            oracle.done(asked, version);
            value
        });
        *self.places[0].restore.lock() = Some(past.save(&self.folder));
    }

    async fn wait_for(&self, what: &str, at_most: Duration, is_so: impl Fn() -> bool) {
        let deadline = Instant::now() + at_most;
        while !is_so() {
            assert!(Instant::now() < deadline, "not in time: {what}\n{}", self.describe());
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The seed and the state of all members, for those who have to find out what went wrong.
    fn describe(&self) -> String {
        let states = self.running().into_iter().filter_map(|nth| {
            let raft = self.places[nth].member()?.raft;
            Some(format!("n{nth}: {:?}\n  members {:?}", raft.status(), raft.members()))
        });
        format!("seed {}\n{}", self.plan.seed, states.collect::<Vec<_>>().join("\n"))
    }

    // ---- clients ------------------------------------------------------------------------------------------------

    async fn client(&self, mut rng: fastrand::Rng) {
        let mut known = [0; KEYS];
        loop {
            {
                let mut inner = self.inner.lock();
                if inner.operations_left == 0 {
                    return;
                }
                inner.operations_left -= 1;
            }
            let nth = rng.usize(..self.places.len());
            if self.plan.workload.is_scenario_next(&mut rng) {
                self.run_scenario(&mut rng).await;
            } else if let Some(member) = self.places[nth].member() {
                let key = rng.usize(..KEYS);
                match rng.u8(..14) {
                    12 | 13 => self.swap(&mut rng, nth, &member, &mut known).await,
                    10 => {
                        let compared = rng.bool().then(|| rng.usize(..KEYS));
                        self.transact(&mut rng, nth, &member, &mut known, compared).await;
                    }
                    11 => self.list(&member),
                    0..=4 => {
                        let is_delete = rng.u8(..5) == 0;
                        let if_version = match rng.u8(..6) {
                            0 | 1 => Some(known[key]),
                            2 => Some(0),
                            _ => None,
                        };
                        // More followers than a majority is made of, now and then.
                        let quorum = (rng.u8(..6) == 0).then(|| rng.u64(1..self.plan.members as u64));
                        let change = Change { key, is_delete, if_version, quorum };
                        if let Some(version) = self.change(nth, &member, change).await {
                            known[key] = version;
                        }
                    }
                    5 | 6 => {
                        self.read_linearizable(nth, &member, key).await;
                    }
                    7 => {
                        self.read_two_keys(nth, &member, key).await;
                    }
                    8 => self.read(nth, &member, key, known[key]).await,
                    _ => self.read(nth, &member, key, 0).await,
                }
            }
            sleep(Duration::from_millis(rng.u64(0..60))).await;
        }
    }

    /// Writes keys that expire, or end with a lease or a prefix, and looks for them at any member, as long as there are clients that write.
    /// One client does it all: two would ask more of some networks than a cluster can do there.
    async fn let_expire(&self, mut rng: fastrand::Rng) {
        while self.inner.lock().operations_left > 0 {
            let [writer, reader] = [0; 2].map(|_| self.places[rng.usize(..self.places.len())].member());
            let (Some(writer), Some(reader)) = (writer, reader) else {
                sleep(Duration::from_millis(rng.u64(1..50))).await;
                continue;
            };
            let kind = rng.u8(..4);
            let number = {
                let oracle = &mut self.inner.lock().oracle;
                oracle.others += if kind < 2 { expiry::LEASE_VERSIONS / 2 } else { 1 };
                oracle.new_value()
            };
            let what = match kind {
                0 => expiry::try_lease(&mut rng, number, |request| outcome_at(&writer, request)).await,
                1 => {
                    prefixes::delete(&Client::new(self, &mut rng)).await;
                    "prefix deletes"
                }
                _ => let_key_expire(&mut rng, number, &writer, &reader).await,
            };
            self.network.count(what);
            self.trace(format!("{number}: {what}"));
        }
    }

    /// Watches all keys, at one member after the other, as long as there are clients that write.
    async fn watch(&self, mut rng: fastrand::Rng) {
        let mut log = WatchLog::default();
        while self.inner.lock().operations_left > 0 {
            let member = self.places[rng.usize(..self.places.len())].member();
            self.watch_at(member, Duration::from_millis(rng.u64(5..500)), &mut log).await;
            sleep(Duration::from_millis(rng.u64(1..20))).await;
        }
        self.inner.lock().watched.push(log);
    }

    async fn watch_at(&self, member: Option<Member>, time: Duration, log: &mut WatchLog) {
        if let Some(member) = &member {
            self.inner.lock().key_histories.read(&member.raft.key_history().expect("a member has one"));
        }

        let Some(Ok(place)) = member.map(|member| member.raft.enter_watch()) else { return };
        let what = log.watch(place, time, |_, _| self.network.count("changes watched")).await;
        self.network.count(what);
        self.trace(format!("{what}, through {}", log.position()));
    }

    /// Every watcher sees the rest, and then each has seen all that the others have. What they have seen, and the `data` that is left, tell
    /// the order of everything.
    async fn judge_watches(&self, data: &BTreeMap<Key, (Version, Number)>) {
        let mut watched = std::mem::take(&mut self.inner.lock().watched);
        assert_eq!(watched.len(), WATCHERS, "seed {}", self.plan.seed);
        let member = self.places[0].member().expect("healed");
        let version = member.raft.version();
        for log in &mut watched {
            let deadline = Instant::now() + CONVERGENCE;
            while log.position() < version {
                assert!(Instant::now() < deadline, "a watch ends at {}, not at {version}", log.position());
                self.watch_at(Some(member.clone()), Duration::from_millis(100), log).await;
                // A rejected watch takes no time, and the node accepts watches again only at its next check.
                sleep(Duration::from_millis(1)).await;
            }
        }
        for member in self.places.iter().filter_map(|place| place.member()) {
            self.inner.lock().key_histories.read(&member.raft.key_history().expect("a member has one"));
        }
        let mut known: BTreeMap<Version, _> = watched.iter().flat_map(WatchLog::changes).collect();
        watched.iter().for_each(|log| log.judge(&known));
        let applied: Vec<_> = known.iter().map(|(version, (key, value))| (*version, *key, *value)).collect();
        let inner = self.inner.lock();
        inner.oracle.judge_applied(&applied);
        known.extend(inner.oracle.known_changes());
        known.extend(data.iter().map(|(key, (version, number))| (*version, (*key, Some(*number)))));
        let checked = inner.key_histories.judge(&known, &watched);
        (0..checked).for_each(|_| self.network.count("replaced values"));
        let judged = inner.history.judge(known, &watched, inner.transactions.sent());
        let judged = judged.unwrap_or_else(|error| panic!("seed {}: {error}", self.plan.seed));
        (0..judged).for_each(|_| self.network.count("transactions in order"));
    }

    /// Changes several keys in one step, or reads if the `compared` one is not at the version that was expected.
    async fn transact(
        &self,
        rng: &mut fastrand::Rng,
        nth: usize,
        member: &Member,
        known: &mut [Version; KEYS],
        compared: Option<Key>,
    ) {
        let mut keys: Vec<Key> = (0..KEYS).collect();
        rng.shuffle(&mut keys);
        // It may be one of those that are changed.
        let condition = compared.map(|key| (key, known[key]));
        let read = rng.bool().then(|| rng.usize(..KEYS));
        keys.truncate(rng.usize(1..=3));
        let is_retried = rng.bool();
        let (asked, looked, called, transaction, request) = {
            let inner = &mut *self.inner.lock();
            let mut asked = Vec::new();
            for key in keys {
                let value = (rng.u8(..5) > 0).then(|| inner.oracle.new_value());
                let if_version = condition.filter(|(other, _)| *other == key).map(|(_, version)| version);
                asked.push(inner.oracle.ask(key, value, if_version));
            }
            let looked = condition.map(|(key, version)| (inner.oracle.ask(key, None, None), version));
            let parts: Vec<Part> =
                asked.iter().map(|asked| Part { key: asked.key, number: asked.value }).collect();
            inner.oracle.others += u64::from(is_retried);
            let sent = SentTransaction { parts, condition, read, answer: None };
            let (transaction, request) = inner.transactions.request(sent, is_retried, None);
            (asked, looked, inner.history.call(), transaction, request)
        };
        let other = self.places[rng.usize(..self.places.len())].member().filter(|_| is_retried && rng.bool());
        let Told { result, .. } = match other {
            Some(other) => {
                let (mut one_rng, mut other_rng) = (rng.fork(), rng.fork());
                let both = futures::join!(
                    self.send(&mut one_rng, member, &request),
                    self.send(&mut other_rng, &other, &request)
                );
                self.trace(format!("transaction {asked:?} of two clients: {both:?}"));
                both.0.agree(both.1, &self.network)
            }
            None => self.send(rng, member, &request).await,
        };
        self.trace(format!("n{nth} transaction {asked:?} if {condition:?}: {result:?}"));
        let Inner { oracle, transactions, history, .. } = &mut *self.inner.lock();
        match result {
            Some(Ok(written)) => {
                let outcome = written.transaction.expect("a transaction has an outcome");
                let changes = transactions.answered(transaction, &outcome);
                history.answer(called, changes, outcome.version);
                if !outcome.succeeded {
                    self.network.count("transactions that did something else");
                    let (looked, expected) = looked.expect("nothing else can fail");
                    let read = &outcome.results[0];
                    assert_ne!(expected, read.version, "refused because of the version asked for");
                    known[looked.key] = read.version;
                    oracle.shown(looked, read.version, read.value.as_ref().map(number_of));
                    return;
                }
                self.network.count("transactions done");
                if let Some((looked, version)) = looked
                    && asked.iter().all(|asked| asked.key != looked.key)
                {
                    oracle.shown(looked, version, None);
                }
                let changed = &outcome.results[usize::from(read.is_some())..];
                for (asked, result) in asked.into_iter().zip(changed) {
                    known[asked.key] = if asked.value.is_some() { result.version } else { 0 };
                    match result.version {
                        0 => oracle.shown(asked, 0, None),
                        version => oracle.done(asked, version),
                    }
                }
            }
            Some(Err(WriteFailure::Refused(_) | WriteFailure::StoreFull(_))) => {
                self.network.count("writes refused")
            }
            None | Some(Err(WriteFailure::Undecided { .. })) => {
                asked.into_iter().for_each(|asked| oracle.unknown(asked));
                self.network.count("writes unknown");
            }
            Some(Err(error)) => panic!("seed {}: {error}", self.plan.seed),
        }
    }

    /// Reads this key and the next in a transaction that only reads. Returns whether it was served.
    async fn read_two_keys(&self, nth: usize, member: &Member, key: Key) -> bool {
        // No key is at that version, so it reads the key of its condition too.
        let sent = SentTransaction {
            condition: Some((key, Version::MAX)),
            read: Some((key + 1) % KEYS),
            ..SentTransaction::default()
        };
        let (looked, called, transaction, request) = {
            let inner = &mut *self.inner.lock();
            let (transaction, request) = inner.transactions.request(sent, false, None);
            (inner.oracle.ask(key, None, None), inner.history.call(), transaction, request)
        };

        let result = while_alive(member, request.send(|request| member.raft.submit(request))).await;
        self.trace(format!("n{nth} transaction that reads key {key} and the next: {result:?}"));
        let outcome = match result {
            Some(Ok(written)) => written.transaction.expect("a transaction has an outcome"),
            None | Some(Err(WriteFailure::Refused(_))) => return false,
            Some(Err(error)) => panic!("seed {}: a read has failed as a write does: {error}", self.plan.seed),
        };

        let Inner { oracle, transactions, history, .. } = &mut *self.inner.lock();
        history.answer(called, transactions.answered(transaction, &outcome), outcome.version);
        oracle.shown(looked, outcome.results[0].version, outcome.results[0].value.as_ref().map(number_of));
        self.network.count("transactions that only read");
        true
    }

    /// Sends a transaction; and again to any member while nobody knows its outcome, if it may be sent again.
    async fn send(&self, rng: &mut fastrand::Rng, member: &Member, request: &TransactionRequest) -> Told {
        let mut result = while_alive(member, request.send(|request| member.raft.submit(request))).await;
        for _ in 0..3 {
            let is_open = matches!(result, None | Some(Err(WriteFailure::Undecided { .. })));
            if request.transaction.retry.is_none() || !is_open {
                break;
            }
            sleep(Duration::from_millis(rng.u64(0..300))).await;
            let Some(other) = self.places[rng.usize(..self.places.len())].member() else { continue };
            let again = while_alive(&other, request.send(|request| other.raft.submit(request))).await;
            // A refusal speaks of this attempt alone.
            if !matches!(again, Some(Err(WriteFailure::Refused(_) | WriteFailure::StoreFull(_)))) {
                self.network.count("transactions sent again");
                result = again;
            }
        }
        let is_settled = matches!(result, Some(Ok(_)));
        Told { result, is_settled }
    }

    /// Looks at all keys of a member at one moment: it must not show a part of a transaction.
    fn list(&self, member: &Member) {
        if let Some(data) = data_of(&member.raft) {
            let inner = &mut *self.inner.lock();
            inner.history.list(member.raft.version(), &data);
            let judged = inner.transactions.judge(&data);
            judged.count(&self.network);
        }
    }

    /// Writes, and waits for a majority. Returns the key's version, if that is known then.
    async fn write(&self, nth: usize, member: &Member, key: Key) -> Option<Version> {
        let change = Change { key, is_delete: false, if_version: None, quorum: None };
        self.change(nth, member, change).await
    }

    /// Writes or deletes. Returns the key's version, if that is known then.
    async fn change(&self, nth: usize, member: &Member, change: Change) -> Option<Version> {
        let Change { key, is_delete, if_version, quorum } = change;
        let (asked, called) = {
            let Inner { oracle, history, .. } = &mut *self.inner.lock();
            let value = (!is_delete).then(|| oracle.new_value());
            (oracle.ask(key, value, if_version), history.call())
        };
        let value = asked.value.map(|value| Value::from_json_text(&json_text::carrying(value)));
        let write =
            Write { key: key_name(key).into(), change: value.into(), quorum, if_version, is_traced: false };
        let result = while_alive(member, member.raft.write(write)).await;
        if let Some(Ok(Written { version, .. }) | Err(WriteFailure::TooFew { version, .. })) = result {
            self.inner.lock().history.answer(called, 1, version);
        }
        let (outcome, version) = self.judge_write(asked, quorum, result);
        let value = asked.value.map_or("delete".to_owned(), |value| value.to_string());
        self.trace(format!("n{nth} key {key} := {value} if {if_version:?}: {outcome} {version:?}"));
        version
    }

    fn judge_write(
        &self,
        asked: Asked,
        quorum: Option<u64>,
        result: Option<Result<Written, WriteFailure>>,
    ) -> (&'static str, Option<Version>) {
        let count = |what| self.network.count(what);
        let oracle = &mut self.inner.lock().oracle;
        match result {
            Some(Ok(written)) => {
                oracle.done(asked, written.version);
                count("writes acknowledged");
                if asked.if_version.is_some() {
                    count("writes with a condition acknowledged");
                }
                if written.done_by.is_some() {
                    count("writes at a follower acknowledged");
                }
                if quorum.is_some_and(|quorum| quorum > self.plan.members as u64 / 2) {
                    count("writes at more than a majority acknowledged");
                    assert!(
                        written.acks as u64 >= quorum.unwrap_or(0),
                        "seed {}: {written:?}",
                        self.plan.seed
                    );
                }
                ("done", Some(if asked.value.is_some() { written.version } else { 0 }))
            }
            Some(Err(WriteFailure::VersionMismatch { version })) => {
                assert_ne!(asked.if_version, Some(version), "refused because of the version asked for");
                oracle.shown(asked, version, None);
                count("conditions refused");
                ("refused at", Some(version))
            }
            Some(Err(WriteFailure::KeyNotFound)) => {
                assert_eq!(asked.value, None, "a write needs no key");
                oracle.shown(asked, 0, None);
                count("conditions refused");
                ("no key", Some(0))
            }
            Some(Err(WriteFailure::TooFew { version, .. })) => {
                assert!(quorum.is_some(), "seed {}: a majority has it", self.plan.seed);
                oracle.done(asked, version);
                count("writes at too few of more than a majority");
                ("done", Some(if asked.value.is_some() { version } else { 0 }))
            }
            // More than there are, while a member is missing.
            Some(Err(WriteFailure::Invalid(_))) if quorum.is_some() => ("refused", None),
            Some(Err(WriteFailure::Refused(unavailable))) => {
                count("writes refused");
                (unavailable.reason.code(), None)
            }
            Some(Err(WriteFailure::StoreFull(_))) => ("store_full", None),
            None | Some(Err(WriteFailure::Undecided { .. })) => {
                oracle.unknown(asked);
                count("writes unknown");
                ("unknown", None)
            }
            Some(Err(
                error @ (WriteFailure::Invalid(_)
                | WriteFailure::NotLeader { .. }
                | WriteFailure::RetryKeyReused
                | WriteFailure::Unknown { .. }),
            )) => panic!("seed {}: {error}", self.plan.seed),
        }
    }

    /// Reads what is newest. Returns the key's version, if there was an answer.
    async fn read_linearizable(&self, nth: usize, member: &Member, key: Key) -> Option<Version> {
        let asked = self.inner.lock().oracle.ask(key, None, None);
        let options = ReadOptions { is_linearizable: true, ..ReadOptions::default() };
        // All clocks of the simulation run at the same rate, so a lease read must be linearizable too.
        let on_lease = self.draw(fastrand::Rng::bool);
        let result = match on_lease {
            true => while_alive(member, member.raft.read_on_lease(&key_name(key), options)).await,
            false => while_alive(member, member.raft.read(&key_name(key), options)).await,
        };
        let shown = result.and_then(shown);
        self.trace(format!("n{nth} key {key} linearizable: {shown:?}"));
        match shown {
            Some(shown) => {
                let (version, value) = shown.map_or((0, None), |(version, value)| (version, Some(value)));
                let mut inner = self.inner.lock();
                inner.oracle.shown(asked, version, value);
                inner.note_shown(member, key, version);
                drop(inner);
                if self.is_replica(nth) {
                    self.network.count("reads linearizable at the replica");
                }
                self.network.count(if on_lease { "reads on the lease" } else { "reads linearizable" });
                Some(version)
            }
            None => {
                self.network.count("reads refused");
                None
            }
        }
    }

    /// Reads a member's own copy, which may be old, but not older than `least`.
    async fn read(&self, nth: usize, member: &Member, key: Key, least: Version) {
        let (asked, before) = {
            let mut inner = self.inner.lock();
            let before = inner.shown.get(&(member.term_and_id().1, key)).copied().unwrap_or(0);
            (inner.oracle.ask(key, None, None), before)
        };
        let min_version = (least > 0).then_some(least);
        let quorum = self.draw(|rng| (rng.u8(..3) == 0).then(|| rng.u64(1..=self.places.len() as u64)));
        let options = ReadOptions { min_version, quorum, ..ReadOptions::default() };
        let result = while_alive(member, member.raft.read(&key_name(key), options)).await;
        let shown = result.and_then(shown);
        self.trace(format!("n{nth} key {key} from {least}: {shown:?}"));
        match shown {
            Some(shown) => {
                let mut inner = self.inner.lock();
                inner.oracle.glimpsed(asked, least.max(before), shown);
                // What other members were asked for may be theirs. A replica does not count itself.
                if quorum.is_none_or(|quorum| quorum < 2 && !self.is_replica(nth)) {
                    inner.note_shown(member, key, shown.map_or(0, |(version, _)| version));
                }
                drop(inner);
                self.network.count(match quorum {
                    Some(2..) => "reads of several",
                    _ if least > 0 => "reads with min_version",
                    _ => "reads local",
                });
            }
            None => self.network.count("reads refused"),
        }
    }

    // ---- the hand that breaks things ----------------------------------------------------------------------------

    /// Breaks something for a while: what `due` says, or what chance does. Returns whether it was what is due.
    async fn break_something(&self, due: Option<Fault>) -> bool {
        let wait = self.draw(|rng| rng.u64(10..250));
        sleep(Duration::from_millis(wait)).await;
        let leader = self.leader();
        match (due, leader) {
            (None, _) => {}
            (Some(Fault::CutLinks), _) => {
                self.cut_links(true).await;
                return true;
            }
            (Some(Fault::CutOff), Some(leader)) => {
                self.cut_off(leader).await;
                return true;
            }
            (Some(Fault::RestartLeader), Some(leader)) => {
                self.restart(&[leader], "leader restart").await;
                return true;
            }
            // Nobody leads now.
            (Some(_), None) => return false,
        }
        match (self.draw(|rng| rng.u8(..24)), leader) {
            (0..=2, _) => self.change_weather(),
            (3, _) => self.cut_links(true).await,
            (4, _) => self.cut_links(false).await,
            (5 | 6, Some(leader)) => self.cut_off(leader).await,
            (7, _) => self.pause_somebody().await,
            (8 | 9, _) => self.slow_a_disk().await,
            (10 | 11, _) => self.restart_some(leader).await,
            (12, Some(leader)) => self.restart(&[leader], "leader restart").await,
            (13, _) => self.restart(&self.running(), "restart of all").await,
            (14, _) => self.replace_somebody(false).await,
            (15, _) => self.replace_somebody(true).await,
            (16, Some(leader)) => self.hand_over(leader).await,
            (17 | 18, _) => self.move_some(leader).await,
            (19, _) => self.move_all().await,
            (20, _) => self.exchange_addresses().await,
            (21.., _) => self.cut_partially().await,
            _ => {}
        }
        false
    }

    fn change_weather(&self) {
        let weather = self.draw(|rng| {
            let mut often = || if rng.bool() { rng.u32(0..100) } else { 0 };
            let (lost, delayed, doubled, doubled_late) = (often(), often(), often(), often());
            Weather { lost, delayed, doubled, doubled_late, gateway: often() }
        });
        self.trace(format!("{weather:?}"));
        self.network.set_weather(weather);
    }

    async fn wait(&self, ms_max: u64) {
        let wait = self.draw(|rng| rng.u64(20..ms_max));
        sleep(Duration::from_millis(wait)).await;
    }

    async fn cut_links(&self, both_ways: bool) {
        let count = self.draw(|rng| rng.usize(1..5));
        for _ in 0..count {
            let (a, b) = self.draw(|rng| (rng.usize(..self.places.len()), rng.usize(..self.places.len())));
            self.cut(a, b);
            if both_ways {
                self.cut(b, a);
            }
        }
        self.network.count(if both_ways { "partition" } else { "one-way cut" });
        self.wait(900).await;
        self.network.mend();
        self.trace("mended".into());
    }

    fn cut(&self, from: usize, to: usize) {
        self.trace(format!("cut n{from} -> n{to}"));
        self.network.cut(&self.places[from].url(), &self.places[to].url());
    }

    /// Cuts a minority off, with the leader or without. It must not acknowledge anything, nor say what is newest, nor
    /// come back with a term that unseats who leads by then. The majority goes on meanwhile.
    /// The replica is with the minority, which it must not turn into a majority.
    async fn cut_off(&self, leader: usize) {
        let count = self.plan.members;
        let is_whole = self.is_whole_everywhere();
        let mut nodes: Vec<usize> = (0..count).filter(|nth| *nth != leader).collect();
        let (size, has_leader) = self.draw(|rng| {
            rng.shuffle(&mut nodes);
            (rng.usize(1..=(count - 1) / 2), rng.u8(..3) > 0)
        });
        nodes.insert(if has_leader { 0 } else { count - 1 }, leader);
        nodes.splice(..0, self.plan.has_replica.then_some(count));
        let (minority, majority) = nodes.split_at(size + usize::from(self.plan.has_replica));
        for (a, b) in minority.iter().flat_map(|a| majority.iter().map(move |b| (*a, *b))) {
            self.cut(a, b);
            self.cut(b, a);
        }
        let agreed = self.overheard.takeovers.lock().clone();
        self.network.count(if has_leader { "leader cut off" } else { "followers cut off" });
        // An election that was under way may still end: with a candidate's vote for itself, which waits for the disk, maybe
        // behind something else that does.
        let disk_ms = minority.iter().map(|nth| self.places[*nth].disk_ms_max.load(Ordering::Relaxed)).max();
        let election = Duration::from_millis(300 + 2 * disk_ms.unwrap_or(0)) + 2 * self.plan.way.round_trip;
        sleep(election).await;
        let minority = || minority.iter().filter_map(|nth| Some((*nth, self.places[*nth].member()?)));
        // One of them may still learn from another what that one knows.
        let term = || minority().map(|(_, member)| member.term_and_id().0).max();
        let before = term();
        self.wait(900).await;
        for (nth, member) in minority() {
            let key = self.draw(|rng| rng.usize(..KEYS));
            let written = self.write(nth, &member, key).await;
            let read = self.read_linearizable(nth, &member, key).await;
            assert_eq!((written, read), (None, None), "seed {}: a minority answers", self.plan.seed);
            assert!(
                !self.read_two_keys(nth, &member, key).await,
                "seed {}: a minority reads",
                self.plan.seed
            );
            self.network.count("minority asked");
        }
        if is_whole {
            self.goes_on(majority, 1).await;
        }
        // The target of a transfer stands without a pre-vote, once, whenever the request arrives. So does a member whose
        // takeover was agreed before the cut, after the leader's lease and a random pause.
        let transferred =
            before.filter(|term| agreed.contains(term) || self.overheard.transfers.lock().contains(term));
        let term_max = transferred.map(|term| term + 1).or(before);
        assert!(
            (before..=term_max).contains(&term()),
            "seed {}: a minority has gone on to another term",
            self.plan.seed
        );
        self.network.mend();
        self.trace("mended".into());
    }

    /// A majority takes a write, in any weather. Not with any disk: what is asked of a slow one, in batches as small as some
    /// seeds have them, may be more than it can do. Where a message holds one entry, or the way is long or slow, the clients may send more
    /// than the members can pass on. Then a write takes longer than `WRITE_TIMEOUT`, but writes are committed all the same.
    /// There a member may also have to catch up first, so the time counts from its last progress.
    /// Each attempt is made at that many `writers` at once.
    async fn goes_on(&self, majority: &[usize], writers: usize) {
        self.heal_disks();
        let (begun, time_max) = (Instant::now(), GOING_ON + self.plan.ways() * 4);
        let mut deadline = begun + time_max;
        let members = || majority.iter().filter_map(|nth| self.places[*nth].member());
        let committed = || members().map(|member| member.raft.version()).max();
        // The longest log may be a leader's, which grows with every attempt.
        let shorter_logs = || {
            let mut ends = Vec::from_iter(members().map(|member| member_status(&member.raft).last_index));
            ends.sort_unstable();
            ends.pop();
            ends
        };
        let is_narrow = self.plan.way != Way::default() || self.plan.batch_max_bytes <= 1_000;
        loop {
            let (before, logs_before) = (committed(), shorter_logs());
            let (asked, key) = self.draw(|rng| (rng.choose_multiple(majority, writers), rng.usize(..KEYS)));
            let writes = asked.into_iter().map(async |nth| {
                let member = self.places[*nth].member().expect("nobody is down");
                self.write(*nth, &member, key).await
            });
            if futures::future::join_all(writes).await.iter().any(Option::is_some) {
                self.network.count("majority goes on");
                return;
            }
            if is_narrow && committed() > before {
                self.network.count("majority goes on slowly");
                return;
            }
            if is_narrow && shorter_logs() != logs_before {
                deadline = (Instant::now() + time_max).min(begun + CONVERGENCE);
            }
            assert!(Instant::now() < deadline, "a majority does not go on: {}", self.describe());
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn pause_somebody(&self) {
        let nth = self.draw(|rng| rng.usize(..self.places.len()));
        self.trace(format!("pause n{nth}"));
        self.network.pause(&self.places[nth].url());
        self.network.count("pause");
        self.wait(900).await;
        self.network.resume_all();
        self.trace("resumed".into());
    }

    /// A disk may be slow for longer than one fault takes: until it is another one's turn.
    async fn slow_a_disk(&self) {
        let (nth, ms_max) = self.draw(|rng| (rng.usize(..self.places.len()), rng.u64(10..400)));
        for (at, place) in self.places.iter().enumerate() {
            place.disk_ms_max.store(if at == nth { ms_max } else { DISK_MS }, Ordering::Relaxed);
        }
        self.trace(format!("the disk of n{nth} takes up to {ms_max} ms"));
        self.network.count("slow disk");
        self.wait(300).await;
    }

    /// Some, with the leader or without; it may be a majority.
    async fn restart_some(&self, leader: Option<usize>) {
        let mut victims = self.running();
        victims.retain(|nth| Some(*nth) != leader);
        self.draw(|rng| {
            rng.shuffle(&mut victims);
            victims.truncate(rng.usize(1..=victims.len().max(1)));
        });
        self.restart(&victims, "follower restart").await;
    }

    async fn restart(&self, victims: &[usize], what: &'static str) {
        self.network.count(what);
        if let Some(first) = victims.first().filter(|_| self.draw(|rng| rng.bool())) {
            disk::cut_power_during_fsync(&self.places[*first].folder).await;
        }
        for nth in victims {
            self.kill(*nth).await;
        }
        self.wait(600).await;
        for nth in victims {
            self.start(*nth, false).await;
        }
    }

    /// Those that run, if all of them vote. A node that came with an empty folder and moves before it was let in is taken for a
    /// second one of its name, until somebody removes the member before it: README says so, and nobody here does it.
    fn settled(&self) -> Vec<usize> {
        let running = self.running();
        let votes = |nth: &usize| {
            self.places[*nth].member().is_some_and(|member| member.raft.status().role != Role::Learner)
                || (self.is_replica(*nth) && self.says_it_has_joined(*nth))
        };
        if running.iter().all(votes) { running } else { Vec::new() }
    }

    /// Some come back at other addresses, with the leader or without. They know where the others are; these know it from
    /// what the ones that moved say.
    async fn move_some(&self, leader: Option<usize>) {
        let mut victims = self.settled();
        if victims.is_empty() {
            return;
        }
        let with_leader = self.draw(|rng| {
            rng.shuffle(&mut victims);
            victims.truncate(rng.usize(1..=2));
            rng.bool()
        });
        if let Some(leader) = leader.filter(|_| with_leader) {
            victims.retain(|nth| *nth != leader);
            victims.push(leader);
        }
        let has_leader = leader.is_some_and(|leader| victims.contains(&leader));
        self.come_back_at_others(&victims, if has_leader { "leader moved" } else { "follower moved" }).await;
    }

    /// Everybody comes back at another address: only `PEERS` says where.
    async fn move_all(&self) {
        self.come_back_at_others(&self.settled(), "all moved").await;
    }

    async fn come_back_at_others(&self, victims: &[usize], what: &'static str) {
        if victims.is_empty() {
            return;
        }
        self.network.count(what);
        for nth in victims {
            self.kill(*nth).await;
            *self.places[*nth].url.lock() = address(*nth, self.draw(|rng| rng.u64(5001..60_000)));
        }
        self.wait(600).await;
        for nth in victims {
            self.start(*nth, false).await;
        }
    }

    /// Two come back, each where the other one was: whoever looks for one finds the other.
    async fn exchange_addresses(&self) {
        let mut victims = self.settled();
        self.draw(|rng| rng.shuffle(&mut victims));
        let [one, other, ..] = victims[..] else { return };
        self.network.count("addresses exchanged");
        self.kill(one).await;
        self.kill(other).await;
        let (at_one, at_other) = (self.places[one].url(), self.places[other].url());
        (*self.places[one].url.lock(), *self.places[other].url.lock()) = (at_other, at_one);
        self.wait(600).await;
        self.start(one, false).await;
        // The first may be alone there for longer than it takes to be missed.
        self.wait(900).await;
        self.start(other, false).await;
    }

    /// A folder of data is lost, and its place taken by a new member: after the old one was removed, or without that.
    async fn replace_somebody(&self, remove_first: bool) {
        // At an address that the membership does not know yet a new member would not be taken for the successor.
        if !self.is_whole() || !self.addresses_are_right() {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let nth = self.draw(|rng| (leader + rng.usize(1..self.places.len())) % self.places.len());
        if remove_first {
            let Some(member) = self.places[leader].member() else { return };
            self.trace(format!("remove n{nth}"));
            let removed = while_alive(&member, member.raft.remove_member(&name(nth))).await;
            self.trace(format!("removed: {}", matches!(removed, Some(Ok(())))));
            if matches!(removed, Some(Ok(()))) {
                self.network.count("member removed");
            }
        } else {
            self.network.count("member wiped");
        }
        self.kill(nth).await;
        std::fs::remove_dir_all(&self.places[nth].folder).expect("nobody uses it");
        *self.places[nth].restore.lock() = None;
        self.wait(600).await;
        self.start(nth, false).await;
    }

    async fn hand_over(&self, leader: usize) {
        let to = self.draw(|rng| rng.usize(..self.places.len()));
        let Some(member) = self.places[leader].member() else { return };
        let handed = while_alive(&member, member.raft.transfer_lead(&name(to))).await;
        self.trace(format!("lead to n{to}: {}", matches!(handed, Some(Ok(_)))));
        if matches!(handed, Some(Ok(_))) {
            self.network.count("lead handed over");
        }
        self.wait(200).await;
        self.leader();
    }

    // ---- the end ------------------------------------------------------------------------------------------------

    fn heal_disks(&self) {
        self.places.iter().for_each(|place| place.disk_ms_max.store(DISK_MS, Ordering::Relaxed));
    }

    async fn heal(&self) {
        self.network.set_weather(Weather::default());
        self.network.mend();
        self.network.resume_all();
        self.heal_disks();
        for (nth, place) in self.places.iter().enumerate() {
            if place.member().is_none() {
                self.start(nth, false).await;
            }
        }
        self.trace("healed".into());
    }

    /// The cluster takes a write soon; then all members come to hold the same, and what clients were told is judged.
    async fn converge(&self) {
        // Where a message holds one entry, a member that lost its folder needs a round trip for each.
        let entries = if self.plan.batch_max_bytes > 1_000 { 0 } else { self.plan.operations as u32 };
        let catching_up = self.plan.way.round_trip * entries + self.plan.log_transfer();
        let deadline = Instant::now() + SERVING + self.plan.ways() * 4 + catching_up;
        while !self.write_everywhere_once().await {
            assert!(Instant::now() < deadline, "no writes at all members: {}", self.describe());
        }
        self.trace("serves".into());
        self.wait_for("all hold the same", CONVERGENCE, || self.is_whole() && self.states_are_equal()).await;
        for nth in self.running() {
            let member = self.places[nth].member().expect("healed");
            for key in 0..KEYS {
                let version = self.read_linearizable(nth, &member, key).await;
                assert!(version.is_some(), "seed {}: a whole cluster does not answer a read", self.plan.seed);
            }
        }
        self.lose_leader_in_calm().await;
        assert!(self.write_everywhere_once().await, "a whole cluster does not take a write everywhere");
        self.wait_for("all hold the same", SERVING, || self.states_are_equal()).await;
        self.wait_for("the membership says where everybody is", CONVERGENCE, || self.addresses_are_right())
            .await;
        self.wait_for("the last keys expire", CONVERGENCE, || self.states_are_equal() && self.has_expired())
            .await;
        let member = self.places[0].member().expect("healed");
        let (data, version) = (data_of(&member.raft).expect("a member"), member.raft.version());
        self.trace(format!("final {version}: {data:?}"));
        self.inner.lock().oracle.judge(version, &data);
        self.judge_applied().await;
        self.judge_watches(&data).await;
        let term = member.term_and_id().0;
        (1..term).for_each(|_| self.network.count("elections"));
        self.overheard.judge();
        (0..self.overheard.snapshots.load(Ordering::Relaxed))
            .for_each(|_| self.network.count("snapshots installed"));
    }

    /// Nothing goes wrong but that the leader is killed or frozen under writes at the others: each of them is acknowledged, as
    /// soon as there is another leader. Left out are seeds with long or slow ways: there a queue of writes takes longer.
    async fn lose_leader_in_calm(&self) {
        if self.plan.write_timeout < LONG_WRITE_TIMEOUT || self.plan.way != Way::default() {
            return;
        }
        let leader = self.leader().expect("a whole cluster has a leader");
        let old = self.places[leader].member().expect("it leads").term_and_id();
        let is_killed = self.draw(|rng| rng.bool());
        let (writes, lost_after) = self.draw(|rng| (rng.u64(8..20), rng.u64(0..150)));
        let survivors: Vec<usize> = self.running().into_iter().filter(|nth| *nth != leader).collect();
        let clients = survivors.iter().flat_map(|nth| (0..writes).map(move |at| (*nth, at * 15))).map(
            async |(nth, after_ms)| {
                sleep(Duration::from_millis(after_ms)).await;
                let member = self.places[nth].member().expect("a survivor");
                let asked = Instant::now();
                let written = self.write(nth, &member, nth % KEYS).await;
                assert!(written.is_some(), "seed {}: a survivor's write is not acknowledged", self.plan.seed);
                (asked, Instant::now())
            },
        );
        let hand = async {
            sleep(Duration::from_millis(lost_after)).await;
            if is_killed {
                self.network.count("leader killed in calm");
                self.kill(leader).await;
            } else {
                self.network.count("leader frozen in calm");
                self.trace(format!("freeze n{leader}"));
                self.network.pause(&self.places[leader].url());
            }
            let is_known = |nth: &usize| {
                let member = self.places[*nth].member().expect("a survivor");
                member.raft.status().leader.is_some() && member.term_and_id().0 > old.0
            };
            let deadline = Instant::now() + SERVING + self.plan.ways() * 4;
            while !survivors.iter().all(is_known) {
                assert!(Instant::now() < deadline, "no other leader in calm: {}", self.describe());
                sleep(Duration::from_millis(5)).await;
            }
            Instant::now()
        };
        let (answered, known) = futures::join!(futures::future::join_all(clients), hand);
        // Where a batch holds one write, those that waited leave one after the other.
        let is_batched = self.plan.batch_max_bytes > 1_000;
        let waited_max = if is_batched { AFTER_ELECTION } else { AFTER_ELECTION * 5 };
        for (asked, answered) in answered {
            let waited = answered.saturating_duration_since(known.max(asked));
            assert!(
                waited <= waited_max,
                "seed {}: a write waited {waited:?} after the election",
                self.plan.seed
            );
        }
        self.network.resume_all();
        if is_killed {
            self.start(leader, false).await;
        }
        self.wait_for("all hold the same after a calm", CONVERGENCE, || {
            self.is_whole() && self.states_are_equal()
        })
        .await;
    }

    /// What the members say of the newest part of their logs: each change was applied once, as the version that its client
    /// was told.
    async fn judge_applied(&self) {
        for nth in self.running() {
            let member = self.places[nth].member().expect("healed");
            let page = member.raft.log(LogRange { from: None, lines_max: 10_000 }).await;
            let page = page.unwrap_or_else(|error| panic!("seed {}: {error}", self.plan.seed));
            let mut applied = Vec::new();
            for line in page.lines {
                // What transactions have written is judged by what watches have seen, and keys that expire by their clients.
                if let LogOp::Change { key, value, outcome } = line.op
                    && is_numbered(&key)
                    && !key.starts_with(expiry::PREFIX)
                {
                    let value = value.as_ref().map(number_of);
                    match outcome {
                        OpOutcome::Done(version) => applied.push((version, key_of(&key), value)),
                        OpOutcome::Repeated => self.network.count("repeats in the log"),
                        OpOutcome::Refused | OpOutcome::Unknown => {}
                    }
                }
            }
            self.inner.lock().oracle.judge_applied(&applied);
        }
    }

    /// A write at each member. Returns whether all were acknowledged.
    async fn write_everywhere_once(&self) -> bool {
        let mut acknowledged = 0;
        for nth in self.running() {
            let member = self.places[nth].member().expect("it runs");
            acknowledged += usize::from(self.write(nth, &member, nth % KEYS).await.is_some());
        }
        acknowledged == self.places.len()
    }

    /// Whether every member knows every other one at the address that it has now.
    fn addresses_are_right(&self) -> bool {
        let places: BTreeMap<String, String> =
            (0..self.places.len()).map(|nth| (name(nth), self.places[nth].url().to_string())).collect();
        self.running().into_iter().all(|nth| {
            let members = self.places[nth].member().map(|member| member.raft.members()).unwrap_or_default();
            let known: BTreeMap<String, String> =
                members.into_iter().map(|member| (member.node_id, member.url)).collect();
            known == places
        })
    }

    fn has_expired(&self) -> bool {
        let member = self.places[0].member().expect("healed");
        member.raft.page(expiry::PREFIX, None, 1).is_ok_and(|page| page.is_empty())
    }

    fn states_are_equal(&self) -> bool {
        let state = |nth: usize| {
            let member = self.places[nth].member().expect("it runs");
            (member_status(&member.raft).last_applied, member.raft.version(), data_of(&member.raft))
        };
        let first = state(0);
        first.2.is_some() && self.running().into_iter().all(|nth| state(nth) == first)
    }

    /// Ends everybody in good order, and reads what is on their disks.
    async fn stop(&self) {
        let mut logs = Vec::new();
        for place in self.places.iter() {
            let member = place.member.lock().take().expect("healed");
            self.network.remove(&place.url());
            self.count_tails(&member);
            member.tasks.cancel();
            assert!(member.tasks.join(Duration::from_secs(10)).await, "{} does not end", place.url());
            member.disk.cancel();
            member.disk.join(Duration::ZERO).await;
            drop(member);
            logs.push(self.log_on_disk(place).await);
        }
        self.compare_logs(&logs);
        self.tasks.cancel();
        self.tasks.join(Duration::ZERO).await;
    }

    /// Entries by index: their term and text.
    async fn log_on_disk(&self, place: &Place) -> BTreeMap<u64, (u64, String)> {
        let tasks = Tasks::new();
        let latency = Arc::new(|| Duration::ZERO);
        let disk = Disk::Simulated(SimulatedDisk { latency, tasks: tasks.clone() });
        let Opened { database, .. } =
            open(&place.folder, 0, Synchronous::Full, &disk).unwrap_or_else(|error| panic!("{error}"));
        let rows = database.read(0..u64::MAX, usize::MAX).await.expect("it can be read");
        drop(database);
        tasks.join(Duration::from_secs(10)).await;
        rows.into_iter()
            .map(|row| (row.position.index, (row.position.term, row.command.get().to_owned())))
            .collect()
    }

    /// Members have the same entries.
    fn compare_logs(&self, logs: &[BTreeMap<u64, (u64, String)>]) {
        let mut whole = BTreeMap::new();
        for (index, entry) in logs.iter().flatten() {
            let other = whole.entry(*index).or_insert_with(|| entry.clone());
            assert_eq!(other, entry, "seed {}: members differ in entry {index}", self.plan.seed);
        }
        if self.plan.keeps_whole_log() {
            self.network.count("whole logs compared");
        }
    }
}

fn address(nth: usize, port: u64) -> PeerUrl {
    PeerUrl::parse(&format!("n{nth}:{port}")).expect("a fine address")
}

fn name(nth: usize) -> String {
    format!("n{nth}")
}

fn key_of(name: &str) -> Key {
    json_text::key_number(name).expect("keys have a number")
}

/// The number that a value carries. Its text must be the very one that was written.
fn number_of(value: &Value) -> Number {
    let number = json_text::number_in(value.as_str()).expect("values carry numbers");
    assert_eq!(value.as_str(), json_text::carrying(number), "the text of a value has changed");
    number
}

async fn let_key_expire(
    rng: &mut fastrand::Rng,
    number: Number,
    writer: &Member,
    reader: &Member,
) -> &'static str {
    let write = async |write| matches!(while_alive(writer, writer.raft.write(write)).await, Some(Ok(_)));
    let read = async |key: &str| {
        let options = ReadOptions { is_linearizable: true, ..ReadOptions::default() };
        let result = while_alive(reader, reader.raft.read(key, options)).await;
        result.and_then(shown).map(|shown| shown.is_some())
    };
    expiry::try_one(rng, number, write, read).await
}

async fn outcome_at(
    member: &Member,
    transaction: Transaction,
) -> Option<Arc<quorate::store::TransactionOutcome>> {
    let request = TransactionRequest { transaction: transaction.into(), quorum: None };
    while_alive(member, request.send(|request| member.raft.submit(request))).await?.ok()?.transaction
}

/// The outcome of it, unless the member died first.
async fn while_alive<T>(member: &Member, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = member.tasks.stopping() => None,
        done = work => Some(done),
    }
}

/// What a read showed: a version and its value, or no key. `None` if it was not answered.
fn shown(
    result: Result<quorate::replication::outcome::Found, ReadError>,
) -> Option<Option<(Version, Number)>> {
    match result {
        Ok(found) => Some(Some((found.version, number_of(&found.value)))),
        Err(ReadError::KeyNotFound) => Some(None),
        Err(_) => None,
    }
}

/// Nothing, if it has not caught up since it joined.
fn data_of(raft: &Raft) -> Option<BTreeMap<Key, (Version, Number)>> {
    let page = raft.page("k", None, 1_000).ok()?;
    let entries = page.iter().map(|entry| {
        let value = entry.change.value().expect("pages hold live entries");
        (key_of(&entry.key), (entry.version, number_of(value)))
    });
    Some(entries.collect())
}
