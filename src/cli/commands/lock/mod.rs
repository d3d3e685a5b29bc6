//! `quorate lock`: runs a command while it holds a lock, so that of many machines one at a time does a thing.
//!
//! The lock is a key with a time to live, which is written only if there is none. Its holder writes it again, each time
//! for the whole time:
//!
//! ```text
//!  written          written again until a node answers          SIGTERM          SIGKILL, may expire
//!  ├──────────────────────┼────────────────────────────────────────┼──────────────────────┤
//!  0                   1/3 ttl                                  2/3 ttl                  ttl
//! ```
//!
//! No node lets a key expire early, and the holder counts from before it sent the write. So the command has ended by the
//! time another one may begin. This does not hold for a holder that was frozen, or whose machine was. Therefore each command gets a
//! *fencing token*, the version with which it got the lock: it is above all earlier ones, and a resource that refuses a
//! lower token than it has seen excludes late holders (M. Kleppmann, "How to do distributed locking", 2016).
//!
//! Every request may be repeated, since each names the version that it replaces, and the key says whose it is.

mod guard;
mod tree;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::watch;
use crate::cli::CliError;
use crate::cli::output::remark;
use crate::cli::target::{
    BaseUrl, Effect, NodeRequest, QueryParams, Retry, TIMEOUT_DEFAULT, Target, is_success, not_understood,
    refused,
};
use crate::node::host_name;
use crate::units::{format_duration, parse_duration};
use crate::wire::HttpResponse;
use guard::GuardedCommand;
pub(crate) use guard::guard;

/// The pause after a request that no node could do.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Requests to give the lock back, at most. Without one that succeeds it expires.
const RELEASE_TRIES: usize = 3;
/// SIGKILL comes this share of `--ttl` before the lock may expire: finding and killing the processes takes time.
const KILL_AHEAD_SHARE: u32 = 20;

/// Reasons why a lock is lost.
const STOPPED: &str = "this process was stopped for longer than --ttl";
const GONE: &str = "it has expired, or was deleted";

/// The part of `--help` about the exit codes of `lock`.
pub(crate) const LOCK_EXIT_CODES: &str = "\
Exit codes: that of the command, 128 + N if signal N has ended it, 126 or 127 if it cannot be run; 6 instead of 0 if the \
lock was lost meanwhile; without the lock 4 not free in time, and as for other commands 2 usage, 5 unavailable, 7 no connection";

/// Arguments of `lock`.
#[derive(Args)]
pub(crate) struct LockArgs {
    /// The name of the lock: a key that has no other use. While the lock is held, `quorate get NAME` prints the holder
    name: String,
    /// For how long nobody else gets the lock after its holder has vanished, from 1s on
    ///
    /// If no node answers for two thirds of that time, the command gets SIGTERM, and SIGKILL just before its end.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    ttl: Duration,
    /// Wait this long for the lock, 0 for one try [default: as long as it takes]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Whom others see as the holder, such as the address of the node that leads [default: the host and the process]
    #[arg(long, value_name = "TEXT")]
    holder: Option<String>,
    #[command(flatten)]
    target: Target,
    /// The command and its arguments, after --. QUORATE_FENCING_TOKEN is a number that grows from holder to holder
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The value of a lock's key.
#[derive(Clone, Serialize, Deserialize)]
struct LockHolder {
    holder: String,
    /// Identifies this attempt.
    id: String,
}

/// The body of a write or a delete.
#[derive(Serialize)]
struct LockChange<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a LockHolder>,
}

/// Whose the lock is after a request.
enum Claim {
    /// The request was done, as this version.
    Done(u64),
    /// An earlier request was done, whose answer was lost: the lock is held here, at this version.
    Held(u64),
    /// Nobody has it.
    Free,
    /// Another one has it, at this version. Without a holder the key is no lock.
    Taken { version: u64, holder: Option<String> },
}

