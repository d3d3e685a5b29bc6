//! Sorts out the responses that are of this leader's cluster and history: the first part of the rule in [`super::decide`]. PURE.
//!
//! A leader may start on any machine, so here it knows only `FOLLOWERS` and `CLUSTER_NAME`. The age of data has no say.

use std::collections::{BTreeMap, BTreeSet};

use super::claim::{Answers, Wait, distinct, holders, list, newest};
use crate::address::PeerUrl;
use crate::replication::status::Obstacle;
use crate::replication::status::advice::start_followers;
use crate::wire::{CompleteState, Epoch, Incarnation, Membership, Origin};

/// The followers of this leader's cluster, and what they claim.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub origin: Origin,
    /// `FOLLOWERS`, and those that the cluster's records name.
    pub asked: BTreeSet<PeerUrl>,
    /// The responses of those that this leader may use. Data that an operator has given up is left out.
    pub answers: Answers,
    /// Those that it must leave alone, with the reason.
    pub barred: BTreeMap<PeerUrl, String>,
    /// Those of them whose data has another `CLUSTER_NAME`.
    pub misnamed: BTreeSet<PeerUrl>,
}

impl Cluster {
    /// Fails while it is not certain whose leader this is. `new` has its settings.
    pub(crate) fn of(new: &Membership, mut responses: Answers) -> Result<Cluster, Wait> {
        let followers = &new.followers;
        let mut cluster = Cluster { asked: followers.iter().cloned().collect(), ..Cluster::default() };
        for (url, state) in holders(&responses) {
            if let Some((own, other)) = new.name().zip(state.memberships.last().and_then(Membership::name))
                && own != other
            {
                let problem = format!("holds data of CLUSTER_NAME {other:?}, not {own:?}");
                cluster.barred.insert(url.clone(), problem);
                cluster.misnamed.insert(url.clone());
            }
        }
        responses.retain(|url, _| !cluster.barred.contains_key(url));
        cluster.origin = choose_history(choose_cluster(followers, &responses)?, followers, &responses)?;
        let mut unread = followers.clone();
        while let Some(url) = unread.pop() {
            let Some(mut answer) = responses.remove(&url) else { continue };
            if let Some(Err(problem)) = answer.complete.as_ref().map(|state| state.check(&cluster.origin)) {
                cluster.barred.insert(url, problem);
                continue;
            }
            let named = answer.complete.iter().flat_map(named_by);
            unread.extend(named.filter(|url| cluster.asked.insert((*url).clone())).cloned());
            answer.complete.take_if(|state| cluster.origin.differs(&state.origin()));
            cluster.answers.insert(url, answer);
        }
        cluster.check_unnamed()?;
        if !cluster.shares_a_node(followers) {
            cluster.leave_others_alone(followers)?;
        }
        Ok(cluster)
    }

    /// Returns true if the newest record names one of `followers`, or another address of the same process.
    fn shares_a_node(&self, followers: &[PeerUrl]) -> bool {
        let node = |url| self.answers.get(url).map(|answer| answer.incarnation);
        newest(&self.answers).into_iter().flat_map(named_by).any(|named| {
            followers.iter().any(|url| url == named || node(url).is_some() && node(url) == node(named))
        })
    }

    /// A directory that has left a cluster still names its followers. Their promise would depose that cluster's leader.
    fn leave_others_alone(&mut self, followers: &[PeerUrl]) -> Result<(), Wait> {
        let others = list(holders(&self.answers).map(|(url, _)| url).filter(|url| !followers.contains(url)));
        if let Some(state) = newest(&self.answers).filter(|_| !others.is_empty()) {
            let why = Obstacle::new(
                format!("FOLLOWERS hold data of a cluster that has gone on without them, at {others}"),
                "To lead that cluster, put one of its followers into FOLLOWERS. To begin a new one, use empty followers.",
            );
            return Err(Wait::without_loss(state.data_epoch, Vec::new(), why));
        }
        self.answers.retain(|url, _| followers.contains(url));
        Ok(())
    }

