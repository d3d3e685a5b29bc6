//! What every request passes on its way to the router, and back. The gate rejects one that is not valid HTTP or has no slot, applies
//! [`cors`] and [`auth`], writes the body of an error, and traces, counts and logs.
//!
//! It wraps the router, where layers inside it would box and clone for each request. It knows the routes from `/openapi.json`, and
//! answers any other path or method itself, so an operation without a description cannot be reached.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::{Either, select};
use tower::{Layer, Service, service_fn};
use tower_http::cors::CorsLayer;
use tracing::Level;

use super::auth::{self, Access, Principal};
use super::{cors, delayed, hosts};
use crate::http::codec::body;
use crate::http::codec::error::{ApiError, Code, sent_status};
use crate::http::routes::consul;
use crate::http::routes::data::watch::event_source;
use crate::http::server::connection::{Arrival, Respond};
use crate::http::state::counters::{OnlyReads, is_write};
use crate::http::turns::{Turns, Work};
use crate::http::{Api, ids};
use crate::reason::Reason;
use crate::wire::{RELAYED, TRACEPARENT, TraceContext};

/// The time for which the body of a client that gets no slot is read. A node waits for that slot.
const CROWDED_DISCARD_MAX: Duration = Duration::from_millis(100);

/// A node's HTTP service.
pub(crate) struct Gate {
    api: Arc<Api>,
    router: Router,
    routes: matchit::Router<Route>,
    patterns: Vec<String>,
    cors: Option<CorsLayer>,
}

struct Route {
    pattern: String,
    /// Its number in the counters.
    traffic: Option<usize>,
    operations: Vec<(Method, Principal)>,
    has_events: bool,
    is_consul: bool,
    needs_store: bool,
}

impl Gate {
    /// `described` are the patterns of `router`, each with its methods.
    pub(in crate::http) fn new(api: Arc<Api>, router: Router, described: Vec<(String, Vec<Method>)>) -> Gate {
        let (mut routes, mut patterns) = (matchit::Router::new(), Vec::new());
        for (pattern, methods) in described {
            let route = Route {
                traffic: api.traffic.find(&pattern),
                operations: methods
                    .into_iter()
                    .map(|method| (method.clone(), auth::required(&method, &pattern)))
                    .collect(),
                has_events: event_source::STREAM_PATHS.contains(&&*pattern),
                is_consul: pattern.starts_with("/v1/"),
                needs_store: needs_store(&pattern),
                pattern: pattern.clone(),
            };
            // The router has accepted the same patterns.
            patterns.extend(routes.insert(&pattern, route).is_ok().then_some(pattern));
        }
        Gate { cors: cors::policy(&api.cors_origins), api, router, routes, patterns }
    }

