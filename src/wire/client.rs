//! Credentials and name resolution for every HTTP client of this program, and the [`HttpClient`] of the commands on top of `quorate_client`.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub(super) use quorate_client::raw::CONNECT_TIMEOUT;
use quorate_client::raw::{Failure, Response, Token, Transport, http_builder};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};

use crate::net::Resolver;
use crate::security::ClientTls;

/// How a client proves itself, and whom it trusts.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    /// The bearer token.
    pub token: Option<Token>,
    /// `None` trusts the system's CAs, and shows no certificate.
    pub tls: Option<ClientTls>,
    /// Every request uses TLS, whatever its URL says. Nodes name each other by `http` URLs, which must not lead a token into clear text.
    pub is_https_only: bool,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl Credentials {
    /// The URL that is asked for this one.
    pub(crate) fn url(&self, url: &str) -> String {
        match url.strip_prefix("http://").filter(|_| self.is_https_only) {
            Some(rest) => ["https://", rest].concat(),
            None => url.to_owned(),
        }
    }

    /// Connections with these credentials. They take their TLS from `reload`, now and whenever a certificate is rejected.
    pub(crate) fn transport(
        &self,
        timeout: Duration,
        reload: impl Fn() -> Result<Credentials, String> + Send + Sync + 'static,
    ) -> Result<Transport, String> {
        Transport::new(move || builder(&reload()?), self.token.clone(), self.is_https_only, timeout)
    }
}

pub(super) fn builder(credentials: &Credentials) -> Result<reqwest::ClientBuilder, String> {
    let ClientTls(tls) = credentials.tls.clone().map_or_else(|| ClientTls::load(None, None), Ok)?;
    let mut headers = HeaderMap::new();
    if let Some(token) = &credentials.token {
        headers.insert(AUTHORIZATION, bearer(&token.current())?);
    }
    Ok(http_builder(Arc::unwrap_or_clone(tls))
        .dns_resolver(Addresses { resolver: Resolver::system(), first: Arc::default() })
        .default_headers(headers))
}

/// Gives reqwest the addresses of a name, beginning with the one at position `first`.
pub(super) struct Addresses {
    pub(super) resolver: Arc<Resolver>,
    pub(super) first: Arc<AtomicUsize>,
}

/// Tells the error of a lookup from that of a connection.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unresolved(pub(super) std::io::Error);

impl Resolve for Addresses {
    fn resolve(&self, name: Name) -> Resolving {
        let (resolver, first) = (self.resolver.clone(), self.first.load(Ordering::Relaxed));
        Box::pin(async move {
            let mut addresses = resolver.resolve(name.as_str()).await.map_err(Unresolved)?;
            let first = first % addresses.len();
            addresses.rotate_left(first);
            // reqwest adds the port of the URL.
            Ok(Box::new(addresses.into_iter().map(|address| SocketAddr::new(address, 0))) as Addrs)
        })
    }
}

/// A token as the value of a header.
fn bearer(token: &str) -> Result<HeaderValue, String> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| "the token (CLUSTER_TOKEN, QUORATE_TOKEN or --token) has characters that do not fit into an HTTP header".to_owned())?;
    value.set_sensitive(true);
    Ok(value)
}

/// The HTTP client of the commands, which talks to nodes as any client would.
#[derive(Clone)]
pub struct HttpClient {
    pub(crate) transport: Transport,
    credentials: Credentials,
}

impl HttpClient {
    /// A client that abandons a request after `timeout`, and sends `token` if there is one.
    pub fn new(timeout: Duration, token: Option<&str>) -> Result<HttpClient, String> {
        HttpClient::with(timeout, Credentials { token: token.map(Token::fixed), ..Credentials::default() })
    }

    /// The same with certificates.
    pub(crate) fn with(timeout: Duration, credentials: Credentials) -> Result<HttpClient, String> {
        let unchanged = credentials.clone();
        Ok(HttpClient {
            transport: credentials.transport(timeout, move || Ok(unchanged.clone()))?,
            credentials,
        })
    }

    /// What it was made with.
    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// `GET url`, with query parameters, which are escaped here.
    pub async fn get(&self, url: &str, query: &[(&str, &str)]) -> Result<Response, Failure> {
        self.transport.get(url, query).await
    }

    /// `POST url` with a JSON body.
    pub async fn post(&self, url: &str, query: &[(&str, &str)], body: Bytes) -> Result<Response, Failure> {
        self.transport.post(url, query, body, None).await
    }
}

/// An error with its causes: reqwest's own text leaves out the one that helps ("connection refused").
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text.push_str(": ");
        text.push_str(&inner.to_string());
        cause = inner.source();
    }
    text
}
