//! Deletes keys whose time to live is over, while this node leads. For both modes.
//!
//! [`Deadlines`] says when each key is due here. An expired key is deleted by a write on the condition that it has not been written again.
//! A node that does not lead keeps its deadlines and does nothing. A leader that cannot delete a key tries again.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::store::{Deadlines, DueChange, Entry, RETRY_PREFIX, Store, Ttl, Version};

/// The time after which a key that could not be deleted is due again, and the interval at which a node checks that it leads.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Keys that are taken at a time.
const DUE_MAX: usize = 1_024;
/// Deletes under way at a time: clients' writes share the leader with them.
const DELETES_MAX: usize = 128;

/// The keys of a node that expire. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Expirations(Arc<ExpirationsState>);

#[derive(Default)]
struct ExpirationsState {
    deadlines: Mutex<Deadlines>,
    /// Their number, so that a write takes no lock while there is none.
    count: AtomicUsize,
    /// The next deadline has changed.
    changed: Notify,
}

impl Expirations {
    /// Records a change that was stored at `now`, and is the newest of its key. One change at a time.
    pub(crate) fn note(&self, change: &Entry, now: Instant) {
        if change.change.ttl().is_none()
            && self.0.count.load(Ordering::Relaxed) == 0
            && !change.key.starts_with(RETRY_PREFIX)
        {
            return;
        }
        let mut deadlines = self.0.deadlines.lock();
        let is_next = deadlines.note(change, now);
        self.0.count.store(deadlines.len(), Ordering::Relaxed);
        drop(deadlines);
        if is_next {
            self.0.changed.notify_one();
        }
    }

    /// Records a request that is remembered from `now` on, since its write had this version.
    pub(crate) fn note_request(&self, version: Version, ttl: Ttl, now: Instant) {
        if self.0.deadlines.lock().note_request(version, ttl, now) {
            self.0.changed.notify_one();
        }
    }

    /// The store was replaced by this one: the time of all its keys begins now.
    pub(crate) fn begin(&self, store: &Store, now: Instant) {
        let deadlines = Deadlines::of(store, now);
        self.0.count.store(deadlines.len(), Ordering::Relaxed);
        *self.0.deadlines.lock() = deadlines;
        self.0.changed.notify_one();
    }

    /// Returns true if no key and no idempotency record will expire.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.deadlines.lock().next_at().is_none()
    }

    /// The time that a key has left on this node, if it expires.
    pub(crate) fn left(&self, key: &str) -> Option<Duration> {
        self.0.deadlines.lock().left(key, Instant::now())
    }

    /// Makes the changes that are due with `write`, as long as `leads` names a term. Never ends.
    pub(crate) async fn run<Written: Future<Output = ()>>(
        self,
        leads: impl Fn() -> Option<u64>,
        write: impl Fn(DueChange) -> Written,
    ) {
        let mut led = None;
        loop {
            let (term, now) = (leads(), Instant::now());
            if term != led {
                led = term;
                if term.is_some() {
                    self.0.deadlines.lock().restart_leases(now);
                }
            }
            let due = match led {
                Some(_) => self.0.deadlines.lock().take_due(now, DUE_MAX, now + RETRY_AFTER),
                None => Vec::new(),
            };
            if !due.is_empty() {
                stream::iter(due).for_each_concurrent(DELETES_MAX, &write).await;
                // Deletes that are refused at once never wait, and nothing else would run.
                tokio::task::yield_now().await;
                continue;
            }
            let next_at = self.0.deadlines.lock().next_at();
            // Not much later, so that this node notices when it leads. It has nothing to do before that.
            let look_at = now + RETRY_AFTER;
            let next_look = async {
                match next_at {
                    Some(at) if led.is_some() => sleep_until(at.min(look_at)).await,
                    Some(_) => sleep_until(look_at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.0.changed.notified() => {}
                () = next_look => {}
            }
        }
    }
}
