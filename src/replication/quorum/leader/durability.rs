//! The leader's side of `durability`: it asks followers for syncs, and lets requests wait for them.

use std::mem::DropGuard;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::wait::Waited;
use super::{Core, Leader};
use crate::mode::Durability;
use crate::mode::recovery_quorum;
use crate::reason::{Reason, Unavailable};
use crate::replication::quorum::LeaderDurability;
use crate::replication::quorum::progress::Progress;
use crate::replication::quorum::syncs::SyncGoal;
use crate::store::{Group, Version};
use crate::wire::Incarnation;

/// Syncs that are asked for within `MAX_TAIL` versions, so that a short tail does not wait for the followers' own pace.
const SYNCS_PER_TAIL: u64 = 4;

impl Leader {
    /// `DURABILITY`.
    pub(crate) fn default_durability(&self) -> Durability {
        self.membership.disk.durability
    }

    /// The durability of a request that asks for this one.
    pub(crate) async fn durability_of(&self, asked: Durability) -> Durability {
        match asked {
            Durability::Memory if !self.allows_memory.load(Ordering::Relaxed) => {
                Box::pin(self.allow_memory()).await
            }
            durability => durability,
        }
    }

    /// Under `DURABILITY=disk` a later leader trusts followers after a power cut, unless they have recorded that there were `memory`
    /// writes. Until W of them have, such a write gets more than it asks for.
    async fn allow_memory(&self) -> Durability {
        if self.announce_memory_writes().is_err() {
            return Durability::Disk;
        }

        let is_recorded =
            |core: &Core| Waited::unless(core.record.allows_memory_writes(&self.follower_views(core)));
        if self.wait_until(is_recorded, Instant::now() + self.settings.limits.down_after()).await.is_err() {
            return Durability::Disk;
        }

        self.allows_memory.store(true, Ordering::Relaxed);
        Durability::Memory
    }

    fn announce_memory_writes(&self) -> Result<(), Unavailable> {
        let core = &mut *self.core.lock();
        self.check_serving(core)?;
        self.check_followers(core, self.write_quorum())?;

        self.wake_links(core.record.announce_memory_writes());
        Ok(())
    }

    /// Records that a client is about to be told of `version`. The leader's own writes do not come here.
    pub(crate) fn note_acknowledged(&self, version: Version, durability: Durability) {
        if durability == Durability::Memory {
            self.acknowledged_in_memory.fetch_max(version, Ordering::Release);
        }
    }

    /// What a follower must have synced to count for the `disk` write that gets `version` now.
    ///
    /// Earlier `disk` writes are saved already, or not acknowledged yet. Waiting for them too would make every
    /// write as slow as the longest delay before it.
    pub(super) fn goal_of_write(&self, version: Version) -> SyncGoal {
        SyncGoal { version, through: self.acknowledged_in_memory.load(Ordering::Acquire) }
    }

    /// The version up to which a later leader finds everything, even after a power cut of all nodes.
    pub(super) fn kept(&self, core: &Core) -> Version {
        self.reached_by_quorum(core, Progress::kept)
    }

    fn synced_by_quorum(&self, core: &Core) -> Version {
        self.reached_by_quorum(core, |progress| progress.synced().unwrap_or(0))
    }

    /// The version up to which watches may show changes.
    pub(crate) fn final_version(&self, core: &Core) -> Version {
        match self.default_durability() {
            Durability::Memory => self.stable(core),
            Durability::Disk => self.synced_by_quorum(core),
        }
    }

    fn disks_up(&self, core: &Core) -> usize {
        self.members(core)
            .iter()
            .filter(|progress| progress.is_serving() && progress.directory().is_some())
            .count()
    }

    /// The number of followers with a disk that respond, whether that disk works or not.
    pub(super) fn disks_reachable(&self, core: &Core) -> usize {
        let reachable = self.members(core).iter().filter(|progress| progress.is_reachable());
        reachable.filter(|progress| progress.is_complete() && progress.directory().is_some()).count()
    }

    /// Rejects a `disk` request unless `quorum` followers with a disk are up.
    pub(crate) fn check_disks(
        &self,
        core: &Core,
        quorum: usize,
        durability: Durability,
    ) -> Result<(), Unavailable> {
        if durability == Durability::Memory || self.disks_up(core) >= quorum {
            return Ok(());
        }
        // In a plain outage, advice about disks would mislead.
        self.check_followers(core, quorum)?;

        let message = format!(
            "{} of {} followers are up and have a disk, durability=disk needs {quorum}: nothing was stored. Followers with \
             DATA_DIR=:memory: need DURABILITY=memory at the leader; or give them a directory",
            self.disks_up(core),
            self.follower_count()
        );
        Err(Unavailable::new(Reason::FollowersDown, message))
    }

