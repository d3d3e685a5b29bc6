//! The two replication modes, with one interface.
//!
//! *Quorum mode* ([`quorum`]): a fixed leader. A write is acknowledged once `WRITE_QUORUM` followers hold it, in
//! memory or on disk. It survives the loss of that many nodes at once, whichever they are, and on disk a power cut
//! of all.
//!
//! *Raft mode* ([`raft`]): an elected leader and a log on disk. A write is acknowledged once a majority has it on
//! disk. It survives the loss of any minority, and a power cut of all members.
//!
//! A mode decides the order of the entries, their durability, and whether this node may serve. What follows from
//! an entry is the [`Machine`]'s. The other modules here are what the modes share: they know no mode, and no mode
//! knows the other.

pub(crate) mod ancestry;
pub mod backup;
pub(crate) mod capacity;
pub(crate) mod flow;
pub mod history;
pub(crate) mod intents;
pub mod outcome;
pub mod quorum;
pub mod raft;
pub(crate) mod rows;
pub mod status;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::input::QuorumSize;
use crate::machine::Machine;
use crate::reason::{Reason, Unavailable};
use crate::storage::StorageStatus;
use crate::store::{Key, Version};
use crate::wire::{PeerMark, PeerPath, Refusal, Versions};
use backup::Viewed;
use history::{Applied, LogError, LogPage, LogRange};
use outcome::{Committed, Found, Guarantees, ReadError, ReadOptions, Reads, Request, WriteFailure};
use quorum::{DurabilityStatus, FollowerNode, Leader};
use raft::Raft;
use rows::{NotLeading, RecordedRows};
pub(crate) use status::verdict::{Evidence, LeaderReport, RestartAdvice, Writes, WritesState};
use status::{ClusterView, Role, Timing};

/// A node's part in replication. Cheap to clone.
///
/// Its methods are what every node can be asked. For what only one kind can do, match on it.
#[derive(Clone)]
pub enum Replication {
    /// The leader of quorum mode.
    Leader(Arc<Leader>),
    /// A follower in quorum mode.
    Follower(Arc<FollowerNode>),
    /// A member in raft mode, whatever its role.
    Raft(Raft),
}

/// Writes and reads.
impl Replication {
    /// Carries out a change and waits for its quorum. Every change of the data enters here, and so does a
    /// transaction that only reads, which each mode serves as a linearizable read.
    pub async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        match self {
            Self::Leader(leader) => leader.serve_write(request).await,
            Self::Follower(follower) => Err(WriteFailure::NotLeader { leader: follower.leader_url() }),
            Self::Raft(raft) => Box::pin(raft.submit(request)).await,
        }
    }

    /// Reads a key with the guarantees asked for.
    pub async fn read(&self, key: &str, guarantees: impl Into<Guarantees>) -> Result<Found, ReadError> {
        let Guarantees { options, trusts_lease } = guarantees.into();

        // Most reads ask for no guarantee. They seldom wait, so they need not hold the state of a wait.
        if options == ReadOptions::default() {
            self.apply_own_writes(Reads::Key(key)).await;
            return match self {
                Self::Leader(leader) => leader.read_own_copy(key),
                Self::Follower(follower) => follower.read_own_copy(key),
                Self::Raft(raft) => raft.read_own_copy(key),
            };
        }

        // The quorum of a read counts the leader too.
        if let Some(asked) = options.quorum
            && let Some(start) = self.wait_for_start(|all| QuorumSize(asked).of(all + 1).saturating_sub(1))
        {
            start.await;
        }

        match self {
            Self::Raft(raft) if trusts_lease => Box::pin(raft.read_on_lease(key, options)).await,
            Self::Raft(raft) => Box::pin(raft.read(key, options)).await,
            _ if options.quorum.is_some() && options.min_acks.is_some() => {
                Err(ReadError::Invalid("quorum and min_acks exclude each other: ask for one of them".into()))
            }
            Self::Leader(leader) => Box::pin(leader.read(key, options)).await,
            Self::Follower(follower) => Box::pin(follower.read(key, options)).await,
        }
    }

    /// Calls `open`, which opens a listing, so that the listing has the guarantees asked for. `quorum` is none of
    /// them.
    pub(crate) async fn list_with<T, E: From<ReadError>>(
        &self,
        reads: Reads<'_>,
        mut guarantees: Guarantees,
        open: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        // `min_acks` concerns what was read, and the other options the state before the read.
        let min_acks = if self.is_raft() { None } else { guarantees.options.min_acks.take() };
        if guarantees.options != ReadOptions::default() {
            self.confirm(guarantees).await?;
        }
        if !guarantees.options.is_linearizable {
            self.apply_own_writes(reads).await;
        }

        let listing = open.await?;
        match (self, min_acks) {
            (Self::Leader(leader), Some(min_acks)) => leader.confirm_listing(min_acks).await?,
            (Self::Follower(follower), Some(_)) => return Err(follower.not_leader().into()),
            _ => {}
        }
        Ok(listing)
    }

    /// Opens a view of this node's keys that begin with `prefix`, at one version.
    pub(crate) async fn view(&self, prefix: &str, preserved_bytes_max: usize) -> Result<Viewed, Unavailable> {
        self.apply_own_writes(Reads::Prefix(prefix)).await;
        match self {
            Self::Leader(leader) => leader.view(prefix, preserved_bytes_max),
            Self::Follower(follower) => follower.view(prefix, preserved_bytes_max).await,
            Self::Raft(raft) => raft.view(prefix, preserved_bytes_max),
        }
    }

    /// The options with which a read reflects every acknowledged write. In quorum mode only the leader serves
    /// them.
    pub(crate) fn linearizable(&self) -> ReadOptions {
        let local = ReadOptions::default();
        match self {
            Self::Leader(leader) => ReadOptions { min_acks: Some(leader.write_quorum() as u64), ..local },
            Self::Follower(_) => ReadOptions { min_acks: Some(QuorumSize::ALL.0), ..local },
            Self::Raft(_) => ReadOptions { is_linearizable: true, ..local },
        }
    }

    /// A part of the log. In quorum mode, that is the leader's backlog.
    pub(crate) async fn log(&self, range: LogRange) -> Result<LogPage, LogError> {
        match self {
            Self::Leader(leader) => leader.log(range),
            Self::Follower(follower) => Err(LogError::NotLeader { leader: follower.leader_url() }),
            Self::Raft(raft) => raft.log(range).await,
        }
    }
}

