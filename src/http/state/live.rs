//! What the streams of `/api/events` share.

use std::sync::Arc;

use axum::body::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, broadcast};

/// Streams that are open at a time, at most.
pub(crate) const STREAMS_MAX: usize = 32;

/// Events that wait for a slow reader, at most.
const EVENTS_WAITING_MAX: usize = 256;

/// The channel from the one task that publishes events to all readers.
pub(crate) struct Live {
    /// `None` ends all streams: this node does not lead any more.
    pub events: broadcast::Sender<Option<Bytes>>,
    /// The task runs that publishes events.
    pub is_publishing: Mutex<bool>,
    /// One for each stream that may still be opened.
    pub permits: Arc<Semaphore>,
}

impl Live {
    pub(super) fn new() -> Live {
        Live {
            events: broadcast::Sender::new(EVENTS_WAITING_MAX),
            is_publishing: Mutex::new(false),
            permits: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }
}
