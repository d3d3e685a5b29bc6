//! Lets pages of other sites call this node from a browser, if `CORS_ORIGINS` names them. Without it, browsers keep them from
//! reading any answer.

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER};
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use tower_http::cors::{AllowOrigin, CorsLayer};
use tower_layer::Layer;
use tower_service::Service;

use super::auth::GateDecision;
use crate::http::Routes;
use crate::http::codec::response::REPLAYED;
use crate::http::routes::data::idempotency::IDEMPOTENCY_KEY;
use crate::http::routes::data::kv::EXPIRES_IN;
use crate::http::routes::data::watch::LAST_EVENT_ID;

/// The time for which a browser may remember what it was allowed.
const MAX_AGE: Duration = Duration::from_hours(1);

/// The permissions of pages of these origins; `None` if there are none.
pub(crate) fn policy(origins: &[String]) -> Option<CorsLayer> {
    let allowed = match origins {
        [] => return None,
        [any] if any == "*" => AllowOrigin::any(),
        _ => AllowOrigin::list(origins.iter().filter_map(|origin| HeaderValue::try_from(origin).ok())),
    };
    let policy = CorsLayer::new()
        .allow_origin(allowed)
        .allow_methods([Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE])
        .allow_headers([
            ACCEPT,
            AUTHORIZATION,
            CONTENT_TYPE,
            IF_MATCH,
            IF_NONE_MATCH,
            IDEMPOTENCY_KEY,
            LAST_EVENT_ID,
        ])
        .expose_headers([ETAG, EXPIRES_IN, RETRY_AFTER, REPLAYED])
        .max_age(MAX_AGE);
    Some(policy)
}

/// Answers a request as `routes` do, with the headers that the policy adds. It answers by itself when a browser only asks what is
/// allowed.
pub(crate) async fn answer(
    policy: &CorsLayer,
    routes: &Routes,
    request: Request,
    decision: GateDecision,
) -> Response {
    match policy.layer(Dispatch { routes: routes.clone(), decision }).call(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// The routes as the service that the policy wants.
struct Dispatch {
    routes: Routes,
    decision: GateDecision,
}

impl Service<Request> for Dispatch {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let (routes, decision) = (self.routes.clone(), self.decision);
        async move { Ok(routes.dispatch(request, decision).await) }.boxed()
    }
}
