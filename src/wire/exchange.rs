//! A connection to a peer, for one HTTP/1.1 exchange at a time (RFC 9112).
//!
//! The task that sends a message writes it, and reads the answer, by itself. A client made for every server and every use, such as hyper's,
//! hands each part of them back and forth between a task and its connection: that was a third of what a leader computed for a lone
//! write. reqwest's pool, tasks and URL parsing cost more still.
//!
//! The answer may come from a gateway, so it may have any framing that HTTP allows. It may also come before the message has left as a whole,
//! because the peer refuses it: then it counts, and the connection ends.

use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use httparse::{EMPTY_HEADER, Header, Response, Status, parse_chunk_size, parse_headers};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::{BUILD_HEADER, Build, MARK_HEADER, Payload};

/// Bytes of an answer's head, and of the trailers behind its chunks.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Headers of an answer.
const HEADERS_MAX: usize = 64;
/// Room for what is read at a time, at least. Most answers fit into it.
const READ_BYTES: usize = 4 << 10;

/// A connection.
pub(super) struct Connection {
    stream: TcpStream,
    /// The bytes that were read and are not used yet.
    buffer: BytesMut,
    /// The head of the last answer, and its meaning. Most answers of one second have the same one.
    last_head: Option<(Vec<u8>, Head)>,
    /// Since when nothing was sent.
    pub(super) idle_since: Instant,
}

/// An answer: its status, its sender's mark and build, and its body.
#[derive(Debug)]
pub(super) struct RawResponse {
    pub(super) status: u16,
    pub(super) mark: Option<String>,
    pub(super) build: Option<Arc<Build>>,
    pub(super) body: Bytes,
    /// Another exchange may follow on the connection.
    pub(super) is_kept: bool,
}

/// Why an exchange came to nothing.
#[derive(Debug)]
pub(super) enum Broken {
    /// Nothing of the message has left.
    NotSent(io::Error),
    /// The message has left, whole or in part.
    Sent(io::Error),
}

/// The sign by which the end of a body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnswerFraming {
    /// After that many bytes.
    Length(usize),
    /// After the last chunk.
    Chunked,
    /// The end of the connection.
    UntilClose,
}

/// The head of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Head {
    status: u16,
    mark: Option<String>,
    build: Option<Arc<Build>>,
    framing: AnswerFraming,
    is_kept: bool,
}

