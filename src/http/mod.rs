//! HTTP: routes to calls and back.
//!
//! The only place that knows status codes, and the only one that uses `axum`, `hyper` and `utoipa`. The form of a
//! request is checked here; [`Replication`] decides what it means. Every answer is JSON and carries `node_id`, errors
//! included (`error.rs` has the table).
//!
//! ```text
//! POST /write /delete      client.rs   store and delete        body.rs   type, size and time of a body
//! GET  /read               client.rs   one key                 json.rs   what it may contain (pure)
//! GET  /kv/{key} …         kv.rs       a key as a resource
//! POST /txn                transaction.rs  several keys in one step
//! /lease                   lease.rs    keys that end together
//! GET  /watch              watch.rs    every change, as it becomes final
//! GET  /data               data.rs     all keys, streamed      query.rs  what a query may contain (pure)
//! GET  /health /ready      health.rs                           server.rs connections, their limits and their end
//! POST /recover            client.rs   go on in spite of loss
//! GET  /backup             backup.rs   one state of the store, streamed
//! GET  /api/status …       status.rs   the cluster as this node sees it, or another one
//! GET  /api/logs           status.rs   the log, a line an operation
//! GET  /api/events         live.rs     what happens, as it happens
//! GET  /predict …          predict.rs  what every quorum costs and buys
//! POST /predict/probe      probe.rs    a write and a read after it, to check a prediction
//! GET  /faults …           faults.rs   delays, losses and cuts by hand
//! GET  /config …           config.rs   the write quorum and the delays of a running leader
//! GET  /metrics            metrics.rs  for Prometheus
//! GET  /                   dashboard.rs
//! POST /api/command        client.rs   write, delete or read, said in the body
//! GET  /cluster/members …  members.rs  who belongs to a raft cluster
//! POST /replicate …        peer.rs     messages of other nodes
//! GET  /openapi.json                   all of this, for programs
//! ```
//!
//! Every request passes `gate.rs` before a handler is chosen: it decides who the request is from, asks for the token where a route
//! needs it, and keeps pages of other sites out (`hosts.rs`), unless they are allowed (`cors.rs`). `traffic.rs` counts it.
//!
//! Below the router, `guard.rs` checks every head before `hyper` reads it, with the rules of `head.rs` (`chunks.rs`
//! finds the end of a chunked body), so that even a request that is not HTTP gets an answer of the same form. Two kinds of
//! connections are taken from `hyper`: streams of events (`endless.rs`), and those of other nodes after their first message (`messages.rs`).

mod codec;
#[cfg(feature = "internals")]
pub(crate) mod internals;
mod middleware;
mod openapi;
mod routes;
mod server;
mod state;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::header::CONTENT_LENGTH;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use axum::routing::{get, post};
use futures::future::Either;
use tokio::sync::Semaphore;
use tower_http::cors::CorsLayer;
use tower_service::Service;
use tracing::Level;
use utoipa::openapi::OpenApi;
use utoipa::openapi::path::PathItem;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::config::{Limits, MemoryConfig};
use crate::observe::{Observer, REPEATED};
use crate::replication::Replication;
use crate::replication::backup::Backups;
use crate::replication::status::ClusterStatus;
use crate::tasks::Tasks;
use crate::wire::{Faults, PeerPath, Refusal};
use codec::error::{ApiError, Code};
use middleware::auth::{Denial, Gate, GateDecision};
use routes::observe::events::Live;
use state::body_budget::BodyBudget;
use state::counters::{RequestKind, Traffic};
use state::listing::Listings;

pub(crate) use server::serve;

/// The parts of a node that the routes need.
pub(crate) struct ApiSetup {
    /// In every answer.
    pub node_id: String,
    /// The token that peers must send, if it is set.
    pub cluster_token: Option<String>,
    /// Sizes and times of requests.
    pub limits: Limits,
    /// The limits on memory.
    pub memory: MemoryConfig,
    /// The mode that carries out the requests.
    pub replication: Replication,
    /// The places of backups.
    pub backups: Backups,
    /// Names under which browsers may open this node.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may call this node.
    pub cors_origins: Vec<String>,
    /// The place where the node records its measurements.
    pub observer: Observer,
    /// The faults that are set by hand, if that is allowed.
    pub faults: Option<Faults>,
    /// Owns what runs for connections, and ends it with them.
    pub tasks: Tasks,
}

