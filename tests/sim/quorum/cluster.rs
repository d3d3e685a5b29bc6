//! One simulated cluster: real nodes on the simulated network, clients, and a hand that breaks things.
//!
//! The hand keeps to the promise's terms: nodes lose their memory only while the cluster is whole, and at most W of them
//! at once. Messages, links and clocks it treats as it likes.

mod budget;
mod deadlines;
mod disks;
mod intents;
mod leases;
mod overtaking;
mod partial;
mod swaps;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::node::Node as _;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate::address::PeerUrl;
use quorate::config::{LeaderConfig, Limits};
use quorate::mode::{Durability, Mode};
use quorate::observe::Observer;
use quorate::reason::Reason;
use quorate::replication::Replication;
use quorate::replication::backup::Restore;
use quorate::replication::outcome::{Found, ReadError, ReadOptions, Write, WriteFailure};
use quorate::replication::quorum::{Environment, FollowerNode, LeaderSettings};
use quorate::replication::status::{ClusterView, Condition, ModeStatus};
use quorate::store::{Change, Transaction, Value, Version};
use quorate::tasks::Tasks;
use quorate::timer::TokioTimers;
use quorate::wire::{Faults, PeerMark, PeerPath, Refusal};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::oracle::{OpId, Oracle, Shown};
use crate::expiry;
use crate::folder::Folder;
use crate::intents::{Client, Scenarios, Workload, prefixes};
use crate::json_text;
use crate::key_history::Histories;
use crate::network::{Addressee, Network, Way, Weather};
use crate::past::{Past, key_name};
use crate::seeds::Outcome;
use crate::serializability::History;
use crate::transactions::{Part, SentTransaction, Told, TransactionRequest, Transactions};
use crate::watching::WatchLog;

const KEYS: usize = 5;
const CLIENTS: usize = 4;
const WATCHERS: usize = 2;
const HEARTBEAT: Duration = Duration::from_millis(20);
/// After the last fault, the cluster must be whole, equal everywhere and serving within this time.
const CONVERGENCE: Duration = Duration::from_secs(30);

/// Of leaders and followers. Messages are small, so that most things come in several.
fn limits() -> Limits {
    Limits {
        heartbeat_interval: HEARTBEAT,
        write_timeout: Duration::from_millis(300),
        read_timeout: Duration::from_millis(300),
        batch_max_bytes: 400,
        ..Limits::default()
    }
}

/// What changes from one leader to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingsChange {
    /// Some followers are replaced by others.
    List,
    /// W and the number of followers, too.
    Sizes,
}

/// What a seed decides once and for all.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub followers: usize,
    pub write_quorum: usize,
    pub workload: Workload,
    pub operations: u64,
    /// Leaders come back with other settings.
    pub settings_change: Option<SettingsChange>,
    pub backlog_max_bytes: usize,
    pub batch_max_bytes: usize,
    pub max_tail: u64,
    pub way: Way,
    /// The longest delay that the leader injects.
    pub max_delay: Duration,
    /// The version of the backup that the cluster begins with, without the changes in it.
    pub past_from: Option<Version>,
    /// The followers have disks, and this is the leaders' `DURABILITY`.
    pub disks: Option<Durability>,
    /// Prints the history as it happens.
    pub verbose: bool,
}

impl Plan {
    pub fn from_seed(seed: u64) -> Plan {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
        let followers = rng.usize(1..=5);
        Plan {
            seed,
            followers,
            write_quorum: rng.usize(1..=followers),
            workload: Workload::Plain,
            operations: 200,
            settings_change: [Some(SettingsChange::List), Some(SettingsChange::Sizes), None]
                [rng.usize(..8).min(2)],
            backlog_max_bytes: [2_500, 6_000, 1 << 20][rng.usize(..3)],
            batch_max_bytes: limits().batch_max_bytes,
            max_tail: [8, 30, 1_000][rng.usize(..3)],
            // Heartbeats are a fifth of the default apart here: as if it were 150 to 400 ms.
            way: Way::draw(&mut rng, 30..80),
            // With the longer one, a later write often overtakes an earlier one on its way to a follower.
            max_delay: Duration::from_millis([8, 60][rng.usize(..2)]),
            // Versions begin with the clock, or after those of the backup.
            past_from: [None, None, Some(0), Some(5_000_000)][rng.usize(..4)],
            disks: None,
            verbose: false,
        }
    }
}

/// A leader as clients find it.
#[derive(Clone)]
struct LeaderHandle {
    url: PeerUrl,
    quorum: Replication,
    tasks: Tasks,
    killed: CancellationToken,
    members: Vec<PeerUrl>,
    write_quorum: Arc<ChangingQuorum>,
    /// The highest version that a leader had assigned which ended before this one began.
    assigned_before: Version,
}

/// W of a leader. While it changes, the hand keeps to the smaller one, and clients count on the larger one.
struct ChangingQuorum {
    least: AtomicUsize,
    most: AtomicUsize,
    /// The largest that this leader has ever had.
    peak: AtomicUsize,
    /// The last change has failed, which followers may not have heard yet.
    is_undone: AtomicBool,
}

impl ChangingQuorum {
    fn new(quorum: usize) -> Arc<ChangingQuorum> {
        Arc::new(ChangingQuorum {
            least: AtomicUsize::new(quorum),
            most: AtomicUsize::new(quorum),
            peak: AtomicUsize::new(quorum),
            is_undone: AtomicBool::new(false),
        })
    }

    fn set(&self, least: usize, most: usize) {
        self.least.store(least, Ordering::Relaxed);
        self.most.store(most, Ordering::Relaxed);
        self.peak.fetch_max(most, Ordering::Relaxed);
    }

    fn least(&self) -> usize {
        self.least.load(Ordering::Relaxed)
    }

    fn most(&self) -> usize {
        self.most.load(Ordering::Relaxed)
    }
}

impl LeaderHandle {
    /// Sends a transaction once.
    async fn carry_out(&self, request: &TransactionRequest) -> Told {
        let result =
            self.killed.run_until_cancelled(request.send(|request| self.quorum.submit(request))).await;
        let is_settled = matches!(&result, Some(Ok(written)) if written.quorum >= self.write_quorum.most());
        Told { result, is_settled }
    }
}

struct WriteWish {
    key: usize,
    is_delete: bool,
    if_version: Option<Version>,
    quorum: Option<u64>,
}

