//! The node that a command talks to if none is named.

use std::io::ErrorKind::{ConnectionRefused, TimedOut, WouldBlock};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The default of `--url`.
pub(super) const ADDRESS: &str = "127.0.0.1:8000";
const PATIENCE: Duration = Duration::from_secs(1);

/// Its URL for a command with a CA, which may be meant for another cluster than this machine's trial node. A node that is silent so far
/// gets both schemes. The question carries no token. It blocks, because arguments are read before there is a runtime.
pub(super) fn urls() -> Vec<String> {
    let schemes: &[&str] = match status_line() {
        Ok(line) if &line == b"HTTP/1.1 200" => &["http"],
        Err(error) if matches!(error.kind(), ConnectionRefused | TimedOut | WouldBlock) => &["https", "http"],
        _ => &["https"],
    };
    schemes.iter().map(|scheme| format!("{scheme}://{ADDRESS}")).collect()
}

fn status_line() -> io::Result<[u8; 12]> {
    let mut stream = TcpStream::connect_timeout(&ADDRESS.parse().map_err(io::Error::other)?, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let request = format!("GET /health HTTP/1.1\r\nhost: {ADDRESS}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut line = [0; 12];
    stream.read_exact(&mut line).map(|()| line)
}
