//! A TCP tunnel to a node, which counts requests, and can hold one back.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;

use parking_lot::Mutex;

use crate::support::processes::{Process, TIME_LIMIT};

/// Listens for as long as the test runs.
pub(super) struct Tunnel {
    pub url: String,
    node: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    requests: AtomicUsize,
    connections: AtomicUsize,
    /// The number of the request to hold back, and its bytes.
    stalls_at: AtomicUsize,
    stalled: Mutex<Vec<u8>>,
}

impl Tunnel {
    pub(super) fn to(node: &Process) -> Tunnel {
        let (listener, node, state) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), node.addr(), Arc::<State>::default());
        let tunnel =
            Tunnel { url: format!("http://{}", listener.local_addr().unwrap()), node, state: state.clone() };
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let state = state.clone();
                state.connections.fetch_add(1, SeqCst);
                thread::spawn(move || {
                    let _ = forward(client, node, &state);
                    state.connections.fetch_sub(1, SeqCst);
                });
            }
        });
        tunnel
    }

    pub(super) fn requests(&self) -> usize {
        self.state.requests.load(SeqCst)
    }

    pub(super) fn connections(&self) -> usize {
        self.state.connections.load(SeqCst)
    }

    /// Holds back the request with this number, counted from 1, as a frozen node would.
    pub(super) fn stall(&self, number: usize) {
        self.state.stalls_at.store(number, SeqCst);
    }

    pub(super) fn has_stalled(&self) -> bool {
        !self.state.stalled.lock().is_empty()
    }

    /// Sends that request now, if it may change anything, and waits for its response.
    pub(super) fn deliver_late(&self) {
        let request = self.state.stalled.lock().clone();
        if request.starts_with(b"POST") && request.ends_with(b"}") {
            let mut node = TcpStream::connect(self.node).unwrap();
            node.set_read_timeout(Some(TIME_LIMIT)).unwrap();
            node.write_all(&request).unwrap();
            node.read_exact(&mut [0]).unwrap();
        }
    }
}

fn forward(mut client: TcpStream, node: SocketAddr, state: &State) -> io::Result<()> {
    let mut node = TcpStream::connect(node)?;
    client.set_nodelay(true)?;
    let (mut from, mut to) = (node.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both)));
    let (mut buffer, mut is_stalled) = ([0; 8_192], false);
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let bytes = &buffer[..length];
        if bytes.starts_with(b"GET /") || bytes.starts_with(b"POST /") {
            is_stalled = state.requests.fetch_add(1, SeqCst) + 1 == state.stalls_at.load(SeqCst);
        }
        if is_stalled { state.stalled.lock().extend(bytes) } else { node.write_all(bytes)? }
    }
    node.shutdown(Shutdown::Both)
}
