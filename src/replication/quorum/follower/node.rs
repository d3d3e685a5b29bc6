//! A follower as a node: its pure state ([`super::state`]) behind a lock, and the reads that wait on it.
//!
//! It receives the messages of a leader, reads from the last complete store, and reports its status. The pure state
//! decides what a message changes.

mod contact;
mod messages;
mod salvage;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::disk::{DiskSettings, FollowerDisk};
use super::state::{FORMER, Follower};
use crate::config::Limits;
use crate::input::QuorumSize;
use crate::machine::Machine;
use crate::machine::ages_file::{AgesOf, SavedAges};
use crate::machine::hash_check::{HashCheck, Held, Replica, compare_states};
use crate::mode::Mode;
use crate::reason::{Reason, Unavailable};
use crate::replication::backup::Viewed;
use crate::replication::flow::waiting::WaitingReads;
use crate::replication::outcome::{Found, ReadError, ReadOptions, check_read_quorum, millis};
use crate::replication::quorum::DurabilityStatus;
use crate::replication::quorum::Environment;
use crate::replication::quorum::read_quorum::{KnownNodes, read_quorum};
use crate::replication::status::Timing;
use crate::replication::status::{ClusterView, Condition, ModeStatus, NodeState, NodeView, Role};
use crate::storage::StorageStatus;
use crate::store::{Graces, Store, Version};
use crate::wire::{Addressee, Epoch, Incarnation, PeekReply, PeekRequest, PeerPath, Versions, call};

/// A follower's pure state behind its lock, and the reads that wait on it.
pub struct FollowerNode {
    limits: Limits,
    env: Environment,
    incarnation: Incarnation,
    core: Mutex<FollowerCore>,
    changed: Notify,
    waiting_reads: WaitingReads,
    pub(crate) machine: Machine,
    disk: Option<FollowerDisk>,
    /// What the file `ages` said of the data that it has loaded.
    saved_ages: SavedAges,
    /// `CLUSTER_NAME`.
    cluster_name: Option<String>,
}

struct FollowerCore {
    follower: Follower,
    last_contact: Option<Instant>,
    /// The time between the leader's heartbeats. Until one has told it, this node's own setting stands in.
    leader_interval: Duration,
    /// The version up to which everything is final, according to the last heartbeat.
    stable: Version,
    /// How far the data went that this node has loaded from its disk.
    loaded: Option<(Epoch, Version)>,
    /// What the last heartbeat said of outages, and its epoch.
    graces: Option<(Epoch, Graces)>,
    /// A whole snapshot has replaced the store, and may not be on disk yet.
    is_replaced: bool,
}

impl FollowerNode {
    /// Starts an empty follower without a disk. It waits for a leader.
    pub fn start(limits: Limits, cluster_name: Option<String>, env: Environment) -> Arc<FollowerNode> {
        FollowerNode::new(limits, env).run(cluster_name)
    }

    /// Starts a follower with what its data directory holds. The error says what to do.
    pub async fn start_with_disk(
        limits: Limits,
        disk: DiskSettings,
        cluster_name: Option<String>,
        env: Environment,
    ) -> Result<Arc<FollowerNode>, String> {
        let node = FollowerNode::open(limits, env, disk).await?.run(cluster_name);
        let keeper = node.clone();
        node.env.tasks.spawn_until_stopped("disk", async move { keeper.keep_disk().await });
        Ok(node)
    }

    /// Starts the tasks that every follower has.
    fn run(self, cluster_name: Option<String>) -> Arc<FollowerNode> {
        let node = Arc::new(FollowerNode { cluster_name, ..self });
        node.env.tasks.spawn_until_stopped("hash check", compare_states(node.clone()));
        node.env.tasks.spawn_until_stopped("watch contact", node.clone().monitor_contact());
        node
    }

