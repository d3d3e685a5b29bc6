//! The settings of a member.

use std::sync::Arc;
use std::time::Duration;

use crate::config::{Limits, MemberConfig};
use crate::net::Resolver;
use crate::replication::backup::Restore;
use crate::wire::Transport;

/// Bytes of the newest entries of the log in memory, at most.
const LOG_CACHE_BYTES_MAX: usize = 64 << 20;

/// A member's settings, checked.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `NODE_ID`
    pub node_id: String,
    /// The settings that only raft mode has.
    pub member: MemberConfig,
    /// The limits that both modes have.
    pub limits: Limits,
    /// `RESTORE_FROM`: the backup that the cluster begins with, if this node forms it.
    pub restore: Option<Restore>,
}

/// How a node joins its cluster.
#[derive(Default)]
pub struct Joining {
    /// `VOTER=0`
    pub is_replica: bool,
    /// Without it, a name in `PEERS` is one node.
    pub(crate) lookup: Option<Lookup>,
    /// `CLUSTER_NAME`
    pub cluster_name: Option<String>,
    /// `HOST` is a loopback address.
    pub(crate) listens_on_loopback: bool,
}

/// What it takes to find the nodes behind a DNS name.
#[derive(Clone)]
pub(crate) struct Lookup {
    /// Gives their addresses.
    pub resolver: Arc<Resolver>,
    /// Reaches a node at an address that its certificate does not name.
    pub transport: Arc<dyn Transport>,
}

impl Settings {
    /// Bytes of the newest entries of the log that stay in memory: a quarter of what comes between snapshots, within limits.
    pub(crate) fn log_cache_bytes(&self) -> usize {
        let batches = self.limits.batch_max_bytes.saturating_mul(2);
        let quarter = usize::try_from(self.member.snapshot_every_bytes / 4).unwrap_or(usize::MAX);
        quarter.min(LOG_CACHE_BYTES_MAX).max(batches)
    }

    /// The time for the answer to a message, beside the time for its bytes. A member counts as down sooner
    /// ([`crate::replication::raft::cluster::Cluster::followers`]), but a round trip that leaves time for an election must not be cut off.
    pub(crate) fn rpc_timeout(&self) -> Duration {
        self.limits.down_after().max(self.contact_timeout())
    }

    /// Without contact for longer than this, another leader may have been elected, or the other node is down.
    pub(crate) fn contact_timeout(&self) -> Duration {
        self.member.election_timeout_max * 2
    }
}
