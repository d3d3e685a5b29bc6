//! `/faults`: delays, losses and cuts on the messages between this node and another one, set by hand to see what they cost.
//! They exist only with `ALLOW_FAULTS=1`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::address::PeerUrl;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::json::{object, optional_duration};
use crate::http::codec::response::{DoneResponse, done, serialized};
use crate::http::extract::{JsonBody, NoBody, Path};
use crate::http::openapi::errors::{BodyErrors, TokenErrors};
use crate::http::routes::data::conditions;
use crate::replication::status::{ClusterView, ModeStatus};
use crate::wire::{Cut, Fault, Faults};

/// The faults in effect.
#[derive(Serialize, ToSchema)]
pub(crate) struct FaultsResponse<'a> {
    /// `success`
    status: &'static str,
    node_id: &'a str,
    /// The fault for each other node that this one knows of.
    faults: Vec<FaultResponse>,
}

/// A fault in the messages to one node.
#[derive(Serialize, ToSchema)]
struct FaultResponse {
    node_id: String,
    url: String,
    /// The shortest delay; `null`: as the node is set.
    delay_min_ms: Option<f64>,
    delay_max_ms: Option<f64>,
    /// The share of messages that is lost.
    loss: f64,
    /// `none`, `to`, `from` or `both`
    #[schema(value_type = String)]
    cut: Cut,
}

/// A fault for the messages to a node.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct FaultRequest {
    /// The shortest delay of a message.
    #[schema(example = "5ms")]
    delay_min: Option<String>,
    /// The longest delay of a message.
    #[schema(example = "9ms")]
    delay_max: Option<String>,
    /// The share of messages that is lost, from 0 to 1.
    loss: Option<f64>,
    /// The direction to cut: `none`, `to` (messages are lost), `from` (responses are lost) or `both`.
    #[schema(value_type = Option<String>, example = "none")]
    cut: Option<Cut>,
}

impl FaultRequest {
    /// No delay may reach `limit`.
    fn check(self, limit: Duration) -> Result<Fault, String> {
        let (min, max) = (
            optional_duration("delay_min", self.delay_min)?,
            optional_duration("delay_max", self.delay_max)?,
        );
        let delay = match (min, max) {
            (None, None) => None,
            (Some(min), None) => Some((min, min)),
            (None, Some(max)) => Some((Duration::ZERO, max)),
            (Some(min), Some(max)) => Some((min, max)),
        };
        if let Some((min, max)) = delay
            && (min > max || max >= limit)
        {
            return Err(format!(
                "delay_min must not exceed delay_max, and both must be below WRITE_TIMEOUT ({limit:?})"
            ));
        }
        let loss = self.loss.unwrap_or_default();
        if !(0.0..=1.0).contains(&loss) {
            return Err(format!("loss is the share of messages that is lost, from 0 to 1, not {loss}"));
        }
        Ok(Fault { delay, loss, cut: self.cut.unwrap_or_default() })
    }
}

impl Api {
    /// The faults, if they may be set by hand.
    fn faults(&self) -> Result<&Faults, ApiError> {
        self.faults.as_ref().ok_or_else(|| {
            ApiError::new(Code::NotFound, "faults cannot be set here: start the node with ALLOW_FAULTS=1")
        })
    }

    /// The nodes of `status` other than this one.
    fn others_in(&self, status: &ClusterView) -> Vec<(String, PeerUrl)> {
        let others = status.nodes.iter().filter(|node| node.node_id.as_deref() != Some(&*self.node_id));
        others.filter_map(|node| Some((node.name().to_owned(), PeerUrl::parse(&node.url).ok()?))).collect()
    }

    /// The other nodes that this one knows of, by name.
    fn other_nodes(&self) -> Vec<(String, PeerUrl)> {
        self.others_in(&self.replication.status())
    }

    /// The faults that are in force for nodes of `status`, by their names.
    pub(crate) fn faults_of(&self, status: &ClusterView) -> Vec<(String, Fault)> {
        let Some(faults) = self.faults.as_ref().filter(|faults| faults.has_any()) else {
            return Vec::new();
        };
        let others = self.others_in(status).into_iter();
        others.filter_map(|(name, url)| Some((name, faults.of(&url)?))).collect()
    }

