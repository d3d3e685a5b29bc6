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
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::chunks::{Chunks, Passed};
use super::head::{self, Framing, InvalidHead, Judge, ParsedHead};

/// The time that a client has to close its side after it was refused.
const LINGER: Duration = Duration::from_secs(1);
/// Bytes that are discarded at a time meanwhile.
const LINGER_BUFFER_BYTES: usize = 8 << 10;
/// A larger buffer for pieces of heads is not kept.
const KEPT_BYTES: usize = 4 << 10;

/// The request that is refused, if there is one. Shared by the guard and the service.
#[derive(Default)]
pub(crate) struct RefusedRequest {
    /// Requests that the service was called for.
    called: AtomicU64,
    /// The number of the refused request of the connection, counted from 1; 0: none. Written after `fault`.
    nth: AtomicU64,
    fault: Mutex<Option<InvalidHead>>,
}

impl RefusedRequest {
    /// Called for the next request. Returns its fault if it is the refused one.
    pub(crate) fn of_next(&self) -> Option<InvalidHead> {
        let nth = 1 + self.called.fetch_add(1, Ordering::Relaxed);
        if self.nth.load(Ordering::Acquire) != nth {
            return None;
        }
        self.fault.lock().take()
    }
}

/// A stream whose requests are judged.
pub(crate) struct Guard<S> {
    stream: S,
    refusal: Arc<RefusedRequest>,
    judge: Judge,
    expected: StreamPart,
    /// Heads that were passed on.
    heads: u64,
    /// Bytes that were read and not passed on yet.
    kept: Vec<u8>,
    /// The number of them that may be.
    passable: usize,
    has_ended: bool,
    linger: Option<Pin<Box<Sleep>>>,
}

/// What a guard knows when its connection is taken from it.
#[derive(Default)]
pub(crate) struct GuardMemory {
    /// The header lines of the first request. Empty if they are not known.
    pub(crate) lines: Vec<u8>,
    /// Bytes that were read and not passed on.
    pub(crate) kept: Vec<u8>,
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

impl<S> Guard<S> {
    pub(crate) fn new(stream: S, refusal: Arc<RefusedRequest>) -> Guard<S> {
        Guard {
            stream,
            refusal,
            judge: Judge::new(),
            expected: StreamPart::Head,
            heads: 0,
            kept: Vec::new(),
            passable: 0,
            has_ended: false,
            linger: None,
        }
    }

    /// The stream, and the guard's memory of it. `None` if the next request is refused: what is left of that are not its own bytes.
    pub(crate) fn into_parts(self) -> (S, Option<GuardMemory>) {
        let is_refusing = matches!(self.expected, StreamPart::Nothing);
        // The judge reads ahead of the gate. After a second request its lines may be ones that the gate has never seen.
        let lines = if self.heads == 1 { self.judge.into_lines() } else { Vec::new() };
        let remembered = GuardMemory { lines, kept: self.kept };
        (self.stream, (!is_refusing).then_some(remembered))
    }

    /// The number of `bytes` that may be passed on.
    fn inspect(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            match &mut self.expected {
                StreamPart::Head => match self.judge.judge(rest) {
                    ParsedHead::Whole(length, framing) => {
                        at += length;
                        self.heads += 1;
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
                    // `hyper` gets the wrong byte and reports it to the handler. Nothing follows it.
                    Passed::Broken(length) => {
                        at += length;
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
        *self.refusal.fault.lock() = Some(fault);
        self.refusal.nth.store(self.heads + 1, Ordering::Release);
    }

    /// If the next request is refused, puts its substitute in the place of its bytes.
    fn substitute(&mut self) {
        if self.refusal.nth.load(Ordering::Relaxed) != self.heads + 1 {
            return;
        }
        self.heads += 1;
        let is_head = self.refusal.fault.lock().as_ref().is_some_and(|fault| fault.is_head);
        self.kept.truncate(self.passable);
        self.kept.extend_from_slice(match is_head {
            true => b"HEAD / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
            false => b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
        });
        self.passable = self.kept.len();
    }

    /// Checks the kept bytes; those from `from` on are new.
    fn inspect_kept(&mut self, from: usize) {
        // An incomplete head is checked again only when it may have become too long, not with every byte.
        let has_passed = |bytes: usize| from <= bytes && bytes < self.kept.len();
        let may_be_decided = from == 0
            || may_contain_head_end(&self.kept, from)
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

impl<S: AsyncRead + Unpin> AsyncRead for Guard<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let guard = &mut *self;
        loop {
            if guard.passable > 0 {
                guard.pass_kept(buffer);
                return Poll::Ready(Ok(()));
            }
            if guard.has_ended || matches!(guard.expected, StreamPart::Nothing) || buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let before = buffer.filled().len();
            ready!(Pin::new(&mut guard.stream).poll_read(context, buffer))?;
            let new = &buffer.filled()[before..];
            if new.is_empty() {
                guard.has_ended = true;
                if !guard.kept.is_empty() {
                    let fault = head::broken_off(&guard.kept);
                    guard.refuse(fault);
                    guard.substitute();
                }
            } else if guard.kept.is_empty() {
                let passable = guard.inspect(new);
                if passable == new.len() {
                    return Poll::Ready(Ok(()));
                }
                guard.kept.extend_from_slice(&new[passable..]);
                guard.substitute();
                buffer.set_filled(before + passable);
                if passable > 0 {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let from = guard.kept.len();
                guard.kept.extend_from_slice(new);
                buffer.set_filled(before);
                guard.inspect_kept(from);
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Guard<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let guard = &mut *self;
        if guard.linger.is_none() {
            ready!(Pin::new(&mut guard.stream).poll_shutdown(context))?;
            let is_between_requests = matches!(guard.expected, StreamPart::Head) && guard.kept.is_empty();
            if guard.has_ended || is_between_requests {
                return Poll::Ready(Ok(()));
            }
        }
        let linger = guard.linger.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        let mut bytes = [0; LINGER_BUFFER_BYTES];
        while linger.as_mut().poll(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut guard.stream).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
