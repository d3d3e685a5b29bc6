//! The lock protocol, which `docs/clients.md` describes for other clients.
//!
//! The lock is a key with a TTL, which is written only if there is none. Its holder writes it again, each time for the whole TTL:
//!
//! ```text
//!  written          written again until a node responds            lost               may expire
//!  ├──────────────────────┼────────────────────────────────────────┼──────────────────────┤
//!  0                   1/3 ttl                                  2/3 ttl                  ttl
//! ```
//!
//! No node lets a key expire early, and the holder counts from before it sent the write. So it has a third of the TTL to stop before
//! another one may begin. This does not hold for a holder that was frozen, or whose machine was. Therefore each holder gets a
//! *fencing token*, the version with which it got the lock: it is above all earlier ones, and a resource that rejects a
//! lower token than it has seen excludes late holders (M. Kleppmann, "How to do distributed locking", 2016).
//!
//! Every request may be repeated, since each names the version that it replaces, and the key says whose it is.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{
    Attempts, BaseUrl, Changes, Effect, NodeRequest, Nodes, QueryParams, Retry, Start, millis, random_id,
};
use crate::error::{Cause, Error, Result, invalid};
use crate::{Entry, Lost};

/// The pause after a request that no node could do.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a watch has failed, or the store was full.
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// Requests to release the lock, at least. Without one that succeeds it expires.
const RELEASE_TRIES: usize = 3;

/// Reasons why a lock is lost.
const STOPPED: &str = "this process was stopped for longer than the TTL";
const GONE: &str = "it has expired, or was deleted";

/// The value of a lock's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockValue {
    pub holder: String,
    /// Identifies this contender.
    pub id: String,
}

/// Whose the lock is after a request.
enum Claim {
    /// The request was done, as this version.
    Done(u64),
    /// An earlier request was done, whose response was lost: the lock is held here, at this version.
    Held(u64),
    Free,
    /// Another one has it, at this version. Without a holder the key is no lock.
    Taken {
        version: u64,
        holder: Option<String>,
    },
}

/// A lock, or the wish for one.
pub struct Contender {
    nodes: Nodes,
    name: String,
    ttl: Duration,
    own: LockValue,
    /// The version of the key while it is held.
    version: u64,
    /// The time at which the request was sent that wrote it last.
    written_at: Instant,
    attempts: Attempts,
}

impl Contender {
    /// Without a `holder`, others see the host and the process.
    pub fn new(nodes: &Nodes, name: String, ttl: Duration, holder: Option<String>) -> Contender {
        let holder = holder.unwrap_or_else(|| {
            let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
            format!("{}:{}", host.as_deref().map_or("unknown host", str::trim), std::process::id())
        });
        let own = LockValue { holder, id: random_id() };
        let nodes = nodes.within(Contender::timeout_max(ttl));
        Contender {
            nodes,
            name,
            ttl,
            own,
            version: 0,
            written_at: Instant::now(),
            attempts: Attempts::default(),
        }
    }

    /// A renewal has a third of `ttl`: a node that does not respond must leave time for another one. Nodes reject a TTL below a second,
    /// and need the time to say so.
    pub fn timeout_max(ttl: Duration) -> Duration {
        ttl.max(Duration::from_secs(1)) / 6
    }

    /// Whom others see as the holder.
    pub fn holder(&self) -> &str {
        &self.own.holder
    }

    /// Until when it counts as held without another renewal.
    pub(crate) fn held_until(&self) -> Instant {
        self.written_at + self.ttl * 2 / 3
    }

