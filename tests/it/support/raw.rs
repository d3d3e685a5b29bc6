//! Requests and responses on a bare socket, for what a client library would not send or not show.

use std::io::{Read, Write};
use std::net::SocketAddr;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::processes::{Process, TIME_LIMIT};

/// The header with which a test passes for a node, of the oldest release that is accepted.
pub(crate) const AS_PEER: &str =
    "quorate-build: {\"version\":\"0.12.0\",\"protocol\":3,\"protocol_min\":3,\"features\":[]}\r\n";

/// An answer read from a bare socket.
#[derive(Debug)]
pub(crate) struct Raw {
    pub(crate) status: u16,
    /// The head, in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Raw {
    /// The body, which must be JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Sends bytes as they are and reads until the other side closes, or until the answer is whole.
pub(crate) async fn raw(addr: SocketAddr, request: &[u8]) -> Raw {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(request).await.unwrap();
    read_answer(&mut stream).await
}

/// Reads one answer that has a content length.
pub(crate) async fn read_answer(stream: &mut TcpStream) -> Raw {
    let mut bytes = Vec::new();
    let read = async {
        loop {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            if let Some((head, body)) = text.split_once("\r\n\r\n") {
                let head = head.to_ascii_lowercase();
                let length =
                    head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                if length.is_none_or(|length: usize| body.len() >= length) {
                    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
                    return Raw { status, head, body: body.to_owned() };
                }
            }
            let mut buffer = [0; 4096];
            match stream.read(&mut buffer).await {
                Ok(count) if count > 0 => bytes.extend_from_slice(&buffer[..count]),
                end => panic!("the connection ended ({end:?}) after {text:?}"),
            }
        }
    };
    tokio::time::timeout(TIME_LIMIT, read).await.expect("an answer in time")
}

/// A `POST` as bytes, with a correct content length.
pub(crate) fn post_bytes(path: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let mut request =
        format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n{headers}\r\n", body.len())
            .into_bytes();
    request.extend_from_slice(body);
    request
}

/// One request in HTTP/1.0, where the response has no chunks and ends with the connection. `line` is the method and the target.
pub(crate) fn exchange(addr: SocketAddr, line: &str, headers: &str, body: impl AsRef<[u8]>) -> Raw {
    let (mut stream, body) = (std::net::TcpStream::connect(addr).unwrap(), body.as_ref());
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    let head = format!("{line} HTTP/1.0\r\n{headers}content-length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Raw { status: head[9..12].parse().unwrap(), head: head.to_ascii_lowercase(), body: body.to_owned() }
}

/// Posts a message as another node does, without a token.
pub(crate) fn post_as_peer(addr: SocketAddr, path: &str, message: &Value) -> Raw {
    let headers = format!("content-type: application/json\r\n{AS_PEER}");
    exchange(addr, &format!("POST {path}"), &headers, message.to_string())
}

/// Sends a request with an `Idempotency-Key`, on a connection of its own.
pub(crate) fn send_with_key(node: &Process, method: &str, target: &str, key: &str, body: &str) -> Raw {
    let headers = format!("content-type: application/json\r\nidempotency-key: {key}\r\n");
    exchange(node.addr(), &format!("{method} {target}"), &headers, body)
}
