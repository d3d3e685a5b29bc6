//! Sends the batches of an import, several at a time. Each is an idempotent transaction, so a failover neither loses nor repeats one.
//!
//! Of a key that a file has twice, the last value counts. So a batch waits while another one with one of its keys is in flight.

use std::collections::HashSet;

use ahash::RandomState;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::api::Store;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use super::spool::{Put, Spool, store_bytes};
use crate::cli::CliError;
use crate::cli::bulk::{Session, idempotent, keys, progress, stopped_midway};
use crate::cli::commands::kv::AckOptions;
use crate::cli::target::{Effect, NodeRequest, QueryParams, Retry, parse};
use crate::config::format_size;
use crate::store::{Value, present};

/// Enough to hide the round trips and the syncs.
const IN_FLIGHT_MAX: usize = 8;

pub(super) struct Sender<'a> {
    pub session: &'a Session,
    pub acks: &'a AckOptions,
    pub keeps_existing: bool,
}

#[derive(Serialize)]
struct Transaction<'a> {
    #[serde(rename = "if")]
    comparisons: Vec<serde_json::Value>,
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

/// The response of `/read`, or the result of a read in a transaction.
#[derive(Deserialize)]
struct Found {
    #[serde(default, deserialize_with = "present")]
    value: Option<Value>,
}

