//! The status of a member and of its cluster.
//!
//! A leader knows the progress of every other member. A follower knows all members from the log, and has contact only
//! with the leader. All of it is read from a copy of openraft's metrics, so frequent requests disturb nothing.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};

use super::shared::MemberShared;
use crate::reason::Reason;
use crate::replication::outcome::millis;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::cluster::timing::{round_trip_max, sync_time};
use crate::replication::raft::membership::check_status;
use crate::replication::raft::membership::discovery::founder_problem;
use crate::replication::raft::network::peers::MembershipStatus;
use crate::replication::raft::types::{StorageId, Types};
use crate::replication::status::Timing;
use crate::replication::status::{
    ClusterView, Condition, MemberStatus, ModeStatus, NodeState, NodeView, Role,
};

/// The role of a member in this state of consensus.
pub(crate) fn role_in(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        _ => Role::Follower,
    }
}

impl MemberShared {
    pub(crate) fn status(&self) -> ClusterView {
        // Each of these calls borrows the metrics itself. Two borrows at a time could deadlock.
        let leader = self.cluster.leader();
        let followers = self.cluster.followers();
        let (storage_id, cluster_id) = (self.cluster.peers.storage_id, self.cluster.peers.cluster_id());
        let write_quorum = self.cluster.quorum(None).ok().map(|quorum| quorum.followers);
        let commit = self.database.stats().commit.summary();
        let timing = self.cluster.timing_advice(sync_time(&self.database.stats()));
        let (read_only, counted): (Vec<_>, Vec<_>) = followers.iter().partition(|node| node.is_replica);
        // Before the problems of other members, which would hide that this one must not be stopped.
        let damage = self.snapshots.problem().filter(|_| self.snapshots.is_damaged());
        let problem = self.disk_failure().or(damage).or_else(|| self.problem(leader.is_some(), &counted));
        let remark = timing.or_else(|| replicas_down(&read_only));
        let foreign = self.cluster.peers.foreign_cluster();
        let problem = problem.or_else(|| self.snapshots.problem());
        let applied = self.reader.applied();
        let is_listed = self.cluster.is_voter(storage_id) || self.cluster.is_replica(storage_id);
        // It rejects requests until its own disk has recorded that.
        let is_joined = cluster_id.is_some() && is_listed && self.cluster.peers.was_member();
        let is_removed = self.cluster.peers.status().is_removed;
        let metrics = self.cluster.core.metrics();
        let metrics = metrics.borrow_watched();
        let role = role_in(metrics.state);
        let last_contact_ms = match role {
            Role::Leader => None,
            _ => self.cluster.peers.time_since_contact().map(millis),
        };
        let (leader, leader_id) = leader.map(|leader| (leader.url, leader.node_id)).unzip();
        ClusterView {
            condition: match (is_joined || is_removed, &problem) {
                (false, _) => Condition::Recovering,
                (true, Some(_)) => Condition::Degraded,
                (true, None) => Condition::Healthy,
            },
            message: problem.or(remark),
            role,
            version: applied.version,
            last_contact_ms,
            write_quorum,
            nodes: nodes(&self.cluster, &metrics, role, followers, leader.is_some(), last_contact_ms),
            leader,
            waits_for: None,
            mode: ModeStatus::Member(Box::new(MemberStatus {
                term: metrics.current_term,
                leader_changes: self.cluster.leader_changes.load(Ordering::Relaxed),
                voted_for: self.log.vote().map(|vote| vote.leader_id.voted_for),
                leader_id,
                storage_id,
                cluster_id,
                foreign_cluster: foreign.map(|(cluster_id, _)| cluster_id),
                is_removed,
                last_index: metrics.last_log_index.unwrap_or(0),
                commit_index: metrics.local_committed.map_or(0, |committed| committed.index),
                last_applied: applied.index,
                snapshot_index: metrics.snapshot.map_or(0, |snapshot| snapshot.index),
                synchronous: self.cluster.settings.member.synchronous.as_str(),
                commit_p50_us: commit.map(|commit| commit.p50_us),
                commit_p99_us: commit.map(|commit| commit.p99_us),
            })),
        }
    }

    pub(super) fn timing(&self) -> Timing {
        let (cluster, stats) = (&self.cluster, self.database.stats());
        let (sync, leads) = (sync_time(&stats), cluster.is_leader());
        let members = cluster.members().into_iter().filter(|_| leads);
        Timing {
            round_trips: members
                .filter_map(|member| Some((member.url, cluster.peers.round_trip(member.storage_id)?)))
                .collect(),
            round_trip_max: leads.then(|| round_trip_max(&cluster.settings, sync)),
            advice: cluster.timing_advice(sync),
            sync: stats.recent_median(),
            disk_problem: self.disk_failure().or_else(|| cluster.stalled_disk()),
        }
    }