/// The state that the routes share.
pub(crate) struct Api {
    setup: ApiSetup,
    traffic: Traffic,
    live: Live,
    /// The long listings that are read.
    listings: Listings,
    bodies: BodyBudget,
    /// One: the thread that asks the system about the data folder.
    storage_readings: Arc<Semaphore>,
    /// The threads that may serve a leader's messages.
    message_threads: Semaphore,
}

impl Deref for Api {
    type Target = ApiSetup;

    fn deref(&self) -> &ApiSetup {
        &self.setup
    }
}

impl Api {
    /// Reads the body of a client's request.
    fn read_body(&self, headers: &HeaderMap, body: Body) -> impl Future<Output = Result<Bytes, ApiError>> {
        self.bodies.read(headers, body, |body| {
            codec::body::read(headers, body, self.limits.max_body_bytes, self.limits.header_timeout)
        })
    }

    /// The same for a request whose body is text.
    fn read_text(&self, headers: &HeaderMap, body: Body) -> impl Future<Output = Result<Bytes, ApiError>> {
        self.bodies.read(headers, body, |body| {
            codec::body::read_text(headers, body, self.limits.max_body_bytes, self.limits.header_timeout)
        })
    }

    /// The status of the replication, with what else makes this node `degraded`.
    fn status(&self) -> ClusterStatus {
        self.backups
            .with_warning(self.replication.with_store_warning(self.replication.status(), &self.memory))
    }

    /// The limits for the JSON of a request.
    fn bounds(&self) -> codec::json::Bounds {
        let Limits { max_json_depth, max_number_chars, .. } = self.limits;
        codec::json::Bounds { depth_max: max_json_depth, number_chars_max: max_number_chars }
    }

    /// Answers a request that no handler gets. Its body is read first, so that the client sees the answer.
    async fn refuse(&self, request: Request, failure: ApiError) -> Response {
        let (head, body) = request.into_parts();
        self.answer(Err(codec::body::refuse(&head.headers, body, self.limits.header_timeout, failure).await))
    }

    /// Adds the name of this node to an error.
    fn answer(&self, result: Result<Response, ApiError>) -> Response {
        result.unwrap_or_else(|failure| {
            if let Some(reason) = failure.reason() {
                self.traffic.refused(reason);
            }
            failure.into_response(&self.node_id)
        })
    }
}

/// Every route there is. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Routes(Arc<RouteTable>);

struct RouteTable {
    api: Arc<Api>,
    gate: Gate,
    router: Router,
    cors: Option<CorsLayer>,
}

impl Routes {
    /// The routes of a node.
    pub(crate) fn new(setup: ApiSetup) -> Routes {
        let (routes, openapi) = described_routes();
        let paths: Arc<[String]> =
            openapi.paths.paths.keys().cloned().chain(["/openapi.json".to_owned()]).collect();
        let traffic = Traffic::new(paths.iter().cloned());
        let listings = Listings::new(&setup.limits);
        let bodies = BodyBudget::new(setup.memory.bodies_bytes(), &setup.limits);
        let api = Arc::new(Api {
            setup,
            traffic,
            live: Live::new(),
            listings,
            bodies,
            storage_readings: Arc::new(Semaphore::new(1)),
            message_threads: Semaphore::new(server::messages::MESSAGE_THREADS_MAX),
        });
        let (gate, cors) =
            (Gate::new(&openapi, api.traffic.paths()), middleware::cors::policy(&api.cors_origins));
        let router = router(routes, &openapi, paths, api.clone());
        Routes(Arc::new(RouteTable { api, gate, router, cors }))
    }

    /// Answers a request whose head was refused.
    fn refuse(&self, fault: server::head::InvalidHead) -> Response {
        self.0.api.answer(Err(fault.into()))
    }

    /// Decides who a request is from, and whether it may go on.
    fn admit(&self, request: &Request) -> GateDecision {
        self.0.gate.admit(&self.0.api, request)
    }