struct Inner {
    /// The errors of the followers' wall clocks.
    clocks_ahead_ms: BTreeMap<PeerUrl, u64>,
    rng: fastrand::Rng,
    leader: Option<LeaderHandle>,
    /// A leader that was replaced without being stopped.
    usurped: Option<LeaderHandle>,
    follower_tasks: BTreeMap<PeerUrl, Tasks>,
    /// The followers that were complete when the cluster was last whole and have kept their memory since.
    holders: Vec<PeerUrl>,
    /// `FOLLOWERS` and `WRITE_QUORUM` of the last start.
    settings: (Vec<PeerUrl>, usize),
    oracle: Oracle,
    transactions: Transactions,
    history: History,
    /// The smallest W that any leader had: until the cluster is whole again, that many copies may be all there are of a write.
    smallest_quorum: usize,
    /// Of the watchers that are done.
    watched: Vec<WatchLog>,
    key_histories: Histories,
    operations_left: u64,
    starts: u64,
    ledger: disks::Ledger,
    trace: Vec<String>,
}

/// The cluster. Cheap to clone.
#[derive(Clone)]
pub struct Sim {
    plan: Plan,
    network: Network<Replication>,
    tasks: Tasks,
    started: Instant,
    pool: Arc<Vec<PeerUrl>>,
    scenarios: Arc<Scenarios>,
    inner: Arc<Mutex<Inner>>,
    /// What each leader is told to begin with.
    restore: Option<Restore>,
    folder: Arc<Folder>,
}

impl Addressee for Replication {
    const MODE: Mode = Mode::Quorum;

    fn handle(&self, path: PeerPath, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let node = self.clone();
        async move { Replication::handle(&node, path, body).await }.boxed()
    }

    fn mark(&self) -> PeerMark {
        Replication::mark(self)
    }

    /// Its memory dies with it, and what it had said is under way.
    fn is_dead(&self) -> bool {
        false
    }
}

/// Runs one seed to its end. Panics if anything that was promised did not hold.
pub async fn run(plan: Plan) -> Outcome {
    let sim = Sim::new(plan);
    sim.network.set_way(sim.plan.way);
    sim.start_missing_followers(sim.pool.iter()).await;
    sim.start_leader();
    let clients = Tasks::new();
    if sim.plan.disks.is_some() {
        let sim = sim.clone();
        clients.spawn("ledger", async move { sim.keep_ledger().await });
    }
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
    let hand = sim.break_things();
    let done = async {
        // Clients end by themselves when the operations are used up; a panic in one cancels the group.
        while !clients.is_stopping() && sim.inner.lock().operations_left > 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        biased;
        () = done => {}
        () = hand => {}
    }
    assert!(!clients.is_stopping(), "a client found what must not be");
    sim.heal().await;
    assert!(clients.join(Duration::from_secs(60)).await, "a client hangs");
    assert!(!clients.is_stopping(), "a client found what must not be");
    sim.finish_scenarios().await;
    sim.converge().await;
    let counts = sim.network.counts();
    let trace = std::mem::take(&mut sim.inner.lock().trace);
    sim.stop().await;
    Outcome { counts, trace }
}

impl Sim {
    fn new(plan: Plan) -> Sim {
        let tasks = Tasks::new();
        let network = Network::new(plan.seed, tasks.clone());
        // Followers that object keep most second leaders out, and the fencing must hold without them too.
        if plan.seed % 4 != 3 {
            network.hide_leaders();
        }
        // More than the list needs, for lists that change.
        let pool: Vec<PeerUrl> = (0..plan.followers + 2)
            .map(|n| PeerUrl::parse(&format!("follower{n}:5000")).expect("a fine address"))
            .collect();
        let mut inner = Inner {
            clocks_ahead_ms: BTreeMap::new(),
            rng: fastrand::Rng::with_seed(plan.seed.rotate_left(17)),
            leader: None,
            usurped: None,
            follower_tasks: BTreeMap::new(),
            holders: Vec::new(),
            settings: (pool[..plan.followers].to_vec(), plan.write_quorum),
            oracle: Oracle::default(),
            transactions: Transactions::default(),
            history: History::default(),
            smallest_quorum: plan.write_quorum,
            watched: Vec::new(),
            key_histories: Histories::default(),
            operations_left: plan.operations,
            starts: 0,
            ledger: disks::Ledger::default(),
            trace: Vec::new(),
        };
        let folder = Folder::new();
        let restore = plan.past_from.map(|version| {
            network.count("clusters that begin with a backup");
            let Inner { rng, oracle, .. } = &mut inner;
            let past = Past::draw(rng, KEYS, version, |key, is_delete, version| {
                let id = oracle.begin(key, is_delete, None);
                oracle.acknowledged(id, version, true);
                id
            });
            past.save(&folder)
        });
        let sim = Sim {
            network,
            tasks,
            started: Instant::now(),
            pool: Arc::new(pool),
            scenarios: Arc::default(),
            inner: Arc::new(Mutex::new(inner)),
            restore,
            folder: Arc::new(folder),
            plan,
        };
        // Those with a disk take time to start.
        sim.pool.iter().filter(|_| sim.plan.disks.is_none()).for_each(|url| sim.start_follower(url));
        sim
    }

    fn trace(&self, line: String) {
        let at = self.started.elapsed().as_millis();
        if self.plan.verbose {
            println!("{at} {line}");
        }
        self.inner.lock().trace.push(format!("{at} {line}"));
    }

    fn environment(&self, node_id: &str, url: &PeerUrl, tasks: &Tasks) -> Environment {
        let started = self.started;
        let seed = self.inner.lock().rng.u64(..);
        // Clocks of different starts are not in step: an epoch may begin below the last one.
        let skew = self.inner.lock().rng.u64(0..5_000);
        // A follower's clock measures its downtime, and keys expire early if all of these are ahead.
        let skew = if node_id == "leader" {
            skew
        } else {
            self.inner.lock().clocks_ahead_ms.get(url).copied().unwrap_or(0)
        };
        Environment {
            node_id: node_id.to_owned(),
            advertise: url.clone(),
            transport: self.network.transport(url, &self.tasks),
            timers: Arc::new(TokioTimers),
            tasks: tasks.clone(),
            seed,
            unix_ms: Arc::new(move || {
                1_000_000 + skew + u64::try_from(started.elapsed().as_millis()).expect("short")
            }),
            observer: Observer::default(),
            faults: Faults::default(),
        }
    }

