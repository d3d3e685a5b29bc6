//! The leader's part of joining: a queue of nodes that ask to join, admitted one at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::super::cluster::Cluster;
use super::super::types::{Member, StorageId};
use super::cluster_name;
use super::upkeep::{Upkeep, remove_replaced};
use super::{changes, newcomers, replicas};
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::replication::outcome::MemberView;
use crate::replication::raft::network::addresses::Sender;
use crate::replication::raft::network::message::{InviteReply, InviteRequest, JoinReply, JoinRequest};
use crate::tasks::Tasks;
use crate::wire::{Refusal, RefusalKind, RefusalReason};

/// Nodes that may wait to join. Further ones are not accepted, and ask again.
pub(super) const JOIN_QUEUE_MAX: usize = 64;
/// The time that a learner has to catch up before the next node gets its turn.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// The time that a learner may be silent while it catches up, unless the RPC timeout is longer.
const SILENT_LEARNER_MAX: Duration = Duration::from_secs(3);
/// Entries that a learner may lag behind to become a voter, however long they take.
const PROMOTE_LAG_MAX_ENTRIES: u64 = 16;
/// Time between two looks at the list of members ([`Upkeep`]).
const MEMBER_SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The queue. Cheap to clone.
#[derive(Clone)]
pub(in super::super) struct Admission {
    cluster: Arc<Cluster>,
    queue: mpsc::Sender<JoinRequest>,
    /// Nodes in the queue, and the one that is being admitted. They repeat their requests meanwhile.
    queued: Arc<Mutex<BTreeSet<StorageId>>>,
}

impl Admission {
    /// Starts the task that admits nodes and maintains the membership.
    pub(in super::super) fn start(cluster: Arc<Cluster>, tasks: &Tasks) -> Admission {
        let (queue, waiting) = mpsc::channel(JOIN_QUEUE_MAX);
        let queued = Arc::new(Mutex::new(BTreeSet::new()));
        let work = admit_all(cluster.clone(), waiting, queued.clone());
        tasks.spawn_until_stopped("joins", work);
        Admission { cluster, queue, queued }
    }

    /// Takes a request, or names the leader.
    pub(in super::super) async fn receive(&self, request: JoinRequest) -> Result<JoinReply, Refusal> {
        let peers = &self.cluster.peers;
        // While the cluster is being formed, its id would be on the other node's disk first. If this node died then, the other one
        // would belong to a cluster that never existed.
        let (own, status) = (peers.cluster_id(), peers.status());
        let admits = !status.is_forming && !status.founding.is_displaced();
        let Some(cluster_id) = own.filter(|_| admits) else {
            let message = "this node does not belong to a cluster yet: ask another one";
            return Err(Refusal::new(RefusalReason::Unavailable, message).with_kind(RefusalKind::NoCluster));
        };
        if let Some(other) = request.cluster_id.as_ref().filter(|other| **other != cluster_id) {
            let message = format!(
                "the data of {} belongs to cluster {other}, this is {cluster_id}: check PEERS and DATA_DIR there",
                request.node_id
            );
            peers.notice_cluster(Some(other), &request.node_id, &request.url);
            return Err(Refusal::new(RefusalReason::WrongCluster, message));
        }
        if request.cluster_id.is_none() {
            cluster_name::check(request.cluster_name.as_deref(), peers.cluster_name.as_deref())?;
            // The messages for the new node would come back to this one.
            if request.url == peers.at.url.as_str() {
                let message = format!(
                    "{} has the address {} too: give each node its own ADVERTISE",
                    peers.node_id, request.url
                );
                return Err(Refusal::new(RefusalReason::WrongCluster, message));
            }
        }
        if let (Ok(url), Some(_)) = (PeerUrl::parse(&request.url), &request.cluster_id) {
            // Done on every node, and not only on the leader, because there may be no leader until enough members know
            // the address.
            self.cluster.peers.meet(request.storage_id, &Sender { url, start: request.start }).await?;
        }
        let removed = format!("{} was removed from cluster {cluster_id}", request.node_id);
        let removed = Refusal::new(RefusalReason::Removed, removed);
        if changes::is_removed_for_good(&self.cluster, request.storage_id) {
            return Err(removed);
        }
        check_name(&self.cluster, &request.node_id, request.storage_id, &request.url).map_err(|twin| {
            tracing::warn!(target: REPEATED, "the node at {} cannot join with its NODE_ID: {twin}", request.url);
            let message = format!("{twin}: choose another NODE_ID, or remove that member first");
            Refusal::new(RefusalReason::InvalidRequest, message).with_kind(RefusalKind::NameTaken)
        })?;
        // A voter that was removed while it was down may not know that it had a vote. This node may.
        let was_member = request.was_member || self.cluster.peers.has_voted(request.storage_id);
        let request = JoinRequest { was_member, ..request };
        if request.was_member && is_removed(&self.cluster, request.storage_id).await {
            return Err(removed);
        }
        let (leader, is_next) = (self.cluster.leader(), self.cluster.is_member(request.storage_id));
        let leads = leader.as_ref().is_some_and(|leader| leader.is_self);
        if leads {
            replicas::check_admission(
                &self.cluster,
                (request.storage_id, &request.node_id),
                request.is_replica,
            )
            .map_err(|why| {
                Refusal::new(RefusalReason::InvalidRequest, why).with_kind(RefusalKind::VoterMismatch)
            })?;
        }
        let stays_learner =
            newcomers::obstacle(&self.cluster, &request.node_id).filter(|_| !request.is_replica);
        let is_accepted = leads
            // A removed member must not be admitted again only because no majority could be asked.
            && (!request.was_member || self.cluster.is_member(request.storage_id))
            && self.enqueue(request);
        let leader = leader.map(|leader| Member {
            node_id: leader.node_id,
            url: leader.url,
            cluster_id: cluster_id.clone(),
            ..Member::default()
        });
        Ok(JoinReply { cluster_id, is_accepted, is_next, leader, stays_learner })
    }

