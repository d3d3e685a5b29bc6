//! Tells the data of this cluster from a directory of another one. PURE.
//!
//! The highest data epoch wins a recovery, so a younger directory of another cluster would replace everything. A starting leader has no
//! memory, and takes the cluster that most followers name. It counts the others as blank, and they reject it from then on.

use std::collections::{BTreeMap, BTreeSet};

use super::decide::{PromiseResponse, Wait};
use crate::address::PeerUrl;
use crate::wire::{Epoch, Incarnation};

/// The answers, with those of other clusters made blank. Fails while no cluster has more followers than every other.
pub(super) fn without_foreign(
    answers: &BTreeMap<PeerUrl, PromiseResponse>,
    waited: bool,
) -> Result<BTreeMap<PeerUrl, PromiseResponse>, Wait> {
    let mut own = answers.clone();
    // What is only in memory was left by a leader that an operator has replaced on purpose.
    if !answers.values().any(|answer| answer.directory.is_some() && answer.complete.is_some()) {
        return Ok(own);
    }
    let mut clusters: BTreeMap<Incarnation, BTreeSet<Incarnation>> = BTreeMap::new();
    for (cluster, answer) in answers.values().filter_map(|answer| Some((answer.cluster()?, answer))) {
        clusters.entry(cluster).or_default().insert(answer.identity());
    }
    let most = clusters.values().map(BTreeSet::len).max();
    clusters.retain(|_, followers| Some(followers.len()) == most);
    if clusters.len() > 1 {
        let named =
            answers.iter().filter_map(|(url, answer)| Some(format!("{url} of {}", answer.cluster()?)));
        let message = format!(
            "the followers hold data of different clusters ({}): stop those of the wrong one, give them empty directories, and restart \
             this leader",
            named.collect::<Vec<_>>().join(", ")
        );
        return Err(Wait { data_epoch: Epoch::ZERO, missing: Vec::new(), is_overdue: waited, message });
    }
    for answer in own.values_mut() {
        if answer.cluster().is_some_and(|cluster| !clusters.contains_key(&cluster)) {
            answer.complete = None;
        }
    }
    Ok(own)
}
