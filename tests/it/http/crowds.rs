//! More clients than a node has room for: idle connections, waiting reads. The node goes on for those who use it.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::command::text_of;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, TIME_LIMIT, until};

/// File descriptors of each node.
const DESCRIPTORS: u32 = 160;
/// Connections that a node has room for then: the reserve would leave less than half.
const ROOM: usize = 80;

/// Over a connection that is kept: one that is in use is not closed to make room.
fn write_on(client: &mut Client, number: u64) -> Result<(), String> {
    let body = json!({"key": format!("k{}", number % 10), "value": [number]}).to_string();
    let answer = client.send("POST", "/write", Some(&body)).map_err(|silence| silence.to_string())?;
    if answer.status == 200 { Ok(()) } else { Err(format!("{answer:?}")) }
}

fn snapshot_index(client: &mut Client) -> Result<u64, String> {
    let status = client.send("GET", "/api/status", None).map_err(|silence| silence.to_string())?.body;
    status["snapshot_index"].as_u64().ok_or_else(|| status.to_string())
}

#[test]
fn idle_clients_on_every_descriptor_stop_no_node() {
    // A client that says nothing is let go only after this time: it is to make room before.
    let settings = [("SNAPSHOT_EVERY", "50"), ("HEADER_TIMEOUT", "10m"), ("LOG", "info")];
    let mut members = Members::new(3, &settings);
    members.nodes.iter_mut().for_each(|node| node.limit_descriptors(DESCRIPTORS));
    let mut members = members.start();
    members.nodes[0].wait_for_log("MAX_CONNECTIONS=10000 is more than");
    let connect = |node: &Process| -> Vec<TcpStream> {
        (0..ROOM + 40).map(|_| TcpStream::connect(node.addr()).unwrap()).collect()
    };
    let mut idle: Vec<Vec<TcpStream>> = members.nodes.iter().map(connect).collect();
    let is_full = |node: &Process| match node.log().matches("are in use").count() {
        0 => Err(node.log()),
        _ => Ok(()),
    };
    members.nodes.iter().for_each(|node| until("the node is full", || is_full(node)));
    let mut number = 0;
    let mut write_until = |members: &Members, node: usize, index: u64| {
        let mut client = Client::new(members.nodes[node].addr(), TIME_LIMIT);
        until("writes and snapshots go on", || {
            for _ in 0..10 {
                number += 1;
                write_on(&mut client, number)?;
            }
            match snapshot_index(&mut client)? {
                reached if reached > index => Ok(()),
                reached => Err(format!("the snapshot is at {reached}, after {number} writes")),
            }
        });
    };
    members.all().into_iter().for_each(|node| write_until(&members, node, 50));

    // One that comes back has to reach the others, and they it, though all are full.
    let leader = members.leader();
    members.kill(&[leader]);
    let other = (leader + 1) % 3;
    idle[leader].clear();
    for node in members.all().into_iter().filter(|node| *node != leader) {
        let more = connect(&members.nodes[node]);
        idle[node].extend(more);
    }
    write_until(&members, other, 100);
    members.restart(&[leader]);
    until("the member is back", || {
        write_on(&mut Client::new(members.nodes[leader].addr(), TIME_LIMIT), 1_000_000)
    });
    members.converged(&members.all());
    for node in &members.nodes {
        let log = node.log();
        assert!(log.matches("are in use").count() <= 2, "it is told once a minute: {log}");
        assert!(!log.contains("Too many open files"), "{log}");
    }
}

