//! A node of quorum mode as the rest of the program sees it: a leader or a follower, fixed at start.
//!
//! Every call goes to the one or the other. What a leader does with reads and with questions about itself is here as
//! well; the follower's side of it is in [`follower`](super::follower).

mod hash_check;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::delay::DelayRange;
use super::follower::FollowerNode;
use super::leader::Leader;
use super::{DiskSettings, DurabilityStatus, Environment, LeaderSettings, PossibleLoss, start};
use crate::config::{Limits, MemoryConfig};
use crate::machine::Machine;
use crate::machine::hash_check::{HashCheck, PeekOrHash, Replica, compare_states};
use crate::machine::key_history::HistoryView;
use crate::machine::watch::WatchPlace;
use crate::mode::{Durability, Mode};
use crate::observe::Acknowledgement;
use crate::observe::fsyncs::TimedWrite;
use crate::reason::{Reason, Unavailable};
use crate::replication::backup::{Lineage, Viewed};
use crate::replication::history::{LogError, LogPage, LogRange};
use crate::replication::outcome::{
    Committed, Found, Page, ReadError, ReadOptions, Request, Write, WriteFailure, Written,
};
use crate::replication::rows::{NotLeading, RecordedRows};
use crate::replication::status::Timing;
use crate::replication::status::{ClusterView, Role};
use crate::storage::StorageStatus;
use crate::store::{Action, Key, LeaseId, PROBE_PREFIX, Store, Version};
use crate::tasks::Tasks;
use crate::wire::{
    Epoch, Incarnation, PeerMark, PeerPath, Refusal, RefusalReason, Versions, encode, parse_message,
    wrong_mode,
};

/// A node of quorum mode. Cheap to clone.
#[derive(Clone)]
pub struct Quorum(Arc<Side>);

enum Side {
    Leader(Arc<Leader>),
    Follower(Box<FollowerNode>),
}

impl Quorum {
    /// A leader. It starts to recover at once.
    pub fn start_leader(
        settings: LeaderSettings,
        durability: Durability,
        memory: MemoryConfig,
        cluster_name: Option<String>,
        env: Environment,
    ) -> Quorum {
        let mut shared = Leader::new(settings, durability, memory, env);
        shared.cluster_name = cluster_name;
        let shared = Arc::new(shared);
        shared.env.tasks.spawn_until_stopped("recovery", start::recover(shared.clone()));
        shared.env.tasks.spawn_until_stopped("watches", shared.machine.watches.clone().dispatch());
        shared.env.tasks.spawn_until_stopped("sweep", shared.clone().sweep_leftovers());
        if let Some(file) = shared.settings.file.clone() {
            shared.env.tasks.spawn_until_stopped("leader file", shared.clone().keep_file(file));
        }
        let tasks = shared.env.tasks.clone();
        Quorum::start(Side::Leader(shared), &tasks)
    }

    fn start(side: Side, tasks: &Tasks) -> Quorum {
        let side = Arc::new(side);
        let quorum = Quorum(side.clone());
        tasks.spawn_until_stopped("hash check", compare_states(side.clone()));
        tasks.spawn_until_stopped("watch contact", async move {
            match &*side {
                Side::Leader(shared) => shared.monitor_contact().await,
                Side::Follower(node) => node.monitor_contact().await,
            }
        });
        quorum
    }

    /// The machine that this node's entries feed.
    pub(crate) fn machine(&self) -> &Machine {
        match &*self.0 {
            Side::Leader(shared) => &shared.machine,
            Side::Follower(node) => &node.machine,
        }
    }

    /// The bytes of a leader's backlog.
    pub(crate) fn log_bytes(&self) -> usize {
        match &*self.0 {
            Side::Leader(shared) => shared.core.lock().backlog.bytes(),
            Side::Follower(_) => 0,
        }
    }

    /// The version of a key at a follower of this leader: see [`Leader::peek_at`].
    pub(crate) async fn peek_at(&self, follower: Arc<str>, key: Key) -> Option<Version> {
        match &*self.0 {
            Side::Leader(shared) => shared.peek_at(follower, key).await,
            Side::Follower(_) => None,
        }
    }

