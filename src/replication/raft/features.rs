//! Keeps the leader from appending an entry that a member would misread.

use super::cluster::Cluster;
use super::proposal::Proposal;
use crate::address::PeerUrl;
use crate::replication::outcome::{Unavailable, WriteError};
use crate::replication::reason::Reason;
use crate::wire::Feature;

/// Brings the features of a proposal into use. Fails if a voter or a learner lacks one.
pub(super) fn enable_for(cluster: &Cluster, proposal: &Proposal) -> Result<(), WriteError> {
    let features = match proposal {
        Proposal::Write(operation) => Feature::of_change(&operation.change),
        Proposal::Transaction(transaction) => &Feature::of_transaction(transaction),
    };
    let peers = &cluster.peers;
    if peers.versions.are_in_use(features) {
        return Ok(());
    }
    let others = cluster.members().into_iter().filter(|member| member.storage_id != peers.storage_id);
    let urls: Vec<PeerUrl> = others
        .filter_map(|member| {
            peers.addresses.find(member.storage_id).or_else(|| PeerUrl::parse(&member.url).ok())
        })
        .collect();
    let enabled = peers.versions.enable(features, &urls);
    enabled.map_err(|message| WriteError::Refused(Unavailable::new(Reason::FollowersDown, message)))
}
