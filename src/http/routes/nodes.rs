//! `/api/nodes/{node_id}/{*path}`: passes a request to a node of the cluster, because a page may call only the node that served it.
//!
//! The caller gains no right: the target checks the caller's own token, and this node has checked a browser's host. The target is named
//! by the cluster and never by an address, and [`is_relayed`] lists neither this route nor those between nodes.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::{
    ACCEPT, ALLOW, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER,
    VARY, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::Response;
use utoipa::openapi::path::PathItem;

use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::relay::streamed;
use crate::http::codec::response::{EXPIRES_IN, REPLAYED};
use crate::http::extract::{AnyBody, Path};
use crate::http::ids::{HISTORY_ID, IDEMPOTENCY_KEY, RETRY_AGE};
use crate::http::openapi::errors::WriteErrors;
use crate::http::state::RELAYS_MAX;
use crate::reason::Reason;
use crate::replication::status::{ClusterView, Role};
use crate::wire::{Failure, SENDER_HEADER};

/// The route.
pub(crate) const PATH: &str = "/api/nodes/{node_id}/{*path}";

const REQUEST_HEADERS: [HeaderName; 9] = [
    HeaderName::from_static(SENDER_HEADER),
    ACCEPT,
    AUTHORIZATION,
    CONTENT_TYPE,
    HISTORY_ID,
    IDEMPOTENCY_KEY,
    RETRY_AGE,
    IF_MATCH,
    IF_NONE_MATCH,
];
const RESPONSE_HEADERS: [HeaderName; 11] = [
    ALLOW,
    CONTENT_LENGTH,
    CONTENT_TYPE,
    ETAG,
    EXPIRES_IN,
    HISTORY_ID,
    REPLAYED,
    RETRY_AFTER,
    VARY,
    WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
];

/// What the target gets beyond its own timeouts, so that its response comes first.
pub(super) const TIMEOUT_MARGIN: Duration = Duration::from_secs(2);

/// Pass a request to a node of the cluster, and return its response. That node asks for the token if its route needs it.
///
/// The path may have no `.` or `..` segments, and injected faults do not apply. 503 `unreachable` means that nothing was stored:
/// the target is down, or a node of another cluster has its address. A change that may have arrived gets 504. A node relays 64
/// requests at a time; more get 503 `overloaded`.
#[utoipa::path(post, path = "/api/nodes/{node_id}/{*path}", tag = "cluster",
    params(
        ("node_id" = String, Path, description = "The name of a node, or `leader` for the current one"),
        ("path" = String, Path, description = "The path, with slashes: `kv/…`, `read`, `write`, `delete`, `delete_prefix`, `data`, `history`, \
            `faults…`, `config`, `api/status`, `api/load`, `predict…`, `cluster/leader` or `recover`"),
    ),
    request_body = Object,
    responses(
        (status = 200, description = "The response of that node", body = Object),
        WriteErrors,
        (status = 401, description = "`unauthorized`: the route of that node needs CLUSTER_TOKEN"),
        (status = 404, description = "`not_found`: no such node, or the path is not relayed; or that node's own 404"),
    ))]
pub(crate) async fn pass_on(
    State(api): State<Arc<Api>>,
    Path((name, decoded)): Path<(String, String)>,
    AnyBody(head, body): AnyBody,
) -> Result<Response, ApiError> {
    // As it came: in `kv/…` the encoding is a part of the key.
    let path = head.uri.path().splitn(5, '/').nth(4).unwrap_or_default();
    check_path(path, &decoded)?;
    let base = base_url(&api, &name).await?;
    send(&api, &name, &base, path, &head, body).await
}

