//! Holding a lock, and releasing it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Moment;
use super::queue::Queue;
use super::requests::{Creation, transact};
use crate::error::{Result, invalid};
use crate::raw::{Attempts, Nodes, Transport, random_id};
use crate::{Compare, Entry, Lost, Op, TIME_MAX, Txn, Value};

/// The pause after a request that no node could do.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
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

impl LockValue {
    pub(crate) fn parse(value: &Value) -> Option<LockValue> {
        // serde would take an array of two strings too.
        value.parse().ok().filter(|_| value.as_json().starts_with('{'))
    }

    pub(crate) fn of(Entry { key, value, .. }: &Entry) -> Result<LockValue> {
        LockValue::parse(value).ok_or_else(|| {
            invalid(format!(
                "the key {key} is no lock, but holds other data: a lock is an object with the strings \"holder\" and \"id\""
            ))
            .with(|rejection| rejection.code = Some("not_a_lock".into()))
        })
    }
}

/// The outcome of a change that only the holder may make.
pub(super) enum AsHolder {
    /// With this version.
    Done(u64),
    /// For this reason.
    Lost(String),
}

/// A lock, or the wish for one. If one of its futures is dropped, [`Contender::release`] removes all that it has left.
pub struct Contender {
    /// With the caller's timeout, which watches keep.
    pub(super) nodes: Nodes,
    pub(super) name: String,
    pub(super) ttl: Duration,
    pub(super) own: LockValue,
    pub(super) queue: Queue,
    /// The write that takes the lock.
    pub(super) claim: Creation,
    pub(super) has_claimed: bool,
    /// The time at which the request was sent that wrote it last.
    pub(super) written_at: Moment,
    /// The transport over which a holder polls its own key, if it does.
    pub(super) poll_transport: Option<Transport>,
    /// A round has failed and said why. The next ones would only repeat it.
    pub(super) is_quiet: bool,
}

impl Contender {
    /// Without a `holder`, others see the host and the process.
    pub fn new(nodes: &Nodes, name: String, ttl: Duration, holder: Option<String>) -> Contender {
        let holder = holder.unwrap_or_else(|| {
            let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
            format!("{}:{}", host.as_deref().map_or("unknown host", str::trim), std::process::id())
        });
        let (own, ttl) = (LockValue { holder, id: random_id() }, ttl.min(TIME_MAX));
        Contender {
            nodes: nodes.clone(),
            queue: Queue::new(&nodes.within(Contender::timeout_max(ttl)), &name, &own.id, &own.holder, ttl),
            name,
            ttl,
            own,
            claim: Creation::default(),
            has_claimed: false,
            written_at: Moment::now(),
            poll_transport: None,
            is_quiet: false,
        }
    }

    /// A renewal has a third of `ttl`: a dead connection must leave time for another one. Nodes reject a TTL below a second, and need
    /// the time to say so.
    pub fn timeout_max(ttl: Duration) -> Duration {
        ttl.max(Duration::from_secs(1)) / 6
    }

    /// Whom others see as the holder.
    pub fn holder(&self) -> &str {
        &self.own.holder
    }

    /// The comparison that holds as long as the lock is this contender's.
    pub(crate) fn held(&self) -> Compare {
        Compare::value(&self.name, &self.own)
    }

    /// The same, as `/txn` takes it.
    pub fn held_json(&self) -> String {
        json!({"key": self.name, "value": self.own}).to_string()
    }

    pub(crate) fn written_at(&self) -> Moment {
        self.written_at
    }

    pub(super) fn request_nodes(&self) -> Nodes {
        self.nodes.urgent().within(Contender::timeout_max(self.ttl)).quiet(self.is_quiet)
    }

