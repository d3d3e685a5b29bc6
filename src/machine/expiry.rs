//! Deletes keys whose time to live is over, while this node leads. For both modes.
//!
//! [`Deadlines`] says when each key is due here. An expired key is deleted by a write on the condition that it has not been written again.
//! A node that does not lead keeps its deadlines and does nothing. A leader that cannot delete a key tries again.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

use crate::store::{
    Ages, Deadlines, DueChange, Entry, GraceReport, Graces, Key, RETRY_PREFIX, RetryKey, Store, Ttl, Version,
};

/// The time after which a key that could not be deleted is due again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The interval at which a node with deadlines checks who leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Leases are spared that much longer than an outage was seen to last, because it is noticed late.
const GRACE_MARGIN: Duration = Duration::from_millis(500);
/// Deletes in flight while they keep up: clients' writes share the leader with them.
const DELETES_ON_TIME: usize = 128;
/// Deletes in flight once they are [`LATE`]. With distant followers, this many per round trip is the rate of expiry.
pub(crate) const DELETES_MAX: usize = 4_096;
/// How long the next key must have been due for that.
const LATE: Duration = Duration::from_millis(50);
/// The time that a retry may have spent in transit, which its age does not count.
const RETRY_TRANSIT_MAX: Duration = Duration::from_millis(500);
/// The time for which a new leader lets clients wait while it deletes the keys that were due.
const OVERDUE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Deadlines that are corrected before other tasks get their turn.
const CORRECTED_AT_ONCE: usize = 1_024;

/// The leader that accepts writes, as far as a node can tell.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// This node.
    Own,
    /// Another node, which has been silent for this time.
    Other(Duration),
    /// There is none.
    Vacant,
}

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
    /// Clients wait for the deletes of the keys that were due when this node began to lead.
    has_overdue: AtomicBool,
}

