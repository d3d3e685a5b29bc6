//! A leader's start: asks the followers, pulls their data, and spreads the result. Carries out what [`decide`]
//! decides.
//!
//! 1. Ask every follower (and every one that the answers name) what it holds, again and again, until that is enough. Only then ask them
//!    to promise the epoch, which deposes their leader, and decide on what they hold with that promise. A follower that has promised a
//!    higher one is outbid, a few times: a clock may have been ahead. Two leaders that start at once end with one of them deposed.
//! 2. Pull the base's whole store, and from the others what is newer. They have promised, so what they hold does not change.
//!    One that goes away meanwhile is asked again, and the decision made again.
//! 3. Make the links. They bring every follower up to date from a snapshot, and the leader serves once enough of them
//!    are complete (`Leader::serve_if_ready`).

mod ask;
mod pull;
mod rival;

use std::collections::BTreeMap;
use std::sync::Arc;

use ask::Stage;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rival::Rival;
use tokio::time::{Instant, sleep_until};

use super::leader::{Adopted, Findings, Leader, Phase};
use super::recovery::decide::{Adoption, decide};
use super::recovery::{Additions, Answers, Cluster, Mismatch, Plan, Wait, explain};
use super::{PossibleLoss, link};
use crate::address::PeerUrl;
use crate::config::MemoryConfig;
use crate::machine::hash_check::compare_states;
use crate::machine::watch::Gap;
use crate::mode::Durability;
use crate::observe::REPEATED;
use crate::replication::ancestry::{Point, Skip, version_after_loss};
use crate::replication::outcome::millis;
use crate::replication::quorum::{Environment, LeaderSettings};
use crate::store::backup::Summary;
use crate::store::{Ages, Downtime, Graces, Version};
use crate::wire::{Epoch, Membership, Origin, Roster};

impl Leader {
    /// Starts a leader and its tasks. It recovers at once.
    pub fn start(
        settings: LeaderSettings,
        durability: Durability,
        memory: MemoryConfig,
        cluster_name: Option<String>,
        env: Environment,
    ) -> Arc<Leader> {
        let mut leader = Leader::new(settings, durability, memory, env);
        leader.cluster_name = cluster_name;
        let leader = Arc::new(leader);

        let tasks = &leader.env.tasks;
        tasks.spawn_until_stopped("recovery", recover(leader.clone()));
        tasks.spawn_until_stopped("watches", leader.machine.watches.clone().dispatch());
        tasks.spawn_until_stopped("sweep", leader.clone().sweep_leftovers());
        if let Some(file) = leader.settings.file.clone() {
            tasks.spawn_until_stopped("leader file", leader.clone().keep_file(file));
        }
        tasks.spawn_until_stopped("hash check", compare_states(leader.clone()));
        tasks.spawn_until_stopped("watch contact", leader.clone().monitor_contact());
        leader
    }
}

/// Recovers, then starts the links.
pub(crate) async fn recover(shared: Arc<Leader>) {
    Recovery::new(&shared).run().await;
}

/// 16 s by default.
const PULL_TIMEOUT_FACTOR_MAX: u32 = 32;

struct Recovery<'a> {
    shared: &'a Arc<Leader>,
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
    /// The other leaders that followers have just heard, by follower.
    rivals: BTreeMap<PeerUrl, Rival>,
    /// What each of them knows of the keys that expire.
    ages: BTreeMap<PeerUrl, Ages>,
    /// The downtime of each that has loaded its data from disk, and when it said so.
    downtimes: BTreeMap<PeerUrl, Option<(Downtime, Instant)>>,
    /// What they know of outages, from the leader whose data they hold.
    graces: BTreeMap<PeerUrl, Option<Graces>>,
    outbids: u32,
    /// A page of a very large store takes long: the deadline of one is multiplied with this.
    pull_timeout_factor: u32,
    /// The same for a promise. Connecting takes a round trip more, and begins anew with each try.
    promise_timeout_factor: u32,
}

