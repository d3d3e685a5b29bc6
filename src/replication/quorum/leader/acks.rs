//! Handles what the links report: acknowledgements, installed snapshots, restarts, a higher epoch.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Core, Leader, LinkHandle, Phase};
use crate::observe::Delivery;
use crate::replication::quorum::tally::{Reached, Tally};
use crate::store::Version;
use crate::wire::{Epoch, Incarnation};

impl Leader {
    /// Records that `link`'s follower has stored these versions, and wakes the clients whose quorum is now
    /// reached. `delivery` has the times of the sampled ones.
    pub(crate) fn acked(
        &self,
        link: usize,
        incarnation: Incarnation,
        versions: &[Version],
        delivery: Option<&Delivery>,
    ) {
        let now = Instant::now();
        let core = &mut *self.core.lock();
        let progress = &mut core.progress[link];

        // An earlier start of the follower stored them, and has lost them since.
        if progress.incarnation() != Some(incarnation) {
            return;
        }

        // A follower counts only while it is in sync, and listed in `FOLLOWERS`.
        let counts = progress.is_complete() && link < self.follower_count();
        if counts && let Some(delivery) = delivery {
            // Before the clients are woken: one that asked for a trace finds this acknowledgement in it.
            self.env.observer.recorder().delivered(delivery);
        }

        for version in versions {
            // Recorded even if it does not count yet: `installed` counts it once the snapshot is complete.
            if progress.acked(*version) && counts {
                count_ack(&mut core.tally, link, *version);
            }
        }

        let was_up = progress.is_up();
        progress.entries_accepted();
        self.note_response(core, link, was_up, now);

        // Watches and reads wait for these versions too.
        self.advance_watches(core);
        self.notify_reads();
    }

    /// `link`'s follower has answered, so it is up. If it was down, the link's tasks that wait for it must be woken
    /// from whoever noticed first: for everybody after that it is up already.
    pub(crate) fn alive(&self, core: &mut Core, link: usize) {
        let was_up = core.progress[link].is_up();
        // Entries without an answer may have been stored all the same, or arrive with a snapshot. Then there is no
        // failure left.
        if core.progress[link].held().through() >= core.version {
            core.progress[link].entries_accepted();
        }
        self.note_response(core, link, was_up, Instant::now());
    }

    fn note_response(&self, core: &mut Core, link: usize, was_up: bool, now: Instant) {
        let progress = &mut core.progress[link];
        let was_reachable = progress.is_reachable();
        progress.alive();
        progress.record_contact(now);

        let is_up_again = !was_up && progress.is_up();
        if !was_reachable || is_up_again {
            let link = &self.links()[link];
            if is_up_again {
                tracing::info!(follower = %link.url, "up again");
            }
            link.stream.notify_one();
            link.snapshot.notify_one();
            link.sync.notify_one();
        }
    }

    /// Records that `link`'s follower has installed its snapshot. Everything it holds counts at once.
    pub(crate) fn installed(&self, link: usize, snapshot: u64) -> bool {
        let mut guard = self.core.lock();
        let core = &mut *guard;
        if !core.progress[link].installed(snapshot) {
            return false;
        }

        // What it acknowledged while the snapshot was under way has not counted for any write yet.
        if link < self.follower_count() {
            let (first, last) = core.tally.span();
            let held = core.progress[link].held();
            self.env.observer.recorder().installed(link, |version| held.contains(version), Instant::now());
            let older = core.tally.older().into_iter().filter(|version| held.contains(*version));
            for version in older.chain(held.within(first, last)) {
                count_ack(&mut core.tally, link, version);
            }
        }

        self.time_sync(core, link, 0);
        self.release_synced(core, 0);
        self.links()[link].sync.notify_one();
        self.serve_if_ready(core);
        self.update_roster(core);
        self.advance_watches(core);
        self.notify_reads();
        true
    }

    /// Notifies the watches of the versions that cannot vanish any more.
    pub(super) fn advance_watches(&self, core: &Core) {
        if self.machine.watches.is_watched() {
            self.machine.watches.advance(self.final_version(core));
        }
    }

    /// Records that `link`'s follower has restarted. It has lost what it held, so it is removed from unanswered tallies
    /// too.
    pub(crate) fn forget(&self, core: &mut Core, link: usize) {
        core.findings.forget_addition(link);
        core.progress[link].restarted();
        if link < self.follower_count() {
            core.tally.forget(link);
            self.env.observer.recorder().forget(link, Instant::now());
        }
    }

    /// Somebody has promised a higher epoch.
    /// This is final: leaders that restart to depose each other are worse than waiting for an operator.
    pub(crate) fn deposed(&self, by: Epoch) {
        self.step_down(format!(
            "another leader has taken over with epoch {by}: stop this one, or restart it if it is the right one"
        ));
    }

    /// Stops serving and sending for good.
    pub(crate) fn step_down(&self, why: String) {
        let mut core = self.core.lock();
        if !matches!(core.phase, Phase::Deposed(_)) {
            tracing::error!(own = %core.epoch, "deposed: {why}");
            core.phase = Phase::Deposed(why);
            self.is_serving.store(false, Ordering::Release);
            if let Err(deposed) = self.check_serving(&core) {
                self.machine.watches.interrupt(&deposed);
            }
        }
        drop(core);
        self.links().iter().for_each(LinkHandle::wake_all);
        self.accepted.notify_one();
        self.changed.notify_waiters();
    }
}

fn count_ack(tally: &mut Tally<oneshot::Sender<usize>>, link: usize, version: Version) {
    if let Some(Reached { acks, waiter }) = tally.ack(link, version) {
        // Wakes the client's task in `held_by_quorum` (`write.rs`).
        // The client may have disconnected. Its write stays all the same.
        let _ = waiter.send(acks);
    }
}
