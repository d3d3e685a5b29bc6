//! Malformed HTTP is rejected, ends its connection and changes nothing; unusual HTTP is served. The tests use
//! raw sockets, because no client library would send this.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::in_process::InProcess;
use crate::support::processes::TIME_LIMIT;
use crate::support::raw::{Raw, post_bytes, raw, read_answer};

const JSON: &str = "content-type: application/json\r\n";

/// Sends bytes, closes the sending side unless `stays_open`, and reads to the end.
async fn exchange(addr: SocketAddr, request: &[u8], stays_open: bool) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    // The node may refuse and close before it has taken everything.
    let _ = stream.write_all(request).await;
    if !stays_open {
        let _ = stream.shutdown().await;
    }
    let mut bytes = Vec::new();
    let read = tokio::time::timeout(TIME_LIMIT, stream.read_to_end(&mut bytes)).await;
    read.expect("the connection is closed in time").expect("the connection is closed, not reset");
    bytes
}

/// The answers in a stream that has ended, each with a content length.
fn answers(bytes: &[u8]) -> Vec<Raw> {
    let (mut rest, mut answers) = (std::str::from_utf8(bytes).unwrap(), Vec::new());
    while let Some((head, after)) = rest.split_once("\r\n\r\n") {
        let head = head.to_ascii_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let (body, next) = after.split_at(length.unwrap_or_else(|| panic!("no length in {head}")));
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        answers.push(Raw { status, head, body: body.to_owned() });
        rest = next;
    }
    assert_eq!(rest, "", "after {answers:?}");
    answers
}

fn assert_refused(answer: &Raw, status: u16, error: &str, what: &str) -> Value {
    let json = answer.json();
    assert_eq!((answer.status, &json["error"]), (status, &json!(error)), "{what}: {answer:?}");
    assert_eq!((&json["status"], &json["node_id"]), (&json!("error"), &json!("leader")), "{what}: {json}");
    assert!(answer.head.contains("\r\ncontent-type: application/json"), "{what}: {}", answer.head);
    assert!(answer.head.contains("\r\nconnection: close"), "{what}: {}", answer.head);
    assert!(answer.head.contains("\r\ndate: "), "{what}: {}", answer.head);
    json
}

fn statuses(responses: &[Raw]) -> Vec<u16> {
    responses.iter().map(|response| response.status).collect()
}

const BODY: &str = r#"{"key":"k","value":2}"#;
const LENGTH: &str = "content-length: 21\r\n";
const CHUNKED: &str = "transfer-encoding: chunked\r\n";
const CHUNKS: &str = "15\r\n{\"key\":\"k\",\"value\":2}\r\n0\r\n\r\n";

fn get(rest: &str) -> String {
    format!("GET {rest}\r\n\r\n")
}

fn write(headers: &str, body: &str) -> String {
    format!("POST /write HTTP/1.1\r\nhost: x\r\n{JSON}{headers}\r\n{body}")
}

/// Sends a request alone, and then between a read and a write that must not be served. Returns its two
/// responses.
async fn rejections(cluster: &InProcess, request: &str) -> [Raw; 2] {
    let what = &request[..request.len().min(120)];
    let mut alone = answers(&exchange(cluster.addr(0), request.as_bytes(), false).await);
    assert_eq!(alone.len(), 1, "{what:?}: {alone:?}");

    let stream = get("/read?key=k HTTP/1.1\r\nhost: x") + request + &write(LENGTH, BODY);
    let mut pipelined = answers(&exchange(cluster.addr(0), stream.as_bytes(), true).await);
    assert_eq!(pipelined.len(), 2, "{what:?}: {pipelined:?}");
    assert_eq!(pipelined[0].json()["value"], 1);
    [alone.remove(0), pipelined.remove(1)]
}

