//! `/predict/probe`: a write, and a read at a follower soon after its answer. Whoever doubts a prediction makes some.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;

use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::json::{ProbeBody, parse_probe};
use crate::http::codec::query::Query;
use crate::http::codec::response::JsonObject;
use crate::http::openapi::predict_schema::{ProbeRequest, ProbeResponse};
use crate::http::openapi::schema::ErrorResponse;
use crate::replication::outcome::WriteError;
use crate::replication::status::Role;

/// Write a key that is kept for this, and read it at a follower some time after the answer.
#[utoipa::path(post, path = "/predict/probe", operation_id = "probe_staleness", tag = "predict", request_body = ProbeRequest,
    responses(
        (status = 200, description = "The write is on its quorum, and the follower was read", body = ProbeResponse),
        (status = 400, description = "`invalid_request`: nothing was written", body = ErrorResponse),
        (status = 404, description = "`not_found`: there is no such follower; nothing was written", body = ErrorResponse),
        (status = 408, description = "`request_timeout`: the body did not arrive", body = ErrorResponse),
        (status = 413, description = "`too_large`", body = ErrorResponse),
        (status = 415, description = "`unsupported_media_type`", body = ErrorResponse),
        (status = 421, description = "`not_leader`, with `leader`: nothing was written", body = ErrorResponse),
        (status = 503, description = "`unavailable`, with `reason`: nothing was written", body = ErrorResponse),
        (status = 504, description = "`quorum_timeout`: the write did not reach its quorum in time", body = ErrorResponse),
        (status = 507, description = "`store_full`: it would grow the store beyond MAX_STORE_BYTES; nothing was stored", body = ErrorResponse),
    ))]
pub(crate) async fn probe(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.answer(answer_probe(&api, request).await)
}

async fn answer_probe(api: &Api, request: Request) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    let body = api.read_body(&head.headers, body).await?;
    Query::parse(head.uri.query(), &[])?;
    let ProbeBody { follower, after, quorum } = parse_probe(&body, api.bounds(), api.limits.write_timeout)?;
    let status = api.replication.status();
    // In raft mode other members pass writes on, and do not know when the leader has answered.
    if status.role != Role::Leader {
        return Err(WriteError::NotLeader { leader: status.leader }.into());
    }
    api.other_node(&follower)?;
    let probed = api.replication.probe(&api.observer, quorum, follower.clone().into(), after).await;
    let (written, read) = probed?;
    let ms = |duration: Duration| duration.as_micros() as f64 / 1e3;
    let answer = JsonObject::success(128)
        .add("follower", &follower)
        .add("version", &written.version)
        .add("quorum", &written.quorum)
        .add("sent_ms", &read.as_ref().map(|read| ms(read.sent_after)))
        .add("seen_ms", &read.as_ref().map(|read| ms(read.seen_after)))
        .add("stale", &read.map(|read| read.is_stale));
    Ok(answer.add("node_id", &*api.node_id).finish())
}
