//! The ways in which a message reaches a node: as a POST, in parts, or on a stream. All get the same checks and the same reply.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::in_process::InProcess;
use crate::support::members::Members;
use crate::support::processes::{self, Process};
use crate::support::raw::{AS_PEER, Raw, raw, read_answer};

const TOKEN: &str = "secret";
const PEEK: &str = r#"{"key":"k"}"#;
const JSON: &str = "content-type: application/json\r\n";
const OFFER: &str = "content-type: application/json\r\nconnection: upgrade\r\nupgrade: quorate-stream/1\r\n";

async fn cluster() -> InProcess {
    let cluster = InProcess::tuned(1, 1, |config| config.security.cluster_token = Some(TOKEN.into())).await;
    cluster.write("k", "1").await;
    cluster
}

fn message(token: &str, path: &str, headers: &str, body: &str) -> Vec<u8> {
    let head =
        format!("POST {path} HTTP/1.1\r\nhost: x\r\n{headers}{AS_PEER}authorization: Bearer {token}\r\n");
    format!("{head}content-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// A stream to the follower, whose first message has been replied to.
async fn stream(cluster: &InProcess) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.addr(1)).await.unwrap();
    stream.write_all(&message(TOKEN, "/replicate", OFFER, "{}")).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    assert!(head.starts_with("HTTP/1.1 101 ") && head.contains("quorate-build: "), "{head}");
    assert_eq!(reply(&mut stream).await.0, 400);
    stream
}

fn frame(body: &str) -> Vec<u8> {
    [&(body.len() as u32).to_be_bytes(), body.as_bytes()].concat()
}

/// Status, mark and body.
async fn reply(stream: &mut TcpStream) -> (u16, String, String) {
    let length = stream.read_u32().await.unwrap() as usize;
    let (status, mark_length) = (stream.read_u16().await.unwrap(), stream.read_u16().await.unwrap());
    let mut rest = vec![0; length - 4];
    stream.read_exact(&mut rest).await.unwrap();
    let mut mark = String::from_utf8(rest).unwrap();
    let body = mark.split_off(mark_length.into());
    (status, mark, body)
}

fn essence(response: Raw) -> (u16, String, String) {
    let mark = response.head.lines().find_map(|line| line.strip_prefix("quorate-peer: ")).unwrap();
    (response.status, mark.to_owned(), response.body)
}

#[tokio::test]
async fn a_message_on_a_stream_gets_the_reply_of_a_post() {
    let cluster = cluster().await;
    let mut stream = stream(&cluster).await;
    let header = json!({"epoch": "1-0000000000000001", "to": "0000000000000001"});
    let stale = json!({"header": header, "floor": 0, "stable": 0, "entries": []}).to_string();
    let padded = format!("{stale}{}", " ".repeat(300_000));
    for (body, status) in
        [("no JSON", 400), ("", 400), ("GET / HTTP/1.1\n\n", 400), (&stale, 409), (&padded, 409)]
    {
        let posted = essence(raw(cluster.addr(1), &message(TOKEN, "/replicate", JSON, body)).await);
        assert_eq!(posted.0, status, "{posted:?}");
        // As a whole and in pieces: the network may cut a message anywhere.
        let frame = frame(body);
        for piece in [frame.len(), frame.len().div_ceil(50)] {
            for bytes in frame.chunks(piece) {
                stream.write_all(bytes).await.unwrap();
                tokio::task::yield_now().await;
            }
            assert_eq!(reply(&mut stream).await, posted, "{body:.20} in pieces of {piece}");
        }
    }
    stream.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
    assert!(matches!(stream.read(&mut [0]).await, Ok(0) | Err(_)), "a frame that is too large ends it");
    cluster.stop_all().await;
}

