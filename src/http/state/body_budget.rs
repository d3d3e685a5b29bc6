//! Bounds the memory of the large request bodies that a node holds at a time. Small ones are bounded by `MAX_CONNECTIONS`.
//!
//! A request takes its share before its body is read, and keeps it until the body is dropped. So a client that has to wait is slowed down
//! by TCP, and its body stays outside the process.
//!
//! A whole body then waits for its share of [`IN_FLIGHT_BYTES`], because small writes queue behind it on their way to the followers.
//! Each `quorum` and `durability` has its own line for that: writes that wait for a slow follower or disk hold
//! up none that do without it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use futures::future::Either;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::config::Limits;
use crate::http::codec::body;
use crate::http::codec::error::ApiError;
use crate::http::ids::IDEMPOTENCY_KEY;
use crate::http::turns::{SMALL_BYTES_MAX, Turns, bulk_turn};
use crate::observe::DurationBuckets;
use crate::reason::Reason;
use crate::replication::outcome::WriteFailure;

/// Bytes of large bodies that are worked on at a time. A larger body takes half.
const IN_FLIGHT_BYTES: usize = 4 << 20;
/// Bodies that make no room in this time wait for something else, such as a frozen follower, and no longer count.
const STALL: Duration = Duration::from_millis(250);

/// One permit for each byte.
pub(crate) struct BodyBudget {
    free: Arc<Semaphore>,
    bytes_max: usize,
    body_bytes_max: usize,
    time_limit: Duration,
    /// By [`line_of`], with the time at which a share was last taken.
    in_flight: Mutex<BTreeMap<String, (Arc<Semaphore>, Instant)>>,
    turns: Arc<Turns>,
    pub waits: DurationBuckets,
}

