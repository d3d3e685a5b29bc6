//! Every route there is, and the middleware around them.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{get, post};
use utoipa::openapi::OpenApi;
use utoipa::openapi::path::PathItem;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::codec::error::{ApiError, Code};
use super::codec::response::json;
use super::middleware::{admission, auth, cors, hosts};
use super::openapi;
use super::routes::admin::{backup, config, faults, members};
use super::routes::data::{delete_prefix, kv, lease, list, read_write, transaction, watch};
use super::routes::observe::{events, health, load, metrics, predict, probe, security, status};
use super::routes::{dashboard, nodes, peer};
use super::state::{Api, ApiSetup};
use crate::wire::PeerPath;

/// The router of a node. A request passes `admission`, `cors` and `auth`, in that order.
pub(crate) fn router(setup: ApiSetup) -> Router {
    let (routes, openapi) = described_routes();
    let paths: Arc<[String]> =
        openapi.paths.paths.keys().cloned().chain(["/openapi.json".to_owned()]).collect();
    let api = Arc::new(Api::new(setup, &paths));
    let document = openapi::text(&openapi);
    let mut router = routes
        .route("/openapi.json", get(move || async move { json(document.clone().into()) }))
        .fallback(move |api, request| not_found(api, request, paths))
        .layer(from_fn_with_state(api.clone(), auth::authorize))
        // After that layer: a wrong method reaches no handler, and is told so without a token.
        .method_not_allowed_fallback(method_not_allowed);
    if let Some(policy) = cors::policy(&api.cors_origins) {
        router = router.layer(policy);
    }
    router.layer(from_fn_with_state(api.clone(), admission::admit)).with_state(api)
}

/// All routes with their description, and the description alone.
fn described_routes() -> (Router<Arc<Api>>, OpenApi) {
    let mut routes = OpenApiRouter::with_openapi(openapi::description())
        .routes(routes!(read_write::write))
        .routes(routes!(read_write::delete))
        .routes(routes!(delete_prefix::delete_prefix))
        .routes(routes!(read_write::read))
        .routes(routes!(kv::get, kv::put, kv::delete))
        .routes(routes!(transaction::transact))
        .routes(routes!(lease::grant, lease::get))
        .routes(routes!(lease::keep_alive))
        .routes(routes!(lease::revoke))
        .routes(routes!(list::data))
        .routes(routes!(watch::watch))
        .routes(routes!(health::health))
        .routes(routes!(health::ready))
        .routes(routes!(read_write::recover))
        .routes(routes!(backup::backup))
        .routes(routes!(read_write::command))
        .routes(routes!(status::status))
        .routes(routes!(status::status_of))
        .routes(routes!(status::logs))
        .routes(routes!(security::whoami))
        .routes(routes!(events::events))
        .routes(routes!(load::load, load::switch))
        .routes(routes!(metrics::metrics))
        .routes(routes!(predict::predict))
        .routes(routes!(predict::recommend))
        .routes(routes!(predict::rows))
        .routes(routes!(probe::probe))
        .routes(routes!(faults::faults, faults::clear))
        .routes(routes!(faults::set, faults::remove))
        .routes(routes!(config::config, config::change))
        .routes(routes!(dashboard::page))
        .routes(routes!(dashboard::asset))
        .routes(routes!(dashboard::module))
        .routes(routes!(members::members, members::add))
        .routes(routes!(members::remove))
        .routes(routes!(members::transfer));
    let relay = get(nodes::pass_on).post(nodes::pass_on).put(nodes::pass_on).delete(nodes::pass_on);
    routes = routes.route(nodes::PATH, relay);
    routes.get_openapi_mut().paths.paths.insert(nodes::PATH.to_owned(), nodes::description());
    for path in PeerPath::ALL {
        let handler = move |State(api): State<Arc<Api>>, request: Request| peer::handle(api, path, request);
        routes = routes.route(path.as_str(), post(handler));
        let (method, operation) = peer::operation(path);
        let paths = &mut routes.get_openapi_mut().paths.paths;
        paths.insert(path.as_str().to_owned(), PathItem::new(method, operation));
    }
    let (routes, mut openapi) = routes.split_for_parts();
    openapi::add_common_errors(&mut openapi);
    (routes, openapi)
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
    let foreign = hosts::rejection(&api.allowed_hosts, request.headers());
    let failure = foreign.unwrap_or_else(|| ApiError::new(Code::MethodNotAllowed, message));
    api.refuse(request, failure).await
}

#[cfg(test)]
mod tests {
    use axum::http::Method;

    use super::*;

    /// Shows G1.
    #[test]
    fn the_token_is_required_exactly_where_the_description_says_so() {
        for (path, item) in described_routes().1.paths.paths {
            let PathItem { get, post, put, patch, delete, .. } = item;
            let methods = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
            for (method, operation) in methods.iter().zip([get, post, put, patch, delete]) {
                let Some(operation) = operation else { continue };
                let is_open = matches!(
                    auth::required(method, &path),
                    auth::Principal::Anybody | auth::Principal::Client(_)
                );
                assert_eq!(is_open, operation.security.is_none(), "{method} {path}");
            }
        }
        assert_eq!(auth::required(&Method::GET, "/a_route_without_a_rule"), auth::Principal::Operator);
    }
}
