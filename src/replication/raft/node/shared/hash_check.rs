//! What the comparison of state hashes needs of a member.

use super::MemberShared;
use crate::machine::hash_check::{HashCheck, HashReply, HashRequest, Held, Participant, PeekOrHash, Replica};
use crate::replication::outcome::MemberView;
use crate::replication::raft::membership::transfer::transfer_to;
use crate::wire::PeerPath;

impl Replica for MemberShared {
    fn hash_check(&self) -> &HashCheck {
        &self.machine.hash_check
    }

    fn held(&self) -> Option<Held> {
        let (store, through) = self.reader.store_and_version();
        // Only committed entries are applied, so a version names one state, whoever leads.
        Some(Held { store, through, epoch: None })
    }

    fn participants(&self) -> Option<Vec<Participant>> {
        let cluster = &self.cluster;
        let down_after = cluster.settings.limits.down_after();
        let participant = |MemberView { storage_id, node_id, url, is_voter, .. }| Participant {
            id: storage_id,
            node_id,
            url,
            is_voter,
            is_up: cluster.time_since_answer(storage_id).is_some_and(|silent| silent < down_after),
            is_self: storage_id == cluster.peers.storage_id,
        };
        cluster.is_leader().then(|| cluster.members().into_iter().map(participant).collect())
    }

    async fn ask(&self, to: &Participant, request: HashRequest) -> Option<HashReply> {
        let peers = &self.cluster.peers;
        peers
            .send(to.id, &to.url, PeerPath::RaftPeek, PeekOrHash::from(request), peers.rpc_timeout)
            .await
            .ok()
    }

    async fn hand_over(&self, to: &Participant) {
        if let Err(error) = transfer_to(&self.cluster, &to.node_id).await {
            tracing::debug!(?error, "the leadership could not be transferred");
        }
    }
}
