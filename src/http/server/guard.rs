//! Checks every head of a connection (`head.rs`) before `hyper` reads it, so that every request that cannot be parsed
//! gets a full answer instead of a bare status.
//!
//! The guard follows the stream of requests, bodies included, without copying: `hyper` reads the bytes where they were
//! received. Only a head that arrives in pieces is kept until it is complete. In place of a refused head, `hyper` gets
//! a plain one that asks to close the connection, and the service answers that one with the [`InvalidHead`]. So the answer
//! comes after those of the previous requests, and has the same form as all others. After it the stream ends for
//! `hyper`, whatever the client sends.
//!
//! A connection whose client may still be sending is closed in two steps: first the sending side, and then, once the
//! client has closed its side or after [`LINGER`], the rest. A socket with unread bytes would be reset, and the client
//! might not see the answer.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::SetOnce;
use tokio::time::{Sleep, sleep};

use super::chunks::{Chunks, Passed};
use super::head::{self, Framing, InvalidHead, ParsedHead};
use super::timeouts::ConnectionWatch;
use crate::http::turns::Work;

/// The time that a client has to close its side after it was refused.
const LINGER: Duration = Duration::from_secs(1);
/// Bytes that are discarded at a time meanwhile.
const LINGER_BUFFER_BYTES: usize = 8 << 10;
/// A larger buffer for pieces of heads is not kept.
const KEPT_BYTES: usize = 4 << 10;

/// What a guard shares with the service behind `hyper`.
pub(super) struct GuardState {
    pub(super) watch: Arc<ConnectionWatch>,
    /// Heads that were accepted, and that the service was not called for yet.
    accepted: AtomicU64,
    /// The fault of the head behind them.
    rejected: Mutex<Option<Box<InvalidHead>>>,
    is_upgraded: AtomicBool,
    /// The response has no end, and the connection carries no further request.
    is_endless: AtomicBool,
    /// A handler or a response waits, and wants to know if the client leaves.
    is_waiting: AtomicBool,
    /// Set when the client has stopped sending during such a wait.
    end: SetOnce<()>,
}

impl GuardState {
    pub(super) fn new(watch: Arc<ConnectionWatch>) -> GuardState {
        let (accepted, rejected, is_upgraded, is_endless, is_waiting, end) = Default::default();
        GuardState { watch, accepted, rejected, is_upgraded, is_endless, is_waiting, end }
    }

    /// Called for the next request. Returns its fault if it stands for the rejected one.
    pub(super) fn fault_of_next(&self) -> Option<Box<InvalidHead>> {
        let taken =
            self.accepted.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1));
        // If `hyper` ever finds a request where the guard saw a body, that request is not served.
        taken.is_err().then(|| self.rejected.lock().take().unwrap_or_else(|| Box::new(head::unchecked())))
    }

    /// What follows on the connection is not HTTP.
    pub(super) fn upgrade(&self) {
        self.is_upgraded.store(true, Ordering::Release);
    }

    /// The response has no end. All that the client sends from now on is discarded.
    pub(super) fn begin_endless(&self) {
        self.is_endless.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed)
    }

    /// Waits until the client stops sending, unless it begins its next request first.
    pub(super) async fn left(&self) {
        struct Waiting<'a>(&'a AtomicBool);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.store(false, Ordering::Relaxed);
            }
        }
        self.is_waiting.store(true, Ordering::Relaxed);
        let _waiting = Waiting(&self.is_waiting);
        self.end.wait().await;
    }
}

/// Called with the stream and `HEADER_TIMEOUT` when a client begins to wait on it, and without that when it no longer does.
pub(super) type OnWait<S> = fn(&S, Option<Duration>);

/// A stream whose requests are checked, and whose activity is told to its watch.
pub(super) struct Guard<S, Owner> {
    stream: S,
    on_wait: OnWait<S>,
    was_waiting: bool,
    owner: Arc<Owner>,
    expected: StreamPart,
    /// Bytes that were read and not passed on yet.
    kept: Vec<u8>,
    /// The number of them that may be.
    passable: usize,
    has_ended: bool,
    linger: Option<Pin<Box<Sleep>>>,
}

