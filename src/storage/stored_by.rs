//! A wall time by which a node has stored all of its clients' data.
//!
//! After a crash, it tells how old the last writes are at least. So it must never be too early: it is set ahead
//! before the data is handed in, and reaches the disk in the data's transaction or an earlier one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::STARTS;
use super::node_state::NodeState;

const TIME: &str = "stored_by_unix_ms";
/// The last start that has kept the time. A program that does not keep it may have stored data since.
const START: &str = "stored_by_start";

/// How far the time is set ahead, because each change costs a page of the database.
const AHEAD_MS: u64 = 250;

/// The time in Unix milliseconds, or 0 if it is not known. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct StoredBy(Arc<AtomicU64>);

impl StoredBy {
    /// To be called before data is appended. The time is on disk once any later request is done.
    pub(crate) fn cover(&self, unix_ms: u64) {
        if self.0.load(Ordering::Relaxed) <= unix_ms {
            self.0.fetch_max(unix_ms + AHEAD_MS, Ordering::Relaxed);
        }
    }

    /// The time, if it is known.
    pub(crate) fn get(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|unix_ms| *unix_ms > 0)
    }

    /// Takes the time over into the start with this number, which `state` has not counted yet.
    pub(super) fn load(&self, state: &mut NodeState, start: u64) {
        if state.number(START) == state.number(STARTS) {
            self.0.store(state.number(TIME).unwrap_or_default(), Ordering::Relaxed);
        }
        state.note(START, start);
        self.save(state);
    }

    /// Lets the time go with the next transaction, if it has changed. Returns true if it has.
    pub(super) fn save(&self, state: &mut NodeState) -> bool {
        let unix_ms = self.0.load(Ordering::Relaxed);
        let has_changed = state.number(TIME) != Some(unix_ms);
        if has_changed {
            state.note(TIME, unix_ms);
        }
        has_changed
    }
}
