//! Takes a request to a node that can serve it, within one deadline, and remembers what the client has seen.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Builder;
use crate::error::{Cause, Error, Hint, Result};
use crate::raw::{Attempts, Effect, NodeRequest, Nodes, QueryParams, Response, Retry};

/// The pauses between rounds grow from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));

/// A cluster in either mode. Clones share their connections and what they have seen.
#[derive(Clone)]
pub struct Client {
    pub(crate) nodes: Nodes,
    pub(crate) timeout: Duration,
    /// The highest version that it has written or read: the `min_version` of its reads.
    seen: Arc<AtomicU64>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("urls", &self.nodes.urls()).finish_non_exhaustive()
    }
}

/// Growing pauses with jitter, so that clients that failed together do not retry together.
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Backoff {
        Backoff(PAUSES.0)
    }

    pub(crate) fn next(&mut self) -> Duration {
        let longest = self.0;
        self.0 = PAUSES.1.min(longest * 2);
        longest.mul_f64(fastrand::f64() / 2.0 + 0.5)
    }
}

impl Client {
    /// A client for these nodes. A token and certificates come from the environment, as [`Builder`] says.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client> {
        Client::builder().urls(urls).build()
    }

    /// A client for the nodes of `QUORATE_URL`.
    pub fn from_env() -> Result<Client> {
        Client::builder().build()
    }

    /// For a timeout, a token or certificates.
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn of(nodes: Nodes, timeout: Duration) -> Client {
        Client { nodes, timeout, seen: Arc::default() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub(crate) fn seen(&self) -> u64 {
        self.seen.load(Ordering::Relaxed)
    }

    pub(crate) fn note(&self, version: u64) {
        self.seen.fetch_max(version, Ordering::Relaxed);
    }

    /// Repeats a request until it succeeds, is rejected for good, or the deadline has come. It must be safe to repeat.
    pub(crate) async fn call<'a>(
        &self,
        deadline: Instant,
        request: impl Fn() -> NodeRequest<'a>,
    ) -> Result<Response> {
        let (mut attempts, mut backoff) = (Attempts::until(deadline), Backoff::new());
        loop {
            let request = request();
            let (failure, is_settled) = match self.nodes.send_to_leader(&request, &mut attempts).await {
                Ok((url, response)) => {
                    self.nodes.prefer(&url);
                    if response.is_success() {
                        return Ok(response);
                    }
                    (response.error(request.effect()), response.covers_earlier_attempts())
                }
                Err(failure) => (failure, false),
            };
            if failure.cause().is_none() {
                attempts.unknown = Some(failure.clone());
            }
            attempts.is_quiet = true;
            if !self.pause_after(&failure, &mut backoff, deadline).await {
                return Err(attempts.unknown.filter(|_| !is_settled).unwrap_or(failure));
            }
        }
    }

    /// Prepares another round, unless that is of no use.
    pub(crate) async fn pause_after(
        &self,
        failure: &Error,
        backoff: &mut Backoff,
        deadline: Instant,
    ) -> bool {
        let hint = failure.rejection().and_then(|rejection| rejection.hint);
        let is_mistake =
            matches!(hint, Some(Hint::Certificate | Hint::Scheme)) && !self.nodes.has_reached_node();
        if !failure.is_transient() || is_mistake {
            return false;
        }
        self.nodes.rotate();
        if failure.code() == Some("not_caught_up") {
            // The cluster may have started empty, so that no node will ever have the version that was seen.
            let (seen, mut attempts) =
                (self.seen(), Attempts { is_quiet: true, ..Attempts::until(deadline) });
            if let Ok((url, response)) = self.nodes.send_to_leader(&barrier(), &mut attempts).await
                && self.adopt(seen, &response).is_ok()
            {
                self.nodes.prefer(&url);
            }
        }
        let pause = backoff.next();
        // An attempt that is cut short would turn a rejection into an unknown outcome.
        let has_time = Instant::now() + pause + self.timeout / 10 < deadline;
        if has_time {
            sleep(pause).await;
        }
        has_time
    }

    /// Makes later reads reflect every write that was acknowledged to anybody before.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<()> {
        let seen = self.seen();
        self.adopt(seen, &self.call(deadline, barrier).await?)
    }

    /// Takes the version of a barrier, even if it is below what was `seen` before it: then that was lost.
    fn adopt(&self, seen: u64, barrier: &Response) -> Result<()> {
        let version = barrier.version(Effect::Read)?;
        let _ = self.seen.compare_exchange(seen, version, Ordering::Relaxed, Ordering::Relaxed);
        self.note(version);
        Ok(())
    }
}

/// An empty transaction: a linearizable read of the store's version, in both modes and for any token.
fn barrier() -> NodeRequest<'static> {
    NodeRequest::Post {
        path: "/txn",
        query: QueryParams::default(),
        body: "{}".into(),
        retry: Retry::ReadOnly,
    }
}

/// `None` for a key that does not exist.
pub(crate) fn existing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is(Cause::KeyNotFound) => Ok(None),
        result => result.map(Some),
    }
}
