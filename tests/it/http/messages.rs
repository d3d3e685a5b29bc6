//! Messages between nodes on a connection that has brought one before: they are answered without `hyper`, and must be answered no
//! differently.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::harness::{Cluster, Raw, raw, read_answer};

const TOKEN: &str = "secret";
const PEEK: &str = r#"{"key":"k"}"#;

async fn cluster() -> Cluster {
    let cluster = Cluster::tuned(1, 1, |config| config.cluster_token = Some(TOKEN.into())).await;
    cluster.write("k", "1").await;
    cluster
}

/// A message as a leader sends it: the length comes last.
fn message(token: &str, path: &str, body: &str) -> Vec<u8> {
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\nauthorization: Bearer {token}\r\n"
    );
    format!("{head}content-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// A connection that has brought one message.
async fn begun(cluster: &Cluster) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.addr(1)).await.unwrap();
    stream.write_all(&message(TOKEN, "/peek", PEEK)).await.unwrap();
    assert_eq!(read_answer(&mut stream).await.status, 200);
    stream
}

/// Everything but the date and the order of the headers.
fn essence(answer: &Raw) -> (BTreeSet<&str>, &str) {
    let lines = answer.head.lines().map(|line| if line.starts_with("date: ") { "date" } else { line });
    (lines.collect(), &answer.body)
}

