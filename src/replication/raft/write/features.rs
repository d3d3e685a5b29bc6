//! Keeps the leader from appending an entry that a member would misread.

use std::borrow::Cow;
use std::sync::Arc;

use super::batch::{Attempted, InFlight};
use crate::address::PeerUrl;
use crate::replication::outcome::{Unavailable, WriteFailure};
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::types::proposal::Proposal;
use crate::replication::reason::Reason;
use crate::store::{Action, Intent};
use crate::wire::{Build, Feature};

fn features_of(proposal: &Proposal) -> Cow<'static, [Feature]> {
    match proposal {
        Proposal::Write(operation) => Feature::of_change(&operation.key, &operation.change).into(),
        Proposal::Transaction(transaction) => Feature::of_transaction(transaction).into(),
    }
}

/// What the leader needs to read a forwarded action. It resolves an intent, so no other member reads one.
fn needed_by(action: &Action) -> Vec<Feature> {
    match Proposal::of(action) {
        Ok(proposal) => features_of(&proposal).into_owned(),
        Err(intent) => vec![match **intent {
            Intent::DeletePrefix { .. } | Intent::RequireLeases(..) => Feature::Resolution,
            Intent::KeepTtl(..) => Feature::KeepTtl,
            _ => Feature::Intents,
        }],
    }
}

/// The build that has responded last at this address.
pub(super) fn build_at(cluster: &Cluster, url: &str) -> Option<Arc<Build>> {
    cluster.peers.versions.of(&PeerUrl::parse(url).ok()?)
}

/// Rejects the writes that need a feature which the leader lacks, because it would append them unchecked. Returns those to forward, and
/// those to hold back.
pub(crate) async fn fit_for_leader(
    cluster: &Cluster,
    url: &str,
    batch: Vec<InFlight>,
) -> (Vec<InFlight>, Vec<InFlight>) {
    let is_new =
        |write: &InFlight| needed_by(&write.pending.action).into_iter().any(Feature::is_after_protocol_2);
    let known = || build_at(cluster, url);
    // A leader that lacks one of these rejects the whole message, and its response names its build. So there is no need to ask first.
    let is_safe = || {
        let needed = Vec::from_iter(batch.iter().flat_map(|write| needed_by(&write.pending.action)));
        needed.iter().any(|feature| matches!(feature, Feature::Intents | Feature::KeepTtl))
            && known().is_some_and(|build| build.lacks(&needed).is_none())
    };
    if !batch.iter().any(is_new) || is_safe() {
        return (batch, Vec::new());
    }
    // A follower learns the leader's build only from a response.
    let greeted = cluster.peers.greet(url, true).await.ok();
    let Some(build) = greeted.and_then(|_| known()) else {
        return batch.into_iter().partition(|write| !is_new(write));
    };
    let mut fit = Vec::new();
    let mut held = Attempted::default();
    for write in batch {
        let Some(feature) = build.lacks(&needed_by(&write.pending.action)) else {
            fit.push(write);
            continue;
        };
        if feature == Feature::Intents {
            // It takes such a request from a client, though.
            held.refuse(write, WriteFailure::NotLeader { leader: Some(url.to_owned()) });
            continue;
        }
        let nodes = if matches!(feature, Feature::Resolution | Feature::KeepTtl) {
            "the leader"
        } else {
            "every node"
        };
        let message = format!(
            "this request needs the feature `{}` on {nodes}, but {url} runs {build}: nothing was stored; upgrade that node and try again",
            feature.name()
        );
        let failure = match feature {
            // As the leader itself would respond, so that a client falls back in one way.
            Feature::KeepTtl => WriteFailure::Invalid(message),
            _ => WriteFailure::Refused(Unavailable::new(Reason::FollowersDown, message)),
        };
        held.refuse(write, failure);
    }
    (fit, held.left)
}

/// Brings the features of a proposal into use. Fails if a voter or a learner lacks one.
pub(crate) fn enable_for(cluster: &Cluster, proposal: &Proposal) -> Result<(), WriteFailure> {
    let features: &[Feature] = &features_of(proposal);
    let peers = &cluster.peers;
    if peers.versions.are_in_use(features) {
        return Ok(());
    }
    let urls = cluster.urls_of_voters_and_joiners();
    let enabled = peers.versions.enable(features, &urls);
    enabled.map_err(|message| WriteFailure::Refused(Unavailable::new(Reason::FollowersDown, message)))
}

/// Sessions work without it, so a read replica that lacks it counts too.
pub(crate) fn enable_unlisted(cluster: &Cluster) -> bool {
    let (versions, feature) = (&cluster.peers.versions, &[Feature::UnlistedSessions]);
    versions.enable(feature, &cluster.urls_of_others(|_| true)).is_ok()
}
