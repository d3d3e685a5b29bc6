//! A closed loop for etcd's native protocol: unary gRPC calls over HTTP/2, one connection for each client.
//!
//! The load of `quorate bench` sends one template again and again, which HTTP/2 with its stream numbers and flow control does not
//! allow. This one has keys and values of the same number, size and distribution, and runs on one thread too. Its two messages have
//! only byte fields, so they are encoded here and need no Protocol Buffers compiler. A failed call fails the measurement.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::net::SocketAddr;
use std::time::Instant;

use axum::http::{Request, Uri};
use bytes::Bytes;
use futures::future::try_join_all;
use h2::client::SendRequest;
use quorate::bench::cost;
use quorate::bench::load::{KEY_PREFIX, LoadFigures, LoadPhase, RunLength, Workload};
use quorate::observe::LatencyRecorder;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::requests::TIME_LIMIT;
use crate::rows::{Operation, Work};

/// The clients. Their connections stay open from phase to phase.
pub(super) struct Load {
    work: Work,
    clients: Vec<Client>,
    /// The tasks that drive the connections.
    _connections: JoinSet<Result<(), h2::Error>>,
    runtime: Runtime,
}

impl Load {
    /// Connects the clients of this work to these addresses, in turn.
    pub(super) fn connect(work: &Work, addresses: &[SocketAddr]) -> Result<Load, String> {
        let method = match work.operation {
            Operation::Write | Operation::IdempotentWrite => "Put",
            // A range is linearizable by default.
            Operation::LinearizableRead => "Range",
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let (mut clients, mut connections) = (Vec::new(), JoinSet::new());
        let connected: Result<(), Box<dyn Error>> = runtime.block_on(async {
            for address in addresses.iter().cycle().take(work.clients) {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                let (sender, connection) = h2::client::handshake(stream).await?;
                connections.spawn(connection);
                let uri = format!("http://{address}/etcdserverpb.KV/{method}").parse()?;
                clients.push(Client { sender, uri, random: fastrand::Rng::with_seed(clients.len() as u64) });
            }
            Ok(())
        });
        connected.map_err(|error| format!("cannot connect to etcd: {error}"))?;
        Ok(Load { work: work.clone(), clients, _connections: connections, runtime })
    }

    /// Runs a phase to its end, on this thread.
    pub(super) fn run(&mut self, phase: LoadPhase) -> Result<LoadFigures, String> {
        let Work { keys, value_bytes, operation, .. } = self.work;
        let is_read = operation == Operation::LinearizableRead;
        let digits = Workload::new(keys, value_bytes, 1, 1).key_digits();
        let (start, cpu) = (Instant::now(), cost::own_cpu());
        let (sent, latency) = (Cell::new(0), RefCell::new(LatencyRecorder::default()));
        let is_over = || match phase.length {
            RunLength::Requests(count) => sent.get() >= count,
            RunLength::Duration(length) => start.elapsed() >= length,
        };
        let run_client = async |client: &mut Client| {
            while !is_over() {
                let (nth, begun) = (sent.replace(sent.get() + 1), Instant::now());
                let key = if phase.is_fill { nth } else { client.random.u64(..keys) };
                let key = format!("{KEY_PREFIX}{key:0digits$}").into_bytes();
                let request = if is_read {
                    message(&[&key])
                } else {
                    let value: Vec<u8> =
                        (0..value_bytes).map(|_| client.random.alphanumeric() as u8).collect();
                    message(&[&key, &value])
                };
                let response = timeout(TIME_LIMIT, client.call(request)).await??;
                if is_read && memchr::memmem::find(&response, &key).is_none() {
                    return Err("a read did not return its key".into());
                }
                latency.borrow_mut().record(begun.elapsed());
            }
            Ok::<(), Box<dyn Error>>(())
        };
        let ended = self.runtime.block_on(try_join_all(self.clients.iter_mut().map(&run_client)));
        ended.map_err(|error| format!("a gRPC call failed: {error}"))?;
        let (elapsed, cpu) = (start.elapsed(), cost::own_cpu().saturating_sub(cpu));
        Ok(LoadFigures { latency: latency.take(), elapsed, cpu, ..LoadFigures::default() })
    }
}

/// One connection, with at most one call in flight.
struct Client {
    sender: SendRequest<Bytes>,
    uri: Uri,
    random: fastrand::Rng,
}

impl Client {
    /// Returns the response of a call that ends with status 0.
    async fn call(&mut self, message: Bytes) -> Result<Vec<u8>, Box<dyn Error>> {
        let request = Request::post(self.uri.clone()).header("content-type", "application/grpc");
        let request = request.header("te", "trailers").body(())?;
        std::future::poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut stream) = self.sender.send_request(request, false)?;
        stream.send_data(message, true)?;
        let (parts, mut body) = response.await?.into_parts();
        let mut bytes = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            bytes.extend_from_slice(&chunk);
        }
        // A call that fails at once has its status in the headers.
        let trailers = body.trailers().await?.unwrap_or(parts.headers);
        match trailers.get("grpc-status") {
            Some(status) if status == "0" => Ok(bytes),
            _ => Err(format!("{trailers:?}").into()),
        }
    }
}

/// A gRPC message with these byte fields, numbered from 1. In `PutRequest` and `RangeRequest` the key is 1; the value of a put is 2.
fn message(fields: &[&[u8]]) -> Bytes {
    const LENGTH_DELIMITED: u8 = 2;
    let mut encoded = Vec::new();
    for (number, field) in (1u8..).zip(fields) {
        encoded.push(number << 3 | LENGTH_DELIMITED);
        let mut length = field.len();
        while length >= 0x80 {
            encoded.push(length as u8 | 0x80);
            length >>= 7;
        }
        encoded.push(length as u8);
        encoded.extend_from_slice(field);
    }
    // The first byte says that the message is not compressed.
    [&[0][..], &(encoded.len() as u32).to_be_bytes(), &encoded].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_a_length_and_numbered_fields() {
        assert_eq!(message(&[b"k", b"vv"])[..], *b"\0\0\0\0\x07\x0a\x01k\x12\x02vv");
        let long = message(&[&[b'x'; 300]]);
        assert_eq!((&long[..8], long.len()), (&b"\0\0\0\x01\x2f\x0a\xac\x02"[..], 308));
    }
}
