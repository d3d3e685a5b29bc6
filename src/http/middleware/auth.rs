//! The gate: every request passes it before it is dispatched, by the router or past it.
//!
//! Rules for all routes have their place here. The gate decides once who a request is from and whether that may use the route
//! ([`Gate::admit`]), and logs the requests that fail. The description of the API says which operations need `CLUSTER_TOKEN`,
//! and the gate asks for the token there, so no handler can forget to.

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::Response;
use utoipa::openapi::{OpenApi, PathItem};

use super::hosts;
use crate::http::Api;
use crate::http::codec::error::{ApiError, Code, LoggedError};
use crate::http::state::counters::{RequestKind, Traffic};
use crate::wire::{self, PeerPath, TraceContext};

/// Names the trace that a request belongs to.
pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static(wire::TRACEPARENT);

/// Knows the operations that need the token.
pub(crate) struct Gate {
    /// Their methods, for each route of [`Traffic`].
    guarded: Vec<Vec<Method>>,
}

/// The sender of a request, by the rights that the gate has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// Anybody who reaches the port. Clients read and write without a token.
    Client,
    /// Somebody who may change the cluster: they have the token, or there is none.
    Operator,
    /// Another node: it has the token, or there is none.
    Peer,
}

/// Why a request may not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    NoToken,
    WrongToken,
    /// A browser has opened this node under a name that is not its own.
    ForeignHost,
}

/// The decision of the gate on a request. Only the gate can make one, and no request gets to a handler without.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GateDecision {
    pub kind: RequestKind,
    pub principal: Principal,
    denial: Option<Denial>,
}

impl Gate {
    /// Guards the operations of `openapi` that name a security requirement. `routes` are the paths in the order of their
    /// [`RouteId`](crate::http::state::counters::RouteId).
    pub(crate) fn new<'a>(openapi: &OpenApi, routes: impl Iterator<Item = &'a str>) -> Gate {
        let methods = |path| openapi.paths.paths.get(path).map_or(Vec::new(), guarded_methods);
        Gate { guarded: routes.map(methods).collect() }
    }

    /// Decides who a request is from, and whether it may go on.
    pub(crate) fn admit(&self, api: &Api, request: &Request) -> GateDecision {
        let (method, headers) = (request.method(), request.headers());
        let kind = api.traffic.kind_of(method, request.uri().path());
        // A HEAD request is answered by the handler of GET.
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let is_guarded = self.guarded[kind.route.index()].contains(method);
        let denial = match &api.cluster_token {
            Some(token) if is_guarded => check_token(headers, token),
            _ => None,
        };
        let denial =
            denial.or_else(|| hosts::is_foreign(&api.allowed_hosts, headers).then_some(Denial::ForeignHost));
        let principal = match kind.peer_path {
            _ if denial.is_some() || !is_guarded => Principal::Client,
            Some(_) => Principal::Peer,
            None => Principal::Operator,
        };
        GateDecision { kind, principal, denial }
    }
}

fn guarded_methods(item: &PathItem) -> Vec<Method> {
    let operations = [
        (Method::GET, &item.get),
        (Method::POST, &item.post),
        (Method::PUT, &item.put),
        (Method::PATCH, &item.patch),
        (Method::DELETE, &item.delete),
    ];
    let is_guarded = operations
        .into_iter()
        .filter(|(_, operation)| operation.as_ref().is_some_and(|operation| operation.security.is_some()));
    is_guarded.map(|(method, _)| method).collect()
}

impl Denial {
    /// The error for the client whose request had these headers.
    pub(crate) fn into_error(self, headers: &HeaderMap) -> ApiError {
        let what = match self {
            Denial::NoToken => "the token is missing",
            Denial::WrongToken => "the token is not this cluster's",
            Denial::ForeignHost => return hosts::refusal(headers),
        };
        ApiError::new(
            Code::Unauthorized,
            format!(
                "{what}: send `authorization: Bearer <CLUSTER_TOKEN>`; all nodes share one CLUSTER_TOKEN"
            ),
        )
    }
}

impl GateDecision {
    /// The reason why the request must not get to a handler, if there is one.
    pub(crate) fn denial(self) -> Option<Denial> {
        self.denial
    }

    /// The decision on another message with the same header lines: all routes between nodes ask for the same.
    pub(crate) fn for_message(self, traffic: &Traffic, path: PeerPath) -> GateDecision {
        GateDecision { kind: traffic.kind_of(&Method::POST, path.as_str()), ..self }
    }

    /// Logs the request if it has failed. `method` is that of the request.
    pub(crate) fn log_failure(self, api: &Api, method: &Method, response: &mut Response) {
        let Some(LoggedError { error, reason, message }) = response.extensions_mut().remove() else { return };
        let trace = TraceContext::current();
        tracing::debug!(
            %method,
            route = api.traffic.path_of(self.kind.route),
            status = response.status().as_u16(),
            error,
            reason,
            from = ?self.principal,
            trace_id = trace.as_ref().map(TraceContext::id),
            "request failed: {message}"
        );
    }
}

/// The trace that a request with these headers belongs to. Two headers count as none, as the standard says.
pub(crate) fn trace_of(headers: &HeaderMap) -> Option<TraceContext> {
    let mut values = headers.get_all(TRACEPARENT).iter();
    let value = values.next()?;
    if values.next().is_some() { None } else { TraceContext::parse(value.as_bytes()) }
}

fn check_token(headers: &HeaderMap, token: &str) -> Option<Denial> {
    match headers.get(AUTHORIZATION).and_then(|value| bearer(value.as_bytes())) {
        None => Some(Denial::NoToken),
        Some(shown) => (!is_same(shown, token.as_bytes())).then_some(Denial::WrongToken),
    }
}

fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}

/// Compares without stopping at the first difference, so that the time taken reveals only the length.
fn is_same(shown: &[u8], token: &[u8]) -> bool {
    let differences = shown.iter().zip(token).fold(0, |differences, (a, b)| differences | (a ^ b));
    std::hint::black_box(differences) == 0 && shown.len() == token.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_token_is_the_token() {
        assert!(is_same(b"secret", b"secret"));
        for wrong in ["", "secre", "secrets", "Secret", "terces"] {
            assert!(!is_same(wrong.as_bytes(), b"secret"), "{wrong}");
        }
        assert_eq!(bearer(b"Bearer secret"), Some(&b"secret"[..]));
        assert_eq!(bearer(b"bearer  secret "), Some(&b"secret"[..]));
        for wrong in ["", "secret", "Basic secret", "Bearer"] {
            assert_eq!(bearer(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