/// Keeps out a cluster without a leader for as long as clients that are at work hold every connection.
#[test]
fn watches_on_every_connection_leave_room_for_other_nodes() {
    let mut members = Members::started(3, &[("MAX_CONNECTIONS", "32")]);
    let leader = members.leader();
    let watch = |node: &Process| -> Vec<TcpStream> {
        let open = |_| {
            let mut stream = TcpStream::connect(node.addr()).unwrap();
            stream.write_all(b"GET /watch?key=k HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
            stream
        };
        (0..32).map(open).collect()
    };
    let mut watches: Vec<Vec<TcpStream>> = members.nodes.iter().map(watch).collect();
    for of_node in &mut watches {
        // Any of the late ones may get the place of an idle connection. The others are told that there is none.
        of_node.retain_mut(|stream| {
            let mut begun = [0; 12];
            stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
            stream.read_exact(&mut begun).unwrap();
            let begun = String::from_utf8_lossy(&begun);
            assert!(begun == "HTTP/1.1 200" || begun == "HTTP/1.1 503", "{begun}");
            begun == "HTTP/1.1 200"
        });
        assert!((1..=24).contains(&of_node.len()), "{} watches, although 8 places are kept", of_node.len());
    }
    members.kill(&[leader]);
    let other = (leader + 1) % 3;
    // A place for the one who writes.
    watches[other].remove(0);
    until("the others have a new leader", || {
        write_on(&mut Client::new(members.nodes[other].addr(), TIME_LIMIT), 1)
    });
}

#[test]
fn reads_that_wait_in_raft_mode_have_a_limit() {
    let settings = [("MAX_WAITING_READS", "2"), ("READ_TIMEOUT", "60s")];
    let members = Members::started(1, &settings);
    let node = &members.nodes[0];
    let (send, answers) = std::sync::mpsc::channel::<(u16, Value)>();
    for _ in 0..3 {
        let (send, addr) = (send.clone(), node.addr());
        std::thread::spawn(move || {
            let mut client = Client::new(addr, TIME_LIMIT * 3);
            let answer = client.send("GET", "/read?key=k&min_version=3", None).unwrap();
            send.send((answer.status, answer.body)).unwrap();
        });
    }
    let (status, body) = answers.recv_timeout(TIME_LIMIT).unwrap();
    assert_eq!((status, &body["error"], &body["reason"]), (503, &json!("unavailable"), &json!("overloaded")));
    assert!(body["message"].as_str().unwrap().contains("MAX_WAITING_READS (2)"), "{body}");
    // Other reads that would wait are refused as well, and what waits for nothing is answered.
    for query in ["consistency=linearizable", "min_version=1", "quorum=1"] {
        assert_eq!(
            node.get(&format!("/read?key=k&{query}")).unwrap().body["reason"],
            "overloaded",
            "{query}"
        );
    }
    assert_eq!(node.get("/read?key=k&consistency=local").unwrap().status, 404);
    for number in 1..=3 {
        assert_eq!(node.post("/write", &json!({"key": "k", "value": number})).unwrap().status, 200);
    }
    for _ in 0..2 {
        let (status, body) = answers.recv_timeout(TIME_LIMIT).unwrap();
        assert_eq!((status, &body["value"]), (200, &json!(3)));
    }
    until("the places are free again", || match node.get("/read?key=k&consistency=linearizable")?.status {
        200 => Ok(()),
        status => Err(status.to_string()),
    });
}

/// Reads until the response has `end`.
fn read_through(stream: &mut TcpStream, end: &str) -> String {
    let (mut text, mut buffer) = (String::new(), vec![0; 1 << 16]);
    while !text.contains(end) {
        let count = stream.read(&mut buffer).unwrap();
        assert!(count > 0, "{end} is missing in {text}");
        text += &String::from_utf8_lossy(&buffer[..count]);
    }
    text
}

/// A second line is the body.
fn ask_on(stream: &mut TcpStream, request: &str) {
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    let (request, body) = request.split_once('\n').unwrap_or((request, ""));
    let head = format!("{request} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all((head + body).as_bytes()).unwrap();
}

/// Keeps out a renewal that waits for every listing before it, also on a connection that has done bulk work itself.
/// Shows G29.
#[test]
fn a_small_request_overtakes_a_crowd_of_listings() {
    const CROWD: usize = 100;
    let cluster = Cluster::start(1, 1, &[("CONSUL_API", "1"), ("MAX_MISSED_HEARTBEATS", "100")]);
    let leader = &cluster.nodes[0];
    for nth in 0..10 {
        leader.write("", &format!("tree/{nth}"), "x".repeat(4_000));
    }
    for listing in [
        "GET /data?prefix=tree/",
        "GET /watch?prefix=tree/&initial=true",
        "GET /v1/kv/tree/?recurse&stale",
        concat!("PUT /v1/txn\n", r#"[{"KV":{"Verb":"get-tree","Key":"tree/"}}]"#),
    ] {
        leader.write("", "tree/0-marker", 1);
        let connect = |_| {
            let mut stream = TcpStream::connect(leader.addr()).unwrap();
            ask_on(&mut stream, "GET /data?prefix=tree/");
            read_through(&mut stream, "\r\n0\r\n\r\n");
            stream
        };
        let (mut crowd, mut bystander) = (Vec::from_iter((0..CROWD).map(connect)), connect(0));
        // So that it finds all requests at once, in this order.
        leader.freeze();
        crowd.iter_mut().for_each(|stream| ask_on(stream, listing));
        ask_on(&mut bystander, "DELETE /kv/tree/0-marker");
        leader.thaw();
        let listed = crowd.iter_mut().map(|stream| read_through(stream, "tree/9"));
        let earlier =
            listed.filter(|listed| listed.split("tree/9").next().unwrap().contains("marker")).count();
        assert!(earlier < CROWD / 2, "{earlier} of {listing} came first");
        read_through(&mut bystander, "success");
    }
    assert!(leader.metric(r#"quorate_turn_wait_seconds_count{queue="bulk"}"#) > 0.0);
}

/// Shows G29.
#[test]
fn clients_that_do_not_read_hold_no_turn() {
    let cluster = Cluster::start(1, 1, &[("WRITE_TIMEOUT", "20s")]);
    let (leader, value) = (&cluster.nodes[0], "x".repeat(1_000_000));
    leader.write("", "large", &value);
    let stall = |_| {
        let mut stream = TcpStream::connect(leader.addr()).unwrap();
        (0..16).for_each(|_| ask_on(&mut stream, "GET /read?key=large"));
        stream.read_exact(&mut [0]).unwrap();
        stream
    };
    let _stalled = Vec::from_iter((0..20).map(stall));
    assert_eq!(leader.try_write("", "other", &value).ok()["value"], value);
    assert_eq!(leader.get("/read?key=other").unwrap().ok()["value"], value);
}

/// Eight listings fill the lane twice, so each of their pages would queue.
/// Shows G29.
#[test]
fn a_listing_that_has_begun_does_not_queue_again() {
    const LISTINGS: usize = 8;
    let cluster = Cluster::start(1, 1, &[("MAX_MISSED_HEARTBEATS", "100")]);
    let leader = &cluster.nodes[0];
    for nth in 0..200 {
        let put = |key| json!({"op": "write", "key": format!("{}/{nth}/{key}", nth % 3), "value": 1});
        leader.post("/txn", &json!({"then": Vec::from_iter((0..100).map(put))})).unwrap().ok();
    }
    let queued = || leader.metric(r#"quorate_turn_wait_seconds_count{queue="bulk"}"#) as usize;
    for (request, end) in [
        ("GET /data", r#""count":20000"#),
        ("GET /data?prefix=0/", r#""count":6700"#),
        ("GET /watch?initial=true", "event: synced"),
    ] {
        let (before, connect) = (queued(), |_| TcpStream::connect(leader.addr()).unwrap());
        let mut streams = Vec::from_iter((0..LISTINGS).map(connect));
        leader.freeze();
        streams.iter_mut().for_each(|stream| ask_on(stream, request));
        leader.thaw();
        streams.iter_mut().for_each(|stream| drop(read_through(stream, end)));
        let queued = queued() - before;
        assert!(queued <= 3 * LISTINGS, "{request} has queued {queued} times");
    }
}

/// Shows G29.
#[test]
fn a_small_request_overtakes_readers_of_the_log() {
    const CROWD: usize = 50;
    let cluster = Cluster::start(1, 1, &[("MAX_MISSED_HEARTBEATS", "100")]);
    let leader = &cluster.nodes[0];
    let connect = |_| {
        let mut stream = TcpStream::connect(leader.addr()).unwrap();
        ask_on(&mut stream, "GET /api/logs");
        read_through(&mut stream, "]}");
        stream
    };
    let (mut crowd, mut bystander) = (Vec::from_iter((0..CROWD).map(connect)), connect(0));
    leader.freeze();
    crowd.iter_mut().for_each(|stream| ask_on(stream, "GET /api/logs"));
    ask_on(&mut bystander, "PUT /kv/marker\n1");
    leader.thaw();
    let pages = crowd.iter_mut().map(|stream| read_through(stream, "]}"));
    let earlier = pages.filter(|page| !page.contains("marker")).count();
    assert!(earlier < CROWD / 2, "{earlier} came first");
}

/// Keeps out a page of one line that queued behind thousands of watchers.
/// Shows G29.
#[test]
fn only_large_pages_queue_as_bulk_work() {
    const CROWD: usize = 40;
    let check = |node: &Process| {
        let queued = || node.metric(r#"quorate_turn_wait_seconds_count{queue="bulk"}"#);
        let is_bulk = |target: &str| {
            let connect = |_| {
                let mut stream = TcpStream::connect(node.addr()).unwrap();
                ask_on(&mut stream, "GET /read?key=k");
                read_through(&mut stream, "}");
                stream
            };
            let mut crowd = Vec::from_iter((0..CROWD).map(connect));
            let request = format!("GET {target} HTTP/1.0\r\n\r\n");
            let before = queued();

            node.freeze();
            crowd.iter_mut().for_each(|stream| stream.write_all(request.as_bytes()).unwrap());
            node.thaw();
            for response in crowd.iter_mut().map(text_of) {
                assert!(response.starts_with("HTTP/1.0 200"), "{target}: {response}");
            }
            queued() > before
        };

        for _ in 0..110 {
            node.post("/lease", &json!({"ttl": "1h"})).unwrap().ok();
        }
        let row = format!("/predict/rows?version={}", node.write("?trace=true", "k", 1));
        assert_eq!(["/api/logs?limit=1", "/leases?limit=10", &row].map(is_bulk), [false; 3]);
        assert_eq!(["/api/logs", "/leases", "/predict/rows"].map(is_bulk), [true; 3]);

        node.write_eventually("large", "x".repeat(20_000));
        assert!(is_bulk("/api/logs?limit=1"));
    };
    check(&Cluster::start(1, 1, &[("MAX_MISSED_HEARTBEATS", "100")]).nodes[0]);
    check(&Members::started(1, &[]).nodes[0]);
}
