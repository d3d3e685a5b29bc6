//! A long answer, read chunk by chunk: a backup that a command saves, or what a follower passes on from its leader.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};

use super::client::{CONNECT_TIMEOUT, HttpResponse, RequestError, builder, chain, with_query};
use super::trace::{TRACEPARENT, TraceContext};

/// In requests that a node passes on. The node that gets one must not pass it on again: a leader that gives others a loopback
/// address would make them ask themselves for ever.
pub(crate) const RELAYED: &str = "x-quorate-relayed";

/// An answer that is being read.
pub(crate) struct Download(reqwest::Response);

/// The answer of a node to the request.
pub(crate) enum Downloaded {
    /// 200: the rest is to be read.
    Begun(Download),
    /// Anything else, whole.
    Refused(HttpResponse),
}

impl Download {
    /// `GET url`. Gives up when nothing comes for `idle_timeout`, however long the whole takes.
    pub(crate) async fn start(
        url: &str,
        token: Option<&str>,
        idle_timeout: Duration,
    ) -> Result<Downloaded, RequestError> {
        Download::send(Download::client(token, idle_timeout)?.get(url)).await
    }

    /// The same without a token, and with query parameters, which are escaped here.
    pub(crate) async fn query(
        url: &str,
        query: &[(&str, &str)],
        idle_timeout: Duration,
    ) -> Result<Downloaded, RequestError> {
        Download::start(with_query(url, query)?.as_str(), None, idle_timeout).await
    }

    /// The same for a request that another node got, and that needs no token.
    pub(crate) async fn relay(url: &str, idle_timeout: Duration) -> Result<Downloaded, RequestError> {
        let request = Download::client(None, idle_timeout)?.get(url).header(RELAYED, "1");
        Download::send(traced(request)).await
    }

    /// Sends a client's request on with these headers and no token of this node, once. The connection is new, so an error tells for
    /// certain whether it may have arrived.
    pub(crate) async fn pass_on(
        method: Method,
        url: &str,
        headers: HeaderMap,
        body: Bytes,
        idle_timeout: Duration,
    ) -> Result<(StatusCode, HeaderMap, Download), RequestError> {
        let request = Download::client(None, idle_timeout)?.request(method, url).headers(headers).body(body);
        let mut response = traced(request).send().await.map_err(|error| classify(&error))?;
        Ok((response.status(), std::mem::take(response.headers_mut()), Download(response)))
    }

    fn client(token: Option<&str>, idle_timeout: Duration) -> Result<reqwest::Client, RequestError> {
        let client = builder(token).and_then(|builder| {
            let builder = builder.connect_timeout(CONNECT_TIMEOUT).read_timeout(idle_timeout);
            builder.build().map_err(|error| error.to_string())
        });
        client.map_err(RequestError::NotSent)
    }

    async fn send(request: reqwest::RequestBuilder) -> Result<Downloaded, RequestError> {
        let response = request.send().await.map_err(|error| classify(&error))?;
        let status = response.status().as_u16();
        if status == 200 {
            return Ok(Downloaded::Begun(Download(response)));
        }
        let body = response.bytes().await.map_err(|error| RequestError::NoResponse(chain(&error)))?;
        Ok(Downloaded::Refused(HttpResponse { status, body }))
    }

    /// The next bytes; `None` after the last. An answer that is cut off is an error.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.0.chunk().await.map_err(|error| chain(&error))
    }
}

fn traced(request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
    match TraceContext::current() {
        Some(trace) => request.header(TRACEPARENT, trace.as_str()),
        None => request,
    }
}

fn classify(error: &reqwest::Error) -> RequestError {
    match error.is_connect() {
        true => RequestError::NotSent(chain(error)),
        false => RequestError::NoResponse(chain(error)),
    }
}
