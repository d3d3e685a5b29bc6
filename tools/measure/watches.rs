//! Watches: how one is opened, and the memory that idle ones take.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::peers::{Cluster, Peer, Programs};
use crate::requests;
use crate::rows::Work;

/// Watches that wait for changes that never come.
const IDLE: usize = 10_000;

/// The kilobytes that each of [`IDLE`] watches adds to the leader of a new cluster.
pub(super) fn idle_kilobytes(peer: Peer, programs: &Programs) -> Result<f64, String> {
    // The default limit does not admit all watches.
    let mut programs = programs.clone();
    programs.settings.push(("MAX_CONNECTIONS".into(), "20000".into()));
    let cluster = Cluster::start(peer, &Work::usual(peer), &programs)?;

    let without = cluster.leader_megabytes()?;
    let watches: Result<Vec<TcpStream>, _> =
        (0..IDLE).map(|nth| open(peer, cluster.leader, &format!("idle{nth:08}"))).collect();
    let watches = watches.map_err(|error| format!("a watch cannot be opened: {error}"))?;
    Ok((cluster.leader_megabytes()? - without) * 1e3 / watches.len() as f64)
}

/// Opens a watch of a key, and waits until it is open.
pub(super) fn open(peer: Peer, leader: SocketAddr, key: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(leader)?;
    stream.set_read_timeout(Some(requests::TIME_LIMIT))?;
    let (request, begun) = match peer {
        Peer::Etcd => {
            let body = format!(r#"{{"create_request":{{"key":"{key}"}}}}"#);
            let length = body.len();
            let head = format!("POST /v3/watch HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
            (head + &body, r#""created":true"#)
        }
        _ => (format!("GET /watch?key={key} HTTP/1.1\r\nhost: x\r\n\r\n"), "retry: 1000\n\n"),
    };
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    while memchr::memmem::find(&answer, begun.as_bytes()).is_none() {
        let mut bytes = [0; 512];
        match stream.read(&mut bytes)? {
            0 => return Err(std::io::Error::other(String::from_utf8_lossy(&answer).into_owned())),
            count => answer.extend_from_slice(&bytes[..count]),
        }
    }
    Ok(stream)
}
