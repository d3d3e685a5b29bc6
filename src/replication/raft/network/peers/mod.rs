//! The other members: what this node knows of them, and how it reaches them.

mod calls;
mod foreign;
mod founding;
mod hello;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub(crate) use self::founding::Founding;
use super::addresses::{AddressBook, Sender};
use super::confirmations::Confirmations;
use super::lease::Lease;
use super::message::Willing;
use super::outgoing::OutgoingSnapshots;
use super::problems::Problems;
use super::samples::EntryRows;
use crate::address::PeerUrl;
use crate::machine::hash_check::HashCheck;
use crate::replication::flow::window::RoundTrips;
use crate::replication::raft::types::settings::Lookup;
use crate::replication::raft::types::{LogId, StorageId, Vote};
use crate::wire::{Refusal, RefusalReason, Transport, Versions};

/// Senders whose new addresses wait to be verified, at most. Further ones are verified with a later message.
const UNVERIFIED_MAX: usize = 64;

/// Members that are remembered to have voted, so that none comes back once removed. Beyond it those with the smallest ids are
/// forgotten; what each has written to its own disk still counts.
const VOTERS_SEEN_MAX: usize = 1_024;

/// This node's identity, and its connections to the others.
pub(crate) struct Peers {
    /// This node.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: String,
    /// Its address for other nodes, and its start.
    pub at: Sender,
    /// The condition on which it forms a cluster in spite of `PEERS`, if it belongs to none.
    pub willing: Option<Willing>,
    /// The id of the cluster that it would form.
    pub new_cluster_id: String,
    /// `CLUSTER_NAME`. It matters only to a node without data: between members, the id of the cluster decides.
    pub cluster_name: Option<String>,
    /// It runs with `VOTER=0`.
    pub is_replica: bool,
    /// `HOST` is a loopback address.
    pub listens_on_loopback: bool,
    /// Finds the nodes behind a DNS name.
    pub lookup: Option<Lookup>,
    /// See [`Introduction::founders`](super::message::Introduction::founders).
    founders: AddressBook,
    /// The time at which the node was started.
    pub started: Instant,
    /// The addresses of the other members.
    pub addresses: AddressBook,
    /// The time that the answer to a message may take.
    pub rpc_timeout: Duration,
    /// The versions of the other members.
    pub versions: Versions,
    /// The machine's hash check, which says whether this node is quarantined.
    pub hash_check: Arc<HashCheck>,
    transport: Arc<dyn Transport>,
    /// The cluster, once this node belongs to one.
    cluster_id: RwLock<Option<String>>,
    /// For each member the time of its last answer to a heartbeat, and how long its last answers took.
    answered: RwLock<HashMap<StorageId, (Instant, RoundTrips)>>,
    /// The time at which the leader was heard from last.
    last_contact: RwLock<Option<Instant>>,
    /// Parsed URLs of members: parsing takes as long as the rest of sending a message.
    urls: RwLock<HashMap<String, PeerUrl>>,
    status: RwLock<MembershipStatus>,
    /// Why members do not accept messages.
    pub problems: Problems,
    /// The snapshots that this node is sending.
    pub outgoing: OutgoingSnapshots,
    /// The times at which members had the entries of sampled writes.
    pub rows: EntryRows,
    /// The responses that linearizable reads wait for.
    pub confirmations: Confirmations,
    /// What lease reads rely on.
    pub lease: Lease,
    /// See [`Peers::is_current`].
    is_current: Arc<AtomicBool>,
    /// See [`Peers::mute_in`]; 0 is no term.
    muted_term: AtomicU64,
    /// Members that sent messages from addresses that are not verified yet.
    unverified: Mutex<BTreeMap<StorageId, Sender>>,
    /// Notifies that there is one more of them.
    has_unverified: Notify,
    /// Notifies that the status has become [`Founding::Displaced`].
    is_displaced: Notify,
    /// Why this node must stop, once it must.
    stop_reason: watch::Sender<Option<StopReason>>,
    /// The nodes of other clusters that this one has heard of, by their addresses.
    foreign: Mutex<BTreeMap<String, foreign::Foreign>>,
    /// The last refusals of members that cannot work with this node.
    refusals: RwLock<BTreeMap<StorageId, String>>,
    /// The last entry that each member has acknowledged to this node as the leader of a term.
    acknowledged: RwLock<BTreeMap<StorageId, (Vote, LogId)>>,
    /// Members that have voted since this node was started.
    voters_seen: Mutex<BTreeSet<StorageId>>,
    /// The time that each member took for its last vote for this node, the way included.
    vote_times: Mutex<BTreeMap<StorageId, Duration>>,
}

