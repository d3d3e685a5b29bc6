//! The dashboard: one page, and the files that it needs. There is no build step, and the page asks no other host for anything.
//!
//! The server writes the state of the cluster into the page, so that it says something without JavaScript. The rest comes through
//! `/api/events`. Every URL of the page is relative, so that a proxy may serve the node below a path prefix.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::Response;
use maud::{Html, html};

use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::response::typed;
use crate::http::extract::Path;
use crate::replication::Writes;
use crate::replication::status::ClusterView;

/// The page, with the places that the server fills in.
const PAGE: &str = include_str!("../../../ui/index.html");
/// The place of the verdict at the time of the request. The headline is left to the scripts: if one of them
/// fails to load, nothing would ever correct it.
const EXPLANATION: &str = r#"<p id="explanation"></p>"#;
/// The place of what to do.
const ADVICE: &str = r#"<span id="remedy"></span>"#;
/// The places of the cluster's name.
const TITLE: &str = "<title>quorate</title>";
const NAME: &str = r#"<b id="cluster-name"></b>"#;
/// The token that the login asks for, and what takes its place at a node without `AUTH_FILE`.
const ISSUED_TOKEN: &str = "a token from <code>quorate token new</code>";
const CLUSTER_TOKEN: &str = "the nodes' <code>CLUSTER_TOKEN</code>";
/// The place of the nodes.
const NODES: &str = r#"<tbody id="nodes"></tbody>"#;

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        /// The files of the page: path below `ui/`, and content.
        const FILES: &[(&str, &[u8])] = &[$(($name, include_bytes!(concat!("../../../ui/", $name)))),*];
    };
}

files! {
    "page.js",
    "style.css",
    "uplot.LICENSE",
    "uplot.iife.min.js",
    "uplot.min.css",
    "cluster/faults.js",
    "cluster/history.js",
    "cluster/layout.js",
    "cluster/map.js",
    "cluster/messages.js",
    "cluster/style.css",
    "cluster/table.js",
    "cluster/trial.js",
    "core/api.js",
    "core/bus.js",
    "core/dom.js",
    "core/events.js",
    "core/nodes.js",
    "core/numbers.js",
    "core/poll.js",
    "core/state.js",
    "core/stream.js",
    "core/survey.js",
    "core/token.js",
    "keys/changes.js",
    "keys/copies.js",
    "keys/difference.js",
    "keys/editor.js",
    "keys/list.js",
    "keys/lock.js",
    "keys/store.js",
    "keys/style.css",
    "keys/undo.js",
    "replication/links.js",
    "replication/log.js",
    "replication/members.js",
    "replication/style.css",
    "shell/headline.js",
    "shell/load.js",
    "shell/login.js",
    "shell/notice.js",
    "shell/views.js",
    "tradeoff/advice.js",
    "tradeoff/chart.js",
    "tradeoff/choice.js",
    "tradeoff/marks.js",
    "tradeoff/prediction.js",
    "tradeoff/quorums.js",
    "tradeoff/race.js",
    "tradeoff/style.css",
    "write/command.js",
    "write/flight.js",
    "write/plan.js",
    "write/scene.js",
    "write/style.css",
}

/// Nothing from elsewhere, nothing inline, and no other site may show the page in a frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The dashboard.
#[utoipa::path(get, path = "/", operation_id = "dashboard", tag = "cluster",
    responses((status = 200, description = "A page for people", content_type = "text/html", body = String)))]
