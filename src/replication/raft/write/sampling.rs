//! Rows of a leading member: begins them at the commit, returns them, and reads followers to measure how stale they are.

use std::sync::Arc;

use tokio::time::Instant;

use super::batch::Pending;
use crate::mode::Mode;
use crate::observe::NewRow;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::network::message::RaftPeekReply;
use crate::replication::raft::network::samples::RowFollower;
use crate::replication::raft::types::Outcome;
use crate::replication::rows::{NotLeading, RecordedRows};
use crate::replication::status::{NodeState, Role};
use crate::store::{Action, Key, Operation, Version};
use crate::wire::{PeekRequest, PeerPath};

impl Cluster {
    /// The voters that follow this leader. A learner is left out: no quorum counts it.
    pub(crate) fn row_followers(&self) -> Vec<RowFollower> {
        let followers = self.followers().into_iter().filter(|follower| follower.role == Role::Follower);
        let members = self.members();
        let followers = followers.filter_map(|follower| {
            let node_id: Arc<str> = follower.node_id?.into();
            let member = members.iter().find(|member| *member.node_id == *node_id)?;
            let is_up = follower.state == NodeState::Up;
            Some(RowFollower { storage_id: member.storage_id, node_id, is_up })
        });
        followers.collect()
    }
}

/// Begins the row of a write that was committed with the entry at `index`, if it is sampled. Transactions have none.
pub(crate) fn record_row(
    cluster: &Cluster,
    index: u64,
    committed_at: Instant,
    write: &Pending,
    quorum: usize,
    outcome: &Outcome,
) {
    let rows = &cluster.peers.rows;
    let (Outcome::Done(version), Action::Write(Operation { key, .. })) = (outcome, &write.action) else {
        return;
    };
    if !rows.takes(*version, committed_at) && !write.is_traced {
        return;
    }

    let followers = rows.followers(committed_at, || cluster.row_followers());
    let row = NewRow {
        version: *version,
        key: key.clone(),
        bytes: write.size_bytes(),
        arrived_at: write.arrived_at,
        quorum,
        timeout: cluster.settings.limits.write_timeout,
        mode: Mode::Raft,
        committed_at: Some(committed_at),
        followers: followers.iter().map(|follower| follower.node_id.clone()).collect(),
        cycle_us: rows.observer().take_cycle_us(),
        syncs: None,
    };
    rows.committed(index, row, followers);
}

/// The rows of sampled writes, if this member leads.
pub(crate) fn recorded_rows(cluster: &Cluster) -> Result<RecordedRows, NotLeading> {
    match cluster.leader() {
        Some(leader) if leader.is_self => {}
        leader => return Err(NotLeading { leader: leader.map(|leader| leader.url) }),
    }
    let rows = &cluster.peers.rows;
    let followers = rows.followers(Instant::now(), || cluster.row_followers());
    // Without new writes nobody else notices that a member is down, and its last rows would stay open.
    rows.settle(&followers);
    // Not within the expression below: `every` takes the lock that is always taken before this one.
    let (settled, cycles_us) = {
        let recorder = rows.observer().recorder();
        (recorder.settled(), recorder.cycles_us())
    };
    Ok(RecordedRows {
        rows: settled,
        cycles_us,
        every: rows.every(),
        mode: Mode::Raft,
        write_quorum: cluster.quorum(None).map_or(0, |quorum| quorum.followers),
        followers: followers.len(),
    })
}

/// Up to which version the member of this name has applied everything.
pub(crate) async fn peek_at(cluster: &Cluster, follower: Arc<str>, key: Key) -> Option<Version> {
    let member = cluster.members().into_iter().find(|member| *member.node_id == *follower)?;
    let request = PeekRequest { key: key.to_string() };
    let (peers, path) = (&cluster.peers, PeerPath::RaftPeek);
    let reply = peers.send(member.storage_id, &member.url, path, request, peers.rpc_timeout).await;
    reply.ok().map(|reply: RaftPeekReply| reply.applied)
}
