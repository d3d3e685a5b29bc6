//! Entries that wait for the disk: how many bytes, and since when.
//!
//! The leader writes to its disk while entries are replicated, so the disks of other members can commit entries while
//! its own disk hangs. Nothing else limits the entries that wait here, so a leader checks this before it accepts
//! writes.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The entries that wait, request by request. Requests end in the order in which they began.
#[derive(Default)]
pub(crate) struct Unsynced(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    requests: VecDeque<(Instant, usize)>,
    bytes: usize,
}

impl Unsynced {
    /// A request with this many bytes of entries was handed in.
    pub(super) fn begin(&self, bytes: usize) {
        let mut waiting = self.0.lock();
        waiting.bytes += bytes;
        waiting.requests.push_back((Instant::now(), bytes));
    }

    /// The oldest request is on disk, or has failed.
    pub(super) fn end(&self) {
        let mut waiting = self.0.lock();
        if let Some((_, bytes)) = waiting.requests.pop_front() {
            waiting.bytes -= bytes;
        }
    }

    /// Bytes of entries that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// The time for which the oldest of them has been waiting; zero without any.
    pub(crate) fn age(&self) -> Duration {
        self.0.lock().requests.front().map_or_default(|(since, _)| since.elapsed())
    }
}
