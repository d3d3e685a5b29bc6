//! What a response says about a request.
//!
//! A response that is not a node's own counts as none. A gateway that redirects or rejects (3xx, 4xx) has not forwarded the request;
//! after any other response of its own, the outcome of a change is unknown.

use bytes::Bytes;
use serde::Deserialize;

use super::changes::Page;
use super::{BaseUrl, Effect, Transport};
use crate::error::{Cause, Error, Hint, Rejection, Result};

/// The advice after an unknown outcome.
pub(super) const MAY_BE_MADE: &str =
    "The change may have been made, or may still be made: check before you send it again.";

/// A response of any status.
#[derive(Debug, Clone)]
pub struct Response {
    pub status: u16,
    pub body: Bytes,
    /// A watch's listing, in place of the body. It is parsed while the node is still sending.
    pub(super) listing: Option<Box<Page>>,
    /// Where a redirect leads.
    pub(super) location: Option<String>,
}

#[derive(Deserialize)]
struct ErrorBody {
    error: String,
    message: String,
    /// In every response of a node; a gateway that responds by itself does not have it.
    node_id: Option<String>,
    leader: Option<String>,
    leader_peer: Option<String>,
    cluster_id: Option<String>,
    version: Option<u64>,
    store_version: Option<u64>,
}

impl Response {
    pub fn new(status: u16, body: Bytes) -> Response {
        Response { status, body, listing: None, location: None }
    }

    /// All but the body.
    pub(super) fn begun(response: &reqwest::Response) -> Response {
        let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
        Response {
            status: response.status().as_u16(),
            body: Bytes::new(),
            listing: None,
            location: if response.status().is_redirection() { header("location") } else { None },
        }
    }

    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    fn error_body(&self) -> Option<ErrorBody> {
        if self.is_success() { None } else { serde_json::from_slice(&self.body).ok() }
    }

    /// The code of its error; empty if it has none.
    pub fn code(&self) -> String {
        self.error_body().map(|body| body.error).unwrap_or_default()
    }

    /// A node's errors name it, and its successes are JSON objects.
    fn is_from_node(&self) -> bool {
        match self.is_success() {
            true => self.body.trim_ascii_start().starts_with(b"{"),
            false => self.error_body().is_some_and(|body| body.node_id.is_some()),
        }
    }

    /// Passes on a node's own response, and makes an error of any other.
    pub fn check_origin(self, url: &BaseUrl, effect: Effect) -> Result<Response> {
        if self.is_from_node() {
            return Ok(self);
        }
        Err(
            match self
                .error(effect)
                .map(|text| format!("{url}: the response is not a quorate node's: {text}"))
            {
                Error::OutcomeUnknown { message, .. } => Error::unknown(format!("{message}\n{MAY_BE_MADE}")),
                error => error,
            },
        )
    }

    /// Whether it promises that nothing was stored, and another node may be able to do it.
    pub(super) fn has_stored_nothing(&self) -> bool {
        matches!(self.status, 421 | 503) && self.is_from_node()
    }

    /// Whether a node's response holds for earlier attempts with the same `Idempotency-Key` too.
    pub(crate) fn covers_earlier_attempts(&self) -> bool {
        self.is_conclusive() || self.status == 504
    }

    /// Whether no other attempt can add to it.
    pub(crate) fn is_conclusive(&self) -> bool {
        self.is_success() || matches!(self.status, 404 | 412 | 422)
    }

    /// Whether another node may do better: this one may be the only one that is cut off.
    pub(super) fn is_node_failure(&self) -> bool {
        matches!(self.status, 408 | 500 | 503 | 504)
    }

    /// For the read of a missing key, a version that covers its delete.
    pub(crate) fn store_version(&self) -> Option<u64> {
        self.error_body()?.store_version
    }

    pub(super) fn cluster_id(&self) -> Option<String> {
        self.error_body()?.cluster_id
    }

    /// The code alone does not tell: a member that cannot be added has it too.
    pub(super) fn is_from_other_cluster(&self, expected: &str) -> bool {
        self.code() == "wrong_cluster" && self.cluster_id().is_some_and(|id| id != expected)
    }

    /// The addresses of the leader that a 421 names, the one for clients first.
    pub(super) fn leaders(&self, transport: &Transport) -> Vec<BaseUrl> {
        let body = (self.status == 421).then(|| self.error_body()).flatten();
        let urls = body.into_iter().flat_map(|body| [body.leader, body.leader_peer]);
        urls.filter_map(|url| BaseUrl::parse(&transport.url(&url?)).ok()).collect()
    }

