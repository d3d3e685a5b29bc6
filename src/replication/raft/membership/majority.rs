//! Keeps a change of members from stopping the cluster: without a majority, no later change could undo it.
//!
//! The members are probed, because heartbeats tell too late of one that has just failed, and a new leader has
//! had no response to any.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::super::cluster::Cluster;
use super::super::network::responds;
use super::super::types::StorageId;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::MemberError;

/// The least time that members get to respond, so that a busy one does not count as down.
const RESPONSE_WAIT_MIN: Duration = Duration::from_secs(2);

/// Fails unless a majority of each of these sets responds to this leader. `effect` says what would happen.
pub(super) async fn check_responding(
    cluster: &Cluster,
    sets: &[&BTreeSet<StorageId>],
    effect: &str,
) -> Result<(), MemberError> {
    let mut silent: BTreeSet<StorageId> = sets.iter().copied().flatten().copied().collect();
    silent.remove(&cluster.peers.storage_id);
    let mut probes: FuturesUnordered<_> = silent.iter().map(|id| until_up(cluster, *id)).collect();
    let deadline = Instant::now() + RESPONSE_WAIT_MIN.max(cluster.peers.rpc_timeout);
    while sets.iter().any(|set| 2 * set.difference(&silent).count() <= set.len()) {
        let Ok(Some(id)) = timeout_at(deadline, probes.next()).await else {
            let members = cluster.members().into_iter().filter(|member| silent.contains(&member.storage_id));
            let down = Vec::from_iter(members.map(|member| format!("{} at {}", member.node_id, member.url)));
            let verb = if down.len() == 1 { "is" } else { "are" };
            let message = format!("nothing was changed: {} {verb} down, so {effect}", down.join(" and "));
            return Err(MemberError::Unavailable(Unavailable::new(Reason::FollowersDown, message)));
        };
        silent.remove(&id);
    }
    Ok(())
}

/// Completes when the member responds and takes entries. One whose disk hangs still responds to probes.
async fn until_up(cluster: &Cluster, id: StorageId) -> StorageId {
    let write_timeout = cluster.settings.limits.write_timeout;
    while !responds(cluster, id).await || cluster.peers.problems.accepts_no_entries(id, write_timeout) {
        tokio::time::sleep(cluster.settings.limits.heartbeat_interval).await;
    }
    id
}
