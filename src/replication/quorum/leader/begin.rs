//! The leader takes over what its start has recovered, and begins to serve once enough followers hold that.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::{Core, Leader, LinkHandle, Phase};
use crate::machine::Beginning;
use crate::machine::watch::Gap;
use crate::replication::ancestry::Skip;
use crate::replication::quorum::backlog::Backlog;
use crate::replication::quorum::progress::Progress;
use crate::replication::quorum::recovery::{Additions, Plan};
use crate::replication::quorum::tally::Tally;
use crate::replication::quorum::{LeaderFile, LeaderSettings, PossibleLoss};
use crate::store::{Ages, Version};
use crate::wire::{Epoch, Incarnation, Member};

/// What a start has found out. It is empty until the store is filled.
#[derive(Default)]
pub(crate) struct Findings {
    /// The data that the store was made from; `None` at a first start.
    pub adopted: Option<Adopted>,
    /// From the newest data that the start has found or restored, to the version that it continues from.
    pub skip: Skip,
    /// The `memory` writes that the start may have missed.
    pub possible_loss: Option<PossibleLoss>,
    /// For each link, the member that the start has found or expects there.
    pub members: Vec<Option<Member>>,
    /// For each link, the incarnation that responded to the start.
    pub responded: Vec<Option<Incarnation>>,
    /// What those followers lack whose stores were read. Each addition serves for one snapshot.
    pub additions: Additions,
}

impl Findings {
    /// Drops the addition for `link`, because its follower has restarted or the link ends.
    pub(crate) fn forget_addition(&mut self, link: usize) {
        if let Some(incarnation) = self.responded.get(link).copied().flatten() {
            self.additions.take(incarnation);
        }
    }
}

/// The data that a starting leader has pulled from its followers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Adopted {
    /// The epoch that it is from.
    pub data_epoch: Epoch,
    /// It has every version up to this one.
    pub through: Version,
    /// The time at which it was found.
    pub at: Instant,
}

impl Core {
    fn begin(&mut self, plan: Plan, findings: Findings, settings: &LeaderSettings) {
        // What was recovered is in the store alone. A follower that lacks some of it gets a snapshot.
        self.version = plan.version;
        self.backlog = Backlog::new(plan.version + 1, settings.limits.backlog_max_bytes);
        self.tally = Tally::new(plan.version + 1, settings.tally_slots());

        // A follower that responded counts as up until its link finds otherwise. The rest is determined again.
        self.progress.resize(plan.links.len(), Progress::new(settings.limits.max_missed_heartbeats));
        self.progress.iter_mut().for_each(Progress::restarted);

        self.record.begin(plan.own, plan.earlier, plan.requirements);
        self.findings = findings;
        self.waiting_for = None;
    }
}

impl Leader {
    /// Begins the epoch, now that the store is filled. Its keys have these `ages`, and watches of the last
    /// leader resume across `gap`.
    pub(crate) fn begin(&self, plan: Plan, findings: Findings, ages: Ages, gap: Option<Gap>) {
        let highest = self.store.highest_version();
        assert!(plan.version >= highest, "Q9: version {highest} would be given a second time");
        assert!(plan.links.len() >= self.follower_count(), "Q10: a follower has no link");

        // Under the lock: the requirements name links, and whoever reads them looks for those.
        let core = &mut *self.core.lock();
        self.links.get_or_init(|| plan.links.iter().map(|(url, _)| LinkHandle::new(url.clone())).collect());
        core.begin(plan, findings, &self.settings);

        let feed = self.machine.watches.new_feed(core.version);
        self.machine.begin(Beginning { store: self.store.clone(), ages, feed, gap }, Instant::now());
        self.inherit_leftovers(core);
    }

    /// Writes `file` whenever only that keeps the leader from serving. Stops the node if it fails.
    pub(crate) async fn keep_file(self: Arc<Self>, file: LeaderFile) {
        loop {
            self.save_wanted.notified().await;
            let origin = self.core.lock().record.origin();
            if file.lacks(origin) {
                let written = file.clone();
                let saved = tokio::task::spawn_blocking(move || written.save(origin)).await;
                if let Err(error) = saved.map_err(std::io::Error::from).flatten() {
                    tracing::error!("{} cannot be written: {error}: the node stops", file.path().display());
                    return self.env.tasks.cancel();
                }
            }
            self.serve_if_ready(&mut self.core.lock());
        }
    }

    /// Begins to serve if enough followers are in sync. Until then, one more failure could lose what the start
    /// has recovered.
    pub(super) fn serve_if_ready(&self, core: &mut Core) {
        // A deposed leader must not serve again because a snapshot is installed late.
        let Phase::Recovering = core.phase else { return };
        let is_in_sync = |link: usize| core.progress[link].is_complete();

        // The file is written before the first acknowledgement, but not before the followers have the ids: a
        // later start would wait for those in vain.
        if self.settings.file.as_ref().is_some_and(|file| file.lacks(core.record.origin())) {
            if core.record.shortfall(is_in_sync).is_none() {
                self.save_wanted.notify_one();
            }
            return;
        }
        let Some(wanted) = core.record.try_serve(is_in_sync) else { return };

        let has_complete = self.members(core).iter().any(Progress::is_complete);
        assert!(has_complete, "Q10: the leader would serve without a complete follower");
        self.machine.expirations.delete_overdue();
        core.phase = Phase::Serving;
        self.is_serving.store(true, Ordering::Release);
        tracing::info!(epoch = %core.epoch, version = core.version, "the leader serves");

        // The links of earlier lists end, which frees a node that `FOLLOWERS` has under another address.
        for former in self.follower_count()..core.progress.len() {
            core.findings.forget_addition(former);
            core.progress[former].restarted();
        }

        self.update_roster(core);
        self.wake_links(wanted);
    }
}