    /// Counts a request that was answered with this status.
    fn count(&self, kind: RequestKind, status: StatusCode, took: Duration) {
        self.0.api.traffic.count(kind, status, took);
    }

    fn limits(&self) -> &Limits {
        &self.0.api.limits
    }

    fn replication(&self) -> &Replication {
        &self.0.api.replication
    }

    fn message_threads(&self) -> &Semaphore {
        &self.0.api.message_threads
    }

    fn traffic(&self) -> &Traffic {
        &self.0.api.traffic
    }

    /// The answer to a message whose connection was taken from `hyper`.
    fn message_response(&self, decision: GateDecision, reply: Result<Bytes, Refusal>) -> Response {
        let api = &self.0.api;
        let mut response = routes::peer::response_of(api, reply);
        if tracing::enabled!(Level::DEBUG) {
            decision.log_failure(api, &Method::POST, &mut response);
        }
        response
    }

    /// Answers a request, as the gate has decided.
    ///
    /// `hyper` copies the future of an answer, so it must be small (a test limits it). An `async fn` holds its arguments twice,
    /// hence the blocks here and below; what few requests need is in a box.
    fn answer(&self, request: Request, decision: GateDecision) -> impl Future<Output = Response> {
        if self.0.cors.is_none() && !request.headers().contains_key(middleware::auth::TRACEPARENT) {
            return Either::Left(self.dispatch(request, decision));
        }
        Either::Right(Box::pin(async move {
            let trace = middleware::auth::trace_of(request.headers());
            let answer = async {
                match &self.0.cors {
                    Some(policy) => middleware::cors::answer(policy, self, request, decision).await,
                    None => self.dispatch(request, decision).await,
                }
            };
            match trace {
                Some(trace) => trace.scope(answer).await,
                None => answer.await,
            }
        }))
    }

    /// Passes a request to its handler: the only way to one, and the gate is on it. The most frequent routes are matched here, before
    /// the router, which has them too (for another method, or a trailing slash): the router costs ten times as much as the
    /// match (docs/bench.md).
    #[expect(clippy::manual_async_fn, reason = "an async fn would hold the request twice")]
    fn dispatch(&self, mut request: Request, decision: GateDecision) -> impl Future<Output = Response> {
        async move {
            let RouteTable { api, router, .. } = &*self.0;
            let kind = decision.kind;
            let logged_method = tracing::enabled!(Level::DEBUG).then(|| request.method().clone());
            let mut response = match (decision.denial(), kind.route, kind.peer_path) {
                (Some(denial), ..) => Box::pin(refuse_at_gate(api, kind.peer_path, request, denial)).await,
                (None, _, Some(path)) => Box::pin(routes::peer::handle(api, path, request)).await,
                (None, state::counters::WRITE, _) if request.method() == Method::POST => {
                    routes::data::read_write::write_of(api, &mut request).await
                }
                (None, state::counters::READ, _) if request.method() == Method::GET => {
                    routes::data::read_write::read_of(api, request.uri()).await
                }
                _ => match router.clone().call(request).await {
                    Ok(response) => response,
                    Err(never) => match never {},
                },
            };
            if response.status() == StatusCode::NOT_MODIFIED {
                // The router's length is that of this answer, not of the one that it stands for (RFC 9110, 8.6).
                response.headers_mut().remove(CONTENT_LENGTH);
            }
            if let Some(method) = logged_method {
                decision.log_failure(api, &method, &mut response);
            }
            response
        }
    }
}

/// Answers a request that the gate has denied.
async fn refuse_at_gate(
    api: &Api,
    peer_path: Option<PeerPath>,
    request: Request,
    denial: Denial,
) -> Response {
    let failure = denial.into_error(request.headers());
    let response = api.refuse(request, failure).await;
    if peer_path.is_none() {
        return response;
    }
    if denial != Denial::ForeignHost {
        tracing::warn!(
            target: REPEATED,
            "a message of another node was refused: its CLUSTER_TOKEN is not this node's; give all nodes the same one"
        );
    }
    routes::peer::sign(api, response)
}

