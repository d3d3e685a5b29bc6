//! What browsers get from a real node: the page with its headers, a refusal for pages of other sites, and streams that stay open.

use std::time::Duration;

use futures::future::join_all;
use quorate::config::RoleConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::support::in_process::InProcess;
use crate::support::raw::{post_bytes, raw, read_answer};

#[tokio::test]
async fn the_page_and_its_files_forbid_what_is_foreign() {
    let cluster = InProcess::start(1, 1).await;
    let get = async |path: &str| {
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\naccept-language: en\r\n\r\n");
        raw(cluster.addr(1), request.as_bytes()).await
    };
    let page = get("/").await;
    let files: Vec<&str> =
        page.body.split("\"dashboard/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert!(files.len() > 3, "{files:?}");
    for path in std::iter::once("/".to_owned()).chain(files.iter().map(|name| format!("/dashboard/{name}"))) {
        let answer = get(&path).await;
        assert_eq!(answer.status, 200, "{path}");
        for header in [
            "content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
             connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
            "x-content-type-options: nosniff",
            "referrer-policy: no-referrer",
        ] {
            assert!(answer.head.lines().any(|line| line == header), "{path}: {}", answer.head);
        }
    }
    // With such a policy a browser would ignore them.
    for inline in ["<style", "style=", "onclick=", "onload=", "<script>"] {
        assert!(!page.body.contains(inline), "{inline}");
    }
    cluster.stop_all().await;
}

/// Keeps out DNS rebinding: a page of another site whose name leads to this node.
#[tokio::test]
async fn a_browser_with_a_foreign_host_is_refused() {
    let cluster = InProcess::start(1, 1).await;
    let body = br#"{"key":"k","value":1}"#;
    let write = |host: &str, header: &str| {
        let headers = format!("content-type: application/json\r\n{header}");
        let request = String::from_utf8(post_bytes("/write", &headers, body)).unwrap();
        request.replacen("host: x", &format!("host: {host}"), 1).into_bytes()
    };
    let foreign = "evil.example.com:8000";
    for header in ["accept-language: en\r\n", "origin: http://evil.example.com:8000\r\n"] {
        let refused = raw(cluster.addr(0), &write(foreign, header)).await;
        assert_eq!(
            (refused.status, &refused.json()["error"]),
            (403, &"forbidden_host".into()),
            "{refused:?}"
        );
        let page = format!("GET / HTTP/1.1\r\nhost: {foreign}\r\n{header}\r\n");
        assert_eq!(raw(cluster.addr(0), page.as_bytes()).await.status, 403);
    }
    assert_eq!(cluster.get(0, "/read?key=k").await.0, 404, "nothing was stored");
    assert_eq!(raw(cluster.addr(0), &write("localhost:8000", "accept-language: en\r\n")).await.status, 200);
    assert_eq!(
        raw(cluster.addr(0), &write(foreign, "")).await.status,
        200,
        "no page makes a program send this"
    );
    cluster.stop_all().await;
}

/// Keeps out streams that are closed like an idle connection, which a node keeps for two minutes.
#[tokio::test]
async fn idle_streams_outlive_idle_connections() {
    let cluster = InProcess::tuned(1, 1, |config| {
        // What keeps the time of the system would be late once tokio's clock runs fast.
        config.observe.probe_reads = 0;
        config.limits.heartbeat_interval = Duration::from_secs(1);
        if let RoleConfig::Leader(leader) = &mut config.role {
            (leader.min_delay, leader.max_delay) = (Duration::ZERO, Duration::ZERO);
        }
    })
    .await;
    let connect = async |asks_first: bool| {
        let mut stream = TcpStream::connect(cluster.addr(0)).await.unwrap();
        if asks_first {
            stream.write_all(b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
            assert_eq!(read_answer(&mut stream).await.status, 200);
        }
        stream
    };
    let mut idle = connect(true).await;
    let mut streams = Vec::new();
    for target in ["/api/events", "/watch?prefix=x"] {
        // Only the first request of a connection may take it over.
        for asks_first in [false, true] {
            let mut stream = connect(asks_first).await;
            stream.write_all(format!("GET {target} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.unwrap();
            streams.push((target, asks_first, stream));
        }
    }

    // From here on, time passes as soon as nobody has anything to do.
    tokio::time::pause();
    let (began, a_while) = (Instant::now(), Duration::from_mins(5));
    let closed = async {
        assert_eq!(timeout(a_while, idle.read(&mut [0])).await.expect("it is closed").unwrap(), 0);
        began.elapsed()
    };
    let open = join_all(streams.iter_mut().map(async |(target, asks_first, stream)| {
        let ended = timeout(a_while, stream.read_to_end(&mut Vec::new())).await;
        assert!(ended.is_err(), "{target} has ended after {:?}; not first: {asks_first}", began.elapsed());
    }));
    let (closed_after, _) = tokio::join!(closed, open);
    assert!(closed_after < a_while / 2, "{closed_after:?}");
    tokio::time::resume();

    cluster.write("x", "1").await;
    for (_, _, stream) in streams.iter_mut().filter(|(target, ..)| target.starts_with("/watch")) {
        let (mut seen, mut part) = (String::new(), [0; 1024]);
        while !seen.contains("event: put") {
            let count = timeout(a_while, stream.read(&mut part)).await.unwrap().unwrap();
            assert!(count > 0, "it has ended: {seen}");
            seen.push_str(&String::from_utf8_lossy(&part[..count]));
        }
    }
    drop(streams);
    cluster.stop_all().await;
}
