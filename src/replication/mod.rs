//! The two replication modes, with one interface.
//!
//! *Quorum mode* ([`quorum`]): a fixed leader. A write is answered once `WRITE_QUORUM` followers hold it, in memory or on
//! disk. It survives the loss of that many nodes at once, whichever they are, and on disk a power cut of all.
//!
//! *Raft mode* ([`raft`]): an elected leader and a log on disk. A write is answered once a majority has it on disk. It
//! survives the loss of any minority, and a power cut of all members.
//!
//! The two share [`outcome`], [`status`], [`history`], [`backup`], the storage, the store and the wire, and never import each
//! other.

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
use crate::machine::hash_check::HashCheck;
use crate::machine::key_history::HistoryView;
use crate::machine::watch::WatchPlace;
use crate::observe::Acknowledgement;
use crate::reason::{Reason, Unavailable};
use crate::storage::StorageStatus;
use crate::store::{Key, KeyChange, KeyState, LeaseId, PointInTimeView, Store, Version};
use crate::wire::{Epoch, PeerMark, PeerPath, Refusal, Versions};
use backup::Viewed;
use history::{Applied, LogError, LogPage, LogRange};
use outcome::{
    Committed, Found, Guarantees, MemberError, MemberView, ReadError, ReadOptions, Reads, Request,
    WriteFailure,
};
use rows::{NotLeading, RecordedRows};
pub(crate) use status::verdict::{Evidence, LeaderReport, RestartAdvice, Writes, WritesState};
use status::{ClusterView, Role, Timing};

/// A node's part in replication, whatever the mode. Cheap to clone.
#[derive(Clone)]
pub(crate) enum Replication {
    /// `MODE=quorum`.
    Quorum(quorum::Quorum),
    /// `MODE=raft`.
    Raft(raft::Raft),
}

impl Replication {
    /// The followers' disks, in quorum mode.
    pub(crate) fn durability(&self) -> Option<quorum::DurabilityStatus> {
        match self {
            Replication::Quorum(quorum) => Some(quorum.durability()),
            Replication::Raft(_) => None,
        }
    }

    /// Leaves the data directory ready for the next start, once no more messages arrive.
    pub(crate) async fn close(&self) {
        match self {
            Replication::Quorum(quorum) => quorum.close().await,
            Replication::Raft(raft) => raft.close().await,
        }
    }

