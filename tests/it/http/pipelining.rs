//! A request gets the same checks wherever it is on its connection: first, pipelined behind others, or after their responses.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::members::Members;
use crate::support::processes::{Cluster, TIME_LIMIT, TOKEN};
use crate::support::raw::{AS_PEER, raw, read_answer};

fn request(line: &str, headers: &str, body: &str) -> String {
    format!("{line} HTTP/1.1\r\n{headers}content-length: {}\r\n\r\n{body}", body.len())
}

/// Sends `answered` and waits for its response, then sends `packet` at once. Returns the statuses of the responses to `packet`.
async fn statuses(addr: SocketAddr, answered: Option<&str>, packet: &str) -> Vec<u16> {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    if let Some(answered) = answered {
        stream.write_all(answered.as_bytes()).await.unwrap();
        read_answer(&mut stream).await;
    }
    stream.write_all(packet.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut responses = String::new();
    timeout(TIME_LIMIT, stream.read_to_string(&mut responses)).await.unwrap().unwrap();
    responses.split("HTTP/1.1 ").skip(1).map(|response| response[..3].parse().unwrap()).collect()
}

/// `peek` is a route between the nodes of the mode.
async fn check_every_request(addr: SocketAddr, peek: &str) {
    let (key, write) = (r#"{"key":"k"}"#, r#"{"key":"k","value":1}"#);
    let anonymous = "host: x\r\ncontent-type: application/json\r\n";
    let trusted = format!("{anonymous}{AS_PEER}authorization: Bearer {TOKEN}\r\n");
    let foreign = trusted.replace("host: x", "host: other.example\r\norigin: http://other.example");
    let oversized = |line: &str| format!("{line} HTTP/1.1\r\n{trusted}content-length: 9000000000\r\n\r\n");
    let rejected: [(String, u16); 10] = [
        (request(peek, anonymous, key), 401),
        (request(peek, &trusted.replace(TOKEN, "wrong"), key), 401),
        (request("GET /backup", anonymous, ""), 401),
        (request(peek, &foreign, key), 403),
        (request("POST /write", &foreign, write), 403),
        (request("GET /read?key=k", &foreign, ""), 403),
        (request("GET /watch", &foreign, ""), 403),
        (request(peek, &trusted.replace("application/json", "image/png"), key), 415),
        (oversized(peek), 413),
        (oversized("POST /write"), 413),
    ];
    for admitted in [request(peek, &trusted, key), request("GET /health", &trusted, "")] {
        let alone = raw(addr, admitted.as_bytes()).await.status;
        assert!(rejected.iter().all(|(_, status)| *status != alone), "{alone} for {admitted}");
        for (request, status) in &rejected {
            for (answered, before) in [(None, 1), (None, 20), (Some(&*admitted), 0), (Some(&*admitted), 20)] {
                assert_eq!(
                    statuses(addr, answered, &(admitted.repeat(before) + request)).await,
                    [vec![alone; before], vec![*status]].concat(),
                    "{request:?} behind {before} of {admitted:?}, after {answered:?}"
                );
            }
        }
    }
}

/// Shows G1.
#[tokio::test]
async fn every_request_is_checked_in_quorum_mode() {
    let cluster = Cluster::start(1, 1, &[]);
    for node in &cluster.nodes {
        check_every_request(node.addr(), "POST /peek").await;
    }
}

/// Shows G1.
#[tokio::test]
async fn every_request_is_checked_in_raft_mode() {
    let members = Members::started(1, &[("CLUSTER_TOKEN", TOKEN)]);
    check_every_request(members.nodes[0].addr(), "POST /raft/peek").await;
}
