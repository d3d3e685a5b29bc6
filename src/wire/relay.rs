//! Requests of a node to the clients' routes of another node: those that it passes on, and its own question for the leader's status.
//!
//! They travel as messages do, under peer TLS if there is any. The node proves itself in [`NODE_HEADER`], which lets the request past
//! `TLS_CERT` and `TLS_CLIENT_CA` and gives it no other right: `authorization` stays the caller's.
//!
//! Connections are kept, and a request never waits for one that another request uses. A kept connection may be dead without showing it.
//! A read is then sent again. A write is not, and its outcome is unknown: reqwest repeats only a request that it has not begun to send.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::raw::with_query;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, Method, Request, RequestBuilder, Response, StatusCode};
use tokio::time::Instant;

use super::Failure;
use super::client::{CONNECT_TIMEOUT, Credentials};
use super::download::{self, Download, Downloaded};
use super::messages::trace::{TRACEPARENT, TraceContext};
use crate::net::Resolver;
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

/// Beyond this many pools all are closed, because most lead to addresses that nodes have left.
const POOLS_MAX: usize = 256;

/// What the requests of one pool of connections have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PoolKey {
    node: String,
    idle_timeout: Duration,
    /// Grows when the node's name moves to another address, and when the certificates change.
    generation: u64,
}

/// A node's way to the other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Relay {
    security: Security,
    /// The cluster of this node, once it knows it. A node of another one may have taken over the address of its leader.
    cluster_id: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    pools: Arc<Mutex<HashMap<PoolKey, Client>>>,
}

