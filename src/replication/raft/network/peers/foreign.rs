//! The nodes of other clusters that this one has had contact with, for `/health` and the log.

use std::time::Duration;

use tokio::time::Instant;

use super::Peers;
use crate::replication::status::advice::MERGE_CLUSTERS;

/// The time for which `/health` shows such a node after its last message.
const SHOWN: Duration = Duration::from_secs(60);
/// The pause before it is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(600);
/// Those that are remembered at a time.
const NODES_MAX: usize = 64;

/// A node of another cluster.
pub(super) struct Foreign {
    cluster_id: String,
    /// What to say about it.
    problem: String,
    seen_at: Instant,
    logged_at: Instant,
}

impl Peers {
    /// Records the cluster of the node with this name at `url`. Another one than this node's is reported, until
    /// the node there has left it.
    pub(crate) fn notice_cluster(&self, cluster_id: Option<&str>, name: &str, url: &str) {
        let is_foreign = |other: &&str| self.cluster_id().is_some_and(|own| own != *other);
        let other = cluster_id.filter(is_foreign);
        let mut nodes = self.foreign.lock();
        let known = nodes.remove(url);
        let Some(other) = other else { return };
        nodes.retain(|_, node| node.seen_at.elapsed() < LOG_INTERVAL);
        if nodes.len() >= NODES_MAX {
            nodes.pop_last();
        }
        let problem = format!("{name} at {url} belongs to another cluster, {other}. {MERGE_CLUSTERS}");
        let now = Instant::now();
        let logged =
            known.filter(|known| known.cluster_id == other && known.logged_at.elapsed() <= LOG_INTERVAL);
        if logged.is_none() {
            tracing::error!("{problem}");
        }
        let logged_at = logged.map_or(now, |known| known.logged_at);
        nodes.insert(
            url.to_owned(),
            Foreign { cluster_id: other.to_owned(), problem, seen_at: now, logged_at },
        );
    }

    /// Another cluster that this node has had contact with recently, and what to say about that.
    pub(crate) fn foreign_cluster(&self) -> Option<(String, String)> {
        let nodes = self.foreign.lock();
        let recent = nodes.values().find(|node| node.seen_at.elapsed() < SHOWN)?;
        Some((recent.cluster_id.clone(), recent.problem.clone()))
    }
}
