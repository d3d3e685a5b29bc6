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

use std::collections::BTreeMap;
use std::sync::Arc;

use ask::Stage;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::addition::Additions;
use super::claim::{Answers, Wait};
use super::cluster::Cluster;
use super::decide::{Adoption, decide};
use super::mismatch::{Mismatch, explain};
use super::record::Start;
use crate::address::PeerUrl;
use crate::observe::REPEATED;
use crate::replication::backup::version_after_loss;
use crate::replication::quorum::backlog::Backlog;
use crate::replication::quorum::leader::{Adopted, LinkHandle, Phase, Shared};
use crate::replication::quorum::progress::Progress;
use crate::replication::quorum::tally::Tally;
use crate::replication::quorum::{PossibleLoss, link};
use crate::replication::watch::Gap;
use crate::store::backup::Summary;
use crate::store::{Ages, Graces};
use crate::wire::{Epoch, Membership, Origin, Roster};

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
    origin: Option<Origin>,
    /// The leader's settings, with its `CLUSTER_NAME`.
    settings: Membership,
    stages: BTreeMap<PeerUrl, Stage>,
    answers: Answers,
    /// The followers that reject this leader for a setting.
    mismatches: BTreeMap<PeerUrl, Mismatch>,
    /// What each of them knows of the keys that expire.
    ages: BTreeMap<PeerUrl, Ages>,
    /// What they know of outages, from the leader whose data they hold.
    graces: BTreeMap<PeerUrl, Option<Graces>>,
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
        let roster = Some(Roster { name: shared.cluster_name.clone(), ..Roster::default() });
        Recovery {
            shared,
            epoch,
            wait_until: Instant::now() + shared.settings.leader.recovery_wait,
            origin: None,
            settings: Membership { roster, ..shared.membership.clone() },
            stages: BTreeMap::new(),
            answers: BTreeMap::new(),
            mismatches: BTreeMap::new(),
            ages: BTreeMap::new(),
            graces: BTreeMap::new(),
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
                Some(Ok(adoption)) if adoption.base.is_none() => return self.begin_first(&adoption).await,
                Some(Ok(adoption)) => match self.check_restore(&adoption) {
                    Err(refused) => return self.stop(&refused),
                    Ok(()) => match self.pull(&adoption).await {
                        Ok(()) => return self.begin(&adoption),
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
                Some(Err(wait)) => self.report(wait),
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
    fn decide(&mut self, waited: bool) -> (Option<Result<Adoption, Wait>>, Vec<PeerUrl>) {
        let followers = &self.settings.followers;
        let cluster = match Cluster::of(&self.settings, self.answers.clone()) {
            Ok(cluster) => cluster,
            Err(wait) => return (Some(Err(explain(wait, followers, None, &self.mismatches))), Vec::new()),
        };
        for (url, problem) in &cluster.barred {
            self.record(url, |progress| _ = progress.refuses(problem.clone()));
        }
        let mut to_ask: Vec<PeerUrl> =
            cluster.asked.iter().filter(|url| !self.stages.contains_key(url)).cloned().collect();
        self.stages.extend(to_ask.iter().map(|url| (url.clone(), Stage::Inquiring)));
        let accepted = self.shared.core.lock().accepted_loss;
        let decision = decide(&self.settings, &cluster, waited, accepted)
            .map_err(|wait| explain(wait, followers, Some(&cluster), &self.mismatches));
        let Ok(adoption) = &decision else { return (Some(decision), to_ask) };
        // Any id makes a directory reject that was exchanged for a foreign one since its answer.
        let origin = adoption.origin_of(self.epoch);
        self.origin = Some(Origin { cluster: origin.cluster.or(Some(self.shared.incarnation)), ..origin });
        for url in cluster.answers.keys() {
            if let Some(stage @ Stage::Inquiring) = self.stages.get_mut(url) {
                *stage = Stage::Promising;
                to_ask.push(url.clone());
            }
        }
        if cluster.answers.keys().any(|url| self.stages[url] != Stage::Promised) {
            return (None, to_ask);
        }
        // The others get no link, and count for no requirement.
        self.answers.retain(|url, _| cluster.answers.contains_key(url));
        (Some(decision), to_ask)
    }

    /// Shows why it waits in `/health` and the log.
    fn report(&self, wait: Wait) {
        let mut core = self.shared.core.lock();
        // The missing followers change with every answer. A line is logged when the reason changes.
        if core.waiting_for.as_ref().is_none_or(|last| last.why != wait.why) {
            let missing: Vec<&str> = wait.missing.iter().map(PeerUrl::as_str).collect();
            tracing::info!(missing = missing.join(","), "recovering: {}", wait.why);
        }
        if wait.is_overdue {
            self.shared.notify_reads();
        }
        core.waiting_for = Some(wait);
    }

    /// Begins with nothing, or with the backup that was asked for.
    async fn begin_first(self, adoption: &Adoption) {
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

    /// The grace periods of the last leader, and the longest outage that its followers have seen. Nothing if keep-alives may be lost.
    fn inherited_graces(&self, adoption: &Adoption) -> Graces {
        if !self.shared.expirations.has_keys() {
            return Graces::since(Instant::now());
        }
        if adoption.loss_accepted || adoption.memory_lost_above.is_some() {
            return Graces::default();
        }
        let known =
            adoption.base.iter().chain(&adoption.others).filter_map(|url| self.graces.get(url)?.clone());
        known.min_by_key(|graces| graces.saw_leader_at).unwrap_or_default()
    }

    /// Puts the first version in place, now that the store is filled, and starts the links.
    fn begin(self, adoption: &Adoption) {
        let shared = self.shared;
        // 0, unless a backup was restored.
        let restored = shared.core.lock().version;
        let start = Start::new(&self.settings, self.epoch, adoption, &self.answers, (shared.env.unix_ms)());
        let version = start.version.max(restored);
        let highest = shared.store.highest_version();
        assert!(version >= highest, "Q9: version {highest} would be given a second time");
        let additions = Additions::new(adoption, &self.answers, &shared.store, version);
        let is_same_history = adoption.base.is_some() && !adoption.loss_accepted;
        let gap = (additions.forgotten_through.filter(|_| is_same_history))
            .map(|forgotten| Gap::new(&shared.store, adoption.applied_through, forgotten, version));
        let (urls, first_members): (Vec<_>, _) = start.links.into_iter().unzip();
        let is_first_start = adoption.base.is_none() && !adoption.loss_accepted;
        assert!(urls.len() >= shared.follower_count(), "Q10: a follower has no link");

        let mut guard = shared.core.lock();
        let core = &mut *guard;
        core.version = version;
        // What was found is in the store alone. A follower that lacks some of it gets a snapshot.
        core.backlog = Backlog::new(version + 1, shared.settings.limits.backlog_max_bytes);
        core.tally = Tally::new(version + 1, shared.settings.tally_slots());
        shared.watches.replace_after(gap, shared.watches.new_feed(version));
        // Only of the followers whose data was adopted: the others may be of another history.
        let sources = adoption.base.iter().chain(&adoption.others);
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
        (core.requirements, core.earlier, core.first_members) =
            (start.requirements, start.earlier, first_members);
        (core.disk_terms, core.roster) = (start.own.disk, start.own.roster.unwrap_or_default());
        core.lineage = start.own.lineage;
        core.restored_from = core.restored_from.take().or(start.own.restored_from);
        core.possible_loss =
            core.disk_terms.memory_lost_above.map(|above| PossibleLoss { from: above + 1, through: version });
        if let Some(loss) = core.possible_loss {
            tracing::warn!("{loss}");
        }
        core.waiting_for = None;
        core.adopted = (!is_first_start).then(|| Adopted {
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
            first_start = is_first_start, loss_accepted = adoption.loss_accepted,
            "recovered: bringing the followers up to date"
        );
        if is_first {
            shared
                .env
                .tasks
                .spawn_until_stopped("expiry", shared.clone().expire(self.inherited_graces(adoption)));
            for index in 0..count {
                link::start(shared, index);
            }
        }
    }
}

#[cfg(test)]
mod tests;