    pub(super) fn put(&self) -> Op {
        Op::put(&self.name, &self.own).ttl(self.ttl)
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
        let (written_at, ttl) = (self.written_at, self.ttl);
        tokio::select! {
            biased;
            () = written_at.aged(ttl / 3) => {}
            () = self.doubted() => {}
        }

        let mut problem = "no node has responded in time".to_owned();
        let renewed = tokio::select! {
            biased;
            () = written_at.aged(ttl * 2 / 3) => Err(problem),
            renewed = self.renew(&mut problem) => renewed,
        };
        match renewed {
            _ if written_at.elapsed() >= ttl => Err(Lost::new(STOPPED, written_at, ttl)),
            renewed => renewed.map_err(|reason| Lost::new(&reason, written_at, ttl)),
        }
    }

    /// Writes the lock again, until that succeeds or it has another holder. `problem` is why it has not succeeded yet.
    async fn renew(&mut self, problem: &mut String) -> Result<(), String> {
        loop {
            let sent_at = Moment::now();
            let renewed = self.as_holder(self.put(), &mut Attempts::default()).await;
            self.is_quiet = renewed.is_err();
            match renewed {
                Ok(AsHolder::Done(_)) => {
                    self.written_at = sent_at;
                    return Ok(());
                }
                Ok(AsHolder::Lost(reason)) => return Err(reason),
                Err(error) => error.first_line().clone_into(problem),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Releases the lock or leaves its queue, and goes on trying for `patience`, but not beyond the TTL. Fails if it turns out that the
    /// lock was lost.
    pub async fn release(&mut self, patience: Duration) -> Result<(), Lost> {
        let (written_at, ttl) = (self.written_at, self.ttl);
        let (is_overdue, give_up_at) = (written_at.elapsed() >= ttl, Instant::now() + patience.min(ttl));
        let mut attempts = Attempts::default();
        for tries in 1.. {
            match self.delete_keys(&mut attempts).await {
                Ok(None | Some(AsHolder::Done(_))) => return Ok(()),
                // After an attempt without a response, that may have been the one to delete it.
                Ok(Some(AsHolder::Lost(_))) if is_overdue || attempts.unknown.is_some() => break,
                Ok(Some(AsHolder::Lost(_))) => return Err(Lost::new(GONE, written_at, ttl)),
                Err(error) if error.is_transient() && Instant::now() < give_up_at => sleep(RETRY_PAUSE).await,
                Err(_) if tries < RELEASE_TRIES => {}
                Err(_) => {
                    let what = if self.queue.ticket().is_some() { "the place in the queue of " } else { "" };
                    self.nodes.notify(&format!(
                        "{what}{} was not given back: it expires within {ttl:?}",
                        self.name
                    ));
                    break;
                }
            }
            self.is_quiet = true;
        }
        if is_overdue { Err(Lost::new(STOPPED, written_at, ttl)) } else { Ok(()) }
    }

    async fn delete_keys(&mut self, attempts: &mut Attempts) -> Result<Option<AsHolder>> {
        self.claim.close(&self.request_nodes()).await?;
        self.queue.leave().await?;
        match self.has_claimed {
            true => self.as_holder(Op::delete(&self.name), attempts).await.map(Some),
            false => Ok(None),
        }
    }

    /// Compares the value, because a version may be another holder's after an empty start.
    pub(super) async fn as_holder(&self, change: Op, attempts: &mut Attempts) -> Result<AsHolder> {
        let mut held = self.held();
        loop {
            let txn = Txn::new().when([held]).then([change.clone()]).otherwise([Op::get(&self.name)]);
            let mut done = transact(&self.request_nodes(), txn, attempts).await?;
            if done.succeeded {
                return Ok(AsHolder::Done(done.version));
            }
            let Some(found) = done.reads.remove(&self.name).flatten() else {
                return Ok(AsHolder::Lost(GONE.into()));
            };
            match LockValue::of(&found) {
                // Somebody has added a field.
                Ok(lock) if lock.id == self.own.id => held = Compare::value(&self.name, found.value),
                Ok(lock) => return Ok(AsHolder::Lost(format!("{} has it", lock.holder))),
                Err(_) => return Ok(AsHolder::Lost("somebody else has it".into())),
            }
        }
    }
}