/// Shows G1.
#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_parsed_gets_a_bare_400_and_is_closed() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let before = cluster.contents().await;

    for request in [
        "hello\r\n\r\n".into(),
        // The start of a TLS handshake.
        "\u{16}\u{3}\u{1}".into(),
        get("/read?key=a b HTTP/1.1\r\nhost: x"),
        get("/read?key=<> HTTP/1.1\r\nhost: x"),
        get("/health HTTP/9.9\r\nhost: x"),
        get("/health HTTP/1.1\r\nhost: x\r\nx: y\r\n folded"),
        get("/health HTTP/1.1\r\nhost: x\r\nx: a\rb: c"),
        // Where the body ends is unknown.
        write(&format!("{LENGTH}content-length: 5\r\n"), BODY),
        write("content-length: 21, 21\r\n", BODY),
        write("content-length: +21\r\n", BODY),
        write("content-length: 99999999999999999999\r\n", BODY),
        write("transfer-encoding: chunked, gzip\r\n", CHUNKS),
        write(&format!("{LENGTH}transfer-encoding: identity\r\n"), BODY),
        write("transfer-encoding: xchunked\r\n", CHUNKS),
        write("transfer-encoding : chunked\r\n", CHUNKS),
        write(CHUNKED, CHUNKS).replace("HTTP/1.1", "HTTP/1.0"),
    ] {
        for response in rejections(&cluster, &request).await {
            assert_eq!((response.status, &*response.body), (400, ""), "{request:?}");
        }
    }
    let broken_off = write(LENGTH, "");
    assert_eq!(exchange(cluster.addr(0), broken_off.trim_end().as_bytes(), false).await, b"");

    assert_eq!(cluster.contents().await, before);
    cluster.stop_all().await;
}

/// Shows G1.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_hosts_codings_and_expectations_get_a_json_error_and_are_closed() {
    const INVALID: &str = "invalid_request";
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let before = cluster.contents().await;

    for (request, status, error, words) in [
        (get("/health HTTP/1.1"), 400, INVALID, "no host"),
        (get("/health HTTP/1.1\r\nhost: x\r\nHost: x"), 400, INVALID, "two host"),
        (get("/health HTTP/1.0\r\nhost: x\r\nHost: x"), 400, INVALID, "two host"),
        (get("/health HTTP/1.1\r\nhost: x, y"), 400, INVALID, "host header is malformed"),
        (get("/health HTTP/1.1\r\nhost: x/y"), 400, INVALID, "host header is malformed"),
        (write("transfer-encoding: gzip, chunked\r\n", CHUNKS), 501, "not_supported", "chunked alone"),
        (
            write(&format!("transfer-encoding: gzip\r\n{CHUNKED}"), CHUNKS),
            501,
            "not_supported",
            "chunked alone",
        ),
        (write(&CHUNKED.repeat(2), CHUNKS), 501, "not_supported", "chunked alone"),
        (write(&format!("{LENGTH}expect: 200-ok\r\n"), BODY), 417, "expectation_failed", "100-continue"),
    ] {
        for response in rejections(&cluster, &request).await {
            let json = assert_refused(&response, status, error, &request);
            assert!(json["message"].as_str().unwrap().contains(words), "{request:?}: {json}");
        }
    }

    assert_eq!(cluster.contents().await, before);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raw_hash_ends_the_url() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    cluster.write("k#b", "2").await;

    for (target, value) in [("/read?key=k#b", 1), ("/read?key=k#&key=b", 1), ("/read?key=k%23b", 2)] {
        let response = raw(cluster.addr(0), get(&format!("{target} HTTP/1.1\r\nhost: x")).as_bytes()).await;
        assert_eq!(response.json()["value"], value, "{target}: {response:?}");
    }
    cluster.stop_all().await;
}

/// Keeps out a 400 for the next request, when an unread body had a line like a request's with a raw `#`.
#[tokio::test(flavor = "multi_thread")]
async fn the_body_of_a_get_does_not_affect_the_next_request() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let body = "GET /kv/k#b HTTP/1.1\r\n";
    let with_body = get(&format!("/read?key=k HTTP/1.1\r\nhost: x\r\ncontent-length: {}", body.len())) + body;
    let requests = with_body + &get("/read?key=k HTTP/1.1\r\nhost: x\r\nconnection: close");

    let responses = answers(&exchange(cluster.addr(0), requests.as_bytes(), true).await);
    assert_eq!(statuses(&responses), [200, 200], "{responses:?}");
    cluster.stop_all().await;
}

