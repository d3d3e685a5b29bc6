//! Leaves the processors to the writes while a snapshot is written.
//!
//! The snapshot of a million keys takes a second of processor time. A thread that takes that at once makes clients wait for whole time
//! slices. A lower priority is no remedy: the thread would be preempted while it holds the store's lock. So it rests between records,
//! unless the log, which cannot be purged before the snapshot is complete, grows faster than the snapshot advances.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Records between two rests.
const RECORDS_AT_ONCE: u64 = 512;
/// A rest is this many times as long as the work before it.
const SNAPSHOT_REST_FACTOR: u32 = 7;
/// The longest rest: work that took longer has waited for the disk or for a processor.
const SNAPSHOT_REST_MAX: Duration = Duration::from_millis(4);
/// Bytes by which the log may have grown for each record that was written or checked. Beyond that there are no rests.
const LOG_BYTES_PER_RECORD: u64 = 128;

/// The pace of a thread that writes or checks a snapshot.
#[derive(Clone)]
pub(crate) enum Throttle {
    /// Somebody waits for the snapshot.
    Off,
    /// Clients are served meanwhile.
    On {
        /// Bytes of the commands that were applied since the snapshot began.
        log_growth: Arc<AtomicU64>,
        /// Records so far.
        records: u64,
        /// The end of the last rest.
        since: Instant,
    },
}

impl Throttle {
    /// For a snapshot that begins now.
    pub(crate) fn on(log_growth: Arc<AtomicU64>) -> Throttle {
        Throttle::On { log_growth, records: 0, since: Instant::now() }
    }

    /// Counts a record, and rests if it is time to. Blocks.
    pub(crate) fn count_record(&mut self) {
        let Throttle::On { log_growth, records, since } = self else { return };
        *records += 1;
        if records.is_multiple_of(RECORDS_AT_ONCE) {
            thread::sleep(rest(since.elapsed(), *records, log_growth.load(Ordering::Relaxed)));
            *since = Instant::now();
        }
    }
}

fn rest(worked: Duration, records: u64, log_growth: u64) -> Duration {
    let is_behind = log_growth > records * LOG_BYTES_PER_RECORD;
    if is_behind { Duration::ZERO } else { (worked * SNAPSHOT_REST_FACTOR).min(SNAPSHOT_REST_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out a log that grows by gigabytes of large writes while the snapshot of many small keys rests.
    #[test]
    fn a_snapshot_does_not_rest_while_the_log_outgrows_it() {
        let worked = Duration::from_micros(100);
        assert_eq!(rest(worked, 100_000, 1 << 20), worked * SNAPSHOT_REST_FACTOR);
        assert_eq!(rest(Duration::from_secs(9), 100_000, 1 << 20), SNAPSHOT_REST_MAX);
        assert_eq!(rest(worked, 100_000, 100 << 20), Duration::ZERO);
    }
}
