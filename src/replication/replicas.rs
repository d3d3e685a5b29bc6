//! The read replicas of a raft cluster, for those who show its status. [`NodeStatus`] and [`MemberInfo`] are released, and take no
//! field for that.

use super::outcome::MemberInfo;
use super::status::{ClusterStatus, NodeStatus, Role};

/// The members that run with `VOTER=0`.
#[derive(Default)]
pub(crate) struct Replicas(pub Vec<MemberInfo>);

impl Replicas {
    /// Returns true if this member is one.
    pub(crate) fn has_member(&self, storage_id: u64) -> bool {
        self.0.iter().any(|replica| replica.storage_id == storage_id)
    }

    /// Returns true if this node is one.
    pub(crate) fn has_node(&self, node: &NodeStatus) -> bool {
        let is_it =
            |replica: &MemberInfo| replica.url == node.url && Some(&replica.node_id) == node.node_id.as_ref();
        node.role == Role::Learner && self.0.iter().any(is_it)
    }

    /// The status without them: no write depends on one.
    pub(crate) fn left_out_of(&self, status: &ClusterStatus) -> ClusterStatus {
        let mut status = status.clone();
        status.nodes.retain(|node| !self.has_node(node));
        status
    }
}