    /// The error for a response that is no success, in the node's own words.
    pub fn error(&self, effect: Effect) -> Error {
        let body = self.error_body();
        let mut message = match &body {
            Some(ErrorBody { error, message, leader: Some(leader), .. }) if !message.contains(leader) => {
                format!("{error}: {message} (the leader is {leader})")
            }
            Some(ErrorBody { error, message, .. }) => format!("{error}: {message}"),
            None => match &self.location {
                Some(location) => format!("status {}: a redirect to {location}", self.status),
                None => format!("status {}: {}", self.status, self.excerpt()),
            },
        };
        if self.status == 401 {
            // The user of a client sends no headers.
            if let Some((problem, advice)) = message.split_once(": send `authorization") {
                message = format!("{problem}{}", advice.split_once('`').unwrap_or_default().1);
            }
            message += "\nHere: give it to Builder::token, or set QUORATE_TOKEN or QUORATE_TOKEN_FILE";
        }
        let (code, version) =
            body.filter(|body| body.node_id.is_some()).map(|body| (body.error, body.version)).unzip();
        let cause = match (self.status, code.as_deref()) {
            (400, _) => Cause::Invalid,
            (401 | 403, _) => Cause::Denied,
            (404, Some("key_not_found")) => Cause::KeyNotFound,
            (404, Some("lease_not_found")) => Cause::LeaseNotFound,
            (410, Some(_)) => Cause::HistoryGone,
            (412, Some(_)) => Cause::Conflict,
            (421, _) | (503, Some(_)) => Cause::Unavailable,
            (501, Some(_)) => Cause::Other,
            (507, Some(_)) => Cause::StoreFull,
            (502..=504, _) if effect == Effect::Read => Cause::Unavailable,
            // Also of a gateway: what it has forwarded may have been carried out. 408 and 499 are timeouts of some.
            (..300 | 408 | 499.., _) if effect == Effect::Change => return Error::unknown(message),
            _ => Cause::Other,
        };
        let version = version.flatten().filter(|_| cause == Cause::Conflict);
        Error::Rejected(Rejection {
            cause,
            code,
            message,
            version,
            hint: (self.status == 401).then_some(Hint::Token),
        })
    }

    /// The fields of a success, or the error that another response means.
    pub fn parse<'a, T: Deserialize<'a>>(&'a self, effect: Effect) -> Result<T> {
        match self.is_success() {
            true => serde_json::from_slice(&self.body).map_err(|error| self.not_understood(&error, effect)),
            false => Err(self.error(effect)),
        }
    }

    /// The `version` of a success.
    pub(crate) fn version(&self, effect: Effect) -> Result<u64> {
        #[derive(Deserialize)]
        struct AtVersion {
            version: u64,
        }
        self.parse(effect).map(|AtVersion { version }| version)
    }

    /// The error for a success that is not one of the contract.
    pub fn not_understood(&self, error: &serde_json::Error, effect: Effect) -> Error {
        let text = format!("the response is not from a quorate node ({error}): {}", self.excerpt());
        match effect {
            Effect::Read => Error::new(Cause::Other, text),
            Effect::Change => Error::unknown(format!("{text}\n{MAY_BE_MADE}")),
        }
    }

    /// The start of a foreign body, such as a page of HTML, on one line.
    fn excerpt(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        Vec::from_iter(text.split_whitespace()).join(" ").chars().take(200).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_can_say_that_nothing_was_stored() {
        for (status, body) in
            [(503, "<html>"), (503, r#"{"error":"unavailable","message":"upstream"}"#), (507, "")]
        {
            let response = Response::new(status, body.into());
            assert!(!response.has_stored_nothing());
            assert_eq!(response.error(Effect::Change).cause(), None, "{status} {body}");
        }
    }

    #[test]
    fn a_conflict_has_the_version_of_the_key() {
        let body = r#"{"error":"version_mismatch","message":"m","node_id":"n","version":7}"#;
        let error = Response::new(412, body.into()).error(Effect::Change);
        let Rejection { cause, code, version, .. } = error.rejection().unwrap();
        assert_eq!((*cause, code.as_deref(), *version), (Cause::Conflict, Some("version_mismatch"), Some(7)));
    }
}
