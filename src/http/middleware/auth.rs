//! Who may use which route. It denies by default: a route that [`required`] does not list is for operators alone, so no handler can
//! forget to ask. Which keys a caller may use is in [`super::caller`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};

use super::caller::{CURRENT, Caller};
use super::hosts;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code, sent_status};
use crate::http::routes::peer;
use crate::http::server::connection::Origin;
use crate::observe::{AUDIT, REPEATED};
use crate::security::{Channel, Grant, Role};
use crate::wire::{CHECK_HEADER, NODE_HEADER, PeerPath, Refusal, RefusalKind, RefusalReason, SENDER_HEADER};

const SENDER: HeaderName = HeaderName::from_static(SENDER_HEADER);

/// The sender of a request, by its rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// Anybody who reaches the port.
    Anybody,
    /// A client, which needs a token of this role if the node asks for tokens.
    Client(Role),
    /// Somebody who may change the cluster: an admin, or the holder of `CLUSTER_TOKEN`. Anybody, if there is neither.
    Operator,
    /// Another node.
    Peer,
}

/// The rights that an operation needs. `route` is the pattern that the router has matched.
pub(crate) fn required(method: &Method, route: &str) -> Principal {
    let is_read = method == Method::GET || method == Method::HEAD;
    match route {
        "/"
        | "/dashboard/{file}"
        | "/dashboard/{directory}/{file}"
        | "/openapi.json"
        | "/health"
        | "/ready"
            if is_read =>
        {
            Principal::Anybody
        }
        "/read"
        | "/kv/{*key}"
        | "/data"
        | "/watch"
        | "/history"
        | "/lease"
        | "/leases"
        | "/metrics"
        | "/api/status"
        | "/api/status/{node_id}"
        | "/api/logs"
        | "/api/events"
        | "/api/load"
        | "/api/whoami"
        | "/predict"
        | "/predict/recommend"
        | "/predict/rows"
        | "/faults"
        | "/config"
        | "/cluster/members"
            if is_read =>
        {
            Principal::Client(Role::Read)
        }
        "/write" | "/delete" | "/delete_prefix" | "/increment" | "/kv/{*key}" | "/lease"
        | "/lease/keep_alive" | "/lease/revoke" | "/predict/probe" => Principal::Client(Role::Write),
        // Their bodies say whether they write.
        "/txn" | "/api/command" => Principal::Client(Role::Read),
        // The node that gets the request checks the token again, for its own route.
        "/api/nodes/{node_id}/{*path}" => Principal::Client(Role::Read),
        // The body of a transaction says whether it writes, and `{*other}` does nothing.
        "/v1/txn" | "/v1/{*other}" => Principal::Client(Role::Read),
        _ if route.starts_with("/v1/") => Principal::Client(if is_read { Role::Read } else { Role::Write }),
        _ if PeerPath::of(route).is_some() => Principal::Peer,
        _ => Principal::Operator,
    }
}

/// What a request asks for, and where it comes from.
#[derive(Clone, Copy)]
pub(super) struct Access<'a> {
    pub required: Principal,
    /// The pattern of its route: never the path, which may hold a key.
    pub route: Option<&'a str>,
    pub origin: Origin,
}

/// The rights that a request has shown.
pub(super) fn principal(api: &Api, access: Access<'_>, request: &Request) -> Principal {
    judge(api, access, request.headers()).map_or(Principal::Anybody, |_| access.required)
}

/// Returns true if [`authorize`] would only pass the request on.
pub(super) fn passes_unaudited(api: &Api, access: Access<'_>, request: &Request) -> bool {
    !api.security.has_tokens() && judge(api, access, request.headers()).is_ok()
}

/// Passes a request to `next` if it may, and audits it if the node asks for tokens.
pub(super) async fn authorize<Next: Future<Output = Response>>(
    api: &Api,
    access: Access<'_>,
    mut request: Request,
    next: impl FnOnce(Request) -> Next,
) -> Response {
    let judged = judge(api, access, request.headers());
    let mut line = api.security.has_tokens().then(|| AuditLine::begin(api, access, &judged, &mut request));
    let response = match judged {
        Ok(caller) => {
            let grant = caller.grant().filter(|_| request.method().is_safe()).cloned();
            CURRENT.scope(caller, async { until_revoked(grant, next(request)).await }).await
        }
        Err(failure) => deny(api, access.required, request, failure).await,
    };
    if let Some(line) = &mut line {
        line.status = Some(sent_status(access.route.unwrap_or_default(), response.status()).as_u16());
        line.is_denied |= matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
    }
    response
}

