//! A leader's start: asks the followers, pulls their data, and spreads the result. Carries out what [`super::decide`]
//! decides.
//!
//! 1. Ask every follower (and every one that the answers name) what it holds, again and again, until that is enough. Only then ask them
//!    to promise the epoch, which deposes their leader, and decide on what they hold with that promise. A follower that has promised a
//!    higher one is outbid, a few times: a clock may have been ahead. Two leaders that start at once end with one of them deposed.
//! 2. Pull the base's whole store, and from the others what is newer. They have promised, so what they hold does not change.
//!    One that goes away meanwhile is asked again, and the decision made again.
//! 3. Make the links. They bring every follower up to date from a snapshot, and the leader serves once enough of them
//!    are complete (`Shared::check_requirements`).

mod ask;
mod pull;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ask::Stage;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::addition::Additions;
use super::cluster::Cluster;
use super::decide::{Adoption, Decision, PromiseResponse, Wait, distinct};
use super::history::judge;
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::replication::backup::version_after_loss;
use crate::replication::quorum::backlog::Backlog;
use crate::replication::quorum::leader::{Adopted, LinkHandle, Phase, QuorumRequirement, Shared};
use crate::replication::quorum::progress::Progress;
use crate::replication::quorum::tally::Tally;
use crate::replication::quorum::{PossibleLoss, link};
use crate::store::backup::Summary;
use crate::store::{Ages, Version};
use crate::wire::{DiskTerms, Epoch, Incarnation, Membership};

/// Recovers, then starts the links.
pub(crate) async fn recover(shared: Arc<Shared>) {
    Recovery::new(&shared).run().await;
}

/// 16 s by default.
const PULL_TIMEOUT_FACTOR_MAX: u32 = 32;

struct Recovery<'a> {
    shared: &'a Arc<Shared>,
    epoch: Epoch,
    /// The end of `RECOVERY_WAIT`.
    wait_until: Instant,
    /// The cluster for which promises are asked, once it is chosen.
    cluster: Option<Incarnation>,
    stages: BTreeMap<PeerUrl, Stage>,
    answers: BTreeMap<PeerUrl, PromiseResponse>,
    /// What each of them knows of the keys that expire.
    ages: BTreeMap<PeerUrl, Ages>,
    outbids: u32,
    /// A page of a very large store takes long: the deadline of one is multiplied with this.
    pull_timeout_factor: u32,
    /// The same for a promise. Connecting takes a round trip more, and begins anew with each try.
    promise_timeout_factor: u32,
}

