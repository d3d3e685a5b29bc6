//! Keeps a member from forwarding an intent that its leader cannot read.
//!
//! The leader resolves an intent into a transaction, so no other member needs to know it.

use super::batch::{Attempted, InFlight};
use crate::address::PeerUrl;
use crate::replication::outcome::{Unavailable, WriteFailure};
use crate::replication::raft::cluster::Cluster;
use crate::replication::reason::Reason;
use crate::store::{Action, Intent};

/// The feature that a leader must announce to be sent this write.
fn needed_by(write: &InFlight) -> Option<&'static str> {
    let Action::Intent(intent) = &write.pending.action else { return None };
    // No wildcard: a new intent needs a feature of its own.
    Some(match **intent {
        Intent::DeletePrefix { .. } | Intent::RequireLeases(..) => "resolution",
        Intent::KeepTtl(..) if intent.increment().is_none() => "keep_ttl",
        Intent::KeepTtl(..) | Intent::Increment(_) => "increment",
        Intent::CompareBytes(..) | Intent::Consul(_) | Intent::RenewSession(_) | Intent::EndSession(_) => {
            "intents"
        }
    })
}

/// Rejects the writes that need a feature which the leader lacks: it would reject their whole message.
/// Returns the writes to forward, and those to hold back.
pub(crate) async fn fit_for_leader(
    cluster: &Cluster,
    url: &str,
    batch: Vec<InFlight>,
) -> (Vec<InFlight>, Vec<InFlight>) {
    let known = || cluster.peers.versions.of(&PeerUrl::parse(url).ok()?);
    let needed = || batch.iter().filter_map(needed_by);
    if needed().next().is_none() || known().is_some_and(|build| needed().all(|feature| build.has(feature))) {
        return (batch, Vec::new());
    }

    // Only a response shows the leader's build, and it may have been upgraded since its last one.
    let greeted = cluster.peers.greet(url, true).await.ok();
    let Some(build) = greeted.and_then(|_| known()) else {
        return batch.into_iter().partition(|write| needed_by(write).is_none());
    };

    let mut fit = Vec::new();
    let mut held = Attempted::default();
    for write in batch {
        let Some(feature) = needed_by(&write).filter(|feature| !build.has(feature)) else {
            fit.push(write);
            continue;
        };
        let message = format!(
            "this request needs the feature `{feature}` on the leader, but {url} runs {build}: nothing was stored; upgrade that node \
             and try again"
        );
        held.refuse(write, WriteFailure::Refused(Unavailable::new(Reason::FollowersDown, message)));
    }
    (fit, held.left)
}
