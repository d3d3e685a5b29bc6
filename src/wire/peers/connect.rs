//! Lets connecting outlive the message that began it. A handshake may take longer than any message waits: over a long link, or on a
//! machine that is short of CPU. The next message then finds the connection made.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tower::Service;

/// The time for a connection with its handshake, which is what the other node allows.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The time for which a connection waits for its first message: longer than the backoff's pause, and shorter than `HEADER_TIMEOUT`.
const SPARE_TIME_MAX: Duration = Duration::from_secs(3);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A layer around reqwest's connector, for one peer and one scheme.
pub(super) struct KeepConnecting<Connector, Connection> {
    connector: Connector,
    /// Connections whose message has given up, oldest first.
    spares: Arc<Mutex<Vec<(Instant, Connection)>>>,
}

impl<Connector, Connection> KeepConnecting<Connector, Connection> {
    pub(super) fn new(connector: Connector) -> Self {
        KeepConnecting { connector, spares: Arc::default() }
    }
}

impl<Connector: Clone, Connection> Clone for KeepConnecting<Connector, Connection> {
    fn clone(&self) -> Self {
        KeepConnecting { connector: self.connector.clone(), spares: self.spares.clone() }
    }
}

impl<Connector, Target, Connection> Service<Target> for KeepConnecting<Connector, Connection>
where
    Connector: Service<Target, Response = Connection, Error = BoxError, Future: Send + 'static>,
    Connection: Send + 'static,
{
    type Response = Connection;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Connection, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.connector.poll_ready(context)
    }

    fn call(&mut self, target: Target) -> Self::Future {
        let mut spares = self.spares.lock();
        spares.retain(|(made_at, _)| made_at.elapsed() < SPARE_TIME_MAX);
        if let Some((_, connection)) = spares.pop() {
            return ready(Ok(connection)).boxed();
        }
        let (connecting, spares) = (timeout(CONNECT_MAX, self.connector.call(target)), self.spares.clone());
        let (made, waiting) = oneshot::channel();
        #[expect(
            clippy::disallowed_methods,
            reason = "it belongs to the client, as reqwest's own tasks do, and ends by itself"
        )]
        tokio::spawn(async move {
            if let Err(Ok(Ok(connection))) = made.send(connecting.await) {
                spares.lock().push((Instant::now(), connection));
            }
        });
        async move { waiting.await?? }.boxed()
    }
}