impl<'a> Recovery<'a> {
    fn new(shared: &'a Arc<Shared>) -> Recovery<'a> {
        let epoch = Epoch { number: (shared.env.unix_ms)(), leader: shared.incarnation };
        shared.core.lock().epoch = epoch;
        Recovery {
            shared,
            epoch,
            wait_until: Instant::now() + shared.settings.leader.recovery_wait,
            cluster: None,
            stages: BTreeMap::new(),
            answers: BTreeMap::new(),
            ages: BTreeMap::new(),
            outbids: 0,
            pull_timeout_factor: 1,
            promise_timeout_factor: 1,
        }
    }

    async fn run(mut self) {
        let mut asking = FuturesUnordered::new();
        loop {
            // Anything that happens next may change the decision: an answer, the end of the wait, an operator's
            // command.
            let waited = Instant::now() >= self.wait_until;
            let (decision, to_ask) = self.decide(waited);
            asking.extend(to_ask.into_iter().map(|url| self.ask(url, false)));
            match decision {
                None => {}
                Some(Decision::FirstStart) => return self.begin_first(None).await,
                // An operator gave up what only the missing followers may hold, and the others hold nothing.
                Some(Decision::Adopt(adoption)) if adoption.base.is_none() => {
                    return self.begin_first(Some(&adoption)).await;
                }
                Some(Decision::Adopt(adoption)) => match self.check_restore(&adoption) {
                    Err(refused) => return self.stop(&refused),
                    Ok(()) => match self.pull(&adoption).await {
                        Ok(()) => return self.begin(Some(&adoption)),
                        Err(lost) => {
                            tracing::warn!(target: REPEATED, follower = %lost, "it stopped responding while its store was being read: asking again");
                            self.answers.remove(&lost);
                            self.stages.insert(lost.clone(), Stage::Promising);
                            self.pull_timeout_factor =
                                (self.pull_timeout_factor * 2).min(PULL_TIMEOUT_FACTOR_MAX);
                            asking.push(self.ask(lost, true));
                        }
                    },
                },
                Some(Decision::Wait(wait)) => self.report(wait),
            }
            let again = tokio::select! {
                biased;
                Some(asked) = asking.next() => match self.answered(asked) {
                    Ok(again) => again,
                    Err(by) => return self.shared.deposed(by),
                },
                () = sleep_until(self.wait_until), if !waited => Vec::new(),
                () = self.shared.accepted.notified() => Vec::new(),
            };
            asking.extend(again.into_iter().map(|(url, after_wait)| self.ask(url, after_wait)));
        }
    }

    /// Returns the decision, unless it lacks promises, and the followers whose stage has changed, which are to be asked.
    fn decide(&mut self, waited: bool) -> (Option<Decision>, Vec<PeerUrl>) {
        let cluster = match Cluster::of(&self.shared.membership.followers, &self.answers) {
            Ok(cluster) => cluster,
            Err(wait) => return (Some(Decision::Wait(wait)), Vec::new()),
        };
        for (url, problem) in &cluster.barred {
            self.record(url, |progress| _ = progress.refuses(problem.clone()));
        }
        let mut to_ask: Vec<PeerUrl> =
            cluster.asked.iter().filter(|url| !self.stages.contains_key(url)).cloned().collect();
        self.stages.extend(to_ask.iter().map(|url| (url.clone(), Stage::Inquiring)));
        let accepted = self.shared.core.lock().accepted_loss;
        let decision = judge(&self.shared.membership, &cluster, waited, accepted);
        let name = match &decision {
            Decision::Wait(_) => return (Some(decision), to_ask),
            Decision::Adopt(adoption) => adoption.disk.cluster,
            Decision::FirstStart => None,
        };
        // Any name makes a directory reject that was exchanged for a foreign one since its answer.
        self.cluster = name.or(Some(self.shared.incarnation));
        for (url, _) in cluster.usable() {
            if let Some(stage @ Stage::Inquiring) = self.stages.get_mut(url) {
                *stage = Stage::Promising;
                to_ask.push(url.clone());
            }
        }
        if cluster.usable().any(|(url, _)| self.stages[url] != Stage::Promised) {
            return (None, to_ask);
        }
        // The others get no link, and count for no requirement.
        for url in cluster.barred.keys() {
            self.answers.remove(url);
        }
        (Some(decision), to_ask)
    }

    /// Shows why it waits in `/health` and the log.
    fn report(&self, wait: Wait) {
        let mut core = self.shared.core.lock();
        // The missing followers change with every answer. A line is logged when the reason changes.
        if core.waiting_for.as_ref().is_none_or(|last| last.message != wait.message) {
            let missing: Vec<&str> = wait.missing.iter().map(PeerUrl::as_str).collect();
            tracing::info!(missing = missing.join(","), "recovering: {}", wait.message);
        }
        core.waiting_for = Some(wait);
    }

    /// Begins with nothing, or with the backup that was asked for.
    async fn begin_first(self, adoption: Option<&Adoption>) {
        let Some(restore) = self.shared.settings.restore.clone() else {
            return self.begin(adoption);
        };
        let loading = tokio::task::spawn_blocking(move || restore.load()).await;
        match loading.map_err(|error| error.to_string()).flatten() {
            Ok(contents) => {
                let Summary { head, sha256, count, .. } = contents.summary;
                tracing::info!(
                    version = head.version,
                    keys = count,
                    sha256,
                    "restored: the cluster begins with a backup"
                );
                {
                    let mut core = self.shared.core.lock();
                    core.restored_from = Some(sha256);
                    core.version = head.version.max(version_after_loss((self.shared.env.unix_ms)()));
                }
                for entry in contents.store.snapshot_page(None, usize::MAX) {
                    self.shared.store.apply(&entry);
                }
                self.begin(adoption);
            }
            Err(refused) => self.stop(&refused),
        }
    }

    /// Checks that the cluster began from the backup that RESTORE_FROM names, if that is set.
    fn check_restore(&self, adoption: &Adoption) -> Result<(), String> {
        let Some(restore) = &self.shared.settings.restore else { return Ok(()) };
        let wanted = &restore.summary.sha256;
        match &adoption.restored_from {
            Some(from) if from == wanted => {
                tracing::info!(
                    sha256 = wanted,
                    "RESTORE_FROM: this cluster began from that backup; it continues with what it has now"
                );
                Ok(())
            }
            Some(from) => Err(format!(
                "RESTORE_FROM names a backup with sha256 {wanted}, but this cluster began from another one, {from}: nothing \
                 was changed; leave RESTORE_FROM out, or start all followers blank: restarted, and with an empty DATA_DIR if they have one"
            )),
            None => Err(
                "RESTORE_FROM begins a new cluster, and the followers hold data already: nothing was changed; leave \
                 RESTORE_FROM out, or start all followers blank: restarted, and with an empty DATA_DIR if they have one"
                    .to_owned(),
            ),
        }
    }

    /// The configured restore is not possible, so the node stops.
    fn stop(&self, why: &str) {
        tracing::error!("{why}: the node stops");
        self.shared.env.tasks.cancel();
    }

    /// Puts the first version in place, now that the store is filled, and starts the links.
    fn begin(self, adoption: Option<&Adoption>) {
        let shared = self.shared;
        // 0, unless a backup was restored.
        let restored = shared.core.lock().version;
        let version = first_version(adoption, (shared.env.unix_ms)()).max(restored);
        let highest = shared.store.highest_version();
        assert!(version >= highest, "Q9: version {highest} would be given a second time");
        let additions = adoption.map_or_else(Additions::default, |adoption| {
            Additions::new(adoption, &self.answers, &shared.store, version)
        });
        let requirements = adoption.map_or(&[][..], |adoption| &adoption.requirements);
        let urls = self.link_urls(requirements);
        assert!(urls.len() >= shared.follower_count(), "Q10: a follower has no link");

        let mut guard = shared.core.lock();
        let core = &mut *guard;
        core.version = version;
        // What was found is in the store alone. A follower that lacks some of it gets a snapshot.
        core.backlog = Backlog::new(version + 1, shared.settings.limits.backlog_max_bytes);
        core.tally = Tally::new(version + 1, shared.settings.tally_slots());
        shared.watches.replace(shared.watches.new_feed(version));
        // Only of the followers whose data was adopted: the others may be of another history.
        let sources = adoption.iter().flat_map(|adoption| adoption.base.iter().chain(&adoption.others));
        let (mut ages, now) = (Ages::default(), Instant::now());
        sources.filter_map(|url| self.ages.get(url)).for_each(|known| ages.merge(known, version, now));
        shared.expirations.begin(&shared.store, ages, now);
        shared.inherit_features();
        shared.inherit_leftovers(core);
        // A follower that answered counts as up until the link finds otherwise. Everything else is determined again.
        core.progress.resize(urls.len(), Progress::new(shared.settings.limits.max_missed_heartbeats));
        core.progress.iter_mut().for_each(Progress::restarted);
        let answered = |url| self.answers.get(url).map(|answer| answer.incarnation);
        core.answered = urls.iter().map(answered).collect();
        core.additions = additions;
        core.requirements = self.requirements(requirements, &urls);
        core.earlier = requirements.to_vec();
        core.ancestors = adoption.map_or_else(Vec::new, |adoption| adoption.ancestors.clone());
        if let Some(adoption) = adoption.filter(|adoption| adoption.base.is_some()) {
            core.restored_from.clone_from(&adoption.restored_from);
        }
        core.disk_terms = self.disk_terms(adoption);
        core.possible_loss =
            core.disk_terms.memory_lost_above.map(|above| PossibleLoss { from: above + 1, through: version });
        if let Some(loss) = core.possible_loss {
            tracing::warn!("{loss}");
        }
        core.waiting_for = None;
        core.adopted = adoption.map(|adoption| Adopted {
            data_epoch: adoption.data_epoch,
            through: adoption.applied_through,
            max_tail: adoption.max_tail,
            at: Instant::now(),
        });
        // It serves once enough followers hold this store. Until then one more failure could lose what was found.
        core.phase = Phase::Recovering;
        let links = urls.into_iter().map(LinkHandle::new).collect::<Vec<_>>();
        let count = links.len();
        // Under the lock: the requirements name links, and whoever reads them looks for those.
        let is_first = shared.links.set(links).is_ok();
        drop(guard);
        tracing::info!(
            epoch = %self.epoch, next_version = version + 1, keys = shared.store.count(),
            first_start = adoption.is_none(), loss_accepted = adoption.is_some_and(|a| a.loss_accepted),
            "recovered: bringing the followers up to date"
        );
        if is_first {
            for index in 0..count {
                link::start(shared, index);
            }
        }
    }

    /// What this epoch records about disks.
    fn disk_terms(&self, adoption: Option<&Adoption>) -> DiskTerms {
        let mut terms = adoption.map_or(self.shared.membership.disk, |adoption| adoption.disk);
        if adoption.is_none_or(|adoption| adoption.base.is_none()) {
            terms.cluster = Some(self.shared.incarnation);
        }
        if adoption.is_some_and(|adoption| adoption.loss_accepted) {
            terms.loss_accepted_in = Some(self.epoch);
        }
        terms
    }

    /// The followers, then those of earlier lists that have promised, and are not the same node under another address.
    fn link_urls(&self, requirements: &[Membership]) -> Vec<PeerUrl> {
        let mut urls = self.shared.membership.followers.clone();
        for url in requirements.iter().flat_map(|membership| &membership.followers) {
            if self.answers.contains_key(url) && self.index_of(url, &urls).is_none() {
                urls.push(url.clone());
            }
        }
        urls
    }

    fn index_of(&self, url: &PeerUrl, urls: &[PeerUrl]) -> Option<usize> {
        let incarnation = |url: &PeerUrl| self.answers.get(url).map(PromiseResponse::identity);
        let is_same = |other: &PeerUrl| {
            other == url || incarnation(other).is_some_and(|other| incarnation(url) == Some(other))
        };
        urls.iter().position(is_same)
    }

    /// max(largest old W, new W) followers of each old list, or as many as have promised, and W of the new.
    fn requirements(&self, old: &[Membership], urls: &[PeerUrl]) -> Vec<QuorumRequirement> {
        let new = &self.shared.membership;
        let old = old.iter().map(|old| {
            let promised = distinct(&old.followers, &self.answers, |_, _| true);
            (old, old.largest_quorum().max(new.write_quorum).min(promised))
        });
        old.chain([(new, new.write_quorum)])
            .map(|(membership, needed)| {
                let links: BTreeSet<usize> =
                    membership.followers.iter().filter_map(|url| self.index_of(url, urls)).collect();
                QuorumRequirement { needed: needed.min(links.len()), links: links.into_iter().collect() }
            })
            .collect()
    }
}

/// The last version taken for assigned. A first start begins at 1; another skips all that the last leader may have
/// assigned above what was found, and one more: watches resume from this version, so it must not be one that a listing of
/// the last leader may have shown. After an accepted loss nobody knows how many were assigned.
fn first_version(adoption: Option<&Adoption>, unix_ms: u64) -> Version {
    match adoption {
        None => 0,
        Some(adoption) if adoption.loss_accepted => {
            (adoption.applied_through + adoption.max_tail + 1).max(version_after_loss(unix_ms))
        }
        Some(adoption) => adoption.applied_through + adoption.max_tail + 1,
    }
}

#[cfg(test)]
mod tests;