    fn start_follower(&self, url: &PeerUrl) {
        let tasks = Tasks::new();
        let env = self.environment(url.as_str(), url, &tasks);
        self.network.put(url, Replication::Follower(FollowerNode::start(limits(), None, env)));
        self.inner.lock().follower_tasks.insert(url.clone(), tasks);
    }

    async fn start_missing_followers(&self, urls: impl Iterator<Item = &PeerUrl>) {
        for url in urls.filter(|url| self.network.node(url).is_none()) {
            match self.plan.disks {
                Some(_) => self.start_on_disk(url).await,
                None => self.start_follower(url),
            }
        }
    }

    /// Starts a leader at an address of its own, with the last settings or others. A list may change as it likes, but
    /// one follower of the last one whose memory was not lost must be in it: blank followers alone know of nothing.
    fn start_leader(&self) {
        let (members, write_quorum, url) = {
            let mut inner = self.inner.lock();
            inner.starts += 1;
            let url = leader_url(inner.starts);
            let (mut members, mut write_quorum) = inner.settings.clone();
            if let Some(change) = self.plan.settings_change
                && !inner.holders.is_empty()
            {
                let count = match change {
                    SettingsChange::List => self.plan.followers,
                    SettingsChange::Sizes => inner.rng.usize(1..=self.pool.len()),
                };
                let mut pool = self.pool.to_vec();
                inner.rng.shuffle(&mut pool);
                let keeps =
                    pool.iter().position(|url| inner.holders.contains(url)).expect("W - 1 lost at most");
                pool.swap(0, keeps);
                members = pool[..count].to_vec();
                if change == SettingsChange::Sizes {
                    write_quorum = inner.rng.usize(1..=count);
                }
            }
            members.sort();
            inner.settings = (members.clone(), write_quorum);
            (members, write_quorum, url)
        };
        let tasks = Tasks::new();
        let env = self.environment("leader", &url, &tasks);
        let settings = LeaderSettings {
            leader: LeaderConfig {
                followers: members.clone(),
                write_quorum,
                min_delay: Duration::from_millis(1),
                max_delay: self.plan.max_delay,
                recovery_wait: Duration::from_millis(100),
            },
            limits: Limits {
                max_tail: self.plan.max_tail,
                batch_max_bytes: self.plan.batch_max_bytes,
                backlog_max_bytes: self.plan.backlog_max_bytes,
                max_body_bytes: self.plan.workload.max_body_bytes(),
                ..limits()
            },
            restore: self.restore.clone(),
            file: None,
        };
        let (durability, memory) = (self.plan.disks.unwrap_or_default(), self.plan.workload.memory());
        let quorum = Replication::Leader(quorate::replication::quorum::Leader::start(
            settings, durability, memory, None, env,
        ));
        self.network.put(&url, quorum.clone());
        self.network.count("epochs");
        self.trace(format!("start {url} of {} at W={write_quorum}", members.len()));
        let write_quorum = ChangingQuorum::new(write_quorum);
        let (killed, assigned_before) = (CancellationToken::new(), self.inner.lock().ledger.assigned);
        let handle = LeaderHandle { url, quorum, tasks, killed, members, write_quorum, assigned_before };
        self.inner.lock().leader = Some(handle);
    }

    async fn kill_leader(&self, handle: LeaderHandle) {
        self.trace(format!("kill {}", handle.url));
        self.count_snapshots(&handle);
        self.note_leader(&handle);
        self.network.remove(&handle.url);
        handle.killed.cancel();
        handle.tasks.cancel();
        handle.tasks.join(Duration::ZERO).await;
    }

