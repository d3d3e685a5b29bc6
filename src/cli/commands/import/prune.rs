//! `--prune`: the keys below the prefix that the file lacks. They follow the file's keys as deletes.

use std::collections::HashSet;

use serde::de::IgnoredAny;

use super::limits::Limits;
use super::spool::{Put, SpoolWriter};
use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::output::remark;
use crate::cli::remote::{NodeRequest, QueryParams};
use crate::store::{PROBE_PREFIX, is_reserved};
use crate::wire::DataPage;

const PAGE_KEYS: u64 = 5_000;

/// `in_file` has the skipped keys too.
pub(super) async fn add_deletes(
    session: &Session,
    limits: &Limits,
    prefix: &str,
    in_file: &HashSet<String>,
    spool: &mut SpoolWriter,
) -> Result<(), CliError> {
    if !limits.token.covers(prefix) {
        remark(&format!("the token may prune only keys that begin with one of {:?}", limits.token.prefixes));
    }

    let mut after = None;
    loop {
        let query = QueryParams::default()
            .with("prefix", Some(prefix))
            .with("after", after)
            .with("limit", Some(PAGE_KEYS))
            .with("min_version", Some(session.version))
            .with("keys_only", Some(true))
            // A node that does not show leases rejects this.
            .with("expiry", Some(true));
        let page: DataPage<IgnoredAny> = session.call(&NodeRequest::Get { path: "/data", query }).await?;

        for key in page.data.into_keys() {
            if !in_file.contains(&key) && !is_reserved(&key) && !key.starts_with(PROBE_PREFIX) {
                let delete = Put { key, value: None, ttl: None };
                let bytes = limits.check(&delete).map_err(CliError::Usage)?;
                spool.push(delete, bytes).map_err(CliError::Failed)?;
            }
        }

        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
