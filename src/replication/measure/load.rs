//! A load that the leader makes itself, so that an idle cluster has something to show and to predict from.
//!
//! It is bounded in rate, keys and time, and its keys are hidden from listings like those of the probes. Writes leave on a schedule,
//! not when the one before is done: writes that share a message count as one in a prediction. They take turns among the
//! quorums, so that each prediction has a measurement. Some are read back from a follower at once: the usual probes are too few to measure
//! the staleness of every quorum.
//!
//! The writes ask for `memory`: their keys are throwaway, and a busy disk would hide what each quorum costs.

use std::future::ready;
use std::iter::repeat;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::mode::Durability;
use crate::observe::Observer;
use crate::replication::Replication;
use crate::replication::outcome::{Write, WriteFailure};
use crate::replication::status::{ClusterView, NodeState, Role};
use crate::store::{Change, Key, PROBE_PREFIX, Value};
use crate::tasks::Tasks;

/// Enough for a prediction within a second or two.
pub(crate) const WRITES_PER_S: u32 = 250;
/// The time after which it ends by itself.
const DURATION: Duration = Duration::from_mins(5);
const KEYS: u64 = 64;
/// The writes of one round in this many are read back.
const READ_EVERY: usize = 5;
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
    /// Writes of all runs that were stored nowhere. Rates are made from it, so it never decreases.
    pub rejected_total: u64,
    /// Writes of all runs whose outcome is unknown.
    pub unknown_total: u64,
}

/// The quorums of the next writes: each that the followers can reach now. If they cannot reach the write quorum, the load is rejected
/// like any client, and does not get through with a lower one.
fn next_round(status: &ClusterView) -> Vec<Option<u64>> {
    let up = status.followers().filter(|node| node.role == Role::Follower && node.state == NodeState::Up);
    match up.count() {
        up if up < status.write_quorum.unwrap_or(0).max(1) => vec![None],
        up => (1..=up as u64).map(Some).collect(),
    }
}

/// The follower at which the writes of a round are read back, if they are: each that is up in turn.
fn reader(status: &ClusterView, round: usize) -> Option<Arc<str>> {
    let up = status.followers().filter(|node| node.role == Role::Follower && node.state == NodeState::Up);
    let names: Vec<&str> = up.map(|node| node.node_id.as_deref().unwrap_or(&node.url)).collect();
    let turn = (round / READ_EVERY).checked_rem(names.len())?;
    round.is_multiple_of(READ_EVERY).then(|| names[turn].into())
}

impl Load {
    /// The current run, or the last one.
    pub(crate) fn state(&self) -> LoadState {
        *self.0.lock()
    }

    /// Starts it, or gives it its full time again.
    pub(crate) fn start(&self, replication: &Replication, observer: &Observer, tasks: &Tasks) {
        let mut state = self.0.lock();
        if state.ends_at.is_none() {
            *state = LoadState { run: state.run + 1, acknowledged: 0, failed: 0, ..*state };
            tasks.spawn_until_stopped(
                "load",
                self.clone().run(state.run, replication.clone(), observer.clone()),
            );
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

    async fn run(self, run: u64, replication: Replication, observer: Observer) {
        let period = Duration::from_secs(1) / WRITES_PER_S;
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (load, replication, observer) = (&self, &replication, &observer);
        let write = |number: u64, quorum: Option<u64>, reader: Option<Arc<str>>| async move {
            let key: Key = format!("{PROBE_PREFIX}load/{}", number % KEYS).into();
            let change = Change::put(Value::from_json_text(&number.to_string()));
            let write = Write { key: key.clone(), change, quorum, if_version: None, is_traced: false };
            let arrived_at = Instant::now();
            let request = write.into_request(Some(Durability::Memory));
            let outcome = replication.submit(request).await.map(|done| done.written.version);
            if let (Ok(version), Some(follower)) = (&outcome, reader) {
                replication.read_back(observer, key, *version, arrived_at, follower).await;
            }
            let failure = outcome.err();
            let mut state = load.0.lock();
            match failure {
                None => {}
                Some(
                    WriteFailure::Unknown { .. }
                    | WriteFailure::TooFew { .. }
                    | WriteFailure::Undecided { .. },
                ) => state.unknown_total += 1,
                Some(_) => state.rejected_total += 1,
            }
            if state.run == run {
                state.acknowledged += u64::from(failure.is_none());
                state.failed += u64::from(failure.is_some());
            }
        };
        let quorums = (0..).flat_map(|round| {
            let status = replication.status();
            next_round(&status).into_iter().zip(repeat(reader(&status, round)))
        });
        stream::poll_fn(|context| ticks.poll_tick(context).map(Some))
            .take_while(|_| ready(load.continues(run, replication.role() == Role::Leader)))
            .zip(stream::iter((0..).zip(quorums)))
            .for_each_concurrent(IN_FLIGHT_MAX, |(_, (number, (quorum, reader)))| {
                write(number, quorum, reader)
            })
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::status::led;

    #[test]
    fn a_round_has_each_quorum_that_can_be_reached() {
        use NodeState::{CatchingUp, Down, Up};
        assert_eq!(next_round(&led(2, &[Up, Up, Up])), [Some(1), Some(2), Some(3)]);
        assert_eq!(next_round(&led(2, &[Up, CatchingUp, Up])), [Some(1), Some(2)]);
        assert_eq!(next_round(&led(2, &[Up, Down, Down])), [None]);
        assert_eq!(next_round(&led(0, &[])), [None]);
    }

    #[test]
    fn reads_take_turns_among_the_followers_that_are_up() {
        use NodeState::{Down, Up};
        let status = led(1, &[Up, Down, Up]);
        let names: Vec<_> = status.followers().map(|node| node.url.as_str()).collect();
        let readers: Vec<_> = (0..3 * READ_EVERY).filter_map(|round| reader(&status, round)).collect();
        assert_eq!(readers, [names[0], names[2], names[0]].map(Arc::<str>::from));
        assert_eq!(reader(&led(1, &[Down]), 0), None);
    }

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
