//! Corrections that the leader makes by itself, at intervals. A leader may fail at any point of a change, and the next
//! one completes or cleans up what it has left.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::super::cluster::Cluster;
use super::super::types::{LogId, StorageId};
use super::changes;
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::replication::outcome::MemberView;

/// The time for which a learner may be silent before it is removed. It may ask to join again.
const DEAD_LEARNER_AFTER: Duration = Duration::from_secs(60);

/// The findings of earlier checks that the next one needs.
#[derive(Default)]
pub(super) struct Upkeep {
    /// A change that was unfinished at the last look.
    unfinished: Option<LogId>,
    /// The time at which each learner was first found not to answer.
    silent_since: BTreeMap<StorageId, Instant>,
}

impl Upkeep {
    /// Checks once. A correction that fails is logged, and retried by the next check.
    pub(super) async fn look(&mut self, cluster: &Cluster) {
        match changes::finish(cluster, self.unfinished).await {
            Ok(unfinished) => self.unfinished = unfinished,
            Err(error) => {
                tracing::warn!(target: REPEATED, "a change of members is not finished yet: {error}");
            }
        }
        if let Err(error) = correct_own_address(cluster).await {
            tracing::warn!("this leader's own address is not corrected yet: {error}");
        }
        if let Err(error) = self.remove_dead_learners(cluster).await {
            tracing::warn!("a dead learner is not removed yet: {error}");
        }
        if let Err(error) = remove_replaced(cluster).await {
            tracing::warn!(target: REPEATED, "a replaced member is not removed yet: {error}");
        }
    }

    /// Removes learners that have not answered for [`DEAD_LEARNER_AFTER`]. Nobody counts on what a learner holds, but each one
    /// costs the leader messages and stays in `/health` as down. Read replicas stay.
    async fn remove_dead_learners(&mut self, cluster: &Cluster) -> Result<(), String> {
        if !cluster.is_leader() {
            // Only a leader hears from learners, so their silence from an earlier term must not count in a later one.
            self.silent_since.clear();
            return Ok(());
        }
        let is_lost_learner = |member: &MemberView| {
            !cluster.is_voter(member.storage_id)
                && !cluster.is_replica(member.storage_id)
                && is_out_of_contact(cluster.time_since_answer(member.storage_id), cluster)
        };
        let silent: BTreeMap<StorageId, String> = cluster
            .members()
            .into_iter()
            .filter(is_lost_learner)
            .map(|member| (member.storage_id, format!("{} at {}", member.node_id, member.url)))
            .collect();
        self.silent_since.retain(|id, _| silent.contains_key(id));
        for (id, who) in silent {
            // The time since the last answer is no measure: a new leader has no answers yet, and would remove every learner.
            if self.silent_since.entry(id).or_insert_with(Instant::now).elapsed() > DEAD_LEARNER_AFTER {
                changes::remove(cluster, id).await?;
                tracing::warn!(
                    "{who} has not caught up and has been silent for {DEAD_LEARNER_AFTER:?}: removed as a learner"
                );
                self.silent_since.remove(&id);
            }
        }
        Ok(())
    }
}

fn is_out_of_contact(time_since_answer: Option<Duration>, cluster: &Cluster) -> bool {
    time_since_answer.is_none_or(|time| time > cluster.settings.contact_timeout())
}

/// Removes members that another one has replaced: one that has their name, has joined and answers, while they do not answer.
/// Only a node at the same address could take over the name (`admission`), and it may have moved since. The address
/// alone proves nothing, because members may exchange theirs. Does nothing on a node that does not lead.
pub(super) async fn remove_replaced(cluster: &Cluster) -> Result<(), String> {
    let members = cluster.members();
    // On a node that does not lead, nobody has answered. So no successor is found below, and nothing is removed.
    let answers: BTreeMap<StorageId, Option<Duration>> = members
        .iter()
        .map(|member| (member.storage_id, cluster.time_since_answer(member.storage_id)))
        .collect();
    let is_out_of_contact = |id: StorageId| is_out_of_contact(answers[&id], cluster);
    for old in members.iter().filter(|old| is_out_of_contact(old.storage_id)) {
        let replaces_it = |new: &MemberView| {
            let is_successor = new.node_id == old.node_id && new.storage_id != old.storage_id;
            let has_joined = new.is_voter || cluster.is_replica(new.storage_id);
            is_successor && has_joined && !is_out_of_contact(new.storage_id)
        };
        if members.iter().any(replaces_it) {
            changes::remove(cluster, old.storage_id).await?;
            tracing::info!("the former member {} at {} has been replaced: removed", old.node_id, old.url);
        }
    }
    Ok(())
}

/// Records this node's own address if it leads and the membership has another one. Other members ask the leader to do
/// that.
async fn correct_own_address(cluster: &Cluster) -> Result<(), String> {
    let peers = &cluster.peers;
    // A leader that removes itself leads until that is committed. Recording its address would add it again.
    if !cluster.is_leader() || !cluster.is_member(peers.storage_id) {
        return Ok(());
    }
    let own = cluster.own_member(&peers.cluster_id().unwrap_or_default());
    changes::record(cluster, peers.storage_id, &own).await
}

/// Keeps the address book up to date with the list of members, on every node, until openraft ends.
pub(in super::super) async fn track_addresses(cluster: Arc<Cluster>) {
    let mut metrics = cluster.roles.clone();
    let mut seen = None;
    loop {
        let members: Option<Vec<_>> = {
            let metrics = metrics.borrow_and_update();
            let membership = &metrics.membership_config;
            let is_new = seen.as_ref() != Some(membership.log_id());
            seen = Some(*membership.log_id());
            if is_new {
                cluster.peers.note_voters(membership.voter_ids());
            }
            is_new.then(|| membership.nodes().map(|(id, member)| (*id, member.clone())).collect())
        };
        if let Some(members) = members {
            if members.len() > 1 {
                cluster.peers.note_company();
            }
            let others = members.into_iter().filter(|(id, _)| *id != cluster.peers.storage_id);
            let parsed = others.filter_map(|(id, member)| {
                let url = PeerUrl::parse(&member.url).ok()?;
                Some((id, url, member.start))
            });
            cluster.peers.addresses.record_members(parsed);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
