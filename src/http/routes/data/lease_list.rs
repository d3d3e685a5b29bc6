//! `/leases`: the leases that a node knows of.

use std::sync::Arc;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::large::SMALL_KEYS_MAX;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::http::codec::response::{SuccessStatus, serialized};
use crate::http::openapi::errors::ServiceErrors;
use crate::http::turns::bulk_turn;
use crate::replication::outcome::{Reads, millis};
use crate::store::LEASE_PREFIX;

/// Leases that are looked at before other requests get their turn.
const LEASES_AT_ONCE: usize = 512;

/// A node's leases, or a page of them.
#[derive(Serialize, ToSchema)]
struct LeasesResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// The leases, in the order of their ids.
    leases: Vec<ListedLease>,
    /// The `after` of the next page, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A lease of `/leases`.
#[derive(Serialize, ToSchema)]
struct ListedLease {
    lease: String,
    ttl_ms: u64,
    /// The time until the lease expires unless it is renewed.
    expires_in_ms: u64,
}

/// The leases as this node knows them. A token with prefixes sees only its own.
#[utoipa::path(get, path = "/leases", operation_id = "list_leases", tag = "store",
    params(
        ("limit" = Option<u64>, Query, minimum = 1, description = "The maximum number of leases"),
        ("after" = Option<String>, Query, description = "Only leases after this one: `next` of the page before"),
    ),
    responses((status = 200, description = "The leases", body = LeasesResponse), ServiceErrors))]
pub(crate) async fn leases(State(api): State<Arc<Api>>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::parse(uri.query(), &["limit", "after"])?;
    let limit = query.number("limit", 1)?.map_or(usize::MAX, |limit| limit as usize);
    let mut after = query.text("after").unwrap_or_default().to_owned();
    api.replication.apply_own_writes(Reads::Prefix(LEASE_PREFIX)).await;
    let (store, caller) = (api.own_store()?, api.caller());

    // A token with prefixes may have to pass all other leases to find its own.
    let visited_max = if caller.is_restricted() { usize::MAX } else { limit };
    if store.count_leases().min(visited_max) > SMALL_KEYS_MAX {
        bulk_turn(usize::MAX).await;
    }

    let _slot = api.listings.slot_if_free();
    let mut leases = Vec::new();
    while leases.len() <= limit {
        let page = store.leases(&after, LEASES_AT_ONCE.min(visited_max.saturating_add(1)));
        let Some(last) = page.last() else { break };
        after = last.to_string();
        leases.extend(page.into_iter().filter(|lease| caller.check_lease(*lease).is_ok()).filter_map(
            |lease| {
                let expires_in_ms = millis(api.machine.time_left(&lease.key())?);
                Some(ListedLease {
                    lease: lease.to_string(),
                    ttl_ms: millis(lease.ttl().duration()),
                    expires_in_ms,
                })
            },
        ));
        tokio::task::yield_now().await;
    }
    let next = (leases.len() > limit).then(|| leases[limit - 1].lease.clone());
    leases.truncate(limit);
    Ok(serialized(&LeasesResponse { status: SuccessStatus::Success, node_id: &api.node_id, leases, next }, 0))
}
