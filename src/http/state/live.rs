//! What the streams of `/api/events` share.

use std::sync::Arc;

use axum::body::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, broadcast};

use crate::http::middleware::caller::Caller;

/// Streams that are open at a time, at most.
pub(crate) const STREAMS_MAX: usize = 32;

/// Events that wait for a slow reader, at most.
const EVENTS_WAITING_MAX: usize = 256;

/// An event, as each reader may see it.
#[derive(Clone)]
pub(crate) struct Published {
    /// For readers that may use all keys.
    pub whole: Bytes,
    /// If it names keys: what is left of it for any other reader.
    pub restricted: Option<Restriction>,
}

/// Makes an event for one reader; `None` if nothing is left of it.
pub(crate) type Restriction = Arc<dyn Fn(&Caller) -> Option<Bytes> + Send + Sync>;

impl Published {
    /// The text for this reader.
    pub(crate) fn shown_to(self, caller: &Caller) -> Option<Bytes> {
        self.restricted
            .filter(|_| caller.is_restricted())
            .map_or(Some(self.whole), |restricted| restricted(caller))
    }
}

/// The channel from the one task that publishes events to all readers.
pub(crate) struct Live {
    /// `None` ends all streams: this node does not lead any more.
    pub events: broadcast::Sender<Option<Published>>,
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
