//! What `quorate health --sync` asks of the leader if it has several URLs.

use quorate::replication::status::{ClusterView, NodeState, Role, UNNOTICED_MAX};
use tokio::time::Instant;

/// Returns true if this is the status of a leader that counts every voter or follower as up, and has heard from
/// each after `begun`.
pub fn is_whole_since(status: &ClusterView, begun: Instant) -> bool {
    let is_recent = |ms: u64| u128::from(ms) < begun.elapsed().saturating_sub(UNNOTICED_MAX).as_millis();
    let mut counted = status.followers().filter(|node| node.role != Role::Learner);
    status.role == Role::Leader
        && counted.all(|node| node.state == NodeState::Up && node.last_contact_ms.is_some_and(is_recent))
}