    fn count_snapshots(&self, handle: &LeaderHandle) {
        if let ModeStatus::Leader { snapshots, .. } = handle.quorum.status().mode {
            (0..snapshots).for_each(|_| self.network.count("snapshots"));
            // Beyond the first of each follower: it had fallen behind, or restarted.
            (handle.members.len() as u64..snapshots).for_each(|_| self.network.count("resyncs"));
        }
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
            self.note_state();
            match self.any_leader(&mut rng) {
                _ if self.plan.workload.is_scenario_next(&mut rng) => {
                    self.scenarios.run_one(&Client::new(self, &mut rng), self.plan.workload).await;
                }
                Some(leader) if rng.u8(..6) == 0 => self.swap(&mut rng, &leader, &mut known).await,
                Some(leader) if rng.u8(..10) < 5 => self.write_any(&mut rng, &leader, &mut known).await,
                Some(leader) if rng.u8(..5) == 0 => {
                    let compared = rng.bool().then(|| rng.usize(..KEYS));
                    self.transact(&mut rng, &leader, &mut known, compared).await;
                    self.build_on(&mut rng, &leader, &mut known).await;
                }
                leader => self.read(&mut rng, leader.as_ref(), &known).await,
            }
            self.list(&mut rng);
            sleep(Duration::from_millis(rng.u64(0..40))).await;
        }
    }

    /// The leader, or one that it has replaced.
    fn any_leader(&self, rng: &mut fastrand::Rng) -> Option<LeaderHandle> {
        let inner = self.inner.lock();
        inner.usurped.clone().filter(|_| rng.bool()).or_else(|| inner.leader.clone())
    }

    /// Notes what the leader holds, which tells later what was lost with those before it.
    fn note_state(&self) {
        let Some(LeaderHandle { quorum, .. }) = self.inner.lock().leader.clone() else { return };
        if let Some(data) = data_of(&quorum) {
            self.inner.lock().history.list(quorum.status().version, &data);
        }
    }

    /// Writes of one key that follow each other so fast that some followers may still wait for what the first one was built on.
    async fn build_on(&self, rng: &mut fastrand::Rng, leader: &LeaderHandle, known: &mut [Version; KEYS]) {
        let key = rng.usize(..KEYS);
        for _ in 0..rng.usize(..4) {
            if known[key] == 0 {
                return;
            }
            let wish = WriteWish { key, is_delete: false, if_version: Some(known[key]), quorum: Some(1) };
            self.write(leader, known, wish).await;
            self.list(rng);
        }
    }

    async fn write_any(&self, rng: &mut fastrand::Rng, leader: &LeaderHandle, known: &mut [Version; KEYS]) {
        let key = rng.usize(..KEYS);
        let is_delete = rng.u8(..5) == 0;
        let if_version = match rng.u8(..6) {
            0 => Some(known[key]),
            1 => Some(0),
            _ => None,
        };
        let quorum = (rng.u8(..5) == 0).then(|| rng.u64(1..=leader.members.len() as u64));
        self.write(leader, known, WriteWish { key, is_delete, if_version, quorum }).await;
    }

    async fn write(&self, leader: &LeaderHandle, known: &mut [Version; KEYS], wish: WriteWish) {
        let WriteWish { key, is_delete, if_version, quorum } = wish;
        let (id, floor, called) = {
            let mut inner = self.inner.lock();
            let id = inner.oracle.begin(key, is_delete, if_version);
            if let Some(condition) = if_version.filter(|version| *version > 0 && !is_delete) {
                inner.transactions.conditional_write(key, id, condition);
            }
            (id, inner.oracle.floor(key), inner.history.call())
        };
        let write = Write {
            key: key_name(key).into(),
            change: Change::from((!is_delete).then(|| Value::from_json_text(&json_text::carrying(id)))),
            quorum,
            if_version,
            is_traced: id % 7 == 0,
        };
        let result = leader.killed.run_until_cancelled(leader.quorum.write(write)).await;
        self.trace(format!("write {id} key {key} delete {is_delete} if {if_version:?}: {result:?}"));
        let mut inner = self.inner.lock();
        let Inner { oracle, transactions, history, .. } = &mut *inner;
        match result {
            None => oracle.unknown(id, None),
            Some(Ok(written)) => {
                known[key] = if is_delete { 0 } else { written.version };
                transactions.saw(written.version, id);
                let is_settled = written.quorum >= leader.write_quorum.most();
                oracle.acknowledged(id, written.version, is_settled);
                if is_settled {
                    history.answer(called, 1, written.version);
                }
            }
            Some(Err(WriteFailure::Unknown { version, .. } | WriteFailure::TooFew { version, .. })) => {
                oracle.unknown(id, Some(version))
            }
            Some(Err(WriteFailure::VersionMismatch { version })) => {
                known[key] = version;
                oracle.refused(id);
                oracle.rested_on(key, version, floor);
            }
            Some(Err(WriteFailure::KeyNotFound)) => {
                oracle.refused(id);
                oracle.rested_on(key, 0, floor);
            }
            Some(Err(WriteFailure::Refused(_) | WriteFailure::StoreFull(_))) => oracle.refused(id),
            Some(Err(
                error @ (WriteFailure::Invalid(_)
                | WriteFailure::NotLeader { .. }
                | WriteFailure::RetryKeyReused
                | WriteFailure::Undecided { .. }),
            )) => {
                panic!("seed {}: {error}", self.plan.seed)
            }
        }
    }

    /// Changes several keys in one step, or reads if the `compared` one is not at the version that was expected.
    async fn transact(
        &self,
        rng: &mut fastrand::Rng,
        leader: &LeaderHandle,
        known: &mut [Version; KEYS],
        compared: Option<usize>,
    ) {
        let mut keys: Vec<usize> = (0..KEYS).collect();
        rng.shuffle(&mut keys);
        // It may be one of those that are changed.
        let condition = compared.map(|key| (key, known[key]));
        let read = rng.bool().then(|| rng.usize(..KEYS));
        keys.truncate(rng.usize(..=3));
        let is_retried = rng.bool();
        let (parts, ids, floors, called, nth, request) = {
            let inner = &mut *self.inner.lock();
            let floors: Vec<Version> = (0..KEYS).map(|key| inner.oracle.floor(key)).collect();
            let (mut parts, mut ids) = (Vec::new(), Vec::new());
            for key in keys {
                let is_delete = rng.u8(..5) == 0;
                let if_version = condition.filter(|(other, _)| *other == key).map(|(_, version)| version);
                let id = inner.oracle.begin(key, is_delete, if_version);
                if is_retried {
                    inner.oracle.retried(id);
                }
                ids.push(id);
                parts.push(Part { key, number: (!is_delete).then_some(id) });
            }
            let quorum = rng.bool().then_some(1);
            let sent = SentTransaction { parts: parts.clone(), condition, read, answer: None };
            let (nth, request) = inner.transactions.request(sent, is_retried, quorum);
            (parts, ids, floors, inner.history.call(), nth, request)
        };
        let Told { result, is_settled } = if is_retried && rng.bool() {
            let (mut one, mut other) = (rng.fork(), rng.fork());
            let both = futures::join!(
                self.send(&mut one, leader, &request),
                self.send(&mut other, leader, &request)
            );
            self.trace(format!("transaction {ids:?} of two clients: {both:?}"));
            both.0.agree(both.1, &self.network)
        } else {
            self.send(rng, leader, &request).await
        };
        self.trace(format!("transaction {ids:?} {parts:?} if {condition:?}: {result:?}"));
        let Inner { oracle, transactions, history, .. } = &mut *self.inner.lock();
        match result {
            // A leader that recovers cannot say whether an earlier attempt is stored.
            None | Some(Err(WriteFailure::Undecided { .. })) => {
                ids.iter().for_each(|id| oracle.unknown(*id, None));
            }
            Some(Ok(written)) => {
                let outcome = written.transaction.expect("a transaction has an outcome");
                if is_settled {
                    let changes = transactions.answered(nth, &outcome);
                    history.answer(called, changes, outcome.version);
                }
                if parts.is_empty() && !is_retried {
                    self.network.count("transactions that only read");
                }
                if !outcome.succeeded {
                    self.network.count("transactions that did something else");
                    ids.iter().for_each(|id| oracle.refused(*id));
                    let (key, _) = condition.expect("nothing else can fail");
                    let read = &outcome.results[0];
                    known[key] = read.version;
                    let shown = read.value.as_ref().map(|value| (read.version, op_of(value)));
                    if is_settled {
                        oracle.shown_linearizable(key, shown, floors[key]);
                    }
                    return;
                }
                self.network.count("transactions done");
                let changed = &outcome.results[usize::from(read.is_some())..];
                for ((part, id), result) in parts.iter().zip(&ids).zip(changed) {
                    known[part.key] = if part.number.is_some() { result.version } else { 0 };
                    if result.version > 0 {
                        oracle.acknowledged(*id, result.version, is_settled);
                    } else {
                        oracle.refused(*id);
                        if is_settled {
                            oracle.rested_on(part.key, 0, floors[part.key]);
                        }
                    }
                }
                if let Some((key, version)) = condition
                    && is_settled
                    && parts.iter().all(|part| part.key != key)
                {
                    oracle.rested_on(key, version, floors[key]);
                }
            }
            Some(Err(WriteFailure::Unknown { version, .. })) => {
                let last = (version + 1).saturating_sub(ids.len() as u64)..;
                // A delete of a missing key is given no version, and what is remembered of a retried transaction takes one even if it
                // has done nothing.
                let is_known = !is_retried && parts.iter().all(|part| part.number.is_some());
                let versions = last.map(|version| is_known.then_some(version));
                ids.iter().zip(versions).for_each(|(id, version)| oracle.unknown(*id, version));
            }
            Some(Err(WriteFailure::Refused(_) | WriteFailure::StoreFull(_) | WriteFailure::Invalid(_))) => {
                ids.iter().for_each(|id| oracle.refused(*id));
            }
            Some(Err(error)) => panic!("seed {}: {error}", self.plan.seed),
        }
    }

    /// Sends a transaction; and again while nobody knows its outcome, if it may be sent again.
    async fn send(
        &self,
        rng: &mut fastrand::Rng,
        leader: &LeaderHandle,
        request: &TransactionRequest,
    ) -> Told {
        let mut told = leader.carry_out(request).await;
        for _ in 0..3 {
            let is_open = matches!(
                told.result,
                None | Some(Err(WriteFailure::Unknown { .. } | WriteFailure::Undecided { .. }))
            );
            if request.transaction.retry.is_none() || !is_open {
                break;
            }
            sleep(Duration::from_millis(rng.u64(0..300))).await;
            let Some(leader) = self.inner.lock().leader.clone() else { continue };
            let again = leader.carry_out(request).await;
            // A refusal speaks of this attempt alone.
            if !matches!(again.result, Some(Err(WriteFailure::Refused(_) | WriteFailure::StoreFull(_)))) {
                self.network.count("transactions sent again");
                told = again;
            }
        }
        told
    }

    /// Looks at all keys of some node at one moment: it must not show a part of a transaction.
    fn list(&self, rng: &mut fastrand::Rng) {
        let nodes = self.nodes();
        let Some(node) = self.network.node(&nodes[rng.usize(..nodes.len())]) else { return };
        if let Some(data) = data_of(&node) {
            let judged = self.inner.lock().transactions.judge(&data);
            judged.count(&self.network);
        }
    }

    async fn read(&self, rng: &mut fastrand::Rng, leader: Option<&LeaderHandle>, known: &[Version; KEYS]) {
        let key = rng.usize(..KEYS);
        let members = leader.map_or_else(|| self.pool[..self.plan.followers].to_vec(), |l| l.members.clone());
        let most = leader.map_or(self.plan.write_quorum, |leader| leader.write_quorum.most());
        let write_quorum = (self.inner.lock().smallest_quorum, most);
        let floor = self.inner.lock().oracle.floor(key);
        let at_leader = leader.filter(|_| rng.bool());
        let node = match at_leader {
            Some(leader) => Some(leader.quorum.clone()),
            None => self.network.node(&members[rng.usize(..members.len())]),
        };
        let Some(node) = node else { return };
        let [min_acks, quorum] = linearizable_options(members.len(), write_quorum);
        let options = match rng.u8(..4) {
            0 => ReadOptions::default(),
            1 if at_leader.is_some() => min_acks,
            2 => quorum,
            _ => ReadOptions { min_version: Some(known[key]), ..ReadOptions::default() },
        };
        let result = node.read(&key_name(key), options).await;
        self.trace(format!("read key {key} {options:?}: {result:?}"));
        self.judge_read(key, options, floor, &result);
    }

    /// Writes keys that expire, and looks for them at whoever leads then, as long as there are clients that write.
    async fn let_expire(&self, mut rng: fastrand::Rng) {
        for number in 1.. {
            if self.inner.lock().operations_left == 0 {
                return;
            }
            let write = async |write| {
                let Some(leader) = self.inner.lock().leader.clone() else { return false };
                let written = leader.killed.run_until_cancelled(leader.quorum.write(write)).await;
                // With fewer followers it may be lost.
                matches!(written, Some(Ok(written)) if written.quorum >= leader.write_quorum.most())
            };
            let read = async |key: &str| {
                let leader = self.inner.lock().leader.clone()?;
                let options = ReadOptions {
                    min_acks: Some(leader.write_quorum.most() as u64),
                    ..ReadOptions::default()
                };
                match leader.killed.run_until_cancelled(leader.quorum.read(key, options)).await? {
                    Ok(_) => Some(true),
                    Err(ReadError::KeyNotFound) => Some(false),
                    Err(_) => None,
                }
            };
            let transact = |transaction: Transaction| async move {
                let leader = self.inner.lock().leader.clone()?;
                let request = TransactionRequest { transaction: transaction.into(), quorum: None };
                let written = leader
                    .killed
                    .run_until_cancelled(request.send(|request| leader.quorum.submit(request)))
                    .await?
                    .ok()?;
                written.transaction.filter(|_| written.quorum >= leader.write_quorum.most())
            };
            let what = match rng.u8(..4) {
                0 => {
                    prefixes::delete(&Client::new(self, &mut rng)).await;
                    "prefix deletes"
                }
                1 => expiry::try_lease(&mut rng, number, transact).await,
                _ => expiry::try_one(&mut rng, number, write, read).await,
            };
            self.network.count(what);
            self.trace(format!("{number}: {what}"));
            sleep(Duration::from_millis(rng.u64(1..50))).await;
        }
    }

    /// Watches all keys, at one node after the other, as long as there are clients that write.
    async fn watch(&self, mut rng: fastrand::Rng) {
        let mut log = WatchLog::default();
        while self.inner.lock().operations_left > 0 {
            let leader = self.inner.lock().leader.clone().filter(|_| rng.u8(..3) == 0);
            let node = match leader {
                Some(leader) => Some(leader.quorum),
                None => self.network.node(&self.pool[rng.usize(..self.pool.len())]),
            };
            self.watch_at(node, Duration::from_millis(rng.u64(5..500)), &mut log).await;
            sleep(Duration::from_millis(rng.u64(1..20))).await;
        }
        self.inner.lock().watched.push(log);
    }

    async fn watch_at(&self, node: Option<Replication>, time: Duration, log: &mut WatchLog) {
        if let Some(view) = node.as_ref().and_then(Replication::key_history) {
            self.inner.lock().key_histories.read(&view);
        }

        let Some(Ok(place)) = node.map(|node| node.enter_watch()) else { return };
        let note = |version, change| {
            self.network.count("changes watched");
            self.inner.lock().oracle.watched(version, change);
        };
        let what = log.watch(place, time, note).await;
        self.network.count(what);
        self.trace(format!("{what}, through {}", log.position()));
    }

    /// What a read showed, begun when the key's floor was `floor`, against what it promised.
    fn judge_read(
        &self,
        key: usize,
        options: ReadOptions,
        floor: Version,
        result: &Result<Found, ReadError>,
    ) {
        let shown: Shown = match result {
            Ok(found) => Some((found.version, op_of(&found.value))),
            Err(ReadError::KeyNotFound) => None,
            Err(_) => return,
        };
        let mut inner = self.inner.lock();
        if options.min_acks.is_some() {
            inner.oracle.shown_linearizable(key, shown, floor);
        } else if options.quorum.is_some() && self.promises_quorum_reads() {
            // As new as every acknowledged write; what it shows beyond that need not be settled.
            inner.oracle.shown(key, shown);
            match shown {
                Some((version, _)) => {
                    assert!(version >= floor, "key {key}: quorum read showed {version}, not {floor}")
                }
                None => inner.oracle.rested_on(key, 0, floor),
            }
        } else {
            inner.oracle.shown(key, shown);
            // A version that no quorum of W held may vanish with its leader; a settled one may not.
            if let (Some(wanted), Some((version, _))) =
                (options.min_version.filter(|v| *v <= floor && inner.oracle.is_final(*v)), shown)
            {
                assert!(version >= wanted, "key {key}: {version} shown, min_version was {wanted}");
            }
        }
    }

    /// A quorum read promises what it does for R > F − W. A client that does not know the F and W of today cannot choose R.
    fn promises_quorum_reads(&self) -> bool {
        self.plan.settings_change != Some(SettingsChange::Sizes)
    }

    // ---- the hand that breaks things ----------------------------------------------------------------------------

    async fn break_things(&self) {
        self.kill_while_recovering().await;
        loop {
            let wait = self.inner.lock().rng.u64(10..250);
            sleep(Duration::from_millis(wait)).await;
            let choice = self.inner.lock().rng.u8(..15);
            match choice {
                0..=2 => self.change_weather(),
                3 | 4 => self.cut_links().await,
                5 => self.pause_somebody().await,
                6 => self.usurp().await,
                7 | 8 => self.change_quorum().await,
                9 => self.cut_partially().await,
                10..=12 if self.plan.disks == Some(Durability::Disk) => self.cut_power().await,
                _ => self.lose_memory().await,
            }
        }
    }

    fn change_weather(&self) {
        let weather = {
            let rng = &mut self.inner.lock().rng;
            let mut often = || if rng.bool() { rng.u32(0..120) } else { 0 };
            let (lost, delayed, doubled, doubled_late) = (often(), often(), often(), often());
            Weather { lost, delayed, doubled, doubled_late, gateway: often() }
        };
        self.trace(format!("{weather:?}"));
        self.network.set_weather(weather);
    }

    async fn cut_links(&self) {
        let nodes = self.nodes();
        let wait = {
            let rng = &mut self.inner.lock().rng;
            for _ in 0..rng.usize(1..4) {
                let (a, b) = (&nodes[rng.usize(..nodes.len())], &nodes[rng.usize(..nodes.len())]);
                self.network.cut(a, b);
                if rng.bool() {
                    self.network.cut(b, a);
                }
            }
            rng.u64(20..600)
        };
        self.network.count("partition");
        self.trace("cut".into());
        sleep(Duration::from_millis(wait)).await;
        self.network.mend();
    }

    async fn pause_somebody(&self) {
        let nodes = self.nodes();
        let wait = {
            let rng = &mut self.inner.lock().rng;
            self.network.pause(&nodes[rng.usize(..nodes.len())]);
            rng.u64(20..600)
        };
        self.network.count("pause");
        self.trace("pause".into());
        sleep(Duration::from_millis(wait)).await;
        self.network.resume_all();
    }

    fn nodes(&self) -> Vec<PeerUrl> {
        let inner = self.inner.lock();
        let leaders = inner.leader.iter().chain(&inner.usurped).map(|leader| leader.url.clone());
        leaders.chain(self.pool.iter().cloned()).collect()
    }

    /// Changes W of a leader that serves. Other things happen meanwhile: the hand does not always wait for the end.
    async fn change_quorum(&self) {
        let Some(leader) = self.whole_leader() else { return };
        let (quorum, time_limit) = {
            let rng = &mut self.inner.lock().rng;
            (rng.usize(1..=leader.members.len()), [rng.u64(0..40), 1_000][rng.usize(..2)])
        };
        let before = leader.write_quorum.most();
        if leader.write_quorum.least() != before {
            // The end of an earlier change was not awaited, so it is not known what holds.
            return;
        }
        leader.write_quorum.set(before.min(quorum), before.max(quorum));
        {
            let smallest = &mut self.inner.lock().smallest_quorum;
            *smallest = quorum.min(*smallest);
        }
        let node = leader.quorum.as_leader();
        let change = node.set_write_quorum(quorum);
        let changed = tokio::time::timeout(Duration::from_millis(time_limit), change).await;
        self.trace(format!("quorum {before} -> {quorum}: {changed:?}"));
        match changed {
            Ok(Ok(())) => leader.write_quorum.set(quorum, quorum),
            Ok(Err(_)) => leader.write_quorum.set(before, before),
            Err(_) => return,
        }
        if quorum != before {
            leader.write_quorum.is_undone.store(matches!(changed, Ok(Err(_))), Ordering::Relaxed);
        }
        self.network.count(if quorum < before { "quorum lowered" } else { "quorum raised" });
        // What the new W promises holds from the answer on.
        let is_tried_at_once = self.inner.lock().rng.bool();
        if is_tried_at_once {
            self.lose_memory().await;
        }
    }

    /// Takes up to W nodes at once, if the cluster is whole, and brings them back later.
    async fn lose_memory(&self) {
        let Some(leader) = self.whole_leader() else { return };
        let losable = self.losable(&leader);
        let (victims, wait) = {
            let rng = &mut self.inner.lock().rng;
            let mut nodes: Vec<Option<PeerUrl>> =
                leader.members.iter().cloned().map(Some).chain([None]).collect();
            rng.shuffle(&mut nodes);
            nodes.truncate(rng.usize(1..=losable));
            (nodes, rng.u64(0..300))
        };
        let takes_leader = victims.contains(&None);
        self.inner.lock().holders =
            leader.members.iter().filter(|url| !victims.contains(&Some((*url).clone()))).cloned().collect();
        for url in victims.iter().flatten() {
            self.crash(url);
            self.network.count("follower restart");
        }
        self.trace(format!("lose {victims:?}"));
        if takes_leader {
            self.inner.lock().leader = None;
            self.kill_leader(leader).await;
            self.network.count("leader restart");
        }
        self.lose_disks(victims.iter().flatten(), losable).await;
        sleep(Duration::from_millis(wait)).await;
        self.start_missing_followers(victims.iter().flatten()).await;
        if takes_leader {
            self.start_leader();
            self.kill_while_recovering().await;
        }
    }

    /// Sometimes a leader dies before it serves, and the next one too. It has no memory yet that would count as lost.
    async fn kill_while_recovering(&self) {
        loop {
            let early = {
                let rng = &mut self.inner.lock().rng;
                let at_most = [15, 120][rng.usize(..2)];
                (rng.u8(..3) == 0).then(|| rng.u64(1..at_most))
            };
            let Some(early) = early else { return };
            sleep(Duration::from_millis(early)).await;
            let recovering = self
                .inner
                .lock()
                .leader
                .take_if(|leader| leader.quorum.status().condition == Condition::Recovering);
            let Some(recovering) = recovering else { return };
            self.network.count("leader killed while recovering");
            self.kill_leader(recovering).await;
            self.start_leader();
        }
    }

    /// Starts a second leader while the first goes on, as a mistake of operation would.
    async fn usurp(&self) {
        let Some(old) = self.whole_leader() else { return };
        self.network.count("two leaders");
        self.inner.lock().holders = old.members.clone();
        self.inner.lock().usurped = Some(old.clone());
        let is_cut_off = self.inner.lock().rng.bool();
        if is_cut_off {
            self.cut_off(&old);
        }
        self.start_leader();
        let wait = self.inner.lock().rng.u64(100..800);
        sleep(Duration::from_millis(wait)).await;
        if is_cut_off {
            self.read_the_past(&old).await;
            self.network.mend();
            let wait = self.inner.lock().rng.u64(0..400);
            sleep(Duration::from_millis(wait)).await;
        }
        if self.whole_leader().is_some() {
            self.assert_deposed(&old).await;
        }
        self.inner.lock().usurped = None;
        self.kill_leader(old).await;
    }

    /// Leaves `leader` with the followers that its successor can do without, and the successor with the others: neither
    /// hears of the other.
    fn cut_off(&self, leader: &LeaderHandle) {
        let successor = leader_url(self.inner.lock().starts + 1);
        let kept = &leader.members[..kept_when_cut_off(leader)];
        for url in self.pool.iter() {
            let stranger = if kept.contains(url) { &successor } else { &leader.url };
            self.network.cut(stranger, url);
            self.network.cut(url, stranger);
        }
        self.trace(format!("cut off {} with {kept:?}", leader.url));
    }

    /// Reads at a leader that was replaced and cut off, in the ways that promise every acknowledged write. It cannot
    /// know of those that its successor acknowledged, so it must not answer.
    async fn read_the_past(&self, old: &LeaderHandle) {
        let write_quorum = (self.inner.lock().smallest_quorum, old.write_quorum.most());
        let [min_acks, quorum] = linearizable_options(old.members.len(), write_quorum);
        // With fewer followers left it is too few nodes anyhow.
        let is_tempted = old.members.len() - kept_when_cut_off(old) == old.write_quorum.least();
        let reads = (0..KEYS).flat_map(|key| {
            [
                (min_acks, true, "reads of the past with min_acks"),
                (quorum, is_tempted && self.promises_quorum_reads(), "reads of the past with quorum"),
            ]
            .map(|(options, counts, what)| async move {
                let floor = self.inner.lock().oracle.floor(key);
                let own = old.quorum.read(&key_name(key), ReadOptions::default()).await;
                if counts && own.is_ok_and(|own| own.version < floor) {
                    self.network.count(what);
                }
                let result = old.quorum.read(&key_name(key), options).await;
                self.trace(format!("read of the past, key {key} {options:?}: {result:?}"));
                self.judge_read(key, options, floor, &result);
            })
        });
        futures::future::join_all(reads).await;
    }

    /// Followers that the two leaders share tell the old one, as soon as a message gets through.
    async fn assert_deposed(&self, old: &LeaderHandle) {
        let deadline = Instant::now() + Duration::from_secs(3);
        while !is_deposed(&old.quorum.status()) {
            assert!(Instant::now() < deadline, "{} goes on beside its successor", old.url);
            sleep(Duration::from_millis(20)).await;
        }
        self.network.count("deposed");
        let read = old.quorum.read(&key_name(0), ReadOptions::default()).await;
        let key = key_name(0).into();
        let write = Write { key, change: Change::DELETE, quorum: None, if_version: None, is_traced: false };
        let write = old.quorum.write(write).await;
        assert!(
            matches!((&read, &write), (Err(ReadError::Unavailable(read)), Err(WriteFailure::Refused(write)))
                if (read.reason, write.reason) == (Reason::Deposed, Reason::Deposed)),
            "a deposed leader answers {read:?} and {write:?}"
        );
    }

    /// The leader, if it serves and all its followers are up and complete, by its own word and by theirs: it may not have
    /// noticed yet that one has restarted.
    fn whole_leader(&self) -> Option<LeaderHandle> {
        let leader = self.inner.lock().leader.clone()?;
        let status = leader.quorum.status();
        let ModeStatus::Leader { epoch, .. } = status.mode else { panic!("asked a leader") };
        let is_current = |url| {
            self.network.node(url).is_some_and(|node| {
                matches!(node.status().mode, ModeStatus::Follower { data_epoch, .. } if data_epoch == Some(epoch))
            })
        };
        (is_whole(&status) && leader.members.iter().all(is_current)).then_some(leader)
    }

    async fn heal(&self) {
        self.crash_failing();
        self.network.set_weather(Weather::default());
        self.network.mend();
        self.network.resume_all();
        let usurped = self.inner.lock().usurped.take();
        if let Some(usurped) = usurped {
            self.kill_leader(usurped).await;
        }
        if self.inner.lock().leader.is_none() {
            self.start_leader();
        }
        self.start_missing_followers(self.pool.iter()).await;
        self.trace("healed".into());
    }

    /// Waits until all followers of a healed cluster are in sync.
    async fn wait_until_whole(&self, deadline: Instant) -> LeaderHandle {
        loop {
            let leader = self.inner.lock().leader.clone().expect("healed");
            let status = leader.quorum.status();
            if self.whole_leader().is_some() && status.followers().all(|follower| follower.lag == Some(0)) {
                break leader;
            }
            if is_deposed(&status) {
                // It met a higher epoch in the storm: an operator restarts the one that is meant to lead.
                self.inner.lock().leader = None;
                self.kill_leader(leader).await;
                self.start_leader();
                continue;
            }
            assert!(Instant::now() < deadline, "not whole again: {status:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Without another write, all nodes come to hold the same; then a write reaches every follower.
    async fn converge(&self) {
        let deadline = Instant::now() + CONVERGENCE;
        let leader = self.wait_until_whole(deadline).await;
        let data = data_of(&leader.quorum).expect("it serves");
        for url in &leader.members {
            let node = self.network.node(url).expect("healed");
            assert_eq!(data_of(&node).as_ref(), Some(&data), "{url} differs from the leader");
        }
        self.trace(format!("final {data:?}"));
        self.inner.lock().oracle.check_final(&data);
        self.judge_ledger(&leader);
        self.judge_watches(&leader, &data).await;
        let write = Write {
            key: "last".into(),
            change: Change::put(Value::from_json_text("0")),
            quorum: Some(leader.members.len() as u64),
            if_version: None,
            is_traced: false,
        };
        // Keys have gone on expiring, and their deletes in flight can fill a small backlog.
        while leader.quorum.status().followers().any(|follower| follower.lag != Some(0)) {
            assert!(Instant::now() < deadline, "the last expiries are not replicated");
            sleep(Duration::from_millis(1)).await;
        }
        let written = leader.quorum.write(write).await;
        assert!(written.is_ok(), "a whole cluster does not take a write: {written:?}");
        while leader.quorum.page(expiry::PREFIX, None, 1).map_or(true, |page| !page.is_empty()) {
            assert!(Instant::now() < deadline, "the last keys do not expire");
            sleep(Duration::from_millis(20)).await;
        }
        self.count_snapshots(&leader);
        let inner = self.inner.lock();
        let acknowledged =
            inner.oracle.ops.iter().filter(|op| op.fate == super::oracle::Fate::Acknowledged).count();
        let refused = inner.oracle.ops.iter().filter(|op| op.fate == super::oracle::Fate::Refused).count();
        let unknown = inner.oracle.ops.iter().filter(|op| op.fate == super::oracle::Fate::Unknown).count();
        for (what, n) in
            [("writes acknowledged", acknowledged), ("writes refused", refused), ("writes unknown", unknown)]
        {
            (0..n).for_each(|_| self.network.count(what));
        }
        (0..inner.oracle.reads_checked).for_each(|_| self.network.count("reads checked"));
    }

    /// Every watcher sees the rest, and then each has seen all that the others have. What they have seen, and the `data` that is left, tell
    /// the order of everything.
    async fn judge_watches(&self, leader: &LeaderHandle, data: &BTreeMap<usize, (Version, OpId)>) {
        let mut watched = std::mem::take(&mut self.inner.lock().watched);
        assert_eq!(watched.len(), WATCHERS, "seed {}", self.plan.seed);
        let version = leader.quorum.status().version;
        for log in &mut watched {
            let deadline = Instant::now() + CONVERGENCE;
            while log.position() < version {
                assert!(Instant::now() < deadline, "a watch ends at {}, not at {version}", log.position());
                self.watch_at(Some(leader.quorum.clone()), Duration::from_millis(100), log).await;
                // A rejected watch takes no time, and the node accepts watches again only at its next check.
                sleep(Duration::from_millis(1)).await;
            }
        }
        let inner = self.inner.lock();
        let mut known = inner.oracle.known_changes();
        watched.iter().for_each(|log| log.judge(&known));
        known.extend(data.iter().map(|(key, (version, id))| (*version, (*key, Some(*id)))));
        let checked = inner.key_histories.judge(&known, &watched);
        (0..checked).for_each(|_| self.network.count("replaced values"));
        let judged = inner.history.judge(known, &watched, inner.transactions.sent());
        let judged = judged.unwrap_or_else(|error| panic!("seed {}: {error}", self.plan.seed));
        (0..judged).for_each(|_| self.network.count("transactions in order"));
    }

    async fn stop(self) {
        let (leader, followers) = {
            let mut inner = self.inner.lock();
            (inner.leader.take(), std::mem::take(&mut inner.follower_tasks))
        };
        if let Some(leader) = leader {
            self.kill_leader(leader).await;
        }
        for tasks in followers.into_values() {
            tasks.cancel();
            tasks.join(Duration::ZERO).await;
        }
        for url in self.pool.iter() {
            self.network.remove(url);
        }
        self.tasks.cancel();
        self.tasks.join(Duration::ZERO).await;
    }
}

fn leader_url(start: u64) -> PeerUrl {
    PeerUrl::parse(&format!("leader{start}:5000")).expect("a fine address")
}

/// The most followers that a leader may keep and yet be replaced: its successor has to find F − W + 1 of them, and to
/// make W complete.
fn kept_when_cut_off(leader: &LeaderHandle) -> usize {
    (leader.members.len() - leader.write_quorum.most()).min(leader.write_quorum.least() - 1)
}

/// The two reads that see every write acknowledged at W before they began: `min_acks` = W, `quorum` = F − W + 1.
fn linearizable_options(followers: usize, (least, most): (usize, usize)) -> [ReadOptions; 2] {
    let min_acks = ReadOptions { min_acks: Some(most as u64), ..ReadOptions::default() };
    let nodes = followers - least.min(followers) + 1;
    [min_acks, ReadOptions { quorum: Some(nodes as u64), ..ReadOptions::default() }]
}

fn is_whole(status: &ClusterView) -> bool {
    status.condition == Condition::Healthy
}

fn is_deposed(status: &ClusterView) -> bool {
    status.message.as_ref().is_some_and(|message| message.contains("has taken over"))
}

/// The write that a value names. Its text must be the very one that was written.
fn op_of(value: &Value) -> OpId {
    let id = json_text::number_in(value.as_str()).expect("values carry numbers");
    assert_eq!(value.as_str(), json_text::carrying(id), "the text of a value has changed");
    id
}

/// What a node holds; nothing, if it is not complete.
fn data_of(node: &Replication) -> Option<BTreeMap<usize, (Version, OpId)>> {
    let page = node.page("k", None, 1_000).ok()?;
    let entries = page.iter().map(|entry| {
        let key = json_text::key_number(&entry.key).expect("keys have a number");
        let value = entry.change.value().expect("pages hold live entries");
        (key, (entry.version, op_of(value)))
    });
    Some(entries.collect())
}
