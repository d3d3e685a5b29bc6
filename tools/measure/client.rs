//! One client that says one thing after the other, to this project or to etcd: for what is not a load.
//!
//! Keys and values are of letters and digits, in groups of four: so they are base64 as well, which etcd's gateway wants.

use std::io::{Error, Result};
use std::net::SocketAddr;

use quorate::bench::load::parse_http;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::peers::Peer;

/// Bytes of an answer's body, at most.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A connection to a node.
pub(super) struct Client {
    peer: Peer,
    stream: TcpStream,
}

impl Client {
    pub(super) async fn connect(peer: Peer, node: SocketAddr) -> Result<Client> {
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        Ok(Client { peer, stream })
    }

    /// Writes a key, and returns its version.
    pub(super) async fn write(&mut self, key: &str, value: &str) -> Result<u64> {
        let (path, mark) =
            if self.peer == Peer::Etcd { ("/v3/kv/put", REVISION) } else { ("/write", VERSION) };
        let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        number_after(&self.post(path, &body).await?, mark)
    }

    /// Returns the body of an answer that says yes.
    async fn post(&mut self, path: &str, body: &str) -> Result<String> {
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        self.stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        loop {
            if self.stream.read_buf(&mut answer).await? == 0 {
                return Err(Error::other("the node has closed the connection"));
            }
            let parsed = parse_http(&answer, BODY_BYTES_MAX);
            let parsed = parsed.map_err(Error::other)?;
            let Some(parsed) = parsed else { continue };
            let text = String::from_utf8_lossy(&answer[parsed.body]).into_owned();
            return if parsed.status == 200 { Ok(text) } else { Err(Error::other(text)) };
        }
    }
}

/// Before the version of a write, in an answer of this project and of etcd.
const VERSION: &str = r#""version":"#;
const REVISION: &str = r#""revision":""#;

pub(super) fn number_after(text: &str, mark: &str) -> Result<u64> {
    let digits = text.split_once(mark).and_then(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| Error::other(format!("no {mark} in {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_found_behind_their_marks() {
        assert_eq!(number_after(r#"{"version":12,"acks":3}"#, VERSION).unwrap(), 12);
        assert_eq!(number_after(r#"{"header":{"revision":"7"}}"#, REVISION).unwrap(), 7);
        assert!(number_after(r#"{"revision":""}"#, REVISION).is_err());
        assert!(number_after("{}", VERSION).is_err());
    }
}
