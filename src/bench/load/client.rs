//! One client of the load: its connection, what is not sent yet, and what has come of an answer.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::{Failure, ResponseReader};
use crate::wire::ClientTls;

/// A connection that never blocks, with or without TLS.
trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// One client: a connection, and at most one request under way.
pub(super) struct Client {
    address: SocketAddr,
    /// The TLS of its connections, and the name of the server.
    pub tls: Option<(ClientTls, ServerName<'static>)>,
    stream: Option<Box<dyn Stream>>,
    /// Something was sent over it.
    is_connected: bool,
    pub pending: Option<SentRequest>,
    /// The rest of the request, which the system has not taken yet.
    unsent: Vec<u8>,
    /// The beginning of the answer, if it did not come at once.
    input: Vec<u8>,
}

/// A request under way.
#[derive(Clone, Copy)]
pub(super) struct SentRequest {
    pub begun: Instant,
    /// Open loop: when it should have begun.
    pub due: Option<Instant>,
}

impl Client {
    pub(super) fn new(address: SocketAddr) -> Client {
        Client {
            address,
            tls: None,
            stream: None,
            is_connected: false,
            pending: None,
            unsent: Vec::new(),
            input: Vec::new(),
        }
    }

    /// Closes the connection. An answer may still be on its way, and would be taken for that of the next request.
    pub(super) fn disconnect(&mut self) {
        self.stream = None;
    }

    /// Sends a request, over a new connection if there is none.
    pub(super) fn send(&mut self, request: &[u8], registry: &Registry, token: Token) -> Result<(), Failure> {
        self.unsent.clear();
        self.input.clear();
        if self.stream.is_none() {
            self.is_connected = false;
            let connect = || -> io::Result<Box<dyn Stream>> {
                let mut stream = TcpStream::connect(self.address)?;
                stream.set_nodelay(true)?;
                registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
                let Some((ClientTls(config), name)) = self.tls.clone() else { return Ok(Box::new(stream)) };
                Ok(Box::new(StreamOwned::new(
                    ClientConnection::new(config, name).map_err(io::Error::other)?,
                    stream,
                )))
            };
            self.stream = Some(connect().map_err(|error| self.lost(&error))?);
        }
        let written = self.write(request)?;
        self.unsent.extend_from_slice(&request[written..]);
        Ok(())
    }

    /// Sends what is left of a request that was too large for the system, or came before the connection was made.
    pub(super) fn send_rest(&mut self) -> Result<(), Failure> {
        if !self.unsent.is_empty() {
            let unsent = std::mem::take(&mut self.unsent);
            let written = self.write(&unsent)?;
            self.unsent.extend_from_slice(&unsent[written..]);
        }
        // TLS may have taken bytes that the system has not.
        match self.stream.as_mut().map(Write::flush) {
            Some(Err(error)) if self.pending.is_some() && error.kind() != ErrorKind::WouldBlock => {
                Err(self.lost(&error))
            }
            _ => Ok(()),
        }
    }

    /// Writes as much as the system takes, and returns how much that was.
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Failure> {
        let mut written = 0;
        while let Some(stream) = &mut self.stream
            && written < bytes.len()
        {
            match stream.write(&bytes[written..]) {
                Ok(count) => {
                    written += count;
                    self.is_connected = true;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if [ErrorKind::WouldBlock, ErrorKind::NotConnected].contains(&error.kind()) => {
                    break;
                }
                Err(error) => return Err(self.lost(&error)),
            }
        }
        Ok(written)
    }

    /// Reads what has come. Returns the outcome of the request, once that is known.
    pub(super) fn receive(
        &mut self,
        event: &Event,
        read_answer: &mut ResponseReader,
        buffer: &mut [u8],
    ) -> Option<Result<(), Failure>> {
        loop {
            let count = match self.stream.as_mut()?.read(buffer) {
                Ok(0) => {
                    let closed = io::Error::other("closed before the response was complete");
                    return Some(Err(self.lost(&closed)));
                }
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                // What was read may have completed a handshake.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return self.send_rest().err().map(Err);
                }
                Err(error) => return Some(Err(self.lost(&error))),
            };
            if self.pending.is_none() {
                // It belongs to no request.
                self.stream = None;
                return None;
            }
            // Nearly always the whole answer comes at once, and is not copied.
            let is_first = self.input.is_empty();
            if !is_first {
                self.input.extend_from_slice(&buffer[..count]);
            }
            let bytes = if is_first { &buffer[..count] } else { &self.input };
            match read_answer(bytes) {
                Ok(Some(answer)) => {
                    // More bytes than the answer has would be taken for the next one.
                    if answer.is_last || answer.length < bytes.len() || event.is_read_closed() {
                        self.stream = None;
                    }
                    return Some(answer.outcome);
                }
                Ok(None) if is_first => self.input.extend_from_slice(&buffer[..count]),
                Ok(None) => {}
                Err(message) => {
                    self.stream = None;
                    return Some(Err(Failure::new("response not understood", message)));
                }
            }
            // epoll announces only what arrives from now on, so everything must be read. Without TLS, a short read has emptied the socket.
            if count < buffer.len() && self.tls.is_none() && !event.is_read_closed() {
                return None;
            }
        }
    }

    /// Closes the connection, and says why the request has failed.
    fn lost(&mut self, error: &io::Error) -> Failure {
        self.stream = None;
        Failure::new(
            if self.is_connected { "connection lost" } else { "connection refused" },
            error.to_string(),
        )
    }
}