/// The identity of a node.
pub(crate) struct OwnNode {
    /// Its data folder.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: String,
    /// Its address for other nodes, and its start.
    pub at: Sender,
    /// The cluster, if it belongs to one.
    pub cluster_id: Option<String>,
    /// The condition on which it forms a cluster in spite of `PEERS`, if it belongs to none.
    pub willing: Option<Willing>,
    /// The id of the cluster that it would form.
    pub new_cluster_id: String,
}

/// Why a node must stop.
#[derive(Clone, Debug)]
pub(crate) struct StopReason {
    /// In a sentence.
    pub text: String,
    /// Its data folder must never be used again.
    pub is_for_good: bool,
}

/// The membership of a node, as far as it knows.
#[derive(Clone, Default)]
pub(crate) struct MembershipStatus {
    /// It has voted there, or caught up as a read replica.
    pub was_member: bool,
    /// A leader that a majority has confirmed has reported its removal.
    pub is_removed: bool,
    /// It is forming a cluster, which may not be on its disk yet.
    pub is_forming: bool,
    /// How far it is with a cluster of its own, if it has no `PEERS`.
    pub founding: Founding,
    /// A member that has asked this node to join, or has called it while it listened.
    pub invited_by: Option<String>,
    /// The reason why it cannot join yet, as a sentence.
    pub waits_for: Option<String>,
    /// Members that do not answer while it knows no leader, as a sentence.
    pub missing: Option<String>,
}

impl Peers {
    /// For this node.
    pub(crate) fn new(
        me: OwnNode,
        transport: Arc<dyn Transport>,
        rpc_timeout: Duration,
        lease: Duration,
        rows: EntryRows,
        hash_check: Arc<HashCheck>,
    ) -> Peers {
        let OwnNode { storage_id, node_id, at, cluster_id, willing, new_cluster_id } = me;
        Peers {
            storage_id,
            node_id,
            at,
            willing,
            new_cluster_id,
            cluster_name: None,
            is_replica: false,
            listens_on_loopback: false,
            lookup: None,
            founders: AddressBook::default(),
            addresses: AddressBook::default(),
            started: Instant::now(),
            foreign: Mutex::default(),
            refusals: RwLock::default(),
            acknowledged: RwLock::default(),
            voters_seen: Mutex::default(),
            vote_times: Mutex::default(),
            rpc_timeout,
            versions: transport.versions(),
            hash_check,
            transport,
            cluster_id: RwLock::new(cluster_id),
            answered: RwLock::default(),
            last_contact: RwLock::default(),
            urls: RwLock::default(),
            status: RwLock::default(),
            problems: Problems::default(),
            outgoing: OutgoingSnapshots::default(),
            rows,
            confirmations: Confirmations::default(),
            lease: Lease::new(lease),
            is_current: Arc::default(),
            muted_term: AtomicU64::new(0),
            unverified: Mutex::default(),
            has_unverified: Notify::new(),
            is_displaced: Notify::new(),
            stop_reason: watch::Sender::new(None),
        }
    }

