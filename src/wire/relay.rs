//! Requests of a node to the clients' routes of another node: those that it passes on, and its own question for the leader's status.
//!
//! They travel as messages do, under peer TLS if there is any. The node proves itself in [`NODE_HEADER`], which lets the request past
//! `TLS_CERT` and `TLS_CLIENT_CA` and gives it no other right: `authorization` stays the caller's.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, Response, StatusCode};

use super::client::{CONNECT_TIMEOUT, Credentials, RequestError};
use super::download::{self, Download, Downloaded};
use super::messages::trace::{TRACEPARENT, TraceContext};
use crate::security::Security;

/// In requests that a node passes on. The node that gets one must not pass it on again: a leader that gives others a loopback
/// address would make them ask themselves for ever.
pub(crate) const RELAYED: &str = "x-quorate-relayed";
/// Marks a request as a node's, and holds its `CLUSTER_TOKEN` if it has one.
pub(crate) const NODE_HEADER: &str = "quorate-node";

/// In the relayed requests of a node with `AUTH_FILE`, which counts on the target to check the token's role and prefixes.
pub(crate) const CHECK_HEADER: &str = "quorate-check-token";
/// The address of the client for which a request is relayed, for the audit log.
pub(crate) const SENDER_HEADER: &str = "quorate-sender";
/// The id of the only cluster that may serve a request. Clients send it too.
pub(crate) const CLUSTER_ID: &str = "quorate-cluster-id";

/// A node's way to the other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Relay {
    security: Security,
    /// The cluster of this node, once it knows it. A node of another one may have taken over the address of its leader.
    cluster_id: Arc<dyn Fn() -> Option<String> + Send + Sync>,
}

impl Relay {
    pub(crate) fn new(
        security: Security,
        cluster_id: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Relay {
        Relay { security, cluster_id: Arc::new(cluster_id) }
    }

    /// `GET target` at `node`, for the caller whose request had the headers `asked`. Gives up when nothing comes for `idle_timeout`.
    pub(crate) async fn get(
        &self,
        (node, target): (&str, &str),
        asked: &HeaderMap,
        idle_timeout: Duration,
    ) -> Result<Downloaded, RequestError> {
        let passed = asked.iter().filter(|(name, _)| *name == AUTHORIZATION || *name == SENDER_HEADER);
        let mut headers = HeaderMap::from_iter(passed.map(|(name, value)| (name.clone(), value.clone())));
        headers.insert(RELAYED, HeaderValue::from_static("1"));
        Downloaded::of(self.send(Method::GET, (node, target), headers, Bytes::new(), idle_timeout).await?)
            .await
    }

    /// Sends a client's request on with these headers, once. The connection is new, so an error tells for certain whether it may have
    /// arrived.
    pub(crate) async fn pass_on(
        &self,
        method: Method,
        to: (&str, &str),
        headers: HeaderMap,
        body: Bytes,
        idle_timeout: Duration,
    ) -> Result<(StatusCode, HeaderMap, Download), RequestError> {
        let mut response = self.send(method, to, headers, body, idle_timeout).await?;
        Ok((response.status(), std::mem::take(response.headers_mut()), Download(response)))
    }

    /// What a request needs besides its own time, because each one has a new connection.
    pub(crate) fn handshake_time(&self) -> Duration {
        self.security.peer_tls().map_or(Duration::ZERO, |_| CONNECT_TIMEOUT)
    }

    async fn send(
        &self,
        method: Method,
        (node, target): (&str, &str),
        mut headers: HeaderMap,
        body: Bytes,
        idle_timeout: Duration,
    ) -> Result<Response, RequestError> {
        let proof = self.security.cluster_token().and_then(|token| token.try_into().ok());
        let mut proof = proof.unwrap_or(HeaderValue::from_static("-"));
        proof.set_sensitive(true);
        headers.insert(NODE_HEADER, proof);
        if let Some(Ok(cluster_id)) = (self.cluster_id)().map(HeaderValue::try_from) {
            headers.insert(CLUSTER_ID, cluster_id);
        }
        if self.security.has_tokens() && headers.contains_key(AUTHORIZATION) {
            headers.insert(CHECK_HEADER, HeaderValue::from_static("1"));
        }
        if let Some(Ok(trace)) = TraceContext::current().map(|trace| trace.as_str().try_into()) {
            headers.insert(TRACEPARENT, trace);
        }
        let send = async |credentials: Credentials| {
            let url = credentials.url(&[node, target].concat());
            let request = download::client(&credentials, idle_timeout + self.handshake_time())?
                .request(method.clone(), url);
            download::send(&credentials, request.headers(headers.clone()).body(body.clone())).await
        };
        let Some(tls) = self.security.peer_tls() else { return send(Credentials::default()).await };
        match send(Credentials { token: None, tls: Some(tls), is_https_only: true }).await {
            Err(RequestError::NotSent(cause)) if !self.security.requires_peer_tls() => {
                // Only a node that responds is known to lack TLS.
                send(Credentials::default()).await.inspect(|_| _ = self.security.fall_back(node, &cause))
            }
            sent => sent,
        }
    }
}
