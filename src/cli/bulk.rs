//! What commands share that send many requests: the retries of the client library, and a progress bar.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_client::raw::{Attempts, barrier, random_id};
use quorate_client::{Client, Error};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::CliError;
use super::output::remark;
use super::remote::{BaseUrl, Effect, NodeRequest, TIMEOUT_DEFAULT, Target, parse};
use crate::store::Command;
use crate::wire::Response;

/// A request is retried for this many times `--timeout`, so that it outlasts a node that hangs and an election.
const TIMEOUTS_MAX: u32 = 3;

/// Connections to a cluster that has a leader.
pub(super) struct Session {
    client: Client,
    timeout: Duration,
    /// The leader at the start or, in raft mode, a member that reached it.
    pub url: BaseUrl,
    /// No write that was acknowledged before the start has a higher one.
    pub version: u64,
    /// What the key history knows its changes by.
    pub command: Command,
}

#[derive(Deserialize)]
struct Done {
    version: u64,
}

impl Session {
    /// Waits up to `--timeout` for an election to end, but not for a URL at which nothing listens.
    pub(super) async fn open(target: &Target) -> Result<Session, CliError> {
        let (nodes, timeout) =
            (target.nodes()?.believing_gateways(), target.timeout.unwrap_or(TIMEOUT_DEFAULT));
        let (client, deadline) = (Client::of(nodes.clone(), timeout), Instant::now() + timeout);
        let request = barrier();
        let (url, response) = match nodes.send_to_leader(&request, &mut Attempts::default()).await {
            Ok((url, response)) if response.is_success() => (url, response),
            Err(error) if error.is_unconnected() || !error.is_transient() => return Err(error.into()),
            last if Instant::now() >= deadline => last.map_err(Error::into_unavailable)?,
            _ => client.exchange(deadline, || request.clone()).await.map_err(Error::into_unavailable)?,
        };
        let Done { version } = response.parse(Effect::Read)?;
        Ok(Session {
            client,
            timeout,
            url,
            version,
            command: Command { start: version, id: fastrand::u64(..) },
        })
    }

    /// Lets the command start at the present version. Its input may have taken so long that the key history no
    /// longer reaches back to the session's, and would seem to lack steps.
    pub(super) async fn start_now(&mut self) -> Result<(), CliError> {
        let Done { version } = self.call(&barrier()).await?;
        self.command.start = version;
        Ok(())
    }

    /// A new idempotency key, by which the key history knows a change as a step of this command.
    pub(super) fn step_key(&self) -> String {
        format!("{}{}", self.command, random_id())
    }

    pub(super) fn step<'a>(&self, request: NodeRequest<'a>) -> NodeRequest<'a> {
        request.named(Some(self.step_key()))
    }

    /// Sends a request that is safe to repeat until a node has done or rejected it. The response may be an error.
    pub(super) async fn send(&self, request: &NodeRequest<'_>) -> Result<Response, CliError> {
        let deadline = Instant::now() + self.timeout * TIMEOUTS_MAX;
        Ok(self.client.exchange(deadline, || request.clone()).await?.1)
    }

    /// The same for a request that must succeed.
    pub(super) async fn call<T: DeserializeOwned>(&self, request: &NodeRequest<'_>) -> Result<T, CliError> {
        parse(&self.send(request).await?, request.effect())
    }

    pub(super) async fn token(&self) -> Result<Token, CliError> {
        self.call(&NodeRequest::get("/api/whoami")).await
    }
}

/// What the caller may do.
#[derive(Clone, Deserialize)]
pub(super) struct Token {
    pub role: Option<String>,
    /// Empty for all keys.
    pub prefixes: Vec<String>,
}

impl Token {
    /// Whether it may use this key, or all keys with this prefix.
    pub(super) fn covers(&self, key: &str) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The prefixes of the keys below `prefix` that it may use.
    pub(super) fn parts_of(&self, prefix: &str) -> Vec<String> {
        if self.covers(prefix) {
            return vec![prefix.to_owned()];
        }
        self.prefixes.iter().filter(|own| own.starts_with(prefix)).cloned().collect()
    }

    /// For a command that leaves the keys out which it may not use.
    pub(super) fn warn_unless_covers(&self, prefix: &str, verb: &str) {
        if !self.covers(prefix) {
            remark(&format!("the token may {verb} only keys that begin with one of {:?}", self.prefixes));
        }
    }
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

/// The prefix of a tree is plain text like any other, but is mostly meant as a directory.
pub(super) fn warn_of_open_prefix(prefix: &str) {
    if !prefix.is_empty() && !prefix.ends_with('/') {
        remark(&format!("the prefix {prefix:?} does not end in /, and none is added"));
    }
}

/// Shortens what the keys so far begin with, until `key` does too.
pub(super) fn share_prefix(shared: &mut Option<String>, key: &str) {
    let prefix = shared.get_or_insert_with(|| key.to_owned());
    while !key.starts_with(prefix.as_str()) {
        prefix.pop();
    }
}

pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
