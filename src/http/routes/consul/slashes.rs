//! Doubled slashes in a path. Consul redirects to the path without them, and programs count on that when they write `/app/a` for `app/a`.
//!
//! Keys may have such slashes too, and Go's client cannot escape one. So a path into a tree of such keys is taken as it is: by every
//! method, or a program would not list what it has written.

use axum::http::header::LOCATION;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use super::call::{Call, Early, Parameters};
use super::kv::prefix_of;
use crate::http::codec::error::ApiError;

/// The response to a request for Consul's API, if its path has doubled slashes.
pub(crate) fn redirect(method: &Method, uri: &Uri) -> Option<Response> {
    let mut path = uri.path().contains("//").then(|| Vec::from_iter(uri.path().chars()))?;
    path.dedup_by(|one, other| (*one, *other) == ('/', '/'));
    let path = Some(String::from_iter(path)).filter(|path| path.starts_with("/v1/"))?;
    let message = format!("the path has a doubled slash, and nothing was done: ask for {path}");
    let status = match *method {
        Method::GET => StatusCode::MOVED_PERMANENTLY,
        // `app/$UNSET/` must not become all of `app/`.
        Method::DELETE if Parameters::of(uri).has("recurse") => {
            return Some(ApiError::invalid(message).into_response());
        }
        // After Consul's 301, clients send a GET or leave the body out.
        _ => StatusCode::PERMANENT_REDIRECT,
    };
    let location = uri.query().map(|query| format!("{path}?{query}")).unwrap_or(path);
    Some((status, [(LOCATION, location)], message).into_response())
}

impl Call {
    /// Ends the request with a redirect, if it needs one. A node that relays it has decided that already.
    pub(super) async fn or_redirect(&self) -> Result<(), Early> {
        let Some(response) = redirect(&self.head.method, &self.head.uri) else { return Ok(()) };
        let is_literal = self.relayed_by().is_some() || Box::pin(self.names_stored_keys()).await?;
        if is_literal { Ok(()) } else { Err(Early::Relayed(response.into())) }
    }

    async fn names_stored_keys(&self) -> Result<bool, ApiError> {
        let (Call { api, head, parameters, .. }, name) = (self, prefix_of(self)?);
        // A caller learns nothing about the trees of others.
        if !api.caller().sees(&name) {
            return Ok(false);
        }
        let is_read = head.method == Method::GET;
        if !(is_read && parameters.has("stale")) {
            api.replication.catch_up(Instant::now() + api.limits.read_timeout).await?;
        }
        let first_segment = name.match_indices('/').nth(1).map_or(name.len(), |(at, _)| at + 1);
        let tree = &name[..name.rfind("//").map_or(first_segment, |at| at + 2)];
        Ok(!api.replication.own_store()?.listed_keys(tree, 1).is_empty())
    }
}
