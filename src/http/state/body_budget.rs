//! Bounds the large request bodies that a node holds, and those that it works on. Small ones are bounded by `MAX_CONNECTIONS`.
//!
//! A body takes memory as it arrives, so a slow sender holds little. Once half of the budget is gone that way, it reserves all that it may
//! need of the other half, so that some always finish. A client that has to wait is slowed down by TCP.
//!
//! A whole body then waits for its share of [`IN_FLIGHT_BYTES`], because small writes queue behind it on their way to the followers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::HeaderMap;
use futures::future::Either;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::config::Limits;
use crate::http::codec::body;
use crate::http::codec::error::ApiError;
use crate::http::ids::IDEMPOTENCY_KEY;
use crate::http::turns::{SMALL_BYTES_MAX, Turns, WAIT_MAX, bulk_turn};
use crate::observe::DurationBuckets;
use crate::replication::outcome::WriteFailure;
use crate::replication::reason::Reason;

/// Bytes of large bodies that are worked on at a time. A larger body takes half.
const IN_FLIGHT_BYTES: usize = 4 << 20;

/// One permit for each byte.
pub(crate) struct BodyBudget {
    arrived: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
    in_flight: Arc<Semaphore>,
    half_bytes: usize,
    body_bytes_max: usize,
    time_limit: Duration,
    turns: Arc<Turns>,
    pub waits: DurationBuckets,
}

/// What a body has taken.
#[derive(Default)]
struct Shares {
    permits: Vec<OwnedSemaphorePermit>,
    bytes: usize,
    is_denied: bool,
}

/// A body with its shares.
struct Charged {
    body: Bytes,
    _shares: Shares,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl BodyBudget {
    /// A budget of `bytes_max`, or of two of the largest bodies if that is more.
    pub(crate) fn new(bytes_max: usize, limits: &Limits, turns: Arc<Turns>) -> Arc<BodyBudget> {
        let half_bytes = (bytes_max / 2).max(limits.max_body_bytes);
        let [arrived, reserved, in_flight] =
            [half_bytes, half_bytes, IN_FLIGHT_BYTES].map(|bytes| Arc::new(Semaphore::new(bytes)));
        let (body_bytes_max, time_limit, waits) =
            (limits.max_body_bytes, limits.header_timeout, DurationBuckets::default());
        Arc::new(BodyBudget {
            arrived,
            reserved,
            in_flight,
            half_bytes,
            body_bytes_max,
            time_limit,
            turns,
            waits,
        })
    }

    /// Bytes of memory that are taken.
    pub(crate) fn used_bytes(&self) -> usize {
        2 * self.half_bytes - self.arrived.available_permits() - self.reserved.available_permits()
    }

    /// Reads a body with `read`, within the budget.
    pub(crate) fn read<Read: Future<Output = Result<Bytes, ApiError>>>(
        self: &Arc<Self>,
        headers: &HeaderMap,
        body: Body,
        read: impl FnOnce(Body) -> Read,
    ) -> impl Future<Output = Result<Bytes, ApiError>> {
        match body.size_hint().exact().map(|bytes| bytes as usize) {
            // One that is too large is rejected unread.
            Some(bytes) if bytes <= SMALL_BYTES_MAX || bytes > self.body_bytes_max => {
                Either::Left(read(body))
            }
            // In a box, or the future of every request would hold room for it.
            length => Either::Right(Box::pin(self.read_large(length, headers, body, read))),
        }
    }

    async fn read_large<Read: Future<Output = Result<Bytes, ApiError>>>(
        self: &Arc<Self>,
        length: Option<usize>,
        headers: &HeaderMap,
        body: Body,
        read: impl FnOnce(Body) -> Read,
    ) -> Result<Bytes, ApiError> {
        if let Some(cause) = length.and_then(|_| self.turns.rejection()) {
            return Err(body::refuse(headers, body, self.time_limit, overloaded(headers, &cause)).await);
        }
        let shares = Arc::<Mutex<Shares>>::default();
        let body = read(self.charged(body, length, shares.clone())).await;
        let mut shares = std::mem::take(&mut *shares.lock());
        if shares.is_denied {
            let cause =
                format!("other requests' bodies have taken the {} bytes kept for them", 2 * self.half_bytes);
            return Err(overloaded(headers, &cause).closing());
        }
        let body = body?;
        if body.len() > SMALL_BYTES_MAX {
            let share = self.wait(&self.in_flight, body.len().min(IN_FLIGHT_BYTES / 2)).await;
            let cause = "large values arrive faster than they are replicated";
            shares.permits.push(share.ok_or_else(|| overloaded(headers, cause))?);
        }
        Ok(Bytes::from_owner(Charged { body, _shares: shares }))
    }

    /// The same body, of which each chunk is read in a turn, and once the bytes before it are paid for.
    fn charged(self: &Arc<Self>, body: Body, length: Option<usize>, shares: Arc<Mutex<Shares>>) -> Body {
        let state = (self.clone(), shares, body.into_data_stream(), 0);
        Body::from_stream(
            stream::unfold(state, move |(budget, shares, mut chunks, arrived)| async move {
                let least = length.unwrap_or(arrived);
                if least > SMALL_BYTES_MAX && !budget.charge(&shares, arrived, length).await {
                    return Some((
                        Err(axum::Error::new(io::Error::from(io::ErrorKind::OutOfMemory))),
                        (budget, shares, chunks, arrived),
                    ));
                }
                bulk_turn(least).await;
                let chunk = chunks.next().await?;
                let arrived = arrived + chunk.as_ref().map_or(0, Bytes::len);
                Some((chunk, (budget, shares, chunks, arrived)))
            })
            .fuse(),
        )
    }

    /// Raises the shares to what has `arrived`, and a little more. Returns false if there is no room in time.
    async fn charge(&self, shares: &Mutex<Shares>, arrived: usize, length: Option<usize>) -> bool {
        let (whole, taken) = (length.unwrap_or(self.body_bytes_max), shares.lock().bytes);
        let due = (arrived + 1).next_multiple_of(SMALL_BYTES_MAX).min(whole).saturating_sub(taken);
        if due == 0 {
            return true;
        }
        let share = match self.arrived.clone().try_acquire_many_owned(due as u32) {
            Ok(share) => Some(share),
            Err(_) => {
                // Also if the body's own time ends first.
                shares.lock().is_denied = true;
                self.wait(&self.reserved, whole - taken).await
            }
        };
        let mut shares = shares.lock();
        shares.is_denied = share.is_none();
        shares.bytes += share.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        shares.permits.extend(share);
        !shares.is_denied
    }

    async fn wait(&self, free: &Arc<Semaphore>, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let since = Instant::now();
        let share =
            timeout(WAIT_MAX.max(self.time_limit / 2), free.clone().acquire_many_owned(bytes as u32)).await;
        self.waits.record(since.elapsed());
        self.turns.overload.note(since.elapsed());
        share.ok()?.ok()
    }
}

fn overloaded(headers: &HeaderMap, cause: &str) -> ApiError {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        // Nobody has looked for an earlier attempt.
        let message = format!("{cause}, so this attempt was rejected");
        return ApiError::from_write(WriteFailure::Undecided { message }, true);
    }
    ApiError::unavailable(Reason::Overloaded, format!("{cause}: nothing was stored, try again"))
}
