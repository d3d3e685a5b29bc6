//! Changes of the list of members that an operator asks for.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, timeout};

use super::super::cluster::Cluster;
use super::admission::check_name;
use super::{changes, newcomers, replicas};
use crate::address::PeerUrl;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{MemberError, MemberView};
use crate::replication::raft::cluster::voters::has_joined;
use crate::replication::raft::network::message::{InviteReply, InviteRequest};
use crate::wire::{PeerError, PeerPath};

/// The time that the request to add a member waits until the node has a vote.
const ADD_MEMBER_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause before a node that has not answered an invitation is invited again.
const INVITE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Invites the node at `url`, and waits until it has a vote, or is a read replica.
/// It joins as one with `PEERS` does, through the same checks, so an unreachable or foreign node changes nothing.
pub(in super::super) async fn add_member(cluster: &Cluster, url: &str) -> Result<MemberView, MemberError> {
    let url = PeerUrl::parse(url).map_err(MemberError::Invalid)?.to_string();
    let Some(leader) = cluster.leader().filter(|leader| leader.is_self) else {
        return Err(MemberError::NotLeader { leader: cluster.leader().map(|leader| leader.url) });
    };
    let before = cluster.members();
    if let Some(member) = before.iter().find(|member| member.url == url) {
        return Err(MemberError::AlreadyMember(member.node_id.clone()));
    }
    let InviteReply { storage_id, node_id, cluster_id, was_member, is_replica } =
        invite(cluster, &url, leader.url).await?;
    let peers = &cluster.peers;
    // A node of this cluster may go on: while it is being admitted, it knows its cluster before the list of members has it.
    match cluster_id.filter(|other| Some(other) != peers.cluster_id().as_ref()) {
        Some(other) => return Err(MemberError::WrongCluster(other)),
        None if before.iter().any(|member| member.storage_id == storage_id && member.is_voter) => {
            return Err(MemberError::AlreadyMember(node_id));
        }
        None if was_member && cluster.is_replica(storage_id) => {
            return Err(MemberError::AlreadyMember(node_id));
        }
        None if was_member && !cluster.is_member(storage_id) => return Err(MemberError::Removed(node_id)),
        None if changes::is_removed_for_good(cluster, storage_id) => {
            return Err(MemberError::Removed(node_id));
        }
        None => {}
    }
    // Admission checks the name as well, but the operator would then see only a timeout.
    check_name(cluster, &node_id, storage_id, &url).map_err(MemberError::Invalid)?;
    replicas::check_admission(cluster, (storage_id, &node_id), is_replica).map_err(MemberError::Invalid)?;
    if let Some(why) = newcomers::obstacle(cluster, &node_id).filter(|_| !is_replica) {
        return Err(MemberError::Failed(format!("joining continues, but {why}")));
    }
    let joined = async {
        let mut metrics = cluster.core.metrics();
        loop {
            let is_done = has_joined(&metrics.borrow_and_update().committed_membership_config, storage_id);
            if is_done || metrics.changed().await.is_err() {
                return cluster.members().into_iter().find(|member| member.storage_id == storage_id);
            }
        }
    };
    match timeout(ADD_MEMBER_TIMEOUT, joined).await {
        Ok(Some(member)) => Ok(member),
        Ok(None) => Err(MemberError::Failed("this node stops".into())),
        Err(_) => Err(MemberError::Failed(format!(
            "{node_id} was asked to join and does not vote yet; joining continues"
        ))),
    }
}

/// Asks the node at `url` to join, again and again while its answer is missing: the request may have arrived, and then the node joins
/// whatever the operator is told.
async fn invite(cluster: &Cluster, url: &str, leader: String) -> Result<InviteReply, MemberError> {
    let peers = &cluster.peers;
    let request = InviteRequest { cluster_name: peers.cluster_name.clone(), leader };
    let until = Instant::now() + ADD_MEMBER_TIMEOUT;
    let mut may_join = false;
    loop {
        let error = match peers.call(url, PeerPath::RaftInvite, &request, peers.rpc_timeout).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        let may_have_arrived = matches!(error, PeerError::NoResponse(_));
        may_join |= may_have_arrived;
        if may_have_arrived && Instant::now() < until && cluster.is_leader() {
            sleep(INVITE_RETRY_PAUSE).await;
            continue;
        }
        return Err(match error {
            _ if may_join => MemberError::Failed(format!(
                "{url} was asked to join and has not responded ({error}): it may still join; `quorate members` shows whether it has"
            )),
            PeerError::NotSent(_) | PeerError::NoResponse(_) => MemberError::Unavailable(Unavailable::new(
                Reason::Unreachable,
                format!(
                    "{url} cannot be reached from the leader ({error}): is it running? Nothing was changed"
                ),
            )),
            PeerError::Refused(_) | PeerError::Garbled(_) | PeerError::NotThePeer(_) => {
                MemberError::Invalid(format!("{url} cannot be a member ({error}); nothing was changed"))
            }
        });
    }
}

/// Removes the member of this name for good.
pub(in super::super) async fn remove_member(cluster: &Cluster, node_id: &str) -> Result<(), MemberError> {
    let member = member_to_change(cluster, node_id)?;
    if member.is_voter && cluster.members().iter().filter(|member| member.is_voter).count() == 1 {
        return Err(MemberError::Invalid("it is the last member that votes: stop it instead".into()));
    }
    changes::remove_for_good(cluster, member.storage_id).await
}

/// Finds the member of this name, or storage id. Fails on a node that does not lead.
pub(in super::super) fn member_to_change(
    cluster: &Cluster,
    node_id: &str,
) -> Result<MemberView, MemberError> {
    if !cluster.is_leader() {
        return Err(MemberError::NotLeader { leader: cluster.leader().map(|leader| leader.url) });
    }
    let members = cluster.members();
    let named = |member: &&MemberView| member.node_id == node_id;
    let mut found = members.iter().filter(named).chain(
        // A member that was wiped and its successor share a name until the successor has a vote.
        members.iter().filter(|member| !named(member) && member.storage_id.to_string() == node_id),
    );
    match (found.next(), found.next()) {
        (None, _) => Err(MemberError::NoSuchMember(node_id.to_owned())),
        (Some(member), None) => Ok(member.clone()),
        (Some(one), Some(other)) => Err(MemberError::Invalid(format!(
            "two members are named {node_id}, with the storage ids {} and {}: name one by its storage id; a wiped member is \
             removed by itself once its successor votes",
            one.storage_id, other.storage_id
        ))),
    }
}