/// Relays a request to `path` at the node `name`, whose URL is `base`.
pub(super) async fn send(
    api: &Api,
    name: &str,
    base: &str,
    path: &str,
    head: &Parts,
    body: Bytes,
) -> Result<Response, ApiError> {
    let permit = api.relays.clone().try_acquire_owned().map_err(|_| {
        let message = format!("{RELAYS_MAX} requests are being relayed already: nothing was sent, try again");
        ApiError::unavailable(Reason::Overloaded, message)
    })?;
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    // The client's URL parser would turn a backslash into a slash.
    let target = format!("/{}{query}", path.replace('\\', "%5C"));
    let is_read = head.method.is_safe();
    // A probe waits for its write, and then as long again.
    let timeout =
        if is_read { api.limits.read_timeout } else { api.limits.write_timeout * 2 } + TIMEOUT_MARGIN;
    let sent = api
        .relay
        .pass_on(head.method.clone(), (base, &target), only(&head.headers, &REQUEST_HEADERS), body, timeout)
        .await;
    let (status, headers, download) = sent.map_err(|error| unanswered(name, &head.method, error))?;
    let mut response = Response::new(streamed(download, permit));
    (*response.status_mut(), *response.headers_mut()) = (status, only(&headers, &RESPONSE_HEADERS));
    Ok(response)
}

/// The error of a request that was relayed to the node `name`.
pub(super) fn unanswered(name: &str, method: &Method, error: Failure) -> ApiError {
    match error {
        Failure::NoResponse(cause) if !method.is_safe() => ApiError::new(
            Code::QuorumTimeout,
            format!(
                "{name} has not responded, and may have carried the request out: check before you send it again ({cause})"
            ),
        ),
        error => ApiError::unavailable(Reason::Unreachable, format!("{name} cannot be reached: {error}")),
    }
}

/// The description of [`pass_on`], for each method under a name of its own.
pub(crate) fn description() -> PathItem {
    let operation = |method: &str| {
        let mut operation = <__path_pass_on as utoipa::Path>::operation();
        operation.operation_id = Some(format!("relay_{method}"));
        operation.tags = Some(vec!["cluster".to_owned()]);
        operation.request_body.take_if(|_| matches!(method, "get" | "delete"));
        Some(operation)
    };
    let mut item = PathItem::default();
    [item.get, item.post, item.put, item.delete] = ["get", "post", "put", "delete"].map(operation);
    item
}

/// Checks the path after the node's name, as it came and percent-decoded.
fn check_path(path: &str, decoded: &str) -> Result<(), ApiError> {
    if !is_relayed(path) {
        return Err(ApiError::new(
            Code::NotFound,
            format!("/{path} is not relayed: send it to that node itself"),
        ));
    }
    if has_dot_segment(decoded) {
        return Err(ApiError::invalid(
            "a path with . or .. is not relayed: name such a key in read?key=, or in the body of write",
        ));
    }
    Ok(())
}

/// Takes the decoded path, because a proxy between the nodes may decode it before it resolves it.
pub(super) fn has_dot_segment(decoded: &str) -> bool {
    decoded.split(['/', '\\']).any(|segment| matches!(segment, "." | ".."))
}

fn is_relayed(path: &str) -> bool {
    matches!(path.split_once('/'), Some(("kv" | "faults" | "predict", _)))
        || matches!(
            path,
            "read"
                | "write"
                | "delete"
                | "delete_prefix"
                | "data"
                | "history"
                | "faults"
                | "config"
                | "api/status"
                | "api/load"
                | "predict"
                | "cluster/leader"
                | "recover"
        )
}

/// Where this node reaches the node of this name.
async fn base_url(api: &Api, name: &str) -> Result<String, ApiError> {
    let ClusterView { role, leader, .. } = api.replication.status();
    match name {
        "leader" if role == Role::Leader => Ok(own_url(api)),
        "leader" => leader.ok_or_else(|| {
            ApiError::unavailable(Reason::NoLeader, "no leader is known: nothing was sent, try again")
        }),
        _ if name == api.node_id => Ok(own_url(api)),
        _ => Ok(api.node_named(name).await?.to_string()),
    }
}

/// `ADVERTISE` only if a certificate has to match: behind NAT a node may not reach itself there.
fn own_url(api: &Api) -> String {
    if api.security.peer_tls().is_some() {
        return api.advertise.to_string();
    }
    let mut addr = api.addr;
    if addr.ip().is_unspecified() {
        addr.set_ip(if addr.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    format!("http://{addr}")
}

/// The headers of these names, repeated ones included.
pub(super) fn only(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let kept = headers.iter().filter(|(name, _)| names.contains(name));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}
