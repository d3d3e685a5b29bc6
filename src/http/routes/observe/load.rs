//! `/api/load`: the switch of the load that the leader makes itself.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::http::Api;
use crate::http::Load;
use crate::http::codec::error::ApiError;
use crate::http::codec::json::object;
use crate::http::codec::query::Query;
use crate::http::codec::relay::relay;
use crate::http::codec::response::{SuccessStatus, serialized};
use crate::http::extract::{JsonBody, NoBody};
use crate::http::openapi::errors::{BodyErrors, LeaderErrors, ServiceErrors, TokenErrors};
use crate::http::routes::data::conditions;
use crate::mode::Durability;
use crate::reason::Reason;
use crate::replication::outcome::{MemberError, millis};
use crate::replication::quorum::DurabilityStatus;
use crate::replication::status::{ClusterView, Role};
use crate::wire::RELAYED;

/// The time that the leader has to respond to a follower.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The leader's own load.
#[derive(Serialize, ToSchema)]
struct LoadResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    running: bool,
    /// `memory` or `disk`: what the writes ask for. Raft mode always waits for the disk.
    durability: &'static str,
    /// The rate while it runs. A slow cluster gets fewer.
    writes_per_s: u32,
    /// The time until it ends by itself; null unless it runs.
    #[schema(required = true)]
    ends_in_ms: Option<u64>,
    /// Writes of the current or last run.
    acknowledged: u64,
    /// The writes of that run that were rejected or timed out.
    failed: u64,
}

/// The position of the switch.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LoadRequest {
    running: bool,
    /// `memory` (the default) or `disk`. It also changes a load that runs.
    #[schema(value_type = Option<String>)]
    durability: Option<Durability>,
}

/// Whether the leader makes a load of its own.
#[utoipa::path(get, path = "/api/load", tag = "cluster",
    responses((status = 200, description = "The leader's load", body = LoadResponse), ServiceErrors))]
pub(crate) async fn load(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    Query::parse(head.uri.query(), &[])?;
    let ClusterView { role, leader, .. } = api.replication.status();
    if role == Role::Leader {
        return Ok(show(&api));
    }
    let no_leader = |why: String| {
        ApiError::unavailable(Reason::NoLeader, format!("only the leader makes a load, and {why}"))
    };
    let leader = leader.filter(|_| !head.headers.contains_key(RELAYED));
    let leader = leader.ok_or_else(|| no_leader("none is known".to_owned()))?;
    let relayed =
        relay(&api.relay, (&leader, "/api/load"), &head.headers, "application/json", LEADER_TIMEOUT).await;
    relayed.map_err(|error| no_leader(format!("{leader} does not respond: {error}")))
}

fn show(api: &Api) -> Response {
    let state = api.load.state();
    let response = LoadResponse {
        status: SuccessStatus::Success,
        node_id: &api.node_id,
        running: state.ends_at.is_some(),
        durability: state.durability.as_str(),
        writes_per_s: Load::WRITES_PER_S,
        ends_in_ms: state.ends_at.map(|end| millis(end.saturating_duration_since(Instant::now()))),
        acknowledged: state.acknowledged,
        failed: state.failed,
    };
    serialized(&response, 0)
}

/// Start or stop writes to 64 hidden keys, with each quorum in turn. They end after five minutes, or with the leadership.
///
/// The leader writes 250 times a second, below `_quorate/probe/load/`.
#[utoipa::path(put, path = "/api/load", operation_id = "switch_load", tag = "cluster", request_body = LoadRequest,
    security((), ("cluster_token" = [])),
    responses((status = 200, description = "The load from now on", body = LoadResponse), TokenErrors, BodyErrors, LeaderErrors))]
pub(crate) async fn switch(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    let LoadRequest { running, durability } = object(&body, api.bounds())?;
    let durability = durability.unwrap_or(Durability::Memory);

    if running
        && durability == Durability::Disk
        && let Some(DurabilityStatus::Leader(leader)) = api.replication.durability()
        && leader.disks_up == 0
    {
        return Err(ApiError::invalid("durability=disk needs followers with a disk, and none is up"));
    }

    let ClusterView { role, leader, .. } = api.replication.status();
    match (role, running) {
        (Role::Leader, true) => api.load.start(durability),
        (Role::Leader, false) => api.load.stop(),
        _ => return Err(MemberError::NotLeader { leader }.into()),
    }
    Ok(show(&api))
}