    /// An empty follower.
    fn new(limits: Limits, env: Environment) -> FollowerNode {
        let incarnation = Incarnation(fastrand::Rng::with_seed(env.seed).u64(1..));
        let waiting_reads = WaitingReads::new(limits.max_waiting_reads);
        // It applies entries out of order, so it has no key history.
        let machine = Machine::new(Mode::Quorum, &limits, 0);
        env.tasks.spawn_until_stopped("watches", machine.watches.clone().dispatch());
        let follower = Follower::new(env.node_id.clone(), incarnation, machine.clone());
        let leader_interval = limits.heartbeat_interval;
        FollowerNode {
            limits,
            env,
            incarnation,
            core: Mutex::new(FollowerCore {
                follower,
                last_contact: None,
                leader_interval,
                stable: 0,
                loaded: None,
                graces: None,
                is_replaced: false,
            }),
            changed: Notify::new(),
            waiting_reads,
            machine,
            disk: None,
            saved_ages: SavedAges::default(),
            cluster_name: None,
        }
    }

    /// A follower with what its data directory holds. The error says what to do.
    pub(super) async fn open(
        limits: Limits,
        env: Environment,
        settings: DiskSettings,
    ) -> Result<FollowerNode, String> {
        let node = FollowerNode::new(limits, env);
        let core = node.core.into_inner();
        let worker = settings.disk.clone();
        let (disk, follower) =
            FollowerDisk::open(settings, &node.limits, core.follower, node.incarnation).await?;
        let own = (node.incarnation.0, node.env.node_id.clone(), node.env.advertise.to_string());
        let kept = node.machine.hash_check.keep_in(disk.directory(), &worker, own);
        let directory = disk.directory().path();
        kept.map_err(|error| format!("the data directory {} cannot be used: {error}", directory.display()))?;
        match follower.position() {
            Some((epoch, version)) => tracing::info!(%epoch, version, "the data directory is loaded"),
            None => node.machine.hash_check.clear(),
        }

        let loaded = follower.position();
        let saved_ages = match loaded {
            Some((epoch, _)) => disk.ages.load(&AgesOf { cluster_id: None, epoch: Some(epoch) }),
            None => SavedAges::default(),
        };
        Ok(FollowerNode {
            core: Mutex::new(FollowerCore { follower, loaded, ..core }),
            disk: Some(disk),
            saved_ages,
            ..node
        })
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn versions(&self) -> Versions {
        self.env.transport.versions()
    }

    pub(crate) fn cluster_id(&self) -> Option<Incarnation> {
        self.core.lock().follower.cluster_id()
    }

    pub(crate) fn history_id(&self) -> Option<Incarnation> {
        self.core.lock().follower.history_id()
    }

    pub(crate) fn leader_url(&self) -> Option<String> {
        self.core.lock().follower.leader().map(ToString::to_string)
    }

    /// The last complete store and the version up to which it holds everything.
    pub(crate) fn complete_store(&self) -> Result<(Arc<Store>, Version), Unavailable> {
        self.machine.hash_check.check_trusted()?;
        let core = self.core.lock();
        match core.follower.complete() {
            // The caller reads without the lock, and its clone outlives a snapshot that replaces the store meanwhile.
            Some((store, _, through)) => Ok((store.clone(), through)),
            None => Err(Unavailable::new(
                Reason::Incomplete,
                "this node is not in sync yet: no leader has brought it up to date since its start",
            )),
        }
    }

    /// Opens a view of the last complete store, and waits until every version of it is held. If a snapshot replaces
    /// that store meanwhile, its missing versions never arrive, and the new store is viewed instead.
    pub(crate) async fn view(&self, prefix: &str, preserved_bytes_max: usize) -> Result<Viewed, Unavailable> {
        let deadline = Instant::now() + self.limits.read_timeout;
        loop {
            self.complete_store()?;
            let opened = self.core.lock().follower.open_view(prefix, preserved_bytes_max);
            // A complete store is kept until another one replaces it.
            let Some((view, epoch)) = opened else { continue };
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                // Registered before the state is read: a change in between would be missed.
                changed.as_mut().enable();
                let through = {
                    let core = self.core.lock();
                    let complete = core.follower.complete();
                    // A new leader may have added to the same store only what it lacked: of a key that was written again, that is not
                    // the version which the view waits for.
                    let is_same = |(store, now, _): &(&Arc<Store>, Epoch, Version)| {
                        Arc::ptr_eq(store, view.store()) && *now == epoch
                    };
                    match complete.filter(is_same) {
                        Some((_, _, through)) => through,
                        None => break,
                    }
                };
                if through >= view.at() {
                    return Ok(Viewed::of_epoch(view, epoch));
                }
                if timeout_at(deadline, changed).await.is_err() {
                    let message = format!(
                        "this node holds every write up to {through} only, and some above, up to {}: the leader has not \
                         sent the rest within READ_TIMEOUT; try again, or ask another node",
                        view.at()
                    );
                    return Err(Unavailable::new(Reason::NotCaughtUp, message));
                }
            }
        }
    }