/// Whether this node may serve, and the waits until it may.
impl Replication {
    /// The machine that this node's entries feed.
    pub fn machine(&self) -> &Machine {
        match self {
            Self::Leader(leader) => &leader.machine,
            Self::Follower(follower) => &follower.machine,
            Self::Raft(raft) => raft.machine(),
        }
    }

    /// Checks that clients may read the machine's store.
    pub fn check_serving(&self) -> Result<(), Unavailable> {
        match self {
            Self::Leader(leader) => leader.check_readable(),
            Self::Follower(follower) => follower.complete_store().map(drop),
            Self::Raft(raft) => raft.check_serving(),
        }
    }

    /// The same check for a watch that has just taken its place at the machine.
    pub fn admit_watch(&self) -> Result<(), Unavailable> {
        match self {
            Self::Leader(leader) => leader.admit_watch(),
            Self::Follower(_) | Self::Raft(_) => self.check_serving(),
        }
    }

    /// The version up to which the key history may be shown. It covers every change that was acknowledged before,
    /// unless the followers of a quorum-mode leader are behind.
    pub(crate) async fn confirm_key_history(&self) -> Result<Version, ReadError> {
        match self {
            Self::Leader(leader) => match leader.confirm_listing(leader.write_quorum() as u64).await {
                Ok(()) | Err(ReadError::NotEnoughAcks { .. }) => {
                    leader.key_history_end().map_err(ReadError::Unavailable)
                }
                Err(error) => Err(error),
            },
            Self::Follower(follower) => Err(follower.not_leader()),
            Self::Raft(raft) => {
                self.confirm(self.linearizable().into()).await?;
                raft.wait_for_ages().await;
                Ok(raft.version())
            }
        }
    }

    /// Waits until this node has every write that was acknowledged before the call, and a quorum has confirmed
    /// that. A node that is cut off cannot tell from its own state.
    pub(crate) async fn confirm_fresh(&self, timeout: Duration) -> Result<(), Unavailable> {
        let confirmed = match self {
            // It has all writes unless it was replaced.
            Self::Leader(_) => {
                self.confirm(self.linearizable().into()).await.map_err(|error| error.to_string())
            }
            _ => self.catch_up(Instant::now() + timeout).await.map_err(|cause| cause.message),
        };
        confirmed.map_err(|cause| {
            Unavailable::new(Reason::NotCaughtUp, format!("this node's data may be stale ({cause})"))
        })
    }

