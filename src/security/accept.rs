//! The handshake of an accepted connection, and the limits on those that are unfinished.

use std::collections::HashMap;
use std::io::{self, ErrorKind, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::reload::Reloaded;
use super::server::PEER_PROTOCOL;
use super::{Security, pem};

/// The first byte of a TLS handshake. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Unfinished handshakes at a time. Further connections wait, and hold no buffers meanwhile.
const HANDSHAKES_MAX: usize = 512;
/// The same for one address, so that a client that stalls its handshakes delays only itself.
const HANDSHAKES_PER_ADDRESS_MAX: usize = 32;
/// The time for one handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a connection has proved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Channel {
    /// Nothing: it has no TLS.
    Plain,
    /// TLS under `TLS_CERT`, with a certificate of `TLS_CLIENT_CA` if that is set.
    Client,
    /// Mutual TLS with a certificate of `PEER_TLS_CA`.
    Peer,
}

/// A connection without or with TLS.
pub(crate) type Accepted = Either<TcpStream, Box<Secured>>;

pub(crate) fn socket_of(accepted: &Accepted) -> &TcpStream {
    match accepted {
        Either::Left(socket) => socket,
        Either::Right(secured) => secured.stream.get_ref().0,
    }
}

/// The permits for handshakes.
pub(super) struct Handshakes {
    all: Semaphore,
    by_address: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for Handshakes {
    fn default() -> Handshakes {
        Handshakes { all: Semaphore::new(HANDSHAKES_MAX), by_address: Mutex::default() }
    }
}

impl Handshakes {
    fn of(&self, address: IpAddr) -> Arc<Semaphore> {
        let mut by_address = self.by_address.lock();
        if let Some(permits) = by_address.get(&address).and_then(Weak::upgrade) {
            return permits;
        }
        by_address.retain(|_, permits| permits.strong_count() > 0);
        let permits = Arc::new(Semaphore::new(HANDSHAKES_PER_ADDRESS_MAX));
        by_address.insert(address, Arc::downgrade(&permits));
        permits
    }
}

impl Security {
    /// Completes the handshake, if the connection begins with one. With TLS configured, this waits for the first byte without a limit.
    pub(crate) async fn accept(&self, stream: TcpStream, from: IpAddr) -> io::Result<(Accepted, Channel)> {
        let mut first = [0];
        if !self.has_tls() || stream.peek(&mut first).await? == 0 || first != [HANDSHAKE_RECORD] {
            return Ok((Either::Left(stream), Channel::Plain));
        }
        let own = self.0.handshakes.of(from);
        let _permits = (own.acquire().await, self.0.handshakes.all.acquire().await);
        // In a box, or the future of every connection would hold room for it.
        let secured = timeout(HANDSHAKE_TIMEOUT, Box::pin(self.handshake(stream))).await??;
        let channel = secured.channel;
        Ok((Either::Right(secured), channel))
    }

    async fn handshake(&self, stream: TcpStream) -> io::Result<Box<Secured>> {
        let generation = self.generation();
        let mut begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let is_peer =
            begun.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == PEER_PROTOCOL));
        let (channel, config) = match is_peer {
            true => (Channel::Peer, self.0.peers.as_ref().map(|files| files.get().incoming.config.clone())),
            false => {
                (Channel::Client, self.0.clients.as_ref().map(|files| files.get().incoming.config.clone()))
            }
        };
        let Some(config) = config else {
            // As a server without TLS responds, which clients recognise.
            begun
                .io
                .write_all(b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                .await?;
            return Err(io::Error::other("this node has no certificate for this kind of connection"));
        };
        let stream = begun.into_stream(config).await?;
        let secured = Secured { stream, channel, security: self.clone(), generation };
        if is_peer {
            secured.verify()?;
        }
        let (socket, session) = secured.stream.get_ref();
        // An address is not sent as a server name.
        let address = socket.local_addr()?.ip().to_canonical();
        self.called_at(channel, session.server_name().map_or_else(|| address.to_string(), str::to_owned));
        Ok(Box::new(secured))
    }

    /// Changes whenever a CA may have.
    fn generation(&self) -> u64 {
        self.peer_generation() + self.0.clients.as_ref().map_or(0, Reloaded::generation)
    }

    /// Succeeds if the CAs in force accept this chain for this channel.
    fn verify(&self, channel: Channel, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let as_client = self.0.clients.as_ref().map(|files| files.get().incoming.verify(chain, pem::now()));
        match (channel, &self.0.peers, as_client) {
            (Channel::Client, _, Some(verified)) => verified,
            (_, Some(peers), None | Some(Err(_))) if chain.first().is_some_and(pem::is_for_servers) => {
                peers.get().incoming.verify(chain, pem::now())
            }
            _ => Err("a client's certificate is no peer's".into()),
        }
    }
}

/// A TLS connection. It breaks once the CA of its certificate is no longer trusted.
pub(crate) struct Secured {
    stream: TlsStream<TcpStream>,
    channel: Channel,
    security: Security,
    /// [`Security::generation`] when the certificate was verified last.
    generation: u64,
}

impl Secured {
    fn verify(&self) -> io::Result<()> {
        let chain = self.stream.get_ref().1.peer_certificates();
        let verified = chain.map_or(Ok(()), |chain| self.security.verify(self.channel, chain));
        verified.map_err(|problem| io::Error::new(ErrorKind::PermissionDenied, problem))
    }

    fn trusted(&mut self) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        let generation = self.security.generation();
        if generation != self.generation {
            self.verify()?;
            self.generation = generation;
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Secured {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.trusted()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Secured {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.trusted()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.trusted()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
