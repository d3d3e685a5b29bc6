//! Messages to peers over HTTP/1.1. This module knows addresses and connections, but not what a message means.
//!
//! Every message begins as a POST by reqwest ([`post`]). The routes of writes and heartbeats offer to turn their connection into a stream, and
//! use that while it lasts ([`streams`]). A silent peer gets fewer messages ([`backoff`]), and an incompatible one only those that
//! store nothing ([`negotiation`]).
//!
//! The peer may have closed a kept connection meanwhile. The message is then sent again, even if the peer has received it: every message
//! may arrive more than once. Only forwarded writes are repeated by their sender, which counts the attempts.

mod backoff;
mod connect;
mod negotiation;
mod post;
mod streams;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use reqwest::header::{CONNECTION, UPGRADE};
use reqwest::{Client, RequestBuilder, StatusCode};
use tokio::time::{Instant, timeout_at};

use super::Token;
use super::client::{Addresses, CONNECT_TIMEOUT, Credentials, builder};
use super::transport::stream::FRAME_BYTES_MAX;
use super::{
    ADDRESS_HEADER, BUILD_HEADER, Build, Cause, ClientUrls, MARK_HEADER, PART_HEADER, Part, Payload,
    PeerError, PeerPath, PeerResponse, PeerUrl, STREAM_PROTOCOL, Transport, Versions, transfer_time,
};
use crate::net::Resolver;
use crate::security::Security;
use backoff::Backoff;
use connect::KeepConnecting;
use negotiation::{Negotiation, PROBE};
use post::Progress;
use streams::Streams;

/// Unused connections kept per peer: one for each message that a long link has in flight, because a new one costs round trips.
const IDLE_CONNECTIONS_MAX: usize = 32;

/// The time for which an unused connection is kept: less than a node keeps an idle one open, so that it is rarely closed by the
/// peer.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// The size of parts after a proxy's first 413, at most: half of nginx's default limit.
const PART_BYTES_MAX: usize = 512 << 10;
/// A 413 for a body of this size is not taken for a limit.
const PART_BYTES_MIN: usize = 8 << 10;

/// Messages between nodes over HTTP/1.1.
pub(crate) struct HttpTransport {
    settings: Arc<TransportSettings>,
    peers: DashMap<PeerUrl, Arc<Peer>, ahash::RandomState>,
}

/// What is the same for all peers.
pub(crate) struct TransportSettings {
    /// A larger reply is an error.
    pub reply_bytes_max: usize,
    /// `PEER_STREAM`.
    pub offers_streams: bool,
    /// This node's build, and where those of its peers are recorded.
    pub versions: Versions,
    /// This node's address for clients, and where those of its peers are recorded.
    pub client_urls: ClientUrls,
    /// Finds the peers that are given by name.
    pub resolver: Arc<Resolver>,
    /// `PEER_TLS` with its files, and `CLUSTER_TOKEN`.
    pub security: Security,
}

/// What runs at one address, with the connections to it.
struct Peer {
    url: PeerUrl,
    /// Its host, unless that is an address.
    name: Option<String>,
    settings: Arc<TransportSettings>,
    /// One for each peer, because reqwest closes pooled connections only with their client. Made by the first POST that needs it: the
    /// first for `http`, the second for `https`.
    clients: Mutex<[Option<Client>; 2]>,
    /// The position of the name's address that is tried first.
    first_address: Arc<AtomicUsize>,
    /// Counts its responses.
    responses: AtomicU64,
    /// [`TransportSettings::changes`] when the kept connections were last closed for it.
    moves: AtomicU64,
    streams: Streams,
    /// A larger message is posted in parts of this size.
    part_bytes: AtomicUsize,
    backoff: Backoff,
    /// Why the last message failed, which is also why others are held back.
    last_failure: Mutex<Cause>,
    negotiation: Negotiation,
    used_at: Mutex<Instant>,
}

/// A response to a POST, or a reply on a stream.
struct RawResponse {
    status: u16,
    mark: Option<String>,
    build: Option<Arc<Build>>,
    body: Bytes,
}

/// Why an attempt has no response.
#[derive(Debug)]
enum Broken {
    /// Nothing listens at the address, or there is no such name.
    Refused(Cause),
    /// No connection was made, for another reason.
    Unreachable(Cause),
    /// The connection broke, or was of no use. Another attempt may succeed at once.
    Lost(String),
    /// What came is unusable.
    Invalid(String),
}