impl Expirations {
    /// Records a change that was stored at `now`, and is the newest of its key. One change at a time.
    pub(super) fn note(&self, change: &Entry, now: Instant) {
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
    pub(super) fn note_request(&self, version: Version, ttl: Ttl, now: Instant) {
        if self.0.deadlines.lock().note_request(version, ttl, now) {
            self.0.changed.notify_one();
        }
    }

    /// The store was replaced by this one. The time of keys whose age is not known begins now.
    pub(super) fn begin(&self, store: &Store, ages: Ages, now: Instant) {
        let deadlines = Deadlines::of(store, ages, now);
        self.0.count.store(deadlines.len(), Ordering::Relaxed);
        *self.0.deadlines.lock() = deadlines;
        self.0.changed.notify_one();
    }

    /// A version below that of any earlier attempt of a retry that has arrived after `arrived_after`. `None` if
    /// it does not tell its age.
    pub(crate) fn late_since(&self, retry: &RetryKey, arrived_after: Instant) -> Option<Version> {
        let first_sent = arrived_after.checked_sub(retry.age? + RETRY_TRANSIT_MAX);
        Some(first_sent.map_or(0, |moment| self.0.deadlines.lock().ages().version_at(moment)))
    }

    /// The ages of the keys that expire, and of idempotency records.
    pub(crate) fn ages(&self) -> Ages {
        self.0.deadlines.lock().ages().clone()
    }

    /// The highest version whose age is known, or 0.
    pub(crate) fn newest_aged(&self) -> Version {
        self.0.deadlines.lock().ages().version_at(Instant::now())
    }

    /// The age that a version has at least, if that is known.
    pub(crate) fn min_age(&self, version: Version) -> Option<Duration> {
        self.0.deadlines.lock().ages().written_by(version).map(|at| at.elapsed())
    }

    /// What the next leader has to know of outages. Nothing while no key expires, because they are not followed then.
    pub(crate) fn graces(&self) -> Option<GraceReport> {
        self.has_keys().then(|| self.0.deadlines.lock().graces.report(Instant::now()))?
    }

    /// Gives leases their grace after an outage of this length, which has just ended, and the rest of the
    /// `earlier` ones that it has interrupted.
    pub(crate) fn spare_leases(&self, outage: Duration, earlier: Option<&GraceReport>) {
        let graces = &mut self.0.deadlines.lock().graces;
        if let Some(earlier) = earlier {
            graces.resume(earlier, Instant::now());
        }
        graces.spare_leases(Instant::now(), outage + GRACE_MARGIN);
    }

    /// This node has begun to lead. If any key is due, clients are to [wait](Self::wait_for_overdue) until those
    /// are deleted, because they may have expired long ago.
    pub(crate) fn delete_overdue(&self) {
        // Only `run` can tell, because it may have taken them already.
        if self.has_keys() {
            self.0.has_overdue.store(true, Ordering::Release);
            self.0.changed.notify_one();
        }
    }

    /// Returns true while the keys of [`Self::delete_overdue`] are being deleted.
    pub(crate) fn has_overdue(&self) -> bool {
        self.0.has_overdue.load(Ordering::Acquire)
    }

    /// Waits until they are gone, but at most [`OVERDUE_WAIT_MAX`].
    pub(crate) async fn wait_for_overdue(&self) {
        // The task that ends the wait may have been stopped.
        let deadline = Instant::now() + OVERDUE_WAIT_MAX;
        while self.has_overdue() && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Brings deadlines forward by what is known elsewhere of the versions up to `through`; those of leases only with `of_leases`.
    pub(crate) async fn learn(&self, ages: &Ages, through: Version, of_leases: bool) {
        let mut next = self.0.deadlines.lock().learn(ages, through, of_leases, Instant::now());
        while let Some(from) = next {
            next = self.0.deadlines.lock().correct(from, CORRECTED_AT_ONCE);
            self.0.changed.notify_one();
            yield_now().await;
        }
    }

    /// Returns true if any key will expire.
    pub(crate) fn has_keys(&self) -> bool {
        self.0.count.load(Ordering::Relaxed) > 0
    }

    /// Returns true if no key and no idempotency record will expire.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_keys() && self.0.deadlines.lock().next_at().is_none()
    }

    /// The time that a key has left on this node, if it expires.
    pub(crate) fn left(&self, key: &str) -> Option<Duration> {
        self.0.deadlines.lock().left(key, Instant::now())
    }

    /// The time that a key has left, if its deadline is that of one of these versions.
    pub(crate) fn left_of(&self, key: &str, versions: impl RangeBounds<Version>) -> Option<Duration> {
        let deadlines = self.0.deadlines.lock();
        deadlines.of_key(key).filter(|(_, version)| versions.contains(version))?;
        deadlines.left(key, Instant::now())
    }

    /// The version of a key whose time is over.
    pub(crate) fn overdue(&self, key: &str) -> Option<Version> {
        self.0
            .deadlines
            .lock()
            .of_key(key)
            .and_then(|(at, version)| (at <= Instant::now()).then_some(version))
    }

    /// The deadlines of keys that are about to be written with `keep_ttl`.
    pub(crate) fn save(&self, keys: &[Key]) -> Vec<(Key, Instant)> {
        keys.iter().filter_map(|key| Some((key.clone(), self.0.deadlines.lock().of_key(key)?.0))).collect()
    }

    /// Gives them back, before any other write.
    pub(crate) fn restore(&self, saved: Vec<(Key, Instant)>) {
        for (key, at) in saved {
            self.0.deadlines.lock().bring_forward(key, at);
            self.0.changed.notify_one();
        }
    }

    /// Makes the changes that are due with `write`, up to `deletes_max` at a time, while this node leads. Never ends.
    /// `graces` is what is known of the outages so far.
    pub(crate) async fn run<Written: Future<Output = ()>>(
        self,
        leadership: impl Fn() -> Leadership,
        graces: Graces,
        deletes_max: usize,
        write: impl Fn(DueChange) -> Written,
    ) {
        let (deadlines, write) = (&self.0.deadlines, &write);
        let apply = |due: DueChange| async move {
            write(due.clone()).await;
            if deadlines.lock().is_outstanding(&due) {
                sleep(RETRY_AFTER).await;
                deadlines.lock().put_back(due);
            }
        };
        let mut in_flight = FuturesUnordered::new();
        let (mut last, mut saw_leader_at) = (Leadership::Vacant, graces.saw_leader_at);
        let mut overdue_at: Option<Instant> = None;
        deadlines.lock().graces = graces;
        loop {
            overdue_at = self.has_overdue().then(|| overdue_at.unwrap_or_else(Instant::now));
            let (leadership, now) = (leadership(), Instant::now());
            let leads = leadership == Leadership::Own;
            let outage = saw_leader_at.map_or(Ttl::MAX, |at| now - at);
            let has_ended_outage = match leadership {
                // A leader that was frozen notices only that it has not looked for long.
                Leadership::Own => last != Leadership::Own || outage > GRACE_MARGIN,
                // This node may lead before the grace period is over.
                Leadership::Other(_) => last == Leadership::Vacant,
                Leadership::Vacant => false,
            };
            if has_ended_outage {
                deadlines.lock().graces.spare_leases(now, outage + GRACE_MARGIN);
            }
            last = leadership;
            saw_leader_at = match leadership {
                Leadership::Own => Some(now),
                Leadership::Other(silent) => saw_leader_at.max(Some(now - silent)),
                Leadership::Vacant => saw_leader_at,
            };
            // After the grace period, so that no report has the end of an outage without it.
            deadlines.lock().graces.saw_leader_at = saw_leader_at;
            if leads {
                let mut deadlines = deadlines.lock();
                let is_late = deadlines.next_at().is_some_and(|at| at + LATE <= now);
                let window = if is_late { deletes_max } else { deletes_max.min(DELETES_ON_TIME) };
                // While clients wait, no further key is taken, so that their wait ends.
                let due_by = overdue_at.unwrap_or(now);
                let due =
                    deadlines.take_due(due_by, window.saturating_sub(in_flight.len()), now + RETRY_AFTER);
                in_flight.extend(due.into_iter().map(apply));
            }
            if overdue_at.is_some_and(|at| !leads || in_flight.is_empty() || at + OVERDUE_WAIT_MAX <= now) {
                self.0.has_overdue.store(false, Ordering::Release);
                continue;
            }
            // What is due and was not taken waits for a delete in flight.
            let next_at = deadlines.lock().next_at().filter(|at| leads && *at > now);
            let is_idle = self.is_empty();
            let look_at = next_at.map_or(now + CHECK_INTERVAL, |at| at.min(now + CHECK_INTERVAL));
            tokio::select! {
                biased;
                Some(()) = in_flight.next(), if !in_flight.is_empty() => {
                    while let Some(Some(())) = in_flight.next().now_or_never() {}
                    // Deletes that complete at once never wait, and nothing else would run.
                    yield_now().await;
                }
                () = self.0.changed.notified() => {}
                () = sleep_until(look_at), if !is_idle || overdue_at.is_some() => {}
            }
            if is_idle {
                saw_leader_at = Some(Instant::now());
            }
        }
    }
}
