//! Keeps an idempotent write that has waited at a follower from being applied after its record is forgotten.
//!
//! Its client may have retried it at another member meanwhile. That attempt has a version above the one that this member had applied
//! when the write arrived. So a late write is forwarded with that version, and the leader checks that it has all records after it.
//! If it has not, the write gets 504, and is not applied.
//!
//! A prompt write is not checked, or a member that lags by more than the records last could not take any.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::replication::raft::machine::Reader;
use crate::store::Version;
use crate::tasks::Tasks;

/// The interval at which a member notes that it runs.
const TICK: Duration = Duration::from_millis(200);
/// The age from which a write is late.
const LATE: Duration = Duration::from_millis(500);

/// A moment before a request has arrived, and the version that was applied then.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    after: Instant,
    applied: Version,
}

impl Arrival {
    /// Follows the arrival of the requests that are being read. During a pause of the process, they wait in the kernel.
    pub(super) fn track(reader: Reader, tasks: &Tasks) -> Arc<Mutex<Arrival>> {
        let now = move || Arrival { after: Instant::now(), applied: reader.applied().version };
        let earliest = Arc::new(Mutex::new(now()));
        let noted = earliest.clone();
        tasks.spawn_until_stopped("arrivals", async move {
            let mut held_until = Instant::now();
            loop {
                let asleep_since = Instant::now();
                sleep(TICK).await;

                // After a pause, the log may be applied before all of those requests are read. The ticks go on
                // meanwhile, because another pause may follow.
                if asleep_since.elapsed() >= LATE {
                    held_until = Instant::now() + LATE;
                }
                if Instant::now() >= held_until {
                    *noted.lock() = now();
                }
            }
        });
        earliest
    }

    /// The version, if the write is late by now.
    pub(super) fn late_since(self) -> Option<Version> {
        (self.after.elapsed() >= LATE).then_some(self.applied)
    }
}
