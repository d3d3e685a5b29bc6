//! `/cluster/members` and `/cluster/leader`: who belongs to a raft cluster, and changes of that by an operator.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::json::parse_strings;
use crate::http::codec::response::{DoneResponse, done, serialized, transferring};
use crate::http::extract::{JsonBody, NoBody, Path};
use crate::http::openapi::errors::{BodyErrors, LeaderErrors, MemberErrors, TokenErrors};
use crate::http::routes::data::conditions;
use crate::http::routes::observe::health::is_false;
use crate::reason::Reason;
use crate::replication::Replication;
use crate::replication::outcome::MemberView;
use crate::replication::raft::Raft;
use crate::replication::status::{ClusterView, ModeStatus, NodeState, Role};

/// The members of a raft cluster.
#[derive(Serialize, ToSchema)]
pub(crate) struct MembersResponse<'a> {
    /// `success`
    status: &'static str,
    node_id: &'a str,
    members: Vec<MemberResponse>,
    /// The newest term that this node knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<u64>,
}

/// A member.
#[derive(Serialize, ToSchema)]
struct MemberResponse {
    node_id: String,
    url: String,
    /// The node's URL for clients.
    client_url: String,
    /// `voter` or `learner`
    kind: &'static str,
    /// `true` for a read replica: a learner that never votes. Absent otherwise.
    #[serde(skip_serializing_if = "is_false")]
    replica: bool,
    is_leader: bool,
    /// The id of the member's data directory: a wiped node comes back as another member.
    storage_id: u64,
    /// The member's state as the leader sees it: `up`, `catching_up` or `down`, or `unknown` without a
    /// leader. Only in the list of members.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<String>,
}

impl MemberResponse {
    fn new(member: MemberView, api: &Api) -> MemberResponse {
        let MemberView { storage_id, node_id, url, is_voter, is_leader, is_replica: replica } = member;
        let kind = if is_voter { "voter" } else { "learner" };
        MemberResponse {
            node_id,
            client_url: api.client_url(&url),
            url,
            kind,
            replica,
            is_leader,
            storage_id,
            state: None,
        }
    }
}

/// The name and state of each node that does not lead. Only the leader hears from all of them.
fn states(api: &Api, status: &ClusterView) -> Vec<(Option<String>, String)> {
    let leader = status.leader.as_deref().filter(|_| status.role != Role::Leader);
    match leader.and_then(|leader| api.leader_view.nodes(leader)) {
        Some(nodes) => nodes
            .into_iter()
            .filter(|node| node.role != "leader")
            .map(|node| (node.node_id, node.state))
            .collect(),
        None => {
            let others = status.nodes.iter().filter(|node| node.role != Role::Leader);
            others.map(|node| (node.node_id.clone(), node.state.as_str().to_owned())).collect()
        }
    }
}

/// All members, as this node knows them.
#[utoipa::path(get, path = "/cluster/members", operation_id = "members", tag = "cluster",
    responses(
        (status = 200, description = "The members", body = MembersResponse),
        (status = 503, description = "`unavailable`: this node runs in quorum mode, or was removed"),
    ))]
pub(crate) async fn members(State(api): State<Arc<Api>>) -> Result<Response, ApiError> {
    let status = api.informed_status().await;
    let mut states = states(&api, &status);
    let with_state = |member: MemberView| {
        // A wiped member and its successor share a name and an address, and have one order in both lists.
        let is_it = |(name, _): &(Option<String>, String)| name.as_ref() == Some(&member.node_id);
        let state = match states.iter().position(is_it) {
            _ if member.is_leader && status.leader.is_some() => NodeState::Up.as_str().to_owned(),
            Some(nth) if !member.is_leader => states.remove(nth).1,
            _ => NodeState::Unknown.as_str().to_owned(),
        };
        MemberResponse { state: Some(state), ..MemberResponse::new(member, &api) }
    };

    // The status is older than the list, so the leader in the list is of this term or a later one.
    let term = match &status.mode {
        ModeStatus::Member(member) => Some(member.term),
        _ => None,
    };
    let members = api.raft()?.current_members().await?.into_iter().map(with_state).collect();
    Ok(serialized(&MembersResponse { status: "success", node_id: &api.node_id, members, term }, 1024))
}

