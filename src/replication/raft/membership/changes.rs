//! One change of the list of members, committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, PreconditionFailed, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, ServerState};
use tokio::time::{Instant, sleep, timeout_at};

use super::super::cluster::Cluster;
use super::super::types::{LogId, Member, StorageId, StoredMembership, Types};
use super::majority::check_responding;
use crate::replication::outcome::MemberError;

/// The time that a change may take, with those before it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a change is retried that was blocked by another one.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Removals that are remembered. A voter knows from its own directory that it has been one, so this matters for learners.
const REMOVALS_MAX: usize = 64;

/// A change, decided by the members as they are when its turn has come.
type MemberChange = ChangeMembers<StorageId, Member>;

/// Makes a learner a voter.
pub(super) async fn promote(cluster: &Cluster, storage_id: StorageId) -> Result<(), String> {
    let promotion = |_: &StoredMembership| Some(ChangeMembers::AddVoterIds(BTreeSet::from([storage_id])));
    change(cluster, true, promotion).await.map_err(|error| error.to_string())
}

/// Removes a member, whether it votes or not. A learner may join again.
pub(super) async fn remove(cluster: &Cluster, storage_id: StorageId) -> Result<(), String> {
    // A voter that is no longer a member is no learner either.
    change(cluster, false, |members| Some(removal(members, storage_id)))
        .await
        .map_err(|error| error.to_string())
}

/// Removes a member, and records that in the same entry, so that no leader admits it again.
pub(super) async fn remove_for_good(cluster: &Cluster, storage_id: StorageId) -> Result<(), MemberError> {
    let recorded = |members: &StoredMembership| {
        let mut removed = removed_from(members).to_vec();
        removed.push(storage_id);
        removed.drain(..removed.len().saturating_sub(REMOVALS_MAX));
        let knowing = |(id, member): (&StorageId, &Member)| {
            (*id, Member { removed: removed.clone(), ..member.clone() })
        };
        let knowing = ChangeMembers::SetNodes(members.nodes().map(knowing).collect());
        Some(ChangeMembers::Batch(vec![knowing, removal(members, storage_id)]))
    };
    change(cluster, false, recorded).await
}

fn removal(members: &StoredMembership, storage_id: StorageId) -> MemberChange {
    match members.voter_ids().any(|voter| voter == storage_id) {
        true => ChangeMembers::RemoveVoters(BTreeSet::from([storage_id])),
        false => ChangeMembers::RemoveNodes(BTreeSet::from([storage_id])),
    }
}

/// The nodes that were [removed for good](remove_for_good). A leader of 2e27b1b leaves the list out of the members that it records.
fn removed_from(members: &StoredMembership) -> &[StorageId] {
    members
        .nodes()
        .map(|(_, member)| &*member.removed)
        .max_by_key(|removed| removed.len())
        .unwrap_or_default()
}

/// Returns true if an operator has ever removed a member.
pub(super) fn has_removed_any(cluster: &Cluster) -> bool {
    !removed_from(&cluster.core.metrics().borrow_watched().membership_config).is_empty()
}

/// Returns true if the removal of this node is recorded and committed.
pub(super) fn is_removed_for_good(cluster: &Cluster, storage_id: StorageId) -> bool {
    let metrics = cluster.core.metrics();
    let members = &metrics.borrow_watched().committed_membership_config;
    removed_from(members).contains(&storage_id) && members.get_node(&storage_id).is_none()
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
        None if member.replica => {
            tracing::info!(member = member.node_id, url = member.url, "a read replica was added");
        }
        None => tracing::info!(member = member.node_id, url = member.url, "a learner was added"),
    }
    change(cluster, true, |members| {
        let removed = removed_from(members).to_vec();
        // A member may be removed while this change waits, and must not come back through it.
        let is_wanted =
            members.get_node(&storage_id).is_some() || known.is_none() && !removed.contains(&storage_id);
        is_wanted.then(|| {
            ChangeMembers::SetNodes(BTreeMap::from([(storage_id, Member { removed, ..member.clone() })]))
        })
    })
    .await
    .map_err(|error| error.to_string())
}

