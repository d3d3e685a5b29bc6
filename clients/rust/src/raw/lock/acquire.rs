//! Waiting for a lock, and taking it.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use super::contender::{AsHolder, RETRY_PAUSE};
use super::requests::{Creation, transact};
use super::{Contender, LockValue, Moment};
use crate::raw::{Attempts, Changes, Effect, NodeRequest, QueryParams, Start, millis};
use crate::{Cause, Compare, Error, Op, Result, Txn};

/// The pause after a watch has failed, or the store was full.
const LONG_PAUSE: Duration = Duration::from_secs(1);

enum Turn {
    /// With this fencing token.
    Acquired(u64),
    /// Until `key`, the lock or a ticket, is deleted after `version`.
    Blocked { holder: Option<String>, key: String, version: u64 },
}

impl Contender {
    /// Gets the lock and returns its fencing token, or says why not. Without a `deadline`, nodes that have never responded are tried for
    /// `patience`, because their addresses may be wrong.
    pub async fn acquire(&mut self, deadline: Option<Instant>, patience: Duration) -> Result<u64> {
        let acquired = self.contend(deadline, patience).await;
        // In an outage it would only overrun the deadline. The ticket expires then.
        if acquired.as_ref().is_err_and(|error| !error.is_transient()) {
            let _ = self.queue.leave().await;
        }
        acquired
    }

    async fn contend(&mut self, deadline: Option<Instant>, patience: Duration) -> Result<u64> {
        let (started, mut said) = (Instant::now(), Vec::new());
        let is_over = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        let is_single_try = is_over();
        loop {
            let is_last = is_over();
            let turn = self.take_turn(is_last).await;
            self.is_quiet = turn.is_err();
            // Not for ever: a node that is cut off may see no delete, and not say so. It cannot hide that from a transaction.
            let recheck_at = Instant::now() + self.ttl.max(LONG_PAUSE);
            let recheck_at = deadline.map_or(recheck_at, |deadline| deadline.min(recheck_at));
            match turn {
                Ok(Turn::Acquired(token)) => return Ok(token),
                Ok(Turn::Blocked { holder, key, version }) => {
                    let state =
                        holder.map_or("has earlier waiters".into(), |holder| format!("is held by {holder}"));
                    let problem = Error::new(Cause::Conflict, format!("{} {state}", self.name));
                    if is_last {
                        return Err(problem);
                    }
                    self.say_once(&problem, &mut said);
                    let _ = timeout_at(recheck_at, self.wait_for_delete(&key, version)).await;
                }
                Err(error) if !error.is_transient() && !error.is(Cause::StoreFull) => return Err(error),
                // Whoever says how long to wait may ask before the nodes are there.
                Err(error)
                    if error.is_unconnected()
                        && deadline.is_none()
                        && started.elapsed() >= patience
                        && !self.nodes.has_reached_node() =>
                {
                    return Err(error);
                }
                // A single try outlasts an election, like any call.
                Err(error) if error.is_transient() && is_single_try && started.elapsed() < patience => {
                    sleep(RETRY_PAUSE).await
                }
                Err(error) => {
                    if !is_over() {
                        self.say_once(&error, &mut said);
                        let pause = if error.is(Cause::StoreFull) { LONG_PAUSE } else { RETRY_PAUSE };
                        let _ = timeout_at(recheck_at, sleep(pause)).await;
                    }
                    if is_over() {
                        // That this attempt has stored nothing says nothing of an earlier one.
                        return Err(self.claim.unknown().unwrap_or(error));
                    }
                }
            }
        }
    }