    /// The part that `cors` wraps. In the usual case it adds no state to the router's.
    fn dispatch<'a>(
        &'a self,
        route: Option<&'a Route>,
        access: Access<'a>,
        request: Request,
    ) -> impl Future<Output = Response> {
        let api = &*self.api;
        let call = |request: Request| self.router.clone().call(request).map(|Ok(response)| response);
        match route {
            None => Either::Right(
                auth::authorize(api, access, request, |request| self.not_found(request)).boxed(),
            ),
            Some(route) if !route.operations.iter().any(|(method, _)| method == request.method()) => {
                Either::Right(self.method_not_allowed(request).boxed())
            }
            Some(_) if ids::is_misdirected(&api.replication, request.headers()) => {
                let reject = |request: Request| {
                    let failure =
                        ids::misdirected(&api.replication, request.headers(), !api.caller().is_nobody());
                    api.refuse(request, failure)
                };
                Either::Right(auth::authorize(api, access, request, reject).boxed())
            }
            Some(_) if auth::passes_unaudited(api, access, &request) => Either::Left(call(request)),
            Some(_) => Either::Right(auth::authorize(api, access, request, call).boxed()),
        }
    }

    async fn not_found(&self, request: Request) -> Response {
        let path = request.uri().path();
        let is_off = !self.api.consul_api && path.trim_start_matches('/').starts_with("v1/");
        let advice = match nearest(path, &self.patterns) {
            Some(right) => format!("the path is {right}"),
            None if is_off => "Consul's KV and session API needs CONSUL_API=1".to_owned(),
            None => "GET /openapi.json lists them all".to_owned(),
        };

        // Consul's clients take the 404 of a read for a missing key. A node that relays knows better, in every
        // release, and reports its leader's setting.
        let would_mislead = is_off && request.method().is_safe() && !request.headers().contains_key(RELAYED);
        let code = if would_mislead { Code::NotSupported } else { Code::NotFound };
        let failure = ApiError::new(code, format!("there is no route {path}; {advice}"));
        self.api.refuse(request, failure).await
    }

    /// It needs no token.
    async fn method_not_allowed(&self, request: Request) -> Response {
        let (method, path) = (request.method(), request.uri().path());
        let message = format!("{path} does not take {method}; the header `allow` says what it takes");
        let foreign = hosts::rejection(&self.api.allowed_hosts, request.headers());
        let failure = foreign.unwrap_or_else(|| ApiError::new(Code::MethodNotAllowed, message));
        self.api.refuse(request, failure).await
    }

    /// Dispatches a request that has a trace or may be a page's.
    async fn dispatch_wrapped(
        &self,
        route: Option<&Route>,
        access: Access<'_>,
        request: Request,
        trace: Option<TraceContext>,
    ) -> Response {
        let mut inner = service_fn(|request| self.dispatch(route, access, request).map(Ok::<_, !>));
        let called = match &self.cors {
            Some(cors) => Either::Left(cors.layer(inner).call(request)),
            None => Either::Right(inner.call(request)),
        };
        let Ok(response) = match trace {
            Some(trace) => trace.scope(called).await,
            None => called.await,
        };
        response
    }

    /// Gives an error its body, and logs it if `from` is known.
    fn write_error(
        &self,
        mut response: Response,
        (method, route): (&Method, &str),
        from: Option<Principal>,
        trace: Option<&TraceContext>,
    ) -> Response {
        let Some(failure) = response.extensions_mut().remove::<ApiError>() else { return response };
        if let Some(from) = from {
            let (error, reason) = (failure.code(), failure.reason().map(Reason::code));
            // That of a malformed request may quote its body.
            let message = if error == "invalid_request" && from != Principal::Peer {
                "see the response"
            } else {
                failure.message()
            };
            let (status, trace_id) =
                (sent_status(route, response.status()).as_u16(), trace.map(TraceContext::id));
            tracing::debug!(%method, route, status, error, reason, ?from, trace_id, "request failed: {message}");
        }
        let mut written = self.api.render(failure, route.starts_with("/v1/"));
        response.headers_mut().remove(CONTENT_LENGTH);
        written.headers_mut().extend(std::mem::take(response.headers_mut()));
        written
    }
}

impl AsRef<Turns> for Gate {
    fn as_ref(&self) -> &Turns {
        &self.api.turns
    }
}

impl Respond for Gate {
    async fn respond(
        &self,
        mut request: Request,
        Arrival { at, cycle, first_of, origin, departure }: Arrival,
    ) -> Response {
        let (api, method) = (&*self.api, request.method().clone());
        if api.consul_api {
            consul::merge_route_slashes(request.uri_mut());
        }
        let route = self.routes.at(request.uri().path()).ok().map(|found| found.value);
        let traffic = api.traffic.route(route.and_then(|route| route.traffic));
        let operation = route.and_then(|route| route.operations.iter().find(|(known, _)| *known == method));
        let required = operation.map_or(Principal::Anybody, |(_, required)| *required);
        Work::begin(if required == Principal::Peer { Work::OfNode } else { Work::Small });
        let access = Access { required, route: route.map(|route| &*route.pattern), origin };
        let mut is_write = is_write(&method, &traffic.path);
        if is_write == Some(true) {
            api.observer.arrived(cycle);
        }
        if route.is_some_and(|route| route.is_consul) {
            consul::adopt_token(&mut request);
        }
        let trace = trace_of(request.headers());
        let logged_sender = tracing::enabled!(Level::DEBUG).then(|| auth::principal(api, access, &request));
        let of_events = (route.is_some_and(|route| route.has_events) && method == Method::GET)
            .then(|| Box::new(request.headers().clone()));
        let checked = check_headers(&request);
        // The first request identifies a peer or a client.
        let has_slot = match first_of.filter(|_| checked.is_ok()) {
            Some(connection) => {
                Box::pin(connection.identify(auth::principal(api, access, &request) == Principal::Peer)).await
            }
            None => true,
        };
        // Before the check of the cluster's id, which a leader learns only during its start.
        if route.is_some_and(|route| route.needs_store)
            && let Some(start) = api.replication.wait_for_start(|all| delayed::followers_asked(&request, all))
            && checked.is_ok()
            && has_slot
            && operation.is_some()
            && auth::principal(api, access, &request) == required
        {
            // A node that stops would soon close a connection whose body is unread, and leave the outcome unknown.
            select(start, api.tasks.stopping().boxed()).await;
            if request.headers().contains_key(delayed::HAND_BACK) {
                // It is counted when it comes again.
                return Box::pin(delayed::hand_back(api, request)).await;
            }
            delayed::mark(&mut request, departure);
        }
        let mut response = match checked {
            Err(failure) => failure.closing().into_response(),
            Ok(()) if !has_slot => Box::pin(reject_crowded(api, request)).await.into_response(),
            Ok(()) if trace.is_some() || self.cors.is_some() => {
                self.dispatch_wrapped(route, access, request, trace.clone()).boxed().await
            }
            Ok(()) => self.dispatch(route, access, request).await,
        };
        if response.extensions().get::<OnlyReads>().is_some() {
            is_write = Some(false);
        }
        if response.status() >= StatusCode::BAD_REQUEST {
            response = self.write_error(response, (&method, &traffic.path), logged_sender, trace.as_ref());
        }
        if let (Some(route), None) = (route, operation) {
            let allowed =
                Vec::from_iter(route.operations.iter().map(|(method, _)| method.as_str())).join(",");
            response.headers_mut().extend(HeaderValue::try_from(allowed).map(|allowed| (ALLOW, allowed)));
        }
        if route.is_some_and(|route| route.is_consul) {
            consul::headers::spell(&mut response);
        }
        if let Some(headers) = of_events {
            response = Box::pin(event_source::keep_retrying(&headers, response)).await;
        }
        if method == Method::GET || method == Method::HEAD {
            // Without it, a cache may serve a read for minutes, whatever guarantee it asked for.
            response
                .headers_mut()
                .entry(CACHE_CONTROL)
                .or_insert(const { HeaderValue::from_static("no-store") });
        }
        // A stream counts its messages itself, the first one too.
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            api.traffic.count(traffic, is_write, response.status(), at.elapsed());
        }
        *response.status_mut() = sent_status(&traffic.path, response.status());
        response
    }
}