    /// A leader of 0.1.0 gives its data no id, and begins anew if it cannot read the disks. Then the versions tell the two apart.
    fn check_unnamed(&self) -> Result<(), Wait> {
        let Some(newest) = newest(&self.answers).filter(|state| state.origin().cluster.is_none()) else {
            return Ok(());
        };
        let is_ahead = |(url, state): (&PeerUrl, &CompleteState)| {
            self.answers[url].directory.is_some()
                && state.data_epoch < newest.data_epoch
                && state.applied_through > newest.applied_through
        };
        if holders(&self.answers).any(is_ahead) { Err(undecided(&self.answers)) } else { Ok(()) }
    }
}

fn named_by(state: &CompleteState) -> impl Iterator<Item = &PeerUrl> {
    state.memberships.iter().flat_map(|membership| &membership.followers)
}

/// The cluster that has most of `followers`, whatever the silent ones hold. A silent one counts for the only cluster that names it.
/// Directories that are mounted at other addresses than their own outvote nobody.
fn choose_cluster(followers: &[PeerUrl], responses: &Answers) -> Result<Option<Incarnation>, Wait> {
    let of = |id| holders(responses).filter(move |(_, state)| state.origin().cluster == Some(id));
    let listed = |id| of(id).map(|(url, _)| url).filter(|url| followers.contains(url));
    let names = |id, url| of(id).any(|(_, state)| named_by(state).any(|named| named == url));
    let at_home = |id| listed(id).filter(|url| names(id, *url)).count();
    let states = followers.iter().filter_map(|url| responses.get(url)?.complete.as_ref());
    let ids: BTreeSet<Incarnation> = states.filter_map(|state| state.origin().cluster).collect();
    let silent = Vec::from_iter(followers.iter().filter(|url| !responses.contains_key(url)));
    let winner = ids.iter().copied().find(|id| {
        let rivals = || ids.iter().copied().filter(|rival| rival != id);
        let own =
            silent.iter().filter(|url| names(*id, url) && !rivals().any(|rival| names(rival, url))).count();
        let lead = |count: &dyn Fn(Incarnation) -> usize| {
            (count(*id) + own).cmp(&(rivals().map(count).fold(0, usize::max) + silent.len() - own))
        };
        lead(&|id| distinct(listed(id), responses)).is_gt() && lead(&at_home).is_ge()
    });
    if winner.is_some() || ids.is_empty() {
        return Ok(winner);
    }
    if silent.is_empty() {
        return Err(undecided(responses));
    }
    let silent = Vec::from_iter(silent.into_iter().cloned());
    let why = Obstacle::new(
        "too few of FOLLOWERS have responded to tell which cluster this is",
        format!("{} Take those that will not return out of FOLLOWERS.", start_followers(&list(&silent))),
    );
    Err(Wait::without_loss(Epoch::ZERO, silent, why))
}

/// The latest history of `cluster` that may replace what `followers` hold of it. There is none after a split brain.
fn choose_history(
    cluster: Option<Incarnation>,
    followers: &[PeerUrl],
    responses: &Answers,
) -> Result<Origin, Wait> {
    let claims = || holders(responses).filter(|(_, state)| state.origin().cluster == cluster);
    let listed = || claims().filter(|(url, _)| followers.contains(url)).map(|(_, state)| state);
    let fits = |origin: &Origin| listed().all(|state| state.check(origin).is_ok());
    let named = claims().filter(|(url, _)| listed().flat_map(named_by).any(|named| named == *url));
    let origins = listed().chain(named.map(|(_, state)| state)).map(CompleteState::origin);
    let origins = origins.chain(cluster.is_none().then(Origin::default));
    let latest = origins.filter(fits).max_by_key(|origin| (origin.loss_accepted_in, origin.given_up));
    latest.ok_or_else(|| undecided(responses))
}

/// The wait for an operator's choice. Its advice changes no data.
fn undecided(responses: &Answers) -> Wait {
    let claims = holders(responses).map(|(url, state)| {
        let history =
            state.origin().history().map_or_else(|| "without an id".to_owned(), |id| id.to_string());
        format!("{url} has history {history} up to version {}", state.applied_through)
    });
    let claims = Vec::from_iter(claims).join(", ");
    let why = Obstacle::new(
        format!("the followers hold data of different clusters or histories ({claims})"),
        "Check their addresses and directories, or take the wrong ones out of FOLLOWERS.",
    );
    Wait::without_loss(Epoch::ZERO, Vec::new(), why)
}