    /// Puts a node into the queue, unless it is there already. Returns false if the queue is full.
    fn enqueue(&self, request: JoinRequest) -> bool {
        let storage_id = request.storage_id;
        // Marked before it is queued: `admit_all` could otherwise remove the mark before it is set, and it would stay and block
        // all later requests of this node.
        if !self.queued.lock().insert(storage_id) {
            return true;
        }
        let is_queued = self.queue.try_send(request).is_ok();
        if !is_queued {
            self.queued.lock().remove(&storage_id);
        }
        is_queued
    }

    /// Accepts an invitation: a node without a cluster asks that leader to join from now on.
    pub(in super::super) fn invite(&self, request: InviteRequest) -> Result<InviteReply, Refusal> {
        let peers = &self.cluster.peers;
        let cluster_id = peers.cluster_id();
        if cluster_id.is_none() {
            cluster_name::check(peers.cluster_name.as_deref(), request.cluster_name.as_deref())?;
            tracing::info!("invited by the leader at {}", request.leader);
            peers.update_status(|status| status.invited_by = Some(request.leader));
        }
        Ok(InviteReply {
            storage_id: peers.storage_id,
            node_id: self.cluster.settings.node_id.clone(),
            cluster_id,
            was_member: peers.was_member(),
            is_replica: peers.is_replica,
        })
    }
}

async fn admit_all(
    cluster: Arc<Cluster>,
    mut waiting: mpsc::Receiver<JoinRequest>,
    queued: Arc<Mutex<BTreeSet<StorageId>>>,
) {
    let (mut scan, mut upkeep) = (interval(MEMBER_SCAN_INTERVAL), Upkeep::default());
    scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = scan.tick() => upkeep.look(&cluster).await,
            request = waiting.recv() => {
                let Some(request) = request else { return };
                let (name, storage_id) = (request.node_id.clone(), request.storage_id);
                if let Err(error) = admit(&cluster, request).await {
                    tracing::warn!(target: REPEATED, "{name} has not joined yet: {error}");
                }
                // Removed after a failure too, because the node asks again and must get into the queue.
                queued.lock().remove(&storage_id);
            }
        }
    }
}

/// Makes a node a voter or a read replica, and records its address. Does nothing if it is one already.
async fn admit(cluster: &Cluster, request: JoinRequest) -> Result<(), String> {
    let JoinRequest { storage_id, node_id, url, was_member, start, is_replica, .. } = request;
    if was_member && !cluster.is_member(storage_id) {
        // It was removed while it waited, and learns that when it asks again.
        return Ok(());
    }
    let cluster_id = cluster.peers.cluster_id().unwrap_or_default();
    let start = start.number;
    // The request may have waited in the queue since an earlier term.
    replicas::check_admission(cluster, (storage_id, &node_id), is_replica)?;
    let member = Member { node_id, url, cluster_id, start, replica: is_replica, ..Member::default() };
    changes::record(cluster, storage_id, &member).await?;
    if is_replica || cluster.is_voter(storage_id) {
        return Ok(());
    }
    // A voter without the log would count for the majority, but could not acknowledge new entries until it has caught up.
    timeout(CATCH_UP_MAX, caught_up(cluster, storage_id))
        .await
        .map_err(|_| "it does not catch up".to_owned())??;
    newcomers::check_promotion(cluster, &member.node_id).await?;
    changes::promote(cluster, storage_id).await?;
    tracing::info!(member = member.node_id, url = member.url, "a learner became a voter");
    remove_replaced(cluster).await
}