/// Shows G2.
#[tokio::test(flavor = "multi_thread")]
async fn urls_and_headers_have_their_documented_limits() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let with_url = |bytes: usize| get(&format!("{:&<bytes$} HTTP/1.1\r\nhost: x", "/read?key=k"));
    let with_headers =
        |count: usize| get(&format!("/health HTTP/1.1\r\nhost: x{}", "\r\nx: y".repeat(count - 1)));
    let with_size = |bytes: usize| {
        let start = "/health HTTP/1.1\r\nhost: x\r\nx: ";
        get(&format!("{start}{}", "y".repeat(bytes - get(start).len())))
    };

    for (largest, too_large, status) in [
        (with_url(65_534), with_url(65_535), 414),
        (with_headers(100), with_headers(101), 431),
        (with_size(128 << 10), with_size((128 << 10) + 1), 431),
    ] {
        assert_eq!(raw(cluster.addr(0), largest.as_bytes()).await.status, 200, "just below {status}");
        assert_eq!(statuses(&rejections(&cluster, &too_large).await), [status; 2]);
    }
    cluster.stop_all().await;
}

/// A proxy that goes by `content-length` takes the second request for a part of the first one's body.
/// Shows G1.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_smuggled_with_both_length_headers() {
    let cluster = InProcess::start(1, 1).await;
    let smuggled = write(LENGTH, r#"{"key":"s","value":3}"#);
    let body = format!("{CHUNKS}{smuggled}");

    // The short length is that of the first chunk's size line.
    for length in [body.len(), 4] {
        let length = format!("content-length: {length}\r\n");
        for headers in [format!("{length}{CHUNKED}"), format!("{CHUNKED}{length}")] {
            let found = answers(&exchange(cluster.addr(0), write(&headers, &body).as_bytes(), true).await);
            assert_eq!(statuses(&found), [200], "{headers:?}");
            assert_eq!(found[0].json()["value"], 2);
            assert_eq!(found[0].header("connection"), Some("close"));
        }
    }

    assert_eq!(cluster.get(0, "/read?key=s").await.0, 404);
    cluster.stop_all().await;
}

/// Most clients send all of a request before they read, and report a reset instead of the response.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_is_still_sending_can_read_its_rejection() {
    let token = |config: &mut quorate::config::Config| config.security.cluster_token = Some("s3cret".into());
    let cluster = InProcess::tuned(1, 1, token).await;
    // More than the kernel's buffers hold, so sending ends only if the node reads on.
    let upload = vec![b'y'; 8 << 20];
    let length = format!("content-length: {}\r\n", upload.len());
    // With `expect`, the handler reads nothing of a body that it rejects.
    let unread = write(&format!("{length}expect: 100-continue\r\n"), "");

    for (start, status) in [
        (write(&length, ""), 413),
        (unread.clone(), 413),
        (unread.replace("/write", "/peek"), 401),
        (write(&format!("{length}no colon\r\n"), ""), 400),
        (write(CHUNKED, "no size\r\n"), 400),
        ("GET /health HTTP/1.1\r\nx: ".into(), 431),
    ] {
        let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
        stream.write_all(start.as_bytes()).await.unwrap();
        stream.write_all(&upload).await.unwrap_or_else(|error| panic!("{start:?}: {error}"));
        assert_eq!(read_answer(&mut stream).await.status, status, "{start:?}");
    }

    // One that never stops does not keep its slot.
    let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
    let endless = async {
        while stream.write_all(b"no request\r\n\r\n").await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIME_LIMIT, endless).await.expect("the connection is closed in time");
    cluster.stop_all().await;
}

