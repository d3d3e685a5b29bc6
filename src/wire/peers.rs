//! Messages to peers over HTTP/1.1: kept connections, one exchange at a time on each.
//!
//! The leader sends one message per follower for a write, so this code and [`super::exchange`] decide what a write costs. What never
//! changes in a message is kept with the peer. This module knows addresses and connections, but not what a message means.
//!
//! The peer may have closed a kept connection meanwhile. The message is then sent again on a new one, even if the peer
//! has received it: every message may arrive more than once. Only forwarded writes are repeated by their sender, which
//! counts the attempts.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::client::{CONNECT_TIMEOUT, bearer};
use super::exchange::{Broken, Connection, RawResponse};
use super::negotiation::{Negotiation, PROBE};
use super::{
    BUILD_HEADER, CallError, Payload, PeerPath, PeerResponse, PeerUrl, Transport, Versions, transfer_time,
};

/// Unused connections kept per peer: one for each kind of message that a link sends, and a spare one.
const IDLE_CONNECTIONS_MAX: usize = 4;

/// The time for which an unused connection is kept: less than a node keeps an idle one open, so that it is rarely closed by the
/// peer.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// Messages between nodes over HTTP/1.1 with keep-alive.
pub(crate) struct HttpTransport {
    /// The header with the token, as it is sent.
    authorization: Vec<u8>,
    reply_bytes_max: usize,
    versions: Versions,
    peers: DashMap<PeerUrl, Arc<Peer>, ahash::RandomState>,
}

/// A peer, with the connections to it that are idle.
struct Peer {
    /// The address to connect to: `host:port`.
    authority: String,
    /// The head of every message, from behind its path up to its length.
    head: Vec<u8>,
    negotiation: Negotiation,
    #[expect(clippy::vec_box, reason = "each exchange takes one out and puts it back")]
    idle: Mutex<Vec<Box<Connection>>>,
}

impl HttpTransport {
    /// A transport that sends `token` with every message, if there is one, and takes replies of at most
    /// `reply_bytes_max` bytes. Fails if the token fits into no header.
    pub(crate) fn new(
        token: Option<&str>,
        reply_bytes_max: usize,
        versions: Versions,
    ) -> Result<HttpTransport, String> {
        let authorization = match token.map(bearer).transpose()? {
            Some(token) => [b"authorization: ", token.as_bytes(), b"\r\n"].concat(),
            None => Vec::new(),
        };
        Ok(HttpTransport { authorization, reply_bytes_max, versions, peers: DashMap::default() })
    }

    fn peer(&self, url: &PeerUrl) -> Arc<Peer> {
        if let Some(peer) = self.peers.get(url) {
            return peer.clone();
        }
        // A peer that has moved leaves connections that will not be used again.
        self.peers.retain(|_, peer| Arc::strong_count(peer) > 1 || peer.is_in_use());
        let authority = url.authority();
        let fixed = format!(" HTTP/1.1\r\nhost: {authority}\r\ncontent-type: application/json\r\n");
        let build = [BUILD_HEADER.as_bytes(), b": ", &self.versions.header(), b"\r\n"].concat();
        let peer = Arc::new(Peer {
            authority: authority.to_owned(),
            head: [fixed.as_bytes(), &build, &self.authorization, b"content-length: "].concat(),
            negotiation: Negotiation::new(url.clone(), self.versions.clone()),
            idle: Mutex::default(),
        });
        self.peers.insert(url.clone(), peer.clone());
        peer
    }
}

impl Transport for HttpTransport {
    fn versions(&self) -> Versions {
        self.versions.clone()
    }

