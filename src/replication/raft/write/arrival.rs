//! Keeps an idempotent write that has waited at a follower from being applied after its record is forgotten.
//!
//! Its client may have retried it at another member meanwhile. That attempt has a version above the one that this member had applied
//! when the write arrived. So a late write is forwarded with that version, and the leader checks that it has all records after it.
//! If it has not, the write gets 504, and is not applied.
//!
//! A prompt write is not checked, or a member that lags by more than the records last could not take any.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::replication::raft::applier::Reader;
use crate::store::Version;
use crate::tasks::Tasks;

/// The interval at which a member notes that it runs.
const TICK: Duration = Duration::from_millis(200);
/// The age from which a write is late.
const LATE: Duration = Duration::from_millis(500);
/// The unit in which a member counts how long it has run since a pause.
const STEP: Duration = Duration::from_millis(20);
const STEPS: usize = (LATE.as_millis() / STEP.as_millis()) as usize;

/// A moment before a request has arrived, and the version that was applied then.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub after: Instant,
    applied: Version,
}

impl Arrival {
    /// Follows the arrival of the requests that are being read. During a pause of the process, they wait in the kernel.
    pub(super) fn track(reader: Reader, tasks: &Tasks) -> Arc<Mutex<Arrival>> {
        let now = move || Arrival { after: Instant::now(), applied: reader.applied().version };
        let earliest = Arc::new(Mutex::new(now()));
        tasks.spawn_until_stopped("arrivals", note(earliest.clone(), now));
        earliest
    }

    /// The version, if the write is late by now.
    pub(super) fn late_since(self) -> Option<Version> {
        (self.after.elapsed() >= LATE).then_some(self.applied)
    }
}

async fn note(earliest: Arc<Mutex<Arrival>>, now: impl Fn() -> Arrival) {
    loop {
        // After a pause, the log may be applied before all waiting requests are read. They are read once the
        // process has run for `LATE`, even if more pauses come between.
        let mut steps_left = if pauses_within(TICK).await { STEPS } else { 0 };
        let mut recent = VecDeque::new();
        while steps_left > 0 {
            recent.push_back(now());
            steps_left = if pauses_within(STEP).await { STEPS } else { steps_left - 1 };
            if recent.len() == STEPS
                && let Some(oldest) = recent.pop_front()
            {
                *earliest.lock() = oldest;
            }
        }

        *earliest.lock() = now();
    }
}

/// Sleeps, and returns true if the process was paused meanwhile.
async fn pauses_within(duration: Duration) -> bool {
    let asleep_since = Instant::now();
    sleep(duration).await;
    asleep_since.elapsed() >= LATE
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Keeps out a member that takes no idempotent writes for as long as it keeps stalling.
    #[tokio::test(start_paused = true)]
    async fn the_arrival_precedes_the_last_pause_and_keeps_up_with_many() {
        let now = || Arrival { after: Instant::now(), applied: 0 };
        let earliest = Arc::new(Mutex::new(now()));
        let noting = note(earliest.clone(), now);

        let stalling = async {
            for _ in 0..50 {
                let paused_at = Instant::now();
                advance(Duration::from_millis(600)).await;
                sleep(Duration::from_millis(150)).await;

                let Arrival { after, .. } = *earliest.lock();
                assert!(after <= paused_at);
                assert!(after.elapsed() < Duration::from_secs(4));
            }

            sleep(3 * LATE).await;
            assert_eq!(earliest.lock().late_since(), None);
        };
        tokio::select! {
            biased;
            () = noting => unreachable!(),
            () = stalling => {}
        }
    }
}