impl<'a> Recovery<'a> {
    fn new(shared: &'a Arc<Leader>) -> Recovery<'a> {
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
            rivals: BTreeMap::new(),
            ages: BTreeMap::new(),
            downtimes: BTreeMap::new(),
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
                Some(Err(wait)) => self.shared.report_wait(wait),
            }
            if matches!(self.shared.core.lock().phase, Phase::Deposed(_)) {
                return;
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
            self.note_progress(url, |progress| _ = progress.mark_unusable(problem.clone()));
        }

        let mut to_ask: Vec<PeerUrl> =
            cluster.asked.iter().filter(|url| !self.stages.contains_key(url)).cloned().collect();
        self.stages.extend(to_ask.iter().map(|url| (url.clone(), Stage::Inquiring)));

        let accepted = self.shared.accepted_loss();
        let decision = self.check_rivals(&cluster).and_then(|()| {
            let adoption = decide(&self.settings, &cluster, waited, accepted)
                .map_err(|wait| explain(wait, followers, Some(&cluster), &self.mismatches))?;
            if let Some(file) = &self.shared.settings.file {
                file.check(&adoption, self.shared.settings.restore.is_some())?;
            }
            Ok(adoption)
        });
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

    /// Begins with nothing, or with the backup that was asked for.
    async fn begin_first(self, adoption: &Adoption) {
        let Some(restore) = self.shared.settings.restore.clone() else {
            return self.begin(adoption);
        };

        let unix_ms = (self.shared.env.unix_ms)();
        let loading = tokio::task::spawn_blocking(move || restore.load(unix_ms)).await;
        let contents = match loading.map_err(|error| error.to_string()).flatten() {
            Ok(contents) => contents,
            Err(refused) => return self.stop(&refused),
        };
        let Summary { head, sha256, count, .. } = contents.summary;
        tracing::info!(
            version = head.version,
            keys = count,
            sha256,
            "restored: the cluster begins with a backup"
        );

        let mut plan = self.plan(adoption);
        plan.version = plan.version.max(head.version).max(version_after_loss((self.shared.env.unix_ms)()));
        plan.own.restored_from = Some(sha256);

        for entry in contents.store.snapshot_page(None, usize::MAX) {
            self.shared.store.apply(&entry);
        }
        self.begin_with(plan, adoption);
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
                 was changed; leave RESTORE_FROM out, or start all followers blank: stopped, emptied and started again"
            )),
            None => Err(
                "RESTORE_FROM begins a new cluster, and the followers hold data already: nothing was changed; leave \
                 RESTORE_FROM out, or start all followers blank: stopped, emptied and started again"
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
        if !self.shared.machine.expirations.has_keys() {
            return Graces::since(Instant::now());
        }
        if adoption.loss_accepted || adoption.memory_lost_above.is_some() {
            return Graces::default();
        }
        let known =
            adoption.base.iter().chain(&adoption.others).filter_map(|url| self.graces.get(url)?.clone());
        known.min_by_key(|graces| graces.saw_leader_at).unwrap_or_default()
    }

    /// The ages of the keys, according to the followers whose data was adopted. The others may be of another
    /// history.
    fn inherited_ages(&self, adoption: &Adoption, version: Version) -> Ages {
        let now = Instant::now();
        let mut ages = Ages::default();
        let adopted = adoption.base.iter().chain(&adoption.others);
        for known in adopted.clone().filter_map(|url| self.ages.get(url)) {
            ages.merge(known, version, now);
        }

        let downtime_now = |url| {
            let (downtime, told_at) = self.downtimes.get(url)?.clone()?;
            Some(Downtime { now: downtime.now.saturating_add(millis(now - told_at)), ..downtime })
        };
        let downtimes = Vec::from_iter(adopted.map(downtime_now));
        ages.merge(&Ages::after_outage(&downtimes, version, now), version, now);
        ages
    }

    fn plan(&self, adoption: &Adoption) -> Plan {
        Plan::new(&self.settings, self.epoch, adoption, &self.answers, (self.shared.env.unix_ms)())
    }

    /// The data in the filled store.
    fn source(&self, adoption: &Adoption) -> Point {
        if adoption.base.is_none() {
            let restore = self.shared.settings.restore.as_ref();
            return restore.map(|restore| Point::of(&restore.summary.head)).unwrap_or_default();
        }

        // After a forced recovery, acknowledged writes may be missing below the highest version.
        let mut version = adoption.applied_through;
        if !adoption.loss_accepted {
            version = version.max(self.shared.store.highest_version());
        }
        Point::new(&adoption.data_epoch.to_string(), version)
    }

    fn findings(&self, plan: &Plan, adoption: &Adoption) -> Findings {
        let additions = Additions::new(adoption, &self.answers, &self.shared.store, plan.version);
        let is_first_start = adoption.base.is_none() && !adoption.loss_accepted;
        let adopted = (!is_first_start).then(|| Adopted {
            data_epoch: adoption.data_epoch,
            through: adoption.applied_through,
            at: Instant::now(),
        });

        let loss_above = |version| PossibleLoss { from: version + 1, through: plan.version };
        let incarnation_at = |url| self.answers.get(url).map(|response| response.incarnation);
        Findings {
            adopted,
            skip: Skip { from: self.source(adoption), to: plan.version },
            possible_loss: adoption.memory_lost_above.map(loss_above),
            members: plan.links.iter().map(|(_, member)| *member).collect(),
            responded: plan.links.iter().map(|(url, _)| incarnation_at(url)).collect(),
            additions,
        }
    }

    fn begin(self, adoption: &Adoption) {
        let plan = self.plan(adoption);
        self.begin_with(plan, adoption);
    }

    /// Hands the filled store to the leader, and starts the links.
    fn begin_with(self, plan: Plan, adoption: &Adoption) {
        let shared = self.shared;
        let findings = self.findings(&plan, adoption);
        if let Some(loss) = findings.possible_loss {
            tracing::warn!("{loss}");
        }
        tracing::info!(
            epoch = %self.epoch, next_version = plan.version + 1, keys = shared.store.count(),
            first_start = findings.adopted.is_none(), loss_accepted = adoption.loss_accepted,
            "recovered: bringing the followers up to date"
        );

        let is_same_history = adoption.base.is_some() && !adoption.loss_accepted;
        let gap = match findings.additions.forgotten_through {
            Some(forgotten) if is_same_history => {
                Some(Gap::new(&shared.store, adoption.applied_through, forgotten, plan.version))
            }
            _ => None,
        };
        let ages = self.inherited_ages(adoption, plan.version);
        shared.begin(plan, findings, ages, gap);

        let graces = self.inherited_graces(adoption);
        shared.env.tasks.spawn_until_stopped("expiry", shared.clone().expire(graces));
        for index in 0..shared.links().len() {
            link::start(shared, index);
        }
    }
}

#[cfg(test)]
mod tests;