impl HttpTransport {
    /// Fails if the token fits into no header.
    pub(crate) fn new(settings: TransportSettings) -> Result<HttpTransport, String> {
        settings.client(Arc::default())?;
        Ok(HttpTransport { settings: Arc::new(settings), peers: DashMap::default() })
    }

    fn peer(&self, url: &PeerUrl) -> Arc<Peer> {
        if let Some(peer) = self.peers.get(url) {
            return peer.clone();
        }
        // A peer that has moved leaves connections that will not be used again.
        self.peers
            .retain(|_, peer| Arc::strong_count(peer) > 1 || peer.used_at.lock().elapsed() < IDLE_TIME_MAX);
        let name = Some(url.host()).filter(|host| host.parse::<std::net::IpAddr>().is_err());
        let new = || Peer {
            name: name.map(str::to_owned),
            url: url.clone(),
            settings: self.settings.clone(),
            clients: Mutex::default(),
            first_address: Arc::default(),
            responses: AtomicU64::new(0),
            moves: AtomicU64::new(self.settings.changes(name)),
            streams: Streams::default(),
            part_bytes: AtomicUsize::new(usize::MAX),
            backoff: Backoff::default(),
            last_failure: Mutex::default(),
            negotiation: Negotiation::new(url.clone(), self.versions()),
            used_at: Mutex::new(Instant::now()),
        };
        self.peers.entry(url.clone()).or_insert_with(|| Arc::new(new())).clone()
    }
}

impl TransportSettings {
    /// Grows when kept connections to a peer are out of date: its name has moved, or the credentials have changed.
    fn changes(&self, name: Option<&str>) -> u64 {
        name.map_or(0, |name| self.resolver.moves(name)) + self.security.peer_generation()
    }

    fn client(&self, first_address: Arc<AtomicUsize>) -> Result<Client, String> {
        let (token, tls) = (self.security.cluster_token().map(Token::fixed), self.security.peer_tls());
        let builder = builder(&Credentials { token, tls, is_https_only: false })?
            .dns_resolver(Addresses { resolver: self.resolver.clone(), first: first_address })
            .connector_layer(tower::layer::layer_fn(KeepConnecting::new))
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .pool_idle_timeout(IDLE_TIME_MAX);
        builder.build().map_err(|error| error.to_string())
    }
}

impl Transport for HttpTransport {
    fn versions(&self) -> Versions {
        self.settings.versions.clone()
    }

    fn post(
        &self,
        to: &PeerUrl,
        path: PeerPath,
        body: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let peer = self.peer(to);
        async move {
            let (begun, progress) = (Instant::now(), Arc::<Progress>::default());
            *peer.used_at.lock() = begun;
            let is_optional = matches!(path, PeerPath::Peek | PeerPath::RaftPeek);
            // A message that waited longer would have too little time left to succeed.
            if !peer.backoff.admit(is_optional, begun + deadline / 2).await {
                let cause = peer.last_failure.lock();
                let text = format!("earlier messages got no response: {cause}");
                return Err(PeerError::NotSent(Cause { text, kind: cause.kind }));
            }
            peer.follow_name();
            let (address, responses) =
                (peer.first_address.load(Ordering::Relaxed), peer.responses.load(Ordering::Relaxed));
            let mut call = pin!(peer.call(path, &body, &progress));
            let mut allowed = deadline;
            loop {
                if let Ok(result) = timeout_at(begun + allowed, call.as_mut()).await {
                    return result;
                }
                // A response that is arriving has the time that its bytes need. The time for connecting does not count, or a connection
                // that was made just in time would be lost with its first message.
                let connecting = progress.posted_at.get().map_or_default(|at| *at - begun).min(deadline);
                let extended =
                    deadline + connecting + transfer_time(progress.received.load(Ordering::Relaxed));
                if extended <= allowed {
                    let error = peer.give_up(&progress, format!("nothing within {allowed:?}").into());
                    if matches!(error, PeerError::NotSent(_)) {
                        // The name's first address may be silent. Messages that fail together pass over it once.
                        peer.first_address.fetch_max(address + 1, Ordering::Relaxed);
                    } else if peer.responses.load(Ordering::Relaxed) == responses {
                        peer.close_connections();
                    }
                    return Err(error);
                }
                allowed = extended;
            }
        }
        .boxed()
    }
}