impl Sender<'_> {
    /// Returns the number of keys that were kept.
    pub(super) async fn write(&self, spool: &Spool) -> Result<u64, CliError> {
        // If existing keys are kept, the first write of a key stays, which must be its last value.
        let batches: Box<dyn Iterator<Item = _>> =
            if self.keeps_existing { Box::new(spool.batches().rev()) } else { Box::new(spool.batches()) };
        let (mut batches, hasher) = (batches.fuse(), RandomState::new());
        let (mut in_flight, mut busy_keys) = (FuturesUnordered::new(), HashSet::new());
        let (mut next, mut failure) = (None, None);
        let (mut written, mut kept, bar) = (0, 0, progress("importing", Some(spool.keys)));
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
                Ok(count) => (written, kept) = (written + count, kept + hashes.len() as u64 - count),
                Err(error @ CliError::UnknownOutcome(_)) => failure = Some(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(kept), |error| {
            let state =
                format!("The import stopped after {written} of {}. It can be run again.", keys(spool.keys));
            Err(stopped_midway(error, written > 0, &state))
        })
    }

    /// Returns the number of keys that were written.
    async fn write_batch(&self, mut batch: Vec<Put>) -> Result<u64, CliError> {
        #[derive(Deserialize)]
        struct Done {
            succeeded: bool,
        }
        loop {
            match &batch[..] {
                [] => return Ok(0),
                [put] => return self.write_alone(put).await,
                _ => {}
            }
            let compared = batch.iter().filter(|_| self.keeps_existing);
            let operations = batch.iter().map(|Put { key, value, ttl }| Operation {
                op: "write",
                key,
                value,
                ttl: ttl.map(|ttl| format!("{}ms", ttl.duration().as_millis())),
            });
            let body = Transaction {
                comparisons: compared.map(|put| json!({"key": put.key, "exists": false})).collect(),
                then: operations.collect(),
            };
            let request = idempotent(NodeRequest::post("/txn", self.acks.query(), &body)?);
            if self.session.call::<Done>(&request).await?.succeeded {
                return Ok(batch.len() as u64);
            }
            let mut held = self.held_bytes(&batch).await?.into_iter();
            batch.retain(|_| held.next().flatten().is_none());
        }
    }

    /// `/write` takes a larger and a deeper value than a transaction does.
    async fn write_alone(&self, Put { key, value, ttl }: &Put) -> Result<u64, CliError> {
        #[derive(Serialize)]
        struct Body<'a> {
            key: &'a str,
            value: &'a RawValue,
        }
        let query = self.acks.query().with("ttl", *ttl).with("if_version", self.keeps_existing.then_some(0));
        let request = idempotent(NodeRequest::post("/write", query, &Body { key, value })?);
        match self.session.send(&request).await? {
            response if response.status == 412 => Ok(0),
            response => parse::<IgnoredAny>(&response, Effect::Change).map(|_| 1),
        }
    }

    /// What each key takes in the store now; `None` if it does not exist. A read does not show a TTL, so that of the file is assumed.
    async fn held_bytes(&self, batch: &[Put]) -> Result<Vec<Option<usize>>, CliError> {
        #[derive(Deserialize)]
        struct Done {
            results: Vec<Found>,
        }
        let size =
            |put: &Put, found: Found| found.value.map(|value| store_bytes(&put.key, value.as_str(), put.ttl));
        let reads = Vec::from_iter(batch.iter().map(|put| json!({"op": "read", "key": put.key})));
        let request = NodeRequest::post("/txn", QueryParams::default(), &json!({"then": reads}))?;
        let response = self.session.send(&request.retried(Retry::ReadOnly)).await?;
        if response.status != 400 {
            let Done { results } = parse(&response, Effect::Read)?;
            return Ok(batch.iter().zip(results).map(|(put, found)| size(put, found)).collect());
        }
        // The values are more than a transaction may read.
        let mut sizes = Vec::new();
        for put in batch {
            let query = QueryParams::default().with("key", Some(&put.key));
            sizes.push(match self.session.send(&NodeRequest::Get { path: "/read", query }).await? {
                response if response.status == 404 => None,
                response => size(put, parse(&response, Effect::Read)?),
            });
        }
        Ok(sizes)
    }

    /// Looks up all keys, those of the last batch first.
    async fn survey(
        &self,
        spool: &Spool,
        mut take: impl FnMut(&Put, Option<usize>) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let bar = progress("comparing", Some(spool.keys));
        let look_up = async |batch: Result<Vec<Put>, CliError>| {
            let batch = batch?;
            self.held_bytes(&batch).await.map(|held| (batch, held))
        };
        let mut surveyed = stream::iter(spool.batches().rev()).map(look_up).buffered(IN_FLIGHT_MAX);
        while let Some((batch, held)) = surveyed.try_next().await? {
            bar.inc(batch.len() as u64);
            batch.iter().zip(held).try_for_each(|(put, held)| take(put, held))?;
        }
        Ok(())
    }

    pub(super) async fn count_existing(&self, spool: &Spool) -> Result<u64, CliError> {
        let mut count = 0;
        let counted = self.survey(spool, |_, held| {
            count += u64::from(held.is_some());
            Ok(())
        });
        counted.await.map(|()| count)
    }

    /// Fails if the keys would take the store beyond its limit.
    pub(super) async fn check_room(&self, spool: &Spool, store: Option<Store>) -> Result<(), CliError> {
        let Some(Store { bytes, max_bytes }) =
            store.filter(|store| store.bytes + spool.store_bytes > store.max_bytes)
        else {
            return Ok(());
        };
        let full = || {
            CliError::Unavailable(format!(
                "the keys do not fit: they take up to {} bytes, the store holds {bytes}, and MAX_STORE_BYTES is {}\n\
                 Nothing was written. Delete keys, or raise the limit on all nodes.",
                spool.store_bytes,
                format_size(max_bytes)
            ))
        };
        // They may still fit if some exist, as after an interrupted import, or are in the file twice. The set of their hashes cannot
        // outgrow the store, whose limit ends the survey.
        let (mut seen, hasher, mut added, mut freed) = (HashSet::new(), RandomState::new(), 0, 0);
        let limit = max_bytes.max(bytes);
        let surveyed = self.survey(spool, |put, held| {
            if seen.insert(hasher.hash_one(&put.key)) && !(self.keeps_existing && held.is_some()) {
                added += store_bytes(&put.key, put.value.get(), put.ttl);
                freed += held.unwrap_or(0);
            }
            if added > limit { Err(full()) } else { Ok(()) }
        });
        surveyed.await?;
        if bytes + added > limit + freed { Err(full()) } else { Ok(()) }
    }
}