    /// Gets the lock and returns its fencing token, or says why not. Without a `deadline`, nodes that have never responded are tried for
    /// `patience`, because their addresses may be wrong.
    pub async fn acquire(&mut self, deadline: Option<Instant>, patience: Duration) -> Result<u64> {
        let (started, mut replaces, mut said) = (Instant::now(), 0, Vec::new());
        let is_over = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        loop {
            let sent_at = Instant::now();
            let (problem, taken_at) = match self.write(replaces).await {
                Ok(Claim::Done(version)) if sent_at.elapsed() < self.ttl / 3 => {
                    (self.version, self.written_at) = (version, sent_at);
                    return Ok(version);
                }
                // It may have been written long ago: written again, it has its whole time.
                Ok(Claim::Done(version) | Claim::Held(version)) => {
                    replaces = version;
                    continue;
                }
                Ok(Claim::Free) => {
                    replaces = 0;
                    continue;
                }
                Ok(Claim::Taken { holder: None, .. }) => {
                    return Err(invalid(format!(
                        "the key {} is no lock, but holds other data: a lock is an object with the strings \"holder\" and \"id\"",
                        self.name
                    )));
                }
                Ok(Claim::Taken { version, holder: Some(holder) }) => {
                    (replaces, self.attempts.unknown) = (0, None);
                    (Error::new(Cause::Conflict, format!("{} is held by {holder}", self.name)), Some(version))
                }
                Err(error) if !error.is_transient() && !error.is(Cause::StoreFull) => return Err(error),
                // Whoever says how long to wait may ask before the nodes are there.
                Err(error)
                    if error.is(Cause::NoConnection)
                        && deadline.is_none()
                        && started.elapsed() >= patience
                        && !self.nodes.has_reached_node()
                        && self.attempts.unknown.is_none() =>
                {
                    return Err(error);
                }
                Err(error) => (error, None),
            };
            if !is_over() {
                self.say_once(&problem, &mut said);
                let pause = async {
                    match taken_at {
                        Some(version) => self.wait_until_free(version).await,
                        None if problem.is(Cause::StoreFull) => sleep(LONG_PAUSE).await,
                        None => sleep(RETRY_PAUSE).await,
                    }
                };
                // Not for ever: a node that is cut off may see no delete, and not say so. It cannot hide that from a write.
                let recheck_at = Instant::now() + self.ttl.clamp(LONG_PAUSE, crate::TIME_MAX);
                let _ =
                    timeout_at(deadline.map_or(recheck_at, |deadline| deadline.min(recheck_at)), pause).await;
            }
            if is_over() {
                // That this attempt has stored nothing says nothing of an earlier one.
                return Err(self.attempts.unknown.clone().unwrap_or(problem));
            }
        }
    }

    /// Says why it waits: once for each holder, and once for each other cause while the holder stays the same.
    fn say_once(&self, problem: &Error, said: &mut Vec<Error>) {
        let is_held = problem.is(Cause::Conflict);
        if said
            .iter()
            .any(|earlier| if is_held { earlier == problem } else { earlier.cause() == problem.cause() })
        {
            return;
        }
        if is_held {
            said.clear();
            self.nodes.notify(&format!("{problem}: waiting"));
        } else {
            self.nodes.notify(&format!("waiting for {}: {}", self.name, problem.first_line()));
        }
        said.push(problem.clone());
    }

    /// Waits until the key is deleted after `version`. Returns earlier if no node can tell.
    async fn wait_until_free(&self, version: u64) {
        let mut changes = Changes::new(&self.nodes, Some(&self.name), None, Start::After(version));
        while let Ok(changes) = changes.round().await {
            if changes.iter().any(|change| change.event == "delete") {
                return;
            }
        }
        sleep(LONG_PAUSE).await;
    }

    /// Renews the lock again and again. Returns once it is lost, or cannot be kept.
    pub async fn keep(&mut self) -> Lost {
        loop {
            if let Err(lost) = self.renew_when_due().await {
                return lost;
            }
        }
    }

