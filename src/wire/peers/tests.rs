//! The transport against peers and proxies that are played on raw sockets.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::mode::Mode;
use crate::wire::{Addressee, CauseKind, PeerMark, PeerStream};

fn settings() -> TransportSettings {
    let (versions, resolver) = (Versions::new(Mode::Quorum), Resolver::system());
    let client_urls = ClientUrls::new(&PeerUrl::parse("own:1").unwrap(), None);
    TransportSettings {
        reply_bytes_max: 1_000,
        offers_streams: true,
        versions,
        client_urls,
        resolver,
        security: Default::default(),
    }
}

fn transport(token: Option<&str>) -> HttpTransport {
    let files = crate::security::Settings { cluster_token: token.map(str::to_owned), ..Default::default() };
    HttpTransport::new(TransportSettings { security: Security::load(files).unwrap(), ..settings() }).unwrap()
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
    say_with(stream, status, &format!("quorate-peer: 7/c\r\n{}", build_header()), body).await;
}

fn build_header() -> String {
    format!("{BUILD_HEADER}: {}\r\n", serde_json::to_string(&Build::own()).unwrap())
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
        transport.post(&peer.url, PeerPath::Replicate, Bytes::from_static(body.as_bytes()).into(), TIME_LIMIT)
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
    let post =
        |deadline| transport.post(&peer.url, PeerPath::Heartbeat, Bytes::from_static(b"x").into(), deadline);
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
        // The rest never comes, so the connection cannot be used again.
        let large = format!("HTTP/1.1 200 OK\r\ncontent-length: 2000\r\n\r\n{}", "y".repeat(1_001));
        stream.write_all(large.as_bytes()).await.unwrap();
        // What follows a broken exchange comes on a connection of its own, and is never answered.
        let silent = stream;
        let mut stream = peer.accept().await;
        hear(&mut stream, "x").await;
        (stream, silent)
    };
    let posted = async {
        let refused = post(TIME_LIMIT).await.unwrap().of(Addressee::Anyone).unwrap_err();
        assert!(
            matches!(&refused, PeerError::Refused(r) if r.reason == crate::wire::RefusalReason::Restarted),
            "{refused}"
        );
        let garbled = post(TIME_LIMIT).await.unwrap_err();
        assert!(matches!(&garbled, PeerError::Garbled(status) if status.contains("502")), "{garbled}");
        for status in ["504", "200"] {
            let foreign = post(TIME_LIMIT).await.unwrap_err();
            assert!(
                matches!(&foreign, PeerError::NotThePeer(what) if what.text.contains(status)),
                "{foreign}"
            );
        }
        for (deadline, cause) in
            [(TIME_LIMIT, "more than 1000 bytes"), (Duration::from_millis(400), "nothing within")]
        {
            let error = post(deadline).await.unwrap_err();
            assert!(matches!(&error, PeerError::NoResponse(what) if what.contains(cause)), "{error}");
        }
    };
    tokio::join!(played, posted);
    drop(peer.listener);
    let nobody =
        transport.post(&peer.url, PeerPath::Heartbeat, Bytes::new().into(), TIME_LIMIT).await.unwrap_err();
    assert!(
        matches!(&nobody, PeerError::NotSent(reason) if reason.kind == Some(CauseKind::ConnectionRefused)),
        "{nobody}"
    );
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
            assert!(matches!(&unknown, PeerError::NoResponse(_)), "{unknown}");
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