    /// Stops this node for this reason. Only the first reason counts.
    pub(crate) fn stop_because(&self, reason: StopReason) {
        self.stop_reason.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(reason);
            is_first
        });
    }

    /// Why this node must stop, if it must.
    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        self.stop_reason.borrow().clone()
    }

    /// Completes with the reason when this node must stop.
    pub(crate) async fn stop_requested(&self) -> StopReason {
        let mut stop_reason = self.stop_reason.subscribe();
        let reason = stop_reason.wait_for(Option::is_some).await.map(|reason| reason.clone()).ok().flatten();
        match reason {
            Some(reason) => reason,
            // The sender lives as long as `self`.
            None => std::future::pending().await,
        }
    }

    /// Why a member refuses this node's messages, if it does: the part of a sentence after the member's name.
    pub(crate) fn refusal_of(&self, id: StorageId) -> Option<String> {
        self.refusals.read().get(&id).cloned()
    }

    /// Records that a member refuses this node's messages for good, or accepts them again.
    fn note_refusal(&self, to: StorageId, refused: Option<&Refusal>) {
        let trouble = refused.filter(|refusal| {
            matches!(refusal.reason, RefusalReason::WrongCluster | RefusalReason::Reverted)
        });
        let Some(refusal) = trouble else {
            // Every answered message comes here, so the write lock is taken only if there is something to remove.
            if self.refusals.read().contains_key(&to) {
                self.refusals.write().remove(&to);
            }
            return;
        };
        // The quoted text is the member's, so "this node" means that member.
        let trouble = format!("rejects messages and says: {}", refusal.message);
        let before = self.refusals.write().insert(to, trouble.clone());
        if before.as_ref() != Some(&trouble) {
            tracing::error!("member {to} {trouble}");
        }
    }

    /// Records that these members vote. This is never forgotten: a removed voter cannot come back under its storage id.
    pub(crate) fn note_voters(&self, ids: impl Iterator<Item = StorageId>) {
        let mut seen = self.voters_seen.lock();
        seen.extend(ids);
        while seen.len() > VOTERS_SEEN_MAX {
            seen.pop_first();
        }
    }

    /// Returns true if this node has seen that member vote.
    pub(crate) fn has_voted(&self, id: StorageId) -> bool {
        self.voters_seen.lock().contains(&id)
    }

    /// The last entry that a member has acknowledged to this node in the term of this vote.
    pub(crate) fn acknowledged(&self, id: StorageId, vote: Vote) -> Option<LogId> {
        let known = self.acknowledged.read().get(&id).copied();
        known.filter(|(of, _)| *of == vote).map(|(_, through)| through)
    }

    /// Records that a member has acknowledged the log up to here to this node, the leader of this vote.
    pub(crate) fn acknowledge(&self, id: StorageId, vote: Vote, through: LogId) {
        let mut acknowledged = self.acknowledged.write();
        let known = acknowledged.entry(id).or_insert((vote, through));
        // No acknowledged entry is truncated while the same leader leads, so a lower position is old news.
        // So is a late response to an earlier term.
        if *known < (vote, through) {
            *known = (vote, through);
        }
    }

    /// Queues the address of a message's sender to be verified.
    pub(crate) fn verify_later(&self, id: StorageId, sender: &Sender) {
        let mut unverified = self.unverified.lock();
        if unverified.len() < UNVERIFIED_MAX {
            unverified.insert(id, sender.clone());
            self.has_unverified.notify_one();
        }
    }

    /// The next sender to verify, once there is one.
    pub(crate) async fn next_unverified(&self) -> (StorageId, Sender) {
        loop {
            // The queue is checked before each wait, because one permit of `Notify` may stand for several senders.
            if let Some(next) = self.unverified.lock().pop_first() {
                return next;
            }
            self.has_unverified.notified().await;
        }
    }

    /// The membership of this node, as far as it knows.
    pub(crate) fn status(&self) -> MembershipStatus {
        self.status.read().clone()
    }

    /// Returns true if this node belongs to a cluster, and was neither removed from it nor displaced.
    pub(crate) fn is_in_cluster(&self) -> bool {
        let has_cluster = self.cluster_id.read().is_some();
        let status = self.status.read();
        has_cluster && !status.is_removed && !status.founding.is_displaced()
    }

    /// Returns true if this node has voted in its cluster, or caught up with it as a read replica.
    pub(crate) fn was_member(&self) -> bool {
        self.status.read().was_member
    }

    /// Changes what this node knows of its own membership.
    pub(crate) fn update_status(&self, change: impl FnOnce(&mut MembershipStatus)) {
        change(&mut self.status.write());
    }

    /// Returns true if this node has applied, since its start, everything that it may have shown before: see `read::barrier`.
    pub(crate) fn is_current(&self) -> bool {
        self.is_current.load(Ordering::Acquire)
    }

    /// The same for the state machine, which knows no peers.
    pub(crate) fn current_flag(&self) -> Arc<AtomicBool> {
        self.is_current.clone()
    }

    /// From now on this node answers plain reads.
    pub(crate) fn set_current(&self) {
        // This pairs with the `Acquire` in `is_current`: whoever sees the flag also sees the entries applied before it.
        self.is_current.store(true, Ordering::Release);
    }

    /// The cluster, once this node belongs to one.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.cluster_id.read().clone()
    }

    /// From now on this node belongs to this cluster.
    pub(crate) fn set_cluster_id(&self, cluster_id: &str) {
        let before = self.cluster_id.write().replace(cluster_id.to_owned());
        assert!(before.is_none_or(|before| before == cluster_id), "R11: a node goes over to another cluster");
    }

    /// Records that a member has answered a heartbeat of this node, and how long that took.
    pub(crate) fn note_answer(&self, member: StorageId, round_trip: Duration) {
        let now = Instant::now();
        let mut answered = self.answered.write();
        let (at, round_trips) = answered.entry(member).or_insert_with(|| (now, RoundTrips::default()));
        *at = now;
        round_trips.record(round_trip);
    }

    /// The network round trip to a member, once it is known: the shortest of the last ones, which included no other
    /// waiting.
    pub(crate) fn round_trip(&self, member: StorageId) -> Option<Duration> {
        self.answered.read().get(&member)?.1.settled()
    }

    /// Records how long a member took to vote for this node; `None` if it did not.
    pub(crate) fn note_vote(&self, member: StorageId, took: Option<Duration>) {
        let mut times = self.vote_times.lock();
        match took {
            Some(took) => times.insert(member, took),
            None => times.remove(&member),
        };
    }

    /// The time that a member took for its last vote for this node, if it gave one.
    pub(crate) fn vote_time(&self, member: StorageId) -> Option<Duration> {
        self.vote_times.lock().get(&member).copied()
    }

    /// The time since a member's last answer arrived. `sent` is what openraft knows: the time since the last answered
    /// message was *sent*. On a slow network that may exceed the limit for a member that is up.
    pub(crate) fn last_answer(&self, member: StorageId, sent: Option<Duration>) -> Option<Duration> {
        // Without an answer in this term, one from an earlier term of this leader does not count.
        let sent = sent?;
        let received = self.answered.read().get(&member).map(|(at, _)| at.elapsed());
        // openraft also counts answers to entries, so its time may be the shorter one.
        Some(received.map_or(sent, |received| received.min(sent)))
    }

    /// Holds back the heartbeats and entries that this node sends as the leader of `term`; with `None`, sends them again.
    pub(crate) fn mute_in(&self, term: Option<u64>) {
        self.muted_term.store(term.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns true if they are held back in this term.
    pub(crate) fn is_muted_in(&self, term: u64) -> bool {
        term > 0 && self.muted_term.load(Ordering::Relaxed) == term
    }

    /// The leader has been heard from.
    pub(crate) fn note_contact(&self) {
        *self.last_contact.write() = Some(Instant::now());
    }

    /// The time since the last contact with the leader; `None` if there was none.
    pub(crate) fn time_since_contact(&self) -> Option<Duration> {
        self.last_contact.read().map(|at| at.elapsed())
    }
}
