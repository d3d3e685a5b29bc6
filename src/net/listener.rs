//! The socket on which a node accepts connections.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Connections that the kernel holds until they are accepted. After a failover all clients connect at once, and one that finds the
/// queue full waits a second for its next SYN. Linux lowers this to `net.core.somaxconn`.
const LISTEN_BACKLOG: u32 = 4096;

/// A bound TCP socket.
pub(crate) struct Listener(TcpListener);

impl Listener {
    /// Binds, also while connections of an earlier process linger at the address.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Listener> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(LISTEN_BACKLOG).map(Listener)
    }

    /// The bound address, with the port that the system chose for port 0.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// The next connection, and its sender. An error concerns the process, such as a lack of file descriptors, and never a single client.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        use ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
        loop {
            match self.0.accept().await {
                // Responses are small and clients wait for them, so they must not be delayed to collect more data.
                Ok((stream, from)) if stream.set_nodelay(true).is_ok() => return Ok((stream, from)),
                Ok(_) => {}
                Err(error) => match error.kind() {
                    ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted => {}
                    _ => return Err(error),
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_connections_is_queued() {
        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.address().unwrap();
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        // None is accepted, so one that the queue has no room for never connects.
        for _ in 0..allowed.trim().parse::<u32>().unwrap().min(600) {
            std::net::TcpStream::connect_timeout(&address, Duration::from_secs(10)).unwrap();
        }
    }
}