/// To notice a departing client, the node reads a byte ahead during a long poll.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_arrives_during_a_long_poll_is_served_after_it() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
    let requests = get("/health HTTP/1.1\r\nhost: x") + &get("/watch?key=k&wait=500ms HTTP/1.1\r\nhost: x");
    stream.write_all(requests.as_bytes()).await.unwrap();
    // The first response shows that the node has read both.
    stream.read_exact(&mut [0; 12]).await.unwrap();

    stream.write_all(get("/read?key=k HTTP/1.1\r\nhost: x\r\nconnection: close").as_bytes()).await.unwrap();
    let mut rest = String::new();
    tokio::time::timeout(TIME_LIMIT, stream.read_to_string(&mut rest)).await.unwrap().unwrap();
    assert_eq!(rest.matches("HTTP/1.1 200 OK\r\n").count(), 2, "{rest}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_head_is_answered_after_earlier_requests() {
    let cluster = InProcess::start(1, 1).await;
    let text = "x".repeat(900_000);
    for key in 0..8 {
        cluster.write(&format!("k{key}"), &format!("\"{text}\"")).await;
    }
    let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
    stream.write_all(b"GET /data HTTP/1.1\r\nhost: x\r\n\r\nno request\r\n\r\n").await.unwrap();
    let mut bytes = Vec::new();
    tokio::time::timeout(TIME_LIMIT, stream.read_to_end(&mut bytes)).await.unwrap().unwrap();
    let text = String::from_utf8(bytes).unwrap();
    let (data, refusal) = text.rsplit_once("\r\n0\r\n\r\n").expect("the end of the chunks");
    assert!(data.len() > 8 * 900_000 && data.starts_with("HTTP/1.1 200 OK\r\n"));
    assert!(
        refusal.starts_with("HTTP/1.1 400 Bad Request\r\n") && refusal.ends_with("\r\n\r\n"),
        "{refusal}"
    );

    // A head in pieces, a body in pieces, and then a bad head in pieces: each piece is sent alone.
    let write = post_bytes("/write", JSON, b"{\"key\":\"k\",\"value\":2}");
    let chunked = format!(
        "POST /write HTTP/1.1\r\nhost: x\r\n{JSON}transfer-encoding: chunked\r\n\r\n15;a=b\r\n{}\r\n0\r\nx: y\r\n\r\n",
        r#"{"key":"k","value":3}"#
    );
    let bad = "GET /health HTTP/1.1\r\nhost: x\r\nx : y\r\n\r\n";
    let whole = [&write[..], chunked.as_bytes(), bad.as_bytes()].concat();
    for size in [1, 7, 60, whole.len()] {
        let stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (mut reader, mut writer) = stream.into_split();
        let mut bytes = Vec::new();
        let send = async {
            for piece in whole.chunks(size) {
                if writer.write_all(piece).await.is_err() {
                    break;
                }
                tokio::task::yield_now().await;
            }
        };
        let (_, read) = tokio::join!(send, reader.read_to_end(&mut bytes));
        read.unwrap();
        let found = answers(&bytes);
        assert_eq!(statuses(&found), [200, 200, 400], "{size}: {found:?}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_chunks_end_the_connection() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let before = cluster.contents().await;
    let body = r#"{"key":"k","value":2}"#;
    for chunks in [
        format!("15\n{body}\r\n0\r\n\r\n"),
        format!("15;a\n{body}\r\n0\r\n\r\n"),
        format!("0x15\r\n{body}\r\n0\r\n\r\n"),
        format!("+15\r\n{body}\r\n0\r\n\r\n"),
        format!(" 15\r\n{body}\r\n0\r\n\r\n"),
        format!("15\r\n{body}\n0\r\n\r\n"),
        format!("15\r\n{body}xx0\r\n\r\n"),
        format!("ffffffffffffffff5\r\n{body}\r\n0\r\n\r\n"),
        format!("\r\n{body}\r\n0\r\n\r\n"),
    ] {
        let request =
            format!("POST /write HTTP/1.1\r\nhost: x\r\n{JSON}transfer-encoding: chunked\r\n\r\n{chunks}");
        let stream = format!("{request}GET /nowhere HTTP/1.1\r\nhost: x\r\n\r\n");
        let found = answers(&exchange(cluster.addr(0), stream.as_bytes(), true).await);
        assert_eq!(found.len(), 1, "{chunks:?}: {found:?}");
        let json = assert_refused(&found[0], 400, "invalid_request", &chunks);
        assert!(json["message"].as_str().unwrap().contains("ended early"), "{json}");
    }
    assert_eq!(cluster.contents().await, before, "broken chunks changed something");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_unusual_and_allowed_is_served() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("a\"b{c}ü", "1").await;
    cluster.write("k", "1").await;
    let addr = cluster.addr(0);
    for request in [
        "\r\nGET /health HTTP/1.1\r\nhost: x\r\n\r\n",
        "GET /health HTTP/1.1\nhost: x\n\n",
        "GET http://x:1/read?key=k HTTP/1.1\r\nhost: y\r\n\r\n",
        "GET /read?key=k HTTP/1.1\r\nHOST:x\r\nX:\r\nx-y: \t z \t\r\n\r\n",
        "GET /read?key=k HTTP/1.1\r\nhost:\r\n\r\n",
        "GET /read?key=k HTTP/1.1\r\nhost: [::1]:8000\r\n\r\n",
        "GET /read?key=%6b HTTP/1.1\r\nhost: x\r\nupgrade: h2c\r\nconnection: upgrade\r\n\r\n",
        "GET /read?key=k&&quorum=1 HTTP/1.1\r\nhost: x\r\nx: caf\u{e9}\r\n\r\n",
    ] {
        let answer = raw(addr, request.as_bytes()).await;
        assert_eq!(answer.status, 200, "{request:?}: {answer:?}");
    }
    // curl sends these bytes as they were typed.
    for (target, status) in [
        ("/read?key=a%22b{c}ü", 200),
        ("/read?key=a%22b%7Bc%7D%C3%BC", 200),
        ("/kv/a\"b{c}ü", 200),
        ("/read?key=a\"b{c}ü", 400),
    ] {
        let answer = raw(addr, get(&format!("{target} HTTP/1.1\r\nhost: x")).as_bytes()).await;
        assert_eq!(answer.status, status, "{target}: {answer:?}");
    }
    assert_eq!(raw(addr, b"GET /read?key=\xff HTTP/1.1\r\nhost: x\r\n\r\n").await.status, 400);
    for (request, status) in [
        ("OPTIONS * HTTP/1.1\r\nhost: x\r\n\r\n", 404),
        ("CONNECT x:80 HTTP/1.1\r\nhost: x\r\n\r\n", 404),
        ("GET health HTTP/1.1\r\nhost: x\r\n\r\n", 404),
        ("TRACE /health HTTP/1.1\r\nhost: x\r\n\r\n", 405),
        ("OPTIONS /write HTTP/1.1\r\nhost: x\r\n\r\n", 405),
    ] {
        let answer = raw(addr, request.as_bytes()).await;
        assert_eq!((answer.status, &answer.json()["node_id"]), (status, &json!("leader")), "{answer:?}");
    }
    // HEAD has the head of GET and no body.
    for (path, status) in [("/read?key=k", 200), ("/health", 200), ("/read?key=none", 404), ("/nowhere", 404)]
    {
        let stream = format!("HEAD {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        let bytes = String::from_utf8(exchange(addr, stream.as_bytes(), true).await).unwrap();
        assert!(bytes.starts_with(&format!("HTTP/1.1 {status} ")) && bytes.ends_with("\r\n\r\n"), "{bytes}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blank_line_after_a_body_is_no_request() {
    let cluster = InProcess::start(1, 1).await;
    let write = String::from_utf8(post_bytes("/write", JSON, b"{\"key\":\"k\",\"value\":2}")).unwrap();
    for blank in ["\r\n", "\n", "\r\n\r\n"] {
        let found =
            answers(&exchange(cluster.addr(0), format!("{write}{blank}").repeat(2).as_bytes(), false).await);
        assert_eq!(statuses(&found), [200, 200], "{blank:?}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cache_may_keep_a_read() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    for target in ["/read?key=k&min_acks=1", "/read?key=none", "/kv/k", "/data", "/health", "/watch?wait=1ms"]
    {
        for method in ["GET", "HEAD"] {
            let request = format!("{method} {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
            let response =
                String::from_utf8(exchange(cluster.addr(0), request.as_bytes(), true).await).unwrap();
            assert!(response.contains("\r\ncache-control: no-store\r\n"), "{target}: {response}");
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_outlasts_a_closed_sending_side_and_ends_with_its_client() {
    let cluster = InProcess::tuned(1, 1, |config| config.limits.max_watches = 1).await;
    let open = async || {
        let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
        stream.write_all(b"GET /watch HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        status.ends_with(b"200").then_some(stream)
    };
    let hear = async |stream: &mut TcpStream, text: &str, times: usize| {
        let mut heard = Vec::new();
        while String::from_utf8_lossy(&heard).matches(text).count() < times {
            assert_ne!(stream.read_buf(&mut heard).await.unwrap(), 0, "the stream has ended");
        }
    };
    let mut left = open().await.unwrap();
    hear(&mut left, "retry: ", 1).await;
    drop(left);
    // Without a write, a keep-alive would find it out after 15 and 30 seconds.
    let next = async {
        loop {
            if let Some(stream) = open().await {
                return stream;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let mut half_closed = tokio::time::timeout(std::time::Duration::from_secs(10), next).await.unwrap();
    half_closed.shutdown().await.unwrap();
    hear(&mut half_closed, "\r\n:\n\n", 2).await;
    cluster.write("k", "1").await;
    hear(&mut half_closed, "event: put", 1).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_1_0_answers_are_delimited() {
    let cluster = InProcess::start(1, 1).await;
    cluster.write("k", "1").await;
    let addr = cluster.addr(0);
    let get = |path: &str, headers: &str| format!("GET {path} HTTP/1.0\r\n{headers}\r\n");
    // Closed without being asked to, and kept when it was asked for.
    let found = answers(&exchange(addr, get("/read?key=k", "").as_bytes(), true).await);
    assert_eq!((found.len(), found[0].status), (1, 200));
    let mut stream = TcpStream::connect(addr).await.unwrap();
    for _ in 0..2 {
        let request = get("/read?key=k", "connection: keep-alive\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let answer = read_answer(&mut stream).await;
        assert_eq!(answer.status, 200);
        assert!(answer.head.contains("\r\nconnection: keep-alive"), "{}", answer.head);
    }
    // Streamed: never in chunks, and the connection's end is the answer's end.
    for headers in ["", "connection: keep-alive\r\n"] {
        let stream = get("/data", headers) + &get("/nowhere", "");
        let bytes = String::from_utf8(exchange(addr, stream.as_bytes(), true).await).unwrap();
        let (head, body) = bytes.split_once("\r\n\r\n").unwrap();
        let head = head.to_ascii_lowercase();
        assert!(!head.contains("transfer-encoding") && !head.contains("keep-alive"), "{head}");
        assert_eq!(serde_json::from_str::<Value>(body).unwrap()["count"], 1, "{bytes}");
    }
    let post = String::from_utf8(post_bytes("/write", JSON, b"{\"key\":\"k\",\"value\":2}")).unwrap();
    let post = post.replace("HTTP/1.1", "HTTP/1.0").replace("host: x\r\n", "expect: 100-continue\r\n");
    let found = answers(&exchange(addr, post.as_bytes(), true).await);
    assert_eq!((found.len(), found[0].status), (1, 200), "no 100 for HTTP/1.0: {found:?}");
    // An answer that ends the connection says so and nothing else.
    let headers = format!("connection: keep-alive\r\n{JSON}");
    let large = post_bytes("/write", &headers, &vec![b' '; (1 << 20) + 1]);
    let large = String::from_utf8(large).unwrap().replace("HTTP/1.1", "HTTP/1.0");
    let found = answers(&exchange(addr, large.as_bytes(), true).await);
    assert_eq!((found.len(), found[0].status), (1, 413), "{found:?}");
    assert!(!found[0].head.contains("keep-alive"), "{}", found[0].head);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expectation_is_met_only_where_the_body_is_wanted() {
    let cluster = InProcess::start(1, 1).await;
    let addr = cluster.addr(0);
    let head = |path: &str, headers: &str, length: usize| {
        format!(
            "POST {path} HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: {length}\r\n{headers}\r\n"
        )
    };
    for (request, status, error) in [
        (head("/write", JSON, 2 << 20), 413, "too_large"),
        (head("/write", "content-type: text/plain\r\n", 21), 415, "unsupported_media_type"),
        (head("/write", &format!("{JSON}content-encoding: gzip\r\n"), 21), 415, "unsupported_media_type"),
        (head("/write", &format!("{JSON}{JSON}"), 21), 400, "invalid_request"),
        (head("/nowhere", JSON, 21), 404, "not_found"),
        (head("/read", JSON, 21), 405, "method_not_allowed"),
    ] {
        // The body is not sent, and nothing is to be waited for.
        let found = answers(&exchange(addr, request.as_bytes(), true).await);
        assert_eq!(found.len(), 1, "{request}: {found:?}");
        assert_refused(&found[0], status, error, &request);
    }
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let body = b"{\"key\":\"k\",\"value\":2}";
    stream.write_all(head("/write", JSON, body.len()).as_bytes()).await.unwrap();
    let mut leave = [0; 25];
    stream.read_exact(&mut leave).await.unwrap();
    assert_eq!(&leave, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(body).await.unwrap();
    assert_eq!(read_answer(&mut stream).await.status, 200);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encoded_bodies_and_long_numbers_are_refused() {
    let cluster = InProcess::start(1, 1).await;
    let addr = cluster.addr(0);
    let body = b"{\"key\":\"k\",\"value\":2}";
    for (headers, status, error) in [
        (format!("{JSON}content-encoding: gzip\r\n"), 415, "unsupported_media_type"),
        (
            format!("{JSON}content-encoding: identity\r\ncontent-encoding: br\r\n"),
            415,
            "unsupported_media_type",
        ),
        (format!("{JSON}{JSON}"), 400, "invalid_request"),
        (format!("{JSON}content-type: text/plain\r\n"), 400, "invalid_request"),
    ] {
        let answer = raw(addr, &post_bytes("/write", &headers, body)).await;
        assert_eq!((answer.status, &answer.json()["error"]), (status, &json!(error)), "{answer:?}");
    }
    let headers = format!("{JSON}content-encoding: Identity\r\n");
    assert_eq!(raw(addr, &post_bytes("/write", &headers, body)).await.status, 200);

    let longest = format!("-1.{}e5", "2".repeat(995));
    assert!(cluster.write_text("n", &format!("[{longest},{longest}]")).await.contains(&longest));
    let (_, data) = cluster.get(0, "/read?key=n").await;
    let version = data["version"].clone();
    for value in [format!("{longest}1"), format!("{{\"a\":[1,\n{}]}}", "7".repeat(5_000))] {
        for (path, op) in [("/write", ""), ("/api/command", "\"op\":\"write\",")] {
            let body = format!("{{{op}\"key\":\"n\",\"value\":{value}}}");
            let (status, answer) = cluster.post(0, path, &body).await;
            assert_eq!((status, &answer["error"]), (400, &json!("invalid_request")), "{answer}");
            let message = answer["message"].as_str().unwrap();
            assert!(message.contains("MAX_NUMBER_CHARS") && message.contains("at line "), "{message}");
        }
    }
    let digits = format!("{{\"key\":\"text\",\"value\":\"{}\"}}", "7".repeat(5_000));
    assert_eq!(cluster.post(0, "/write", &digits).await.0, 200, "digits in a text are no number");
    assert_eq!(cluster.get(0, "/read?key=n").await.1["version"], version);

    for (path, right) in [
        ("/write/", "/write"),
        ("//write", "/write"),
        ("/api//status", "/api/status"),
        ("/Health", "/health"),
        ("/cluster/members/n1/", "/cluster/members/n1"),
        ("/openapi.json/", "/openapi.json"),
    ] {
        let (status, answer) = cluster.get(0, path).await;
        let message = answer["message"].as_str().unwrap();
        assert!(status == 404 && message.ends_with(&format!("the path is {right}")), "{answer}");
    }
    assert!(cluster.get(0, "/nothing").await.1["message"].as_str().unwrap().contains("openapi.json"));
    cluster.stop_all().await;
}
