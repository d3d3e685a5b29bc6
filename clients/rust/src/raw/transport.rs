//! One HTTP request to one URL, and whether it may have arrived if it has no response.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use reqwest::header::CONTENT_TYPE;
use reqwest::{ClientBuilder, RequestBuilder};
use rustls::ClientConfig;
use url::Url;

use super::pools::Pools;
use super::response::MAY_BE_MADE;
use super::tls::is_certificate_rejected;
use super::{BaseUrl, Effect, Response, Token};
use crate::error::{Cause, Error, Hint};

/// The time in which a connection must be made.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_AGE: &str = "quorate-retry-age";
const CLUSTER_ID: &str = "quorate-cluster-id";

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    NotSent(String),
    /// The request may have been carried out.
    NoResponse(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Failure::NotSent(reason) | Failure::NoResponse(reason)) = self;
        f.write_str(reason)
    }
}

impl Failure {
    pub fn error(&self, url: &BaseUrl, effect: Effect) -> Error {
        let message = match (self, effect) {
            (Failure::NotSent(_), _) if self.hint() == Some(Hint::Scheme) => {
                format!("cannot connect to {url}: it does not speak TLS")
            }
            (Failure::NotSent(reason), _) => format!("cannot connect to {url}: {reason}"),
            (Failure::NoResponse(reason), Effect::Read) => format!("{url}: {reason}"),
            (Failure::NoResponse(reason), Effect::Change) => {
                return Error::unknown(format!("{url}: {reason}\n{MAY_BE_MADE}"));
            }
        };
        Error::new(Cause::NoConnection, message).with(|rejection| rejection.hint = self.hint())
    }

    /// By the text, because reqwest and hyper wrap the error of rustls in ways that differ from case to case.
    fn hint(&self) -> Option<Hint> {
        let Failure::NotSent(reason) = self else { return None };
        Some(match reason {
            _ if reason.to_ascii_lowercase().contains("certificate") || reason.contains("UnknownCA") => {
                Hint::Certificate
            }
            _ if reason.contains("InvalidContentType") => Hint::Scheme,
            _ => Hint::Address,
        })
    }
}

/// A proxy from the environment must not come between; redirects are no part of the protocol.
pub fn http_builder(tls: ClientConfig) -> ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tcp_nodelay(true)
}

/// Clones share their connections.
#[derive(Clone)]
pub struct Transport {
    pools: Arc<Mutex<Pools>>,
    build: Arc<dyn Fn() -> Result<reqwest::Client, String> + Send + Sync>,
    token: Option<Token>,
    /// Every request uses TLS, whatever its URL says. Nodes name each other by `http` URLs, which must not lead a token into clear text.
    is_https_only: bool,
    /// Of one request.
    pub(crate) timeout: Duration,
    /// The files that `build` reads, as they were last seen.
    files: Arc<Mutex<Vec<(PathBuf, Stamp)>>>,
    /// A node of another cluster rejects the request.
    pub(super) cluster_id: Option<String>,
    /// For a retry: the time since the first attempt that may be stored was sent.
    pub(super) retry_age: Option<Duration>,
    /// Set whenever a part of a response arrives.
    pub(super) has_progressed: Option<Arc<AtomicBool>>,
    /// Whether a connection stays open for the next request.
    pub(super) keeps_alive: bool,
    /// Whether the response to a write may leave out the value. A command can print it.
    is_terse: bool,
}

/// `None` unless it is a regular file: a pipe cannot be read again.
type Stamp = Option<(SystemTime, u64)>;

fn stamp(path: &Path) -> Stamp {
    let file = std::fs::metadata(path).ok().filter(|file| file.is_file())?;
    Some((file.modified().ok()?, file.len()))
}

impl Transport {
    /// `configure` is called now, for each further runtime, and whenever a certificate is rejected: it may read
    /// files that have been rotated since.
    pub fn new(
        configure: impl Fn() -> Result<ClientBuilder, String> + Send + Sync + 'static,
        token: Option<Token>,
        is_https_only: bool,
        timeout: Duration,
    ) -> Result<Transport, String> {
        // A bit less than the whole, so that a node that cannot be connected to is known as that.
        let connect_timeout = CONNECT_TIMEOUT.min(timeout.mul_f64(0.9));
        let build =
            move || configure()?.connect_timeout(connect_timeout).build().map_err(|error| error.to_string());
        Ok(Transport {
            pools: Arc::new(Mutex::new(Pools::new(build()?))),
            build: Arc::new(build),
            token,
            is_https_only,
            timeout,
            files: Arc::default(),
            cluster_id: None,
            retry_age: None,
            has_progressed: None,
            keeps_alive: true,
            is_terse: false,
        })
    }

    /// Also configures itself again when one of these files has changed, so that a CA that was dropped is no longer trusted.
    pub fn watching(self, files: impl IntoIterator<Item = PathBuf>) -> Transport {
        let files = files.into_iter().map(|path| (path.clone(), stamp(&path))).collect();
        Transport { files: Arc::new(Mutex::new(files)), ..self }
    }

    pub(crate) fn terse(self) -> Transport {
        Transport { is_terse: true, ..self }
    }

