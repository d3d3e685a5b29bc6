//! Long listings that are read slowly while their keys are overwritten: `/data`, and the initial keys of a watch.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT};

/// Of 250 kB each: several times what the buffers of a connection take.
const KEYS: usize = 80;
const SETTINGS: [(&str, &str); 3] =
    [("WATCH_HISTORY_BYTES", "4MiB"), ("READ_TIMEOUT", "500ms"), ("WRITE_TIMEOUT", "30s")];

fn write_all(node: &Process, letter: &str) {
    for key in 0..KEYS {
        let body = format!(r#"{{"key":"k{key:02}","value":"{}"}}"#, letter.repeat(250_000));
        assert_eq!(node.text("POST", "/write", Some(&body)).0, 200);
    }
}

/// In HTTP/1.0, so that the body has no chunks.
fn request(node: &Process, target: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.addr()).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    write!(stream, "GET {target} HTTP/1.0\r\n\r\n").unwrap();
    stream
}

/// A request whose response has begun, and is not read.
fn begun(node: &Process, target: &str) -> TcpStream {
    let stream = request(node, target);
    stream.peek(&mut [0]).unwrap();
    stream
}

fn body(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response:.500}");
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

fn assert_whole(stream: TcpStream, letter: &str) {
    let listed: Value = serde_json::from_str(&body(stream)).unwrap();
    let entries = listed["data"].as_object().unwrap().values();
    assert_eq!(entries.filter(|entry| entry["value"] == letter.repeat(250_000)).count(), KEYS);
}

fn check_slow_readers(node: &Process) {
    write_all(node, "a");
    let eight = [(); 8].map(|()| begun(node, "/data"));
    write_all(node, "b");
    let ninth = request(node, "/data");
    // Longer than READ_TIMEOUT.
    std::thread::sleep(Duration::from_secs(1));
    std::thread::scope(|threads| {
        for stream in eight {
            threads.spawn(|| assert_whole(stream, "a"));
        }
    });
    assert_whole(ninth, "b");
}

#[test]
fn slow_readers_get_the_whole_store_in_quorum_mode() {
    check_slow_readers(&Cluster::start(1, 1, &SETTINGS).nodes[0]);
}

#[test]
fn slow_readers_get_the_whole_store_in_raft_mode() {
    check_slow_readers(&Members::started(1, &SETTINGS).nodes[0]);
}

/// Shows G2, G14.
#[test]
fn a_listing_that_is_cut_off_ends_and_is_logged() {
    let cluster = Cluster::start(1, 1, &SETTINGS);
    let node = &cluster.nodes[0];
    write_all(node, "a");
    let (data, watch) = (begun(node, "/data"), begun(node, "/watch?prefix=k&initial=true"));
    write_all(node, "b");
    let newer = begun(node, "/data");
    write_all(node, "c");
    assert!(!body(data).contains("\"count\""));
    node.wait_for_log("a listing is cut off");
    // With an id the client would resume, and never get the other keys.
    let events = body(watch);
    assert!(events.ends_with("event: lagged\ndata: {\"last\":0}\n\n") && !events.contains("\nid:"));
    assert_whole(newer, "b");
}
