//! A member of a raft cluster, as the rest of the program uses it.
//!
//! `start` opens the data directory and starts the tasks, and `shared` holds the parts that they share. `status` and `log_page`
//! provide `/api/status` and `/api/logs`.

pub(crate) mod log_page;
pub(crate) mod shared;
pub(crate) mod start;
pub(crate) mod status;

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep_until};

use super::Environment;
use super::background::snapshot_repair;
use super::cluster::poll_until;
use super::format::unknown::explain_refusal;
use super::membership::transfer::{resign, transfer_to};
use super::membership::{
    add_member, check_complete, check_replacement, check_still_member, remove_member, wait_for_founding,
};
use super::network::forwarded::ForwardedBatch;
use super::network::message::{ReadIndexReply, ReadIndexRequest};
use super::read::barrier::check_current;
use super::read::{Proof, newest_of, peek, transaction};
use super::types::settings::{Joining, Settings};
use super::write::sampling::{peek_at, recorded_rows};
use crate::config::MemoryConfig;
use crate::machine::Machine;
use crate::machine::hash_check::{PeekOrHash, Replica, compare_states};
use crate::mode::Mode;
use crate::reason::{Reason, Unavailable};
use crate::replication::backup::Viewed;
use crate::replication::history::Applied;
use crate::replication::intents::group_limits;
use crate::replication::outcome::{
    Committed, Found, MemberError, MemberView, ReadError, ReadOptions, Reads, Request, WriteFailure,
};
use crate::replication::rows::{NotLeading, RecordedRows};
use crate::replication::status::Timing;
use crate::replication::status::{ClusterView, Role};
use crate::storage::CommitStats;
use crate::storage::StorageStatus;
use crate::storage::disk::{disk_space, folder_bytes, needed_bytes};
use crate::store::{Action, Key, Version};
use crate::wire::{PeerMark, PeerPath, Refusal, RefusalReason, Versions, encode, parse_message, wrong_mode};
use shared::MemberShared;
use start::{StartError, start};
use status::role_in;

/// A member. Cheap to clone.
#[derive(Clone)]
pub struct Raft(pub(super) Arc<MemberShared>);

impl Raft {
    /// Opens the data directory and starts. A node that belongs to no cluster yet then forms one, or joins one.
    pub async fn start(
        settings: Settings,
        joining: Joining,
        memory: MemoryConfig,
        env: Environment,
    ) -> Result<Raft, StartError> {
        let shared = Arc::new(start(settings, joining, memory, env).await?);
        shared.tasks.spawn_until_stopped("hash check", compare_states(shared.clone()));
        Ok(Raft(shared))
    }

    /// The machine that this member's entries feed.
    pub(crate) fn machine(&self) -> &Machine {
        &self.0.machine
    }

    /// The bytes of the log's cache.
    pub(crate) fn log_bytes(&self) -> usize {
        self.0.log.cache_bytes()
    }