    /// Waits until this node's store has these guarantees. It only advances, so they hold for later reads too.
    async fn confirm(&self, guarantees: Guarantees) -> Result<(), ReadError> {
        // No key is empty.
        match self.read("", guarantees).await {
            Ok(_) | Err(ReadError::KeyNotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits briefly until this node shows the writes that it has acknowledged, in that part of the store.
    pub(crate) async fn apply_own_writes(&self, reads: Reads<'_>) {
        if let Self::Raft(raft) = self
            && let Some(applied) = raft.wait_for_own_writes(reads)
        {
            applied.await;
        }
    }

    /// Waits until this node has everything that its leader had when it was asked.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), Unavailable> {
        match self {
            Self::Leader(_) => Ok(()),
            Self::Follower(follower) => follower.catch_up(deadline).await,
            Self::Raft(raft) => raft.catch_up(deadline).await,
        }
    }

    /// The wait for a quorum-mode leader or a raft founder that has just started, unless it serves. `needed` gets
    /// the number of a leader's followers, and says how many of them must be in sync too.
    pub(crate) fn wait_for_start(&self, needed: impl FnOnce(usize) -> usize) -> Option<BoxFuture<'_, ()>> {
        match self {
            Self::Leader(leader) => leader.wait_for_start(needed(leader.follower_count())),
            // Its clients can ask another node.
            Self::Follower(_) => None,
            Self::Raft(raft) => raft.wait_for_start(),
        }
    }

    /// Checks that this node can do its job now.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        match self {
            Self::Leader(leader) => leader.ready(),
            Self::Follower(follower) => follower.ready(),
            Self::Raft(raft) => raft.ready(),
        }
    }

    /// The same check, once this node has caught up and, in raft mode, has replaced any predecessor.
    pub async fn ready_in_sync(&self, deadline: Instant) -> Result<(), Unavailable> {
        match self {
            Self::Leader(leader) => leader.ready(),
            Self::Follower(follower) => follower.ready_in_sync(deadline).await,
            Self::Raft(raft) => raft.ready_in_sync(deadline).await,
        }
    }

    /// Checks that this node would accept a write now, as far as it decides that itself.
    pub(crate) fn takes_writes(&self) -> Result<(), Unavailable> {
        match self {
            Self::Leader(leader) => leader.takes_writes(),
            Self::Follower(_) => Ok(()),
            Self::Raft(raft) => raft.takes_writes(),
        }
    }
}

/// What this node knows of itself and its cluster.
impl Replication {
    /// The cluster as this node sees it.
    pub fn status(&self) -> ClusterView {
        let status = match self {
            Self::Leader(leader) => leader.status(),
            Self::Follower(follower) => follower.status(),
            Self::Raft(raft) => raft.status(),
        };

        let conflict = self.versions().conflict();
        let divergence = self.machine().hash_check.warning(status.role == Role::Leader);
        conflict.into_iter().chain(divergence).fold(status, ClusterView::degraded_above_all)
    }

    /// Returns true under `MODE=raft`.
    pub(crate) fn is_raft(&self) -> bool {
        matches!(self, Self::Raft(_))
    }

    /// Returns true at a follower in quorum mode, which can neither write nor read linearizably.
    pub(crate) fn is_quorum_follower(&self) -> bool {
        matches!(self, Self::Follower(_))
    }

    /// Returns true if this node runs as a read replica, whether it has joined or not.
    pub(crate) fn is_replica(&self) -> bool {
        matches!(self, Self::Raft(raft) if raft.is_replica())
    }

