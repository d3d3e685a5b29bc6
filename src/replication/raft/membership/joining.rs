//! The joining node: it asks to join until it has a vote or is a read replica, and from then on whenever it has no contact with a leader.
//!
//! The second part detects a removal. A member that was removed while it was down or cut off gets no more messages. It
//! asks for its status, and the leader answers after a majority has confirmed it. From then on the node serves nothing
//! and starts no elections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, timeout};

use super::super::cluster::Cluster;
use super::super::types::StorageId;
use super::bootstrap::form_if_first;
use super::discovery::{founder_problem, greet_all, greet_unmet, look_for_other_clusters, loopback_problem};
use super::founding::found_unless_invited;
use super::named;
use super::replicas::check_kind;
use super::status::{check_not_removed, removed};
use crate::observe::REPEATED;
use crate::reason::Unavailable;
use crate::replication::raft::cluster::voters::has_joined;
use crate::replication::raft::network::message::{JoinReply, JoinRequest};
use crate::replication::raft::network::peers::StopReason;
use crate::replication::status::diagnosis::diagnose;
use crate::storage::Database;
use crate::wire::{PeerError, PeerPath, RefusalKind, RefusalReason};

/// The pause between the requests of a node that wants to join.
const JOIN_PAUSE: Duration = Duration::from_millis(200);

/// A node that waits to join says so after that many more tries with the same outcome: most clusters have formed by then.
const REPEATS_LOGGED: u32 = 5;
/// The interval at which a member checks that it still has contact with a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of [`look_for_other_clusters`] and [`greet_unmet`].
const CLUSTER_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// This node was removed from its cluster.
struct Removed;

/// Asks to join, or to have this node's new address recorded, until the node has joined there. Then it checks its
/// contact with a leader, and asks again if there is none. Ends when it learns that the node was removed.
pub(in super::super) async fn join(cluster: Arc<Cluster>, database: Arc<Database>, url: String) {
    if cluster.peers.status().is_removed {
        return disable_elections(&cluster);
    }
    found_unless_invited(&cluster, &database).await;
    let (mut last_outcome, mut repeats, mut greeted_at) = (String::new(), 0, None);
    let (mut missing, mut met, mut looked_at) = (MissingMembers::default(), BTreeSet::new(), Instant::now());
    if cluster.peers.cluster_id().is_some() {
        // It has just formed its cluster, or has come back. Most likely there is nothing to ask for.
        let _ = timeout(JOIN_PAUSE, joins_at(&cluster, &url)).await;
    }
    loop {
        let is_in = has_joined_at(&cluster, &url);
        // Its own log may not have had its entry yet at the start.
        let recorded = cluster.member(cluster.peers.storage_id);
        if let Err(text) = check_kind(recorded.as_ref(), cluster.peers.is_replica) {
            return cluster.peers.stop_because(StopReason { text, is_for_good: false });
        }
        if is_in && !cluster.peers.was_member() {
            // An error has stopped the database, and that stops the node.
            let _ = database.become_member().await;
            cluster.peers.update_status(|status| status.was_member = true);
        }
        let leader = cluster.leader();
        let has_leader = leader.is_some();
        // A leader that reaches no majority may have outdated addresses of all others, and they may wait for it just so.
        let has_majority =
            leader.as_ref().is_some_and(|leader| !leader.is_self || cluster.check_quorum().is_ok());
        // Always done once at the start: this detects a copy of a running member, and followers learn this address.
        let is_due = |at: Instant| !has_majority && at.elapsed() >= LEADER_CHECK_INTERVAL;
        if greeted_at.is_none_or(is_due) {
            greeted_at = Some(Instant::now());
            missing.look(&cluster, has_leader).await;
        }
        if has_leader {
            // The next loss of the leader is logged again, even if the same members are missing.
            missing = MissingMembers::default();
        }
        // A leader corrects its own address.
        if leader.is_some_and(|leader| is_in || leader.is_self) {
            cluster.peers.update_status(|status| status.waits_for = None);
            if looked_at.elapsed() >= CLUSTER_CHECK_INTERVAL {
                look_for_other_clusters(&cluster).await;
                greet_unmet(&cluster, &mut met).await;
                looked_at = Instant::now();
            }
            sleep(LEADER_CHECK_INTERVAL).await;
            continue;
        }
        let was_outside = cluster.peers.cluster_id().is_none();
        let waits_to_form = form_if_first(&cluster, &database).await;
        if was_outside && cluster.peers.cluster_id().is_some() {
            // It has formed one, as its only voter.
            let _ = timeout(JOIN_PAUSE, joins_at(&cluster, &url)).await;
            if let Some(problem) = founder_problem(&cluster) {
                tracing::warn!("{problem}");
            }
            continue;
        }
        let outcome = match ask_all(&cluster, &database, &url).await {
            // The reason why it does not form a cluster is more useful than the fact that no node admits it.
            Ok(outcome) if !outcome.is_empty() => waits_to_form.unwrap_or(outcome),
            Ok(outcome) => outcome,
            Err(Removed) => {
                // An error has stopped the database, and that stops the node.
                let _ = database.be_removed().await;
                cluster.peers.update_status(|status| status.is_removed = true);
                return disable_elections(&cluster);
            }
        };
        repeats = if outcome == last_outcome { repeats + 1 } else { 0 };
        let waits_for = match outcome.is_empty() {
            false => Some(outcome.clone()),
            true => (!has_leader && repeats >= REPEATS_LOGGED).then(|| {
                format!("a leader admits this node, but no message of it arrives at {url}: check HOST and ADVERTISE")
            }),
        };
        // First, because it may be the cause of the rest.
        let waits_for = waits_for.map(|what| match loopback_problem(&cluster) {
            Some(problem) if !cluster.peers.was_member() => format!("{problem}. Besides, {what}"),
            _ => what,
        });
        if let Some(waits_for) = &waits_for
            && repeats == REPEATS_LOGGED
            && (outcome.is_empty() || !cluster.peers.was_member())
        {
            tracing::warn!(target: REPEATED, "waiting to join: {waits_for}");
        }
        cluster.peers.update_status(|status| status.waits_for = waits_for);
        last_outcome = outcome;
        match is_in {
            true => sleep(LEADER_CHECK_INTERVAL).await,
            // The vote is recorded at once. Otherwise a member that is removed while it is down would not know that it
            // was ever a member.
            false => drop(timeout(JOIN_PAUSE, joins_at(&cluster, &url)).await),
        }
    }
}

