//! Tells a lasting overload from a burst.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::observe::REPEATED;

/// A wait beyond which requests are rejected: half of our clients' timeout.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);
/// A wait that counts as long.
const LONG: Duration = Duration::from_secs(1);
/// An overload lasts once long waits have gone on for this time, and ends after as long without one.
const LASTING: Duration = Duration::from_secs(5);

/// The end of the first long wait of a series, and of the last.
#[derive(Default)]
pub(crate) struct Overload(Mutex<Option<(Instant, Instant)>>);

impl Overload {
    pub(crate) fn note(&self, waited: Duration) {
        if waited < LONG {
            return;
        }
        let (now, mut series) = (Instant::now(), self.0.lock());
        let (first, last) = series.filter(|(_, last)| now - *last < LASTING).unwrap_or((now, now));
        *series = Some((first, now));
        drop(series);
        if last - first < LASTING
            && let Some(problem) = self.problem()
        {
            tracing::warn!(target: REPEATED, "{problem}");
        }
    }

    /// For `/health`.
    pub(crate) fn problem(&self) -> Option<String> {
        let (first, last) = (*self.0.lock())?;
        (last - first >= LASTING && last.elapsed() < LASTING).then(|| {
            format!("this node is overloaded: requests wait more than {LONG:?} for their turn; spread the clients, or slow them down (docs/promises.md#crowds)")
        })
    }
}