/// The part of a request that the next byte belongs to.
enum StreamPart {
    Head,
    /// A body of which that many bytes are still to come.
    Body(u64),
    Chunks(Chunks),
    /// Nothing that anybody reads.
    Nothing,
}

impl<S, Owner: AsRef<GuardState>> Guard<S, Owner> {
    pub(super) fn new(stream: S, on_wait: OnWait<S>, owner: Arc<Owner>) -> Guard<S, Owner> {
        let (expected, kept) = (StreamPart::Head, Vec::new());
        Guard {
            stream,
            on_wait,
            was_waiting: false,
            owner,
            expected,
            kept,
            passable: 0,
            has_ended: false,
            linger: None,
        }
    }

    fn state(&self) -> &GuardState {
        (*self.owner).as_ref()
    }

    /// Returns true if no request has begun to arrive. Some clients send a blank line after a body (RFC 9112, 2.2).
    fn is_between_requests(&self) -> bool {
        matches!(self.expected, StreamPart::Head) && self.kept.iter().all(|byte| b"\r\n".contains(byte))
    }

    /// The number of `bytes` that may be passed on.
    fn inspect(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            match &mut self.expected {
                StreamPart::Head => match head::parse(rest) {
                    ParsedHead::Whole(length, framing) => {
                        at += length;
                        self.state().accepted.fetch_add(1, Ordering::Relaxed);
                        self.expected = match framing {
                            Framing::Length(0) => StreamPart::Head,
                            Framing::Length(length) => StreamPart::Body(length),
                            Framing::Chunked => StreamPart::Chunks(Chunks::new()),
                        };
                    }
                    ParsedHead::Partial => break,
                    ParsedHead::Refused(fault) => {
                        self.refuse(fault);
                        break;
                    }
                },
                StreamPart::Body(left) => {
                    let taken = usize::try_from(*left).map_or(rest.len(), |left| left.min(rest.len()));
                    *left -= taken as u64;
                    at += taken;
                    if *left == 0 {
                        self.expected = StreamPart::Head;
                    }
                }
                StreamPart::Chunks(chunks) => match chunks.pass(rest) {
                    Passed::All => at = bytes.len(),
                    Passed::End(length) => {
                        at += length;
                        self.expected = StreamPart::Head;
                    }
                    // `hyper` finds that the body ends early, and reports it to the handler.
                    Passed::Broken(length) => {
                        at += length - 1;
                        self.expected = StreamPart::Nothing;
                    }
                },
                StreamPart::Nothing => break,
            }
        }
        at
    }

    fn refuse(&mut self, fault: InvalidHead) {
        self.expected = StreamPart::Nothing;
        *self.state().rejected.lock() = Some(Box::new(fault));
    }

    /// If the next request is refused, puts its substitute in the place of its bytes.
    fn substitute(&mut self) {
        let rejected = self.state().rejected.lock().as_ref().map(|fault| fault.is_head);
        let Some(is_head) = rejected else { return };
        self.kept.truncate(self.passable);
        self.kept.extend_from_slice(match is_head {
            true => b"HEAD / HTTP/1.1\r\nconnection: close\r\n\r\n",
            false => b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n",
        });
        self.passable = self.kept.len();
    }

    /// Checks the kept bytes; those from `from` on are new.
    fn inspect_kept(&mut self, from: usize) {
        // An incomplete head is checked again only when it may have become too long, not with every byte.
        let has_passed = |bytes: usize| from <= bytes && bytes < self.kept.len();
        let may_be_decided = may_contain_head_end(&self.kept, from)
            || has_passed(head::LINE_BYTES_MAX)
            || has_passed(head::HEAD_BYTES_MAX);
        if !may_be_decided {
            return;
        }
        let kept = std::mem::take(&mut self.kept);
        self.passable = self.inspect(&kept);
        self.kept = kept;
        self.substitute();
    }

    /// Passes on what may be of the bytes that are kept.
    fn pass_kept(&mut self, buffer: &mut ReadBuf<'_>) {
        let length = self.passable.min(buffer.remaining());
        buffer.put_slice(&self.kept[..length]);
        self.kept.drain(..length);
        self.passable -= length;
        if self.kept.is_empty() && self.kept.capacity() > KEPT_BYTES {
            self.kept = Vec::new();
        }
    }
}

