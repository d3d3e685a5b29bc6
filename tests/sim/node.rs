//! What the simulated clients ask of a node, put together as the routes do it.

use std::sync::Arc;

use quorate::machine::key_history::HistoryView;
use quorate::machine::watch::WatchPlace;
use quorate::reason::Unavailable;
use quorate::replication::Replication;
use quorate::replication::outcome::{Write, WriteFailure, Written};
use quorate::replication::quorum::Leader;
use quorate::replication::raft::Raft;
use quorate::store::Entry;

pub trait Node {
    fn replication(&self) -> Replication;

    async fn write(&self, write: Write) -> Result<Written, WriteFailure> {
        Ok(self.replication().submit(write.into_request(None)).await?.written)
    }

    /// The node's own live entries, in key order.
    fn page(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Entry>, Unavailable> {
        let node = self.replication();
        node.check_serving()?;
        Ok(node.machine().store().page(prefix, after, limit))
    }

    fn enter_watch(&self) -> Result<WatchPlace, Unavailable> {
        let node = self.replication();
        let place = node.machine().watches.enter()?;
        node.admit_watch()?;
        Ok(place)
    }

    /// The key history as it is now, without the wait for a confirmation.
    fn key_history(&self) -> Option<HistoryView> {
        let node = self.replication();
        let through = match &node {
            Replication::Leader(leader) => leader.key_history_end().ok()?,
            Replication::Follower(_) => return None,
            Replication::Raft(raft) => raft.version(),
        };
        Some(node.machine().key_history.view(through))
    }

    fn as_leader(&self) -> Arc<Leader> {
        let Replication::Leader(leader) = self.replication() else { panic!("it is no quorum-mode leader") };
        leader
    }
}

impl Node for Replication {
    fn replication(&self) -> Replication {
        self.clone()
    }
}

impl Node for Raft {
    fn replication(&self) -> Replication {
        Replication::Raft(self.clone())
    }
}