    /// Takes the lock if it is free and nobody is ahead. The last try ignores the queue, so that a free lock is never reported as held.
    async fn take_turn(&mut self, is_last: bool) -> Result<Turn> {
        loop {
            match self.settle_claim().await? {
                // Otherwise it is found below: written again, it has its whole time.
                Some(token) if self.is_fresh() => return Ok(Turn::Acquired(token)),
                _ => self.queue.stay().await?,
            }
            // A write that fails would store an idempotency record, and in an outage leave its outcome unknown.
            let read = Txn::new().then([Op::get(&self.name)]);
            let mut read = transact(&self.request_nodes(), read, &mut Attempts::default()).await?;
            let lock = read.reads.remove(&self.name).flatten().as_ref().map(LockValue::of).transpose()?;
            if lock.as_ref().is_some_and(|lock| lock.id == self.own.id) {
                self.written_at = Moment::now();
                match self.as_holder(self.put(), &mut Attempts::default()).await? {
                    AsHolder::Done(token) if self.is_fresh() => return Ok(Turn::Acquired(token)),
                    _ => continue,
                }
            }
            let may_join = !is_last && self.queue.may_join();
            let ahead = if is_last || (may_join && lock.is_some()) {
                None
            } else {
                self.queue.ahead(read.version).await?
            };
            match ahead.or_else(|| lock.is_some().then(|| (self.name.clone(), read.version))) {
                Some(_) if may_join => self.queue.join()?,
                // What has kept it out of the queue may rule out the lock too, such as a wrong TTL. That is better known now.
                Some(_) if self.queue.rejection.is_some() && !self.has_claimed => self.prepare_claim()?,
                Some((key, version)) => {
                    return Ok(Turn::Blocked { holder: lock.map(|lock| lock.holder), key, version });
                }
                None => self.prepare_claim()?,
            }
        }
    }

    fn is_fresh(&self) -> bool {
        self.written_at.elapsed() < self.ttl / 3
    }

    fn prepare_claim(&mut self) -> Result<()> {
        let query = QueryParams::default();
        let request = match self.queue.ticket() {
            // Atomically: a ticket that stayed would block the others for its TTL.
            Some(ticket) => {
                let txn =
                    Txn::new().when([Compare::version(&self.name, 0)]).then([self.put(), Op::delete(ticket)]);
                NodeRequest::post("/txn", query, &txn.into_body()?)
            }
            None => {
                let query = query.with("if_version", Some(0)).with("ttl", Some(millis(self.ttl)));
                NodeRequest::post("/write", query, &json!({"key": self.name, "value": self.own}))
            }
        };
        (self.claim, self.has_claimed) = (Creation::of(request?), true);
        Ok(())
    }

    /// Sends the claim, if there is one. Returns the version with which it has written the lock.
    async fn settle_claim(&mut self) -> Result<Option<u64>> {
        /// A write, a transaction, or one of its operations.
        #[derive(Deserialize)]
        struct Done {
            version: Option<u64>,
            results: Option<Vec<Done>>,
        }
        let (response, sent_at) = match self.claim.settle(&self.request_nodes()).await {
            Ok(Some(settled)) => settled,
            // The ticket may be the cause: its delete is one operation too many for `TXN_OPS_MAX=1`.
            Err(error) if error.is(Cause::Invalid) && self.queue.ticket().is_some() => {
                self.queue.give_up(error).await;
                return Ok(None);
            }
            Err(error) if !error.is(Cause::Conflict) => return Err(error),
            _ => return Ok(None),
        };
        let Done { version, results } = response.parse(Effect::Change)?;
        let token = results.map_or(version, |results| results.first()?.version);
        if token.is_some() {
            self.written_at = sent_at;
            self.queue.note_left();
        }
        Ok(token)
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
            if let Some(rejection) = &self.queue.rejection {
                self.nodes.notify(&format!(
                    "waiting for {} out of turn: {}",
                    self.name,
                    rejection.first_line()
                ));
            }
        } else {
            self.nodes.notify(&format!("waiting for {}: {}", self.name, problem.first_line()));
        }
        said.push(problem.clone());
    }

    /// Keeps the ticket until `key` is deleted after `version`. Returns earlier if no node can tell, or the ticket is gone.
    async fn wait_for_delete(&mut self, key: &str, version: u64) {
        let mut changes = Changes::new(&self.nodes, Some(key), None, Start::After(version));
        loop {
            tokio::select! {
                // On a slow link, a renewal is always due.
                biased;
                changes = changes.round(Duration::MAX) => match changes {
                    Ok(changes) if changes.iter().any(|change| change.event == "delete") => return,
                    Ok(_) => {}
                    Err(_) => return sleep(LONG_PAUSE.min(self.ttl / 3)).await,
                },
                () = self.queue.due() => {
                    if self.queue.stay().await.is_err() || self.queue.ticket().is_none() {
                        return;
                    }
                }
            }
        }
    }
}
