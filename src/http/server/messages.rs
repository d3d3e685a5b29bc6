//! The messages of another node after the first one of their connection, read and answered without `hyper`.
//!
//! A leader sends every follower a message for a lone write, so what a message costs decides what that write costs. The heads of all
//! messages on a connection are the same but for their path and length. So once the gate has admitted the first one, the
//! others are compared with it, and nothing in them is parsed or decided again. The heads of the answers are alike too, and are made once a second.
//!
//! ```text
//!   POST /replicate HTTP/1.1\r\nhost: …\r\ncontent-type: …\r\nauthorization: …\r\ncontent-length: 178\r\n\r\n{…}
//!        └─ any ──┘└──────────────── the same bytes as in the first message ─────────────────┘└any┘
//! ```
//!
//! Whatever is not such a message, or does not arrive in time, goes back to `hyper` with the bytes that were read, and `hyper` serves the
//! connection until it closes. So this module refuses nothing itself. While small messages follow one another closely, a thread serves them ([`blocking`]).

mod blocking;

use std::io;
use std::pin::Pin;
use std::time::Duration;

use axum::body::{Bytes, to_bytes};
use axum::http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, ORIGIN};
use axum::http::{HeaderValue, Request, StatusCode, Version};
use axum::response::Response;
use bytes::{Buf, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::raw;
use super::timeouts::KEEP_ALIVE;
use crate::config::Limits;
use crate::http::Routes;
use crate::http::codec::body::RESERVED_BYTES_MAX;
use crate::http::middleware::auth::{GateDecision, TRACEPARENT};
use crate::tasks::Tasks;
use crate::wire::{PeerMark, PeerPath};
pub(crate) use blocking::MESSAGE_THREADS_MAX;
use blocking::Streak;

/// Room for what is read at a time, at least. Most messages fit into it.
const READ_BYTES: usize = 4 << 10;
/// The buffer of a larger message is not kept for the next one.
const KEPT_BYTES: usize = 64 << 10;
/// The head of a message is never longer.
const HEAD_BYTES_MAX: usize = 2 << 10;

/// Marks the answer to a message that was read to its end.
#[derive(Clone, Copy)]
pub(crate) struct MessageResponse;

/// A connection that was taken from `hyper` with the answer to its first message.
pub(crate) struct FirstMessage {
    pub(crate) stream: TcpStream,
    /// The header lines that `decision` was made on, with the blank one. If empty, `hyper` serves all later requests.
    pub(crate) lines: Vec<u8>,
    /// What was read behind it.
    pub(crate) read_ahead: BytesMut,
    pub(crate) response: Response,
    /// The connection ends with this answer.
    pub(crate) is_last: bool,
    pub(crate) decision: GateDecision,
}

/// Returns true if later messages with the same header lines can be served without `hyper`.
pub(crate) fn is_possible<B>(request: &Request<B>) -> bool {
    // With each of these, an answer or the connection depends on more than the message.
    let special = [CONNECTION, EXPECT, ORIGIN, TRACEPARENT];
    request.version() == Version::HTTP_11 && !special.iter().any(|name| request.headers().contains_key(name))
}

/// Answers the first message and those that follow, until the connection ends. Returns it, with what was read from it, if `hyper` has to go
/// on.
pub(crate) async fn serve(
    first: FirstMessage,
    routes: &Routes,
    tasks: &Tasks,
) -> io::Result<Option<(TcpStream, Bytes)>> {
    let FirstMessage { stream, lines, read_ahead, response, is_last, decision } = first;
    let mut connection = MessageConnection::new(stream, read_ahead, tasks);
    let mut is_kept = connection.send(response, is_last).await?;
    let Some(shared) = SharedHead::new(&lines) else { return Ok(is_kept.then(|| connection.into_parts())) };
    let (success, mut streak) = (SuccessText::default(), Streak::default());
    let mut responder = Responder { routes: routes.clone(), tasks: tasks.clone(), shared, decision, success };
    while is_kept {
        let (path, body) = match connection.next(&responder.shared, routes.limits()).await? {
            NextRequest::Message(path, body) => (path, body),
            NextRequest::Other => return Ok(Some(connection.into_parts())),
            NextRequest::End => return Ok(None),
        };
        let wants_thread = streak.record(path, body.len(), connection.received_at);
        let mut unsent = match responder.answer(path, body, connection.received_at).await {
            MessageAnswer::Text(text) => connection.send_text(text).await.map(|()| None)?,
            MessageAnswer::Other(response) => Some(response),
        };
        if wants_thread
            && unsent.is_none()
            && let Ok(_place) = routes.message_threads().try_acquire()
        {
            (connection, responder, unsent) = Box::pin(blocking::serve(connection, responder)).await?;
        }
        if let Some(response) = unsent {
            is_kept = connection.send(response, false).await?;
        }
    }
    Ok(None)
}

/// Handles the messages of one connection, wherever they are read.
struct Responder {
    routes: Routes,
    tasks: Tasks,
    shared: SharedHead,
    /// The gate's decision on the last message.
    decision: GateDecision,
    success: SuccessText,
}

/// The answer to a message.
enum MessageAnswer<'a> {
    /// A small success, after which the connection stays open.
    Text(&'a [u8]),
    Other(Response),
}

impl Responder {
    /// Passes a message on, and counts its answer.
    async fn answer(&mut self, path: PeerPath, body: Bytes, received_at: Instant) -> MessageAnswer<'_> {
        if self.decision.kind.peer_path != Some(path) {
            self.decision = self.decision.for_message(self.routes.traffic(), path);
        }
        let (routes, decision) = (&self.routes, self.decision);
        let (status, answer) = match routes.replication().handle(path, body).await {
            Ok(reply) if reply.len() <= READ_BYTES && !self.tasks.is_stopping() => {
                let model = || routes.message_response(decision, Ok(Bytes::new()));
                // The mark is read after the message was handled, which may have made this node a member.
                self.success.refresh(routes.replication().mark(), received_at, model);
                (StatusCode::OK, MessageAnswer::Text(self.success.with(&reply)))
            }
            reply => {
                let response = routes.message_response(decision, reply);
                (response.status(), MessageAnswer::Other(response))
            }
        };
        routes.count(decision.kind, status, received_at.elapsed());
        answer
    }
}

