//! Sends the batches of a spool, several at a time. Each is an idempotent transaction, so a failover neither loses nor repeats one.
//!
//! Of a key that a file has twice, the last value counts. So a batch waits while another one with one of its keys is in flight.
//! A batch with a delete waits for all before it, so that a reader never lacks both the old key and the new one.

use std::cell::RefCell;
use std::collections::HashSet;

use ahash::RandomState;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::IN_FLIGHT_MAX;
use super::contention::Attempt;
use super::edit::Edit;
use super::limits::Limits;
use super::plan::{OVERWRITTEN, Planner, Step};
use super::spool::Spool;
use super::tally::Tally;
use crate::cli::CliError;
use crate::cli::bulk::progress;
use crate::cli::remote::{Effect, NodeRequest, parse};
use crate::store::{Comparison, Expected, Ttl, Value};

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
#[serde(tag = "op", rename_all = "lowercase")]
enum Operation<'a> {
    Write {
        key: &'a str,
        value: &'a Value,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<String>,
    },
    Delete {
        key: &'a str,
    },
}

/// The response to a write or a transaction.
#[derive(Deserialize)]
struct Done {
    /// Only a transaction has it.
    succeeded: Option<bool>,
    version: u64,
}

/// The version to compare the key with, unless it is overwritten.
fn expected(step: &Step, tries: u32) -> Option<u64> {
    (Attempt::of(step, tries) == Attempt::CompareAndSwap).then_some(step.version)
}

impl Sender<'_> {
    pub(super) async fn write(&self, spool: &Spool, is_reversed: bool) -> Result<(), CliError> {
        let batches: Box<dyn Iterator<Item = _>> =
            if is_reversed { Box::new(spool.batches().rev()) } else { Box::new(spool.batches()) };
        let (mut batches, hasher) = (batches.fuse(), RandomState::new());
        let (mut in_flight, mut busy_keys) = (FuturesUnordered::new(), HashSet::new());
        let (mut next, mut failure) = (None, None);
        let bar = progress("writing", Some(spool.keys));
        loop {
            if next.is_none() {
                next = batches.next().and_then(|batch| batch.map_err(|error| failure = Some(error)).ok());
            }
            let hashes = Vec::from_iter(next.iter().flatten().map(|edit: &Edit| hasher.hash_one(edit.key())));
            let has_delete = next.iter().flatten().any(Edit::is_delete);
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

    async fn write_batch(&self, batch: Vec<Edit>) -> Result<(), CliError> {
        let mut parts = vec![(batch, 1)];
        while let Some((part, tries)) = parts.pop() {
            let steps = self.planner.plan(&part).await?;
            let mut planned = Vec::from_iter(part.into_iter().zip(steps));
            // Only a single key gets a second try, so it was that key which had changed.
            planned.iter_mut().for_each(|(_, step)| step.has_moved = tries > 1);
            if self.try_write(&mut planned, tries).await? {
                continue;
            }

            // In halves, so that a key which changes all the time holds up no other.
            let mut first = Vec::from_iter(planned.into_iter().map(|(edit, _)| edit));
            match first.len() {
                1 => parts.push((first, tries + 1)),
                count => parts.extend([(first.split_off(count / 2), tries), (first, tries)]),
            }
        }
        Ok(())
    }

    /// Makes the planned changes atomically, and counts all keys. Returns false if a key is at another version.
    /// Then nothing was written, and `planned` keeps the changes that are still to be made.
    pub(super) async fn try_write(
        &self,
        planned: &mut Vec<(Edit, Step)>,
        tries: u32,
    ) -> Result<bool, CliError> {
        planned.retain(|(edit, step)| {
            if !step.action.is_change() {
                self.tally.borrow_mut().count(edit.key(), step);
                return false;
            }

            let is_given_up = Attempt::of(step, tries) == Attempt::GiveUp;
            if is_given_up {
                self.tally.borrow_mut().give_up(edit);
            }
            !is_given_up
        });

        let writes = planned.as_slice();
        if self.tally.borrow().is_interrupted {
            return Err(CliError::Failed("interrupted".into()));
        }

        let deletes = writes.iter().filter(|(edit, _)| edit.is_delete()).map(|(edit, _)| edit.key());
        self.tally.borrow_mut().unconfirmed += writes.len() as u64;
        self.tally.borrow_mut().perhaps_deleted.extend(deletes.clone().map(str::to_owned));
        let outcome = match writes {
            [] => return Ok(true),
            [(Edit::Write { key, value, ttl }, step)] => {
                self.write_alone(key, value, *ttl, expected(step, tries)).await
            }
            _ => self.write_together(writes, tries).await,
        };

        let mut tally = self.tally.borrow_mut();
        if !matches!(outcome, Err(CliError::UnknownOutcome(_))) {
            tally.unconfirmed -= writes.len() as u64;
            deletes.for_each(|key| _ = tally.perhaps_deleted.remove(key));
        }
        let Some(version) = outcome? else { return Ok(false) };

        tally.undo.add_idempotent(version, writes.len() as u64);
        for (edit, step) in writes {
            if expected(step, tries).is_none() && step.warning != Some(OVERWRITTEN) {
                tally.notes.add(OVERWRITTEN, edit.key());
            }
            tally.count(edit.key(), step);
        }
        Ok(true)
    }

    /// Returns the last version, unless a comparison has failed.
    async fn write_together(&self, writes: &[(Edit, Step)], tries: u32) -> Result<Option<u64>, CliError> {
        let mut transaction = Transaction { comparisons: Vec::new(), then: Vec::new() };
        for (edit, step) in writes {
            if let Some(version) = expected(step, tries) {
                let comparison = Comparison { key: edit.key().into(), expected: Expected::Version(version) };
                transaction.comparisons.push(comparison);
            }

            transaction.then.push(match edit {
                Edit::Write { key, value, ttl } => {
                    let ttl = ttl.map(|ttl| format!("{}ms", ttl.duration().as_millis()));
                    Operation::Write { key, value, ttl }
                }
                Edit::Delete { key } => Operation::Delete { key },
            });
        }

        let request = NodeRequest::post("/txn", self.planner.options.acks.clone(), &transaction)?;
        let Done { succeeded, version } =
            self.planner.session.call(&self.planner.session.step(request)).await?;
        Ok((succeeded == Some(true)).then_some(version))
    }

    /// It may be larger or deeper than a transaction takes. `/write` is preferred, because proxies limit and normalise paths.
    async fn write_alone(
        &self,
        key: &str,
        value: &Value,
        ttl: Option<Ttl>,
        version: Option<u64>,
    ) -> Result<Option<u64>, CliError> {
        #[derive(Serialize)]
        struct Body<'a> {
            key: &'a str,
            value: &'a Value,
        }
        let query = self.planner.options.acks.clone().with("ttl", ttl).with("if_version", version);
        let request = match self.limits.fits_write(key, value.as_str()) {
            true => self.planner.session.step(NodeRequest::post("/write", query, &Body { key, value })?),
            false => NodeRequest::Put {
                key,
                query,
                body: value.as_str().to_owned().into(),
                retry_key: self.planner.session.step_key(),
            },
        };
        match self.planner.session.send(&request).await? {
            response if response.status == 412 => Ok(None),
            response => parse::<Done>(&response, Effect::Change).map(|done| Some(done.version)),
        }
    }
}
