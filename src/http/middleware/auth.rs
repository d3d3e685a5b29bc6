//! Who may use which route. It denies by default: a route that [`required`] does not list as open needs `CLUSTER_TOKEN`, so no handler
//! can forget to ask for it.

use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::Response;
use subtle::ConstantTimeEq;

use super::hosts;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::routes::peer;
use crate::observe::REPEATED;
use crate::wire::PeerPath;

/// The sender of a request, by its rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// Anybody who reaches the port. Clients read and write without a token.
    Client,
    /// Somebody who may change the cluster: they have the token, or there is none.
    Operator,
    /// Another node: it has the token, or there is none.
    Peer,
}

/// The rights that an operation needs. `route` is the pattern that the router has matched.
pub(crate) fn required(method: &Method, route: &str) -> Principal {
    let is_read = method == Method::GET || method == Method::HEAD;
    match route {
        "/delete_prefix" => Principal::Client,
        "/write" | "/delete" | "/read" | "/kv/{*key}" | "/txn" | "/data" | "/watch" | "/api/command"
        | "/lease" | "/lease/keep_alive" | "/lease/revoke" | "/predict/probe" => Principal::Client,
        // The node that gets the request checks the token.
        "/api/nodes/{node_id}/{*path}" => Principal::Client,
        "/"
        | "/dashboard/{file}"
        | "/dashboard/{directory}/{file}"
        | "/openapi.json"
        | "/health"
        | "/ready"
        | "/metrics"
        | "/api/status"
        | "/api/status/{node_id}"
        | "/api/logs"
        | "/api/events"
        | "/api/load"
        | "/predict"
        | "/predict/recommend"
        | "/predict/rows"
        | "/faults"
        | "/config"
        | "/cluster/members"
            if is_read =>
        {
            Principal::Client
        }
        _ if PeerPath::of(route).is_some() => Principal::Peer,
        _ => Principal::Operator,
    }
}

/// Without a route, a request only gets to the 404.
fn required_of(request: &Request) -> Principal {
    let route = request.extensions().get::<MatchedPath>();
    route.map_or(Principal::Client, |route| required(request.method(), route.as_str()))
}

/// The rights that a request has shown. One that is denied has those of a client.
pub(super) fn principal(api: &Api, request: &Request) -> Principal {
    let required = required_of(request);
    denial(api, required, request.headers()).map_or(required, |_| Principal::Client)
}

/// The middleware.
pub(crate) async fn authorize(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let required = required_of(&request);
    let Some(failure) = denial(&api, required, request.headers()) else { return next.run(request).await };
    let response = Box::pin(api.refuse(request, failure)).await;
    if required != Principal::Peer {
        return response;
    }
    if response.status() == 401 {
        tracing::warn!(
            target: REPEATED,
            "a message of another node was refused: its CLUSTER_TOKEN is not this node's; give all nodes the same one"
        );
    }
    peer::sign(&api, response)
}

fn denial(api: &Api, required: Principal, headers: &HeaderMap) -> Option<ApiError> {
    let token = api.cluster_token.as_deref().filter(|_| required != Principal::Client);
    if let Some(problem) = token.and_then(|token| check_token(headers, token).err()) {
        let advice = "send `authorization: Bearer <CLUSTER_TOKEN>`; all nodes share one CLUSTER_TOKEN";
        return Some(ApiError::new(Code::Unauthorized, format!("{problem}: {advice}")));
    }
    hosts::rejection(&api.allowed_hosts, headers)
}

fn check_token(headers: &HeaderMap, token: &str) -> Result<(), &'static str> {
    let shown = headers.get(AUTHORIZATION).and_then(|value| bearer(value.as_bytes()));
    let is_same = shown.ok_or("the token is missing")?.ct_eq(token.as_bytes());
    if is_same.into() { Ok(()) } else { Err("the token is not this cluster's") }
}

fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_token_is_the_token() {
        let passes = |value: &str| {
            check_token(&HeaderMap::from_iter([(AUTHORIZATION, value.parse().unwrap())]), "secret").is_ok()
        };
        assert!(passes("Bearer secret") && passes("bearer  secret "));
        for wrong in ["", "secre", "secrets", "Secret", "terces"] {
            assert!(!passes(&format!("Bearer {wrong}")), "{wrong}");
        }
        for wrong in ["", "secret", "Basic secret", "Bearer"] {
            assert!(!passes(wrong), "{wrong}");
        }
    }
}
