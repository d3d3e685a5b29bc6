//! The socket as `hyper` sees it. It reports its activity to the connection's timeouts, and notices when a
//! waiting client stops sending, which `hyper` does not look for once it allows half-closed connections.

use std::io;
use std::mem::{DropGuard, MaybeUninit};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::SetOnce;

use super::timeouts::ConnectionWatch;
use crate::http::turns::Work;
use crate::observe::REPEATED;
use crate::security::{Accepted, socket_of};

/// The times of `HEADER_TIMEOUT` after which a silent client has vanished.
pub(super) const SILENT_TIMEOUTS_MAX: u32 = 3;

/// Keep-alives are set in whole seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The bytes that are discarded at a time.
const DISCARD_BYTES: usize = 8 << 10;

/// What a socket shares with the service behind `hyper`.
pub(super) struct SocketState {
    pub(super) watch: Arc<ConnectionWatch>,
    is_upgraded: AtomicBool,
    /// The response has no end, and the connection carries no further request.
    is_endless: AtomicBool,
    /// A handler or a response waits, and wants to know if the client leaves.
    is_waiting: AtomicBool,
    /// Set when the client has stopped sending during such a wait.
    end: SetOnce<()>,
}

impl SocketState {
    pub(super) fn new(watch: Arc<ConnectionWatch>) -> SocketState {
        let (is_upgraded, is_endless, is_waiting, end) = Default::default();
        SocketState { watch, is_upgraded, is_endless, is_waiting, end }
    }

    /// What follows on the connection is not HTTP.
    pub(super) fn upgrade(&self) {
        self.is_upgraded.store(true, Ordering::Relaxed);
    }

    /// The response has no end. All that the client sends from now on is discarded.
    pub(super) fn begin_endless(&self) {
        self.is_endless.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// The time between two checks that a waiting client is still reachable.
    pub(super) fn probe_interval(&self) -> Duration {
        self.watch.header_timeout.max(INTERVAL_MIN)
    }

    /// Waits until the client stops sending, unless it begins its next request first.
    pub(super) async fn left(&self) {
        self.is_waiting.store(true, Ordering::Relaxed);
        let _waiting =
            DropGuard::new(&self.is_waiting, |is_waiting| is_waiting.store(false, Ordering::Relaxed));
        self.end.wait().await;
    }
}

/// A connection's stream. It keeps its owner, and so the connection's slot, after an upgrade too.
pub(super) struct Socket<Owner> {
    stream: Accepted,
    owner: Arc<Owner>,
    was_waiting: bool,
    /// The byte that arrived when the end of the stream was looked for. TLS has no way to peek.
    read_ahead: Option<u8>,
}

impl<Owner: AsRef<SocketState>> Socket<Owner> {
    pub(super) fn new(stream: Accepted, owner: Arc<Owner>) -> Socket<Owner> {
        Socket { stream, owner, was_waiting: false, read_ahead: None }
    }

    fn state(&self) -> &SocketState {
        (*self.owner).as_ref()
    }

    /// Discards what the client sends, until it stops.
    pub(super) fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [MaybeUninit::uninit(); DISCARD_BYTES];
        loop {
            let mut buffer = ReadBuf::uninit(&mut bytes);
            let read = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                return Poll::Ready(());
            }
        }
    }

    /// Returns true if the client has stopped sending. Reads at most one byte of a further request.
    fn has_left(&mut self, context: &mut Context<'_>) -> bool {
        if self.state().is_endless.load(Ordering::Relaxed) {
            return self.poll_end(context).is_ready();
        }
        if self.read_ahead.is_some() {
            return false;
        }

        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
        self.read_ahead = buffer.filled().first().copied();
        read.is_ready() && self.read_ahead.is_none()
    }

    /// Has the kernel break a quiet connection if its client vanishes while it waits.
    fn limit_silence(&self, is_waiting: bool) {
        let socket = SockRef::from(socket_of(&self.stream));
        let set = if is_waiting {
            let interval = self.state().probe_interval();
            let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
            socket.set_tcp_keepalive(&keepalive.with_retries(SILENT_TIMEOUTS_MAX - 1))
        } else {
            socket.set_keepalive(false)
        };
        if let Err(error) = set {
            tracing::warn!(target: REPEATED, %error, "cannot set TCP timeouts: a client that vanishes keeps its slot for minutes");
        }
    }
}

impl<Owner: AsRef<SocketState>> AsyncRead for Socket<Owner> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        match self.read_ahead.take_if(|_| buffer.remaining() > 0) {
            Some(byte) => buffer.put_slice(&[byte]),
            None => ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?,
        }

        // A peer's stream has its own timeouts, so its messages need not read the clock.
        let new = &buffer.filled()[before..];
        if !new.is_empty() && !self.state().is_upgraded.load(Ordering::Relaxed) {
            self.state().watch.received(new);
        }
        Poll::Ready(Ok(()))
    }
}

impl<Owner: AsRef<SocketState>> AsyncWrite for Socket<Owner> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.state().watch.sent();
        Poll::Ready(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        self.state().watch.sent();
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // `hyper` does not read during a response, but it flushes whenever it is polled.
        let is_waiting = self.state().is_waiting();
        if std::mem::replace(&mut self.was_waiting, is_waiting) != is_waiting {
            self.limit_silence(is_waiting);
        }
        if is_waiting && self.has_left(context) {
            let _ = self.state().end.set(());
        }
        Pin::new(&mut self.stream).poll_flush(context).map_ok(|()| Work::Small.follow(Work::Flush))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