    fn post(
        &self,
        to: &PeerUrl,
        path: PeerPath,
        body: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, CallError>> {
        let peer = self.peer(to);
        let reply_bytes_max = self.reply_bytes_max;
        async move {
            let (begun, received, is_sent) = (Instant::now(), AtomicUsize::new(0), AtomicBool::new(false));
            let mut exchange = pin!(peer.post(path, &body, reply_bytes_max, &received, &is_sent));
            let mut allowed = deadline;
            loop {
                match timeout_at(begun + allowed, exchange.as_mut()).await {
                    Ok(answered) => break answered,
                    Err(_) => {
                        // An answer that is arriving has the time that its bytes need.
                        let extended = deadline + transfer_time(received.load(Ordering::Relaxed));
                        if extended <= allowed {
                            // The name may refer to another machine by now, and the kept connections lead to the old
                            // one.
                            peer.idle.lock().clear();
                            let text = format!("nothing within {allowed:?}");
                            return Err(match is_sent.load(Ordering::Relaxed) {
                                true => CallError::NoResponse(text),
                                false => CallError::NotSent(text),
                            });
                        }
                        allowed = extended;
                    }
                }
            }
        }
        .boxed()
    }
}

impl Peer {
    /// Posts a message, unless the peer's version may misread it.
    async fn post(
        &self,
        path: PeerPath,
        body: &Payload,
        reply_bytes_max: usize,
        received: &AtomicUsize,
        is_sent: &AtomicBool,
    ) -> Result<PeerResponse, CallError> {
        if self.negotiation.needs_probe(path) {
            Box::pin(self.probe(reply_bytes_max)).await?;
        }
        self.negotiation.admit(path)?;
        self.read(path, self.exchange(path, body, reply_bytes_max, received, is_sent).await)
    }

    /// Succeeds if a compatible node responds. The error is that of the message which waits for this.
    async fn probe(&self, reply_bytes_max: usize) -> Result<(), CallError> {
        let (path, body) = (PROBE.0, Bytes::from_static(PROBE.1).into());
        let (received, is_sent) = Default::default();
        match self.read(path, self.exchange(path, &body, reply_bytes_max, &received, &is_sent).await) {
            Ok(_) => Ok(()),
            Err(error @ (CallError::Refused(_) | CallError::NotSent(_))) => Err(error),
            Err(error) => Err(CallError::NotSent(format!("its version is not known ({error})"))),
        }
    }

    fn read(
        &self,
        path: PeerPath,
        exchanged: Result<RawResponse, Broken>,
    ) -> Result<PeerResponse, CallError> {
        match exchanged {
            Ok(response) => self.negotiation.read(path, response),
            Err(Broken::NotSent(error)) => {
                self.negotiation.disconnected();
                Err(CallError::NotSent(error.to_string()))
            }
            Err(Broken::Sent(error)) => Err(CallError::NoResponse(error.to_string())),
        }
    }

    /// Posts `body` on a kept connection if there is one, else (or if that was closed) on a new one. `is_sent` becomes true before the
    /// first byte leaves.
    async fn exchange(
        &self,
        path: PeerPath,
        body: &Payload,
        reply_bytes_max: usize,
        received: &AtomicUsize,
        is_sent: &AtomicBool,
    ) -> Result<RawResponse, Broken> {
        let message = self.frame(path, body);
        if let Some(mut connection) = self.take_idle() {
            is_sent.store(true, Ordering::Relaxed);
            match connection.exchange(&message, reply_bytes_max, received).await {
                Ok(answer) => {
                    self.keep(connection, &answer);
                    return Ok(answer);
                }
                Err(Broken::Sent(error)) if path.is_repeated_by_sender() => return Err(Broken::Sent(error)),
                Err(Broken::NotSent(error) | Broken::Sent(error)) => {
                    tracing::debug!(peer = self.authority, %error, "a kept connection broke");
                }
            }
        }
        let opened = Connection::open(&self.authority, CONNECT_TIMEOUT).await;
        let mut connection = Box::new(opened.map_err(Broken::NotSent)?);
        is_sent.store(true, Ordering::Relaxed);
        let answer = connection.exchange(&message, reply_bytes_max, received).await?;
        self.keep(connection, &answer);
        Ok(answer)
    }

    /// Puts the head before a body.
    fn frame(&self, path: PeerPath, body: &Payload) -> Payload {
        let mut length = itoa::Buffer::new();
        body.after(&[
            b"POST ",
            path.as_str().as_bytes(),
            &self.head,
            length.format(body.len()).as_bytes(),
            b"\r\n\r\n",
        ])
    }

    /// Returns true if a message went there lately.
    fn is_in_use(&self) -> bool {
        self.idle.lock().last().is_some_and(|connection| connection.idle_since.elapsed() < IDLE_TIME_MAX)
    }