/// Returns true if a head may end in `bytes` behind `from`.
fn may_contain_head_end(bytes: &[u8], from: usize) -> bool {
    let new = &bytes[from.saturating_sub(2)..];
    new.windows(2).any(|two| two == b"\n\n") || new.windows(3).any(|three| three == b"\n\r\n")
}

impl<S: AsyncRead + Unpin, Owner: AsRef<GuardState>> AsyncRead for Guard<S, Owner> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let guard = &mut *self;
        if guard.state().is_upgraded.load(Ordering::Acquire) {
            return Pin::new(&mut guard.stream).poll_read(context, buffer);
        }
        let before = buffer.filled().len();
        while buffer.filled().len() == before && buffer.remaining() > 0 {
            match guard.expected {
                _ if guard.passable > 0 => guard.pass_kept(buffer),
                StreamPart::Nothing => break,
                _ if !guard.has_ended => ready!(guard.poll_more(context, buffer)),
                StreamPart::Head if !guard.is_between_requests() => {
                    guard.refuse(head::broken_off(&guard.kept));
                    guard.substitute();
                }
                _ => break,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin, Owner: AsRef<GuardState>> Guard<S, Owner> {
    /// Reads into `buffer`, and leaves there only what may be passed on. An error is the end of the stream.
    fn poll_more(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<()> {
        let (before, kept) = (buffer.filled().len(), self.kept.len());
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let new = &buffer.filled()[before..];
        if read.is_err() || new.is_empty() {
            self.has_ended = true;
            return Poll::Ready(());
        }
        let passable = if kept == 0 { self.inspect(new) } else { 0 };
        self.kept.extend_from_slice(&new[passable..]);
        buffer.set_filled(before + passable);
        if kept > 0 {
            self.inspect_kept(kept);
        } else if !self.kept.is_empty() {
            self.substitute();
        }
        if passable > 0 || !self.is_between_requests() {
            self.state().watch.received();
        }
        Poll::Ready(())
    }

    /// Returns true if the client has stopped sending after a request. Takes one byte of another at most, which cannot be a whole head.
    fn has_left(&mut self, context: &mut Context<'_>) -> bool {
        if self.state().is_endless.load(Ordering::Relaxed) {
            return self.poll_end(context).is_ready();
        }
        if !self.has_ended && self.kept.is_empty() && matches!(self.expected, StreamPart::Head) {
            let mut byte = [0];
            let mut buffer = ReadBuf::new(&mut byte);
            if Pin::new(&mut self.stream).poll_read(context, &mut buffer).is_ready() {
                self.has_ended = buffer.filled().is_empty();
                self.kept.extend_from_slice(buffer.filled());
            }
        }
        self.has_ended
    }

    /// Discards what the client sends, until it stops.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [MaybeUninit::uninit(); LINGER_BUFFER_BYTES];
        while !self.has_ended {
            let mut buffer = ReadBuf::uninit(&mut bytes);
            let read = ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer));
            self.has_ended = read.is_err() || buffer.filled().is_empty();
        }
        Poll::Ready(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, Owner: AsRef<GuardState>> AsyncWrite for Guard<S, Owner> {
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
            (self.on_wait)(&self.stream, is_waiting.then_some(self.state().watch.header_timeout));
        }
        if is_waiting && self.has_left(context) {
            let _ = self.state().end.set(());
        }
        Pin::new(&mut self.stream).poll_flush(context).map_ok(|()| Work::Small.follow(Work::Flush))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let guard = &mut *self;
        if guard.linger.is_none() {
            ready!(Pin::new(&mut guard.stream).poll_shutdown(context))?;
            if guard.has_ended || guard.is_between_requests() {
                return Poll::Ready(Ok(()));
            }
        }
        if guard.linger.get_or_insert_with(|| Box::pin(sleep(LINGER))).as_mut().poll(context).is_pending() {
            ready!(guard.poll_end(context));
        }
        Poll::Ready(Ok(()))
    }
}
