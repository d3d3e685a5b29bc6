//! Whether a key has a TTL or a lease, at a node of any release.

use std::sync::PoisonError;
use std::time::Duration;

use serde::Deserialize;

use crate::raw::{Effect, QueryParams, Response};
use crate::read::{Listing, first_key};
use crate::{Cause, Client, Consistency, Entry, Result};

/// What ends a key.
#[derive(Clone)]
pub(crate) enum Lifetime {
    /// With the time that is left.
    Ttl(Duration),
    /// With its id, if the read shows that.
    Lease(Option<String>),
}

/// Of a read, a listing, or an entry of that.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    node_id: String,
    leased: bool,
    lease: Option<String>,
}

impl Client {
    /// `None` for a permanent key.
    pub(crate) async fn lifetime(&self, entry: &Entry, read: &Response) -> Result<Option<Lifetime>> {
        if let Some(left) = entry.ttl {
            return Ok(Some(Lifetime::Ttl(left)));
        }
        let Fields { node_id, leased, lease } = read.parse(Effect::Read)?;
        Ok((leased || self.hides_lease(&node_id, &entry.key).await?).then_some(Lifetime::Lease(lease)))
    }

    /// A node of 0.3.0 tells only in a listing that a key has a lease. Older ones reject the question.
    async fn hides_lease(&self, node_id: &str, key: &str) -> Result<bool> {
        let showing = || self.showing_leases.lock().unwrap_or_else(PoisonError::into_inner);
        if showing().contains(node_id) {
            return Ok(false);
        }
        let query = first_key(key).with("expiry", Some(true));
        let listed = match self.read("/data", &query, Consistency::Session, self.deadline()).await {
            Err(error) if error.is(Cause::Invalid) => return Ok(false),
            listed => listed?,
        };
        if listed.history_id.is_some() {
            let Fields { node_id, .. } = listed.parse(Effect::Read)?;
            showing().insert(node_id);
        }
        Ok(listed.parse::<Listing<Fields>>(Effect::Read)?.data.get(key).is_some_and(|entry| entry.leased))
    }

    /// Looks for a key in each lease that the token may use.
    pub(crate) async fn find_lease(&self, key: &str) -> Result<Option<String>> {
        #[derive(Deserialize)]
        struct Leases {
            leases: Vec<Fields>,
        }
        #[derive(Deserialize)]
        struct Keys {
            keys: Vec<String>,
        }
        // These routes take no `min_version`.
        let all = self.read("/leases", &QueryParams::default(), Consistency::Stale, self.deadline()).await?;
        let Leases { leases } = all.parse(Effect::Read)?;
        for Fields { lease, .. } in leases {
            let query = QueryParams::default().with("lease", lease.as_ref());
            let Keys { keys } = match self.read("/lease", &query, Consistency::Stale, self.deadline()).await {
                Err(error) if error.is(Cause::LeaseNotFound) => continue,
                shown => shown?.parse(Effect::Read)?,
            };
            if keys.iter().any(|held| held == key) {
                return Ok(lease);
            }
        }
        Ok(None)
    }
}