    /// Asks the followers with a disk to sync everything up to `version`.
    pub(super) fn want_sync(&self, core: &mut Core, version: Version) {
        if core.syncs.want(version) {
            let links = self.links().iter().zip(self.members(core));
            links
                .filter(|(_, progress)| progress.directory().is_some())
                .for_each(|(link, _)| link.sync.notify_one());
        }
    }

    /// Asks for the sync of a group that has just been stored, if it needs one.
    pub(super) fn sync_if_needed(&self, core: &mut Core, group: Group, durability: Durability) {
        let step = (self.settings.limits.max_tail / SYNCS_PER_TAIL).max(1);
        if durability == Durability::Disk || (group.first - 1) / step < group.last / step {
            self.want_sync(core, group.last);
        }
    }

    /// Records what `link`'s follower reports as synced: every version up to `through`, and the ranges `above`.
    pub(crate) fn synced(
        &self,
        link: usize,
        incarnation: Incarnation,
        through: Option<Version>,
        above: &[(Version, Version)],
    ) {
        let Some(through) = through else { return };
        let core = &mut *self.core.lock();
        let progress = &mut core.progress[link];
        let known = progress.synced().unwrap_or(0);
        if progress.incarnation() == Some(incarnation) && progress.note_synced(through, above) {
            // Before the clients are woken: one that asked for a trace finds this fsync in it.
            self.time_sync(core, link, known);
            self.release_synced(core, known);
            self.advance_watches(core);
            self.notify_reads();
        }
    }

    /// Records whether `link`'s follower reports a stalled disk. Without further writes nothing else would show it.
    pub(crate) fn stalled(&self, link: usize, incarnation: Incarnation, cause: Option<String>) {
        let progress = &mut self.core.lock().progress[link];
        let problem = cause.map(|cause| format!("rejects entries: {cause}"));
        if progress.incarnation() == Some(incarnation) && progress.set_stalled(problem.clone()) {
            let follower = &self.links()[link].url;
            match problem {
                Some(problem) => tracing::warn!(%follower, problem, "down"),
                None => tracing::info!(%follower, "its disk syncs again"),
            }
        }
    }

    /// Responds to the requests whose quorum has synced now. Nothing has changed for the versions up to `above`.
    pub(super) fn release_synced(&self, core: &mut Core, above: Version) {
        let count = |goal| count_synced(&core.progress[..self.follower_count()], goal);
        // A client that has disconnected needs no response.
        core.syncs.release(above, count, |waiter, acks| _ = waiter.send(acks));
    }

    /// Waits until `quorum` followers have reached `goal`. Either way it returns how many have.
    pub(super) async fn wait_synced(
        &self,
        goal: SyncGoal,
        quorum: usize,
        deadline: Instant,
    ) -> Result<usize, usize> {
        let acks = |core: &Core| count_synced(self.members(core), goal);
        let (waiter, released) = oneshot::channel();
        let ticket = {
            let core = &mut *self.core.lock();
            if acks(core) >= quorum {
                return Ok(acks(core));
            }
            self.want_sync(core, goal.version);
            core.syncs.wait(goal, quorum, waiter)
        };

        // The wait also ends when its request is dropped.
        let _waiting = DropGuard::new(ticket, |ticket| self.core.lock().syncs.cancel(ticket));
        match timeout_at(deadline, released).await {
            Ok(Ok(acks)) => Ok(acks),
            _ => match acks(&self.core.lock()) {
                acks if acks >= quorum => Ok(acks),
                acks => Err(acks),
            },
        }
    }

    /// The state of the followers' disks.
    pub(crate) fn durability(&self) -> LeaderDurability {
        let core = self.core.lock();
        LeaderDurability {
            default: self.default_durability(),
            followers: self.members(&core).iter().map(Progress::synced).collect(),
            disks_up: self.disks_up(&core),
            disks_for_restart: recovery_quorum(self.follower_count(), self.write_quorum()),
            synced_version: self.synced_by_quorum(&core),
            possible_loss: core.findings.possible_loss,
        }
    }
}

/// The followers that are in sync, and have reached `goal` on their disks.
fn count_synced(members: &[Progress], goal: SyncGoal) -> usize {
    let on_disk = members.iter().filter(|progress| progress.is_complete()).filter_map(Progress::on_disk);
    on_disk.filter(|synced| goal.is_within(synced)).count()
}