/// Returns true if the route with this pattern reads or changes the store.
fn needs_store(pattern: &str) -> bool {
    let first = pattern.trim_start_matches("/v1").split('/').nth(1).unwrap_or_default();
    matches!(first, "write" | "delete" | "delete_prefix" | "txn" | "kv" | "lease" | "session")
        || matches!(
            pattern,
            "/read" | "/data" | "/leases" | "/watch" | "/history" | "/backup" | "/api/command"
        )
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

    // `hyper` removes only the last coding, so a value sent as `gzip, chunked` would be stored compressed.
    if request.body().size_hint().exact().is_none() {
        let mut codings = request.headers().get_all(TRANSFER_ENCODING).iter();
        let is_chunked =
            codings.next().is_none_or(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"));
        if !is_chunked || codings.next().is_some() {
            let message = "the transfer-encoding is not supported; send the body as it is, or chunked alone";
            return Err(ApiError::new(Code::NotSupported, message));
        }
    }
    Ok(())
}

/// The trace that a request with these headers belongs to. Two headers count as none, as the standard says.
fn trace_of(headers: &HeaderMap) -> Option<TraceContext> {
    let mut values = headers.get_all(const { HeaderName::from_static(TRACEPARENT) }).iter();
    let value = values.next()?;
    if values.next().is_some() { None } else { TraceContext::parse(value.as_bytes()) }
}

/// Rejects a client for whom there is no slot among the connections, and ends the connection.
async fn reject_crowded(api: &Api, request: Request) -> ApiError {
    let message = format!(
        "clients use all connections that they may have of MAX_CONNECTIONS ({}), and the rest are kept for other nodes: nothing was \
         done; try again, or ask another node",
        api.limits.max_connections
    );
    let failure = ApiError::unavailable(Reason::Overloaded, message);
    let (head, body) = request.into_parts();
    body::refuse(&head.headers, body, CROWDED_DISCARD_MAX, failure).await.closing()
}

/// The path of `paths` that `path` is but for slashes and case.
fn nearest(path: &str, paths: &[String]) -> Option<String> {
    let is_written = |part: &&str| !part.is_empty();
    let parts: Vec<&str> = path.split('/').filter(is_written).collect();
    paths.iter().find_map(|right| {
        let right: Vec<&str> = right.split('/').filter(is_written).collect();
        let is_same =
            |(part, right): (&&str, &&str)| right.starts_with('{') || part.eq_ignore_ascii_case(right);
        if parts.is_empty() || parts.len() != right.len() || !parts.iter().zip(&right).all(is_same) {
            return None;
        }
        let spelt =
            parts.iter().zip(&right).map(|(part, right)| if right.starts_with('{') { part } else { right });
        Some(spelt.fold(String::new(), |path, part| path + "/" + part))
    })
}
