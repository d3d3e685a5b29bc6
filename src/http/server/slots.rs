//! The places for connections, as many as `MAX_CONNECTIONS`. Some are kept for other nodes, so that clients that are at work on all others
//! cannot keep a cluster from electing a leader.
//!
//! Whose a connection is shows with its first request. Until then it may have one of the kept places. If it turns out to be a client's,
//! it waits for another one, and gives its place up as soon as a node needs it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::idle::{Crowd, IDLE_MIN};

/// Places that are kept for other nodes, at most.
const KEPT_MAX: usize = 64;
/// No more than this share of all places: one in four.
const KEPT_SHARE: usize = 4;
/// The time that a client waits for a place. Clients that idle are closed within it.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The places of a node.
pub(crate) struct Places {
    /// For any connection.
    common: Arc<Semaphore>,
    /// For other nodes.
    kept: Arc<Semaphore>,
    /// Notifies clients in kept places that all of those are taken.
    needed: Notify,
    crowd: Crowd,
}

/// The place of a connection.
pub(crate) struct Place {
    places: Arc<Places>,
    permit: Mutex<OwnedSemaphorePermit>,
    is_kept: AtomicBool,
}

impl Places {
    pub(crate) fn new(count: usize, crowd: Crowd) -> Arc<Places> {
        let count = count.min(Semaphore::MAX_PERMITS);
        let kept = KEPT_MAX.min(count / KEPT_SHARE);
        let [common, kept] = [count - kept, kept].map(|count| Arc::new(Semaphore::new(count)));
        Arc::new(Places { common, kept, needed: Notify::new(), crowd })
    }

    /// Takes a place for a connection that was just accepted, if there is one.
    pub(crate) fn take(self: &Arc<Self>) -> Option<Place> {
        let common = self.common.clone().try_acquire_owned().ok().map(|permit| (permit, false));
        let (permit, is_kept) =
            common.or_else(|| Some((self.kept.clone().try_acquire_owned().ok()?, true)))?;
        Some(Place { places: self.clone(), permit: Mutex::new(permit), is_kept: AtomicBool::new(is_kept) })
    }

    /// Returns true if clients have all places that they may have.
    pub(crate) fn are_taken(&self) -> bool {
        self.common.available_permits() == 0
    }

    /// Asks for the kept places back that clients wait in.
    pub(crate) fn need_kept(&self) {
        self.needed.notify_waiters();
    }
}

impl Place {
    /// Returns true if it is one of those that are kept for other nodes.
    pub(crate) fn is_kept(&self) -> bool {
        self.is_kept.load(Ordering::Relaxed)
    }

    /// Waits until a client in a kept place has a common one instead. Returns false if there is none in time.
    pub(crate) async fn exchange(&self) -> bool {
        let needed = self.places.needed.notified();
        let exchanged = async {
            let give_up = Instant::now() + WAIT_MAX;
            while Instant::now() < give_up {
                self.places.crowd.make_room();
                let common = self.places.common.clone().acquire_owned();
                if let Ok(Ok(permit)) = timeout(IDLE_MIN / 2, common).await {
                    *self.permit.lock() = permit;
                    self.is_kept.store(false, Ordering::Relaxed);
                    // A node may wait for the one that is free now.
                    self.places.crowd.notify_left();
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            exchanged = exchanged => exchanged,
            () = needed => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out clients at work that occupy every place, and a cluster without a leader for as long.
    #[tokio::test(start_paused = true)]
    async fn some_places_are_for_other_nodes() {
        let places = Places::new(32, Crowd::default());
        let mut taken: Vec<Place> = std::iter::from_fn(|| places.take()).collect();
        assert_eq!((taken.len(), taken.iter().filter(|place| place.is_kept()).count()), (32, 8));
        assert!(places.are_taken());
        let client = taken.pop().unwrap();
        assert!(!client.exchange().await, "the others work on");
        let ends = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            drop(taken.remove(0));
        };
        assert_eq!(tokio::join!(client.exchange(), ends), (true, ()));
        assert!(!client.is_kept() && places.take().is_some_and(|place| place.is_kept()));
        // A client gives its place up at once when a node needs it.
        let (waiting, begun) = (taken.pop().unwrap(), Instant::now());
        assert!(waiting.is_kept());
        let needs = async {
            tokio::task::yield_now().await;
            places.need_kept();
        };
        assert_eq!(tokio::join!(waiting.exchange(), needs), (false, ()));
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