/// The text of the last successful answer. The next one begins with the same headers.
#[derive(Default)]
struct SuccessText {
    text: Vec<u8>,
    /// Bytes of it before the length.
    shared_bytes: usize,
    /// The mark in it, and the time until which its date will do.
    valid_for: Option<(PeerMark, Instant)>,
}

impl SuccessText {
    /// Takes the headers from a new `model` if they are out of date.
    fn refresh(&mut self, mark: PeerMark, now: Instant, model: impl FnOnce() -> Response) {
        if self.valid_for.as_ref().is_none_or(|(known, until)| *known != mark || *until <= now) {
            let length = [(CONTENT_LENGTH, HeaderValue::from_static(""))];
            self.text = raw::head_text(&model().into_parts().0, length.into_iter());
            self.shared_bytes = self.text.len() - b"\r\n\r\n".len();
            self.valid_for = Some((mark, now + Duration::from_secs(1)));
        }
    }

    /// The whole answer with this body.
    fn with(&mut self, body: &[u8]) -> &[u8] {
        self.text.truncate(self.shared_bytes);
        for piece in [itoa::Buffer::new().format(body.len()).as_bytes(), b"\r\n\r\n", body] {
            self.text.extend_from_slice(piece);
        }
        &self.text
    }
}

/// What all heads on a connection have between their path and their length.
struct SharedHead(Vec<u8>);

/// The head of a message.
#[derive(Debug, PartialEq, Eq)]
struct MessageHead {
    path: PeerPath,
    head_bytes: usize,
    body_bytes: usize,
}

impl MessageHead {
    /// Removes its message, which is whole, from the beginning of `buffer`.
    fn take_body(&self, buffer: &mut BytesMut) -> Bytes {
        buffer.advance(self.head_bytes);
        let body = buffer.split_to(self.body_bytes).freeze();
        if self.body_bytes > KEPT_BYTES {
            *buffer = BytesMut::from(&**buffer);
        }
        body
    }
}

