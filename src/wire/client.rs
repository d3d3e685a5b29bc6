//! The HTTP client of the commands: a node's answer as anybody would get it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};

use super::token::Token;
use crate::net::Resolver;
use crate::security::{ClientTls, is_certificate_rejected};

/// The time in which a connection must be made.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// Sends a request with the token as it is now. After a 401 nothing was done, so it is sent again if the token has two versions.
    pub(super) async fn send(&self, request: reqwest::RequestBuilder) -> reqwest::Result<reqwest::Response> {
        let Some((token, again)) = self.token.as_ref().zip(request.try_clone()) else {
            return request.send().await;
        };
        let sent = token.current();
        let response = request.bearer_auth(&sent).send().await?;
        match (response.status() == 401).then(|| token.other_than(&sent)).flatten() {
            Some(other) => again.bearer_auth(other).send().await,
            None => Ok(response),
        }
    }
}

pub(super) fn builder(credentials: &Credentials) -> Result<reqwest::ClientBuilder, String> {
    let ClientTls(tls) = credentials.tls.clone().map_or_else(|| ClientTls::load(None, None), Ok)?;
    let mut headers = HeaderMap::new();
    if let Some(token) = &credentials.token {
        headers.insert(AUTHORIZATION, bearer(&token.current())?);
    }
    // A proxy from the environment must not come between nodes; redirects are no part of the protocol.
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(Arc::unwrap_or_clone(tls))
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tcp_nodelay(true)
        .dns_resolver(Addresses { resolver: Resolver::system(), first: Arc::default() })
        .default_headers(headers))
}

/// Gives reqwest the addresses of a name, beginning with the one at position `first`.
pub(super) struct Addresses {
    pub(super) resolver: Arc<Resolver>,
    pub(super) first: Arc<AtomicUsize>,
}

impl Resolve for Addresses {
    fn resolve(&self, name: Name) -> Resolving {
        let (resolver, first) = (self.resolver.clone(), self.first.load(Ordering::Relaxed));
        Box::pin(async move {
            let mut addresses = resolver.resolve(name.as_str()).await?;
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

/// An answer to a command's request, whatever its status.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Bytes,
}

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// No connection was made: the request was not sent.
    #[error("{0}")]
    NotSent(String),
    /// A connection was made, and no complete answer came: the request may have been carried out.
    #[error("{0}")]
    NoResponse(String),
}

impl From<RequestError> for String {
    fn from(error: RequestError) -> String {
        error.to_string()
    }
}

/// The HTTP client of the commands, which talks to nodes as any client would.
#[derive(Clone)]
pub struct HttpClient {
    client: reqwest::Client,
    timeout: Duration,
    credentials: Credentials,
}

impl HttpClient {
    /// A client that abandons a request after `timeout`, and sends `token` if there is one.
    pub fn new(timeout: Duration, token: Option<&str>) -> Result<HttpClient, String> {
        HttpClient::with(timeout, Credentials { token: token.map(Token::fixed), ..Credentials::default() })
    }

    /// The same with certificates.
    pub(crate) fn with(timeout: Duration, credentials: Credentials) -> Result<HttpClient, String> {
        // A bit less than the whole, so that a node that cannot be connected to is known as that.
        let connect_timeout = CONNECT_TIMEOUT.min(timeout.mul_f64(0.9));
        let client = builder(&credentials)?
            .connect_timeout(connect_timeout)
            .timeout(timeout)
            .build()
            .map_err(|error| error.to_string())?;
        Ok(HttpClient { client, timeout, credentials })
    }

    /// What it was made with.
    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// `GET url`, with query parameters, which are escaped here.
    pub async fn get(&self, url: &str, query: &[(&str, &str)]) -> Result<HttpResponse, RequestError> {
        self.send(self.client.get(with_query(&self.credentials.url(url), query)?)).await
    }

    /// `POST url` with a JSON body.
    pub async fn post(
        &self,
        url: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> Result<HttpResponse, RequestError> {
        self.post_named(url, query, body, None).await
    }

    /// The same with an `Idempotency-Key`.
    pub(crate) async fn post_named(
        &self,
        url: &str,
        query: &[(&str, &str)],
        body: Bytes,
        name: Option<&str>,
    ) -> Result<HttpResponse, RequestError> {
        let request = self.client.post(with_query(&self.credentials.url(url), query)?);
        let request = request.header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let request = match name {
            Some(name) => request.header("idempotency-key", name),
            None => request,
        };
        self.send(request.body(body)).await
    }

    /// `DELETE url`; each segment of `path` is escaped here, slashes included.
    pub(crate) async fn delete(&self, url: &str, path: &[&str]) -> Result<HttpResponse, RequestError> {
        let mut url = with_query(&self.credentials.url(url), &[])?;
        let Ok(mut segments) = url.path_segments_mut() else {
            return Err(RequestError::NotSent(format!("{url} takes no path")));
        };
        segments.pop_if_empty().extend(path);
        drop(segments);
        self.send(self.client.delete(url)).await
    }

    async fn send(&self, request: reqwest::RequestBuilder) -> Result<HttpResponse, RequestError> {
        let response = self.credentials.send(request).await.map_err(|error| self.classify(&error))?;
        let status = response.status().as_u16();
        let body = response.bytes().await.map_err(|error| self.classify(&error))?;
        Ok(HttpResponse { status, body })
    }

    fn classify(&self, error: &reqwest::Error) -> RequestError {
        if is_unsent(error) || error.is_builder() {
            return RequestError::NotSent(root_cause(error).to_string());
        }
        RequestError::NoResponse(match error.is_timeout() {
            true => format!("no answer within {:?}", self.timeout),
            false => format!("the connection broke: {}", root_cause(error)),
        })
    }
}

/// Returns true if the server has certainly not read the request.
pub(super) fn is_unsent(error: &reqwest::Error) -> bool {
    error.is_connect() || is_certificate_rejected(root_cause(error))
}

/// The innermost cause: what is around it repeats the URL and names layers ("client error (Connect)").
pub(super) fn root_cause(error: &reqwest::Error) -> &(dyn std::error::Error + 'static) {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause
}

pub(super) fn with_query(url: &str, query: &[(&str, &str)]) -> Result<reqwest::Url, RequestError> {
    let mut url =
        reqwest::Url::parse(url).map_err(|error| RequestError::NotSent(format!("{url}: {error}")))?;
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    Ok(url)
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