/// The node that is to be a member.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MemberRequest {
    /// The node's address.
    #[schema(example = "10.0.0.7:5000")]
    url: String,
}

/// A node that has become a member.
#[derive(Serialize, ToSchema)]
pub(crate) struct AddedResponse<'a> {
    /// `success`
    status: &'static str,
    node_id: &'a str,
    member: MemberResponse,
}

/// Add a running node that belongs to no cluster yet. Asked of the leader; answered when the node votes, or is a read replica.
#[utoipa::path(post, path = "/cluster/members", operation_id = "add_member", tag = "cluster", request_body = MemberRequest,
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "The node is a voter or a read replica", body = AddedResponse),
        TokenErrors, BodyErrors, LeaderErrors,
        (status = 400, description = "`invalid_request`: no address, a name that another member has, or not a node in raft mode"),
        (status = 409, description = "`already_member`, `wrong_cluster` (it belongs to another), or `removed` (its data must be removed first)"),
        (status = 503, description = "`unavailable`: it cannot be reached, or this node runs in quorum mode"),
        (status = 504, description = "`quorum_timeout`: it does not vote yet; joining continues"),
    ))]
pub(crate) async fn add(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    let MemberRequest { url } = parse_strings(&body, api.bounds())?;
    let member = MemberResponse::new(api.raft()?.add_member(&url).await?, &api);
    Ok(serialized(&AddedResponse { status: "success", node_id: &api.node_id, member }, 128))
}

/// Remove a member for good. Asked of the leader.
///
/// If no majority of the remaining voters responds, the request gets 503 `followers_down`, which names those that are down.
#[utoipa::path(delete, path = "/cluster/members/{node_id}", operation_id = "remove_member", tag = "cluster",
    params(("node_id" = String, Path, description = "The member's name")),
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "The node is no longer a member", body = DoneResponse),
        TokenErrors, MemberErrors,
        (status = 400, description = "`invalid_request`: it is the last that votes"),
    ))]
pub(crate) async fn remove(
    State(api): State<Arc<Api>>,
    Path(node_id): Path<String>,
    NoBody(head): NoBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    api.raft()?.remove_member(&node_id).await?;
    Ok(done(&api.node_id))
}

/// The member that is to lead.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LeaderRequest {
    /// The member's name.
    to: String,
}

/// Transfer the leadership to a member. Asked of the leader.
///
/// If that member is down, or has not caught up within 3 s, the request gets 503 `followers_down`.
#[utoipa::path(post, path = "/cluster/leader", operation_id = "transfer_leadership", tag = "cluster", request_body = LeaderRequest,
    security((), ("cluster_token" = [])),
    responses(
        (status = 200, description = "The transfer is in progress", body = DoneResponse),
        TokenErrors, BodyErrors, MemberErrors,
    ))]
pub(crate) async fn transfer(
    State(api): State<Arc<Api>>,
    JsonBody(head, body): JsonBody,
) -> Result<Response, ApiError> {
    conditions::check_none(&head)?;
    let LeaderRequest { to } = parse_strings(&body, api.bounds())?;
    let term = api.raft()?.transfer_lead(&to).await?;
    Ok(transferring(&api.node_id, term))
}

impl Api {
    /// This node as a member. Only raft mode has members to list or change.
    fn raft(&self) -> Result<&Raft, ApiError> {
        match &self.replication {
            Replication::Raft(raft) => Ok(raft),
            Replication::Leader(_) | Replication::Follower(_) => Err(ApiError::unavailable(
                Reason::FixedMembers,
                "in quorum mode leader and followers are fixed: restart the leader with another list",
            )),
        }
    }
}
