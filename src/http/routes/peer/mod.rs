//! Messages from other nodes: passes them to `Replication`, and gives refusals their status.

mod stream;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use utoipa::openapi::path::{HttpMethod, OperationBuilder};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::security::SecurityRequirement;
use utoipa::openapi::{ContentBuilder, Object, Ref, Required, ResponseBuilder, ResponsesBuilder};

use crate::http::Api;
use crate::http::codec::body;
use crate::http::codec::error::ApiError;
use crate::http::codec::response::json;
use crate::wire::{
    ADDRESS_HEADER, BUILD_HEADER, Build, MARK_HEADER, PART_HEADER, Part, PeerPath, transfer_time_max,
};

const MARK: HeaderName = HeaderName::from_static(MARK_HEADER);
const ADDRESS: HeaderName = HeaderName::from_static(ADDRESS_HEADER);
const BUILD: HeaderName = HeaderName::from_static(BUILD_HEADER);

/// Handles a POST.
pub(crate) async fn handle(api: Arc<Api>, path: PeerPath, mut request: Request) -> Response {
    // An incompatible sender is rejected before anything is recorded of it.
    if let Err(failure) = check_build(&api, path, request.headers()) {
        return sign(&api, api.refuse(request, failure).await);
    }
    if let Some(address) = request.headers().get(ADDRESS) {
        api.client_urls.record_sender(address.as_bytes());
    }

    // The gate has checked the token under these files, and the body may take long.
    let generation = api.security.peer_generation();
    let offer = stream::offer(&api, path, &mut request);

    // A whole message gets its reply on a stream if the sender offers one, and otherwise in the response.
    let response = match (read_message(&api, request).await, offer) {
        (Ok(Some(message)), Some(offer)) => Ok(stream::accept(&api, (path, generation), offer, message)),
        (Ok(Some(message)), None) => reply(&api, path, message).await.map(|reply| json(reply.into())),
        (Ok(None), _) => Ok(StatusCode::ACCEPTED.into_response()),
        (Err(failure), _) => Err(failure),
    };

    sign(&api, response.into_response())
}

/// Handles a message, however it came. One for `/replicate` goes on to `FollowerNode::replicate` in
/// `replication/quorum/follower/node/messages.rs`.
async fn reply(api: &Api, path: PeerPath, message: Bytes) -> Result<Bytes, ApiError> {
    Ok(api.replication.handle(path, message).await?)
}

/// The message of a POST. `None` for a part that does not complete one.
async fn read_message(api: &Api, request: Request) -> Result<Option<Bytes>, ApiError> {
    let (head, body) = request.into_parts();
    let bytes_max = api.limits.max_peer_body_bytes;
    let announced = body::announced_bytes(&head.headers).unwrap_or_default().min(bytes_max);
    // `HEADER_TIMEOUT` alone would cut off a large message on a slow link, each time that it is sent again.
    let time_limit = api.limits.header_timeout + transfer_time_max(announced);
    let Some(part) = head.headers.get(PART_HEADER) else {
        return body::read(&head.headers, body, bytes_max, time_limit).await.map(Some);
    };
    let body = body::read_text(&head.headers, body, bytes_max, time_limit).await?;
    match Part::parse(part.as_bytes()) {
        None => Err(ApiError::invalid(format!(
            "the header {PART_HEADER} must be three numbers: message/offset/total"
        ))),
        Some(part) if part.total > bytes_max => Err(body::too_large(bytes_max)),
        Some(part) => Ok(api.parts.lock().add(part, &body, bytes_max)),
    }
}

/// Rejects a sender of an incompatible build.
fn check_build(api: &Api, path: PeerPath, headers: &HeaderMap) -> Result<(), ApiError> {
    let build = match headers.get(BUILD) {
        Some(header) => Build::from_header(header.as_bytes()).map_err(ApiError::invalid)?,
        // The manual shows this route without the header. Its entries need a promise, which such a sender cannot get.
        None if path == PeerPath::Replicate => return Ok(()),
        None => Build::default(),
    };
    Ok(api.replication.versions().check_sender(&build)?)
}