    /// Why this node can store nothing more.
    fn disk_failure(&self) -> Option<String> {
        self.database.failure().or_else(|| self.database.directory().lost().map(str::to_owned))
    }

    /// The most important problem, as a sentence.
    fn problem(&self, has_leader: bool, followers: &[&NodeView]) -> Option<String> {
        if let Err(unavailable) = check_status(&self.cluster.peers) {
            return Some(unavailable.message);
        }
        if let MembershipStatus { was_member: false, waits_for: Some(what), .. } = self.cluster.peers.status()
        {
            return Some(what);
        }
        // Checked before problems with other members, because a stalled disk may be the reason why their answers are
        // not handled.
        if let Some(problem) = self.cluster.stalled_disk() {
            return Some(problem);
        }
        let foreign = self.cluster.peers.foreign_cluster().map(|(_, problem)| problem);
        if let Some(problem) = foreign.or_else(|| founder_problem(&self.cluster)) {
            return Some(problem);
        }
        let down: Vec<_> = followers.iter().filter(|follower| follower.state == NodeState::Down).collect();
        let has_majority =
            self.cluster.check_quorum().err().is_none_or(|refused| refused.reason != Reason::NoQuorum);
        let effect = match has_majority {
            true => "",
            false => {
                " (no majority is left, so writes are rejected; if the data of the others is permanently lost, see `quorate recover --help`)"
            }
        };
        if let [follower] = down[..]
            && let Some(problem) = &follower.problem
        {
            let name = follower.node_id.as_deref().unwrap_or_default();
            return Some(format!("{name} at {} is down{effect}: {problem}", follower.url));
        }
        let what = match (has_leader, down.len()) {
            (true, 0) => return None,
            (false, _) => {
                let MembershipStatus { missing, waits_for, .. } = self.cluster.peers.status();
                // The first says of each member why it does not answer.
                match missing.or(waits_for) {
                    Some(reason) => return Some(format!("no leader is known: {reason}")),
                    None => "no leader is known: an election is in progress, or no majority is up".to_owned(),
                }
            }
            (true, down) => format!("{down} of {} other members are down{effect}", followers.len()),
        };
        Some(std::iter::once(what).chain(self.cluster.problems()).collect::<Vec<_>>().join("; "))
    }
}

/// Names the read replicas that are down. They leave the cluster healthy, because no write depends on one.
fn replicas_down(replicas: &[&NodeView]) -> Option<String> {
    let down = replicas.iter().filter(|replica| replica.state == NodeState::Down);
    let down: Vec<String> = down
        .map(|replica| format!("the read replica {} at {} is down", replica.name(), replica.url))
        .collect();
    (!down.is_empty()).then(|| down.join("; "))
}

/// All members as this one sees them. `followers` are the ones it leads.
fn nodes(
    cluster: &Cluster,
    metrics: &RaftMetrics<Types>,
    own_role: Role,
    followers: Vec<NodeView>,
    has_leader: bool,
    last_contact_ms: Option<u64>,
) -> Vec<NodeView> {
    let voters: BTreeSet<StorageId> = metrics.membership_config.voter_ids().collect();
    let leads = own_role == Role::Leader;
    // If this node leads, `followers` has the other members already, with the progress that only a leader knows.
    let members = metrics.membership_config.nodes().filter(|(id, _)| !leads || **id == metrics.id);
    let members = members.map(|(id, member)| {
        let role = match (metrics.current_leader == Some(*id), voters.contains(id)) {
            (true, _) => Role::Leader,
            (false, true) => Role::Follower,
            (false, false) => Role::Learner,
        };
        let unknown = NodeView {
            is_replica: member.replica,
            node_id: Some(member.node_id.clone()),
            url: member.url.clone(),
            role,
            state: NodeState::Unknown,
            position: None,
            lag: None,
            missed_heartbeats: None,
            last_contact_ms: None,
            problem: None,
        };
        if *id == metrics.id {
            let has_joined = voters.contains(id) || (member.replica && cluster.peers.was_member());
            return NodeView {
                role: own_role,
                state: if has_joined { NodeState::Up } else { NodeState::CatchingUp },
                position: Some(metrics.last_log_index.unwrap_or(0)),
                lag: leads.then_some(0),
                missed_heartbeats: Some(0),
                last_contact_ms: Some(0),
                ..unknown
            };
        }
        if role == Role::Leader {
            return NodeView {
                state: if has_leader { NodeState::Up } else { NodeState::Down },
                missed_heartbeats: last_contact_ms
                    .map(|since_contact_ms| cluster.missed_heartbeats(since_contact_ms)),
                last_contact_ms,
                ..unknown
            };
        }
        unknown
    });
    let mut nodes: Vec<NodeView> = members.chain(followers.into_iter().filter(|_| leads)).collect();
    // Sorted by name for people: storage ids are random.
    nodes.sort_by(|one, other| (&one.node_id, &one.url).cmp(&(&other.node_id, &other.url)));
    nodes
}