    fn take_idle(&self) -> Option<Box<Connection>> {
        let mut idle = self.idle.lock();
        let connection = idle.pop().filter(|connection| connection.idle_since.elapsed() < IDLE_TIME_MAX);
        if connection.is_none() {
            // The last one used was too old, so all are.
            idle.clear();
        }
        connection
    }

    fn keep(&self, mut connection: Box<Connection>, answer: &RawResponse) {
        if !answer.is_kept {
            return;
        }
        connection.idle_since = Instant::now();
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::super::Addressee;
    use super::*;
    use crate::mode::Mode;

    fn transport(token: Option<&str>) -> HttpTransport {
        HttpTransport::new(token, 1_000, Versions::new(Mode::Quorum)).unwrap()
    }

    const TIME_LIMIT: Duration = Duration::from_secs(5);

    /// A peer that is played by the test.
    struct Played {
        listener: TcpListener,
        url: PeerUrl,
    }

    impl Played {
        async fn listen() -> Played {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = PeerUrl::parse(&listener.local_addr().unwrap().to_string()).unwrap();
            Played { listener, url }
        }

        async fn accept(&self) -> TcpStream {
            self.listener.accept().await.unwrap().0
        }
    }

    /// Reads a request whose body ends so, and gives all of it.
    async fn hear(stream: &mut TcpStream, end: &str) -> String {
        let mut heard = Vec::new();
        while !heard.ends_with(end.as_bytes()) {
            assert_ne!(stream.read_buf(&mut heard).await.unwrap(), 0, "closed too early: {heard:?}");
        }
        String::from_utf8(heard).unwrap()
    }

    async fn say(stream: &mut TcpStream, status: &str, body: &str) {
        say_with(stream, status, "quorate-peer: 7/c\r\n", body).await;
    }

    async fn say_with(stream: &mut TcpStream, status: &str, headers: &str, body: &str) {
        let length = body.len();
        let answer = format!("HTTP/1.1 {status}\r\n{headers}content-length: {length}\r\n\r\n{body}");
        stream.write_all(answer.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_is_kept_and_one_that_was_closed_is_replaced() {
        let (peer, transport) = (Played::listen().await, transport(Some("secret")));
        let post = |body: &'static str| {
            transport.post(
                &peer.url,
                PeerPath::Replicate,
                Bytes::from_static(body.as_bytes()).into(),
                TIME_LIMIT,
            )
        };
        let played = async {
            let mut first = peer.accept().await;
            let heard = hear(&mut first, "one").await;
            assert!(heard.starts_with("POST /replicate HTTP/1.1\r\n"), "{heard}");
            assert!(heard.contains(&format!("host: {}\r\n", peer.url.authority())), "{heard}");
            assert!(heard.contains("authorization: Bearer secret\r\n"), "{heard}");
            assert!(heard.contains("content-type: application/json\r\n"), "{heard}");
            say(&mut first, "200 OK", "first").await;
            hear(&mut first, "two").await;
            say(&mut first, "200 OK", "second").await;
            drop(first);
            let mut second = peer.accept().await;
            hear(&mut second, "three").await;
            say(&mut second, "200 OK", "third").await;
        };
        let posted = async {
            for (body, answer) in [("one", "first"), ("two", "second"), ("three", "third")] {
                assert_eq!(post(body).await.unwrap().of(Addressee::Node(7)).unwrap(), answer);
            }
        };
        tokio::join!(played, posted);
    }

    #[tokio::test]
    async fn what_is_no_answer_is_told_from_a_refusal() {
        let (peer, transport) = (Played::listen().await, transport(None));
        let post = |deadline| {
            transport.post(&peer.url, PeerPath::Heartbeat, Bytes::from_static(b"x").into(), deadline)
        };
        let played = async {
            let mut stream = peer.accept().await;
            hear(&mut stream, "x").await;
            say(&mut stream, "409 Conflict", r#"{"error":"restarted","message":"anew"}"#).await;
            hear(&mut stream, "x").await;
            say(&mut stream, "502 Bad Gateway", "<html>").await;
            for status in ["504 Gateway Timeout", "200 OK"] {
                hear(&mut stream, "x").await;
                let body = r#"{"error":"Gateway Timeout","message":"upstream request timeout"}"#;
                say_with(&mut stream, status, "server: gateway\r\n", body).await;
            }
            hear(&mut stream, "x").await;
            say(&mut stream, "200 OK", &"y".repeat(1_001)).await;
            // What follows a broken exchange comes on connections of its own, and is never answered.
            let mut silent = Vec::new();
            for _ in 0..2 {
                let mut stream = peer.accept().await;
                hear(&mut stream, "x").await;
                silent.push(stream);
            }
            silent
        };
        let posted = async {
            let refused = post(TIME_LIMIT).await.unwrap().of(Addressee::Anyone).unwrap_err();
            assert!(
                matches!(&refused, CallError::Refused(r) if r.reason == crate::wire::RefusalReason::Restarted),
                "{refused}"
            );
            let garbled = post(TIME_LIMIT).await.unwrap_err();
            assert!(matches!(&garbled, CallError::Garbled(status) if status.contains("502")), "{garbled}");
            for status in ["504", "200"] {
                let foreign = post(TIME_LIMIT).await.unwrap_err();
                assert!(
                    matches!(&foreign, CallError::NotThePeer(what) if what.contains(status)),
                    "{foreign}"
                );
            }
            for _ in 0..2 {
                let late = post(Duration::from_millis(50)).await.unwrap_err();
                assert!(matches!(&late, CallError::NoResponse(_)), "{late}");
            }
        };
        tokio::join!(played, posted);
        drop(peer.listener);
        let nobody = transport
            .post(&peer.url, PeerPath::Heartbeat, Bytes::new().into(), TIME_LIMIT)
            .await
            .unwrap_err();
        assert!(matches!(&nobody, CallError::NotSent(reason) if reason.contains("refused")), "{nobody}");
    }

    /// Every message may arrive more than once, so one that may have been lost with its connection is sent again; but not a
    /// forwarded write, which its sender repeats by itself.
    #[tokio::test]
    async fn a_message_that_may_have_arrived_is_sent_again_once() {
        for path in [PeerPath::RaftAppend, PeerPath::RaftWrite] {
            let (peer, transport) = (Played::listen().await, transport(None));
            let post = |body: &'static str| {
                transport.post(&peer.url, path, Bytes::from_static(body.as_bytes()).into(), TIME_LIMIT)
            };
            let played = async {
                let mut stream = peer.accept().await;
                hear(&mut stream, "one").await;
                say(&mut stream, "200 OK", "first").await;
                // Received, and then no answer: the sender cannot know whether it was carried out.
                hear(&mut stream, "two").await;
                drop(stream);
                if path == PeerPath::RaftAppend {
                    let mut stream = peer.accept().await;
                    hear(&mut stream, "two").await;
                    drop(stream);
                }
                let mut stream = peer.accept().await;
                hear(&mut stream, "three").await;
                say(&mut stream, "200 OK", "third").await;
            };
            let posted = async {
                assert!(post("one").await.is_ok());
                let unknown = post("two").await.unwrap_err();
                assert!(matches!(&unknown, CallError::NoResponse(_)), "{unknown}");
                assert!(post("three").await.is_ok());
            };
            tokio::join!(played, posted);
        }
    }

    #[tokio::test]
    async fn a_dead_idle_connection_is_noticed_before_a_write() {
        let (peer, transport) = (Played::listen().await, transport(None));
        let post = |body: &'static str| {
            let body = Bytes::from_static(body.as_bytes());
            transport.post(&peer.url, PeerPath::RaftWrite, body.into(), TIME_LIMIT)
        };
        let played = async {
            let mut stream = peer.accept().await;
            hear(&mut stream, "one").await;
            say(&mut stream, "200 OK", "first").await;
            drop(stream);
            // Whatever has come on the first connection by the end of this one has been noticed.
            drop(peer.accept().await);
            let mut stream = peer.accept().await;
            hear(&mut stream, "two").await;
            say(&mut stream, "200 OK", "second").await;
        };
        let posted = async {
            assert!(post("one").await.is_ok());
            let mut other = TcpStream::connect(peer.url.authority()).await.unwrap();
            assert_eq!(other.read(&mut [0]).await.unwrap(), 0);
            assert_eq!(post("two").await.unwrap().of(Addressee::Anyone).unwrap(), "second");
        };
        tokio::join!(played, posted);
    }
}
