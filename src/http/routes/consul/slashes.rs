//! Doubled slashes in a path. Consul redirects to the path without them, and programs count on that when they
//! write `/app/a` for `app/a`. Here that path is served at once: `curl -f` takes a redirect for a success.
//!
//! Keys may have such slashes too, and Go's client cannot escape one. So a path into a tree of such keys is
//! taken as it is: by every method, or a program would not list what it has written.

use axum::http::{Method, Uri};
use tokio::time::Instant;

use super::call::Call;
use super::kv::prefix_of;
use crate::http::codec::error::ApiError;

/// Merges the slashes in a path of Consul's API, except those of a key.
pub(crate) fn merge_route_slashes(uri: &mut Uri) {
    let path = uri.path();
    if path.contains("//") && path.trim_start_matches('/').starts_with("v1/") {
        let key_at = path.find("/kv/").map_or(path.len(), |at| at + "/kv/".len());
        *uri = merged(uri, key_at);
    }
}

/// `uri` with single slashes in the first `length` bytes of its path.
fn merged(uri: &Uri, length: usize) -> Uri {
    let (start, rest) = uri.path().split_at(length);
    let mut start = Vec::from_iter(start.chars());
    start.dedup_by(|one, other| (*one, *other) == ('/', '/'));
    let path = String::from_iter(start) + rest;
    let target = uri.query().map(|query| format!("{path}?{query}")).unwrap_or(path);
    // Fewer slashes make no URI invalid.
    target.parse().unwrap_or_else(|_| uri.clone())
}

impl Call {
    /// Settles which key the path names, before a handler checks the caller's rights to it. A node that
    /// relays the request has done that already.
    pub(super) async fn merge_key_slashes(&mut self) -> Result<(), ApiError> {
        let path = self.head.uri.path();
        if path.contains("//") && self.relayed_by().is_none() {
            let uri = merged(&self.head.uri, path.len());
            let (literal, single) = (prefix_of(&self.head.uri)?, prefix_of(&uri)?);
            if !Box::pin(self.is_literal(&literal, &single)).await? {
                self.head.uri = uri;
            }
        }
        Ok(())
    }

    async fn is_literal(&self, literal: &str, single: &str) -> Result<bool, ApiError> {
        let (Call { api, head, parameters, .. }, caller) = (self, self.api.caller());
        // The prefixes of a token may have such slashes too.
        if caller.narrow(single).is_err() {
            return Ok(true);
        }
        // `app/$UNSET/` must not become all of `app/`, nor `app/$UNSET/db` another tree. A leading slash is a habit.
        let path = head.uri.path();
        let key = path.trim_prefix("/v1/kv").trim_start_matches('/');
        let has_gap = key.contains("//") || path.ends_with("//");
        let would_widen = head.method == Method::DELETE && parameters.has("recurse") && has_gap;
        // A caller learns nothing about the trees of others.
        if !caller.sees(literal) {
            return Ok(would_widen);
        }
        if !(head.method == Method::GET && parameters.has("stale")) {
            api.replication.catch_up(Instant::now() + api.limits.read_timeout).await?;
        }
        let store = api.own_store()?;
        let has_keys = |prefix: &str| !store.listed_keys(prefix, 1).is_empty();
        let first_segment = literal.match_indices('/').nth(1).map_or(literal.len(), |(at, _)| at + 1);
        if has_keys(&literal[..literal.rfind("//").map_or(first_segment, |at| at + 2)]) {
            return Ok(true);
        }
        if would_widen && caller.sees(single) && has_keys(single) {
            return Err(ApiError::invalid(format!(
                "the path has a doubled slash, and nothing was deleted: to delete all keys that begin \
                 with {single:?}, write single ones"
            )));
        }
        Ok(would_widen)
    }
}