#[tokio::test]
async fn later_messages_are_answered_like_the_first() {
    let cluster = cluster().await;
    let mut stream = begun(&cluster).await;
    let long = format!(r#"{{"key":"{}"}}"#, "k".repeat(300_000));
    for (path, body) in
        [("/peek", PEEK), ("/peek", "{}"), ("/replicate", "no JSON"), ("/peek", &long), ("/pull", "")]
    {
        let message = message(TOKEN, path, body);
        let first = raw(cluster.addr(1), &message).await;
        // As a whole and in pieces: the network may cut a message anywhere.
        for piece in [message.len(), message.len().div_ceil(50), 1] {
            if message.len() / piece > 1_000 {
                continue;
            }
            for bytes in message.chunks(piece) {
                stream.write_all(bytes).await.unwrap();
                tokio::task::yield_now().await;
            }
            let later = read_answer(&mut stream).await;
            assert_eq!(essence(&later), essence(&first), "{path} {:.20} in pieces of {piece}", body);
        }
    }
    cluster.stop_all().await;
}

/// Keeps out a request that passes the gate because the message before it did.
#[tokio::test]
async fn what_is_no_such_message_is_answered_as_on_a_new_connection() {
    let cluster = cluster().await;
    let too_long = "x".repeat(9 << 20);
    let chunked = "POST /peek HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\nauthorization: Bearer secret\r\n\
                   transfer-encoding: chunked\r\n\r\nb\r\n{\"key\":\"k\"}\r\n0\r\n\r\n";
    for (request, status) in [
        (message("wrong", "/peek", PEEK), 401),
        (message(TOKEN, "/peek", &too_long), 413),
        (message(TOKEN, "/write", r#"{"key":"k","value":2}"#), 421),
        (message(TOKEN, "/nowhere", "{}"), 404),
        (chunked.into(), 200),
        (b"GET /read?key=k HTTP/1.1\r\nhost: x\r\n\r\n".into(), 200),
        (b"GET /read?key=k HTTP/1.1\r\n\r\n".into(), 400),
    ] {
        let shown = String::from_utf8_lossy(&request[..request.len().min(60)]).into_owned();
        let alone = raw(cluster.addr(1), &request).await;
        let mut stream = begun(&cluster).await;
        stream.write_all(&request).await.unwrap();
        let later = read_answer(&mut stream).await;
        assert_eq!(later.status, status, "{shown}: {later:?}");
        assert_eq!(essence(&later), essence(&alone), "{shown}");
        if !later.head.contains("connection: close") {
            stream.write_all(&message(TOKEN, "/peek", PEEK)).await.unwrap();
            assert_eq!(read_answer(&mut stream).await.status, 200, "after {shown}");
        }
    }
    cluster.stop_all().await;
}

/// No node does this, but what HTTP allows must be right.
#[tokio::test]
async fn messages_that_do_not_wait_for_answers_are_answered_in_order() {
    let cluster = cluster().await;
    let peek = |key: &str| message(TOKEN, "/peek", &format!(r#"{{"key":"{key}"}}"#));
    let close = b"GET /read?key=k HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n".to_vec();
    let malformed = b"GET /read?key=a b HTTP/1.1\r\nhost: x\r\n\r\n".to_vec();
    for (end, last) in [(close, Some("200")), (malformed, None)] {
        let mut stream = TcpStream::connect(cluster.addr(1)).await.unwrap();
        stream.write_all(&[peek("k"), peek("none"), peek("k"), end].concat()).await.unwrap();
        let mut answers = String::new();
        stream.read_to_string(&mut answers).await.unwrap();
        let versions: Vec<_> =
            answers.matches(r#""version":1,"#).chain(answers.matches(r#""version":null"#)).collect();
        let statuses: Vec<&str> = answers.split("HTTP/1.1 ").skip(1).map(|answer| &answer[..3]).collect();
        match last {
            Some(last) => {
                assert_eq!((statuses, versions.len()), (vec!["200", "200", "200", last], 4), "{answers}")
            }
            // What comes behind a refused request may be given up with it.
            None => {
                assert!(statuses.starts_with(&["200"]) && answers.contains("connection: close"), "{answers}")
            }
        }
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn connections_of_peers_do_not_delay_a_stop() {
    let mut cluster = cluster().await;
    let (mut idle, mut half) = (begun(&cluster).await, begun(&cluster).await);
    half.write_all(b"POST /peek HTTP/1.1\r\n").await.unwrap();
    // The head of a message, whose body never comes.
    let mut bodyless = begun(&cluster).await;
    let message = message(TOKEN, "/peek", PEEK);
    bodyless.write_all(&message[..message.len() - PEEK.len()]).await.unwrap();
    let told_at = Instant::now();
    cluster.stop(1).await;
    assert!(told_at.elapsed() < Duration::from_secs(5), "it took {:?}", told_at.elapsed());
    for stream in [&mut idle, &mut half, &mut bodyless] {
        assert!(matches!(stream.read(&mut [0]).await, Ok(0) | Err(_)));
    }
    cluster.stop_all().await;
}

/// Becomes the follower's leader, and returns the body of a heartbeat that it accepts.
async fn take_over(cluster: &Cluster) -> String {
    let (epoch, leader) = ("99999999999999-0000000000000001", "http://127.0.0.1:1");
    let promise = json!({"epoch": epoch, "leader": leader}).to_string();
    let promised = raw(cluster.addr(1), &message(TOKEN, "/promise", &promise)).await;
    let promised: Value = serde_json::from_str(&promised.body).unwrap();
    let header = json!({"epoch": epoch, "to": promised["incarnation"]});
    let membership = json!({"followers": [], "write_quorum": 1, "max_tail": 1});
    json!({"header": header, "leader": leader, "membership": membership, "floor": 0, "serving": false})
        .to_string()
}

/// After some messages in a row a thread serves the connection. Keeps out a request or an answer that is lost when it gives that back.
#[tokio::test]
async fn any_request_may_follow_a_burst_of_messages() {
    let cluster = cluster().await;
    let body = take_over(&cluster).await;
    let beat = message(TOKEN, "/heartbeat", &body);
    let close = b"GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    for (request, status) in [
        (message(TOKEN, "/replicate", "no JSON"), "400"),
        (message(TOKEN, "/heartbeat", &body.replace("999-", "998-")), "409"),
        (message(TOKEN, "/heartbeat", &(body.clone() + &" ".repeat(50_000))), "200"),
        (message("wrong", "/heartbeat", &body), "401"),
        (message(TOKEN, "/peek", PEEK), "200"),
    ] {
        // All are sent at once, so that no pause of this test ends the burst. The reads cut them at another place each time.
        for burst in 15..45 {
            let mut stream = begun(&cluster).await;
            stream.write_all(&[&beat.repeat(burst)[..], &request, &beat, close].concat()).await.unwrap();
            let mut answers = String::new();
            timeout(Duration::from_secs(20), stream.read_to_string(&mut answers)).await.unwrap().unwrap();
            let statuses: Vec<&str> = answers.split("HTTP/1.1 ").skip(1).map(|answer| &answer[..3]).collect();
            assert_eq!(statuses, [vec!["200"; burst], vec![status, "200", "200"]].concat(), "after {burst}");
        }
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn a_burst_of_messages_does_not_delay_a_stop() {
    let mut cluster = cluster().await;
    let beat = message(TOKEN, "/heartbeat", &take_over(&cluster).await);
    let mut stream = begun(&cluster).await;
    for _ in 0..100 {
        stream.write_all(&beat).await.unwrap();
        assert_eq!(read_answer(&mut stream).await.status, 200);
    }
    let until_closed = async {
        while stream.write_all(&beat).await.is_ok() && matches!(stream.read(&mut [0; 1024]).await, Ok(1..)) {}
    };
    let stopped =
        timeout(Duration::from_secs(5), async { tokio::join!(cluster.stop(1), until_closed) }).await;
    assert!(stopped.is_ok(), "the connection is still served");
    cluster.stop_all().await;
}
