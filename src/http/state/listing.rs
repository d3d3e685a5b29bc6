//! Many keys as they were at one moment, read page by page while writes go on: what `/data` lists, and what a watch begins with.
//!
//! Keys that are overwritten before they were read are preserved for the reader. That costs each write a lookup per listing, so only a few
//! are read at a time, and the others wait in order. Together they may preserve one copy of the store and `WATCH_HISTORY_BYTES`
//! ([`ViewBudget`]); beyond that the oldest is cut off. So is one whose reader has asked for nothing for [`STALL_MAX`], when another one
//! needs its slot.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::config::Limits;
use crate::http::codec::error::ApiError;
use crate::http::turns::Work;
use crate::reason::Reason;
use crate::store::{Entry, PointInTimeView, Version, ViewBudget, ViewError};
use crate::tasks::Tasks;

/// Listings that are read at a time. The others wait for their turn.
const LISTINGS_MAX: usize = 8;

/// The time for which a reader may ask for nothing before another listing may take its place.
const STALL_MAX: Duration = Duration::from_secs(30);

/// The time between two looks for such a listing.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Bytes of keys and values that are read at a time.
pub(crate) const PAGE_BYTES: usize = 64 << 10;

/// The places of all listings.
pub(crate) struct Listings {
    free: Arc<Semaphore>,
    /// As many again for listings without a view: those that were read in one go, and those of leases.
    free_without_view: Arc<Semaphore>,
    /// For those who wait longer than `read_timeout`. Each holds a connection, and perhaps a watch slot, even if its client has left.
    long_waits: Semaphore,
    read_timeout: Duration,
    read: Mutex<Vec<Weak<ListingPlace>>>,
    preserved_bytes_max: usize,
    budget: Arc<Mutex<ViewBudget>>,
}

/// A place among the listings that are read.
pub(crate) struct Turn<'a> {
    listings: &'a Listings,
    permit: OwnedSemaphorePermit,
}

struct ListingPlace(Mutex<Option<OpenListing>>);

struct OpenListing {
    view: Arc<PointInTimeView>,
    asked_at: Instant,
    _permit: OwnedSemaphorePermit,
}

/// Every listing ends here, also when its connection times out, so no cut goes unlogged.
impl Drop for OpenListing {
    fn drop(&mut self) {
        if let Some(failure) = self.view.failure() {
            tracing::warn!(
                "a listing is cut off: {failure}; read faster, read pages with `limit`, or raise WATCH_HISTORY_BYTES"
            );
        } else if self.asked_at.elapsed() >= STALL_MAX {
            tracing::warn!("a listing is cut off: its client has read nothing for {STALL_MAX:?}");
        }
    }
}

/// A listing that is read.
pub(crate) struct Listing {
    place: Arc<ListingPlace>,
    at: Version,
}

/// Why a listing cannot be read any further.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListingCut {
    #[error(transparent)]
    View(#[from] ViewError),
    #[error("it was not read for {STALL_MAX:?}, and another listing needed its place")]
    Stalled,
}

impl Listings {
    /// None is read yet.
    pub(crate) fn new(limits: &Limits) -> Listings {
        let preserved_bytes = limits.watch_history_bytes;
        Listings {
            long_waits: Semaphore::new(limits.max_connections.min(limits.max_watches).div_ceil(4)),
            read_timeout: limits.read_timeout,
            free: Arc::new(Semaphore::new(LISTINGS_MAX)),
            free_without_view: Arc::new(Semaphore::new(LISTINGS_MAX)),
            read: Mutex::default(),
            preserved_bytes_max: preserved_bytes / LISTINGS_MAX,
            budget: Arc::new(Mutex::new(ViewBudget::new(preserved_bytes))),
        }
    }