impl Peer {
    /// The error of a message that is given up.
    fn give_up(&self, progress: &Progress, cause: Cause) -> PeerError {
        self.last_failure.lock().clone_from(&cause);
        if progress.withdraw() { PeerError::NotSent(cause) } else { PeerError::NoResponse(cause.text) }
    }

    /// Another node may have the address that the name has lost, and would keep a connection alive by responding.
    fn follow_name(&self) {
        let moves = self.settings.changes(self.name.as_deref());
        if self.moves.swap(moves, Ordering::Relaxed) != moves {
            self.close_connections();
            self.streams.reset_offers();
        }
    }

    /// After one connection has failed, the others may lead to a machine that is gone too. One in use is closed after its response.
    fn close_connections(&self) {
        *self.clients.lock() = [None, None];
        self.streams.close();
    }

    /// Sends a message, unless the peer's version may misread it.
    async fn call(
        &self,
        path: PeerPath,
        body: &Payload,
        progress: &Arc<Progress>,
    ) -> Result<PeerResponse, PeerError> {
        if self.negotiation.needs_probe(path) {
            Box::pin(self.probe()).await?;
        }
        self.negotiation.admit(path)?;
        self.exchange(path, body, progress).await
    }

    /// Succeeds if a compatible node responds. The error is that of the message which waits for this.
    async fn probe(&self) -> Result<(), PeerError> {
        match self.exchange(PROBE.0, &Bytes::from_static(PROBE.1).into(), &Arc::default()).await {
            Ok(_) => Ok(()),
            Err(error @ (PeerError::Refused(_) | PeerError::NotSent(_))) => Err(error),
            Err(error) => Err(PeerError::NotSent(format!("its version is not known ({error})").into())),
        }
    }

    async fn exchange(
        &self,
        path: PeerPath,
        body: &Payload,
        progress: &Arc<Progress>,
    ) -> Result<PeerResponse, PeerError> {
        let mut may_repeat = !path.is_repeated_by_sender();
        let broken = loop {
            match self.attempt(path, body, progress).await {
                Ok(response) => {
                    self.backoff.reset();
                    self.responses.fetch_add(1, Ordering::Relaxed);
                    // A stranger at the address that the name once had must not go on getting the token.
                    let is_stranger = response.mark.is_none() || response.status == StatusCode::UNAUTHORIZED;
                    if is_stranger && self.settings.resolver.is_gone(self.url.host()) {
                        self.close_connections();
                    }
                    return self.negotiation.read(path, response);
                }
                Err(Broken::Lost(error)) if std::mem::take(&mut may_repeat) => {
                    tracing::debug!(peer = %self.url, error, "a message is sent again");
                    self.close_connections();
                }
                Err(broken) => break broken,
            }
        };
        if matches!(broken, Broken::Refused(_) | Broken::Unreachable(_)) {
            self.negotiation.disconnected();
        }
        // A refusal costs the other machine nothing, and a node that starts there is to be reached at once.
        if matches!(broken, Broken::Refused(_)) {
            self.backoff.reset();
            self.streams.reset_offers();
        }
        let cause = match broken {
            Broken::Refused(cause) | Broken::Unreachable(cause) => cause,
            Broken::Lost(text) | Broken::Invalid(text) => text.into(),
        };
        Err(self.give_up(progress, cause))
    }

    async fn attempt(
        &self,
        path: PeerPath,
        body: &Payload,
        progress: &Arc<Progress>,
    ) -> Result<RawResponse, Broken> {
        let fits_stream = self.settings.offers_streams && path.has_stream() && body.len() <= FRAME_BYTES_MAX;
        if fits_stream && let Some(stream) = self.streams.take(path) {
            progress.send();
            return self.streams.exchange(stream, body).await;
        }
        // In a box: reqwest's futures are large, and would be copied with every message on a stream.
        Box::pin(self.post_with_fallback(path, body.clone().into_bytes(), fits_stream, progress)).await
    }

