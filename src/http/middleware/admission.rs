//! The outermost middleware: rejects a request that is not valid HTTP or has no slot, and traces, counts and logs all of them.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{CACHE_CONTROL, EXPECT, HOST};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Version};
use axum::middleware::Next;
use axum::response::Response;
use tracing::Level;

use super::auth::{self, Principal};
use crate::http::Api;
use crate::http::codec::body;
use crate::http::codec::error::{ApiError, Code, LoggedError};
use crate::http::routes::data::watch::event_source;
use crate::http::server::connection::Arrival;
use crate::http::state::counters::is_write;
use crate::replication::reason::Reason;
use crate::wire::{TRACEPARENT, TraceContext};

/// The time for which the body of a client that gets no slot is read. A node waits for that slot.
const CROWDED_DISCARD_MAX: Duration = Duration::from_millis(100);

/// The middleware.
pub(crate) async fn admit(State(api): State<Arc<Api>>, mut request: Request, next: Next) -> Response {
    let Some(Arrival { at, cycle, fault, first_of, .. }) = request.extensions_mut().get_mut() else {
        return api.answer(Err(ApiError::new(Code::Internal, "the request has no connection")));
    };
    let (at, cycle, fault, first_of) = (*at, *cycle, fault.take(), first_of.take());
    // Headers that were rejected name no route that could be trusted.
    let matched = request.extensions().get::<MatchedPath>().filter(|_| fault.is_none());
    let (route, method) = (api.traffic.route(matched.map(MatchedPath::as_str)), request.method().clone());
    if is_write(&method, &route.path) == Some(true) {
        api.observer.arrived(cycle);
    }
    let trace = trace_of(request.headers());
    let logged_sender = tracing::enabled!(Level::DEBUG).then(|| auth::principal(&api, &request));
    let checked = fault.map_or_else(|| check_headers(&request), |fault| Err((*fault).into()));
    // The first request identifies a peer or a client.
    let has_slot = match first_of.filter(|_| checked.is_ok()) {
        Some(connection) => {
            Box::pin(connection.identify(auth::principal(&api, &request) == Principal::Peer)).await
        }
        None => true,
    };
    let mut response = match (checked, &trace) {
        (Err(failure), _) => api.answer(Err(failure.closing())),
        _ if !has_slot => Box::pin(reject_crowded(&api, request)).await,
        (_, Some(trace)) => Box::pin(trace.clone().scope(next.run(request))).await,
        (_, None) => next.run(request).await,
    };
    if method == Method::GET || method == Method::HEAD {
        // Without it, a cache may serve a read for minutes, whatever guarantee it asked for.
        response.headers_mut().entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
    }
    // A stream counts its messages itself, the first one too.
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        api.traffic.count(route, &method, response.status(), at.elapsed());
    }
    if let Some(from) = logged_sender {
        log_failure(&method, &route.path, from, trace.as_ref(), &response);
    }
    response
}

/// Logs a request if it has failed.
fn log_failure(
    method: &Method,
    route: &str,
    from: Principal,
    trace: Option<&TraceContext>,
    response: &Response,
) {
    let Some(LoggedError { error, reason, message }) = response.extensions().get() else { return };
    // That of a malformed request may quote its body.
    let message =
        if *error == "invalid_request" && from != Principal::Peer { "see the response" } else { message };
    let (status, trace_id) = (response.status().as_u16(), trace.map(TraceContext::id));
    tracing::debug!(%method, route, status, error, reason, ?from, trace_id, "request failed: {message}");
}

/// The rules of HTTP that `hyper` leaves to its user.
fn check_headers(request: &Request) -> Result<(), ApiError> {
    let is_host = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+;=:%[]".contains(byte);
    let mut hosts = request.headers().get_all(HOST).iter();
    let problem = match (hosts.next(), hosts.next()) {
        (None, _) if request.version() == Version::HTTP_10 => None,
        (None, _) => Some("the request has no host header; HTTP/1.1 requires one"),
        (_, Some(_)) => Some("the request has two host headers; send one"),
        (Some(host), _) if host.as_bytes().iter().all(is_host) => None,
        _ => Some("the host header is malformed; send host or host:port"),
    };
    problem.map_or(Ok(()), |problem| Err(ApiError::invalid(problem)))?;
    let mut expectations = request.headers().get_all(EXPECT).iter();
    if expectations.any(|expectation| !expectation.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
        let message = "the expectation in the expect header is unknown; this node knows 100-continue";
        return Err(ApiError::new(Code::ExpectationFailed, message));
    }
    Ok(())
}

/// The trace that a request with these headers belongs to. Two headers count as none, as the standard says.
fn trace_of(headers: &HeaderMap) -> Option<TraceContext> {
    let mut values = headers.get_all(TRACEPARENT).iter();
    let value = values.next()?;
    if values.next().is_some() { None } else { TraceContext::parse(value.as_bytes()) }
}

/// Rejects a client for whom there is no slot among the connections, and ends the connection.
async fn reject_crowded(api: &Api, request: Request) -> Response {
    let message = format!(
        "clients use all connections that they may have of MAX_CONNECTIONS ({}), and the rest are kept for other nodes: nothing was \
         done; try again, or ask another node",
        api.limits.max_connections
    );
    let failure = ApiError::unavailable(Reason::Overloaded, message);
    let (head, body) = request.into_parts();
    let failure = body::refuse(&head.headers, body, CROWDED_DISCARD_MAX, failure).await;
    let response = api.answer(Err(failure.closing()));
    match head.method == Method::GET && event_source::STREAM_PATHS.contains(&head.uri.path()) {
        true => event_source::keep_retrying(&head.headers, response).await,
        false => response,
    }
}