impl SharedHead {
    /// From the header lines of the first message. `None` unless its length comes last.
    fn new(lines: &[u8]) -> Option<SharedHead> {
        let lines = lines.strip_suffix(b"\r\n\r\n")?;
        let digits = lines.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        let shared = &lines[..lines.len() - digits];
        shared.ends_with(b"\r\ncontent-length: ").then(|| SharedHead([b" HTTP/1.1\r\n", shared].concat()))
    }

    /// Reads the head at the beginning of `bytes`. `None` if it differs, or is not whole.
    fn read(&self, bytes: &[u8]) -> Option<MessageHead> {
        let target = bytes.strip_prefix(b"POST ")?;
        let path = &target[..target.iter().position(|byte| *byte == b' ')?];
        let length = target[path.len()..].strip_prefix(&*self.0)?;
        let digits = &length[..length.iter().position(|byte| !byte.is_ascii_digit())?];
        let body = length[digits.len()..].strip_prefix(b"\r\n\r\n")?;
        Some(MessageHead {
            path: PeerPath::of(str::from_utf8(path).ok()?)?,
            head_bytes: bytes.len() - body.len(),
            body_bytes: str::from_utf8(digits).ok()?.parse().ok()?,
        })
    }
}

/// What comes next on a connection.
enum NextRequest {
    /// A message that has arrived as a whole.
    Message(PeerPath, Bytes),
    /// Something for `hyper`.
    Other,
    /// Nothing more.
    End,
}

struct MessageConnection<'a> {
    stream: TcpStream,
    /// What was read and belongs to no message yet.
    buffer: BytesMut,
    /// The time at which something was read last.
    received_at: Instant,
    /// Fires at a deadline, or before it.
    alarm: Pin<Box<Sleep>>,
    tasks: &'a Tasks,
    stopping: BoxFuture<'static, ()>,
}

