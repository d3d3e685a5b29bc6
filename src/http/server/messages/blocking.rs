//! Serves a leader's small messages with blocking reads on a thread, for as long as they follow one another closely.
//!
//! For a lone write a follower does little but wake up. On the runtime that takes `epoll_wait`, the timer wheel and the scheduler before
//! the message is even read: a third of the follower's time. A thread that waits in `recv` needs none of them.
//!
//! The thread handles only the plain case. After a pause, a refusal, a large or any other request, and when the node stops, it gives the
//! connection back with the bytes that it has read. So all time limits stay with the runtime.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::panic::resume_unwind;
use std::time::Duration;

use axum::response::Response;
use bytes::BytesMut;
use futures::executor::block_on;
use tokio::time::Instant;

use super::{MessageAnswer, MessageConnection, READ_BYTES, Responder};
use crate::wire::PeerPath;

/// Threads of a node that serve messages. A leader sends entries on one connection at a time, and may change to another one.
pub(crate) const MESSAGE_THREADS_MAX: usize = 2;
/// Messages in a row that a thread could have served, before one takes over: handing a connection over costs as much as a few of them.
const MESSAGE_STREAK_MIN: u32 = 16;
/// The pause after which the thread gives the connection back.
const MESSAGE_PAUSE_MAX: Duration = Duration::from_millis(10);
/// The time in which an answer must leave. It can only wait if the sender has not read thousands of earlier ones.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Counts the messages in a row that a thread could have served.
#[derive(Default)]
pub(super) struct Streak {
    length: u32,
    last_at: Option<Instant>,
}

impl Streak {
    /// Records a message. Returns true if a thread should take over after it.
    pub(super) fn record(&mut self, path: PeerPath, body_bytes: usize, at: Instant) -> bool {
        let is_close = self.last_at.replace(at).is_some_and(|last| at - last < MESSAGE_PAUSE_MAX);
        let goes_on = is_close && is_plain(path, body_bytes) && self.length < MESSAGE_STREAK_MIN;
        self.length = if goes_on { self.length + 1 } else { 0 };
        self.length == MESSAGE_STREAK_MIN
    }
}

/// Returns true for a small message that is handled without waiting for anything.
fn is_plain(path: PeerPath, body_bytes: usize) -> bool {
    matches!(path, PeerPath::Replicate | PeerPath::Heartbeat) && body_bytes <= READ_BYTES
}

/// Serves the connection on a thread until that gives it back, perhaps with an answer that is still to be sent.
pub(super) async fn serve(
    connection: MessageConnection<'_>,
    mut responder: Responder,
) -> io::Result<(MessageConnection<'_>, Responder, Option<Response>)> {
    let MessageConnection { stream, mut buffer, tasks, .. } = connection;
    let stream = stream.into_std()?;
    let thread = tokio::task::spawn_blocking(move || {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(MESSAGE_PAUSE_MAX))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        let unsent = answer_plain(&stream, &mut buffer, &mut responder)?;
        stream.set_nonblocking(true)?;
        io::Result::Ok((stream, buffer, responder, unsent))
    });
    let (stream, buffer, responder, unsent) = match thread.await {
        // A violated invariant stops the node, here as in a task.
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        ended => ended??,
    };
    Ok((MessageConnection::new(stream.try_into()?, buffer, tasks), responder, unsent))
}

fn answer_plain(
    mut stream: &TcpStream,
    buffer: &mut BytesMut,
    responder: &mut Responder,
) -> io::Result<Option<Response>> {
    let mut received = [0; 2 * READ_BYTES];
    loop {
        if buffer.is_empty() {
            // After a timeout or a signal the runtime goes on reading. It also finds a connection that has ended.
            let count = stream.read(&mut received).unwrap_or(0);
            buffer.extend_from_slice(&received[..count]);
        }
        let received_at = Instant::now();
        let Some(head) = responder.shared.read(buffer).filter(|head| {
            is_plain(head.path, head.body_bytes)
                && head.body_bytes <= responder.routes.limits().max_peer_body_bytes
                && head.head_bytes + head.body_bytes <= buffer.len()
        }) else {
            return Ok(None);
        };
        match block_on(responder.answer(head.path, head.take_body(buffer), received_at)) {
            MessageAnswer::Text(text) => stream.write_all(text)?,
            MessageAnswer::Other(response) => return Ok(Some(response)),
        }
    }
}
