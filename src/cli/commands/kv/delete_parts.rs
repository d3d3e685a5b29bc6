//! `quorate delete --in-parts`: a prefix with more keys than one atomic delete takes.

use std::cell::RefCell;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::AckOptions;
use super::deleted::{Deleted, Done, track};
use crate::cli::CliError;
use crate::cli::bulk::{Session, keys, progress, stopped_midway};
use crate::cli::output::print;
use crate::cli::process::interrupt::{self, Progress};
use crate::cli::remote::{Effect, NodeRequest, QueryParams, Target, parse};
use crate::store::{Change, PROBE_PREFIX, Transaction, TransactionOp, is_internal_name};
use crate::wire::DataPage;

/// Keys of the first transaction, and the default of `TXN_OPS_MAX`.
const PART_KEYS_MAX: usize = 128;
/// Keys that are listed at a time.
const PAGE_KEYS: usize = 8 * PART_KEYS_MAX;

struct Deletion<'a> {
    session: Session,
    acks: &'a AckOptions,
    deleted: &'a RefCell<Deleted>,
}

/// `request` is the body of `/delete_prefix` for `prefix`.
pub(super) async fn delete(
    prefix: &str,
    request: &serde_json::Value,
    acks: &AckOptions,
    target: &Target,
    deleted: &RefCell<Deleted>,
) -> Result<(), CliError> {
    let work = async {
        let deletion = Deletion { session: Session::open(target).await?, acks, deleted };
        let result = deletion.run(prefix, request).await;
        result.map_err(|error| stopped_midway(error, deleted.borrow().count > 0, &deleted.borrow().state()))
    };

    let print_summary = |()| {
        let Deleted { count, undo, .. } = &*deleted.borrow();
        print(&if target.json {
            format!("{}\n", json!({"deleted": count, "versions": undo.json()}))
        } else {
            format!("deleted {}\n", keys(*count))
        })
    };
    interrupt::run(deleted, work, print_summary).await
}

impl Deletion<'_> {
    /// The atomic delete comes first, because it may be enough and it checks the token. It comes last too, for the keys that were
    /// written meanwhile.
    async fn run(&self, prefix: &str, body: &serde_json::Value) -> Result<(), CliError> {
        match self.delete_atomically(body).await {
            Err(CliError::Usage(_)) => self.delete_listed(prefix).await?,
            result => return result,
        }
        self.delete_atomically(body).await
    }

    async fn delete_atomically(&self, body: &serde_json::Value) -> Result<(), CliError> {
        let request = self.session.step(NodeRequest::post("/delete_prefix", self.acks.query(), body)?);
        let response = track(self.deleted, self.session.send(&request)).await?;

        let Done { deleted, version } = parse(&response, Effect::Change)?;
        self.count(version, deleted);
        Ok(())
    }

    /// Counts a transaction as soon as it is confirmed, because a signal may end the others of its round.
    fn count(&self, last_version: u64, count: u64) {
        let mut deleted = self.deleted.borrow_mut();
        deleted.count += count;
        deleted.undo.add_idempotent(last_version, count);
    }

    /// Each page is listed while the one before it is deleted.
    async fn delete_listed(&self, prefix: &str) -> Result<(), CliError> {
        let (mut part_keys, bar) = (PART_KEYS_MAX, progress("deleted", None));
        let (mut after, mut page) = (None, self.list(prefix, None).await?);
        loop {
            // The atomic delete knows which of these are a client's.
            let is_meant = |key: &String| !is_internal_name(key) || prefix.starts_with(PROBE_PREFIX);
            let keys = Vec::from_iter(page.data.into_keys().filter(is_meant));
            let deleting = self.delete_keys(keys, &mut part_keys);
            after = page.next.filter(|next| Some(next) > after.as_ref());
            let Some(after) = &after else { return deleting.await };

            let (deleted, next) = tokio::join!(deleting, self.list(prefix, Some(after)));
            page = deleted.and(next)?;
            bar.set_position(self.deleted.borrow().count);
        }
    }

    async fn list(&self, prefix: &str, after: Option<&str>) -> Result<DataPage<IgnoredAny>, CliError> {
        let query = QueryParams::default()
            .with("prefix", Some(prefix))
            .with("keys_only", Some(true))
            .with("limit", Some(PAGE_KEYS))
            .with("after", after)
            .with("min_version", Some(self.session.version));
        self.session.call(&NodeRequest::Get { path: "/data", query }).await
    }

    /// Halves `part_keys` while the node rejects parts.
    async fn delete_keys(&self, mut left: Vec<String>, part_keys: &mut usize) -> Result<(), CliError> {
        while !left.is_empty() {
            let parts = left.chunks(*part_keys).take(PAGE_KEYS / PART_KEYS_MAX);
            let results = futures::future::join_all(parts.clone().map(|part| self.delete_part(part))).await;

            let (mut rejected, mut failure, mut sent) = (Vec::new(), None, 0);
            for (part, result) in parts.zip(results) {
                sent += part.len();
                match result {
                    Ok(true) => {}
                    Ok(false) => rejected.extend_from_slice(part),
                    Err(error @ CliError::UnknownOutcome(_)) => failure = Some(error),
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            failure.map_or(Ok(()), Err)?;

            if !rejected.is_empty() {
                *part_keys /= 2;
            }
            left.splice(..sent, rejected);
        }
        Ok(())
    }

    /// Returns false if the node has rejected the part, and a smaller one may pass its limits.
    async fn delete_part(&self, part: &[String]) -> Result<bool, CliError> {
        #[derive(Deserialize)]
        struct Transacted {
            version: u64,
            results: Vec<OpResult>,
        }
        #[derive(Deserialize)]
        struct OpResult {
            version: Option<u64>,
        }
        let then =
            part.iter().map(|key| TransactionOp::Change { key: key.as_str().into(), change: Change::DELETE });
        let deletes = Transaction { then: then.collect(), ..Transaction::default() };
        let request = self.session.step(NodeRequest::post("/txn", self.acks.query(), &deletes)?);
        let response = track(self.deleted, self.session.send(&request)).await?;
        if matches!(response.status, 400 | 413) && part.len() > 1 {
            return Ok(false);
        }

        let Transacted { version, results } = parse(&response, Effect::Change)?;
        self.count(version, results.iter().filter(|result| result.version.is_some()).count() as u64);
        Ok(true)
    }
}