impl Connection {
    /// Connects to `authority` (`host:port`) within `time_max`.
    pub(super) async fn open(authority: &str, time_max: Duration) -> io::Result<Connection> {
        let stream = timeout(time_max, TcpStream::connect(authority)).await??;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, buffer: BytesMut::new(), last_head: None, idle_since: Instant::now() })
    }

    /// Returns true if the peer has closed it, or has sent something unasked. Costs a system call only if something has come.
    fn is_over(&self) -> bool {
        !matches!(self.stream.try_read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// Sends a message and reads the answer, of which the body has at most `body_bytes_max`. Counts in `received` what arrives.
    pub(super) async fn exchange(
        &mut self,
        message: &Payload,
        body_bytes_max: usize,
        received: &AtomicUsize,
    ) -> Result<RawResponse, Broken> {
        if self.is_over() {
            return Err(Broken::NotSent(closed()));
        }
        let sent = self.send(message).await;
        if let Err(broken @ Broken::NotSent(_)) = sent {
            return Err(broken);
        }
        match (self.receive(body_bytes_max, received).await, sent) {
            (Ok(answer), Ok(is_whole)) => Ok(RawResponse { is_kept: answer.is_kept && is_whole, ..answer }),
            (Ok(answer), Err(_)) => Ok(RawResponse { is_kept: false, ..answer }),
            // Why the message could not be sent says more than that there is no answer to it.
            (Err(_), Err(broken)) => Err(broken),
            (Err(error), Ok(_)) => Err(Broken::Sent(error)),
        }
    }

    /// Returns whether all of the message has left: a peer that answers before does not read the rest.
    async fn send(&mut self, message: &Payload) -> Result<bool, Broken> {
        let mut parts: Vec<IoSlice<'_>> = message.parts().map(IoSlice::new).collect();
        let (mut rest, mut is_begun) = (&mut parts[..], false);
        loop {
            let written = match &*rest {
                [] => return Ok(true),
                // `send` takes a shorter way through the kernel than `writev`.
                [whole] => self.stream.try_write(whole),
                parts => self.stream.try_write_vectored(parts),
            };
            match written {
                Ok(0) => return Err(Broken::Sent(ErrorKind::WriteZero.into())),
                Ok(count) => {
                    IoSlice::advance_slices(&mut rest, count);
                    is_begun = true;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => tokio::select! {
                    biased;
                    writable = self.stream.writable() => writable.map_err(Broken::Sent)?,
                    _ = self.stream.readable() => return Ok(false),
                },
                Err(error) if is_begun => return Err(Broken::Sent(error)),
                Err(error) => return Err(Broken::NotSent(error)),
            }
        }
    }

    /// As [`parse_head`], for the buffer.
    fn head(&mut self) -> io::Result<Option<(usize, Head)>> {
        match &self.last_head {
            _ if self.buffer.is_empty() => Ok(None),
            Some((text, head)) if self.buffer.starts_with(text) => Ok(Some((text.len(), head.clone()))),
            _ => {
                let parsed = parse_head(&self.buffer).map_err(invalid)?;
                self.last_head = parsed.clone().map(|(length, head)| (self.buffer[..length].to_vec(), head));
                Ok(parsed)
            }
        }
    }

    async fn receive(&mut self, body_bytes_max: usize, received: &AtomicUsize) -> io::Result<RawResponse> {
        let head = loop {
            match self.head()? {
                // An interim answer: the final one follows.
                Some((length, head)) if head.status < 200 => self.buffer.advance(length),
                Some((length, head)) => {
                    self.buffer.advance(length);
                    break head;
                }
                None if self.buffer.len() > HEAD_BYTES_MAX => {
                    return Err(invalid(format!("its head has more than {HEAD_BYTES_MAX} bytes")));
                }
                None => self.read(received).await?,
            }
        };
        let body = match head.framing {
            AnswerFraming::Length(length) => {
                check_length(length, body_bytes_max)?;
                // At once: a large body would be copied each time that the buffer grows.
                self.buffer.reserve((length + READ_BYTES).saturating_sub(self.buffer.len()));
                while self.buffer.len() < length {
                    self.read(received).await?;
                }
                self.buffer.split_to(length).freeze()
            }
            AnswerFraming::Chunked => self.chunks(body_bytes_max, received).await?,
            AnswerFraming::UntilClose => {
                loop {
                    check_length(self.buffer.len(), body_bytes_max)?;
                    if self.fill(received).await? == 0 {
                        break;
                    }
                }
                self.buffer.split().freeze()
            }
        };
        // Nobody asked for what is left.
        let is_kept = head.is_kept && self.buffer.is_empty();
        Ok(RawResponse { status: head.status, mark: head.mark, build: head.build, body, is_kept })
    }

    async fn chunks(&mut self, bytes_max: usize, received: &AtomicUsize) -> io::Result<Bytes> {
        let mut body = BytesMut::new();
        loop {
            let (start, length) = loop {
                match parse_chunk_size(&self.buffer).map_err(|_| invalid("a chunk has no size"))? {
                    Status::Complete((start, length)) => {
                        break (start, usize::try_from(length).unwrap_or(usize::MAX));
                    }
                    Status::Partial => self.read(received).await?,
                }
            };
            self.buffer.advance(start);
            if length == 0 {
                break;
            }
            check_length(body.len().saturating_add(length), bytes_max)?;
            while self.buffer.len() < length + 2 {
                self.read(received).await?;
            }
            body.extend_from_slice(&self.buffer[..length]);
            if self.buffer[length..length + 2] != *b"\r\n" {
                return Err(invalid("a chunk is longer than it says"));
            }
            self.buffer.advance(length + 2);
        }
        let trailers = loop {
            let parsed =
                parse_headers(&self.buffer, &mut [EMPTY_HEADER; HEADERS_MAX]).map(|status| match status {
                    Status::Complete((length, _)) => Some(length),
                    Status::Partial => None,
                });
            match parsed.map_err(invalid)? {
                Some(length) => break length,
                None if self.buffer.len() > HEAD_BYTES_MAX => {
                    return Err(invalid("its trailers have no end"));
                }
                None => self.read(received).await?,
            }
        };
        self.buffer.advance(trailers);
        Ok(body.freeze())
    }

    /// Reads more. Fails at the end of the connection.
    async fn read(&mut self, received: &AtomicUsize) -> io::Result<()> {
        if self.fill(received).await? == 0 { Err(closed()) } else { Ok(()) }
    }

    /// Reads more, and returns how much; 0 at the end of the connection.
    async fn fill(&mut self, received: &AtomicUsize) -> io::Result<usize> {
        self.buffer.reserve(READ_BYTES);
        let count = self.stream.read_buf(&mut self.buffer).await?;
        received.fetch_add(count, Ordering::Relaxed);
        Ok(count)
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::ConnectionAborted, "the peer closed the connection")
}

fn invalid(what: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("this is no answer in HTTP/1.1: {}", what.to_string()))
}

fn check_length(length: usize, max: usize) -> io::Result<()> {
    if length <= max {
        return Ok(());
    }
    Err(io::Error::new(ErrorKind::InvalidData, format!("the answer has more than {max} bytes")))
}

/// Parses the head at the beginning of `bytes`, and returns its length with it; `None` if more has to come.
fn parse_head(bytes: &[u8]) -> Result<Option<(usize, Head)>, String> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut response = Response::new(&mut headers);
    let Status::Complete(length) = response.parse(bytes).map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    let status = response.code.unwrap_or(0);
    let mut head = Head {
        status,
        mark: None,
        build: None,
        // These have no body, whatever their headers say.
        framing: if status < 200 || matches!(status, 204 | 304) {
            AnswerFraming::Length(0)
        } else {
            AnswerFraming::UntilClose
        },
        is_kept: response.version == Some(1),
    };
    let has_body = head.framing == AnswerFraming::UntilClose;
    for Header { name, value } in response.headers {
        if name.eq_ignore_ascii_case("content-length") && has_body {
            let length = std::str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
            let length = length.ok_or("its content-length is no number")?;
            match head.framing {
                AnswerFraming::Length(other) if other != length => return Err("it has two lengths".into()),
                // Chunks win, as RFC 9112 (6.3) says.
                AnswerFraming::Chunked => {}
                _ => head.framing = AnswerFraming::Length(length),
            }
        } else if name.eq_ignore_ascii_case("transfer-encoding") && has_body {
            if !value.trim_ascii().eq_ignore_ascii_case(b"chunked") {
                return Err("it has an encoding that nobody asked for".into());
            }
            head.framing = AnswerFraming::Chunked;
        } else if name.eq_ignore_ascii_case("connection") {
            let mut options = value.split(|byte| *byte == b',');
            head.is_kept &= !options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close"));
        } else if name.eq_ignore_ascii_case(MARK_HEADER) {
            head.mark = std::str::from_utf8(value).ok().map(str::to_owned);
        } else if name.eq_ignore_ascii_case(BUILD_HEADER) {
            head.build = Some(Arc::new(Build::from_header(value)?));
        }
    }
    head.is_kept &= head.framing != AnswerFraming::UntilClose;
    Ok(Some((length, head)))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    const BODY_BYTES_MAX: usize = 1_000;

    /// Reads an answer that comes in these pieces.
    async fn answered(pieces: &[&[u8]]) -> Result<RawResponse, Broken> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let played = async {
            let mut stream = listener.accept().await.unwrap().0;
            stream.set_nodelay(true).unwrap();
            let mut heard = [0; 8];
            stream.read_exact(&mut heard).await.unwrap();
            assert_eq!(&heard, b"headbody");
            for piece in pieces {
                // Nobody has to read more than an answer.
                let _ = stream.write_all(piece).await;
                tokio::task::yield_now().await;
            }
        };
        let asked = async {
            let mut connection = Connection::open(&address, Duration::from_secs(5)).await.unwrap();
            let body = Bytes::from_static(b"body");
            connection
                .exchange(&Payload::from(body).after(&[b"head"]), BODY_BYTES_MAX, &AtomicUsize::new(0))
                .await
        };
        tokio::join!(played, asked).1
    }

    /// Each is read in one piece and byte by byte: a peer, or a proxy between, may cut it anywhere.
    #[tokio::test]
    async fn an_answer_is_read_whatever_its_framing() {
        let marked = Some("7/c".to_owned());
        for (text, status, mark, body, is_kept) in [
            ("HTTP/1.1 200 OK\r\nquorate-peer: 7/c\r\ncontent-length: 2\r\n\r\nok", 200, &marked, "ok", true),
            (
                "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
                200,
                &None,
                "",
                true,
            ),
            (
                "HTTP/1.1 200 OK\r\nQuorate-Peer: 7/c\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n1;x=y\r\nc\r\n0\r\n\r\n",
                200,
                &marked,
                "abc",
                true,
            ),
            (
                "HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\n1\r\na\r\n0\r\nt: 1\r\n\r\n",
                200,
                &None,
                "a",
                true,
            ),
            ("HTTP/1.1 503 No\r\nconnection: x, Close\r\ncontent-length: 1\r\n\r\n-", 503, &None, "-", false),
            ("HTTP/1.0 200 OK\r\ncontent-length: 1\r\n\r\n-", 200, &None, "-", false),
            ("HTTP/1.1 502 Bad\r\n\r\n<html>", 502, &None, "<html>", false),
            ("HTTP/1.1 204 Empty\r\ncontent-length: 9\r\n\r\n", 204, &None, "", true),
            ("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\na, and more", 200, &None, "a", false),
        ] {
            let bytes: Vec<&[u8]> = text.as_bytes().chunks(1).collect();
            for pieces in [&[text.as_bytes()][..], &bytes] {
                let answer = answered(pieces).await.unwrap();
                assert_eq!(
                    (answer.status, &answer.mark, &*answer.body),
                    (status, mark, body.as_bytes()),
                    "{text}"
                );
                // Byte by byte, what comes after the answer may not be there yet.
                assert!(answer.is_kept == is_kept || pieces.len() > 1, "{text}");
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_answer_is_an_error() {
        let long = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", BODY_BYTES_MAX + 1);
        let endless = format!("HTTP/1.1 200 OK\r\nx: {}", "y".repeat(HEAD_BYTES_MAX));
        let until_close = format!("HTTP/1.1 200 OK\r\n\r\n{}", "y".repeat(BODY_BYTES_MAX + 1));
        for (text, what) in [
            ("", "closed the connection"),
            ("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nab", "closed the connection"),
            ("SSH-2.0-OpenSSH\r\n", "no answer in HTTP/1.1"),
            ("HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n", "no number"),
            ("HTTP/1.1 200 OK\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nab", "two lengths"),
            ("HTTP/1.1 200 OK\r\ntransfer-encoding: gzip\r\n\r\n", "encoding"),
            ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nx\r\n", "no size"),
            ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nabc", "longer than it says"),
            (
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nFFFFFFFFFFFFFFFF\r\n",
                "more than 1000 bytes",
            ),
            (&long, "more than 1000 bytes"),
            (&until_close, "more than 1000 bytes"),
            (&endless, "its head has more than"),
        ] {
            let Broken::Sent(error) = answered(&[text.as_bytes()]).await.unwrap_err() else {
                panic!("{text}: the message has left")
            };
            assert!(error.to_string().contains(what), "{text}: {error}");
        }
    }

    /// Keeps out a sender that waits until its message has left, while the peer waits for its refusal to be read.
    #[tokio::test]
    async fn a_refusal_counts_that_comes_before_the_message_has_left() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let played = async {
            let mut stream = listener.accept().await.unwrap().0;
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 413 Too Large\r\ncontent-length: 2\r\n\r\nno").await.unwrap();
            stream
        };
        let asked = async {
            let mut connection = Connection::open(&address, Duration::from_secs(5)).await.unwrap();
            // More than all buffers between the two hold.
            let body: Bytes = vec![b'x'; 64 << 20].into();
            connection
                .exchange(&Payload::from(body).after(&[b"head"]), BODY_BYTES_MAX, &AtomicUsize::new(0))
                .await
                .unwrap()
        };
        let (_open, answer) = tokio::join!(played, asked);
        assert_eq!((answer.status, &*answer.body, answer.is_kept), (413, &b"no"[..], false));
    }
}