/// Fails if this node was removed. Nobody tells it, and [`join`] asks only once it misses its leader, so this asks
/// now. Without a timely response it counts as a member.
pub(in super::super) async fn check_still_member(
    cluster: &Cluster,
    database: &Database,
) -> Result<(), Unavailable> {
    let peers = &cluster.peers;
    check_not_removed(peers)?;
    if !peers.was_member() || cluster.is_leader() {
        return Ok(());
    }
    match timeout(peers.rpc_timeout, ask_all(cluster, database, peers.at.url.as_str())).await {
        Ok(Err(Removed)) => Err(removed()),
        _ => Ok(()),
    }
}

/// Members that do not answer while no leader is known. Members that start together may not all be up at the first
/// check, so they are logged after the second.
#[derive(Default)]
struct MissingMembers {
    seen: Option<Vec<StorageId>>,
    logged: Option<Vec<StorageId>>,
}

impl MissingMembers {
    async fn look(&mut self, cluster: &Cluster, has_leader: bool) {
        let missing = greet_all(cluster).await.missing(cluster);
        let text = missing.as_ref().map(|missing| missing.text.clone());
        cluster.peers.update_status(|status| status.missing = text);
        let Some(missing) = missing.filter(|_| !has_leader) else { return };
        let is_second = self.seen.replace(missing.ids.clone()).as_ref() == Some(&missing.ids);
        if is_second && self.logged.replace(missing.ids.clone()).as_ref() != Some(&missing.ids) {
            tracing::warn!("no leader is known: {}", missing.text);
        }
    }
}

/// Returns true if this node has a vote or is a read replica, under this address, in the committed list of members.
fn has_joined_at(cluster: &Cluster, url: &str) -> bool {
    let metrics = cluster.core.metrics();
    let metrics = metrics.borrow_watched();
    // An uncommitted list may be undone, but `was_member`, which depends on this, stays on disk for good.
    let membership = &metrics.committed_membership_config;
    has_joined(membership, metrics.id)
        && membership.get_node(&metrics.id).is_some_and(|member| member.url == url)
}

async fn joins_at(cluster: &Cluster, url: &str) {
    let mut metrics = cluster.core.metrics();
    while !has_joined_at(cluster, url) && metrics.changed().await.is_ok() {}
}

fn disable_elections(cluster: &Cluster) {
    tracing::error!("{}", removed().message);
    // Otherwise it would start elections again and again, and get no answers.
    cluster.bar_elections();
}