/// Shows V1.
#[tokio::test]
async fn a_write_is_not_the_first_message_to_a_member_of_unknown_version() {
    let peer = Played::listen().await;
    let transport =
        HttpTransport::new(TransportSettings { versions: Versions::new(Mode::Raft), ..settings() }).unwrap();
    let played = async {
        let mut stream = peer.accept().await;
        let heard = hear(&mut stream, "}").await;
        // It has a mark, and names no build.
        say_with(&mut stream, "400 Bad Request", "quorate-peer: 7/c\r\n", "{}").await;
        heard
    };
    let write = Bytes::from_static(br#"{"key":"k"}"#);
    let (heard, result) =
        tokio::join!(played, transport.post(&peer.url, PeerPath::RaftWrite, write.into(), TIME_LIMIT));
    assert!(heard.starts_with("POST /raft/hello "), "{heard}");
    std::assert_matches!(result, Err(PeerError::Refused(refusal)) if refusal.is_version_conflict());
}

fn switching() -> Vec<u8> {
    let upgrade = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: quorate-stream/1\r\n";
    format!("{upgrade}{}\r\n", build_header()).into()
}

async fn replicate(transport: &HttpTransport, url: &PeerUrl, body: &str) -> Result<Bytes, PeerError> {
    let body = Bytes::from(body.to_owned()).into();
    transport.post(url, PeerPath::Replicate, body, TIME_LIMIT).await?.of(Addressee::Node(7))
}

#[tokio::test]
async fn a_message_on_a_stream_that_breaks_is_posted_and_opens_the_next_one() {
    let (peer, transport) = (Played::listen().await, transport(None));
    let mark = PeerMark { node: 7, cluster: String::new() };
    let played = async {
        for (first, next) in [("one", "two"), ("two", "three")] {
            let mut connection = peer.accept().await;
            assert!(hear(&mut connection, first).await.contains("upgrade: quorate-stream/1\r\n"));
            connection.write_all(&switching()).await.unwrap();
            let mut stream = PeerStream::new(connection, 1_000);
            stream.send_reply(200, &mark, first.as_bytes()).await.unwrap();
            assert_eq!(stream.receive().await.unwrap(), next);
            if next == "three" {
                stream.send_reply(409, &mark, br#"{"error":"restarted","message":"anew"}"#).await.unwrap();
            }
        }
    };
    let posted = async {
        for body in ["one", "two"] {
            assert_eq!(replicate(&transport, &peer.url, body).await.unwrap(), body);
        }
        let refused = replicate(&transport, &peer.url, "three").await.unwrap_err();
        assert!(matches!(&refused, PeerError::Refused(refusal) if refusal.message == "anew"), "{refused}");
    };
    tokio::join!(played, posted);
}

#[tokio::test]
async fn a_proxy_that_rejects_or_breaks_an_upgrade_gets_a_plain_post() {
    for response in
        [&*switching(), b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"]
    {
        let (peer, transport) = (Played::listen().await, transport(None));
        let played = async {
            loop {
                let mut connection = peer.accept().await;
                if !hear(&mut connection, "one").await.contains("upgrade") {
                    return say(&mut connection, "200 OK", "plain").await;
                }
                connection.write_all(response).await.unwrap();
            }
        };
        assert_eq!(tokio::join!(played, replicate(&transport, &peer.url, "one")).1.unwrap(), "plain");
    }
}

#[tokio::test]
async fn a_stalled_peer_gets_few_connections() {
    let (peer, transport) = (Played::listen().await, transport(None));
    let (begun, mut open) = (Instant::now(), Vec::new());
    let accept = async {
        loop {
            open.push((peer.accept().await, begun.elapsed()));
        }
    };
    let post = async {
        while begun.elapsed() < Duration::from_secs(4) {
            let body = Bytes::from_static(b"x").into();
            transport
                .post(&peer.url, PeerPath::Heartbeat, body, Duration::from_millis(20))
                .await
                .unwrap_err();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        () = accept => {}
        () = post => {}
    }
    let late = open.iter().filter(|(_, at)| *at > Duration::from_secs(2)).count();
    assert!((1..=7).contains(&late), "{late} connections in two seconds");
}

#[tokio::test]
async fn a_name_is_reached_in_spite_of_a_slow_lookup_and_a_silent_first_address() {
    let peer = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let port = peer.local_addr().unwrap().port();
    // A listener whose queue is full drops SYNs, as a firewall does.
    let silent = tokio::net::TcpSocket::new_v4().unwrap();
    silent.bind(([127, 0, 0, 1], port).into()).unwrap();
    let (_silent, _queued) =
        (silent.listen(0).unwrap(), TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    let resolver = Resolver::new(|_| {
        std::thread::sleep(Duration::from_secs(3));
        Ok(vec![[127, 0, 0, 1].into(), [127, 0, 0, 2].into()])
    });
    let transport = HttpTransport::new(TransportSettings { resolver, ..settings() }).unwrap();
    let url = PeerUrl::parse(&format!("peer.test:{port}")).unwrap();
    let played = async {
        loop {
            let mut connection = peer.accept().await.unwrap().0;
            if connection.read(&mut [0; 4_096]).await.is_ok_and(|count| count > 0) {
                say(&mut connection, "200 OK", "here").await;
            }
        }
    };
    let beat = || {
        transport.post(&url, PeerPath::Heartbeat, Bytes::from_static(b"x").into(), Duration::from_millis(300))
    };
    let reached = async {
        let first = beat().await.unwrap_err();
        assert!(matches!(first, PeerError::NotSent(_)), "{first}");
        while beat().await.is_err() {}
    };
    tokio::select! {
        () = played => {}
        reached = tokio::time::timeout(TIME_LIMIT * 6, reached) => reached.unwrap(),
    }
}

/// Responds to every message, as a POST or on a stream, with the mark of `node`.
async fn respond_as(node: u64, listener: TcpListener) {
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let mut connection = listener.accept().await.unwrap().0;
        connections.spawn(async move {
            while connection.peek(&mut [0]).await.is_ok_and(|count| count > 0) {
                if !hear(&mut connection, "\r\n\r\nx").await.contains("upgrade") {
                    let headers = format!("quorate-peer: {node}/\r\n{}", build_header());
                    say_with(&mut connection, "200 OK", &headers, "{}").await;
                    continue;
                }
                connection.write_all(&switching()).await.unwrap();
                let mut stream = PeerStream::new(connection, 1_000);
                let mark = PeerMark { node, cluster: String::new() };
                while stream.send_reply(200, &mark, b"{}").await.is_ok() && stream.receive().await.is_ok() {
                    // Other messages then find this stream in use.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                return;
            }
        });
    }
}

/// Containers that leave a network and join it again may exchange their addresses.
#[tokio::test]
async fn connections_leave_an_address_that_has_passed_to_another_node() {
    let old = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let port = old.local_addr().unwrap().port();
    let new = TcpListener::bind(("127.0.0.3", port)).await.unwrap();
    let last_byte = Arc::new(std::sync::atomic::AtomicU8::new(2));
    let dns = last_byte.clone();
    let resolver = Resolver::new(move |_| Ok(vec![[127, 0, 0, dns.load(Ordering::Relaxed)].into()]));
    let transport = HttpTransport::new(TransportSettings { resolver, ..settings() }).unwrap();
    let url = PeerUrl::parse(&format!("peer.test:{port}")).unwrap();
    let reach = async |path, node| {
        let post = || transport.post(&url, path, Bytes::from_static(b"x").into(), TIME_LIMIT);
        while post().await.unwrap().mark.node != node {}
    };
    let moved = async {
        tokio::join!(reach(PeerPath::Replicate, 2), reach(PeerPath::Heartbeat, 2));
        last_byte.store(3, Ordering::Relaxed);
        tokio::join!(reach(PeerPath::Replicate, 3), reach(PeerPath::Heartbeat, 3));
    };
    tokio::select! {
        _ = futures::future::join(respond_as(2, old), respond_as(3, new)) => unreachable!(),
        moved = tokio::time::timeout(TIME_LIMIT * 6, moved) => moved.unwrap(),
    }
}

#[tokio::test]
async fn a_name_that_is_gone_keeps_the_connection_to_its_node_and_gives_a_stranger_nothing_more() {
    let peer = Played::listen().await;
    let is_listed = Arc::new(std::sync::atomic::AtomicBool::new(true));
    let dns = is_listed.clone();
    let resolver = Resolver::new(move |_| match dns.load(Ordering::Relaxed) {
        true => Ok(vec![[127, 0, 0, 1].into()]),
        false => Err(std::io::ErrorKind::NotFound.into()),
    });
    let transport =
        HttpTransport::new(TransportSettings { resolver: resolver.clone(), ..settings() }).unwrap();
    let url = PeerUrl::parse(&peer.url.as_str().replace("127.0.0.1", "peer.test")).unwrap();
    let beat = || transport.post(&url, PeerPath::Heartbeat, Bytes::from_static(b"x").into(), TIME_LIMIT);
    let played = async {
        let mut connection = peer.accept().await;
        let of_peer = format!("quorate-peer: 7/c\r\n{}", build_header());
        for headers in [&of_peer, &of_peer, "server: stranger\r\n"] {
            hear(&mut connection, "\r\n\r\nx").await;
            say_with(&mut connection, "200 OK", headers, "{}").await;
        }
        assert_eq!(connection.read(&mut [0]).await.unwrap(), 0);
        let mut connection = peer.accept().await;
        assert!(is_listed.load(Ordering::Relaxed), "a connection to a name that is gone");
        hear(&mut connection, "\r\n\r\nx").await;
        say(&mut connection, "200 OK", "{}").await;
    };
    let posted = async {
        beat().await.unwrap();
        is_listed.store(false, Ordering::Relaxed);
        while resolver.resolve("peer.test").await.is_ok() {}
        beat().await.unwrap();
        beat().await.unwrap_err();
        std::assert_matches!(beat().await, Err(PeerError::NotSent(_)));
        is_listed.store(true, Ordering::Relaxed);
        beat().await.unwrap();
    };
    tokio::time::timeout(TIME_LIMIT * 6, futures::future::join(played, posted)).await.unwrap();
}

/// Keeps out a diagnosis that depends on the words of the system's resolver.
#[tokio::test]
async fn a_failed_lookup_is_known_by_its_type() {
    for kind in [std::io::ErrorKind::NotFound, std::io::ErrorKind::Other] {
        let resolver = Resolver::new(move |_| Err(std::io::Error::new(kind, "refused")));
        let transport = HttpTransport::new(TransportSettings { resolver, ..settings() }).unwrap();
        let error = replicate(&transport, &PeerUrl::parse("peer.test:1").unwrap(), "x").await.unwrap_err();
        std::assert_matches!(error, PeerError::NotSent(Cause { kind: Some(CauseKind::Unresolved), .. }));
    }
}
