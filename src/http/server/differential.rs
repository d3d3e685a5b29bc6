//! Holds the guard to `hyper`, for the fuzz target `requests` and a property test: both must cut any bytes into the same requests.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::connection::{Arrival, Connection, Respond};
use super::head;
use super::idle::Crowd;
use super::slots::Places;

/// The requests that were received whole, as text.
type Served = Arc<Mutex<Vec<String>>>;

/// Panics if a node would serve a request that `hyper` alone reads differently, or let `hyper` respond by itself. The bytes arrive in
/// pieces of `piece_bytes`. Returns the number of requests that were served.
pub(crate) async fn compare(bytes: &[u8], piece_bytes: usize) -> usize {
    let (guarded, plain) = (Served::default(), Served::default());
    let Some(slot) = Places::new(1, Crowd::default()).take() else { unreachable!("one is free") };
    let connection = Connection::new(slot, &Crowd::default(), Duration::from_secs(60));
    let responses = exchange(bytes, piece_bytes, |stream| {
        connection.serve(stream, |_, _| {}, super::connection::Origin::UNKNOWN, &guarded, pending())
    })
    .await;
    let mut statuses = responses.lines().filter(|line| line.starts_with("HTTP/1."));
    assert!(statuses.all(|line| ["100", "422"].contains(&&line[9..12])), "a bare status: {responses}");

    let service = service_fn(|request: Request<Incoming>| {
        let response = record(plain.clone(), request.map(Body::new), None);
        async { Ok::<_, Infallible>(response.await) }
    });
    let alone = |stream| async {
        let _ = http1::Builder::new().half_close(true).serve_connection(TokioIo::new(stream), service).await;
    };
    exchange(bytes, bytes.len(), alone).await;
    let (guarded, plain) = (guarded.lock(), plain.lock());
    assert!(plain.starts_with(&guarded), "{guarded:?} against {plain:?}");
    guarded.len()
}

impl Respond for Served {
    async fn respond(&self, request: Request, arrival: Arrival) -> Response {
        record(self.clone(), request, arrival.fault).await
    }
}

async fn record(served: Served, request: Request, fault: Option<Box<head::InvalidHead>>) -> Response {
    let (head, body) = request.into_parts();
    assert_ne!(fault.as_deref(), Some(&head::unchecked()));
    // A status that `hyper` never makes.
    let status = axum::http::StatusCode::UNPROCESSABLE_ENTITY;
    match (fault, to_bytes(body, usize::MAX).await) {
        (None, Ok(body)) => {
            served.lock().push(format!("{} {} {:?} {body:?}", head.method, head.uri, head.headers));
            status.into_response()
        }
        _ => (status, [(CONNECTION, "close")]).into_response(),
    }
}

/// Sends `bytes` to a server, closes the sending side, and returns all that it writes.
async fn exchange<Server: Future<Output = ()>>(
    bytes: &[u8],
    piece_bytes: usize,
    server: impl FnOnce(DuplexStream) -> Server,
) -> String {
    let (client, stream) = duplex(piece_bytes.max(1));
    let (mut reader, mut writer) = tokio::io::split(client);
    let send = async {
        // The server may close before it has read everything.
        let _ = writer.write_all(bytes).await;
        let _ = writer.shutdown().await;
    };
    let mut responses = Vec::new();
    let _ = tokio::join!(server(stream), send, reader.read_to_end(&mut responses));
    String::from_utf8_lossy(&responses).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::size::size;

    #[tokio::test]
    async fn the_guard_and_hyper_read_damaged_requests_alike() {
        let requests = include_bytes!("../../../tests/fixtures/pipeline");
        let mut served = [0; 6];
        let seeds = size(600, 3_000);
        for seed in 0..seeds {
            let (mut rng, mut bytes) = (fastrand::Rng::with_seed(seed), requests.to_vec());
            for _ in 0..rng.usize(..4) {
                let (at, byte) = (rng.usize(..bytes.len()), rng.choice(*b"\r\n \t:;,#0af\0\xff").unwrap());
                match rng.u8(..3) {
                    0 => bytes[at] = byte,
                    1 => bytes.insert(at, byte),
                    _ => drop(bytes.remove(at)),
                }
            }
            served[compare(&bytes, rng.choice([1, 7, 60, 4_096]).unwrap()).await.min(5)] += 1;
        }
        assert!(
            served.iter().all(|count| *count > seeds / 60),
            "cases by the number of requests served: {served:?}"
        );
    }
}