/// Adds the mark, the build and the addresses of this node. Every answer to another node has them, even to a wrong token: without the mark the answer would not
/// count as this node's.
pub(crate) fn sign(api: &Api, mut response: Response) -> Response {
    // Read after the message was handled, which may have made this node a member.
    if let Ok(mark) = HeaderValue::try_from(api.replication.mark().to_string()) {
        response.headers_mut().insert(MARK, mark);
    }
    if let Ok(build) = HeaderValue::from_maybe_shared(api.replication.versions().header()) {
        response.headers_mut().insert(BUILD, build);
    }
    if let Ok(address) = HeaderValue::from_maybe_shared(api.client_urls.header()) {
        response.headers_mut().insert(ADDRESS, address);
    }
    response
}

/// A few words on a peer route for `/openapi.json`.
pub(crate) fn operation(path: PeerPath) -> (HttpMethod, OperationBuilder) {
    let summary = match path {
        PeerPath::Replicate => "Entries to store",
        PeerPath::Heartbeat => "A heartbeat of the leader, and who belongs to the cluster",
        PeerPath::Promise => "Follow this epoch and no lower one",
        PeerPath::Snapshot => "A part of a snapshot to install",
        PeerPath::Pull => "A page of this node's store, for a leader that starts",
        PeerPath::Peek => "What this node holds for one key, for a quorum read",
        PeerPath::RaftAppend => "Raft: entries of the log",
        PeerPath::RaftHeartbeat => "Raft: a heartbeat of the leader",
        PeerPath::RaftVote => "Raft: a request for a vote",
        PeerPath::RaftPreVote => "Raft: whether a vote would be given",
        PeerPath::RaftSnapshot => "Raft: a part of a snapshot to install",
        PeerPath::RaftTransfer => "Raft: take over the leadership",
        PeerPath::RaftWrite => "Raft: writes that another node took, for the leader",
        PeerPath::RaftReadIndex => "Raft: up to where the log must be applied to serve a read",
        PeerPath::RaftPeek => "Raft: what this node holds for one key, for a read of several nodes",
        PeerPath::RaftJoin => "Raft: a node that wants to join, or has moved",
        PeerPath::RaftInvite => "Raft: join the cluster of the sender, if this node belongs to none",
        PeerPath::RaftHello => "Raft: who is there, and who asks",
    };
    let statuses = [
        ("200", "Done"),
        ("202", "A part of a message was received (`quorate-part`)"),
        ("400", "`invalid_request`: the message is malformed, or its sender has an incompatible version"),
        ("401", "`unauthorized`: CLUSTER_TOKEN is set and was not sent"),
        (
            "409",
            "`stale_epoch`, `restarted`, `snapshot_discarded`, `incomplete`, `wrong_cluster`, `removed`, `superseded`, `older_copy` or `reverted`: nothing was changed",
        ),
        ("408", "`request_timeout`: the body did not arrive"),
        ("413", "`too_large`"),
        ("415", "`unsupported_media_type`"),
        ("421", "`not_follower`: this node is a leader"),
        ("500", "`internal`"),
        ("503", "`unavailable`"),
    ];
    let upgraded = path.has_stream().then_some(("101", "The reply and later messages follow on a stream"));
    let responses =
        upgraded.into_iter().chain(statuses).fold(ResponsesBuilder::new(), |responses, (status, text)| {
            let schema = (status >= "400").then(|| Ref::from_schema_name("ErrorResponse"));
            let content = ContentBuilder::new().schema(schema).build();
            responses.response(
                status,
                ResponseBuilder::new().description(text).content("application/json", content),
            )
        });
    // Only nodes use these types.
    let any_object = ContentBuilder::new().schema(Some(Object::new())).build();
    let message = RequestBodyBuilder::new()
        .description(Some("The message; `authorization` is checked before it is read"))
        .required(Some(Required::True))
        .content("application/json", any_object)
        .build();
    let operation = OperationBuilder::new()
        .tag("peers")
        .summary(Some(summary))
        .description(Some("Between nodes, not for clients."))
        .operation_id(Some(path.as_str()[1..].replace('/', "_")))
        // Either of them: without CLUSTER_TOKEN a node asks for none.
        .security(SecurityRequirement::default())
        .security(SecurityRequirement::new("cluster_token", Vec::<String>::new()))
        .request_body(Some(message))
        .responses(responses);
    (HttpMethod::Post, operation)
}