    /// [`ClusterView::role`], without the rest of the status.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Leader(_) => Role::Leader,
            Self::Follower(_) => Role::Follower,
            Self::Raft(raft) => raft.role(),
        }
    }

    /// [`ClusterView::leader`], without the rest of the status.
    pub(crate) fn leader_url(&self) -> Option<String> {
        match self {
            Self::Leader(leader) => Some(leader.url()),
            Self::Follower(follower) => follower.leader_url(),
            Self::Raft(raft) => raft.leader_url(),
        }
    }

    /// [`ClusterView::version`], without the rest of the status.
    pub(crate) fn version(&self) -> Version {
        self.applied().version
    }

    /// A version that covers every change that this node's store has shown before the call. [`Self::version`]
    /// does not while another thread applies an entry, nor at a follower that holds entries above a gap.
    pub(crate) fn store_version(&self) -> Version {
        match self {
            Self::Raft(raft) => raft.store_version(),
            _ => self.version().max(self.machine().store().highest_version()),
        }
    }

    /// How far this node's store is.
    pub(crate) fn applied(&self) -> Applied {
        match self {
            Self::Leader(leader) => Applied::in_quorum_mode(leader.version()),
            Self::Follower(follower) => Applied::in_quorum_mode(follower.version()),
            Self::Raft(raft) => raft.applied(),
        }
    }

    /// The end of the changes from before this node's start that it may still show: those of its own log, and
    /// those that it had missed. A raft member fails until it has applied them.
    pub(crate) fn recovered(&self) -> Result<Applied, Unavailable> {
        match self {
            // Its history, backlog and feed begin above what it has adopted.
            Self::Leader(_) => Ok(Applied::default()),
            Self::Follower(follower) => Ok(Applied::in_quorum_mode(follower.recovered())),
            Self::Raft(raft) => raft.recovered(),
        }
    }

    /// The id of the cluster, once this node knows it.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        match self {
            Self::Leader(leader) => leader.origin().cluster.map(|id| id.to_string()),
            Self::Follower(follower) => follower.cluster_id().map(|id| id.to_string()),
            Self::Raft(raft) => raft.cluster_id(),
        }
    }

    /// The id of the history that this node's store belongs to. Only a follower in quorum mode gets another one
    /// while it runs.
    pub(crate) fn history_id(&self) -> Option<String> {
        match self {
            Self::Leader(leader) => leader.origin().history().map(|id| id.to_string()),
            Self::Follower(follower) => follower.history_id().map(|id| id.to_string()),
            // Every loss of data founds a new cluster.
            Self::Raft(raft) => raft.cluster_id(),
        }
    }

    /// The versions of this node and its peers.
    pub(crate) fn versions(&self) -> Versions {
        match self {
            Self::Leader(leader) => leader.versions.clone(),
            Self::Follower(follower) => follower.versions(),
            Self::Raft(raft) => raft.versions(),
        }
    }

    /// The followers' disks, in quorum mode.
    pub(crate) fn durability(&self) -> Option<DurabilityStatus> {
        match self {
            Self::Leader(leader) => Some(DurabilityStatus::Leader(leader.durability())),
            Self::Follower(follower) => Some(follower.durability()),
            Self::Raft(_) => None,
        }
    }

    /// The data directory, if this node keeps data in one.
    pub(crate) fn storage(&self) -> Option<StorageStatus> {
        match self {
            Self::Leader(_) => None,
            Self::Follower(follower) => follower.storage(),
            Self::Raft(raft) => Some(raft.storage()),
        }
    }

    /// The bytes of a quorum-mode leader's backlog, or of the cache of a raft member's log.
    pub(crate) fn log_bytes(&self) -> usize {
        match self {
            Self::Leader(leader) => leader.backlog_bytes(),
            Self::Follower(_) => 0,
            Self::Raft(raft) => raft.log_bytes(),
        }
    }

    /// The round trips and fsyncs that this node has measured.
    pub(crate) fn timing(&self) -> Timing {
        match self {
            Self::Leader(leader) => leader.timing(),
            Self::Follower(follower) => follower.timing(),
            Self::Raft(raft) => raft.timing(),
        }
    }

    /// The rows of sampled writes, at the leader.
    pub(crate) fn rows(&self) -> Result<RecordedRows, NotLeading> {
        match self {
            Self::Leader(leader) => Ok(leader.recorded_rows()),
            Self::Follower(follower) => Err(NotLeading { leader: follower.leader_url() }),
            Self::Raft(raft) => raft.rows(),
        }
    }
}

/// Other nodes, and the stop.
impl Replication {
    /// Handles a message from another node.
    pub async fn handle(&self, path: PeerPath, body: Bytes) -> Result<Bytes, Refusal> {
        // The futures in boxes are far larger than a follower's, which is copied for every batch of entries.
        match self {
            Self::Leader(leader) => Box::pin(leader.handle(path, &body)).await,
            Self::Follower(follower) => follower.handle(path, &body).await,
            Self::Raft(raft) => Box::pin(raft.handle(path, body)).await,
        }
    }

    /// The mark with which this node signs its responses to other nodes.
    pub fn mark(&self) -> PeerMark {
        let incarnation = match self {
            Self::Leader(leader) => leader.incarnation,
            Self::Follower(follower) => follower.incarnation(),
            Self::Raft(raft) => return raft.mark(),
        };
        PeerMark { node: incarnation.0, cluster: String::new() }
    }

    /// The version of a key at the follower of this name, or any higher one up to which that has everything.
    /// `None` if it does not respond, or if this node does not lead.
    pub(crate) async fn peek_at(&self, follower: Arc<str>, key: Key) -> Option<Version> {
        match self {
            Self::Leader(leader) => leader.peek_at(follower, key).await,
            Self::Follower(_) => None,
            Self::Raft(raft) => raft.peek_at(follower, key).await,
        }
    }

    /// Leaves the data directory ready for the next start, once no more messages arrive. The tasks must still run.
    pub async fn close(&self) {
        match self {
            Self::Leader(_) => {}
            Self::Follower(follower) => follower.close().await,
            Self::Raft(raft) => raft.close().await,
        }
    }
}