pub(crate) async fn page(State(api): State<Arc<Api>>) -> Response {
    if api.caller().is_nobody() {
        let mut page = PAGE.replacen("dashboard/page.js", "dashboard/shell/login.js", 1);
        if !api.security.has_auth_file() {
            page = page.replacen(ISSUED_TOKEN, CLUSTER_TOKEN, 1);
        }
        return file("text/html; charset=utf-8", Body::from(page));
    }
    let status = api.informed_status().await;
    let Writes { headline, detail, advice, .. } = api.writes(&status);
    let verdict = html! { p #explanation { "When it was loaded: " (headline) " " (detail) } }.into_string();
    let advice = html! { span #remedy { (advice.unwrap_or_default()) } }.into_string();

    let page = PAGE.replacen(EXPLANATION, &verdict, 1).replacen(ADVICE, &advice, 1);
    let mut page = page.replacen(NODES, &nodes(&status).into_string(), 1);
    if let Some(name) = api.cluster_name.as_deref() {
        page = page.replacen(TITLE, &html! { title { (name) " · quorate" } }.into_string(), 1);
        page = page.replacen(NAME, &html! { b id="cluster-name" { (name) } }.into_string(), 1);
    }
    file("text/html; charset=utf-8", Body::from(page))
}

/// The nodes as the page shows them before its script runs.
fn nodes(status: &ClusterView) -> Html {
    html! {
        tbody #nodes {
            @for node in &status.nodes {
                tr {
                    th scope="row" { (node.name()) }
                    td { (node.state) }
                    td.num { @if let Some(position) = node.position { (position) } }
                    td.num { @if let Some(lag) = node.lag { (lag) } }
                    td.num { @if let Some(ms) = node.last_contact_ms { (ms) " ms" } }
                    td { @if let Some(advice) = status.restart_advice(node) {
                        @if advice.is_safe { "yes: " } @else { "no: " } (advice.why)
                    } }
                }
            }
        }
    }
}

/// A file of the dashboard.
#[utoipa::path(get, path = "/dashboard/{file}", operation_id = "dashboard_file", tag = "cluster",
    params(("file" = String, Path, description = "The name that the page uses")),
    responses(
        (status = 200, description = "A script, a style sheet or a licence", content_type = "text/javascript", body = String),
        (status = 404, description = "`not_found`"),
    ))]
pub(crate) async fn asset(name: Result<Path<String>, ApiError>) -> Result<Response, ApiError> {
    find(name.ok().map(|Path(name)| name))
}

/// A file in a directory of the dashboard.
#[utoipa::path(get, path = "/dashboard/{directory}/{file}", operation_id = "dashboard_module", tag = "cluster",
    params(
        ("directory" = String, Path, description = "The name that the page uses"),
        ("file" = String, Path, description = "The name that the page uses"),
    ),
    responses(
        (status = 200, description = "A script or a style sheet", content_type = "text/javascript", body = String),
        (status = 404, description = "`not_found`"),
    ))]
pub(crate) async fn module(path: Result<Path<(String, String)>, ApiError>) -> Result<Response, ApiError> {
    find(path.ok().map(|Path((directory, name))| format!("{directory}/{name}")))
}

fn find(path: Option<String>) -> Result<Response, ApiError> {
    let found = FILES.iter().find(|(known, _)| Some(*known) == path.as_deref());
    let (name, content) =
        found.ok_or_else(|| ApiError::new(Code::NotFound, "the dashboard has no such file"))?;
    let kind = match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        _ => "text/plain; charset=utf-8",
    };
    Ok(file(kind, Body::from(Bytes::from_static(content))))
}

fn file(kind: &'static str, body: Body) -> Response {
    let mut response = typed(body, kind);
    let headers: [(HeaderName, &'static str); 4] = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // A new version of the program must not meet scripts of the old one.
        (CACHE_CONTROL, "no-cache"),
    ];
    for (name, value) in headers {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_its_places_and_all_its_files() {
        assert!(
            [EXPLANATION, ADVICE, TITLE, NAME, NODES, ISSUED_TOKEN]
                .iter()
                .all(|place| PAGE.matches(place).count() == 1)
        );
        assert!(!PAGE.contains("=\"/"), "an absolute path fails below a proxy's prefix");
        assert!(PAGE.contains("\"dashboard/"));
        for part in PAGE.split("\"dashboard/").skip(1) {
            let name = part.split('"').next().unwrap();
            assert!(FILES.iter().any(|(known, ..)| *known == name), "{name}");
        }
    }

    /// One module that is missing keeps the whole page from running.
    #[test]
    fn every_file_of_the_directory_is_served() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("ui");
        let (mut pending, mut served) = (vec![root.clone()], 0);
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| extension != "html") {
                let name = path.strip_prefix(&root).unwrap();
                assert!(FILES.iter().any(|(known, _)| name == std::path::Path::new(known)), "{name:?}");
                served += 1;
            }
        }
        assert_eq!(served, FILES.len());
    }
}
