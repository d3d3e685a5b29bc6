//! Answers that go on until the client leaves: streams of server-sent events.
//!
//! `hyper` keeps 16 KiB of buffers for a connection, whether it is busy or not. Ten thousand idle watches would take 160 MB.
//! So the connection of such an answer is taken from `hyper` once the answer begins: what is left of it is a socket, and an
//! event that is written to it as soon as it is there.
//!
//! An answer stays with `hyper` where it may still hold bytes of an earlier one, and where the client cannot read chunks.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONNECTION, TRANSFER_ENCODING};
use axum::http::{HeaderValue, Method, Request, Version};
use axum::response::Response;
use bytes::Buf;
use futures::{Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::sleep;

use super::raw::{head_text, write};
use crate::http::codec::response::typed;

/// A chunk with a comment, which a reader of events ignores.
const COMMENT: &[u8] = b"3\r\n:\n\n\r\n";

/// The time in which a client that has left usually resets the connection after something was sent to it.
const RESET_DELAY: Duration = Duration::from_millis(200);

/// Marks an answer that [`send`] may write.
#[derive(Clone, Copy)]
struct Endless;

/// An answer of these events.
pub(crate) fn answer(events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let mut response = typed(Body::from_stream(events.map(Ok::<_, Infallible>)), "text/event-stream");
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.extensions_mut().insert(Endless);
    response
}

/// Returns true if an endless answer to this request, the first one of its connection, may be written by [`send`].
pub(crate) fn is_possible<B: hyper::body::Body>(request: &Request<B>) -> bool {
    request.method() == Method::GET && request.version() == Version::HTTP_11 && request.body().is_end_stream()
}

/// Returns true if this answer is an endless one.
pub(crate) fn is_endless(answer: &Response) -> bool {
    answer.extensions().get::<Endless>().is_some()
}

/// Writes an answer, and closes the connection after it. Fails if the client has left, or reads nothing for `write_timeout`.
pub(crate) async fn send(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: Response,
    write_timeout: Duration,
) -> io::Result<()> {
    let (head, body) = answer.into_parts();
    let framing = [(TRANSFER_ENCODING, "chunked"), (CONNECTION, "close")]
        .map(|(name, value)| (name, HeaderValue::from_static(value)));
    write(&mut stream, Bytes::from(head_text(&head, framing.into_iter())), write_timeout).await?;
    let mut events = body.into_data_stream();
    let mut may_have_left = false;
    loop {
        let next = match may_have_left {
            false => tokio::select! {
                biased;
                next = events.next() => next,
                () = closed_by_client(&mut stream) => {
                    may_have_left = true;
                    // It has left, or has only closed its sending side. That shows once it was written to: the second write fails.
                    write(&mut stream, COMMENT, write_timeout).await?;
                    sleep(RESET_DELAY).await;
                    write(&mut stream, COMMENT, write_timeout).await?;
                    continue;
                }
            },
            true => events.next().await,
        };
        let Some(Ok(event)) = next else { break };
        // An empty chunk would end the answer.
        if !event.is_empty() {
            let size = Bytes::from(format!("{:x}\r\n", event.len()));
            write(&mut stream, size.chain(event).chain(&b"\r\n"[..]), write_timeout).await?;
        }
    }
    write(&mut stream, &b"0\r\n\r\n"[..], write_timeout).await?;
    stream.shutdown().await
}

/// Waits until the client closes its sending side. Whatever it sends until then is ignored.
async fn closed_by_client(stream: &mut (impl AsyncRead + Unpin)) {
    while matches!(stream.read(&mut [0; 64]).await, Ok(1..)) {}
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::io::duplex;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test]
    async fn events_are_chunks_of_an_answer_that_ends_the_connection() {
        let (mut client, node) = duplex(7);
        let events = [&b"retry: 1000\n\n"[..], b"", b"data: 1\n\n"].map(Bytes::from_static);
        let sent = send(node, answer(stream::iter(events)), Duration::from_secs(1));
        let mut text = String::new();
        let (sent, _) = tokio::join!(sent, client.read_to_string(&mut text));
        sent.unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let head: Vec<&str> = head.lines().filter(|line| !line.starts_with("date: ")).collect();
        let expected = [
            "HTTP/1.1 200 OK",
            "content-type: text/event-stream",
            "cache-control: no-store",
            "transfer-encoding: chunked",
            "connection: close",
        ];
        assert_eq!(head, expected);
        assert_eq!(body, "d\r\nretry: 1000\n\n\r\n9\r\ndata: 1\n\n\r\n0\r\n\r\n");
    }

    /// Keeps out watches that keep their places, and connections, for half a minute after their clients have left.
    #[tokio::test]
    async fn a_client_that_has_left_is_noticed_without_an_event() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (node, _) = listener.accept().await.unwrap();
        drop(client);
        let sent = send(node, answer(stream::pending()), Duration::from_secs(9));
        let sent = timeout(Duration::from_secs(9), sent).await.expect("it notices");
        assert!(sent.is_err());
    }

    #[tokio::test]
    async fn a_client_may_close_its_sending_side() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (node, _) = listener.accept().await.unwrap();
        client.shutdown().await.unwrap();
        let event = stream::once(async {
            sleep(RESET_DELAY * 2).await;
            Bytes::from_static(b"data: 1\n\n")
        });
        let sent = send(node, answer(event), Duration::from_secs(9));
        let mut text = String::new();
        let (sent, _) = tokio::join!(sent, client.read_to_string(&mut text));
        sent.unwrap();
        assert!(text.ends_with("3\r\n:\n\n\r\n3\r\n:\n\n\r\n9\r\ndata: 1\n\n\r\n0\r\n\r\n"), "{text}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_is_given_up() {
        let (mut client, node) = duplex(512);
        let second = Duration::from_secs(1);
        let events = stream::repeat(Bytes::from_static(&[b'x'; 64]));
        let reading = async {
            // It reads now and then, and then no more.
            for _ in 0..10 {
                sleep(second * 9 / 10).await;
                client.read_exact(&mut [0; 64]).await.unwrap();
            }
            (client, Instant::now())
        };
        let (sent, (_open, last_read_at)) = tokio::join!(send(node, answer(events), second), reading);
        assert_eq!(sent.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(last_read_at.elapsed() >= second);
    }
}
