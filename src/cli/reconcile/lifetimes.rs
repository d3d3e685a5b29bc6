//! Whether a key in the cluster has a TTL or a lease. A transaction does not show that, but a listing does.
//!
//! Both are set by a write, so what is known about a version stays true. The keys are listed once, and only
//! those that were written since are asked about. The listing must come before they are read: one that had
//! expired in between would pass for permanent.

use std::collections::HashMap;

use serde::Deserialize;

use super::spool::Spool;
use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::formats::{has_session, is_held_lock};
use crate::cli::remote::{NodeRequest, QueryParams};
use crate::store::Value;
use crate::wire::DataPage;

/// Up to this many keys are worth one page of a listing, but no more, because the store may have millions.
const FEW_KEYS_MAX: u64 = 500;
/// For so few keys, that page has this many rows for each.
const ROWS_PER_KEY: u64 = 10;
const PAGE_KEYS: u64 = 5_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum Lifetime {
    Permanent,
    /// It has a TTL, or nothing is known.
    MayExpire,
    Leased,
}

impl Lifetime {
    /// What holds a key with this value, if anything does.
    pub(in crate::cli) fn holder(self, json: &str) -> Option<&'static str> {
        if has_session(json) {
            return Some("a session");
        }
        match self {
            Lifetime::Leased => Some("a lease"),
            Lifetime::MayExpire if is_held_lock(json) => Some("a lock"),
            Lifetime::MayExpire | Lifetime::Permanent => None,
        }
    }
}

/// A key in a listing with `expiry`.
#[derive(Deserialize)]
pub(in crate::cli) struct Row {
    /// `None` with `keys_only`.
    pub value: Option<Value>,
    version: u64,
    expires_in_ms: Option<u64>,
    #[serde(default)]
    leased: bool,
}

impl Row {
    pub(in crate::cli) fn lifetime(&self) -> Lifetime {
        match self.expires_in_ms {
            _ if self.leased => Lifetime::Leased,
            Some(_) => Lifetime::MayExpire,
            None => Lifetime::Permanent,
        }
    }
}

#[derive(Default)]
pub(super) struct Lifetimes {
    /// The keys of the spool, and others. It may lack the permanent ones.
    listed: Option<HashMap<String, Row>>,
}

impl Lifetimes {
    /// Lists the keys of a spool, unless that is done or does not pay.
    pub(super) async fn prepare(&mut self, session: &Session, spool: &Spool) -> Result<(), CliError> {
        let Some(prefix) = spool.prefix.as_ref().filter(|_| self.listed.is_none()) else { return Ok(()) };
        if spool.keys > FEW_KEYS_MAX {
            return self.list(session, prefix, |_| ()).await;
        }

        let page = read_page(session, prefix, None, spool.keys * ROWS_PER_KEY, session.version).await?;
        self.listed = page.next.is_none().then(|| page.data.into_iter().collect());
        Ok(())
    }

    /// Lists all keys below `prefix`, and shows each to `see`.
    pub(super) async fn list(
        &mut self,
        session: &Session,
        prefix: &str,
        mut see: impl FnMut(&String),
    ) -> Result<(), CliError> {
        let mut rows = HashMap::new();
        let mut after = None;
        loop {
            let page = read_page(session, prefix, after, PAGE_KEYS, session.version).await?;
            page.data.keys().for_each(&mut see);
            rows.extend(page.data.into_iter().filter(|(_, row)| row.lifetime() != Lifetime::Permanent));

            after = page.next;
            if after.is_none() {
                self.listed = Some(rows);
                return Ok(());
            }
        }
    }

    /// Of a key that was read at this version.
    pub(super) async fn of(&self, session: &Session, key: &str, version: u64) -> Result<Lifetime, CliError> {
        let of_row = |row: &Row| {
            if row.version == version || row.leased { row.lifetime() } else { Lifetime::MayExpire }
        };
        if let Some(listed) = &self.listed
            && version <= session.version
        {
            return Ok(listed.get(key).map_or(Lifetime::Permanent, of_row));
        }

        // In a box: each key of a batch has such a future, and few come here.
        let page = Box::pin(read_page(session, key, None, 1, version)).await?;
        Ok(page.data.get(key).map_or(Lifetime::MayExpire, of_row))
    }
}

async fn read_page(
    session: &Session,
    prefix: &str,
    after: Option<String>,
    limit: u64,
    min_version: u64,
) -> Result<DataPage<Row>, CliError> {
    let query = listing(prefix, after, limit, min_version).with("keys_only", Some(true));
    session.call(&NodeRequest::Get { path: "/data", query }).await
}

/// The query of `/data` for a page of [`Row`]s.
pub(in crate::cli) fn listing(
    prefix: &str,
    after: Option<String>,
    limit: u64,
    min_version: u64,
) -> QueryParams {
    QueryParams::default()
        .with("prefix", Some(prefix))
        .with("after", after)
        .with("limit", Some(limit))
        .with("min_version", Some(min_version))
        .with("expiry", Some(true))
}