/// A body with its share.
struct Charged {
    body: Bytes,
    _share: OwnedSemaphorePermit,
    _in_flight: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl BodyBudget {
    /// A budget of `bytes_max`, or of two of the largest bodies if that is more.
    pub(crate) fn new(bytes_max: usize, limits: &Limits, turns: Arc<Turns>) -> BodyBudget {
        let bytes_max = bytes_max.max(2 * limits.max_body_bytes);
        BodyBudget {
            free: Arc::new(Semaphore::new(bytes_max)),
            bytes_max,
            body_bytes_max: limits.max_body_bytes,
            time_limit: limits.header_timeout,
            in_flight: Mutex::default(),
            turns,
            waits: DurationBuckets::default(),
        }
    }

    /// Bytes that are taken.
    pub(crate) fn used_bytes(&self) -> usize {
        self.bytes_max - self.free.available_permits()
    }

    /// Reads a body with `read`, once it has its share.
    pub(crate) fn read<Read: Future<Output = Result<Bytes, ApiError>>>(
        &self,
        head: &Parts,
        body: Body,
        read: impl FnOnce(Body) -> Read,
    ) -> impl Future<Output = Result<Bytes, ApiError>> {
        match self.share_of(&body) {
            None => Either::Left(read(body)),
            // In a box, or the future of every request would hold room for it.
            Some(share) => Either::Right(Box::pin(self.read_large(share, head, body, read))),
        }
    }

    /// The share that a body needs, if it needs one. One that is too large is rejected unread.
    fn share_of(&self, body: &Body) -> Option<u32> {
        let bytes = body.size_hint().exact().map_or(self.body_bytes_max, |bytes| bytes as usize);
        u32::try_from(bytes).ok().filter(|_| bytes > SMALL_BYTES_MAX && bytes <= self.body_bytes_max)
    }

    async fn read_large<Read: Future<Output = Result<Bytes, ApiError>>>(
        &self,
        share: u32,
        Parts { headers, uri, .. }: &Parts,
        body: Body,
        read: impl FnOnce(Body) -> Read,
    ) -> Result<Bytes, ApiError> {
        let since = Instant::now();
        let announced = body.size_hint().lower() as usize;
        let admitted = match self.turns.rejection().filter(|_| announced > 0) {
            Some(cause) => Err(cause),
            None => self
                .wait(self.free.clone().acquire_many_owned(share))
                .await
                .and_then(Result::ok)
                .ok_or_else(|| {
                    format!("other requests' bodies have taken the {} bytes kept for them", self.bytes_max)
                }),
        };
        self.turns.overload.note(since.elapsed());
        let mut share = match admitted {
            Ok(share) => share,
            Err(cause) => {
                return Err(body::refuse(headers, body, self.time_limit, overloaded(headers, &cause)).await);
            }
        };
        bulk_turn(announced).await;
        let body = read(body).await?;
        // A chunked body has taken the share of the largest one.
        drop(share.split(share.num_permits().saturating_sub(body.len())));
        let mut in_flight = None;
        if body.len() > SMALL_BYTES_MAX {
            bulk_turn(body.len()).await;
            let cause = "large values arrive faster than they are replicated";
            in_flight = Some(
                self.wait(self.take_in_flight(&line_of(uri), body.len()))
                    .await
                    .ok_or_else(|| overloaded(headers, cause))?,
            );
        }
        Ok(Bytes::from_owner(Charged { body, _share: share, _in_flight: in_flight }))
    }

    /// A share for the stored bytes that a write visits. It has another line than the body of the same request.
    pub(crate) async fn take_for_trees(&self, uri: &Uri, bytes: usize) -> OwnedSemaphorePermit {
        self.take_in_flight(&format!("trees {}", line_of(uri)), bytes).await
    }

    async fn take_in_flight(&self, name: &str, bytes: usize) -> OwnedSemaphorePermit {
        // Each share and each waiter refers to its line.
        self.in_flight.lock().retain(|_, (free, _)| Arc::strong_count(free) > 1);
        let empty = || (Arc::new(Semaphore::new(IN_FLIGHT_BYTES)), Instant::now());
        let line =
            || MutexGuard::map(self.in_flight.lock(), |lines| lines.entry(name.into()).or_insert_with(empty));
        let acquire = || line().0.clone().acquire_many_owned(bytes.min(IN_FLIGHT_BYTES / 2) as u32);
        let mut waiting = pin!(acquire());
        loop {
            let waited = timeout(STALL, waiting.as_mut()).await;
            if let Ok(Err(_)) = waited {
                waiting.set(acquire());
                continue;
            }
            let (free, taken_at) = &mut *line();
            if let Ok(Ok(share)) = waited {
                *taken_at = Instant::now();
                return share;
            }
            if taken_at.elapsed() >= STALL {
                *taken_at = Instant::now();
                std::mem::replace(free, Arc::new(Semaphore::new(IN_FLIGHT_BYTES))).close();
            }
        }
    }

    async fn wait<T>(&self, share: impl Future<Output = T>) -> Option<T> {
        let since = Instant::now();
        let share = timeout(self.time_limit, share).await;
        self.waits.record(since.elapsed());
        // A wait for the followers is no overload of this node, unless it ends in a rejection.
        share.inspect_err(|_| self.turns.overload.note(since.elapsed())).ok()
    }
}

/// The parameters that say whom a write waits for.
fn line_of(uri: &Uri) -> String {
    let pairs = uri.query().unwrap_or_default().split('&');
    pairs.filter(|pair| pair.starts_with("quorum=") || pair.starts_with("durability=")).collect()
}

fn overloaded(headers: &HeaderMap, cause: &str) -> ApiError {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        // Nobody has looked for an earlier attempt.
        let message = format!("{cause}, so this attempt was rejected");
        return ApiError::from_write(WriteFailure::Undecided { message }, true);
    }
    ApiError::unavailable(Reason::Overloaded, format!("{cause}: nothing was stored, try again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_waits_for_those_in_flight_unless_they_are_stuck() {
        let (budget, begun) = (BodyBudget::new(0, &Limits::default(), Arc::default()), Instant::now());
        let (first, _stuck) =
            (budget.take_in_flight("", usize::MAX).await, budget.take_in_flight("", usize::MAX).await);
        let done = async {
            tokio::time::sleep(STALL / 2).await;
            drop(first);
        };
        let _also_stuck = tokio::join!(budget.take_in_flight("", usize::MAX), done);
        assert_eq!(begun.elapsed(), STALL / 2);
        drop(budget.take_in_flight("", 1).await);
        assert_eq!(begun.elapsed(), STALL / 2 + STALL);
    }

    /// Writes that many bytes, which take that long. Returns the wait before.
    async fn write(budget: &BodyBudget, target: &str, bytes: usize, takes: Duration) -> Duration {
        let (begun, request) =
            (Instant::now(), axum::http::Request::put(target).body(Body::from(vec![0; bytes])));
        let (head, body) = request.unwrap().into_parts();
        let read = |body| body::read_text(&head.headers, body, bytes, STALL);
        let (_body, waited) = (budget.read(&head, body, read).await.ok().unwrap(), begun.elapsed());
        tokio::time::sleep(takes).await;
        waited
    }

    /// Shows G29.
    #[tokio::test(start_paused = true)]
    async fn slow_writes_are_bounded_and_hold_up_none_with_another_quorum() {
        let takes = Duration::from_millis(200);
        for (slow, other) in
            [("/?quorum=all", "/"), ("/", "/?quorum=1"), ("/?ttl=9s&durability=disk", "/?ttl=9s")]
        {
            let budget = BodyBudget::new(64 << 20, &Limits::default(), Arc::default());
            let writer = async |_| {
                for _ in 0..5 {
                    write(&budget, slow, 1 << 20, takes).await;
                }
            };
            let bystander = async {
                tokio::time::sleep(takes * 35).await;
                (write(&budget, other, 9_000, Duration::ZERO).await, budget.turns.overload.problem())
            };
            let begun = Instant::now();
            let (_, noticed) = tokio::join!(futures::future::join_all((0..32).map(writer)), bystander);
            assert_eq!(noticed, (Duration::ZERO, None), "{other} next to {slow}");
            assert_eq!(begun.elapsed(), takes * 5 * 32 / 4, "four are in flight at a time");
        }
    }
}