/// Completes when the learner holds nearly all of the leader's log. Fails if it is removed meanwhile, or does not answer.
///
/// Under load a distant learner always lags by what is on its way. So it is also enough if it needed no longer than a member may be silent
/// for what the log had at the beginning of a round (D. Ongaro, *Consensus: Bridging Theory and Practice*, 4.2.1).
async fn caught_up(cluster: &Cluster, storage_id: StorageId) -> Result<(), String> {
    let mut metrics = cluster.core.metrics();
    let begun = Instant::now();
    let (mut round_goal, mut round_begun) = (None, begun);
    let silent_max = SILENT_LEARNER_MAX.max(cluster.peers.rpc_timeout);
    loop {
        // Silence from before this wait does not count: a learner that was down and asks again gave its last answer long ago.
        let silent = cluster.time_since_answer(storage_id).unwrap_or(begun.elapsed()).min(begun.elapsed());
        if silent > silent_max {
            return Err(format!("it has not responded for {silent_max:?}"));
        }
        let (matching, last) = {
            let metrics = metrics.borrow_and_update();
            if metrics.membership_config.get_node(&storage_id).is_none() {
                return Err("it was removed".to_owned());
            }
            let replication = metrics.replication.as_ref().ok_or("this node is no longer the leader")?;
            let matching = replication.get(&storage_id).and_then(|at| at.as_ref()).map(|at| at.index);
            (matching, metrics.last_log_index.unwrap_or(0))
        };
        // Some entries are always under way, so a lag of 0 might never be seen.
        if matching.is_some_and(|matching| matching + PROMOTE_LAG_MAX_ENTRIES >= last) {
            return Ok(());
        }
        let goal = *round_goal.get_or_insert(last);
        if matching.is_some_and(|matching| matching >= goal) {
            if round_begun.elapsed() <= cluster.settings.contact_timeout() {
                return Ok(());
            }
            (round_goal, round_begun) = (Some(last), Instant::now());
            // It may hold that already.
            continue;
        }
        // A learner that does not answer changes no metrics.
        if let Ok(changed) = timeout(silent_max, metrics.changed()).await {
            changed.map_err(|_| "the node stops")?;
        }
    }
}

/// Returns true if this node leads, a majority confirms that now, and the storage id is in neither the committed membership nor
/// the newest one. Only then can no other leader have admitted it meanwhile.
async fn is_removed(cluster: &Cluster, storage_id: StorageId) -> bool {
    if !cluster.is_leader() || cluster.is_member(storage_id) {
        return false;
    }
    let confirmed =
        timeout(cluster.peers.rpc_timeout, cluster.core.get_read_log_id(ReadPolicy::ReadIndex)).await;
    let metrics = cluster.core.metrics();
    let metrics = metrics.borrow_watched();
    // Both are checked, because the next leader may undo a removal that is not committed yet.
    let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
    let is_none = memberships.iter().all(|membership| membership.get_node(&storage_id).is_none());
    matches!(confirmed, Ok(Ok(_))) && is_none
}

/// Fails if another member at another address has this name. A node that was admitted under its name may have moved
/// since: it came to its predecessor's address with an empty folder, and moved before it had a vote.
pub(super) fn check_name(
    cluster: &Cluster,
    node_id: &str,
    storage_id: StorageId,
    url: &str,
) -> Result<(), String> {
    let members = cluster.members();
    let is_known = |member: &MemberView| member.storage_id == storage_id && member.node_id == node_id;
    if members.iter().any(is_known) {
        return Ok(());
    }
    let is_twin = |member: &&MemberView| {
        member.node_id == node_id && member.storage_id != storage_id && member.url != url
    };
    match members.iter().find(is_twin) {
        Some(twin) => Err(format!("{} at {} has this name already", twin.node_id, twin.url)),
        None => Ok(()),
    }
}