    pub(crate) async fn renew_when_due(&mut self) -> Result<(), Lost> {
        sleep_until(self.written_at + self.ttl / 3).await;
        let (woken_at, expires_at) = (Instant::now(), self.written_at + self.ttl);
        let mut problem = "no node has responded in time".to_owned();
        let reason = match timeout_at(self.held_until(), self.renew(&mut problem)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(_)) | Err(_) if woken_at >= expires_at => STOPPED.to_owned(),
            Ok(Err(reason)) => reason,
            Err(_) => problem,
        };
        Err(Lost { reason, expires_at: expires_at.into_std() })
    }

    /// Writes the lock again, until that succeeds or it has another holder. `problem` is why it has not succeeded yet.
    async fn renew(&mut self, problem: &mut String) -> Result<(), String> {
        loop {
            let sent_at = Instant::now();
            match self.write(self.version).await {
                Ok(Claim::Done(version)) => {
                    (self.version, self.written_at) = (version, sent_at);
                    return Ok(());
                }
                Ok(Claim::Held(version)) => self.version = version,
                Ok(Claim::Free) => return Err(GONE.into()),
                Ok(Claim::Taken { holder, .. }) => {
                    return Err(format!("{} has it", holder.as_deref().unwrap_or("somebody else")));
                }
                Err(error) => {
                    error.message().clone_into(problem);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Releases the lock, and goes on trying for `patience`, but not beyond its expiry. Fails if it turns out that it was lost.
    pub async fn release(&mut self, patience: Duration) -> Result<(), Lost> {
        let expires_at = self.written_at + self.ttl.min(crate::TIME_MAX);
        let lost = |reason: &str| Err(Lost { reason: reason.to_owned(), expires_at: expires_at.into_std() });
        let (is_overdue, give_up_at) =
            (Instant::now() >= expires_at, expires_at.min(Instant::now() + patience));
        self.attempts.unknown = None;
        for tries in 1.. {
            match self.change("/delete", self.version, None).await {
                Ok(Claim::Done(_)) => return Ok(()),
                Ok(Claim::Free | Claim::Taken { .. }) if is_overdue || self.attempts.unknown.is_some() => {
                    break;
                }
                Ok(Claim::Free | Claim::Taken { .. }) => return lost(GONE),
                // The last renewal was done, and its response was not waited for.
                Ok(Claim::Held(version)) => self.version = version,
                Err(_) if Instant::now() < give_up_at => sleep(RETRY_PAUSE).await,
                Err(_) if tries < RELEASE_TRIES => {}
                Err(_) => {
                    self.nodes.notify(&format!(
                        "{} was not given back: it expires within {:?}",
                        self.name, self.ttl
                    ));
                    break;
                }
            }
        }
        if is_overdue { lost(STOPPED) } else { Ok(()) }
    }

    /// Writes the lock for its whole TTL, if its key is at `version`; 0: if there is none.
    async fn write(&mut self, version: u64) -> Result<Claim> {
        self.change("/write", version, Some(self.ttl)).await
    }

    async fn change(&mut self, path: &str, version: u64, ttl: Option<Duration>) -> Result<Claim> {
        let query = QueryParams::default().with("if_version", Some(version)).with("ttl", ttl.map(millis));
        let body = match ttl {
            Some(_) => json!({"key": self.name, "value": self.own}),
            None => json!({"key": self.name}),
        };
        let claim = self.send(&NodeRequest::post(path, query, &body)?.retried(Retry::Conditional)).await;
        self.attempts.is_quiet = claim.is_err();
        if claim.as_ref().is_err_and(Error::is_transient) {
            self.nodes.rotate();
        }
        claim
    }

    async fn send(&mut self, request: &NodeRequest<'_>) -> Result<Claim> {
        let (url, response) = self.nodes.send_to_leader(request, &mut self.attempts).await?;
        self.nodes.prefer(&url);
        match response.version(Effect::Change) {
            Ok(version) => Ok(Claim::Done(version)),
            Err(error) => match error.rejection().map(|rejection| (rejection.cause, rejection.version)) {
                Some((Cause::KeyNotFound, _) | (Cause::Conflict, Some(0))) => Ok(Claim::Free),
                Some((Cause::Conflict, Some(version))) => self.find_holder(&url, version).await,
                Some(_) => Err(error),
                None => Err(self.attempts.unknown.insert(error).clone()),
            },
        }
    }

    /// The holder of the lock, as the node sees it that has rejected a request because the key is at `version`.
    async fn find_holder(&self, url: &BaseUrl, version: u64) -> Result<Claim> {
        let query = QueryParams::default().with("key", Some(&self.name)).with("min_version", Some(version));
        let request = NodeRequest::Get { path: "/read", query };
        // It has just responded, so this is an outage.
        let response = self
            .nodes
            .attempt(url, &request, &mut Attempts::default())
            .await
            .map_err(Error::into_unavailable)?;
        let found: Entry = match response.parse(Effect::Read) {
            Err(error) if error.is(Cause::KeyNotFound) => return Ok(Claim::Free),
            found => found?,
        };
        Ok(match found.value.parse::<LockValue>().ok() {
            Some(holding) if holding.id == self.own.id => Claim::Held(found.version),
            holding => Claim::Taken { version: found.version, holder: holding.map(|holding| holding.holder) },
        })
    }
}
