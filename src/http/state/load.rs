//! The switch of the load that the leader generates, and its counters. `node/load.rs` makes the writes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::mode::Durability;
use crate::replication::outcome::WriteFailure;

/// The time after which a run ends by itself.
const DURATION: Duration = Duration::from_mins(5);

/// The switch. Cheap to clone; clones share it.
#[derive(Clone, Default)]
pub(crate) struct Load {
    state: Arc<Mutex<LoadState>>,
    started: Arc<Notify>,
}

/// One run, from the moment at which it was switched on.
#[derive(Clone, Copy, Default)]
pub(crate) struct LoadState {
    /// Tells the task of an earlier run that it is over.
    run: u64,
    /// `None` unless it runs.
    pub ends_at: Option<Instant>,
    /// What its writes ask for.
    pub durability: Durability,
    /// Writes that reached their quorum.
    pub acknowledged: u64,
    /// Writes that were rejected or timed out.
    pub failed: u64,
    /// Writes of all runs that were stored nowhere. Rates are made from it, so it never decreases.
    pub rejected_total: u64,
    /// Writes of all runs whose outcome is unknown.
    pub unknown_total: u64,
}

impl Load {
    /// Enough for a prediction within a second or two.
    pub(crate) const WRITES_PER_S: u32 = 250;

    /// The current run, or the last one.
    pub(crate) fn state(&self) -> LoadState {
        *self.state.lock()
    }

    /// Starts a run, or gives the current one this durability and its full time again.
    pub(crate) fn start(&self, durability: Durability) {
        let mut state = self.state.lock();
        if state.ends_at.is_none() {
            *state = LoadState { run: state.run + 1, acknowledged: 0, failed: 0, ..*state };
            self.started.notify_one();
        }
        state.ends_at = Some(Instant::now() + DURATION);
        state.durability = durability;
    }

    /// Stops the run. Writes in flight go on.
    pub(crate) fn stop(&self) {
        self.state.lock().ends_at = None;
    }

    /// Waits for a run after this one, and returns its number. The first has the number 1.
    pub(crate) async fn run_after(&self, run: u64) -> u64 {
        loop {
            let newest = self.state().run;
            if newest > run {
                return newest;
            }
            self.started.notified().await;
        }
    }

    /// Returns true if this run goes on. It ends with the leadership: a follower would forward writes that
    /// nobody can switch off.
    pub(crate) fn continues(&self, run: u64, is_leader: bool) -> bool {
        let mut state = self.state.lock();
        if state.run != run {
            return false;
        }
        state.ends_at = state.ends_at.filter(|end| is_leader && Instant::now() < *end);
        state.ends_at.is_some()
    }

    /// Counts a write of this run.
    pub(crate) fn count(&self, run: u64, failure: Option<WriteFailure>) {
        let mut state = self.state.lock();
        match failure {
            None => {}
            Some(
                WriteFailure::Unknown { .. } | WriteFailure::TooFew { .. } | WriteFailure::Undecided { .. },
            ) => {
                state.unknown_total += 1;
            }
            Some(_) => state.rejected_total += 1,
        }

        if state.run == run {
            state.acknowledged += u64::from(failure.is_none());
            state.failed += u64::from(failure.is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_run_ends_with_its_time_or_the_leadership() {
        let running = || {
            let load = Load::default();
            load.start(Durability::Memory);
            load.stop();
            load.start(Durability::Memory);
            assert_eq!(load.run_after(0).now_or_never(), Some(2));
            assert_eq!(load.run_after(2).now_or_never(), None);
            load
        };
        let (timed, deposed) = (running(), running());
        assert!(!timed.continues(1, false) && timed.continues(2, true), "an earlier run ends only itself");
        assert!(!deposed.continues(2, false) && deposed.state().ends_at.is_none());
        tokio::time::advance(DURATION).await;
        assert!(!timed.continues(2, true) && timed.state().ends_at.is_none());
    }
}
