//! Sends the batches of an import, several at a time. Each is an idempotent transaction, so a failover neither loses nor repeats one.
//!
//! Every change is a compare-and-swap with the version that its plan rests on, so a lock that is acquired meanwhile is safe too.
//! Only the last try at a key that others keep filling with data is unconditional.
//!
//! Of a key that a file has twice, the last value counts. So a batch waits while another one with one of its keys is in flight.
//! A batch with a delete waits for all before it, so that a reader never lacks both the old key and the new one.

use std::cell::RefCell;
use std::collections::HashSet;

use ahash::RandomState;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_client::raw::random_id;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::IN_FLIGHT_MAX;
use super::limits::Limits;
use super::plan::{Planner, Step};
use super::spool::{Put, Spool};
use super::tally::Tally;
use crate::cli::CliError;
use crate::cli::bulk::{idempotent, progress};
use crate::cli::remote::{Effect, NodeRequest, parse};
use crate::store::{Comparison, Expected, Ttl, Value};

/// Of the compare-and-swap of a key that others write too.
pub(super) const TRIES_MAX: u32 = 50;

pub(super) struct Sender<'a> {
    pub planner: &'a Planner<'a>,
    pub limits: &'a Limits,
    pub tally: &'a RefCell<Tally>,
}

#[derive(Serialize)]
struct Transaction<'a> {
    #[serde(rename = "if")]
    comparisons: Vec<Comparison>,
    then: Vec<Operation<'a>>,
}

#[derive(Serialize)]
struct Operation<'a> {
    op: &'static str,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
}

/// The version to compare the key with, unless its write is forced.
fn expected(step: &Step, is_last_try: bool) -> Option<u64> {
    if is_last_try && step.has_moved && step.may_be_forced() { None } else { Some(step.version) }
}

impl Sender<'_> {
    pub(super) async fn write(&self, spool: &Spool, is_reversed: bool) -> Result<(), CliError> {
        let batches: Box<dyn Iterator<Item = _>> =
            if is_reversed { Box::new(spool.batches().rev()) } else { Box::new(spool.batches()) };
        let (mut batches, hasher) = (batches.fuse(), RandomState::new());
        let (mut in_flight, mut busy_keys) = (FuturesUnordered::new(), HashSet::new());
        let (mut next, mut failure) = (None, None);
        let bar = progress("importing", Some(spool.keys));
        loop {
            if next.is_none() {
                next = batches.next().and_then(|batch| batch.map_err(|error| failure = Some(error)).ok());
            }
            let hashes = Vec::from_iter(next.iter().flatten().map(|put: &Put| hasher.hash_one(&put.key)));
            let has_delete = next.iter().flatten().any(|put| put.value.is_none());
            let in_flight_max = if has_delete { 1 } else { IN_FLIGHT_MAX };
            let is_free =
                in_flight.len() < in_flight_max && !hashes.iter().any(|hash| busy_keys.contains(hash));
            if let Some(batch) = next.take_if(|_| is_free && failure.is_none()) {
                busy_keys.extend(hashes.iter().copied());
                in_flight.push(async move { (self.write_batch(batch).await, hashes) });
                continue;
            }
            // After a failure too, so that the message can say what was written.
            let Some((result, hashes)) = in_flight.next().await else { break };
            hashes.iter().for_each(|hash| _ = busy_keys.remove(hash));
            bar.inc(hashes.len() as u64);
            match result {
                Ok(()) => {}
                Err(error @ CliError::UnknownOutcome(_)) => failure = Some(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn write_batch(&self, batch: Vec<Put>) -> Result<(), CliError> {
        let mut parts = vec![(batch, 1)];
        while let Some((part, tries)) = parts.pop() {
            let steps = self.planner.plan(&part).await?;
            let (mut writes, others): (Vec<_>, Vec<_>) =
                part.into_iter().zip(steps).partition(|(_, step)| step.action.is_change());
            others.iter().for_each(|(put, step)| self.tally.borrow_mut().count(&put.key, step));
            if let [(_, step)] = &mut writes[..] {
                step.has_moved = tries > 1;
            }
            if self.try_write(&writes, tries >= TRIES_MAX).await? {
                continue;
            }
            // In halves, so that a key which changes all the time holds up no other.
            let mut first = Vec::from_iter(writes.into_iter().map(|(put, _)| put));
            match &first[..] {
                [put] if tries >= TRIES_MAX => self.tally.borrow_mut().give_up(put),
                [_] => parts.push((first, tries + 1)),
                _ => parts.extend([(first.split_off(first.len() / 2), tries), (first, tries)]),
            }
        }
        Ok(())
    }

    /// Counts the changes. Returns false if a key is at another version, and nothing was written.
    pub(super) async fn try_write(&self, writes: &[(Put, Step)], is_last: bool) -> Result<bool, CliError> {
        if self.tally.borrow().is_interrupted {
            return Err(CliError::Failed("interrupted".into()));
        }

        self.tally.borrow_mut().unconfirmed += writes.len() as u64;
        let outcome = match writes {
            [] => Ok(true),
            [(Put { key, value: Some(value), ttl }, step)] => {
                self.write_alone(key, value, *ttl, expected(step, is_last)).await
            }
            _ => self.write_together(writes, is_last).await,
        };

        let mut tally = self.tally.borrow_mut();
        if !matches!(outcome, Err(CliError::UnknownOutcome(_))) {
            tally.unconfirmed -= writes.len() as u64;
        }
        if !outcome? {
            return Ok(false);
        }

        for (put, step) in writes {
            if expected(step, is_last).is_none() {
                tally.notes.add("overwritten, although another client keeps changing it", &put.key);
            }
            tally.count(&put.key, step);
        }
        Ok(true)
    }

    async fn write_together(&self, writes: &[(Put, Step)], is_last: bool) -> Result<bool, CliError> {
        #[derive(Deserialize)]
        struct Done {
            succeeded: bool,
        }
        let mut transaction = Transaction { comparisons: Vec::new(), then: Vec::new() };
        for (Put { key, value, ttl }, step) in writes {
            if let Some(version) = expected(step, is_last) {
                let comparison =
                    Comparison { key: key.as_str().into(), expected: Expected::Version(version) };
                transaction.comparisons.push(comparison);
            }

            let op = if value.is_some() { "write" } else { "delete" };
            let ttl = ttl.map(|ttl| format!("{}ms", ttl.duration().as_millis()));
            transaction.then.push(Operation { op, key, value: value.as_ref(), ttl });
        }

        let request = NodeRequest::post("/txn", self.planner.acks.query(), &transaction)?;
        Ok(self.planner.session.call::<Done>(&idempotent(request)).await?.succeeded)
    }

    /// It may be larger or deeper than a transaction takes. `/write` is preferred, because proxies limit and normalise paths.
    async fn write_alone(
        &self,
        key: &str,
        value: &Value,
        ttl: Option<Ttl>,
        version: Option<u64>,
    ) -> Result<bool, CliError> {
        #[derive(Serialize)]
        struct Body<'a> {
            key: &'a str,
            value: &'a Value,
        }
        let query = self.planner.acks.query().with("ttl", ttl).with("if_version", version);
        let request = match self.limits.fits_write(key, value.as_str()) {
            true => idempotent(NodeRequest::post("/write", query, &Body { key, value })?),
            false => NodeRequest::Put {
                key,
                query,
                body: value.as_str().to_owned().into(),
                retry_key: random_id(),
            },
        };
        match self.planner.session.send(&request).await? {
            response if response.status == 412 => Ok(false),
            response => parse::<IgnoredAny>(&response, Effect::Change).map(|_| true),
        }
    }
}