    /// The wait for a quorum-mode leader or a raft founder that has just started, unless it serves. `needed` says
    /// how many of a leader's followers must be in sync too.
    pub(crate) fn wait_for_start(&self, needed: impl FnOnce(usize) -> usize) -> Option<BoxFuture<'_, ()>> {
        match self {
            Replication::Quorum(quorum) => quorum.wait_for_start(needed),
            Replication::Raft(raft) => raft.wait_for_start(),
        }
    }

    /// Carries out a change and waits for its quorum. Every change of the data enters here.
    ///
    /// At a quorum-mode leader, it goes on to `Leader::submit` in `quorum/leader/write.rs`.
    pub(crate) async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        match self {
            Replication::Quorum(quorum) => quorum.submit(request).await,
            Replication::Raft(raft) => Box::pin(raft.submit(request)).await,
        }
    }

    /// Reads a key with the guarantees asked for.
    pub(crate) async fn read(
        &self,
        key: &str,
        guarantees: impl Into<Guarantees>,
    ) -> Result<Found, ReadError> {
        let Guarantees { options, trusts_lease } = guarantees.into();
        // Most reads ask for no guarantee. They seldom wait, so they need not hold the state of a wait.
        if options == ReadOptions::default() {
            self.apply_own_writes(Reads::Key(key)).await;
            return match self {
                Replication::Quorum(quorum) => quorum.read_own_copy(key),
                Replication::Raft(raft) => raft.read_own_copy(key),
            };
        }
        // The quorum of a read counts the leader too.
        if let Some(asked) = options.quorum
            && let Some(start) = self.wait_for_start(|all| QuorumSize(asked).of(all + 1).saturating_sub(1))
        {
            start.await;
        }
        match self {
            Replication::Quorum(quorum) => Box::pin(quorum.read(key, options)).await,
            Replication::Raft(raft) if trusts_lease => Box::pin(raft.read_on_lease(key, options)).await,
            Replication::Raft(raft) => Box::pin(raft.read(key, options)).await,
        }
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
        if let Replication::Raft(raft) = self
            && let Some(applied) = raft.wait_for_own_writes(reads)
        {
            applied.await;
        }
    }

    /// The options with which a read reflects every acknowledged write. In quorum mode only the leader serves them.
    pub(crate) fn linearizable(&self) -> ReadOptions {
        match self {
            Replication::Quorum(quorum) => {
                ReadOptions { min_acks: Some(quorum.acks_of_a_write()), ..ReadOptions::default() }
            }
            Replication::Raft(_) => ReadOptions { is_linearizable: true, ..ReadOptions::default() },
        }
    }

    /// The time that a key has left on this node, if it expires.
    pub(crate) fn time_left(&self, key: &str) -> Option<Duration> {
        match self {
            Replication::Quorum(quorum) => quorum.time_left(key),
            Replication::Raft(raft) => raft.time_left(key),
        }
    }

    /// See [`Store::lease_at`].
    pub(crate) fn lease_at(&self, key: &str, version: Version) -> Option<LeaseId> {
        match self {
            Replication::Quorum(quorum) => quorum.lease_at(key, version),
            Replication::Raft(raft) => raft.lease_at(key, version),
        }
    }

    /// Opens a view of this node's keys that begin with `prefix` and come after `after`, as it holds them now.
    pub(crate) fn listing(
        &self,
        prefix: &str,
        after: Option<&str>,
        preserved_bytes_max: usize,
    ) -> Result<Arc<PointInTimeView>, Unavailable> {
        Ok(self.own_store()?.open_listing(prefix, after, preserved_bytes_max))
    }

    /// Calls `open`, which opens a listing, so that the listing has the guarantees asked for. `quorum` is none of them.
    pub(crate) async fn list_with<T, E: From<ReadError>>(
        &self,
        reads: Reads<'_>,
        Guarantees { options, trusts_lease }: Guarantees,
        open: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        // `min_acks` concerns what was read, and the other options the state before the read.
        let (before, confirm) = match (self, options.min_acks) {
            (Replication::Quorum(quorum), Some(min_acks)) => {
                (ReadOptions { min_acks: None, ..options }, Some(quorum.confirm_listing(min_acks)))
            }
            _ => (options, None),
        };
        if before != ReadOptions::default() {
            self.confirm(Guarantees { options: before, trusts_lease }).await?;
        }
        if !options.is_linearizable {
            self.apply_own_writes(reads).await;
        }
        let listing = open.await?;
        if let Some(confirm) = confirm {
            confirm.await?;
        }
        Ok(listing)
    }

    /// Returns this node's store.
    pub(crate) fn own_store(&self) -> Result<Arc<Store>, Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.own_store(),
            Replication::Raft(raft) => raft.own_store(),
        }
    }

    /// Opens a view of this node's keys that begin with `prefix`, at one version.
    pub(crate) async fn view(&self, prefix: &str, preserved_bytes_max: usize) -> Result<Viewed, Unavailable> {
        self.apply_own_writes(Reads::Prefix(prefix)).await;
        match self {
            Replication::Quorum(quorum) => quorum.view(prefix, preserved_bytes_max).await,
            Replication::Raft(raft) => raft.view(prefix, preserved_bytes_max),
        }
    }

    /// Takes a place for a watch of this node's changes.
    pub(crate) fn enter_watch(&self) -> Result<WatchPlace, Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.enter_watch(),
            Replication::Raft(raft) => raft.enter_watch(),
        }
    }

    /// For a change without a time that has replaced a key with a TTL: the age that it has at least.
    pub(crate) fn min_age(&self, change: &KeyChange) -> Option<Duration> {
        match (self, &change.before) {
            (Replication::Raft(raft), KeyState::Stored { ttl: Some(_), .. })
                if change.applied_unix_ms == 0 =>
            {
                raft.min_age(change.version)
            }
            _ => None,
        }
    }

    /// Opens this node's key history, with every change that was acknowledged before. A quorum-mode leader whose
    /// followers are behind shows what is final nevertheless.
    pub(crate) async fn key_history(&self) -> Result<HistoryView, ReadError> {
        match self {
            Replication::Quorum(quorum) => match quorum.confirm_listing(quorum.acks_of_a_write()).await {
                Ok(()) | Err(ReadError::NotEnoughAcks { .. }) => quorum.key_history(),
                Err(error) => Err(error),
            },
            Replication::Raft(raft) => {
                self.confirm(self.linearizable().into()).await?;
                raft.wait_for_ages().await;
                Ok(raft.key_history())
            }
        }
    }

    /// The cluster as this node sees it.
    pub(crate) fn status(&self) -> ClusterView {
        let status = match self {
            Replication::Quorum(quorum) => quorum.status(),
            Replication::Raft(raft) => raft.status(),
        };
        let conflict = self.versions().conflict();
        let divergence = self.hash_check().warning(status.role == Role::Leader);
        conflict.into_iter().chain(divergence).fold(status, ClusterView::degraded_above_all)
    }

    /// The machine that this node's entries feed.
    pub(crate) fn machine(&self) -> &Machine {
        match self {
            Replication::Quorum(quorum) => quorum.machine(),
            Replication::Raft(raft) => raft.machine(),
        }
    }

    /// The bytes of a quorum-mode leader's backlog, or of the cache of a raft member's log.
    pub(crate) fn log_bytes(&self) -> usize {
        match self {
            Replication::Quorum(quorum) => quorum.log_bytes(),
            Replication::Raft(raft) => raft.log_bytes(),
        }
    }

    /// This node's part in the comparison of state hashes.
    pub(crate) fn hash_check(&self) -> &HashCheck {
        match self {
            Replication::Quorum(quorum) => quorum.hash_check(),
            Replication::Raft(raft) => raft.hash_check(),
        }
    }

    /// The versions of this node and its peers.
    pub(crate) fn versions(&self) -> Versions {
        match self {
            Replication::Quorum(quorum) => quorum.versions(),
            Replication::Raft(raft) => raft.versions(),
        }
    }

    /// The data directory, if this node has one.
    pub(crate) fn storage(&self) -> Option<StorageStatus> {
        match self {
            Replication::Quorum(quorum) => quorum.storage(),
            Replication::Raft(raft) => Some(raft.storage()),
        }
    }

    /// The round trips and syncs that this node has measured.
    pub(crate) fn timing(&self) -> Timing {
        match self {
            Replication::Quorum(quorum) => quorum.timing(),
            Replication::Raft(raft) => raft.timing(),
        }
    }

    /// The version of a key at the follower of this name, or any higher one up to which it has everything. `None` if it does not
    /// answer, or if this node does not lead.
    pub(crate) async fn peek_at(&self, follower: Arc<str>, key: Key) -> Option<Version> {
        match self {
            Replication::Quorum(quorum) => quorum.peek_at(follower, key).await,
            Replication::Raft(raft) => raft.peek_at(follower, key).await,
        }
    }

    /// The rows of sampled writes, at the leader.
    pub(crate) fn rows(&self) -> Result<RecordedRows, NotLeading> {
        match self {
            Replication::Quorum(quorum) => quorum.rows(),
            Replication::Raft(raft) => raft.rows(),
        }
    }

    /// The followers that have acknowledged a traced write so far, in the order in which they did. `None` if this node keeps no
    /// row of it.
    pub(crate) fn acknowledged_by(&self, version: Version) -> Option<Vec<Acknowledgement>> {
        match self {
            Replication::Quorum(quorum) => quorum.acknowledged_by(version),
            Replication::Raft(raft) => raft.acknowledged_by(version),
        }
    }

    /// A part of the log.
    pub(crate) async fn log(&self, range: LogRange) -> Result<LogPage, LogError> {
        match self {
            Replication::Quorum(quorum) => quorum.log(range),
            Replication::Raft(raft) => raft.log(range).await,
        }
    }

    /// The files in which this node has set data aside.
    pub(crate) fn given_up_files(&self) -> Vec<String> {
        match self {
            Replication::Quorum(quorum) => quorum.given_up_files(),
            Replication::Raft(_) => Vec::new(),
        }
    }

    /// `CLUSTER_NAME`.
    pub(crate) fn cluster_name(&self) -> Option<&str> {
        match self {
            Replication::Quorum(quorum) => quorum.cluster_name(),
            Replication::Raft(raft) => raft.cluster_name(),
        }
    }

    /// The id of the cluster, once this node knows it.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        match self {
            Replication::Quorum(quorum) => quorum.cluster_id().map(|id| id.to_string()),
            Replication::Raft(raft) => raft.cluster_id(),
        }
    }

    /// The id of the history that this node's store belongs to. Only a follower in quorum mode gets another one while it runs. In raft
    /// mode every loss of data founds a new cluster, so one id serves for both.
    pub(crate) fn history_id(&self) -> Option<String> {
        match self {
            Replication::Quorum(quorum) => quorum.history_id().map(|id| id.to_string()),
            Replication::Raft(raft) => raft.cluster_id(),
        }
    }

    /// The leader alone: see [`ClusterView::leader`].
    pub(crate) fn leader_url(&self) -> Option<String> {
        match self {
            Replication::Quorum(quorum) => quorum.leader_url(),
            Replication::Raft(raft) => raft.leader_url(),
        }
    }

    /// The role alone: see [`ClusterView::role`].
    pub(crate) fn role(&self) -> Role {
        match self {
            Replication::Quorum(quorum) => quorum.role(),
            Replication::Raft(raft) => raft.role(),
        }
    }

    /// Returns true at a follower in quorum mode, which can neither write nor read linearizably.
    pub(crate) fn is_quorum_follower(&self) -> bool {
        matches!(self, Replication::Quorum(quorum) if quorum.role() != Role::Leader)
    }

    /// The version alone: see [`ClusterView::version`].
    pub(crate) fn version(&self) -> Version {
        match self {
            Replication::Quorum(quorum) => quorum.version(),
            Replication::Raft(raft) => raft.version(),
        }
    }

    /// How far this node's store is.
    pub(crate) fn applied(&self) -> Applied {
        match self {
            Replication::Quorum(quorum) => Applied::in_quorum_mode(quorum.version()),
            Replication::Raft(raft) => raft.applied(),
        }
    }

    /// The end of the changes from before this node's start that it may still show: those of its own log, and
    /// those that it had missed. A raft member fails until it has applied them.
    pub(crate) fn recovered(&self) -> Result<Applied, Unavailable> {
        match self {
            Replication::Quorum(quorum) => Ok(Applied::in_quorum_mode(quorum.recovered())),
            Replication::Raft(raft) => raft.recovered(),
        }
    }

    /// Checks that this node can do its job now.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.ready(),
            Replication::Raft(raft) => raft.ready(),
        }
    }

    /// The same, once this node has caught up and, in raft mode, has replaced any predecessor.
    pub(crate) async fn ready_in_sync(&self, deadline: Instant) -> Result<(), Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.ready_in_sync(deadline).await,
            Replication::Raft(raft) => raft.ready_in_sync(deadline).await,
        }
    }

    /// Returns `Ok` if this node would accept a write now, as far as it decides that itself; else the reason.
    pub(crate) fn takes_writes(&self) -> Result<(), Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.takes_writes(),
            Replication::Raft(raft) => raft.takes_writes(),
        }
    }

    /// Waits until this node has everything that its leader had when it was asked.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.catch_up(deadline).await,
            Replication::Raft(raft) => raft.catch_up(deadline).await,
        }
    }

    /// Waits until this node has every write that was acknowledged before the call, and a quorum has confirmed
    /// that. A node that is cut off cannot tell from its own state.
    pub(crate) async fn confirm_fresh(&self, timeout: Duration) -> Result<(), Unavailable> {
        let confirmed = match self {
            // It has all writes unless it was replaced.
            Replication::Quorum(_) if self.role() == Role::Leader => {
                self.confirm(self.linearizable().into()).await.map_err(|error| error.to_string())
            }
            _ => self.catch_up(Instant::now() + timeout).await.map_err(|cause| cause.message),
        };
        confirmed.map_err(|cause| {
            Unavailable::new(Reason::NotCaughtUp, format!("this node's data may be stale ({cause})"))
        })
    }

    /// The mark with which this node signs its answers to other nodes.
    pub(crate) fn mark(&self) -> PeerMark {
        match self {
            Replication::Quorum(quorum) => quorum.mark(),
            Replication::Raft(raft) => raft.mark(),
        }
    }

    /// Handles a message from another node.
    pub(crate) async fn handle(&self, path: PeerPath, body: Bytes) -> Result<Bytes, Refusal> {
        match self {
            Replication::Quorum(quorum) => quorum.handle(path, body).await,
            // Its future is ten times as large as that of quorum mode, which would be copied in both.
            Replication::Raft(raft) => Box::pin(raft.handle(path, body)).await,
        }
    }

    /// Lets a recovering leader continue without the followers it waits for, and gives up what only `epoch` may have
    /// held.
    pub(crate) fn accept_loss(&self, epoch: Epoch) -> Result<(), Unavailable> {
        match self {
            Replication::Quorum(quorum) => quorum.accept_loss(epoch),
            Replication::Raft(_) => Err(Unavailable::new(
                Reason::NotRecovering,
                "in raft mode there is no loss to accept: a majority has every acknowledged write, and without one the cluster does not continue",
            )),
        }
    }

    /// All members of a raft cluster.
    pub(crate) async fn members(&self) -> Result<Vec<MemberView>, Unavailable> {
        match self {
            Replication::Quorum(_) => Err(fixed()),
            Replication::Raft(raft) => raft.current_members().await,
        }
    }

    /// Returns true if this node runs as a read replica, whether it has joined or not.
    pub(crate) fn is_replica(&self) -> bool {
        matches!(self, Replication::Raft(raft) if raft.is_replica())
    }

    /// Adds the node at `url` to a raft cluster. It is a voter or a read replica when this returns.
    pub(crate) async fn add_member(&self, url: &str) -> Result<MemberView, MemberError> {
        match self {
            Replication::Quorum(_) => Err(MemberError::Unavailable(fixed())),
            Replication::Raft(raft) => raft.add_member(url).await,
        }
    }

    /// Removes a member of a raft cluster by its name.
    pub(crate) async fn remove_member(&self, node_id: &str) -> Result<(), MemberError> {
        match self {
            Replication::Quorum(_) => Err(MemberError::Unavailable(fixed())),
            Replication::Raft(raft) => raft.remove_member(node_id).await,
        }
    }

    /// Transfers the leadership before the node stops, if another node can lead. In quorum mode none can.
    pub(crate) async fn step_down(&self) {
        match self {
            Replication::Quorum(_) => {}
            Replication::Raft(raft) => raft.step_down().await,
        }
    }

    /// Transfers the leadership of a raft cluster to a member, and returns the term in which that began.
    pub(crate) async fn transfer_lead(&self, node_id: &str) -> Result<u64, MemberError> {
        match self {
            Replication::Quorum(_) => Err(MemberError::Unavailable(fixed())),
            Replication::Raft(raft) => raft.begin_transfer(node_id).await,
        }
    }
}

fn fixed() -> Unavailable {
    Unavailable::new(
        Reason::FixedMembers,
        "in quorum mode leader and followers are fixed: restart the leader with another list",
    )
}
