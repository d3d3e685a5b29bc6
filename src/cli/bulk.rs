//! What commands share that send many requests: one node that takes them, found again after a failover, and a progress bar.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_client::raw::random_id;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::CliError;
use super::target::{
    BaseUrl, Effect, NodeRequest, QueryParams, Retry, TIMEOUT_DEFAULT, Target, ask, parse, refused,
};
use crate::wire::{HttpClient, HttpResponse};

/// A request is retried for this many times `--timeout`, so that it outlasts a node that hangs and an election.
const TIMEOUTS_MAX: u32 = 3;
/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Connections to the leader or, in raft mode, to a member that reaches it.
pub(super) struct Session {
    target: Target,
    client: HttpClient,
    /// Locked while the node is looked for, so that requests which fail together look once.
    node: Mutex<Node>,
}

#[derive(Clone)]
pub(super) struct Node {
    pub url: BaseUrl,
    /// No write that was acknowledged before `found_at` has a higher one.
    pub version: u64,
    found_at: Instant,
}

impl Session {
    /// Waits up to `--timeout` for an election to end, but not for a URL at which nothing listens.
    pub(super) async fn open(target: &Target) -> Result<Session, CliError> {
        let deadline = Instant::now() + target.timeout.unwrap_or(TIMEOUT_DEFAULT);
        let node = loop {
            match find_node(target).await {
                Err(CliError::Unavailable(_)) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                found => break found?,
            }
        };
        let mut target = target.clone();
        target.prefer(&node.url);
        Ok(Session { client: target.client()?, target, node: Mutex::new(node) })
    }

    pub(super) async fn node(&self) -> Node {
        self.node.lock().await.clone()
    }

    /// Sends a request that is safe to repeat until a node has done or rejected it. The response may be an error.
    pub(super) async fn send(&self, request: &NodeRequest<'_>) -> Result<HttpResponse, CliError> {
        let deadline = Instant::now() + self.target.timeout.unwrap_or(TIMEOUT_DEFAULT) * TIMEOUTS_MAX;
        let mut unknown = None;
        loop {
            let used = self.node().await;
            let failure = match ask(&self.client, &used.url, request).await {
                Ok(response) if !matches!(response.status, 408 | 421 | 500 | 503 | 504) => {
                    return Ok(response);
                }
                Ok(response) => refused(&response, request.effect()),
                // A gateway has rejected it, and would do so again.
                Err(failure @ (CliError::Failed(_) | CliError::Usage(_))) => {
                    return Err(unknown.unwrap_or(failure));
                }
                Err(failure) => failure,
            };
            if let CliError::UnknownOutcome(_) = failure {
                unknown = Some(failure.clone());
            }
            let mut node = self.node.lock().await;
            if Instant::now() >= deadline {
                return Err(unknown.unwrap_or(failure));
            }
            if node.found_at == used.found_at {
                sleep(RETRY_PAUSE).await;
                *node = find_node(&self.target).await.unwrap_or(Node { found_at: Instant::now(), ..used });
            }
        }
    }

    /// The same for a request that must succeed.
    pub(super) async fn call<T: DeserializeOwned>(&self, request: &NodeRequest<'_>) -> Result<T, CliError> {
        parse(&self.send(request).await?, request.effect())
    }
}

/// An empty transaction is a linearizable read in both modes, which every token may send.
async fn find_node(target: &Target) -> Result<Node, CliError> {
    #[derive(Deserialize)]
    struct Done {
        version: u64,
    }
    let request = NodeRequest::post("/txn", QueryParams::default(), &json!({}))?.retried(Retry::Conditional);
    let (url, response) = target.send_to_leader(&request).await.map_err(|error| match error {
        CliError::UnknownOutcome(text) => CliError::Unavailable(text.lines().take(1).collect()),
        error => error,
    })?;
    let Done { version } = parse(&response, Effect::Read)?;
    Ok(Node { url, version, found_at: Instant::now() })
}

/// A change with an `Idempotency-Key` of its own.
pub(super) fn idempotent(request: NodeRequest<'_>) -> NodeRequest<'_> {
    request.named(Some(random_id()))
}

/// The error of a command that has made some of its changes. Exit codes that promise that nothing was stored do not fit any more.
pub(super) fn stopped_midway(error: CliError, has_changed: bool, state: &str) -> CliError {
    match error.map(|message| format!("{message}\n{state}")) {
        error @ CliError::UnknownOutcome(_) => error,
        error if has_changed => CliError::Failed(error.message().to_owned()),
        error => error,
    }
}

/// Counts keys on standard error if that is a terminal, and leaves nothing behind.
pub(super) fn progress(activity: &'static str, total: Option<u64>) -> ProgressBar {
    let (bar, template) = match total {
        Some(total) => {
            (ProgressBar::new(total), "{prefix} {wide_bar} {human_pos} of {human_len} keys, {eta} left")
        }
        None => (ProgressBar::no_length(), "{prefix} {human_pos} keys"),
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.with_style(style).with_prefix(activity).with_finish(ProgressFinish::AndClear)
}

pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