/// A lock, or the wish for one.
pub(crate) struct Lock {
    target: Target,
    name: String,
    ttl: Duration,
    own: LockHolder,
    /// The version of the key while it is held.
    version: u64,
    /// The time at which the request was sent that wrote it last.
    written_at: Instant,
    /// The last request that may have been applied without a response.
    unknown: Option<CliError>,
}

pub(crate) async fn lock(args: LockArgs) -> Result<(), CliError> {
    let LockArgs { name, ttl, wait, holder, target, command } = args;
    if target.json {
        return Err(CliError::Usage("--json: what a lock prints is what its command prints".into()));
    }
    let deadline = wait.map(|wait| Instant::now() + wait);
    let mut lock = Lock::new(name, ttl, holder, target);
    lock.acquire(deadline).await?;
    let mut processes = match GuardedCommand::start(&command, lock.token()) {
        Ok(processes) => processes,
        Err(error) => {
            lock.release().await;
            return Err(error);
        }
    };
    match lock.run(&mut processes).await {
        (0, None) => Ok(()),
        (0, Some(reason)) => Err(CliError::UnknownOutcome(format!(
            "the command has exited with 0, but the lock {} was lost: {reason}\nIt may have stopped early, or run \
             next to another holder: check its work",
            lock.name
        ))),
        (code, _) => Err(CliError::CommandEnded(code, String::new())),
    }
}

impl Lock {
    /// A lock that is not held yet. Without a `holder`, others see the host and the process.
    pub(crate) fn new(name: String, ttl: Duration, holder: Option<String>, mut target: Target) -> Lock {
        let holder = holder.unwrap_or_else(|| {
            format!("{}:{}", host_name().unwrap_or_else(|| "unknown host".into()), std::process::id())
        });
        // A renewal has a third of `ttl`: a node that does not answer must leave time for another one.
        target.timeout = Some(target.timeout.unwrap_or(TIMEOUT_DEFAULT).min(ttl / 6));
        let own = LockHolder { holder, id: format!("{:016x}", fastrand::u64(..)) };
        Lock { target, name, ttl, own, version: 0, written_at: Instant::now(), unknown: None }
    }

    /// Whom others see as the holder.
    pub(crate) fn holder(&self) -> &str {
        &self.own.holder
    }

    /// The fencing token, once it is held.
    pub(crate) fn token(&self) -> u64 {
        self.version
    }