/// Finishes a joint change that a leader before 0.6.0 has left open. Until then the old and the new voters both have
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
        let nothing = |_: &StoredMembership| Some(ChangeMembers::AddVoterIds(BTreeSet::new()));
        change(cluster, false, nothing).await.map_err(|error| error.to_string())?;
    }
    Ok(unfinished)
}

/// Makes a change when its turn has come, if it is still wanted then. With `retain`, voters that are removed stay as learners.
async fn change(
    cluster: &Cluster,
    retain: bool,
    wanted: impl Fn(&StoredMembership) -> Option<MemberChange>,
) -> Result<(), MemberError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let same_term = timeout_at(deadline, turn(cluster)).await.map_err(|_| {
            failed("another change of members, or this leader's first entry, is not committed yet")
        })?;
        let members = cluster.core.metrics().borrow_watched().membership_config.clone();
        let Some(changes) = wanted(&members) else { return Ok(()) };
        let same_members = Precondition::LastMembershipLogId { last_membership_log_id: *members.log_id() };
        let same_term = same_term.ok_or_else(|| failed("this node no longer leads"))?;
        check_majority_remains(cluster, &members, &changes).await?;
        let changed = timeout_at(deadline, async {
            // The state machine drops the writes of a node that it has removed.
            let _turn = cluster.appends.shared_turn().await;
            cluster.appends.lose_track();
            cluster.core.change_membership_if(changes, retain, [same_term, same_members]).await
        })
        .await;
        match changed.map_err(|_| failed(format!("it is not committed within {CHANGE_TIMEOUT:?}")))? {
            Ok(response) => {
                // Callers go by the metrics, and on another thread openraft may respond before it updates them.
                let mut metrics = cluster.core.metrics();
                let shown = metrics
                    .wait_until(|metrics| *metrics.membership_config.log_id() >= Some(response.log_id));
                _ = timeout_at(deadline, shown).await;
                return Ok(());
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                // Another change may have begun since the wait above, because operators' requests run in tasks of their own.
                let is_too_early = matches!(
                    error,
                    ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)
                );
                if !is_too_early || Instant::now() > deadline {
                    return Err(failed(error));
                }
                sleep(RETRY_PAUSE).await;
            }
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(
                PreconditionFailed::LastMembershipLogIdMismatch { .. },
            ))) if Instant::now() <= deadline => sleep(RETRY_PAUSE).await,
            Err(error) => return Err(failed(error)),
        }
    }
}

fn failed(why: impl std::fmt::Display) -> MemberError {
    MemberError::Failed(why.to_string())
}

/// Fails if the voters change, and no majority of the old or of the new ones responds. The new ones commit the
/// change. Without the old ones, this leader has no lease, and may have been replaced.
async fn check_majority_remains(
    cluster: &Cluster,
    members: &StoredMembership,
    changes: &MemberChange,
) -> Result<(), MemberError> {
    let Some(before) = members.get_joint_config().last() else { return Ok(()) };
    let after = voters_after(before.clone(), changes);
    if after == *before || after.is_empty() {
        // openraft rejects a cluster without voters.
        return Ok(());
    }
    let effect = "this change would leave no majority that responds, and stop all writes. First start what is down, \
                  or remove it if it is gone for good and a majority is up";
    check_responding(cluster, &[before, &after], effect).await
}

fn voters_after(voters: BTreeSet<StorageId>, changes: &MemberChange) -> BTreeSet<StorageId> {
    match changes {
        ChangeMembers::AddVoterIds(added) => &voters | added,
        ChangeMembers::RemoveVoters(removed) => &voters - removed,
        ChangeMembers::Batch(all) => all.iter().fold(voters, voters_after),
        // This module changes the voters in no other way.
        _ => voters,
    }
}

/// Waits until this leader may change the members, and returns the condition that it still leads in the same term. `None`: it does
/// not lead.
///
/// The newest membership and an entry of this term must be committed. Before that openraft rejects a change, and
/// logs an error.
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
