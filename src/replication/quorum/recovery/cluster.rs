//! Sorts out the responses that are of this leader's cluster: the first part of the rule in [`super::decide`]. PURE.
//!
//! A starting leader has no memory. All that it knows of its cluster is `FOLLOWERS`, so only those have a say in which cluster it is.

use std::collections::{BTreeMap, BTreeSet};

use super::decide::{PromiseResponse, Wait, list, newest};
use crate::address::PeerUrl;
use crate::wire::{Epoch, Incarnation};

/// The followers of this leader's cluster, and what they claim.
#[derive(Debug)]
pub(super) struct Cluster {
    /// `FOLLOWERS`, and those that the cluster's records name.
    pub asked: BTreeSet<PeerUrl>,
    /// Their responses, with those of other clusters made blank.
    pub answers: BTreeMap<PeerUrl, PromiseResponse>,
    /// Those of them that this leader must leave alone, with the reason.
    pub barred: BTreeMap<PeerUrl, String>,
    /// Set if the cluster has gone on without any of `FOLLOWERS`.
    pub gone_on: Option<Wait>,
}

impl Cluster {
    /// Fails while no cluster has more of `followers` than every other.
    pub(super) fn of(
        followers: &[PeerUrl],
        responses: &BTreeMap<PeerUrl, PromiseResponse>,
    ) -> Result<Cluster, Wait> {
        let mut listed = responses.clone();
        listed.retain(|url, _| followers.contains(url));
        // What is only in memory was left by a leader that an operator has replaced on purpose.
        let has_disks = listed.values().any(|answer| answer.directory.is_some() && answer.complete.is_some());
        let name = if has_disks { vote(&listed)? } else { newest(&listed).and_then(|state| state.cluster()) };
        let asked = followers.iter().cloned().collect();
        let mut cluster = Cluster { asked, answers: BTreeMap::new(), barred: BTreeMap::new(), gone_on: None };
        let mut unread = followers.to_vec();
        while let Some(url) = unread.pop() {
            let Some(mut answer) = responses.get(&url).cloned() else { continue };
            let is_listed = followers.contains(&url);
            if let Some((other, own)) = answer.cluster().zip(name)
                && other != own
                && (has_disks || !is_listed)
            {
                answer.complete = None;
                if answer.directory.is_some() || !is_listed {
                    let problem = format!(
                        "its DATA_DIR belongs to cluster {other}, not {own}: start it with the right directory, or an empty one"
                    );
                    cluster.barred.insert(url.clone(), problem);
                }
            }
            let memberships = answer.complete.iter().flat_map(|state| &state.memberships);
            let named = memberships.flat_map(|membership| &membership.followers);
            unread.extend(named.filter(|url| cluster.asked.insert((*url).clone())).cloned());
            cluster.answers.insert(url, answer);
        }
        if !cluster.shares_a_node(followers) {
            cluster.bar_all_but(followers);
        }
        Ok(cluster)
    }

    /// The responses of the followers that this leader may use.
    pub(super) fn usable(&self) -> impl Iterator<Item = (&PeerUrl, &PromiseResponse)> {
        self.answers.iter().filter(|(url, _)| !self.barred.contains_key(url))
    }

    /// Returns true if the newest record names one of `followers`, or another address of the same node.
    pub(super) fn shares_a_node(&self, followers: &[PeerUrl]) -> bool {
        let node = |url| self.answers.get(url).map(|answer| answer.incarnation);
        let memberships = newest(&self.answers).into_iter().flat_map(|state| &state.memberships);
        memberships.flat_map(|membership| &membership.followers).any(|named| {
            followers.iter().any(|url| url == named || node(url).is_some() && node(url) == node(named))
        })
    }

    /// A directory that has left a cluster still names its followers. Their promise would depose that cluster's leader.
    fn bar_all_but(&mut self, followers: &[PeerUrl]) {
        let others = || self.answers.iter().filter(|(url, _)| !followers.contains(url));
        self.barred.extend(others().map(|(url, _)| (url.clone(), "is not in FOLLOWERS".to_owned())));
        let holders = others().filter(|(_, answer)| answer.complete.is_some());
        let holders: Vec<PeerUrl> = holders.map(|(url, _)| url.clone()).collect();
        self.gone_on = newest(&self.answers).filter(|_| !holders.is_empty()).map(|state| {
            let message = format!(
                "FOLLOWERS hold data of a cluster that has gone on without them, at {}. To begin a new cluster, start them blank: \
                 restarted, and with an empty DATA_DIR if they have one. To lead that cluster, put one of its followers into FOLLOWERS",
                list(&holders)
            );
            Wait::without_loss(state.data_epoch, Vec::new(), message)
        });
    }
}

/// The cluster that most followers name. Data at an address that its own record lists comes first: the rest was moved here, or is of a
/// former follower.
fn vote(answers: &BTreeMap<PeerUrl, PromiseResponse>) -> Result<Option<Incarnation>, Wait> {
    let mut votes: BTreeMap<Incarnation, [BTreeSet<Incarnation>; 2]> = BTreeMap::new();
    for (url, answer) in answers {
        let Some(cluster) = answer.cluster() else { continue };
        let own = answer.complete.as_ref().and_then(|state| state.memberships.last());
        let is_at_home = own.is_some_and(|own| own.followers.contains(url));
        votes.entry(cluster).or_default()[usize::from(!is_at_home)].insert(answer.identity());
    }
    let count = |voters: &[BTreeSet<Incarnation>; 2]| voters.each_ref().map(BTreeSet::len);
    let most = votes.values().map(count).max();
    votes.retain(|_, voters| Some(count(voters)) == most);
    if votes.len() > 1 {
        let named =
            answers.iter().filter_map(|(url, answer)| Some(format!("{url} of {}", answer.cluster()?)));
        let message = format!(
            "the followers hold data of different clusters ({}): restart those of the wrong one with empty directories",
            named.collect::<Vec<_>>().join(", ")
        );
        return Err(Wait::without_loss(Epoch::ZERO, Vec::new(), message));
    }
    Ok(votes.into_keys().next())
}