/// All routes with their description, and the description alone.
fn described_routes() -> (Router<Arc<Api>>, OpenApi) {
    let mut routes = OpenApiRouter::with_openapi(openapi::description())
        .routes(routes!(routes::data::read_write::write))
        .routes(routes!(routes::data::read_write::delete))
        .routes(routes!(routes::data::read_write::read))
        .routes(routes!(routes::data::kv::get, routes::data::kv::put, routes::data::kv::delete))
        .routes(routes!(routes::data::transaction::transact))
        .routes(routes!(routes::data::lease::grant, routes::data::lease::get))
        .routes(routes!(routes::data::lease::keep_alive))
        .routes(routes!(routes::data::lease::revoke))
        .routes(routes!(routes::data::list::data))
        .routes(routes!(routes::data::watch::watch))
        .routes(routes!(routes::observe::health::health))
        .routes(routes!(routes::observe::health::ready))
        .routes(routes!(routes::data::read_write::recover))
        .routes(routes!(routes::admin::backup::backup))
        .routes(routes!(routes::data::read_write::command))
        .routes(routes!(routes::observe::status::status))
        .routes(routes!(routes::observe::status::status_of))
        .routes(routes!(routes::observe::status::logs))
        .routes(routes!(routes::observe::events::events))
        .routes(routes!(routes::observe::metrics::metrics))
        .routes(routes!(routes::observe::predict::predict))
        .routes(routes!(routes::observe::predict::recommend))
        .routes(routes!(routes::observe::predict::rows))
        .routes(routes!(routes::observe::probe::probe))
        .routes(routes!(routes::admin::faults::faults, routes::admin::faults::clear))
        .routes(routes!(routes::admin::faults::set, routes::admin::faults::remove))
        .routes(routes!(routes::admin::config::config, routes::admin::config::change))
        .routes(routes!(routes::dashboard::page))
        .routes(routes!(routes::dashboard::asset))
        .routes(routes!(routes::admin::members::members, routes::admin::members::add))
        .routes(routes!(routes::admin::members::remove))
        .routes(routes!(routes::admin::members::transfer));
    for path in PeerPath::ALL {
        let handler = move |State(api): State<Arc<Api>>, request: Request| async move {
            routes::peer::handle(&api, path, request).await
        };
        routes = routes.route(path.as_str(), post(handler));
        let (method, operation) = routes::peer::operation(path);
        let paths = &mut routes.get_openapi_mut().paths.paths;
        paths.insert(path.as_str().to_owned(), PathItem::new(method, operation));
    }
    let (routes, mut openapi) = routes.split_for_parts();
    openapi::add_common_errors(&mut openapi);
    (routes, openapi)
}

fn router(routes: Router<Arc<Api>>, openapi: &OpenApi, paths: Arc<[String]>, api: Arc<Api>) -> Router {
    let document = openapi::text(openapi);
    routes
        .route("/openapi.json", get(move || async move { codec::response::json(document.clone().into()) }))
        .method_not_allowed_fallback(method_not_allowed)
        .fallback(move |api, request| not_found(api, request, paths))
        .with_state(api)
}

async fn not_found(State(api): State<Arc<Api>>, request: Request, paths: Arc<[String]>) -> Response {
    let path = request.uri().path();
    let advice = match nearest(path, &paths) {
        Some(right) => format!("the path is {right}"),
        None => "GET /openapi.json lists them all".to_owned(),
    };
    let failure = ApiError::new(Code::NotFound, format!("there is no route {path}; {advice}"));
    api.refuse(request, failure).await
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

/// The `Allow` header is axum's work: it knows what else the route takes.
async fn method_not_allowed(State(api): State<Arc<Api>>, request: Request) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    let message = format!("{path} does not take {method}; the header `allow` says what it takes");
    let failure = ApiError::new(Code::MethodNotAllowed, message);
    api.refuse(request, failure).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `hyper` copies the future of an answer twice for every request. Keeps out that of a peer's message in it: it has 7 kB,
    /// and its copies cost a client's read a twentieth of its time.
    #[test]
    fn the_future_of_an_answer_is_small() {
        fn size_of_future<'a, F>(_: fn(&'a Routes, Request, GateDecision) -> F) -> usize {
            size_of::<F>()
        }
        let size = size_of_future(Routes::answer);
        assert!(size <= 1_700, "{size}");
    }
}
