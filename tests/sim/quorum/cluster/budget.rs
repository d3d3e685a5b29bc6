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
    /// W of a whole cluster, or less if a follower still has another on record: of an earlier leader, or of a change.
    /// Beyond that the next leader waits for an operator. At W = F it needs a majority.
    pub(super) fn losable(&self, leader: &LeaderHandle) -> usize {
        let outdated = leader.members.iter().filter_map(|url| self.outdated_quorum(leader, url));
        // A former follower hears of no change, and the next leader may list it again.
        let of_former = self.plan.settings_change.map(|_| leader.write_quorum.peak.load(Ordering::Relaxed));
        let quorums = [leader.write_quorum.least(), leader.write_quorum.most()].into_iter().chain(of_former);
        outdated.chain(quorums.map(|quorum| with_leader(leader.members.len(), quorum))).min().expect("two")
    }

    fn outdated_quorum(&self, leader: &LeaderHandle, follower: &PeerUrl) -> Option<usize> {
        let ModeStatus::Leader { epoch, .. } = leader.quorum.status().mode else { panic!("asked a leader") };
        // A repeated request for a promise changes nothing, and its response has the recorded memberships.
        let request = Bytes::from(json!({"epoch": epoch, "leader": leader.url}).to_string());
        let Some(reply) = self.network.node(follower)?.handle(PeerPath::Promise, request).now_or_never()
        else {
            // They are not on its disk yet.
            return Some(1);
        };
        let reply: Value = serde_json::from_slice(&reply.expect("it follows this leader")).expect("JSON");
        let (own, earlier) = reply["complete"]["memberships"].as_array().expect("complete").split_last()?;
        let undone = leader.write_quorum.is_undone.load(Ordering::Relaxed).then_some(own);
        let losable = |membership: &Value| {
            let count = membership["followers"].as_array().expect("a list").len();
            let quorums =
                ["write_quorum", "larger_quorum"].iter().filter_map(|name| membership[name].as_u64());
            let quorum = quorums.map(|quorum| with_leader(count, quorum as usize)).min().expect("W");
            // For an earlier record, a directory that was replaced since is still lost.
            let members = membership["roster_1"]["members"].as_object().expect("a roster").iter();
            let replaced = members.filter(|(url, member)| {
                member["has_disk"] == true && member["id"] != own["roster_1"]["members"][url]["id"]
            });
            quorum.saturating_sub(replaced.count()).max(1)
        };
        // A change returns before all have its end on record, and one from W = F asks for a majority until then.
        let changing =
            own["larger_quorum"].as_u64().map(|larger| with_leader(leader.members.len(), larger as usize));
        earlier.iter().chain(undone).map(losable).chain(changing).min()
    }
}

/// The nodes that may be lost, the leader among them.
fn with_leader(followers: usize, write_quorum: usize) -> usize {
    if write_quorum < followers { write_quorum } else { followers.div_ceil(2) }
}
