//! `/config`: the settings of a running leader that may be changed: the write quorum, and the injected delays.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::config::format_duration;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::json::{object, optional_duration};
use crate::http::codec::query::Query;
use crate::http::codec::response::{SuccessStatus, serialized};
use crate::http::extract::{JsonBody, NoBody};
use crate::http::middleware::delayed::check_departure;
use crate::http::openapi::errors::{BodyErrors, TokenErrors};
use crate::http::routes::data::conditions;
use crate::http::server::departure::Departure;
use crate::input::QuorumSize;
use crate::reason::Reason;
use crate::replication::Replication;
use crate::replication::quorum::Leader;

/// Settings of a running leader.
#[derive(Serialize, ToSchema)]
struct ConfigResponse<'a> {
    status: SuccessStatus,
    node_id: &'a str,
    /// Followers that must hold a write before it is acknowledged.
    #[schema(value_type = u64)]
    write_quorum: usize,
    /// The shortest delay before an entry leaves for a follower.
    min_delay: String,
    max_delay: String,
}

/// The settings to change. What is left out stays.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ConfigRequest {
    /// A number of followers, or `"all"`.
    #[schema(value_type = Option<u64>)]
    write_quorum: Option<serde_json::Value>,
    #[schema(example = "0.1ms")]
    min_delay: Option<String>,
    #[schema(example = "1ms")]
    max_delay: Option<String>,
}

impl Api {
    /// This node as a quorum-mode leader. No other has settings that can be changed.
    fn changeable(&self) -> Result<&Arc<Leader>, ApiError> {
        match &self.replication {
            Replication::Leader(leader) => Ok(leader),
            Replication::Follower(follower) => {
                let advice =
                    follower.leader_url().map_or("and knows none".to_owned(), |url| format!("ask {url}"));
                let message =
                    format!("only the leader has these settings, and this node is a follower: {advice}");
                Err(ApiError::unavailable(Reason::NoLeader, message))
            }
            Replication::Raft(_) => Err(ApiError::invalid(
                "in raft mode these settings belong to each node: restart the members one after the other with another \
                 WRITE_QUORUM, or ask for more followers with quorum= on a write",
            )),
        }
    }
}

/// The write quorum and the injected delays that hold now.
#[utoipa::path(get, path = "/config", tag = "cluster",
    responses(
        (status = 200, description = "The settings in effect", body = ConfigResponse),
        (status = 400, description = "`invalid_request`: raft mode has no such settings"),
        (status = 503, description = "`unavailable`: only a leader has them"),
    ))]
pub(crate) async fn config(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    Query::parse(head.uri.query(), &[])?;
    show(&api)
}

fn show(api: &Api) -> Result<Response, ApiError> {
    let leader = api.changeable()?;
    let (min, max) = leader.delays();
    let write_quorum = leader.write_quorum();
    let (min_delay, max_delay) = (format_duration(min), format_duration(max));
    let (status, node_id) = (SuccessStatus::Success, &*api.node_id);
    Ok(serialized(&ConfigResponse { status, node_id, write_quorum, min_delay, max_delay }, 0))
}

/// Change the write quorum or the delays of a running leader. Answered when the change holds.
#[utoipa::path(put, path = "/config", operation_id = "change_config", tag = "cluster", request_body = ConfigRequest,
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "The change is in effect", body = ConfigResponse),
        TokenErrors, BodyErrors,
        (status = 503, description = "`unavailable`: only a leader has them, or too few followers are up to change the quorum"),
    ))]
pub(crate) async fn change(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    let leader = api.changeable()?;
    let ConfigRequest { write_quorum, min_delay, max_delay } = object(&body, api.bounds())?;
    let min_delay = optional_duration("min_delay", min_delay)?;
    let max_delay = optional_duration("max_delay", max_delay)?;
    let delays = || {
        let (min, max) = leader.delays();
        (min_delay.unwrap_or(min), max_delay.unwrap_or(max))
    };
    let (min, max) = delays();
    if min > max || max >= api.limits.write_timeout {
        return Err(ApiError::invalid(format!(
            "min_delay ({}) must not exceed max_delay ({}), which must be below WRITE_TIMEOUT ({}); nothing was changed",
            format_duration(min),
            format_duration(max),
            format_duration(api.limits.write_timeout)
        )));
    }
    let followers = leader.follower_count();
    let write_quorum = write_quorum.map(|wanted| {
        let text = wanted.as_str().map_or_else(|| wanted.to_string(), str::to_owned);
        let size = QuorumSize::parse(&text, 0).map(|size| size.of(followers));
        size.map_err(|_| {
            format!("write_quorum must be a whole number from 1 to {followers}, or \"all\", not {wanted}")
        })
    });
    let write_quorum = write_quorum.transpose()?;
    if let Some(wrong) = write_quorum.filter(|wanted| !(1..=followers).contains(wanted)) {
        let message =
            format!("write_quorum={wrong}: it counts followers, so it must be from 1 to {followers}");
        return Err(ApiError::invalid(message));
    }
    // The quorum first: it is the part that can fail.
    if let Some(wanted) = write_quorum {
        if let Some(start) = leader.wait_for_start(wanted) {
            start.await;
            check_departure(&Departure::of(&head)).await?;
        }
        leader.set_write_quorum(wanted).await?;
    }
    if min_delay.is_some() || max_delay.is_some() {
        // Read again: another request may have changed the one that is not given.
        let (min, max) = delays();
        leader.set_delays(min, max.max(min));
    }
    show(&api)
}
