//! How many nodes the hand may take at once.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use quorate::address::PeerUrl;
use quorate::replication::status::ModeStatus;
use quorate::wire::PeerPath;
use serde_json::{Value, json};

use super::{LeaderHandle, Sim};

impl Sim {
    /// W of a whole cluster, or a smaller one that a follower still has on record: of an earlier leader, or of a failed change.
    /// Beyond that the next leader waits for an operator.
    pub(super) fn losable(&self, leader: &LeaderHandle) -> usize {
        let outdated = leader.members.iter().filter_map(|url| self.outdated_quorum(leader, url));
        outdated.fold(leader.write_quorum.least(), usize::min)
    }

    fn outdated_quorum(&self, leader: &LeaderHandle, follower: &PeerUrl) -> Option<usize> {
        let ModeStatus::Leader { epoch, .. } = leader.quorum.status().mode else { panic!("asked a leader") };
        // A repeated request for a promise changes nothing, and its response has the recorded memberships.
        let request = Bytes::from(json!({"epoch": epoch, "leader": leader.url}).to_string());
        let Some(reply) = self.network.node(follower)?.handle(PeerPath::Promise, request).now_or_never()
        else {
            // They are not on its disk yet.
            return Some(self.inner.lock().smallest_quorum);
        };
        let reply: Value = serde_json::from_slice(&reply.expect("it follows this leader")).expect("JSON");
        let (own, earlier) = reply["complete"]["memberships"].as_array().expect("complete").split_last()?;
        let undone = leader.write_quorum.is_undone.load(Ordering::Relaxed).then_some(own);
        let quorum = |membership: &Value| membership["write_quorum"].as_u64().expect("a number") as usize;
        earlier.iter().chain(undone).map(quorum).min()
    }
}
