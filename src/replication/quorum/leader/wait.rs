//! Waiting for followers: until enough of them hold a version and have confirmed this leader.

use tokio::time::{Instant, timeout_at};

use super::{Core, Leader};
use crate::mode::Durability;
use crate::reason::Unavailable;
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::record::Wanted;
use crate::replication::quorum::syncs::SyncGoal;
use crate::store::Version;

/// Why a wait ended before its condition held.
pub(crate) enum Waited {
    /// The time is over. `acks` followers fulfilled the condition.
    Deadline { acks: usize },
    /// Too many wait already.
    Overloaded(Unavailable),
    /// The leader does not serve any more.
    NotServing(Unavailable),
}

impl Waited {
    /// The result of a check that counts no followers.
    pub(super) fn unless(is_met: bool) -> Result<(), Waited> {
        if is_met { Ok(()) } else { Err(Waited::Deadline { acks: 0 }) }
    }
}

impl Leader {
    /// The number of complete followers that hold what an answer depends on.
    pub(super) fn holders(&self, core: &Core, dependency: Dependency) -> usize {
        self.members(core).iter().filter(|p| p.is_complete() && dependency.is_within(p.held())).count()
    }

    /// The number of complete followers that have confirmed this leader in `round` or later.
    pub(super) fn confirmers(&self, core: &Core, round: u64) -> usize {
        self.members(core).iter().filter(|p| p.is_complete() && p.confirmed() >= round).count()
    }

    /// Asks all followers to confirm this leader, with a heartbeat sent from now on. Returns the round to wait for.
    pub(crate) fn ask_confirmation(&self, core: &mut Core) -> u64 {
        let round = core.record.begin_round();
        self.wake_links(Wanted::Heartbeats);
        round
    }

    /// Waits until `needed` complete followers hold each version that an answer depends on, and as many have confirmed this
    /// leader in `round`.
    pub(crate) async fn wait_held(
        &self,
        dependencies: &[Dependency],
        round: u64,
        needed: usize,
        deadline: Instant,
    ) -> Result<(), Waited> {
        let check = |core: &Core| {
            self.check_serving(core).map_err(Waited::NotServing)?;
            // These may be different followers: the copies preserve the version, the confirmations prove that this
            // leader leads.
            let holders = dependencies.iter().map(|dependency| self.holders(core, *dependency));
            let acks = holders.fold(self.confirmers(core, round), usize::min);
            if acks >= needed { Ok(()) } else { Err(Waited::Deadline { acks }) }
        };
        self.wait_until(check, deadline).await
    }

    /// The same for a response with this durability: on disk, what it depends on must outlast a power cut too.
    pub(crate) async fn wait_settled(
        &self,
        dependencies: &[Dependency],
        round: u64,
        (needed, durability): (usize, Durability),
        deadline: Instant,
    ) -> Result<(), Waited> {
        self.wait_held(dependencies, round, needed, deadline).await?;
        let newest = dependencies
            .iter()
            .map(|(Dependency::Version(version) | Dependency::Absence(version))| *version)
            .max();
        let Some(newest) = newest.filter(|_| durability == Durability::Disk) else { return Ok(()) };
        self.wait_synced(SyncGoal::prefix(newest), needed, deadline)
            .await
            .map(drop)
            .map_err(|acks| Waited::Deadline { acks })
    }

    /// Waits until `check` succeeds, or fails for a reason other than time.
    pub(crate) async fn wait_until(
        &self,
        check: impl Fn(&Core) -> Result<(), Waited>,
        deadline: Instant,
    ) -> Result<(), Waited> {
        let _place = self.waiting_reads.enter().map_err(Waited::Overloaded)?;
        self.check_until(check, deadline).await
    }

    /// Waits until `link`'s follower holds every version up to `through`, as long as `is_wanted`. Returns whether it does.
    pub(crate) async fn wait_for_follower(
        &self,
        link: usize,
        through: Version,
        is_wanted: impl Fn(&Core) -> bool,
    ) -> bool {
        let _place = self.waiting_reads.enter_anyway();
        let check =
            |core: &Core| Waited::unless(core.progress[link].held().through() >= through || !is_wanted(core));
        // That it is not wanted any more is no change that wakes readers.
        while self.check_until(check, Instant::now() + self.settings.limits.heartbeat_interval).await.is_err()
        {
        }
        self.core.lock().progress[link].held().through() >= through
    }

    /// Checks whenever something has changed. The caller has a place among the waiting reads, or nobody would wake it.
    async fn check_until(
        &self,
        check: impl Fn(&Core) -> Result<(), Waited>,
        deadline: Instant,
    ) -> Result<(), Waited> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Registers before the check, so that no change between the two is missed.
            changed.as_mut().enable();
            let result = check(&self.core.lock());
            match result {
                Err(Waited::Deadline { .. }) if Instant::now() < deadline => {}
                result => return result,
            }
            // After a time-out the condition is checked once more, because the last change may have come just before.
            let _ = timeout_at(deadline, changed).await;
        }
    }

    pub(crate) fn notify_reads(&self) {
        // No reader is missed: each is counted before it takes the lock to check its condition, and changes are made
        // under that lock.
        if !self.waiting_reads.is_empty() {
            self.changed.notify_waiters();
        }
    }
}
