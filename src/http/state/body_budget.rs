//! Bounds the memory of the large request bodies that a node holds at a time. Small ones are bounded by `MAX_CONNECTIONS`.
//!
//! A request takes its share before its body is read, and keeps it until the body is dropped. So a client that has to wait is slowed down
//! by TCP, and its body stays outside the process.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::HeaderMap;
use futures::future::Either;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::config::Limits;
use crate::http::codec::body;
use crate::http::codec::error::ApiError;
use crate::http::ids::IDEMPOTENCY_KEY;
use crate::replication::outcome::WriteFailure;
use crate::replication::reason::Reason;

/// A body whose announced length is up to this takes no share: a delete or a keep-alive never waits behind uploads.
const SMALL_BYTES_MAX: usize = 8 << 10;

/// One permit for each byte.
pub(crate) struct BodyBudget {
    free: Arc<Semaphore>,
    bytes_max: usize,
    body_bytes_max: usize,
    time_limit: Duration,
}

/// A body with its share.
struct Charged {
    body: Bytes,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl BodyBudget {
    /// A budget of `bytes_max`, or of two of the largest bodies if that is more.
    pub(crate) fn new(bytes_max: usize, limits: &Limits) -> BodyBudget {
        let bytes_max = bytes_max.max(2 * limits.max_body_bytes);
        BodyBudget {
            free: Arc::new(Semaphore::new(bytes_max)),
            bytes_max,
            body_bytes_max: limits.max_body_bytes,
            time_limit: limits.header_timeout,
        }
    }

    /// Bytes that are taken.
    pub(crate) fn used_bytes(&self) -> usize {
        self.bytes_max - self.free.available_permits()
    }

    /// Reads a body with `read`, once it has its share.
    pub(crate) fn read<Read: Future<Output = Result<Bytes, ApiError>>>(
        &self,
        headers: &HeaderMap,
        body: Body,
        read: impl FnOnce(Body) -> Read,
    ) -> impl Future<Output = Result<Bytes, ApiError>> {
        match self.share_of(&body) {
            None => Either::Left(read(body)),
            // In a box, or the future of every request would hold room for it.
            Some(share) => Either::Right(Box::pin(self.read_large(share, headers, body, read))),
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
        headers: &HeaderMap,
        body: Body,
        read: impl FnOnce(Body) -> Read,
    ) -> Result<Bytes, ApiError> {
        let Ok(Ok(mut share)) = timeout(self.time_limit, self.free.clone().acquire_many_owned(share)).await
        else {
            return Err(body::refuse(headers, body, self.time_limit, self.exhausted(headers)).await);
        };
        let body = read(body).await?;
        // A chunked body has taken the share of the largest one.
        drop(share.split(share.num_permits().saturating_sub(body.len())));
        Ok(Bytes::from_owner(Charged { body, _share: share }))
    }

    fn exhausted(&self, headers: &HeaderMap) -> ApiError {
        let cause = format!("other requests' bodies have taken the {} bytes kept for them", self.bytes_max);
        if headers.contains_key(IDEMPOTENCY_KEY) {
            // Nobody has looked for an earlier attempt.
            let message = format!("{cause}, so this attempt was rejected");
            return ApiError::from_write(WriteFailure::Undecided { message }, true);
        }
        ApiError::unavailable(Reason::Overloaded, format!("{cause}: nothing was stored, try again"))
    }
}