    /// The wait for a node that is about to found its cluster.
    pub(crate) fn wait_for_start(&self) -> Option<BoxFuture<'_, ()>> {
        wait_for_founding(&self.0.cluster.peers)
    }

    /// Carries out a change, here or at the leader. A transaction that only reads is served here.
    pub async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        if request.action.only_reads() {
            return self.read_transaction(request).await;
        }

        let MemberShared { cluster, writes, ages, .. } = &*self.0;
        let (is_idempotent, is_write) =
            (request.action.retry().is_some(), matches!(request.action, Action::Write(_)));
        // What was done before is looked up when the log is applied.
        let unseen = |unavailable| WriteFailure::unseen(unavailable, is_idempotent);
        // A learner that is removed may come back under the same id, and what it has sent before would count as new.
        check_complete(&cluster.peers).map_err(unseen)?;
        cluster.check_directory().map_err(unseen)?;
        ages.wait_for_expired(cluster.settings.limits.write_timeout).await.map_err(unseen)?;
        let committed = writes.submit(request).await.map_err(|error| match error {
            WriteFailure::Refused(unavailable) => unseen(unavailable),
            error => error,
        })?;
        // This write is newer than all that the node had shown before it was started.
        if is_write && !cluster.peers.is_current() && self.version() >= committed.written.version {
            cluster.peers.set_current();
        }
        Ok(committed)
    }

    /// Serves a transaction that only reads as a linearizable read. No failure leaves its outcome unknown.
    async fn read_transaction(&self, request: Request) -> Result<Committed, WriteFailure> {
        let MemberShared { cluster, reader, .. } = &*self.0;
        let limits = &cluster.settings.limits;
        self.linearize(Proof::Majority, Instant::now() + limits.read_timeout).await?;

        // There is no entry for more followers to acknowledge, so only the range of a `quorum` matters.
        let acks = cluster.quorum(request.quorum.or(Some(0)))?.majority;
        reader.between_groups(|store, version| {
            transaction::decide(request.action, store, version, group_limits(limits), acks)
        })
    }

    /// The wait for the writes that this member has acknowledged in that part of the store, if it has not applied them.
    pub(crate) fn wait_for_own_writes(&self, reads: Reads<'_>) -> Option<BoxFuture<'_, ()>> {
        self.0.writes.own.wait(reads)
    }

    /// Reads a key from this node's store.
    pub(crate) fn read_own_copy(&self, key: &str) -> Result<Found, ReadError> {
        self.check_serving().map_err(ReadError::Unavailable)?;
        Found::live(self.0.reader.store().get(key)).ok_or(ReadError::KeyNotFound)
    }

    /// Reads a key: this node's own copy, or with the guarantees asked for.
    pub async fn read(&self, key: &str, options: ReadOptions) -> Result<Found, ReadError> {
        self.read_on(Proof::Majority, key, options).await
    }

    /// As [`Raft::read`], but a linearizable read relies on the leader's lease, and so on clocks. That saves a round trip.
    pub async fn read_on_lease(&self, key: &str, options: ReadOptions) -> Result<Found, ReadError> {
        self.read_on(Proof::Lease, key, options).await
    }

    async fn read_on(&self, proof: Proof, key: &str, options: ReadOptions) -> Result<Found, ReadError> {
        let shared = &*self.0;
        if options.min_acks.is_some() {
            let message = "min_acks belongs to MODE=quorum; in raft mode ask with consistency=linearizable";
            return Err(ReadError::Invalid(message.into()));
        }
        let deadline = Instant::now() + shared.cluster.settings.limits.read_timeout;
        if options.is_linearizable {
            self.linearize(proof, deadline).await.map_err(ReadError::Unavailable)?;
        } else {
            self.check_serving().map_err(ReadError::Unavailable)?;
        }

        // A read that does not wait needs no place, so reads of this node's own copy continue at the limit.
        let _place = match options.min_version.is_some() || options.quorum.is_some() {
            true => Some(shared.waiting_reads.enter().map_err(ReadError::Unavailable)?),
            false => None,
        };
        if let Some(min_version) = options.min_version {
            let is_applied = shared.reader.wait_until(|applied| applied.version >= min_version);
            if let Err(unavailable) = self.wait_for_log(is_applied, deadline).await {
                if shared.stopping.is_cancelled() {
                    return Err(ReadError::Unavailable(unavailable));
                }
                return Err(ReadError::NotCaughtUp { version: self.version(), min_version });
            }
        }
        if !options.is_linearizable
            && let Some(applied) = self.wait_for_own_writes(Reads::Key(key))
        {
            applied.await;
        }
        match options.quorum {
            Some(asked) => newest_of(&shared.cluster, &shared.reader, key, asked, deadline).await,
            None => Found::live(shared.reader.store().get(key)).ok_or(ReadError::KeyNotFound),
        }
    }

    /// Waits until a read of this node's store is linearizable, whatever it had applied before its start.
    async fn linearize(&self, proof: Proof, deadline: Instant) -> Result<(), Unavailable> {
        let peers = &self.0.cluster.peers;
        check_complete(peers)?;
        let _place = self.0.waiting_reads.enter()?;
        self.catch_up_on(proof, deadline).await?;

        // This read has just done what `read::barrier` waits for, so plain reads need not wait any longer.
        if !peers.is_current() {
            peers.set_current();
        }
        Ok(())
    }

    /// Waits until this node has applied everything that was committed when its leader was asked.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<(), Unavailable> {
        self.catch_up_on(Proof::Majority, deadline).await
    }

    async fn catch_up_on(&self, proof: Proof, deadline: Instant) -> Result<(), Unavailable> {
        self.0.ages.wait_for_expired(deadline.saturating_duration_since(Instant::now())).await?;
        let index = self.0.reads.index_on(proof, deadline).await?;
        let is_applied = self.0.reader.wait_until(|applied| applied.index >= index);
        self.wait_for_log(is_applied, deadline).await
    }

    /// Waits until entries are applied. A follower that stops receives no more, so another member must serve the read.
    async fn wait_for_log(
        &self,
        is_applied: impl Future<Output = ()>,
        deadline: Instant,
    ) -> Result<(), Unavailable> {
        let is_cut_off = async {
            self.0.stopping.cancelled().await;
            poll_until(|| !self.0.cluster.is_leader()).await;
        };
        let problem = tokio::select! {
            biased;
            () = is_applied => return Ok(()),
            () = sleep_until(deadline) => "this node has not applied the log far enough in time: ask another one",
            () = is_cut_off => "this node stops: ask another one",
        };
        // A member gets no more entries once it is removed.
        check_complete(&self.0.cluster.peers)?;
        Err(Unavailable::new(Reason::NotCaughtUp, problem))
    }

    /// Checks that this node has applied everything that it had before its start, and what has expired since.
    pub(crate) fn check_serving(&self) -> Result<(), Unavailable> {
        check_current(&self.0.cluster.peers)?;
        self.0.ages.check_expired()
    }

    /// Opens a view of this node's store, as far as it has applied the log.
    pub(crate) fn view(&self, prefix: &str, preserved_bytes_max: usize) -> Result<Viewed, Unavailable> {
        let peers = &self.0.cluster.peers;
        check_complete(peers)?;
        let view = self.0.reader.open_view(prefix, preserved_bytes_max);
        Ok(Viewed { view, mode: Mode::Raft, cluster_id: peers.cluster_id(), epoch: None })
    }

    /// The wait for the ages from before this member's start.
    pub(crate) async fn wait_for_ages(&self) {
        self.0.cluster.has_ages.wait().await;
    }

    pub(crate) fn applied(&self) -> Applied {
        self.0.reader.applied()
    }

    /// See [`Replication::recovered`](crate::replication::Replication::recovered).
    pub(crate) fn recovered(&self) -> Result<Applied, Unavailable> {
        self.check_serving()?;
        Ok(self.0.reader.replayed())
    }

    /// The address of the leader, as far as this node knows.
    pub(crate) fn leader_url(&self) -> Option<String> {
        self.0.cluster.leader().map(|leader| leader.url)
    }

    /// The role of this member in its term.
    pub(crate) fn role(&self) -> Role {
        role_in(self.0.cluster.core.metrics().borrow_watched().state)
    }

    /// The version of the last write applied here.
    pub fn version(&self) -> Version {
        self.0.reader.applied().version
    }

    /// See [`Replication::store_version`](crate::replication::Replication::store_version).
    pub(crate) fn store_version(&self) -> Version {
        self.0.reader.between_groups(|_, version| version)
    }

    /// Checks that this node belongs to a cluster and knows its leader.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        self.check_serving()?;
        self.has_leader()
    }

    /// The same, once this node has caught up with its leader, and any predecessor is removed.
    pub async fn ready_in_sync(&self, deadline: Instant) -> Result<(), Unavailable> {
        _ = tokio::time::timeout_at(deadline, self.0.disk.check(self.0.database.directory())).await;
        self.ready()?;
        self.catch_up(deadline).await?;

        let is_complete = || check_replacement(&self.0.cluster);
        if is_complete().is_err() {
            _ = tokio::time::timeout_at(deadline, poll_until(|| is_complete().is_ok())).await;
        }
        is_complete()
    }

    /// Returns `Ok` if this node knows a leader that a majority follows, as far as it can tell.
    fn has_leader(&self) -> Result<(), Unavailable> {
        self.0.cluster.check_directory()?;
        // A leader that was cut off may not know of its successor, but it no longer gets the answers of a majority.
        if self.0.cluster.known_leader()?.is_self { self.0.cluster.check_quorum() } else { Ok(()) }
    }

    /// Returns `Ok` if this member leads and would accept a write now, or knows a leader; else the reason.
    pub(crate) fn takes_writes(&self) -> Result<(), Unavailable> {
        let cluster = &self.0.cluster;
        check_complete(&cluster.peers)?;
        self.has_leader()?;
        match cluster.is_leader().then(|| cluster.admit(None, &OnceCell::new())) {
            Some(Err(WriteFailure::Refused(unavailable))) => Err(unavailable),
            _ => Ok(()),
        }
    }

    /// The cluster as this member sees it.
    pub fn status(&self) -> ClusterView {
        self.0.status()
    }

    /// The versions of this node and its peers.
    pub(crate) fn versions(&self) -> Versions {
        self.0.cluster.peers.versions.clone()
    }

    /// Counts and times of this node's commits to its disk since it was started.
    pub fn commit_stats(&self) -> CommitStats {
        self.0.database.stats()
    }

    /// The round trips and syncs that this member has measured.
    pub(crate) fn timing(&self) -> Timing {
        self.0.timing()
    }

    /// `ELECTION_TIMEOUT_MIN` and `ELECTION_TIMEOUT_MAX`.
    pub(crate) fn election_timeouts(&self) -> (Duration, Duration) {
        let member = &self.0.cluster.settings.member;
        (member.election_timeout_min, member.election_timeout_max)
    }

    /// The folder of data. Asks the system for the sizes of its files.
    pub(crate) fn storage(&self) -> StorageStatus {
        let (folder, store) =
            (self.0.database.directory().path(), self.0.reader.store().footprint().on_disk());
        let log = store.max(self.0.cluster.settings.member.snapshot_every_bytes);
        StorageStatus {
            transactions: self.0.database.stats().commit.buckets(),
            snapshots: self.0.snapshots.written(),
            bytes: folder_bytes(folder),
            needed: needed_bytes(folder, Mode::Raft, super::snapshot::FILE, store, log),
            disk: disk_space(folder),
        }
    }

    /// Up to which version the member of this name has applied everything.
    pub(crate) async fn peek_at(&self, follower: Arc<str>, key: Key) -> Option<Version> {
        peek_at(&self.0.cluster, follower, key).await
    }

    /// The rows of sampled writes, at the leader.
    pub(crate) fn rows(&self) -> Result<RecordedRows, NotLeading> {
        recorded_rows(&self.0.cluster)
    }

    /// All members, as this node knows them.
    pub fn members(&self) -> Vec<MemberView> {
        self.0.cluster.members()
    }

    /// The same for a client. The list of a removed node is frozen.
    pub(crate) async fn current_members(&self) -> Result<Vec<MemberView>, Unavailable> {
        check_still_member(&self.0.cluster, &self.0.database).await.map(|()| self.members())
    }

    /// Returns true under `VOTER=0`.
    pub(crate) fn is_replica(&self) -> bool {
        self.0.cluster.peers.is_replica
    }

    /// Asks a running node to join, and waits until it has.
    pub(crate) async fn add_member(&self, url: &str) -> Result<MemberView, MemberError> {
        add_member(&self.0.cluster, url).await
    }

    /// Removes a member by its name.
    pub async fn remove_member(&self, node_id: &str) -> Result<(), MemberError> {
        remove_member(&self.0.cluster, node_id).await
    }

    /// Transfers the leadership to a member, and returns the term in which that began.
    pub async fn transfer_lead(&self, node_id: &str) -> Result<u64, MemberError> {
        transfer_to(&self.0.cluster, node_id).await
    }

    /// The mark with which this node signs its answers to other nodes.
    pub fn mark(&self) -> PeerMark {
        let peers = &self.0.cluster.peers;
        PeerMark { node: peers.storage_id, cluster: peers.cluster_id().unwrap_or_default() }
    }

    /// The id of the cluster, once this node belongs to one.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.0.cluster.peers.cluster_id()
    }

    /// Prepares the stop. If this node leads, transfers the leadership and waits until another node leads.
    pub(crate) async fn step_down(&self) {
        resign(&self.0.cluster).await;
        self.0.stopping.cancel();
    }

    /// Writes the files again that the next start would miss.
    pub(crate) async fn close(&self) {
        let MemberShared { cluster, database, disk, snapshots, .. } = &*self.0;
        disk.check(database.directory()).await;
        self.0.ages.close().await;
        if !snapshot_repair::repair(cluster, snapshots).await {
            tracing::error!("the snapshot could not be written again: the next start may fail without it");
        }
        if let Err(error) = cluster.peers.hash_check.save().await {
            tracing::error!("{error}: empty DATA_DIR before this node is started again");
        }
    }

    /// Handles a message from another node.
    pub async fn handle(&self, path: PeerPath, body: Bytes) -> Result<Bytes, Refusal> {
        let shared = &*self.0;
        // A vote or an entry would be acknowledged, and be gone at the next start.
        if let Some(lost) = shared.database.directory().lost() {
            return Err(Refusal::new(RefusalReason::Unavailable, lost));
        }

        let refused = |error: Unavailable| Refusal::new(RefusalReason::Unavailable, error.message);
        match path {
            PeerPath::RaftAppend => shared.receiver.append(&body).await,
            PeerPath::RaftHeartbeat => shared.receiver.heartbeat(&body).await,
            PeerPath::RaftVote => shared.receiver.vote(&body).await,
            PeerPath::RaftPreVote => shared.receiver.pre_vote(&shared.cluster, &body).await,
            PeerPath::RaftTransfer => shared.receiver.transfer(&body).await,
            PeerPath::RaftSnapshot => shared.receiver.snapshot(&body).await,
            PeerPath::RaftWrite => {
                let request: ForwardedBatch = shared.cluster.peers.receive(&body).map_err(explain_refusal)?;
                // The outcomes would come from its own state. The sender tries again at the next leader.
                shared.machine.hash_check.check_trusted_by_peers()?;
                shared
                    .ages
                    .wait_for_expired(shared.cluster.settings.limits.write_timeout)
                    .await
                    .map_err(refused)?;
                Ok(encode(&shared.writes.forwarded(request).await))
            }
            PeerPath::RaftReadIndex => {
                let ReadIndexRequest { lease } = shared.cluster.peers.receive(&body)?;
                // The question is not passed on: two nodes that take each other for the leader would ask in circles.
                if !shared.cluster.is_leader() {
                    return Err(Refusal::new(RefusalReason::Unavailable, "this node is not the leader"));
                }
                let place = shared.waiting_reads.enter();
                let _place = place.map_err(refused)?;
                let deadline = Instant::now() + shared.cluster.peers.rpc_timeout;
                shared.ages.wait_for_expired(shared.cluster.peers.rpc_timeout).await.map_err(refused)?;
                let proof = if lease { Proof::Lease } else { Proof::Majority };
                let index = shared.reads.index_on(proof, deadline).await;
                let index = index.map_err(refused)?;
                Ok(encode(&ReadIndexReply { index }))
            }
            PeerPath::RaftPeek => {
                let request: PeekOrHash = shared.cluster.peers.receive(&body)?;
                if let Some(request) = request.state_hash {
                    return Ok(encode(&shared.machine.hash_check.handle(shared.held(), request)));
                }

                // A leader that starts asks for ages before any member can have caught up.
                if request.wants_ages {
                    check_complete(&shared.cluster.peers).map_err(refused)?;
                    return Ok(encode(&shared.ages.reply()));
                }
                self.check_serving().map_err(refused)?;
                Ok(encode(&peek(&shared.reader, &request.key)))
            }
            // The next three messages have no header, because the two nodes need not belong to one cluster yet.
            PeerPath::RaftJoin => Ok(encode(&shared.admission.receive(parse_message(&body)?).await?)),
            PeerPath::RaftInvite => Ok(encode(&shared.admission.invite(parse_message(&body)?)?)),
            PeerPath::RaftHello => {
                Ok(encode(&shared.cluster.peers.answer_hello(parse_message(&body)?).await?))
            }
            _ => Err(wrong_mode("raft", "quorum")),
        }
    }
}