async fn deny(api: &Api, required: Principal, request: Request, failure: ApiError) -> Response {
    let problem = failure.message().to_owned();
    let response = api.refuse(request, failure).await;
    if required != Principal::Peer {
        return response;
    }
    if response.status() == StatusCode::UNAUTHORIZED {
        tracing::warn!(target: REPEATED, "a message of another node was rejected: {problem}");
    }
    peer::sign(api, response)
}

/// Writes one line for a request that is denied or administrative, also if its client leaves before the response.
struct AuditLine<'a> {
    token: Option<Arc<Grant>>,
    method: Method,
    route: Option<&'a str>,
    from: SocketAddr,
    /// The node that has relayed it.
    via: Option<SocketAddr>,
    is_administrative: bool,
    status: Option<u16>,
    is_denied: bool,
}

impl Drop for AuditLine<'_> {
    fn drop(&mut self) {
        let (token, route) = (self.token.as_ref().map(|grant| &*grant.record.name), self.route);
        let (method, from, status, via) =
            (&self.method, self.from, self.status, self.via.map(tracing::field::display));
        if self.is_denied {
            tracing::warn!(target: AUDIT, token, %method, route, status, %from, via, "audit: denied");
        } else if self.is_administrative {
            tracing::info!(target: AUDIT, token, %method, route, status, %from, via, "audit: administrative");
        }
    }
}

impl<'a> AuditLine<'a> {
    /// Also names the sender in the request, for a node that it may be relayed to.
    fn begin(
        api: &Api,
        access: Access<'a>,
        judged: &Result<Caller, ApiError>,
        request: &mut Request,
    ) -> AuditLine<'a> {
        let Origin { address, channel } = access.origin;
        // Only a node is believed about whom it asks for.
        let named = request.headers().get(SENDER).filter(|_| is_from_node(api, channel, request.headers()));
        let sender: Option<SocketAddr> = named.and_then(|sender| sender.to_str().ok()?.parse().ok());
        if let Ok(from) = sender.unwrap_or(address).to_string().try_into() {
            request.headers_mut().insert(SENDER, from);
        }
        let caller = judged.clone().or_else(|_| identify(api, request.headers()));
        AuditLine {
            token: caller.ok().and_then(|caller| caller.grant().cloned()),
            method: request.method().clone(),
            route: access.route,
            from: sender.unwrap_or(address),
            via: sender.map(|_| address),
            is_administrative: access.required == Principal::Operator,
            status: None,
            is_denied: judged.is_err(),
        }
    }
}

/// A read that waits, and a response that is streamed, end when their token is revoked. A change has no `grant` here, and runs to its end.
async fn until_revoked(grant: Option<Arc<Grant>>, handler: impl Future<Output = Response>) -> Response {
    let Some(grant) = grant else { return handler.await };
    let response = tokio::select! {
        biased;
        () = grant.revoked() => return ApiError::invalid_token("the token was revoked or changed").into_response(),
        response = handler => response,
    };
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    response.map(|body| {
        Body::from_stream(stream::unfold(Some((body.into_data_stream(), grant)), async |state| {
            let (mut body, grant) = state?;
            tokio::select! {
                biased;
                // An error cuts the connection, so that nobody takes what has arrived for the whole.
                () = grant.revoked() => Some((Err(axum::Error::new(io::Error::other("the token was revoked"))), None)),
                chunk = body.next() => Some((chunk?, Some((body, grant.clone())))),
            }
        }))
    })
}