/// Asks the nodes of `PEERS`, the node that invited this one, and the members it knows, one after another, until one
/// accepts the request. Returns the obstacle as text, or nothing if the join is under way.
async fn ask_all(cluster: &Cluster, database: &Database, url: &str) -> Result<String, Removed> {
    let addresses = &cluster.peers.addresses;
    let known = cluster
        .members()
        .into_iter()
        .map(|member| addresses.find(member.storage_id).map_or(member.url, |url| url.to_string()));
    let named = named::find(&cluster.peers, &cluster.settings.member.peers).await.urls;
    let named = named.iter().map(ToString::to_string);
    let asked = named.chain(cluster.peers.status().invited_by).chain(known);
    let asked: BTreeSet<String> = asked.filter(|other| other != url).collect();
    let mut outcome = None;
    for other in asked {
        outcome = match request_admission(cluster, database, &other, url).await {
            Ok(AdmissionState::UnderWay) => return Ok(String::new()),
            Ok(AdmissionState::HeldBack(why)) => return Ok(why),
            Ok(AdmissionState::Queued) => return Ok("the leader admits other nodes first".to_owned()),
            Ok(AdmissionState::NoLeader) => Some("the cluster has no leader now".to_owned()),
            Err(PeerError::Refused(refusal)) if refusal.reason == RefusalReason::Removed => {
                return Err(Removed);
            }
            // The leader has decided that, whatever the others would respond.
            Err(PeerError::Refused(refusal)) if refusal.kind == Some(RefusalKind::VoterMismatch) => {
                return Ok(refusal.message);
            }
            // That node waits to join as well.
            Err(PeerError::Refused(refusal)) if refusal.reason == RefusalReason::Unavailable => outcome,
            Err(error) => Some(format!("{other} {}", diagnose(&error))),
        };
    }
    let advice = match cluster.peers.willing.is_some() || cluster.peers.cluster_id().is_some() {
        true => "no other node of PEERS admits this one yet",
        false => {
            "none of PEERS belongs to a cluster yet: start all of the nodes with EXPECT_NODES, or one of them, once, with \
             BOOTSTRAP=1, and the others will join it"
        }
    };
    Ok(outcome.unwrap_or_else(|| advice.to_owned()))
}

/// How far a request to join has got.
enum AdmissionState {
    /// The leader sends to this node.
    UnderWay,
    /// The leader will do so.
    Queued,
    /// The leader keeps this node a learner, for this reason.
    HeldBack(String),
    /// Nobody leads.
    NoLeader,
}

/// Asks one node, and the leader that it names.
async fn request_admission(
    cluster: &Cluster,
    database: &Database,
    at: &str,
    url: &str,
) -> Result<AdmissionState, PeerError> {
    let mut at = at.to_owned();
    // A node that does not lead names the leader. The leader may have changed meanwhile, and name another.
    for _ in 0..2 {
        let request = JoinRequest {
            cluster_name: cluster.peers.cluster_name.clone(),
            cluster_id: cluster.peers.cluster_id(),
            storage_id: cluster.peers.storage_id,
            node_id: cluster.settings.node_id.clone(),
            url: url.to_owned(),
            was_member: cluster.peers.was_member(),
            start: cluster.peers.at.start,
            is_replica: cluster.peers.is_replica,
        };
        // The node that is asked may have to verify this address with a call of its own first.
        let timeout = cluster.peers.rpc_timeout * 2;
        let reply: JoinReply = cluster.peers.call(&at, PeerPath::RaftJoin, &request, timeout).await?;
        if cluster.peers.cluster_id().is_none() {
            // On disk before the first message of the cluster is taken.
            let joined = database.join_cluster(&reply.cluster_id).await;
            joined.map_err(|error| PeerError::Garbled(error.to_string()))?;
            cluster.peers.set_cluster_id(&reply.cluster_id);
            tracing::info!("joining cluster {}", reply.cluster_id);
        }
        if reply.is_accepted {
            let state = if reply.is_next { AdmissionState::UnderWay } else { AdmissionState::Queued };
            return Ok(reply.stays_learner.map_or(state, AdmissionState::HeldBack));
        }
        match reply.leader {
            Some(leader) if leader.url != at && leader.url != url => at = leader.url,
            _ => return Ok(AdmissionState::NoLeader),
        }
    }
    Ok(AdmissionState::NoLeader)
}
