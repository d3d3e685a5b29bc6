//! Keeps a cluster to one history: applies the rule in [`super::decide`], and holds its second and third part. PURE.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::Cluster;
use super::decide::{Adoption, Decision, PromiseResponse, Wait, decide, distinct, list, newest};
use crate::address::PeerUrl;
use crate::wire::{CompleteState, Epoch, Membership};

/// Applies the whole rule. The arguments are those of [`decide`].
pub(super) fn judge(
    new: &Membership,
    cluster: &Cluster,
    waited: bool,
    accepted_loss: Option<Epoch>,
) -> Decision {
    if let Some(wait) = cluster.gone_on.clone() {
        return Decision::Wait(wait);
    }
    let decision = match decide(new, &cluster.asked, &cluster.answers, waited, accepted_loss) {
        Decision::Adopt(adoption) => wait_for_quorums(new, cluster, &adoption, waited)
            .map_or(Decision::Adopt(adoption), Decision::Wait),
        other => other,
    };
    let fork = wait_at_fork(&cluster.answers, waited).filter(|fork| accepted_loss != Some(fork.data_epoch));
    match (fork, decision) {
        (None, decision) => decision,
        // One accepted loss ends both waits, so the operator must see both.
        (Some(fork), Decision::Wait(wait)) => {
            Decision::Wait(Wait { message: format!("{}. Also, {}", wait.message, fork.message), ..wait })
        }
        (Some(fork), _) => Decision::Wait(fork),
    }
}

/// Returns true if `claim` is of an epoch that has served, and that `epoch`, whose record is `own`, began without.
pub(crate) fn is_skipped(claim: &CompleteState, epoch: Epoch, own: &Membership) -> bool {
    let is_on_record =
        own.ancestors.last().is_some_and(|oldest| (*oldest..epoch).contains(&claim.data_epoch));
    is_on_record
        && !own.ancestors.contains(&claim.data_epoch)
        && claim.has_served()
        && claim.cluster() == own.disk.cluster
}

/// The wait for an operator, if the newest data lacks what an older epoch has acknowledged.
fn wait_at_fork(answers: &BTreeMap<PeerUrl, PromiseResponse>, waited: bool) -> Option<Wait> {
    let newest = newest(answers)?;
    let (data_epoch, own) = (newest.data_epoch, newest.memberships.last()?);
    let claims = || answers.iter().filter_map(|(url, answer)| Some((url, answer.complete.as_ref()?)));
    // Versions rise from epoch to epoch. A leader of 0.1.0 records no ancestors, and begins anew if the disks are blank to it.
    let is_ahead = |url: &PeerUrl, claim: &CompleteState| {
        answers[url].directory.is_some()
            && claim.data_epoch < data_epoch
            && claim.applied_through > newest.applied_through
    };
    let skipped = claims().filter(|(url, claim)| is_skipped(claim, data_epoch, own) || is_ahead(url, claim));
    let skipped = skipped.map(|(_, claim)| claim.data_epoch).max()?;
    let holders = |is_wanted: &dyn Fn(Epoch) -> bool| {
        let holders = claims().filter(|(_, claim)| is_wanted(claim.data_epoch));
        list(&holders.map(|(url, _)| url.clone()).collect::<Vec<_>>())
    };
    let (older, newer) = (holders(&|epoch| epoch == skipped), holders(&|epoch| epoch > skipped));
    let message = format!(
        "the followers hold two histories: epoch {data_epoch} began without the writes of epoch {skipped}, which are at {older}. To keep \
         those, back up {newer} and restart them blank. To give them up: quorate recover --accept-loss {data_epoch}"
    );
    Some(Wait { data_epoch, missing: Vec::new(), is_overdue: waited, is_loss: true, message })
}

/// The wait for the followers that must respond before this epoch may leave a trace on any of them.
fn wait_for_quorums(new: &Membership, cluster: &Cluster, adoption: &Adoption, waited: bool) -> Option<Wait> {
    let data_epoch = adoption.data_epoch;
    let is_usable = |url: &PeerUrl| cluster.answers.contains_key(url) && !cluster.barred.contains_key(url);
    let usable = |of: &Membership| distinct(&of.followers, &cluster.answers, |url, _| is_usable(url));
    let missing =
        |of: &Membership| of.followers.iter().filter(|url| !is_usable(url)).cloned().collect::<Vec<_>>();
    if usable(new) < new.write_quorum {
        let mut message = format!(
            "{} of {} followers can be used, and WRITE_QUORUM is {}",
            usable(new),
            new.followers.len(),
            new.write_quorum
        );
        message += &match missing(new) {
            missing if missing.is_empty() => {
                ": two addresses lead to one node, or to copies of one DATA_DIR".to_owned()
            }
            missing => format!(". Start these, or see in /health why they cannot: {}", list(&missing)),
        };
        return Some(Wait::without_loss(data_epoch, missing(new), message));
    }
    // One follower of another cluster, listed by mistake, must not make this leader take over the rest of that cluster.
    let is_recorded = |url: &PeerUrl| adoption.requirements.iter().any(|old| old.followers.contains(url));
    let is_unknown = |url: &&PeerUrl| !cluster.answers.contains_key(url) && !is_recorded(url);
    let unknown = Vec::from_iter(new.followers.iter().filter(is_unknown).cloned());
    if unknown.len() * 2 >= new.followers.len()
        && cluster.usable().any(|(url, answer)| answer.directory.is_some() && !new.followers.contains(url))
    {
        let message = format!(
            "too few of FOLLOWERS have responded to tell which cluster this is. Start these: {}",
            list(&unknown)
        );
        return Some(Wait::without_loss(data_epoch, unknown, message));
    }
    let have_all_responded = new.followers.iter().all(|url| cluster.answers.contains_key(url));
    let is_met = |old: &&Membership| {
        let count = old.followers.len();
        if old.largest_quorum() < count {
            return usable(old) >= old.largest_quorum();
        }
        let with_data = distinct(&old.followers, &cluster.answers, |url, answer| {
            is_usable(url) && answer.vouches(url, old)
        });
        with_data * 2 > count || have_all_responded && (with_data * 2 == count || usable(old) == count)
    };
    let old = adoption.requirements.iter().find(|old| !is_met(old))?;
    let silent = new.followers.iter().filter(|url| !cluster.answers.contains_key(url)).cloned();
    let missing = Vec::from_iter(missing(old).into_iter().chain(silent).collect::<BTreeSet<_>>());
    let mut message = format!(
        "too few of the {} followers of an earlier start have responded: the others may have gone on without them. Start these: {}",
        old.followers.len(),
        list(&missing)
    );
    if waited {
        message +=
            &format!(". Only if they will never come back: quorate recover --accept-loss {data_epoch}");
    }
    Some(Wait { data_epoch, missing, is_overdue: waited, is_loss: true, message })
}
