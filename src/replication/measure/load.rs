//! A load that the leader makes itself, so that an idle cluster has something to show and to predict from.
//!
//! It is bounded in rate, keys and time, and its keys are hidden from listings like those of the probes. Writes leave on a schedule,
//! not when the one before is done: writes that share a message count as one in a prediction.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::replication::Replication;
use crate::replication::outcome::Write;
use crate::replication::status::Role;
use crate::store::{Change, PROBE_PREFIX, Value};
use crate::tasks::Tasks;

/// Enough for a prediction within a second or two.
pub(crate) const WRITES_PER_S: u32 = 250;
/// The time after which it ends by itself.
const DURATION: Duration = Duration::from_mins(5);
const KEYS: u64 = 64;
/// A slow cluster gets fewer writes, and no queue of them.
const IN_FLIGHT_MAX: usize = 32;

/// The switch. Cheap to clone; clones share it.
#[derive(Clone, Default)]
pub(crate) struct Load(Arc<Mutex<LoadState>>);

/// One run, from the moment at which it was switched on.
#[derive(Clone, Copy, Default)]
pub(crate) struct LoadState {
    /// Tells the task of an earlier run that it is over.
    run: u64,
    /// `None` unless it runs.
    pub ends_at: Option<Instant>,
    /// Writes that reached their quorum.
    pub acknowledged: u64,
    /// Writes that were rejected or timed out.
    pub failed: u64,
}

impl Load {
    /// The current run, or the last one.
    pub(crate) fn state(&self) -> LoadState {
        *self.0.lock()
    }

    /// Starts it, or gives it its full time again.
    pub(crate) fn start(&self, replication: &Replication, tasks: &Tasks) {
        let mut state = self.0.lock();
        if state.ends_at.is_none() {
            *state = LoadState { run: state.run + 1, ..LoadState::default() };
            tasks.spawn_until_stopped("load", self.clone().run(state.run, replication.clone()));
        }
        state.ends_at = Some(Instant::now() + DURATION);
    }

    /// Stops it. Writes in flight go on.
    pub(crate) fn stop(&self) {
        self.0.lock().ends_at = None;
    }

    /// Returns true if this run goes on. It ends with the leadership: a follower would forward writes that nobody can switch off.
    fn continues(&self, run: u64, is_leader: bool) -> bool {
        let mut state = self.0.lock();
        if state.run != run {
            return false;
        }
        state.ends_at = state.ends_at.filter(|end| is_leader && Instant::now() < *end);
        state.ends_at.is_some()
    }

    async fn run(self, run: u64, replication: Replication) {
        let period = Duration::from_secs(1) / WRITES_PER_S;
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (load, replication) = (&self, &replication);
        let write = |number: u64| async move {
            let key = format!("{PROBE_PREFIX}load/{}", number % KEYS).into();
            let change = Change::put(Value::from_json_text(&number.to_string()));
            let write = Write { key, change, quorum: None, if_version: None, is_traced: false };
            let is_acknowledged = replication.write(write, None).await.is_ok();
            let mut state = load.0.lock();
            if state.run == run {
                state.acknowledged += u64::from(is_acknowledged);
                state.failed += u64::from(!is_acknowledged);
            }
        };
        stream::poll_fn(|context| ticks.poll_tick(context).map(Some))
            .take_while(|_| ready(load.continues(run, replication.role() == Role::Leader)))
            .zip(stream::iter(0..))
            .for_each_concurrent(IN_FLIGHT_MAX, |(_, number)| write(number))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_run_ends_with_its_time_or_the_leadership() {
        let running = || {
            let ends_at = Some(Instant::now() + DURATION);
            Load(Arc::new(Mutex::new(LoadState { run: 2, ends_at, ..LoadState::default() })))
        };
        let (timed, deposed) = (running(), running());
        assert!(!timed.continues(1, false) && timed.continues(2, true), "an earlier run ends only itself");
        assert!(!deposed.continues(2, false) && deposed.state().ends_at.is_none());
        tokio::time::advance(DURATION).await;
        assert!(!timed.continues(2, true) && timed.state().ends_at.is_none());
    }
}
