//! What openraft's metrics say of the voters. PURE.

use openraft::RaftMetrics;

use crate::replication::raft::types::{LogId, StorageId, StoredMembership, Types};

/// The followers that must have a write before it is answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequiredAcks {
    /// Followers that must have the write on disk, the leader not included.
    pub followers: usize,
    /// The followers that a majority needed when this quorum was fixed.
    pub majority: usize,
}

impl RequiredAcks {
    /// Returns whether a majority is enough. The quorum is then reached once the write is committed, whatever the
    /// members are by then.
    pub(crate) fn is_majority(self) -> bool {
        self.followers <= self.majority
    }
}

/// Returns true if this member votes, and every majority from now on is counted among voters that include it.
/// That takes a committed membership, because a later leader may discard any other. In the joint membership of
/// a leader before 0.6.0, the old voters must still agree too, so a new member does not yet replace a lost one.
pub(crate) fn has_vote(committed: &StoredMembership, storage_id: StorageId) -> bool {
    let voters = committed.get_joint_config();
    !voters.is_empty() && voters.iter().all(|voters| voters.contains(&storage_id))
}

/// Returns true if this member is a read replica.
pub(crate) fn is_replica(membership: &StoredMembership, storage_id: StorageId) -> bool {
    membership.get_node(&storage_id).is_some_and(|member| member.replica)
}

/// Returns true if this member has finished joining: it [votes](has_vote), or is a read replica.
pub(crate) fn has_joined(committed: &StoredMembership, storage_id: StorageId) -> bool {
    has_vote(committed, storage_id) || is_replica(committed, storage_id)
}

/// The number of voters. It is asked for with every write, and `voter_ids` builds a set.
pub(crate) fn count_voters(metrics: &RaftMetrics<Types>) -> usize {
    match metrics.membership_config.membership().get_joint_config().as_slice() {
        [voters] => voters.len(),
        _ => metrics.membership_config.voter_ids().count(),
    }
}

/// Voting followers that are known to have the committed entry at `index` on disk.
pub(crate) fn acks_of(metrics: &RaftMetrics<Types>, index: u64, quorum: RequiredAcks) -> usize {
    let voters = metrics.membership_config.membership().get_joint_config();
    let has_it = |(id, matching): &(&StorageId, &Option<LogId>)| {
        // The index is enough, without the term: up to its matching entry, a follower's log equals the leader's.
        **id != metrics.id
            && matching.as_ref().is_some_and(|matching| matching.index >= index)
            && voters.iter().any(|voters| voters.contains(*id))
    };
    let known = metrics.replication.iter().flatten().filter(has_it).count();
    // Committed means that a majority has it, even if the metrics do not show it yet.
    known.max(quorum.majority)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::Membership;

    use super::*;
    use crate::replication::raft::types::Member;

    /// Keeps a newcomer from being shown as a voter while the old voters still have to agree by themselves: who then took
    /// one of those away stopped the cluster.
    /// Shows R23.
    #[test]
    fn joiners_vote_after_the_change_leavers_stop_before_it() {
        let nodes =
            |ids: &[StorageId]| ids.iter().map(|id| (*id, Member::default())).collect::<BTreeMap<_, _>>();
        let committed = |voters: &[&[StorageId]]| {
            let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
            StoredMembership::new(None, Membership::new(voters, nodes(&[1, 2, 3])).unwrap())
        };
        let voting = |committed: StoredMembership| {
            (1..=3).filter(|id| has_vote(&committed, *id)).collect::<Vec<StorageId>>()
        };
        assert_eq!(voting(committed(&[&[1, 2], &[1, 2, 3]])), [1, 2]);
        assert_eq!(voting(committed(&[&[1, 2, 3]])), [1, 2, 3]);
        assert_eq!(voting(committed(&[&[1, 2, 3], &[1, 2]])), [1, 2]);
        assert_eq!(voting(StoredMembership::default()), [0; 0]);
    }
}
