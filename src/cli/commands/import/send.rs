//! Sends the batches of an import, several at a time. Each is an idempotent transaction, so a failover neither loses nor repeats one.
//!
//! Every write is a compare-and-swap with the version that its plan rests on, so a lock that is acquired meanwhile is safe too.
//! Only the last try at a key that others keep filling with data is unconditional.
//!
//! Of a key that a file has twice, the last value counts. So a batch waits while another one with one of its keys is in flight.

use std::cell::RefCell;
use std::collections::HashSet;

use ahash::RandomState;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_client::raw::random_id;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::IN_FLIGHT_MAX;
use super::limits::Limits;
use super::plan::{Action, Planner, Step};
use super::spool::{Put, Spool};
use super::tally::Tally;
use crate::cli::CliError;
use crate::cli::bulk::{idempotent, keys, progress, stopped_midway};
use crate::cli::remote::{Effect, NodeRequest, parse};
use crate::store::{Comparison, Expected};

/// Of the compare-and-swap of a key that others write too.
const TRIES_MAX: u32 = 50;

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
    value: &'a RawValue,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
}

impl Sender<'_> {
    pub(super) async fn write(&self, spool: &Spool) -> Result<(), CliError> {
        // If existing keys are kept, the first write of a key stays, which must be its last value.
        let batches: Box<dyn Iterator<Item = _>> = if self.planner.keeps_existing {
            Box::new(spool.batches().rev())
        } else {
            Box::new(spool.batches())
        };
        let (mut batches, hasher) = (batches.fuse(), RandomState::new());
        let (mut in_flight, mut busy_keys) = (FuturesUnordered::new(), HashSet::new());
        let (mut next, mut failure) = (None, None);
        let bar = progress("importing", Some(spool.keys));
        loop {
            if next.is_none() {
                next = batches.next().and_then(|batch| batch.map_err(|error| failure = Some(error)).ok());
            }
            let hashes = Vec::from_iter(next.iter().flatten().map(|put: &Put| hasher.hash_one(&put.key)));
            let is_free =
                in_flight.len() < IN_FLIGHT_MAX && !hashes.iter().any(|hash| busy_keys.contains(hash));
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
        let tally = self.tally.borrow();
        let contended = (tally.contended > 0)
            .then(|| CliError::Failed(format!("{} could not be written", keys(tally.contended))));
        failure
            .or(contended)
            .map_or(Ok(()), |error| Err(stopped_midway(error, tally.written > 0, &tally.state())))
    }

    async fn write_batch(&self, batch: Vec<Put>) -> Result<(), CliError> {
        let count = |(put, step): &(Put, Step)| self.tally.borrow_mut().count(&put.key, step);
        let mut parts = vec![(batch, 1)];
        while let Some((part, tries)) = parts.pop() {
            let steps = self.planner.plan(&part).await?;
            let (writes, others): (Vec<_>, Vec<_>) =
                part.into_iter().zip(steps).partition(|(_, step)| step.action == Action::Write);
            others.iter().for_each(count);
            let is_forced = tries >= TRIES_MAX && matches!(&writes[..], [(_, step)] if step.version > 0);
            if self.try_write(&writes, is_forced).await? {
                if is_forced {
                    let warning = "overwritten, although another client keeps changing it";
                    self.tally.borrow_mut().notes.add(warning, &writes[0].0.key);
                }
                writes.iter().for_each(count);
                continue;
            }
            // In halves, so that a key which changes all the time holds up no other.
            let mut first = Vec::from_iter(writes.into_iter().map(|(put, _)| put));
            match &first[..] {
                [put] if tries >= TRIES_MAX => {
                    let mut tally = self.tally.borrow_mut();
                    tally.contended += 1;
                    tally
                        .notes
                        .add_unwritten("not written, because another client keeps changing it", &put.key);
                }
                [_] => parts.push((first, tries + 1)),
                _ => parts.extend([(first.split_off(first.len() / 2), tries), (first, tries)]),
            }
        }
        Ok(())
    }

    /// Returns false if a key is at another version, and nothing was written.
    async fn try_write(&self, writes: &[(Put, Step)], is_forced: bool) -> Result<bool, CliError> {
        if self.tally.borrow().is_interrupted {
            return Err(CliError::Failed("interrupted".into()));
        }
        self.tally.borrow_mut().unconfirmed += writes.len() as u64;
        let outcome = match writes {
            [] => Ok(true),
            [(put, step)] => self.write_alone(put, (!is_forced).then_some(step.version)).await,
            _ => self.write_together(writes).await,
        };
        if !matches!(outcome, Err(CliError::UnknownOutcome(_))) {
            self.tally.borrow_mut().unconfirmed -= writes.len() as u64;
        }
        outcome
    }

    async fn write_together(&self, writes: &[(Put, Step)]) -> Result<bool, CliError> {
        #[derive(Deserialize)]
        struct Done {
            succeeded: bool,
        }
        let parts = writes.iter().map(|(Put { key, value, ttl }, step)| {
            let comparison =
                Comparison { key: key.as_str().into(), expected: Expected::Version(step.version) };
            let ttl = ttl.map(|ttl| format!("{}ms", ttl.duration().as_millis()));
            (comparison, Operation { op: "write", key, value, ttl })
        });
        let (comparisons, then) = parts.unzip();
        let request =
            NodeRequest::post("/txn", self.planner.acks.query(), &Transaction { comparisons, then })?;
        Ok(self.planner.session.call::<Done>(&idempotent(request)).await?.succeeded)
    }

    /// It may be larger or deeper than a transaction takes. `/write` is preferred, because proxies limit and normalise paths.
    async fn write_alone(
        &self,
        Put { key, value, ttl }: &Put,
        version: Option<u64>,
    ) -> Result<bool, CliError> {
        #[derive(Serialize)]
        struct Body<'a> {
            key: &'a str,
            value: &'a RawValue,
        }
        let query = self.planner.acks.query().with("ttl", *ttl).with("if_version", version);
        let request = match self.limits.fits_write(key, value.get()) {
            true => idempotent(NodeRequest::post("/write", query, &Body { key, value })?),
            false => {
                NodeRequest::Put { key, query, body: value.get().to_owned().into(), retry_key: random_id() }
            }
        };
        match self.planner.session.send(&request).await? {
            response if response.status == 412 => Ok(false),
            response => parse::<IgnoredAny>(&response, Effect::Change).map(|_| true),
        }
    }
}