/// The caller of a request that may pass.
fn judge(
    api: &Api,
    Access { required, route, origin }: Access<'_>,
    headers: &HeaderMap,
) -> Result<Caller, ApiError> {
    let (security, channel) = (&api.security, origin.channel);
    let is_from_node = || is_from_node(api, channel, headers);
    let caller = match required {
        Principal::Peer => check_node(api, channel, bearer(headers)).map(|()| Caller::Nobody)?,
        _ if security.serves_https() && channel == Channel::Plain && !is_from_node() => {
            let message = "this node serves clients only over TLS: use https:// in its URL; nothing was done";
            return Err(ApiError::new(Code::TlsRequired, message).closing());
        }
        _ if !security.has_tokens()
            && headers.contains_key(const { HeaderName::from_static(CHECK_HEADER) }) =>
        {
            let message = "this node has no AUTH_FILE to check a relayed token with: give all nodes the same one; nothing was done";
            return Err(ApiError::new(Code::Forbidden, message));
        }
        Principal::Operator if !security.has_tokens() => {
            check_cluster_token(api, bearer(headers)).map(|()| Caller::Anybody)?
        }
        _ if !security.has_tokens() => Caller::Anybody,
        Principal::Anybody => identify(api, headers)?,
        // A follower asks for its leader's verdict in its own name.
        _ if !headers.contains_key(AUTHORIZATION) && route == Some("/api/status") && is_from_node() => {
            Caller::Nobody
        }
        Principal::Client(role) => holder_of(role, api, headers)?,
        Principal::Operator => holder_of(Role::Admin, api, headers)?,
    };
    hosts::rejection(&api.allowed_hosts, headers).map_or(Ok(caller), Err)
}

/// The caller, if its token has at least this role.
fn holder_of(role: Role, api: &Api, headers: &HeaderMap) -> Result<Caller, ApiError> {
    let caller = identify(api, headers).and_then(|caller| caller.check_role(role).map(|()| caller));
    if caller.is_err() && !api.security.has_auth_file() {
        // This error names the only token that would do.
        check_cluster_token(api, bearer(headers))?;
    }
    caller
}

/// The caller by its token. Fails for a token that is not valid.
fn identify(api: &Api, headers: &HeaderMap) -> Result<Caller, ApiError> {
    let Some(token) = bearer(headers) else { return Ok(Caller::Nobody) };
    let grant = api.security.grant(token).or_else(|| api.security.cluster_grant(token));
    grant.map(Caller::Holder).ok_or_else(|| ApiError::invalid_token("the token is unknown, or was revoked"))
}

/// Returns true if another node has sent this request to a route of the clients.
fn is_from_node(api: &Api, channel: Channel, headers: &HeaderMap) -> bool {
    headers.get(NODE_HEADER).is_some_and(|proof| check_node(api, channel, Some(proof.as_bytes())).is_ok())
}

/// Succeeds if a request shows every credential that this node asks of other nodes.
fn check_node(api: &Api, channel: Channel, token: Option<&[u8]>) -> Result<(), ApiError> {
    let problem = match channel {
        Channel::Peer => return check_cluster_token(api, token),
        _ if api.security.requires_peer_tls() => {
            "this node has PEER_TLS=require: give all nodes certificates of its PEER_TLS_CA"
        }
        _ if !api.security.has_cluster_token() && api.security.authenticates_clients() => {
            "this node authenticates its clients, so nodes need a CLUSTER_TOKEN or PEER_TLS"
        }
        _ => return check_cluster_token(api, token),
    };
    Err(Refusal::new(RefusalReason::Unauthorized, problem).with_kind(RefusalKind::PeerTls).into())
}

fn check_cluster_token(api: &Api, shown: Option<&[u8]>) -> Result<(), ApiError> {
    let advice = "send `authorization: Bearer <CLUSTER_TOKEN>`; all nodes share one CLUSTER_TOKEN";
    match shown {
        _ if !api.security.has_cluster_token() => Ok(()),
        None => Err(ApiError::new(Code::Unauthorized, format!("the token is missing: {advice}"))),
        Some(shown) if api.security.cluster_grant(shown).is_some() => Ok(()),
        Some(_) => Err(ApiError::invalid_token(format!("the token is not this cluster's: {advice}"))),
    }
}

fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_token_is_the_token() {
        let files = crate::security::Settings { cluster_token: Some("secret".into()), ..Default::default() };
        let security = crate::security::Security::load(files).unwrap();
        let passes = |value: &str| {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, value.parse().unwrap())]);
            bearer(&headers).is_some_and(|shown| security.cluster_grant(shown).is_some())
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