impl MessageConnection<'_> {
    fn new(stream: TcpStream, buffer: BytesMut, tasks: &Tasks) -> MessageConnection<'_> {
        MessageConnection {
            stream,
            buffer,
            received_at: Instant::now(),
            alarm: Box::pin(sleep(KEEP_ALIVE)),
            tasks,
            stopping: tasks.stopping().boxed(),
        }
    }

    /// Reads the next message. `hyper` gets what differs, and what is not whole after `HEADER_TIMEOUT` or when the node stops.
    async fn next(&mut self, shared: &SharedHead, limits: &Limits) -> io::Result<NextRequest> {
        let mut deadline = self.received_at + KEEP_ALIVE;
        loop {
            let missing = match shared.read(&self.buffer) {
                Some(head) if head.body_bytes > limits.max_peer_body_bytes => return Ok(NextRequest::Other),
                Some(head) => match (head.head_bytes + head.body_bytes).checked_sub(self.buffer.len()) {
                    None | Some(0) => {
                        return Ok(NextRequest::Message(head.path, head.take_body(&mut self.buffer)));
                    }
                    Some(missing) => missing.min(RESERVED_BYTES_MAX),
                },
                None if self.may_be_head() => READ_BYTES,
                None => return Ok(NextRequest::Other),
            };
            let is_begun = !self.buffer.is_empty();
            match self.read(missing, deadline).await? {
                0 if is_begun => return Ok(NextRequest::Other),
                0 => return Ok(NextRequest::End),
                _ if is_begun => {}
                _ => deadline = self.received_at + limits.header_timeout,
            }
        }
    }

    /// Returns true if the buffer may hold the beginning of a head.
    fn may_be_head(&self) -> bool {
        let start = &b"POST /"[..self.buffer.len().min(6)];
        let is_whole = || self.buffer.windows(2).any(|end| end == b"\n\r" || end == b"\n\n");
        self.buffer.starts_with(start) && self.buffer.len() <= HEAD_BYTES_MAX && !is_whole()
    }

    /// The connection, and what was read from it and not used.
    fn into_parts(self) -> (TcpStream, Bytes) {
        (self.stream, self.buffer.freeze())
    }

    /// Reads more, with room for `reserved` bytes, and returns how much came: 0 at the end of the connection, after the deadline, and when the
    /// node stops.
    async fn read(&mut self, reserved: usize, deadline: Instant) -> io::Result<usize> {
        self.buffer.reserve(reserved);
        loop {
            // Setting the alarm takes a lock. So it stays as it is unless it would be too late, and fires too early now and then.
            if deadline < self.alarm.deadline() {
                self.alarm.as_mut().reset(deadline);
            }
            tokio::select! {
                biased;
                read = self.stream.read_buf(&mut self.buffer) => {
                    self.received_at = Instant::now();
                    return read;
                }
                () = &mut self.stopping => return Ok(0),
                () = &mut self.alarm => {
                    if deadline <= Instant::now() {
                        return Ok(0);
                    }
                    self.alarm.as_mut().reset(deadline);
                }
            }
        }
    }

    /// Sends a small answer, which nearly always leaves at once and needs no timer.
    async fn send_text(&mut self, text: &[u8]) -> io::Result<()> {
        match self.stream.try_write(text) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            written => raw::write(&mut self.stream, &text[written.unwrap_or(0)..], KEEP_ALIVE).await,
        }
    }

    /// Sends an answer. Returns false if it was the last one, as it also is when the node stops.
    async fn send(&mut self, response: Response, is_last: bool) -> io::Result<bool> {
        let is_last = is_last || self.tasks.is_stopping();
        let (head, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.map_err(io::Error::other)?;
        let closing = is_last.then(|| (CONNECTION, HeaderValue::from_static("close")));
        let framing = [Some((CONTENT_LENGTH, body.len().into())), closing];
        let head = Bytes::from(raw::head_text(&head, framing.into_iter().flatten()));
        raw::write(&mut self.stream, head.chain(body), KEEP_ALIVE).await?;
        if is_last {
            self.stream.shutdown().await?;
        }
        Ok(!is_last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::http::server::head::{Framing, Judge, ParsedHead};

    const HEADERS: &str = "host: x:1\r\nauthorization: Bearer a\r\ncontent-length: ";

    fn text(path: &str, headers: &str, length: &str) -> Vec<u8> {
        format!("POST {path} HTTP/1.1\r\n{headers}{length}\r\n\r\n").into_bytes()
    }

    proptest! {
        /// What is taken for a message is one for the parser too, and ends where the parser says.
        #[test]
        fn a_head_is_read_as_the_parser_reads_it(
            path in "(/replicate|/peek|/pull|/replicate[ ?/x]|[ -~]{0,9})",
            length in "([0-9]{1,18}|[ +0-9a]{0,3})",
            cut in any::<prop::sample::Index>(),
            behind in "[ -~\r\n]{0,9}",
            is_cut in any::<bool>(),
        ) {
            let first = text("/peek", HEADERS, "11");
            let shared = SharedHead::new(&first["POST /peek HTTP/1.1\r\n".len()..]).unwrap();
            let mut bytes = text(&path, HEADERS, &length);
            let head_bytes = bytes.len();
            bytes.extend_from_slice(behind.as_bytes());
            if is_cut {
                bytes.truncate(cut.index(head_bytes));
            }
            if let Some(head) = shared.read(&bytes) {
                let framing = Framing::Length(head.body_bytes as u64);
                prop_assert_eq!(Judge::new().judge(&bytes), ParsedHead::Whole(head.head_bytes, framing));
                prop_assert!(!is_cut && head.path.as_str() == path);
            } else {
                let is_message = PeerPath::of(&path).is_some() && length.parse::<usize>().is_ok();
                prop_assert!(is_cut || !is_message || length.starts_with('+'));
            }
        }
    }

    #[test]
    fn the_length_must_come_last() {
        let lines = |text: &str| SharedHead::new(text.as_bytes()).is_some();
        assert!(lines("host: x\r\ncontent-length: 7\r\n\r\n"));
        for other in [
            "content-length: 7\r\nhost: x\r\n\r\n",
            "host: x\r\nx-content-length: 7\r\n\r\n",
            "",
            "host: x\r\n\r\n",
        ] {
            assert!(!lines(other), "{other:?}");
        }
    }
}