    /// The URL that is asked for this one.
    pub fn url(&self, url: &str) -> String {
        match url.strip_prefix("http://").filter(|_| self.is_https_only) {
            Some(rest) => ["https://", rest].concat(),
            None => url.to_owned(),
        }
    }

    pub async fn get(&self, url: &str, query: &[(&str, &str)]) -> Result<Response, Failure> {
        self.send(self.http()?.get(with_query(&self.url(url), query)?)).await
    }

    /// `body` is JSON.
    pub async fn post(
        &self,
        url: &str,
        query: &[(&str, &str)],
        body: Bytes,
        idempotency_key: Option<&str>,
    ) -> Result<Response, Failure> {
        let mut request =
            self.http()?.post(with_query(&self.url(url), query)?).header(CONTENT_TYPE, "application/json");
        if let Some(key) = idempotency_key {
            request = request.header("idempotency-key", key);
        }
        if self.is_terse {
            request = request.header("prefer", "return=minimal");
        }
        self.send(request.body(body)).await
    }

    /// `body` is JSON.
    pub(super) async fn put(
        &self,
        url: &str,
        query: &[(&str, &str)],
        body: Bytes,
        idempotency_key: &str,
    ) -> Result<Response, Failure> {
        let request =
            self.http()?.put(with_query(&self.url(url), query)?).header(CONTENT_TYPE, "application/json");
        self.send(request.header("idempotency-key", idempotency_key).body(body)).await
    }

    /// Each segment of `path` is escaped here, slashes included.
    pub(super) async fn delete(&self, url: &str, path: &[&str]) -> Result<Response, Failure> {
        let mut url = with_query(&self.url(url), &[])?;
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        self.send(self.http()?.delete(url)).await
    }

    /// A `GET` whose response may take any time to read. The timeout covers only its headers.
    pub(super) async fn open(&self, url: &str, query: &[(&str, &str)]) -> Result<reqwest::Response, Failure> {
        let request = self.http()?.get(with_query(&self.url(url), query)?);
        self.step(self.begin(request)).await
    }

    /// Runs a part of a request within the timeout.
    pub(super) async fn step<T>(&self, part: impl Future<Output = reqwest::Result<T>>) -> Result<T, Failure> {
        let failure = match tokio::time::timeout(self.timeout, part).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) if is_unsent(&error) || error.is_builder() => {
                Failure::NotSent(root_cause(&error).to_string())
            }
            Ok(Err(error)) => Failure::NoResponse(format!("the connection broke: {}", root_cause(&error))),
            Err(_) => Failure::NoResponse(format!("no response within {:?}", self.timeout)),
        };
        if failure.hint() == Some(Hint::Certificate) {
            self.rebuild();
        }
        Err(failure)
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        self.step(async { self.read(self.begin(request).await?).await }).await
    }

    pub(super) async fn read(&self, mut response: reqwest::Response) -> reqwest::Result<Response> {
        // Not into a growing buffer, which would copy a large body several times.
        let mut chunks = Vec::new();
        while let Some(chunk) = self.chunk(&mut response).await? {
            chunks.push(chunk);
        }
        Ok(Response { body: chunks.concat().into(), ..Response::begun(&response) })
    }

    pub(super) async fn chunk(&self, response: &mut reqwest::Response) -> reqwest::Result<Option<Bytes>> {
        if let Some(has_progressed) = &self.has_progressed {
            has_progressed.store(true, Ordering::Relaxed);
        }
        response.chunk().await
    }

    async fn begin(&self, mut request: RequestBuilder) -> reqwest::Result<reqwest::Response> {
        if let Some(id) = &self.cluster_id {
            request = request.header(CLUSTER_ID, id);
        }
        if let Some(age) = self.retry_age {
            request = request.header(RETRY_AGE, (age.as_millis() + 1).to_string());
        }
        if !self.keeps_alive {
            request = request.header("connection", "close");
        }
        Token::send(self.token.as_ref(), request).await
    }

    /// Files that are being replaced may not fit together for a moment, and then count as unchanged.
    fn rebuild(&self) {
        if let Ok(http) = (self.build)() {
            *self.pools.lock().unwrap_or_else(PoisonError::into_inner) = Pools::new(http);
        }
    }

    fn http(&self) -> Result<Arc<reqwest::Client>, Failure> {
        let (mut files, mut has_changed) = (self.files.lock().unwrap_or_else(PoisonError::into_inner), false);
        for (path, seen) in files.iter_mut() {
            has_changed |= std::mem::replace(seen, stamp(path)) != *seen;
        }
        if has_changed && files.iter().all(|(_, seen)| seen.is_some()) {
            self.rebuild();
        }
        self.pools
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .current(&*self.build)
            .map_err(Failure::NotSent)
    }
}

/// Whether the server has certainly not read the request.
pub fn is_unsent(error: &reqwest::Error) -> bool {
    error.is_connect() || is_certificate_rejected(root_cause(error))
}

/// The innermost cause: what is around it repeats the URL and names layers ("client error (Connect)").
pub fn root_cause(error: &reqwest::Error) -> &(dyn std::error::Error + 'static) {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause
}

/// Escapes the parameters.
pub fn with_query(url: &str, query: &[(&str, &str)]) -> Result<Url, Failure> {
    let mut url = Url::parse(url).map_err(|error| Failure::NotSent(format!("{url}: {error}")))?;
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    Ok(url)
}