    /// Gets the lock, or says why not.
    pub(crate) async fn acquire(&mut self, deadline: Option<Instant>) -> Result<(), CliError> {
        let (mut replaces, mut waits_for) = (0, String::new());
        loop {
            let sent_at = Instant::now();
            let problem = match self.write(replaces).await {
                Ok(Claim::Done(version)) => {
                    (self.version, self.written_at) = (version, sent_at);
                    return Ok(());
                }
                // It may have been written long ago: written again, it has its whole time.
                Ok(Claim::Held(version)) => {
                    replaces = version;
                    continue;
                }
                Ok(Claim::Free) => {
                    replaces = 0;
                    continue;
                }
                Ok(Claim::Taken { holder: None, .. }) => {
                    let message = format!("the key {} is no lock, but holds other data", self.name);
                    return Err(CliError::Usage(message));
                }
                Ok(Claim::Taken { version, holder: Some(holder) }) => {
                    (replaces, self.unknown) = (0, None);
                    if holder != waits_for && deadline.is_none_or(|deadline| Instant::now() < deadline) {
                        remark(&format!("{} is held by {holder}: waiting", self.name));
                        waits_for.clone_from(&holder);
                    }
                    self.wait_until_free(version, deadline).await;
                    CliError::ConditionFailed(format!("{} is held by {holder}", self.name))
                }
                // Whoever says how long to wait may ask before the nodes are there. Otherwise one that is not there may be a wrong
                // address, unless a node has answered: then it is being restarted.
                Err(error)
                    if matches!(error, CliError::Unavailable(_) | CliError::UnknownOutcome(_))
                        || matches!(error, CliError::NoConnection(_))
                            && (deadline.is_some() || !waits_for.is_empty() || self.unknown.is_some()) =>
                {
                    self.target.urls.rotate_left(1);
                    sleep(RETRY_PAUSE).await;
                    // That this attempt has stored nothing says nothing of an earlier one.
                    self.unknown.clone().unwrap_or(error)
                }
                Err(error) => return Err(error),
            };
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Err(problem);
            }
        }
    }

    /// Waits until the key is deleted after `version`, or may have been.
    async fn wait_until_free(&self, version: u64, deadline: Option<Instant>) {
        // Not for ever: a node that is cut off may see no delete, and not say so. It cannot hide that from a write.
        let recheck_at = Instant::now() + self.ttl;
        let freed = watch::wait_for_delete(&self.target, &self.name, version);
        let _ = timeout_at(deadline.map_or(recheck_at, |deadline| deadline.min(recheck_at)), freed).await;
    }

    /// Keeps the lock until the command ends and releases it, or ends the command if that fails. Returns the command's exit code,
    /// and why the lock was lost, if it was.
    async fn run(&mut self, processes: &mut GuardedCommand) -> (u8, Option<String>) {
        let ended = tokio::select! {
            biased;
            code = processes.wait() => Ok(code),
            lost = self.keep() => Err(lost),
        };
        let Lost { reason, expires_at } = match ended {
            Ok(code) => return (code, self.release().await.map(str::to_owned)),
            Err(lost) => lost,
        };
        processes.signal(Signal::TERM);
        remark(&format!("the lock {} is lost, and its command gets SIGTERM: {reason}", self.name));
        let code = match timeout_at(expires_at - self.ttl / KILL_AHEAD_SHARE, processes.wait()).await {
            Ok(code) => code,
            Err(_) => {
                remark("the command has not ended in time: it gets SIGKILL");
                processes.kill().await
            }
        };
        (code, Some(reason))
    }

    /// Writes the lock again and again. Returns once it is lost, or cannot be kept.
    pub(crate) async fn keep(&mut self) -> Lost {
        let mut problem = String::new();
        loop {
            sleep_until(self.written_at + self.ttl / 3).await;
            let woken_at = Instant::now();
            let (give_up_at, expires_at) = (self.written_at + self.ttl * 2 / 3, self.written_at + self.ttl);
            let reason = match timeout_at(give_up_at, self.renew(&mut problem)).await {
                Ok(Ok(())) => continue,
                Ok(Err(_)) | Err(_) if woken_at >= expires_at => STOPPED.to_owned(),
                Ok(Err(reason)) => reason,
                Err(_) if problem.is_empty() => "no node has answered in time".to_owned(),
                Err(_) => std::mem::take(&mut problem),
            };
            return Lost { reason, expires_at };
        }
    }

    /// Writes the lock again, until that succeeds or it has another holder. `problem` is why it has not succeeded yet.
    async fn renew(&mut self, problem: &mut String) -> Result<(), String> {
        loop {
            let sent_at = Instant::now();
            match self.write(self.version).await {
                Ok(Claim::Done(version)) => {
                    (self.version, self.written_at) = (version, sent_at);
                    problem.clear();
                    return Ok(());
                }
                Ok(Claim::Held(version)) => self.version = version,
                Ok(Claim::Free) => return Err(GONE.into()),
                Ok(Claim::Taken { holder, .. }) => {
                    return Err(format!("{} has it", holder.as_deref().unwrap_or("somebody else")));
                }
                Err(error) => {
                    error.message().clone_into(problem);
                    self.target.urls.rotate_left(1);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Releases the lock. Returns why it was lost, if it turns out that it was.
    pub(crate) async fn release(&mut self) -> Option<&'static str> {
        let overdue = (self.written_at.elapsed() >= self.ttl).then_some(STOPPED);
        self.unknown = None;
        for _ in 0..RELEASE_TRIES {
            match self.delete(self.version).await {
                Ok(Claim::Done(_)) => return None,
                Ok(Claim::Free | Claim::Taken { .. }) => {
                    return overdue.or(self.unknown.is_none().then_some(GONE));
                }
                // The last renewal was done, and its answer was not waited for.
                Ok(Claim::Held(version)) => self.version = version,
                Err(_) => self.target.urls.rotate_left(1),
            }
        }
        remark(&format!("{} was not given back: it expires within {}", self.name, format_duration(self.ttl)));
        overdue
    }

    /// Writes the lock for its whole time, if its key is at `version`; 0: if there is none.
    async fn write(&mut self, version: u64) -> Result<Claim, CliError> {
        let query = QueryParams::default()
            .with("if_version", Some(version))
            .with("ttl", Some(format_duration(self.ttl)));
        let body = LockChange { key: &self.name, value: Some(&self.own) };
        self.send(NodeRequest::post("/write", query, &body)?).await
    }

    async fn delete(&mut self, version: u64) -> Result<Claim, CliError> {
        let query = QueryParams::default().with("if_version", Some(version));
        let body = LockChange { key: &self.name, value: None };
        self.send(NodeRequest::post("/delete", query, &body)?).await
    }

    async fn send(&mut self, request: NodeRequest<'_>) -> Result<Claim, CliError> {
        let request = request.retried(Retry::Conditional);
        let (url, answer) = self.target.send_to_leader_noting(&request, &mut self.unknown).await?;
        let version = |answer: &HttpResponse| {
            #[derive(Deserialize)]
            struct AtVersion {
                version: u64,
            }
            let read: Result<AtVersion, _> = serde_json::from_slice(&answer.body);
            read.map(|at| at.version).map_err(|error| not_understood(answer, &error, Effect::Read))
        };
        if is_success(&answer) {
            self.target.prefer(&url);
            return version(&answer).map(Claim::Done);
        }
        match refused(&answer, Effect::Change) {
            CliError::ConditionFailed(_) => {
                self.target.prefer(&url);
                self.find_holder(url, version(&answer)?).await
            }
            CliError::NoSuchKey(_) => Ok(Claim::Free),
            error @ CliError::UnknownOutcome(_) => Err(self.unknown.insert(error).clone()),
            error => Err(error),
        }
    }

    /// The holder of the lock, as the node sees it that has refused a request because the key is at `version`.
    async fn find_holder(&self, url: BaseUrl, version: u64) -> Result<Claim, CliError> {
        #[derive(Deserialize)]
        struct FoundLock<'a> {
            version: u64,
            #[serde(borrow)]
            value: &'a RawValue,
        }
        if version == 0 {
            return Ok(Claim::Free);
        }
        let query = QueryParams::default().with("key", Some(&self.name)).with("min_version", Some(version));
        let answer = self.target.only(url).get("/read", query).await.map_err(|error| match error {
            // It has just answered.
            CliError::NoConnection(message) => CliError::Unavailable(message),
            error => error,
        })?;
        if !is_success(&answer) {
            return match refused(&answer, Effect::Read) {
                CliError::NoSuchKey(_) => Ok(Claim::Free),
                error => Err(error),
            };
        }
        let found: FoundLock<'_> = serde_json::from_slice(&answer.body)
            .map_err(|error| not_understood(&answer, &error, Effect::Read))?;
        let holding: Option<LockHolder> = serde_json::from_str(found.value.get()).ok();
        Ok(match holding {
            Some(holding) if holding.id == self.own.id => Claim::Held(found.version),
            holding => Claim::Taken { version: found.version, holder: holding.map(|holding| holding.holder) },
        })
    }
}

/// The end of a lock.
pub(crate) struct Lost {
    pub(crate) reason: String,
    /// Nobody else has it before.
    expires_at: Instant,
}
