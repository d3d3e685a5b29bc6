//! Lets a retry say how old it is, so that a node which may have forgotten its first attempt does not apply it again.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::error::Result;
use crate::raw::{BaseUrl, NodeRequest, Response, Retry, Transport};

/// When the attempts of one request were sent that are in flight or may be stored, oldest first. Clones share them.
#[derive(Clone, Default)]
pub(super) struct OpenAttempts(Arc<Mutex<Vec<Instant>>>);

impl OpenAttempts {
    /// Sends one more attempt.
    pub(super) async fn send(
        &self,
        request: &NodeRequest<'_>,
        mut transport: Transport,
        url: &BaseUrl,
    ) -> Result<Response> {
        if request.retry_key().is_none()
            || matches!(request, NodeRequest::Post { retry: Retry::Ageless(_), .. })
        {
            return request.send(&transport, url).await;
        }
        let sent_at = Instant::now();
        transport.retry_age = self.times().first().map(Instant::elapsed).max(request.key_age());
        self.times().push(sent_at);

        let outcome = request.send(&transport, url).await;
        let has_stored_nothing = match &outcome {
            Ok(response) => response.has_stored_nothing(),
            Err(error) => error.is_unconnected(),
        };
        let mut times = self.times();
        if has_stored_nothing && let Some(place) = times.iter().position(|at| *at == sent_at) {
            times.remove(place);
        }
        outcome
    }

    fn times(&self) -> MutexGuard<'_, Vec<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