    /// Waits for a slot, unless the node stops or too many have been waiting for long.
    pub(crate) async fn wait(&self, tasks: &Tasks) -> Result<Turn<'_>, ApiError> {
        // One future for the whole wait: it holds the position in the queue.
        let mut acquired = pin!(self.free.clone().acquire_owned());
        let (deadline, mut long_wait) = (Instant::now() + self.read_timeout, None);
        let problem = loop {
            match timeout(CHECK_INTERVAL, &mut acquired).await {
                Ok(Ok(permit)) => return Ok(Turn { listings: self, permit }),
                Err(_) if !tasks.is_stopping() => self.cut_off_stalled(),
                _ => break "this node is stopping",
            }
            if long_wait.is_none() && Instant::now() >= deadline {
                let Ok(permit) = self.long_waits.try_acquire() else { break "too many others wait" };
                long_wait = Some(permit);
            }
        };
        let message = format!("{LISTINGS_MAX} long listings are being read, and {problem}: ask another node");
        Err(ApiError::unavailable(Reason::Overloaded, message))
    }

    /// Nobody waits for such a slot: without one, each piece queues for its turn.
    pub(crate) fn slot_if_free(&self) -> Option<OwnedSemaphorePermit> {
        self.free_without_view.clone().try_acquire_owned().ok().inspect(|_| Work::Slotted.follow(Work::Bulk))
    }

    /// Ends the listing that has not been read for the longest time, if that is too long.
    fn cut_off_stalled(&self) {
        let mut read = self.read.lock();
        read.retain(|place| place.strong_count() > 0);
        let asked_at = |place: &Arc<ListingPlace>| {
            // One that is being read at this moment has not stalled.
            let open = place.0.try_lock()?;
            open.as_ref().map(|open| open.asked_at)
        };
        let open = read.iter().filter_map(Weak::upgrade).filter_map(|place| Some((asked_at(&place)?, place)));
        let longest = open.min_by_key(|(asked_at, _)| *asked_at);
        if let Some((_, place)) = longest.filter(|(asked_at, _)| asked_at.elapsed() >= STALL_MAX) {
            place.0.lock().take();
        }
    }
}

impl Turn<'_> {
    /// Bytes that may be preserved for the view until it is read.
    pub(crate) fn preserved_bytes_max(&self) -> usize {
        self.listings.preserved_bytes_max
    }

    /// Begins to read a view.
    pub(crate) fn read(self, view: Arc<PointInTimeView>) -> Listing {
        Work::Slotted.begin();
        let at = view.at();
        view.charge_to(self.listings.budget.clone());
        let open = OpenListing { view, asked_at: Instant::now(), _permit: self.permit };
        let place = Arc::new(ListingPlace(Mutex::new(Some(open))));
        let mut read = self.listings.read.lock();
        read.retain(|place| place.strong_count() > 0);
        read.push(Arc::downgrade(&place));
        Listing { place, at }
    }
}

impl Listing {
    /// The version at which the keys are shown.
    pub(crate) fn at(&self) -> Version {
        self.at
    }

    /// The next entries in the order of their keys; none at the end.
    pub(crate) fn next_page(&self) -> Result<Vec<Entry>, ListingCut> {
        let mut open = self.place.0.lock();
        let open = open.as_mut().ok_or(ListingCut::Stalled)?;
        open.asked_at = Instant::now();
        Ok(open.view.next_page(PAGE_BYTES)?)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::store::{Store, Value};

    /// Keeps out abandoned requests that take every connection from writers.
    #[tokio::test(start_paused = true)]
    async fn only_a_quarter_of_the_connections_wait_for_long() {
        let limits = Limits { max_connections: 32, ..Limits::default() };
        let (listings, tasks) = (Listings::new(&limits), Tasks::new());
        let waits = (0..32).map(|_| timeout(limits.read_timeout * 10, listings.wait(&tasks)));
        let outcomes = futures::future::join_all(waits).await;
        let waiting = outcomes.iter().filter(|outcome| outcome.is_err()).count();
        let rejected = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Err(_)))).count();
        assert_eq!((waiting, rejected), (8, 16));
    }

    /// Eight clients that had stopped reading kept every watch from beginning with what is there.
    /// Shows G2.
    #[tokio::test(start_paused = true)]
    async fn a_listing_that_is_not_read_gives_its_place_up() {
        let (listings, store) = (Listings::new(&Limits::default()), Arc::new(Store::new()));
        store.apply(&Entry { key: "k".into(), version: 1, change: Some(Value::from_json_text("1")).into() });
        let read = async || {
            let turn = timeout(Duration::from_secs(1), listings.wait(&Tasks::new())).await.ok()?.ok()?;
            let view = store.open_view("", 1, turn.preserved_bytes_max());
            Some(turn.read(view))
        };
        let mut first = Vec::new();
        for _ in 0..LISTINGS_MAX {
            first.push(read().await.unwrap());
        }
        sleep(STALL_MAX - Duration::from_secs(2)).await;
        for listing in first.iter().filter(|listing| !Arc::ptr_eq(&listing.place, &first[3].place)) {
            assert_eq!(listing.next_page().unwrap().len(), 1);
        }
        assert!(read().await.is_none(), "none of them has stalled yet");
        // That happens while the next one waits.
        sleep(Duration::from_millis(500)).await;
        let next = read().await.unwrap();
        assert_eq!((next.at(), next.next_page().unwrap().len()), (1, 1));
        for (nth, listing) in first.iter().enumerate() {
            assert_eq!(matches!(listing.next_page(), Err(ListingCut::Stalled)), nth == 3, "{nth}");
        }
    }
}