/// Shows G1.
#[tokio::test]
async fn only_a_peer_gets_a_stream_and_only_for_a_route_that_has_one() {
    let cluster = cluster().await;
    let foreign = format!(
        "{OFFER}quorate-build: {}\r\n",
        json!({"version": "9", "protocol": 9, "protocol_min": 9, "features": []})
    );
    for (request, status) in [
        (message("wrong", "/replicate", OFFER, "{}"), 401),
        (message(TOKEN, "/replicate", &foreign, "{}"), 400),
        (message(TOKEN, "/replicate", &OFFER.replace("/1", "/2"), "{}"), 400),
        (message(TOKEN, "/peek", OFFER, PEEK), 200),
        (message(TOKEN, "/write", OFFER, r#"{"key":"k","value":2}"#), 421),
    ] {
        let mut connection = TcpStream::connect(cluster.addr(1)).await.unwrap();
        connection.write_all(&request).await.unwrap();
        assert_eq!(read_answer(&mut connection).await.status, status);
        // The connection is still one of HTTP, with all its checks.
        connection.write_all(&message("wrong", "/peek", JSON, PEEK)).await.unwrap();
        assert_eq!(read_answer(&mut connection).await.status, 401, "after {status}");
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_message_in_parts_gets_the_reply_of_a_post() {
    let cluster = cluster().await;
    let part = async |token: &str, header: &str, body: &str| {
        raw(cluster.addr(1), &message(token, "/peek", &format!("quorate-part: {header}\r\n"), body)).await
    };
    let posted = essence(raw(cluster.addr(1), &message(TOKEN, "/peek", JSON, PEEK)).await);
    assert_eq!(part(TOKEN, "7/0/11", &PEEK[..5]).await.status, 202);
    assert_eq!(part("wrong", "7/5/11", &PEEK[5..]).await.status, 401);
    assert_eq!(essence(part(TOKEN, "7/5/11", &PEEK[5..]).await), posted);
    assert_eq!(part(TOKEN, "7/5/11", &PEEK[5..]).await.status, 202, "a repetition is not denied");
    assert_eq!(part(TOKEN, "8/0/9000000000", "x").await.status, 413);
    assert_eq!(part(TOKEN, "8/0", "x").await.status, 400);
    cluster.stop_all().await;
}

#[tokio::test]
async fn connections_of_peers_do_not_delay_a_stop() {
    let mut cluster = cluster().await;
    let (mut idle, mut half, mut busy) =
        (stream(&cluster).await, stream(&cluster).await, stream(&cluster).await);
    half.write_all(&frame("{}")[..5]).await.unwrap();
    // The head of a message, whose body never comes.
    let mut bodyless = TcpStream::connect(cluster.addr(1)).await.unwrap();
    let message = message(TOKEN, "/peek", JSON, PEEK);
    bodyless.write_all(&message[..message.len() - PEEK.len()]).await.unwrap();
    let until_closed = async {
        while busy.write_all(&frame("{}")).await.is_ok() && matches!(busy.read(&mut [0; 1024]).await, Ok(1..))
        {
        }
    };
    let told_at = Instant::now();
    tokio::join!(cluster.stop(1), until_closed);
    assert!(told_at.elapsed() < Duration::from_secs(5), "it took {:?}", told_at.elapsed());
    for stream in [&mut idle, &mut half, &mut bodyless] {
        std::assert_matches!(stream.read(&mut [0]).await, Ok(0) | Err(_));
    }
    cluster.stop_all().await;
}

/// Writes to `leader`, and checks whether `follower` has accepted streams for writes and for heartbeats.
fn check_stream(leader: &Process, follower: &Process, [route, heartbeat]: [&str; 2], is_expected: bool) {
    for value in 0..5 {
        assert_eq!(leader.post("/write", &json!({"key": "k", "value": value})).unwrap().status, 200);
    }
    let metrics = follower.text("GET", "/metrics", None).1;
    let counted = format!("quorate_http_requests_total{{route=\"{route}\",code=\"200\"}} ");
    let counted = metrics.lines().find_map(|line| line.strip_prefix(&counted)?.parse::<f64>().ok());
    assert!(counted.is_some_and(|count| count >= 4.0), "messages are counted either way: {counted:?}");

    // Another thread writes the log, so the line may come late.
    let begun = "a stream of another node has begun";
    if is_expected {
        for route in [route, heartbeat] {
            follower.wait_for_log(&format!("{begun} route={route:?}"));
        }
    } else {
        assert!(!follower.log().contains(begun), "{}", follower.log());
    }
}

#[test]
fn links_use_a_stream_unless_either_end_has_it_off() {
    for (at_leader, at_follower) in [("1", "1"), ("0", "1"), ("1", "0")] {
        let is_expected = at_leader == at_follower;
        let mut cluster = processes::Cluster::start(
            1,
            1,
            &[("LOG", "quorate::http=debug,info"), ("PEER_STREAM", at_leader.min(at_follower))],
        );
        // It is turned on later, not off, because the first heartbeat would already open a stream.
        let changed = usize::from(at_follower > at_leader);
        cluster.nodes[changed].set("PEER_STREAM", "1");
        cluster.kill(&[changed]);
        cluster.restart(&[changed]);
        cluster.nodes[changed].wait_ready();
        check_stream(&cluster.nodes[0], &cluster.nodes[1], ["/replicate", "/heartbeat"], is_expected);
        drop(cluster);

        let mut members =
            Members::new(2, &[("LOG", "quorate::http=debug,info"), ("PEER_STREAM", at_follower)]);
        members.nodes[0].set("PEER_STREAM", at_leader);
        let members = members.start();
        let leader = members.leader();
        check_stream(
            &members.nodes[leader],
            &members.nodes[1 - leader],
            ["/raft/append", "/raft/heartbeat"],
            is_expected,
        );
    }
}
