//! Every route there is.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::routing::{get, post};
use utoipa::openapi::OpenApi;
use utoipa::openapi::path::PathItem;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::codec::response::json;
use super::middleware::gate::Gate;
use super::openapi;
use super::routes::admin::{backup, config, faults, members};
use super::routes::data::{
    delete_prefix, history, increment, kv, lease, lease_list, list, read_write, transaction, watch,
};
use super::routes::observe::{events, health, load, metrics, predict, probe, security, status};
use super::routes::{consul, dashboard, nodes, peer};
use super::state::{Api, ApiSetup};
use crate::wire::PeerPath;

/// `/openapi.json`. Few nodes are ever asked for it, and writing it would be most of the work of a start.
static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| openapi::text(described_routes().1));

/// The service of a node.
pub(crate) fn router(setup: ApiSetup) -> Gate {
    let (mut routes, openapi) = described_routes();
    let described = openapi.paths.paths.iter().map(|(path, item)| {
        let PathItem { get, post, put, delete, .. } = item;
        let methods = [
            (Method::GET, get),
            (Method::HEAD, get),
            (Method::POST, post),
            (Method::PUT, put),
            (Method::DELETE, delete),
        ];
        (
            path.clone(),
            methods
                .into_iter()
                .filter_map(|(method, operation)| operation.as_ref().map(|_| method))
                .collect(),
        )
    });
    let mut described =
        Vec::from_iter(described.chain([("/openapi.json".to_owned(), vec![Method::GET, Method::HEAD])]));
    if setup.consul_api {
        // They are not in `/openapi.json`: Consul describes them.
        routes = consul::add_routes(routes, &mut described);
    }
    let api = Arc::new(Api::new(setup, &Vec::from_iter(described.iter().map(|(path, _)| path.clone()))));
    let router = routes.route("/openapi.json", get(async || json(DOCUMENT.clone().into())));
    Gate::new(api.clone(), router.with_state(api), described)
}

/// All routes with their description, and the description alone.
fn described_routes() -> (Router<Arc<Api>>, OpenApi) {
    let mut routes = OpenApiRouter::with_openapi(openapi::description())
        .routes(routes!(read_write::write))
        .routes(routes!(read_write::delete))
        .routes(routes!(delete_prefix::delete_prefix))
        .routes(routes!(increment::increment))
        .routes(routes!(read_write::read))
        .routes(routes!(kv::get, kv::put, kv::delete))
        .routes(routes!(transaction::transact))
        .routes(routes!(lease::grant, lease::get))
        .routes(routes!(lease::keep_alive))
        .routes(routes!(lease::revoke))
        .routes(routes!(lease_list::leases))
        .routes(routes!(list::data))
        .routes(routes!(watch::watch))
        .routes(routes!(history::history))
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
    routes.split_for_parts()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::middleware::auth;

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
