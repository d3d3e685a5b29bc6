//! The role, the vote and the members, for tasks that wait until they change.
//!
//! openraft's server metrics also hold the time of the leader's last message, so each append would wake all of them.

use openraft::async_runtime::{WatchReceiver as _, WatchSender as _};
use openraft::metrics::RaftServerMetrics;

use crate::replication::raft::Consensus;
use crate::replication::raft::types::Types;
use crate::replication::raft::types::runtime::{WatchReceiver, channel};
use crate::tasks::Tasks;

/// openraft's server metrics without that time.
pub(crate) type Roles = WatchReceiver<RaftServerMetrics<Types>>;

/// The channel closes when openraft has ended.
pub(crate) fn track(core: &Consensus, tasks: &Tasks) -> Roles {
    let read = |metrics: &mut Roles| RaftServerMetrics {
        last_leader_contact: None,
        ..metrics.borrow_and_update().clone()
    };
    let mut metrics = core.server_metrics();
    let (sender, roles) = channel(read(&mut metrics));
    tasks.spawn("roles", async move {
        while metrics.changed().await.is_ok() {
            sender.send_if_different(read(&mut metrics));
        }
    });
    roles
}