    /// The address of any other node of the cluster. In quorum mode only the leader knows them all.
    pub(crate) async fn node_named(&self, node_id: &str) -> Result<PeerUrl, ApiError> {
        let unknown = match self.other_node(node_id) {
            Err(unknown) if matches!(self.replication.status().mode, ModeStatus::Follower { .. }) => unknown,
            known => return known,
        };
        self.informed_status().await;
        let listed = self.leader_view.find(|node| node.node_id.as_deref().unwrap_or(&node.url) == node_id);
        listed.and_then(|node| PeerUrl::parse(&node.url).ok()).ok_or(unknown)
    }

    /// The address of the node of this name.
    pub(crate) fn other_node(&self, node_id: &str) -> Result<PeerUrl, ApiError> {
        let others = self.other_nodes();
        if let Some((_, url)) = others.iter().find(|(name, _)| name == node_id) {
            return Ok(url.clone());
        }
        let names: Vec<&str> = others.iter().map(|(name, _)| &**name).collect();
        let message =
            format!("this node knows no other one named {node_id:?}; it knows {}", names.join(", "));
        Err(ApiError::new(Code::NotFound, message))
    }
}

/// The faults that were set by hand.
#[utoipa::path(get, path = "/faults", tag = "cluster",
    responses(
        (status = 200, description = "The faults in effect", body = FaultsResponse),
        (status = 404, description = "`not_found`: ALLOW_FAULTS is not set"),
    ))]
pub(crate) async fn faults(State(api): State<Arc<Api>>) -> Result<Response, ApiError> {
    let faults = api.faults()?;
    let ms = |duration: Duration| duration.as_nanos() as f64 / 1e6;
    let faults = api.other_nodes().into_iter().map(|(node_id, url)| {
        let Fault { delay, loss, cut } = faults.of(&url).unwrap_or_default();
        FaultResponse {
            node_id,
            url: url.to_string(),
            delay_min_ms: delay.map(|(min, _)| ms(min)),
            delay_max_ms: delay.map(|(_, max)| ms(max)),
            loss,
            cut,
        }
    });
    Ok(serialized(
        &FaultsResponse { status: "success", node_id: &api.node_id, faults: faults.collect() },
        1024,
    ))
}

/// Delay, lose or cut off the messages to a node. What the body leaves out is as without a fault.
#[utoipa::path(put, path = "/faults/{node_id}", operation_id = "set_fault", tag = "cluster", request_body = FaultRequest,
    params(("node_id" = String, Path, description = "The other node")),
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "The fault applies to all messages from now on", body = DoneResponse),
        TokenErrors, BodyErrors,
        (status = 404, description = "`not_found`: no such node, or ALLOW_FAULTS is not set"),
    ))]
pub(crate) async fn set(
    State(api): State<Arc<Api>>,
    Path(node_id): Path<String>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    let faults = api.faults()?;
    let url = api.other_node(&node_id)?;
    // A longer delay would make every write time out, and a message is given up by then.
    let fault = object::<FaultRequest>(&body, api.bounds())?.check(api.limits.write_timeout)?;
    faults.set(&url, Some(fault));
    tracing::warn!(node_id, "a fault was injected: messages to that node {fault}");
    Ok(done(&api.node_id))
}

/// Remove the fault of a node.
#[utoipa::path(delete, path = "/faults/{node_id}", operation_id = "remove_fault", tag = "cluster",
    params(("node_id" = String, Path, description = "The other node")),
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "Messages to the node are sent as usual", body = DoneResponse),
        TokenErrors,
        (status = 404, description = "`not_found`: no such node, or ALLOW_FAULTS is not set"),
    ))]
pub(crate) async fn remove(
    State(api): State<Arc<Api>>,
    Path(node_id): Path<String>,
    NoBody(head): NoBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    api.faults()?.set(&api.other_node(&node_id)?, None);
    tracing::info!(node_id, "the injected fault is removed");
    Ok(done(&api.node_id))
}

/// Remove all faults.
#[utoipa::path(delete, path = "/faults", operation_id = "remove_all_faults", tag = "cluster",
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "All messages are sent as usual", body = DoneResponse),
        TokenErrors,
        (status = 404, description = "`not_found`: ALLOW_FAULTS is not set"),
    ))]
pub(crate) async fn clear(State(api): State<Arc<Api>>, NoBody(head): NoBody) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    api.faults()?.clear();
    tracing::info!("all injected faults are removed");
    Ok(done(&api.node_id))
}