impl Relay {
    pub(crate) fn new(
        security: Security,
        cluster_id: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Relay {
        Relay { security, cluster_id: Arc::new(cluster_id), pools: Arc::default() }
    }

    /// `GET target` at `node`, for the caller whose request had the headers `asked`. Gives up when nothing comes for `idle_timeout`.
    pub(crate) async fn get(
        &self,
        (node, target): (&str, &str),
        asked: &HeaderMap,
        idle_timeout: Duration,
    ) -> Result<Downloaded, Failure> {
        let passed = asked.iter().filter(|(name, _)| *name == AUTHORIZATION || *name == SENDER_HEADER);
        let mut headers = HeaderMap::from_iter(passed.map(|(name, value)| (name.clone(), value.clone())));
        headers.insert(RELAYED, HeaderValue::from_static("1"));
        Downloaded::of(self.send(Method::GET, (node, target), headers, Bytes::new(), idle_timeout).await?)
            .await
    }

    /// Sends a client's request on with these headers. An error tells for certain whether a write may have arrived.
    pub(crate) async fn pass_on(
        &self,
        method: Method,
        to: (&str, &str),
        headers: HeaderMap,
        body: Bytes,
        idle_timeout: Duration,
    ) -> Result<(StatusCode, HeaderMap, Download), Failure> {
        let mut response = self.send(method, to, headers, body, idle_timeout).await?;
        Ok((response.status(), std::mem::take(response.headers_mut()), Download(response)))
    }

    /// What a request needs besides its own time, if it has to open a connection.
    pub(crate) fn handshake_time(&self) -> Duration {
        self.security.peer_tls().map_or_default(|_| CONNECT_TIMEOUT)
    }

    async fn send(
        &self,
        method: Method,
        (node, target): (&str, &str),
        mut headers: HeaderMap,
        body: Bytes,
        idle_timeout: Duration,
    ) -> Result<Response, Failure> {
        let proof = self.security.cluster_token().and_then(|token| token.try_into().ok());
        let mut proof = proof.unwrap_or(HeaderValue::from_static("-"));
        proof.set_sensitive(true);
        headers.insert(NODE_HEADER, proof);
        if let Some(Ok(cluster_id)) = (self.cluster_id)().map(HeaderValue::try_from) {
            headers.insert(CLUSTER_ID, cluster_id);
        }
        // The cluster's token has all rights, so it may reach a node that checks none.
        if self.security.has_auth_file() && headers.contains_key(AUTHORIZATION) {
            headers.insert(CHECK_HEADER, HeaderValue::from_static("1"));
        }
        if let Some(Ok(trace)) = TraceContext::current().map(|trace| trace.as_str().try_into()) {
            headers.insert(TRACEPARENT, trace);
        }
        let send = async |is_tls: bool| {
            let url = Credentials { is_https_only: is_tls, ..Credentials::default() }.url(node) + target;
            let attempt = async || {
                let mut request = Request::new(method.clone(), with_query(&url, &[])?);
                (*request.headers_mut(), *request.body_mut()) = (headers.clone(), Some(body.clone().into()));
                self.attempt(node, request, idle_timeout).await
            };
            let begun = Instant::now();
            match attempt().await {
                Err(Failure::NoResponse(_)) if method.is_safe() && begun.elapsed() < idle_timeout => {
                    attempt().await
                }
                sent => sent,
            }
        };
        let is_tls = self.security.tries_tls(node);
        match send(is_tls).await {
            Err(Failure::NotSent(cause)) if is_tls && !self.security.requires_peer_tls() => {
                // Only a node that responds is known to lack TLS.
                send(false).await.inspect(|_| _ = self.security.fall_back(node, &cause))
            }
            sent => sent,
        }
    }

    async fn attempt(
        &self,
        node: &str,
        request: Request,
        idle_timeout: Duration,
    ) -> Result<Response, Failure> {
        let moves = request.url().domain().map_or(0, |name| Resolver::system().moves(name));
        let generation = moves + self.security.peer_generation();
        let key = PoolKey { node: node.to_owned(), idle_timeout, generation };
        let request = RequestBuilder::from_parts(self.pool(&key)?, request);
        let sent = download::send(&Credentials::default(), request).await;
        if matches!(sent, Err(Failure::NoResponse(_))) {
            // If its machine has restarted, each of the other connections would cost a write too.
            self.pools.lock().retain(|key, _| key.node != node);
        }
        sent
    }

    fn pool(&self, key: &PoolKey) -> Result<Client, Failure> {
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(key) {
            return Ok(pool.clone());
        }
        if pools.len() >= POOLS_MAX {
            pools.clear();
        }
        let credentials = Credentials { tls: self.security.peer_tls(), ..Credentials::default() };
        let pool = download::client(&credentials, key.idle_timeout + self.handshake_time())?;
        pools.insert(key.clone(), pool.clone());
        Ok(pool)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn hear(stream: &mut TcpStream, line: &str) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(line.as_bytes()), "{}", head.escape_ascii());
    }

    /// Keeps out a connection for each request, and a write that is repeated or said to be unsent after its connection has died.
    #[tokio::test]
    async fn after_a_kept_connection_dies_only_a_read_is_sent_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = format!("http://{}", listener.local_addr().unwrap());
        let relay = Relay::new(Security::load(Default::default()).unwrap(), || None);
        let send = async |method, target| {
            let time = Duration::from_secs(30);
            relay.pass_on(method, (&node, target), HeaderMap::new(), Bytes::new(), time).await.map(drop)
        };
        let played = async move {
            for (served, lost) in [("PUT /1", "PUT /2"), ("PUT /3", "GET /4"), ("GET /4", "DELETE /5")] {
                let (mut stream, _) = listener.accept().await.unwrap();
                hear(&mut stream, served).await;
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                hear(&mut stream, lost).await;
            }
        };
        let sent = async {
            send(Method::PUT, "/1").await.unwrap();
            std::assert_matches!(send(Method::PUT, "/2").await, Err(Failure::NoResponse(_)));
            send(Method::PUT, "/3").await.unwrap();
            send(Method::GET, "/4").await.unwrap();
            std::assert_matches!(send(Method::DELETE, "/5").await, Err(Failure::NoResponse(_)));
        };
        tokio::join!(played, sent);
    }
}
