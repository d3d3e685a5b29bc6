//! One change of the list of members, committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, ServerState};
use tokio::time::{Instant, sleep, timeout_at};

use super::super::cluster::Cluster;
use super::super::types::{LogId, Member, StorageId, Types};

/// The time that a change may take, with those before it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a change is retried that was blocked by another one.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Makes a learner a voter.
pub(super) async fn promote(cluster: &Cluster, storage_id: StorageId) -> Result<(), String> {
    change(cluster, ChangeMembers::AddVoterIds(BTreeSet::from([storage_id])), true, || true).await
}

/// Removes a member, whether it votes or not.
pub(super) async fn remove(cluster: &Cluster, storage_id: StorageId) -> Result<(), String> {
    let ids = BTreeSet::from([storage_id]);
    match cluster.is_voter(storage_id) {
        // A voter that is no longer a member is no learner either.
        true => change(cluster, ChangeMembers::RemoveVoters(ids), false, || true).await,
        false => change(cluster, ChangeMembers::RemoveNodes(ids), true, || true).await,
    }
}

/// Records a member's name and address, or adds it as a learner. Does nothing where the list has that already.
pub(super) async fn record(cluster: &Cluster, storage_id: StorageId, member: &Member) -> Result<(), String> {
    let known = cluster.core.metrics().borrow_watched().membership_config.get_node(&storage_id).cloned();
    match &known {
        Some(known) if known.is_same_place(member) => return Ok(()),
        // A late request from before the member's last start, when it had another address.
        Some(known) if known.start > member.start && member.start > 0 => return Ok(()),
        Some(known) => tracing::info!(
            member = member.node_id,
            url = member.url,
            before = known.url,
            "a member has moved"
        ),
        None => tracing::info!(member = member.node_id, url = member.url, "a learner was added"),
    }
    let changes = ChangeMembers::SetNodes(BTreeMap::from([(storage_id, member.clone())]));
    // A member may be removed while this change waits, and must not come back through it.
    let is_wanted = || known.is_none() || cluster.is_member(storage_id);
    change(cluster, changes, true, is_wanted).await
}

/// Finishes a change that an earlier leader began and did not complete. Until then the old and the new voters both have
/// to agree on every entry. Returns the log position of an unfinished change. Such a change may still be under way, so
/// this finishes only one that was also `seen` by the previous check. Does nothing on a node that does not lead.
pub(super) async fn finish(cluster: &Cluster, seen: Option<LogId>) -> Result<Option<LogId>, String> {
    let unfinished = {
        let metrics = cluster.core.metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let is_unfinished = committed.get_joint_config().len() > 1 && metrics.state == ServerState::Leader;
        committed.log_id().filter(|_| is_unfinished)
    };
    if unfinished.is_some() && unfinished == seen {
        tracing::info!("finishing a change of members that an earlier leader began");
        // openraft applies a change to the new voters of an unfinished one, so an empty change leaves only those.
        // This adds no member. A voter that the change removes does not stay as a learner.
        change(cluster, ChangeMembers::AddVoterIds(BTreeSet::new()), false, || true).await?;
    }
    Ok(unfinished)
}

/// Makes a change when its turn has come, if it is still wanted then. With `retain`, voters that are removed stay as learners.
async fn change(
    cluster: &Cluster,
    changes: ChangeMembers<StorageId, Member>,
    retain: bool,
    is_wanted: impl Fn() -> bool,
) -> Result<(), String> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let same_term = timeout_at(deadline, turn(cluster)).await.map_err(|_| {
            "another change of members, or this leader's first entry, is not committed yet".to_owned()
        })?;
        if !is_wanted() {
            return Ok(());
        }
        let same_term = same_term.ok_or("this node no longer leads")?;
        let changed =
            timeout_at(deadline, cluster.core.change_membership_if(changes.clone(), retain, [same_term]))
                .await;
        match changed.map_err(|_| format!("it is not committed within {CHANGE_TIMEOUT:?}"))? {
            Ok(_) => return Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                // Another change may have begun since the wait above, because operators' requests run in tasks of their own.
                let is_too_early = matches!(
                    error,
                    ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)
                );
                if !is_too_early || Instant::now() > deadline {
                    return Err(error.to_string());
                }
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Waits until this leader may change the members, and returns the condition that it still leads in the same term. `None`: it does
/// not lead.
///
/// The newest membership must be committed, or openraft logs an error. So must an entry of this term, which openraft does not check:
/// otherwise two leaders could leave one joint membership for different halves, and commit both with disjoint majorities.
async fn turn(cluster: &Cluster) -> Option<Precondition<Types>> {
    let mut metrics = cluster.core.metrics();
    loop {
        {
            let metrics = metrics.borrow_and_update();
            if metrics.state != ServerState::Leader {
                return None;
            }
            if metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
                && let Some(committed) = metrics.local_committed
                && committed.leader_id.term == metrics.current_term
            {
                return Some(Precondition::CommittedLeaderId { committed_leader_id: committed.leader_id });
            }
        }
        metrics.changed().await.ok()?;
    }
}
