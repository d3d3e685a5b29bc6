//! Bulk work takes turns, and all else goes first.
//!
//! Heartbeats and all clients share a thread, whose tasks run in the order of their wake-ups. So a client's connection waits for a turn
//! before it is polled, and only a few milliseconds of such work are runnable at a time. A turn is one poll: a slow client holds none.
//!
//! | [`Work`] | waits |
//! |---|---|
//! | of other nodes | never |
//! | small | in its own lane, and only in a crowd |
//! | bulk: a stream of events, or more than [`SMALL_BYTES_MAX`] | in the other lane, so that neither starves |
//! | bulk, with a slot: a listing or backup that has begun | in no lane, but yields |
//!
//! The routes whose work grows with the store take their turn first, except for a small page:
//!
//! | route | |
//! |---|---|
//! | `/data`, `/watch?initial`, `/backup`, Consul's `recurse` and `keys` | page by page, with a slot |
//! | `/leases`, `GET /lease` | page by page |
//! | `/api/logs`, `/predict/rows` | alone in the lane |
//! | `/delete_prefix`, Consul's transactions, recursive deletes and lists of sessions | alone, if large |
//!
//! `work` tells which kind a connection does, and `overload` what the waits amount to.

mod overload;
#[cfg(test)]
mod tests;
mod work;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::codec::error::ApiError;
use crate::observe::DurationBuckets;
use crate::reason::Reason;
use overload::{Overload, WAIT_MAX};
pub(crate) use work::{SMALL_BYTES_MAX, Work, bulk_turn, paced_response, whole_turn};

/// Polls of small work that need no turn, after a moment at which none had to wait for one.
const FREE_POLLS: usize = 512;
/// The work of a lane that is runnable at a time. It has a permit for each microsecond.
const LANE_US: u32 = 2_000;
/// A poll of small work is not measured, and counts as this.
const SMALL_US: u32 = 16;
/// One of bulk work counts as long as the one before, within these bounds.
const BULK_US_MIN: u32 = 32;
const BULK_US_MAX: u32 = 500;
/// A TLS handshake, and the first poll of bulk work.
const UNKNOWN_US: u32 = 250;

/// The turns of a node.
#[derive(Default)]
pub(crate) struct Turns {
    free_polls: AtomicUsize,
    pub small: Lane,
    pub bulk: Lane,
    pub overload: Overload,
    /// The turns that were not free at once, in either lane.
    queued: AtomicUsize,
}

pub(crate) struct Lane {
    permits: Semaphore,
    /// Of the turns that were not free at once.
    pub waits: DurationBuckets,
    last_wait_ms: AtomicUsize,
}

impl Default for Lane {
    fn default() -> Lane {
        let (waits, last_wait_ms) = Default::default();
        Lane { permits: Semaphore::new(LANE_US as usize), waits, last_wait_ms }
    }
}

impl Lane {
    fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }
}

impl Turns {
    /// Runs a connection, which begins with `work`.
    pub(crate) async fn pace(
        &self,
        mut connection: Pin<&mut (dyn Future<Output = ()> + Send)>,
        mut work: Work,
    ) {
        let mut bulk_us = UNKNOWN_US;
        loop {
            let turn = match work {
                Work::OfNode => None,
                Work::Small
                    if self.free_polls.try_update(Relaxed, Relaxed, |free| free.checked_sub(1)).is_ok() =>
                {
                    None
                }
                Work::Small => self.turn(&self.small, SMALL_US).await,
                Work::Handshake => self.turn(&self.small, UNKNOWN_US).await,
                Work::Bulk | Work::Flush => self.turn(&self.bulk, bulk_us).await,
                Work::Whole => self.turn(&self.bulk, LANE_US).await,
                Work::Slotted => {
                    yield_now().await;
                    None
                }
            };
            if turn.is_some() && !work.is_bulk() && !self.small.is_full() {
                self.free_polls.store(FREE_POLLS, Relaxed);
            }
            let begun = work.is_bulk().then(Instant::now);
            work.enter(begun);
            let polled = futures::poll!(connection.as_mut());
            work = Work::leave();
            if polled.is_ready() {
                return;
            }
            let took_us = begun.map_or(UNKNOWN_US.into(), |begun| begun.elapsed().as_micros());
            bulk_us = took_us.clamp(BULK_US_MIN.into(), BULK_US_MAX.into()) as u32;
            drop(turn);
            futures::pending!();
        }
    }

    async fn turn<'a>(&self, lane: &'a Lane, us: u32) -> Option<SemaphorePermit<'a>> {
        let (mut turn, mut waited) = (lane.permits.try_acquire_many(us).ok(), Duration::ZERO);
        if turn.is_none() {
            let since = Instant::now();
            turn = lane.permits.acquire_many(us).await.ok();
            waited = since.elapsed();
            lane.waits.record(waited);
            self.queued.fetch_add(1, Relaxed);
            self.overload.note(waited);
        }
        lane.last_wait_ms.store(waited.as_millis() as usize, Relaxed);
        // All other tasks run first, and the sockets and timers are polled.
        yield_now().await;
        turn
    }

    /// Waits for a turn before work on that many bytes, unless they are few. Fails at once if others wait too long already.
    pub(crate) async fn admit(&self, bytes: usize) -> Result<(), ApiError> {
        if bytes > SMALL_BYTES_MAX {
            self.check_room()?;
            bulk_turn(bytes).await;
        }
        Ok(())
    }

    /// The same for a [`whole_turn`].
    pub(crate) async fn admit_whole(&self) -> Result<(), ApiError> {
        self.check_room()?;
        whole_turn().await;
        Ok(())
    }

    fn check_room(&self) -> Result<(), ApiError> {
        let Some(cause) = self.rejection() else { return Ok(()) };
        Err(ApiError::unavailable(Reason::Overloaded, format!("{cause}: try again, or ask another node")))
    }

    /// Returns a function that tells whether anybody has had to queue since its last call.
    pub(crate) fn queueing(self: &Arc<Turns>) -> impl FnMut() -> bool + use<> {
        let (turns, mut seen) = (self.clone(), self.queued.load(Relaxed));
        move || std::mem::replace(&mut seen, turns.queued.load(Relaxed)) != seen
    }

    /// Why no further bulk work may begin now.
    pub(crate) fn rejection(&self) -> Option<String> {
        let waited = Duration::from_millis(self.bulk.last_wait_ms.load(Relaxed) as u64);
        (waited >= WAIT_MAX && self.bulk.is_full())
            .then(|| format!("so many listings, watches and large values are being served that each waits {waited:.1?} for its turn"))
    }
}
