//! `quorate delete --in-parts`: a prefix with more keys than one atomic delete takes.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::AckOptions;
use crate::cli::CliError;
use crate::cli::bulk::{Session, idempotent, keys, progress, stopped_midway};
use crate::cli::output::print;
use crate::cli::remote::{Effect, NodeRequest, QueryParams, Target, parse};
use crate::store::is_internal_name;
use crate::wire::DataPage;

/// Keys of the first transaction, and the default of `TXN_OPS_MAX`.
const PART_KEYS_MAX: usize = 128;
/// Keys that are listed at a time.
const PAGE_KEYS: usize = 8 * PART_KEYS_MAX;

struct Deletion<'a> {
    session: Session,
    acks: &'a AckOptions,
    deleted: u64,
}

/// `request` is the body of `/delete_prefix` for `prefix`.
pub(super) async fn delete(
    prefix: &str,
    request: &serde_json::Value,
    acks: &AckOptions,
    target: &Target,
) -> Result<(), CliError> {
    let mut deletion = Deletion { session: Session::open(target).await?, acks, deleted: 0 };
    let (result, deleted) = (deletion.run(prefix, request).await, deletion.deleted);
    result.map_err(|error| {
        stopped_midway(
            error,
            deleted > 0,
            &format!("The delete stopped after {}. It can be run again.", keys(deleted)),
        )
    })?;
    print(&if target.json {
        format!("{}\n", json!({"deleted": deleted}))
    } else {
        format!("deleted {}\n", keys(deleted))
    })
}

impl Deletion<'_> {
    /// The atomic delete comes first, because it may be enough and it checks the token. It comes last too, for the keys that were
    /// written meanwhile.
    async fn run(&mut self, prefix: &str, body: &serde_json::Value) -> Result<(), CliError> {
        match self.delete_atomically(body).await {
            Err(CliError::Usage(_)) => self.delete_listed(prefix).await?,
            result => return result,
        }
        self.delete_atomically(body).await
    }

    async fn delete_atomically(&mut self, body: &serde_json::Value) -> Result<(), CliError> {
        #[derive(Deserialize)]
        struct Done {
            deleted: u64,
        }
        let request = idempotent(NodeRequest::post("/delete_prefix", self.acks.query(), body)?);
        self.deleted += self.session.call::<Done>(&request).await?.deleted;
        Ok(())
    }

    async fn delete_listed(&mut self, prefix: &str) -> Result<(), CliError> {
        let (mut after, mut part_keys, bar) = (None, PART_KEYS_MAX, progress("deleted", None));
        loop {
            let query = QueryParams::default()
                .with("prefix", Some(prefix))
                .with("keys_only", Some(true))
                .with("limit", Some(PAGE_KEYS))
                .with("after", after.as_ref())
                .with("min_version", Some(self.session.version));
            let page: DataPage<IgnoredAny> =
                self.session.call(&NodeRequest::Get { path: "/data", query }).await?;
            // The atomic delete knows which of these are a client's.
            let mut left = Vec::from_iter(page.data.into_keys().filter(|key| !is_internal_name(key)));
            while !left.is_empty() {
                let parts = left.chunks(part_keys).take(PAGE_KEYS / PART_KEYS_MAX);
                let results =
                    futures::future::join_all(parts.clone().map(|part| self.delete_part(part))).await;
                let (mut rejected, mut failure, mut sent) = (Vec::new(), None, 0);
                for (part, result) in parts.zip(results) {
                    sent += part.len();
                    match result {
                        Ok(Some(count)) => self.deleted += count,
                        Ok(None) => rejected.extend_from_slice(part),
                        Err(error @ CliError::UnknownOutcome(_)) => failure = Some(error),
                        Err(error) => failure = failure.or(Some(error)),
                    }
                }
                failure.map_or(Ok(()), Err)?;
                if !rejected.is_empty() {
                    part_keys /= 2;
                }
                left.splice(..sent, rejected);
                bar.set_position(self.deleted);
            }
            match page.next {
                Some(next) if after.as_ref().is_none_or(|after| next > *after) => after = Some(next),
                _ => return Ok(()),
            }
        }
    }

    /// Returns the number of keys that it has deleted, or `None` if a smaller part may pass the node's limits.
    async fn delete_part(&self, part: &[String]) -> Result<Option<u64>, CliError> {
        #[derive(Deserialize)]
        struct Done {
            results: Vec<Deleted>,
        }
        #[derive(Deserialize)]
        struct Deleted {
            version: Option<u64>,
        }
        let deletes = Vec::from_iter(part.iter().map(|key| json!({"op": "delete", "key": key})));
        let request = idempotent(NodeRequest::post("/txn", self.acks.query(), &json!({"then": deletes}))?);
        let response = self.session.send(&request).await?;
        if matches!(response.status, 400 | 413) && part.len() > 1 {
            return Ok(None);
        }
        let Done { results } = parse(&response, Effect::Change)?;
        Ok(Some(results.iter().filter(|result| result.version.is_some()).count() as u64))
    }
}