    /// Changes how many followers a write waits for, at a leader that serves.
    pub async fn set_write_quorum(&self, quorum: usize) -> Result<(), Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => shared.set_write_quorum(quorum).await,
            Side::Follower(node) => Err(only_the_leader(node.leader_url())),
        }
    }

    /// The delays that are injected before entries leave: the shortest and the longest.
    pub(crate) fn delays(&self) -> Result<(Duration, Duration), Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => {
                let range = shared.core.lock().delays.range();
                Ok((range.min, range.max))
            }
            Side::Follower(node) => Err(only_the_leader(node.leader_url())),
        }
    }

    /// Changes them, from the next write on.
    pub(crate) fn set_delays(&self, min: Duration, max: Duration) -> Result<(), Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => {
                shared.core.lock().delays.set_range(DelayRange { min, max });
                Ok(())
            }
            Side::Follower(node) => Err(only_the_leader(node.leader_url())),
        }
    }

    /// A blank follower. It waits for a leader.
    pub fn start_follower(limits: Limits, cluster_name: Option<String>, env: Environment) -> Quorum {
        let tasks = env.tasks.clone();
        let mut node = Box::new(FollowerNode::new(limits, env));
        node.cluster_name = cluster_name;
        Quorum::start(Side::Follower(node), &tasks)
    }

    /// A follower that keeps its data on disk, with what its directory holds. The error says what to do.
    pub async fn open_follower(
        limits: Limits,
        disk: DiskSettings,
        cluster_name: Option<String>,
        env: Environment,
    ) -> Result<Quorum, String> {
        let tasks = env.tasks.clone();
        let mut node = Box::new(FollowerNode::open(limits, env, disk).await?);
        node.cluster_name = cluster_name;
        let quorum = Quorum::start(Side::Follower(node), &tasks);
        let side = quorum.0.clone();
        tasks.spawn_until_stopped("disk", async move {
            if let Side::Follower(node) = &*side {
                node.keep_disk().await;
            }
        });
        Ok(quorum)
    }

    /// Stops a follower cleanly: it accepts nothing more, and syncs all that it has acknowledged. Its tasks must still run.
    pub async fn close(&self) {
        if let Side::Follower(node) = &*self.0 {
            node.close().await;
        }
    }

    /// The `memory` writes that the start of this leader may have missed.
    pub fn possible_loss(&self) -> Option<PossibleLoss> {
        match &*self.0 {
            Side::Leader(shared) => shared.core.lock().findings.possible_loss,
            Side::Follower(_) => None,
        }
    }

    /// The disks as this node sees them.
    pub(crate) fn durability(&self) -> DurabilityStatus {
        match &*self.0 {
            Side::Leader(shared) => DurabilityStatus::Leader(shared.durability()),
            Side::Follower(node) => node.durability(),
        }
    }

    /// See [`Leader::timed_writes`]. A follower has none.
    pub(crate) fn timed_writes(&self) -> Vec<TimedWrite> {
        match &*self.0 {
            Side::Leader(shared) => shared.timed_writes(),
            Side::Follower(_) => Vec::new(),
        }
    }

    /// The round trips of a leader, or the syncs of a follower.
    pub(crate) fn timing(&self) -> Timing {
        match &*self.0 {
            Side::Leader(shared) => shared.timing(),
            Side::Follower(node) => node.timing(),
        }
    }

    /// The data directory of a follower that has one.
    pub(crate) fn storage(&self) -> Option<StorageStatus> {
        match &*self.0 {
            Side::Leader(_) => None,
            Side::Follower(node) => node.storage(),
        }
    }

    /// See [`Leader::wait_for_start`]. `needed` gets the number of all followers. At a follower nothing waits,
    /// because its clients can ask another node.
    pub(crate) fn wait_for_start(&self, needed: impl FnOnce(usize) -> usize) -> Option<BoxFuture<'_, ()>> {
        match &*self.0 {
            Side::Leader(shared) => shared.wait_for_start(needed(shared.follower_count())),
            Side::Follower(_) => None,
        }
    }

    /// Carries out a change and waits for its quorum.
    pub async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        let shared = match &*self.0 {
            Side::Leader(shared) => shared,
            Side::Follower(node) => return Err(WriteFailure::NotLeader { leader: node.leader_url() }),
        };
        let asked = request.durability.unwrap_or(shared.default_durability());
        // Nobody misses a probe. So no later write has to save it, and no later leader to look for it.
        let is_probe = matches!(&request.action, Action::Write(write) if write.key.starts_with(PROBE_PREFIX));
        let durability = if is_probe { asked } else { shared.durability_of(asked).await };
        let committed = shared.submit(request, durability).await?;
        if !is_probe {
            shared.note_acknowledged(committed.written.version, asked);
        }
        Ok(committed)
    }

    /// Stores a write and waits for its quorum.
    pub async fn write(&self, write: Write) -> Result<Written, WriteFailure> {
        Ok(self.submit(write.into_request(None)).await?.written)
    }

    /// Reads a key from this node's store.
    pub(crate) fn read_own_copy(&self, key: &str) -> Result<Found, ReadError> {
        match &*self.0 {
            Side::Leader(shared) => shared.read_own_copy(key),
            Side::Follower(node) => node.read_own_copy(key),
        }
    }

    /// Reads a key with the guarantees asked for.
    pub async fn read(&self, key: &str, options: ReadOptions) -> Result<Found, ReadError> {
        if options.quorum.is_some() && options.min_acks.is_some() {
            return Err(ReadError::Invalid(
                "quorum and min_acks exclude each other: ask for one of them".into(),
            ));
        }
        match &*self.0 {
            Side::Leader(shared) => shared.read(key, options).await,
            Side::Follower(node) => node.read(key, options).await,
        }
    }

    /// The followers that a write waits for; all of them, as far as a follower can tell.
    pub(crate) fn acks_of_a_write(&self) -> u64 {
        match &*self.0 {
            Side::Leader(shared) => shared.write_quorum() as u64,
            Side::Follower(_) => u64::MAX,
        }
    }

    /// Waits until `min_acks` followers hold all that a listing shows which was opened before.
    pub(crate) async fn confirm_listing(&self, min_acks: u64) -> Result<(), ReadError> {
        match &*self.0 {
            Side::Leader(shared) => shared.confirm_listing(min_acks).await,
            Side::Follower(node) => Err(ReadError::NotLeader { leader: node.leader_url() }),
        }
    }

    /// The changes that can no longer vanish, with the values that they replaced.
    pub fn key_history(&self) -> Result<HistoryView, ReadError> {
        match &*self.0 {
            Side::Leader(shared) => shared.key_history().map_err(ReadError::Unavailable),
            Side::Follower(node) => Err(ReadError::NotLeader { leader: node.leader_url() }),
        }
    }

    /// A page of this node's own live entries, in key order.
    pub fn page(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Page, Unavailable> {
        Ok(Page { entries: self.own_store()?.page(prefix, after, limit) })
    }

    /// Returns this node's store, once that was complete.
    pub(crate) fn own_store(&self) -> Result<Arc<Store>, Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => {
                shared.check_serving(&shared.core.lock())?;
                Ok(shared.store.clone())
            }
            Side::Follower(node) => Ok(node.complete_store()?.0),
        }
    }

    /// Opens a view of this node's store. It may show writes that no quorum has acknowledged yet, as a plain read may.
    pub(crate) async fn view(&self, prefix: &str, preserved_bytes_max: usize) -> Result<Viewed, Unavailable> {
        let (view, epoch) = match &*self.0 {
            Side::Leader(shared) => {
                // Versions are assigned and applied under this lock.
                let core = shared.core.lock();
                shared.check_serving(&core)?;
                (shared.store.open_view(prefix, core.version, preserved_bytes_max), core.epoch)
            }
            Side::Follower(node) => node.view(prefix, preserved_bytes_max).await?,
        };
        Ok(Viewed { view, mode: Mode::Quorum, cluster_id: None, epoch: Some(epoch.to_string()) })
    }

    /// See [`FollowerNode::salvage`].
    pub(crate) fn salvage(
        &self,
        allows_gaps: bool,
        preserved_bytes_max: usize,
    ) -> Result<Option<Viewed>, Unavailable> {
        match &*self.0 {
            Side::Leader(_) => Ok(None),
            Side::Follower(node) => node.salvage(allows_gaps, preserved_bytes_max),
        }
    }

    /// Where the data comes from, at a leader that serves.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        match &*self.0 {
            Side::Leader(shared) => shared.lineage(),
            Side::Follower(_) => None,
        }
    }

    /// The time that a key has left on this node, if it expires.
    pub(crate) fn time_left(&self, key: &str) -> Option<Duration> {
        match &*self.0 {
            Side::Leader(shared) => shared.machine.expirations.left(key),
            Side::Follower(node) => node.time_left(key),
        }
    }

    /// See [`Store::lease_at`].
    pub(crate) fn lease_at(&self, key: &str, version: Version) -> Option<LeaseId> {
        match &*self.0 {
            Side::Leader(shared) => shared.store.lease_at(key, version),
            Side::Follower(node) => node.held()?.store.lease_at(key, version),
        }
    }

    /// See [`Replication::recovered`](crate::replication::Replication::recovered).
    pub(crate) fn recovered(&self) -> Version {
        match &*self.0 {
            // Its history, backlog and feed begin above what it has adopted.
            Side::Leader(_) => 0,
            Side::Follower(node) => node.recovered(),
        }
    }

    /// Takes a place for a watch.
    pub fn enter_watch(&self) -> Result<WatchPlace, Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => shared.enter_watch(),
            Side::Follower(node) => node.enter_watch(),
        }
    }

    /// The cluster as this node sees it.
    pub fn status(&self) -> ClusterView {
        match &*self.0 {
            Side::Leader(shared) => shared.status(),
            Side::Follower(node) => node.status(),
        }
    }

    /// This node's part in the comparison of state hashes.
    pub(crate) fn hash_check(&self) -> &HashCheck {
        self.0.hash_check()
    }

    /// The versions of this node and its peers.
    pub(crate) fn versions(&self) -> Versions {
        match &*self.0 {
            Side::Leader(shared) => shared.versions.clone(),
            Side::Follower(node) => node.versions(),
        }
    }

    /// The rows of sampled writes, at the leader.
    pub(crate) fn rows(&self) -> Result<RecordedRows, NotLeading> {
        match &*self.0 {
            Side::Leader(shared) => Ok(shared.recorded_rows()),
            Side::Follower(node) => Err(NotLeading { leader: node.leader_url() }),
        }
    }

    /// The followers that have acknowledged a traced write so far.
    pub(crate) fn acknowledged_by(&self, version: Version) -> Option<Vec<Acknowledgement>> {
        match &*self.0 {
            Side::Leader(shared) => shared.env.observer.recorder().acknowledged_by(version),
            Side::Follower(_) => None,
        }
    }

    /// The files in which this node has set data aside.
    pub(crate) fn given_up_files(&self) -> Vec<String> {
        match &*self.0 {
            Side::Leader(_) => Vec::new(),
            Side::Follower(node) => node.given_up_files(),
        }
    }

    /// `CLUSTER_NAME`.
    pub(crate) fn cluster_name(&self) -> Option<&str> {
        match &*self.0 {
            Side::Leader(shared) => shared.cluster_name.as_deref(),
            Side::Follower(node) => node.cluster_name.as_deref(),
        }
    }

    /// The id of the cluster, once this node knows it.
    pub(crate) fn cluster_id(&self) -> Option<Incarnation> {
        match &*self.0 {
            Side::Leader(shared) => shared.core.lock().record.origin().cluster,
            Side::Follower(node) => node.cluster_id(),
        }
    }

    /// The id of the history that this node's store belongs to.
    pub(crate) fn history_id(&self) -> Option<Incarnation> {
        match &*self.0 {
            Side::Leader(shared) => shared.core.lock().record.origin().history(),
            Side::Follower(node) => node.history_id(),
        }
    }

    /// The address of the leader, as far as this node knows.
    pub(crate) fn leader_url(&self) -> Option<String> {
        match &*self.0 {
            Side::Leader(shared) => Some(shared.env.advertise.to_string()),
            Side::Follower(node) => node.status().leader,
        }
    }

    /// The role of this node.
    pub(crate) fn role(&self) -> Role {
        match &*self.0 {
            Side::Leader(_) => Role::Leader,
            Side::Follower(_) => Role::Follower,
        }
    }

    /// Leader: the last version assigned. Follower: every version up to this one is held.
    pub(crate) fn version(&self) -> Version {
        match &*self.0 {
            Side::Leader(shared) => shared.core.lock().version,
            Side::Follower(node) => node.version(),
        }
    }

    /// Checks that this node can do its job now.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => shared.ready(),
            Side::Follower(node) => node.ready(),
        }
    }

    /// The same, once it has caught up.
    pub async fn ready_in_sync(&self, deadline: Instant) -> Result<(), Unavailable> {
        if let Side::Follower(node) = &*self.0 {
            _ = tokio::time::timeout_at(deadline, node.check_disk()).await;
        }
        self.ready()?;
        self.catch_up(deadline).await
    }

    /// Returns `Ok` if the leader would accept a write now, and else the reason. A follower never accepts any, and returns `Ok`.
    pub(crate) fn takes_writes(&self) -> Result<(), Unavailable> {
        match &*self.0 {
            Side::Leader(shared) => shared.takes_writes(),
            Side::Follower(_) => Ok(()),
        }
    }

    /// Waits until this node has everything that its leader had when it was asked.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), Unavailable> {
        match &*self.0 {
            Side::Leader(_) => Ok(()),
            Side::Follower(node) => node.catch_up(deadline).await,
        }
    }

    /// The mark with which this node signs its answers to other nodes.
    pub fn mark(&self) -> PeerMark {
        let incarnation = match &*self.0 {
            Side::Leader(shared) => shared.incarnation,
            Side::Follower(node) => node.incarnation(),
        };
        PeerMark { node: incarnation.0, cluster: String::new() }
    }

    /// Handles a message from another node.
    pub async fn handle(&self, path: PeerPath, body: Bytes) -> Result<Bytes, Refusal> {
        match &*self.0 {
            Side::Leader(shared) => match path {
                PeerPath::Peek => {
                    let request: PeekOrHash = parse_message(&body)?;
                    // In a box: its future would make that of every message larger, and futures are copied.
                    Box::pin(shared.peek(&request.key)).await.map(|reply| encode(&reply))
                }
                PeerPath::Replicate
                | PeerPath::Heartbeat
                | PeerPath::Promise
                | PeerPath::Snapshot
                | PeerPath::Pull => Err(Refusal::new(
                    RefusalReason::NotFollower,
                    "this node is a leader and rejects the messages of another: check FOLLOWERS there",
                )),
                _ => Err(wrong_mode("quorum", "raft")),
            },
            Side::Follower(node) => node.handle(path, &body).await,
        }
    }

    /// Lets a leader that starts go on without the followers it waits for, giving up what only `epoch` may have held.
    pub fn accept_loss(&self, epoch: Epoch) -> Result<(), Unavailable> {
        let Side::Leader(shared) = &*self.0 else {
            return Err(Unavailable::new(
                Reason::NotRecovering,
                "this node is a follower: only a leader that starts can accept a loss",
            ));
        };
        shared.accept_loss(epoch)
    }

    /// A part of what the backlog holds.
    pub(crate) fn log(&self, range: LogRange) -> Result<LogPage, LogError> {
        match &*self.0 {
            Side::Leader(shared) => shared.log(range),
            Side::Follower(node) => Err(LogError::NotLeader { leader: node.leader_url() }),
        }
    }
}

fn only_the_leader(leader: Option<String>) -> Unavailable {
    let where_to = leader.map_or("and knows none".to_owned(), |leader| format!("ask {leader}"));
    Unavailable::new(
        Reason::NoLeader,
        format!("only the leader has these settings, and this node is a follower: {where_to}"),
    )
}
