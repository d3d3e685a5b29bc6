//! What the hash check needs of the leader.
//!
//! A quarantined leader cannot hand over. It rejects every request until it is restarted, and then takes its data
//! from the followers.

use super::{Leader, Phase};
use crate::address::PeerUrl;
use crate::machine::hash_check::{HashCheck, HashReply, HashRequest, Held, Participant, PeekOrHash, Replica};
use crate::wire::{Addressee, PeerPath, call};

impl Replica for Leader {
    fn hash_check(&self) -> &HashCheck {
        &self.machine.hash_check
    }

    fn held(&self) -> Option<Held> {
        let core = self.core.lock();
        let held = Held { store: self.store.clone(), through: core.version, epoch: Some(core.epoch) };
        matches!(core.phase, Phase::Serving).then_some(held)
    }

    fn participants(&self) -> Option<Vec<Participant>> {
        let core = self.core.lock();
        if !matches!(core.phase, Phase::Serving) {
            return None;
        }

        let own = Participant {
            id: self.incarnation.0,
            node_id: self.env.node_id.clone(),
            url: self.env.advertise.to_string(),
            is_voter: true,
            is_up: true,
            is_self: true,
        };
        let followers = self.membership.followers.iter().zip(self.members(&core));
        let followers = followers.map(|(url, progress)| Participant {
            // No incarnation is 0.
            id: progress.incarnation().map_or(0, |incarnation| incarnation.0),
            node_id: progress.node_id().map_or_default(ToString::to_string),
            url: url.to_string(),
            is_voter: true,
            is_up: progress.is_serving(),
            is_self: false,
        });
        Some(std::iter::once(own).chain(followers).collect())
    }

    async fn ask(&self, to: &Participant, request: HashRequest) -> Option<HashReply> {
        let url = PeerUrl::parse(&to.url).ok()?;
        let request = PeekOrHash::from(request);
        let timeout = self.settings.limits.down_after();
        call(&*self.env.transport, &url, Addressee::Node(to.id), PeerPath::Peek, &request, timeout).await.ok()
    }
}
