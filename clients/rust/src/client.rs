//! Takes a request to a node that can serve it, within one deadline, and remembers what the client has seen.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Consistency;
use crate::error::{Cause, Error, Hint, Result};
use crate::raw::{Attempts, BaseUrl, Effect, NodeRequest, Nodes, QueryParams, Response, Retry};
use crate::turns::Turns;
use crate::{Builder, TIME_MAX};

/// The pauses between rounds grow from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// One attempt gets this share of the timeout, so that a dead connection leaves time for others.
pub(crate) const NODES_PER_TIMEOUT: u32 = 3;

/// A cluster in either mode. Clones share their connections and what they have seen. Any number of tokio runtimes
/// may use it, and each gets its own connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) nodes: Nodes,
    pub(crate) timeout: Duration,
    /// What a read reflects unless it says otherwise.
    pub(crate) consistency: Consistency,
    turns: Arc<Turns>,
    /// Any node serves local reads, so they do not queue behind calls that wait for a leader.
    pub(crate) read_turns: Arc<Turns>,
    /// The highest version that it has written or read: the `min_version` of its reads.
    seen: Arc<AtomicU64>,
    /// It has seen that something is absent, and has not learnt at which version.
    pub(crate) must_catch_up: Arc<AtomicBool>,
    /// The last read had no response.
    pub(crate) is_in_doubt: Arc<AtomicBool>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("urls", &self.nodes.given()).finish_non_exhaustive()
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

    /// A clone whose calls have another [timeout](Builder::timeout). It is cheap enough for a single call.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let entry = store.with_timeout(std::time::Duration::from_secs(2)).get("app/limit").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        let timeout = timeout.min(TIME_MAX);
        Client { nodes: self.nodes.with_timeout(timeout / NODES_PER_TIMEOUT), timeout, ..self.clone() }
    }

    #[doc(hidden)]
    pub fn of(nodes: Nodes, timeout: Duration) -> Client {
        Client {
            nodes,
            timeout,
            consistency: Consistency::default(),
            turns: Arc::new(Turns::new()),
            read_turns: Arc::new(Turns::new()),
            seen: Arc::default(),
            must_catch_up: Arc::default(),
            is_in_doubt: Arc::default(),
        }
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

    /// Waits for a turn, and sends a request that must succeed.
    pub(crate) async fn call<'a>(
        &self,
        deadline: Instant,
        request: impl Fn() -> NodeRequest<'a>,
    ) -> Result<Response> {
        self.turns.run(deadline, Box::pin(self.call_at_once(deadline, request))).await
    }

    /// Like [`Client::exchange`], for a request that must succeed.
    pub(crate) async fn call_at_once<'a>(
        &self,
        deadline: Instant,
        request: impl Fn() -> NodeRequest<'a>,
    ) -> Result<Response> {
        let (_, response) = self.exchange(deadline, request).await?;
        if response.is_success() {
            return Ok(response);
        }

        // A node that lacks the delete of a missing key could otherwise show it again.
        self.note(response.store_version().unwrap_or_default());
        // A rejection means the same for a read and a change.
        Err(response.error(Effect::Read))
    }

    /// Repeats a request, as far as that is safe, until a node has done it or rejected it for good, or the deadline has come.
    #[doc(hidden)]
    pub async fn exchange<'a>(
        &self,
        deadline: Instant,
        request: impl Fn() -> NodeRequest<'a>,
    ) -> Result<(BaseUrl, Response)> {
        self.resume(Attempts::default(), deadline, request).await
    }

    /// The same after these attempts.
    #[doc(hidden)]
    pub async fn resume<'a>(
        &self,
        mut attempts: Attempts,
        deadline: Instant,
        request: impl Fn() -> NodeRequest<'a>,
    ) -> Result<(BaseUrl, Response)> {
        attempts.deadline = Some(deadline);
        let (mut nodes, mut backoff) = (self.nodes.clone(), Backoff::new());
        loop {
            let request = request();
            let failure = match nodes.send_to_leader(&request, &mut attempts).await {
                Ok((url, response)) if response.is_conclusive() => return Ok((url, response)),
                Ok((url, response)) => match response.error(request.effect()) {
                    failure if failure.is_transient() || attempts.unknown.is_some() => failure,
                    _ => return Ok((url, response)),
                },
                Err(failure) => failure,
            };
            attempts.note(&failure);
            // The next rounds would only repeat what this one has said.
            nodes = nodes.quiet(true);
            let is_safe = request.may_be_repeated() || attempts.unknown.is_none();
            if !is_safe || !self.pause_after(&failure, &mut backoff, deadline).await {
                return Err(attempts.unknown.unwrap_or(failure));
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
        if failure.code() == Some("not_caught_up") {
            self.check_seen(deadline).await;
        }
        let pause = backoff.next();
        // An attempt that is cut short would turn a rejection into an unknown outcome.
        let has_time = Instant::now() + pause + self.timeout / 10 < deadline;
        if has_time {
            sleep(pause).await;
        }
        has_time
    }

    /// The cluster may have started empty, so that no node will ever have the version that was seen.
    pub(crate) async fn check_seen(&self, deadline: Instant) {
        let (seen, mut attempts) = (self.seen(), Attempts::until(deadline));
        if let Ok((_, response)) = self.nodes.quiet(true).send_to_leader(&barrier(), &mut attempts).await {
            let _ = self.adopt(seen, &response);
        }
    }

    /// Makes later reads reflect every write that was acknowledged to anybody before.
    pub(crate) async fn catch_up(&self, deadline: Instant) -> Result<()> {
        let seen = self.seen();
        self.adopt(seen, &self.call(deadline, barrier).await?)
    }

    /// Takes the version of a barrier, even if it is below what was `seen` before it: then that was lost.
    fn adopt(&self, seen: u64, barrier: &Response) -> Result<()> {
        let version = barrier.version(Effect::Read)?;
        if version < seen
            && self.seen.compare_exchange(seen, version, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        {
            self.nodes.notify(&format!(
                "the cluster has gone back from version {seen} to {version}: it has lost data"
            ));
        }
        self.note(version);
        Ok(())
    }
}

/// An empty transaction: a linearizable read of the store's version, in both modes and for any token.
pub fn barrier() -> NodeRequest<'static> {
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