    /// Every version up to this one is held.
    pub(crate) fn version(&self) -> Version {
        self.core.lock().follower.applied_through()
    }

    /// The version that this follower has loaded from its disk, while it is in that epoch. What it has missed
    /// comes in a snapshot, with which its feed begins anew.
    pub(crate) fn recovered(&self) -> Version {
        let core = self.core.lock();
        match (core.loaded, core.follower.position()) {
            (Some((loaded, version)), Some((epoch, _))) if loaded == epoch => version,
            _ => 0,
        }
    }

    /// Checks that this follower holds a whole store of the epoch that it follows.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        self.machine.hash_check.check_trusted()?;
        if let Some(lost) = self.disk.as_ref().and_then(FollowerDisk::lost) {
            return Err(Unavailable::new(Reason::Overloaded, lost));
        }
        let core = self.core.lock();
        if core.follower.is_former() && core.follower.is_current() {
            return Err(Unavailable::new(
                Reason::Removed,
                format!("{FORMER}: stop this one, or add it again"),
            ));
        }
        if core.follower.is_current() {
            return Ok(());
        }
        Err(Unavailable::new(Reason::Incomplete, "this node is not in sync with its leader yet"))
    }

    /// The same check, once it has looked at its disk and caught up.
    pub(crate) async fn ready_in_sync(&self, deadline: Instant) -> Result<(), Unavailable> {
        if let Some(disk) = &self.disk {
            _ = timeout_at(deadline, disk.check()).await;
        }
        self.ready()?;
        self.catch_up(deadline).await
    }

    pub(crate) fn node_id(&self) -> &str {
        &self.env.node_id
    }

    /// The address at which others reach it, as far as it knows.
    pub(crate) fn url(&self) -> String {
        self.env.advertise.to_string()
    }

    /// The quorum of the leader's epoch, once it is known.
    pub(crate) fn write_quorum(&self) -> Option<usize> {
        self.core.lock().follower.membership().map(|membership| membership.write_quorum)
    }

    /// The number of heartbeats that should have arrived in this time.
    pub(crate) fn missed(&self, since_contact_ms: u64) -> u32 {
        let interval_ms = millis(self.core.lock().leader_interval);
        u32::try_from(since_contact_ms / interval_ms.max(1)).unwrap_or(u32::MAX)
    }

    /// Missed heartbeats in a row after which the leader counts as down.
    pub(crate) fn missed_max(&self) -> u32 {
        self.limits.max_missed_heartbeats
    }

    /// Reads a key from the last complete store.
    pub(crate) fn read_own_copy(&self, key: &str) -> Result<Found, ReadError> {
        let (store, _) = self.complete_store().map_err(ReadError::Unavailable)?;
        Found::live(store.get(key)).ok_or(ReadError::KeyNotFound)
    }

    /// The error for a read that only the leader serves.
    pub(crate) fn not_leader(&self) -> ReadError {
        ReadError::NotLeader { leader: self.leader_url() }
    }

    pub(crate) async fn read(&self, key: &str, options: ReadOptions) -> Result<Found, ReadError> {
        if options.min_acks.is_some() {
            return Err(self.not_leader());
        }
        let deadline = Instant::now() + self.limits.read_timeout;
        if let Some(min_version) = options.min_version {
            self.wait_for(min_version, deadline).await?;
        }
        let Some(asked) = options.quorum else { return self.read_own_copy(key) };
        // Refused before it takes a place.
        self.complete_store().map_err(ReadError::Unavailable)?;
        let nodes = self.known_nodes();
        let count = usize::from(nodes.leader.is_some()) + nodes.followers.len();
        if QuorumSize(asked) == QuorumSize::ALL && (nodes.leader.is_none() || nodes.followers.is_empty()) {
            let message = "quorum=all: this follower has not yet heard from its leader which nodes there are; try again";
            return Err(ReadError::Unavailable(Unavailable::new(Reason::QuorumNotReached, message)));
        }
        let wanted = check_read_quorum(asked, count.max(1))?;
        let _place = self.waiting_reads.enter().map_err(ReadError::Unavailable)?;
        let own = async { self.core.lock().follower.peek(key) };
        read_quorum(&*self.env.transport, key, wanted, own.boxed(), nodes, deadline).await
    }

    /// Every node of the cluster, this one included: it does not know the address that the leader uses for it, and two
    /// answers from one node count once.
    fn known_nodes(&self) -> KnownNodes {
        let core = self.core.lock();
        KnownNodes {
            history: core.follower.history_id(),
            leader: core.follower.leader().cloned(),
            followers: core.follower.followers().to_vec(),
        }
    }

    /// Waits until it holds everything that the leader had when it was asked.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), Unavailable> {
        let behind = |what: String| Unavailable::new(Reason::NotCaughtUp, what);
        let leader = self.core.lock().follower.leader().cloned();
        let leader =
            leader.ok_or_else(|| behind("this node has not heard from its leader yet".to_owned()))?;
        // The answer names the last version of the leader, whatever it holds for the key.
        let request = PeekRequest { key: String::new() };
        let time_limit = deadline.saturating_duration_since(Instant::now());
        let asked =
            call(&*self.env.transport, &leader, Addressee::Anyone, PeerPath::Peek, &request, time_limit);
        let reply: PeekReply = asked
            .await
            .map_err(|error| behind(format!("the leader at {leader} does not respond: {error}")))?;
        if reply.is_foreign(self.history_id()) {
            return Err(behind(format!("the leader at {leader} is of another cluster or history")));
        }
        self.wait_for(reply.applied_through, deadline).await.map_err(|error| behind(error.to_string()))
    }

    async fn wait_for(&self, min_version: Version, deadline: Instant) -> Result<(), ReadError> {
        let _place = self.waiting_reads.enter().map_err(ReadError::Unavailable)?;
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Registered before the state is read, as above.
            changed.as_mut().enable();
            let (_, version) = self.complete_store().map_err(ReadError::Unavailable)?;
            if version >= min_version {
                return Ok(());
            }
            if timeout_at(deadline, changed).await.is_err() {
                return Err(ReadError::NotCaughtUp { version, min_version });
            }
        }
    }

    /// The state of its data directory, if it has one.
    pub(crate) fn storage(&self) -> Option<StorageStatus> {
        let footprint = self.core.lock().follower.footprint();
        self.disk.as_ref().map(|disk| disk.status(footprint))
    }

    /// The files in which this node has set data aside.
    pub(crate) fn given_up_files(&self) -> Vec<String> {
        self.disk.as_ref().map(FollowerDisk::given_up_files).unwrap_or_default()
    }

    /// The syncs of its disk, if it has one.
    pub(crate) fn timing(&self) -> Timing {
        self.disk.as_ref().map(FollowerDisk::timing).unwrap_or_default()
    }

    /// What it knows of its own disk, and of its leader's settings.
    pub(crate) fn durability(&self) -> DurabilityStatus {
        let synced_version = self.disk.as_ref().map(|disk| disk.synced().map_or(0, |(_, through)| through));
        DurabilityStatus::Follower { synced_version, terms: self.core.lock().follower.known_terms() }
    }

    pub(crate) fn status(&self) -> ClusterView {
        let core = self.core.lock();
        let since_contact = core.last_contact.map(|at| at.elapsed());
        let time_limit = self.silence_max(&core);
        let lost = self.disk.as_ref().and_then(FollowerDisk::lost);
        let damaged = self.disk.as_ref().filter(|disk| disk.damage().is_some());
        let (condition, message) = match (core.follower.complete(), since_contact) {
            _ if lost.is_some() => (Condition::Degraded, lost),
            _ if damaged.is_some() => (Condition::Degraded, damaged.and_then(FollowerDisk::problem)),
            (None, _) if core.follower.is_loaded() => (
                Condition::Recovering,
                Some("has loaded its data from disk: waits for a leader to bring it up to date".into()),
            ),
            (None, _) => {
                (Condition::Recovering, Some("not in sync yet: waits for a leader's snapshot".into()))
            }
            (_, Some(time)) if time > time_limit && core.follower.is_former() => {
                (Condition::Degraded, Some(FORMER.into()))
            }
            (_, Some(time)) if time > time_limit => {
                (Condition::Degraded, Some(format!("no message from the leader for {} ms", time.as_millis())))
            }
            _ if !core.follower.is_current() => (
                Condition::Degraded,
                Some("serves the store of an earlier epoch: a new leader is bringing it up to date".into()),
            ),
            _ => match self.disk.as_ref().and_then(FollowerDisk::problem) {
                None => (Condition::Healthy, None),
                problem => (Condition::Degraded, problem),
            },
        };
        let version = core.follower.applied_through();
        let leader = core.follower.leader().map(ToString::to_string);
        let mode = ModeStatus::Follower {
            epoch: core.follower.promised(),
            data_epoch: core.follower.complete().map(|(_, epoch, _)| epoch),
        };
        // `ready` and `write_quorum` take this lock again below, and it is not reentrant.
        drop(core);

        let last_contact_ms = since_contact.map(millis);
        let missed = last_contact_ms.map(|since_contact_ms| self.missed(since_contact_ms));
        let leading = leader.clone().map(|url| NodeView {
            is_replica: false,
            node_id: None,
            url,
            role: Role::Leader,
            state: match missed {
                Some(missed) if missed < self.missed_max() => NodeState::Up,
                _ => NodeState::Down,
            },
            position: None,
            lag: None,
            missed_heartbeats: missed,
            last_contact_ms,
            problem: None,
        });
        let own = NodeView {
            is_replica: false,
            node_id: Some(self.node_id().to_owned()),
            url: self.url(),
            role: Role::Follower,
            state: if self.ready().is_ok() { NodeState::Up } else { NodeState::CatchingUp },
            position: Some(version),
            lag: None,
            missed_heartbeats: Some(0),
            last_contact_ms: Some(0),
            problem: None,
        };
        ClusterView {
            waits_for: None,
            condition,
            message,
            role: Role::Follower,
            version,
            leader,
            last_contact_ms,
            write_quorum: self.write_quorum(),
            nodes: leading.into_iter().chain([own]).collect(),
            mode,
        }
    }
}

impl Replica for FollowerNode {
    fn hash_check(&self) -> &HashCheck {
        &self.machine.hash_check
    }

    /// The last complete store, even if a majority contradicts it.
    fn held(&self) -> Option<Held> {
        let core = self.core.lock();
        let (store, epoch, through) = core.follower.complete()?;
        Some(Held { store: store.clone(), through, epoch: Some(epoch) })
    }
}
