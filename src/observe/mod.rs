//! Measurements of the running program: latency recorders, the rows of sampled writes, what is predicted from them, and the
//! target of repeated log events. No I/O.
//!
//! ```text
//!   leader ──▶ Observer { RowRecorder } ──▶ rows ──▶ predict ──▶ what every quorum costs and buys
//! ```

mod buckets;
mod histogram;
pub mod predict;
mod probe;
mod recorder;
pub mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

pub(crate) use buckets::{BucketCounts, DurationBuckets, SizeBuckets};
pub use histogram::{LatencyRecorder, LatencySummary};
pub(crate) use probe::AcknowledgedWrite;
pub(crate) use recorder::{
    Ack, Acknowledgement, AwaitedSyncs, Delivery, NewRow, RowRecorder, Sampler, SentEntry,
};

/// The target of log events that report a lasting condition again and again. The log writes equal ones once, and then
/// only their number.
pub(crate) const REPEATED: &str = "quorate::repeated";
/// The target of the audit log, whose lines are never merged.
pub(crate) const AUDIT: &str = "quorate::audit";

/// Times after the answer to a write at which reads are made to measure staleness, and for which it is predicted.
pub(crate) const PROBE_TIMES_MS: [u64; 7] = [0, 1, 2, 5, 10, 20, 50];

/// Whole microseconds: rows are written as text, and must be the same when they are read back.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Spreads consecutive numbers over all 64 bits (the finalizer of splitmix64: Steele, Lea and Flood, 2014).
pub(crate) fn mix(number: u64) -> u64 {
    let mixed = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Rows that are kept unless `PREDICT_ROWS` says otherwise.
const ROWS_DEFAULT: usize = 4_096;

/// The measurements of a node. Cheap to clone.
#[derive(Clone)]
pub struct Observer {
    rows_max: usize,
    rows: Arc<Mutex<RowRecorder>>,
    next_answer: Arc<NextAnsweredWrite>,
    counted: Arc<Counted>,
    /// The cycle of the newest write that has arrived; 0 for none.
    cycle_us: Arc<AtomicU64>,
}

/// The counters of all writes at a leader, whether they have rows or not, for `/metrics`.
#[derive(Debug, Default)]
pub(crate) struct Counted {
    /// Writes that left together: in a message to a follower, in raft mode in an entry of the log.
    pub batches: SizeBuckets,
    /// Raft mode: times from proposing an entry until it was committed and applied.
    pub commits: DurationBuckets,
}

/// Somebody who waits for the next write that is answered.
#[derive(Default)]
struct NextAnsweredWrite {
    /// There is one: every write asks.
    is_wanted: AtomicBool,
    waiter: Mutex<Option<oneshot::Sender<u64>>>,
}

impl Observer {
    /// An observer that keeps `rows_max` rows; 0: none.
    pub fn new(rows_max: usize) -> Observer {
        let rows = Arc::new(Mutex::new(RowRecorder::new(rows_max)));
        Observer {
            rows_max,
            rows,
            next_answer: Arc::default(),
            counted: Arc::default(),
            cycle_us: Arc::default(),
        }
    }

    /// The counters of all writes.
    pub(crate) fn counted(&self) -> &Counted {
        &self.counted
    }

    /// The sampler that decides which writes get a row. It has no lock: the leader keeps it behind its own.
    pub(crate) fn sampler(&self) -> Sampler {
        Sampler::new(self.is_on())
    }

    /// Returns true if any rows are kept.
    pub(crate) fn is_on(&self) -> bool {
        self.rows_max > 0
    }

    /// Records that a client's write has arrived, `cycle` after the request before it on its connection.
    pub(crate) fn arrived(&self, cycle: Option<Duration>) {
        self.cycle_us.store(cycle.map_or(0, micros), Ordering::Relaxed);
    }

    /// The cycle for a row that begins: that of the newest write, unless another row has it. That may be another write than the
    /// row's, which does not matter for a median, and spares every write from carrying its own.
    pub(crate) fn take_cycle_us(&self) -> Option<u64> {
        Some(self.cycle_us.swap(0, Ordering::Relaxed)).filter(|cycle_us| *cycle_us > 0)
    }

    /// Records that the write of `version` is being answered.
    pub(crate) fn answered(&self, version: u64) {
        // Relaxed: a write that is answered at the same moment may be missed, and the next one is as good.
        if self.next_answer.is_wanted.load(Ordering::Relaxed)
            && let Some(waiter) = self.next_answer.waiter.lock().take()
        {
            self.next_answer.is_wanted.store(false, Ordering::Relaxed);
            let _ = waiter.send(version);
        }
    }

    /// Completes when the next write is answered, with its version. One task may wait at a time.
    pub(crate) async fn next_answer(&self) -> u64 {
        loop {
            let (waiter, answered) = oneshot::channel();
            *self.next_answer.waiter.lock() = Some(waiter);
            self.next_answer.is_wanted.store(true, Ordering::Relaxed);
            if let Ok(version) = answered.await {
                return version;
            }
        }
    }

    /// The recorder of the rows. Its lock is held briefly, and only for writes that are recorded.
    pub(crate) fn recorder(&self) -> MutexGuard<'_, RowRecorder> {
        self.rows.lock()
    }
}

impl Default for Observer {
    fn default() -> Observer {
        Observer::new(ROWS_DEFAULT)
    }
}
