//! The released forms of a status, which can take no further field.

use super::{ClusterView, Condition, ModeStatus, NodeState, Role};
use crate::store::Version;

/// A cluster as one of its nodes sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The condition of this node.
    pub condition: Condition,
    /// What is wrong, in a sentence. `None` if nothing is.
    pub message: Option<String>,
    /// The role of this node.
    pub role: Role,
    /// Leader: the last version assigned. Follower: every version up to this one is held.
    pub version: Version,
    /// The leader's URL, if one is known.
    pub leader: Option<String>,
    /// Milliseconds since the leader was heard from, on a node that does not lead.
    pub last_contact_ms: Option<u64>,
    /// Followers that must hold a write before it is acknowledged. `None` if this node does not know, or if there are not
    /// that many.
    pub write_quorum: Option<usize>,
    /// Every node that this one knows of, itself included.
    pub nodes: Vec<NodeStatus>,
    /// The part that only this mode has.
    pub mode: ModeStatus,
}

impl ClusterStatus {
    /// The nodes that this one leads; none if it does not lead.
    pub fn followers(&self) -> impl Iterator<Item = &NodeStatus> {
        let leads = self.role == Role::Leader;
        self.nodes.iter().filter(move |node| leads && node.role != Role::Leader)
    }
}

/// A node as the one that was asked sees it. What that one cannot know is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its name, once it has answered.
    pub node_id: Option<String>,
    /// Its address.
    pub url: String,
    /// Its role.
    pub role: Role,
    /// Its state.
    pub state: NodeState,
    /// Quorum mode: it holds every version up to this one. Raft mode: its log is known to agree with the leader's, on its
    /// disk, up to this index.
    pub position: Option<u64>,
    /// The distance to the leader, in versions or in entries of the log. A leader knows it of every node.
    pub lag: Option<u64>,
    /// Heartbeats missed in a row; `None` if it has not answered this leader yet.
    pub missed_heartbeats: Option<u32>,
    /// Milliseconds since it was heard from.
    pub last_contact_ms: Option<u64>,
    /// Why it is not used, if so.
    pub problem: Option<String>,
}

impl ClusterView {
    pub(crate) fn released(self) -> ClusterStatus {
        let nodes = self.nodes.into_iter().map(|node| NodeStatus {
            node_id: node.node_id,
            url: node.url,
            role: node.role,
            state: node.state,
            position: node.position,
            lag: node.lag,
            missed_heartbeats: node.missed_heartbeats,
            last_contact_ms: node.last_contact_ms,
            problem: node.problem,
        });
        ClusterStatus {
            condition: self.condition,
            message: self.message,
            role: self.role,
            version: self.version,
            leader: self.leader,
            last_contact_ms: self.last_contact_ms,
            write_quorum: self.write_quorum,
            nodes: nodes.collect(),
            mode: self.mode,
        }
    }
}