    /// Under `PEER_TLS=prefer`, a peer with which TLS fails gets plain messages for a while.
    async fn post_with_fallback(
        &self,
        path: PeerPath,
        body: Bytes,
        fits_stream: bool,
        progress: &Arc<Progress>,
    ) -> Result<RawResponse, Broken> {
        let (security, url) = (&self.settings.security, self.url.as_str());
        if security.tries_tls(url) {
            match self.post((path, "https://"), body.clone(), fits_stream, progress).await {
                // The peer has read nothing, so even a forwarded write may be sent again.
                Err(Broken::Unreachable(cause)) if security.fall_back(url, &cause.text) => {}
                result => {
                    if result.is_ok() && security.end_fallback(url) {
                        self.streams.close();
                    }
                    return result;
                }
            }
        }
        self.post((path, "http://"), body, fits_stream, progress).await
    }

    async fn post(
        &self,
        (path, scheme): (PeerPath, &str),
        body: Bytes,
        fits_stream: bool,
        progress: &Arc<Progress>,
    ) -> Result<RawResponse, Broken> {
        let part_bytes = self.part_bytes.load(Ordering::Relaxed);
        let sent_bytes = body.len().min(part_bytes);
        let is_offer = fits_stream && body.len() <= part_bytes && self.streams.may_offer();
        let response = if body.len() > part_bytes {
            self.post_parts((path, scheme), body, part_bytes, progress).await?
        } else {
            let generation = self.streams.generation();
            let mut request = self.request(path, scheme)?;
            if is_offer {
                request = request.header(CONNECTION, "upgrade").header(UPGRADE, STREAM_PROTOCOL);
            }
            let response = post::send(request, "application/json", body, progress).await?;
            // Without a mark it is a gateway's response, which says nothing about the node.
            if response.headers().contains_key(MARK_HEADER) {
                let address = response.headers().get(ADDRESS_HEADER).map(AsRef::as_ref);
                self.settings.client_urls.record_response(&self.url, address);
            }
            if is_offer && response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return self.streams.open(path, response, generation, &self.settings.versions).await;
            }
            post::read(response, &self.settings, progress).await?
        };
        match (response.status, &response.mark) {
            (413, None) if sent_bytes > PART_BYTES_MIN => {
                let part_bytes = (sent_bytes / 2).min(PART_BYTES_MAX);
                self.part_bytes.fetch_min(part_bytes, Ordering::Relaxed);
                tracing::info!(
                    "a proxy before {} limits bodies: messages go in parts of {part_bytes} bytes",
                    self.url
                );
                Err(Broken::Lost("a proxy has rejected the message as too large".into()))
            }
            (status @ 400.., None) if is_offer => {
                Err(Broken::Lost(format!("status {status} to the offer of a stream, without a peer's mark")))
            }
            _ => Ok(response),
        }
    }

    async fn post_parts(
        &self,
        (path, scheme): (PeerPath, &str),
        body: Bytes,
        part_bytes: usize,
        progress: &Arc<Progress>,
    ) -> Result<RawResponse, Broken> {
        let (message, total) = (fastrand::u64(..), body.len());
        for offset in (0..total).step_by(part_bytes) {
            let request =
                self.request(path, scheme)?.header(PART_HEADER, Part { message, offset, total }.to_string());
            let part = body.slice(offset..total.min(offset + part_bytes));
            // A part is no JSON text by itself.
            let response = post::send(request, "application/octet-stream", part, progress).await?;
            let response = post::read(response, &self.settings, progress).await?;
            if response.status != StatusCode::ACCEPTED {
                return Ok(response);
            }
        }
        Err(Broken::Lost("parts of the message were lost".into()))
    }

    fn request(&self, path: PeerPath, scheme: &str) -> Result<RequestBuilder, Broken> {
        let kept = &mut self.clients.lock()[usize::from(scheme == "https://")];
        let client = match kept {
            Some(client) => client,
            None => kept.insert(
                self.settings
                    .client(self.first_address.clone())
                    .map_err(|text| Broken::Unreachable(text.into()))?,
            ),
        };
        let request = client.post([scheme, self.url.authority(), path.as_str()].concat());
        let request = request.header(ADDRESS_HEADER, &*self.settings.client_urls.header());
        Ok(request.header(BUILD_HEADER, &*self.settings.versions.header()))
    }
}
