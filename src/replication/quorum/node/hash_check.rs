//! What the comparison of state hashes needs of a node in quorum mode.

use super::Side;
use crate::address::PeerUrl;
use crate::machine::hash_check::{HashCheck, HashReply, HashRequest, Held, Participant, PeekOrHash, Replica};
use crate::replication::quorum::leader::Phase;
use crate::wire::{Addressee, PeerPath, call};

impl Replica for Side {
    fn hash_check(&self) -> &HashCheck {
        match self {
            Side::Leader(shared) => &shared.machine.hash_check,
            Side::Follower(node) => &node.machine.hash_check,
        }
    }

    fn held(&self) -> Option<Held> {
        match self {
            Side::Leader(shared) => {
                let core = shared.core.lock();
                let held =
                    Held { store: shared.store.clone(), through: core.version, epoch: Some(core.epoch) };
                matches!(core.phase, Phase::Serving).then_some(held)
            }
            Side::Follower(node) => node.held(),
        }
    }

    fn participants(&self) -> Option<Vec<Participant>> {
        let Side::Leader(shared) = self else { return None };
        let core = shared.core.lock();
        if !matches!(core.phase, Phase::Serving) {
            return None;
        }
        let own = Participant {
            id: shared.incarnation.0,
            node_id: shared.env.node_id.clone(),
            url: shared.env.advertise.to_string(),
            is_voter: true,
            is_up: true,
            is_self: true,
        };
        let followers = shared.membership.followers.iter().zip(shared.members(&core));
        let followers = followers.map(|(url, progress)| Participant {
            // No incarnation is 0.
            id: progress.incarnation().map_or(0, |incarnation| incarnation.0),
            node_id: progress.node_id().map_or_else(String::new, ToString::to_string),
            url: url.to_string(),
            is_voter: true,
            is_up: progress.is_serving(),
            is_self: false,
        });
        Some(std::iter::once(own).chain(followers).collect())
    }

    async fn ask(&self, to: &Participant, request: HashRequest) -> Option<HashReply> {
        let Side::Leader(shared) = self else { return None };
        let url = PeerUrl::parse(&to.url).ok()?;
        let (request, timeout) = (PeekOrHash::from(request), shared.settings.limits.down_after());
        call(&*shared.env.transport, &url, Addressee::Node(to.id), PeerPath::Peek, &request, timeout)
            .await
            .ok()
    }

    /// The leader is fixed. It rejects every request until it is restarted, and then takes its data from the followers.
    async fn hand_over(&self, _: &Participant) {}
}
