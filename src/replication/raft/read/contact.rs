//! Whether this member still learns of every committed change, which its watches depend on.
//!
//! Heartbeats do not show that: their leader may have lost its majority, or its entries may not arrive. So the member asks for a read
//! index, as a linearizable read does.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::machine::watch::ContactMonitor;
use crate::reason::{Reason, Unavailable};
use crate::replication::raft::Raft;
use crate::replication::raft::membership::check_complete;
use crate::replication::raft::node::shared::MemberShared;

impl Raft {
    /// Starts the task that ends the watches whenever this member is out of touch.
    pub fn start_contact_probe(&self) {
        let shared = self.0.clone();
        let mut monitor =
            ContactMonitor::new(shared.machine.watches.clone(), shared.cluster.settings.rpc_timeout());
        let time_limit = monitor.interval();
        self.0.tasks.spawn_until_stopped("watch contact", async move {
            loop {
                monitor.observe(check(&shared, time_limit)).await;
            }
        });
    }
}

async fn check(shared: &MemberShared, time_limit: Duration) -> Result<(), Unavailable> {
    let MemberShared { cluster, reads, reader, .. } = shared;
    // Until then it accepts no watch anyway.
    if !cluster.peers.is_current() {
        return Ok(());
    }
    check_complete(&cluster.peers)?;
    let (before, deadline) = (reader.applied().index, Instant::now() + time_limit);
    let index = reads.index(deadline).await;
    // A member that lags and applies entries delivers them, late.
    if reader.applied().index > before {
        return Ok(());
    }
    let index = index.map_err(|_| match cluster.leader() {
        Some(_) => Unavailable::new(Reason::NoQuorum, "no majority confirms the leader that it knows"),
        None => Unavailable::new(Reason::NoLeader, "it knows no leader"),
    })?;
    let advanced = reader.wait_until(|applied| applied.index >= index.min(before + 1));
    timeout_at(deadline, advanced).await.map_err(|_| {
        Unavailable::new(Reason::NotCaughtUp, "it applies none of the entries that the leader has committed")
    })
}
