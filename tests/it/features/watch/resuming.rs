//! Clients that begin with a listing, or lose their connection before the first change.

use std::collections::BTreeMap;

use super::*;

const BROWSER: &str = "accept: text/event-stream\r\naccept-language: en\r\n";

impl Events {
    /// The text up to the end of the first block.
    fn first_block(&mut self) -> String {
        while !self.text.contains("\n\n") {
            assert!(self.read_chunk(), "{}", self.text);
        }
        self.text.split_inclusive("\n\n").next().unwrap().to_owned()
    }
}

fn check_reconnects(reader: &Process, writer: &Process) {
    // More than one page of a listing.
    let text = "x".repeat(40_000);
    let versions: Vec<u64> = (0..6).map(|nth| writer.write("", &format!("k{nth}"), &*text)).collect();
    let version = versions[5];
    Events::open(reader, "key=k5", Some(version - 1)).next().unwrap();

    let preamble = format!("id: {version}\nretry: 1000\n\n");
    assert_eq!(Events::open(reader, "prefix=k", None).first_block(), preamble);
    let missed = writer.write("", "k0", 1);
    let mut resumed = Events::open(reader, "prefix=k&initial=true", Some(version));
    assert_eq!(resumed.first_block(), preamble);
    assert_eq!(resumed.next(), Some(put_event("k0", 1, missed)));

    // Nothing before `synced` has an id, so a client that is cut off gets the whole listing again.
    for count in [3, 6] {
        let mut listing = Events::open(reader, "prefix=k&initial=true", None);
        assert_eq!(listing.first_block(), "retry: 1000\n\n");
        for (nth, event) in listing.read(count).into_iter().enumerate() {
            assert_eq!((event.id, &event.data["key"]), (None, &json!(format!("k{nth}"))));
        }
    }
}

/// Keeps out a browser that reconnects without an id, and misses the changes in between.
/// Shows G14.
#[test]
fn a_stream_has_an_id_before_its_first_change() {
    let cluster = Cluster::start(1, 1, &[]);
    check_reconnects(&cluster.nodes[1], &cluster.nodes[0]);
    drop(cluster);
    let members = Members::started(2, &[]);
    check_reconnects(&members.nodes[1], &members.nodes[0]);
}

/// Expects that a browser gets a stream that ends, and any other client 503.
fn expect_retry(node: &Process, target: &str, reason: &str) {
    for (header, preamble) in [("", ""), ("last-event-id: 7\r\n", "id: 7\n")] {
        let (status, response) = request(node, "GET", target, &format!("{BROWSER}{header}"));
        let (headers, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(status == 200 && headers.contains("content-type: text/event-stream"), "{response}");
        let error = body.strip_prefix(&format!("{preamble}retry: 1000\n\nevent: unavailable\ndata: "));
        let error = error.and_then(|error| error.strip_suffix("\n\n")).unwrap_or_else(|| panic!("{body}"));
        assert_eq!(serde_json::from_str::<Value>(error).unwrap()["reason"], reason);
    }
    for headers in BROWSER.split_inclusive('\n') {
        assert_eq!(request(node, "GET", target, headers).0, 503, "{headers}");
    }
}

/// Keeps out an `EventSource` that one 503 closes for good.
#[test]
fn a_browser_is_made_to_retry_and_other_clients_get_503() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let blank = cluster.add_follower(&[]);
    let blank = &cluster.nodes[blank];
    until("it listens", || blank.get("/health"));
    expect_retry(blank, "/watch?key=k", "incomplete");
    assert_eq!(request(blank, "GET", "/watch?keys=k", BROWSER).0, 400);

    let leader = &cluster.nodes[0];
    let _streams = [(); 32].map(|()| begin_stream(leader, "/api/events"));
    expect_retry(leader, "/api/events", "overloaded");
}

#[test]
fn a_browser_is_made_to_retry_when_all_connections_are_taken() {
    let cluster = Cluster::start(1, 1, &[("MAX_CONNECTIONS", "32")]);
    let leader = &cluster.nodes[0];
    let _streams = [(); 24].map(|()| begin_stream(leader, "/watch"));
    thread::scope(|threads| {
        let read = threads.spawn(|| request(leader, "GET", "/read?key=k", BROWSER));
        let (status, response) = request(leader, "GET", "/watch", BROWSER);
        assert!(status == 200 && response.contains("event: unavailable"), "{response}");
        assert_eq!(read.join().unwrap().0, 503);
    });
}

fn begin_stream(node: &Process, target: &str) -> BufReader<TcpStream> {
    let mut stream = BufReader::new(TcpStream::connect(node.addr()).unwrap());
    write!(stream.get_mut(), "GET {target} HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    assert_eq!(read_head(&mut stream).0, 200);
    stream
}

/// The keys of `/data` with their versions, read in pages, and the `version` of the first page.
fn list(node: &Process) -> (BTreeMap<String, u64>, u64) {
    let (mut keys, mut version, mut after) = (BTreeMap::new(), None, String::new());
    loop {
        let page = node.get(&format!("/data?prefix=k&limit=50{after}")).unwrap().body;
        let first = *version.get_or_insert(page["version"].as_u64().unwrap());
        let entries = page["data"].as_object().unwrap().iter();
        keys.extend(entries.map(|(key, entry)| (key.clone(), entry["version"].as_u64().unwrap())));
        let Some(next) = page["next"].as_str() else { return (keys, first) };
        after = format!("&after={next}");
    }
}

/// Lists at every node amid writes, and then watches at the next one. Returns how many listings had a change above their version.
fn check_list_then_watch(nodes: &[Process]) -> usize {
    let mut listings = Vec::new();
    thread::scope(|threads| {
        // Each key is written once, so no later change hides one that is missed.
        let write = |writer: usize| {
            for nth in 0..12 {
                nodes[0].write("", &format!("k{writer}-{nth}"), nth);
                if nth % 3 == 2 {
                    store(&nodes[0], "/delete", &json!({"key": format!("k{writer}-{}", nth - 2)}));
                }
            }
        };
        let writers: Vec<_> = (0..8).map(|writer| threads.spawn(move || write(writer))).collect();
        while listings.is_empty() || !writers.iter().all(|writer| writer.is_finished()) {
            listings.extend(nodes.iter().map(list));
            thread::sleep(Duration::from_millis(10));
        }
    });
    let end = nodes[0].write("", "k-end", 0);
    let (expected, _) = list(&nodes[0]);
    let ahead = listings.iter().filter(|(keys, from)| keys.values().any(|version| version > from)).count();
    for (nth, (mut keys, from)) in listings.into_iter().enumerate() {
        for event in Events::open(&nodes[(nth + 1) % nodes.len()], "prefix=k", Some(from)) {
            let (key, version) = (event.data["key"].as_str().unwrap().to_owned(), event.id.unwrap());
            if event.name == "put" {
                keys.insert(key, version);
            } else {
                keys.remove(&key);
            }
            if version == end {
                break;
            }
        }
        assert_eq!(keys, expected, "listed at node {} at version {from}", nth % nodes.len());
    }
    ahead
}

/// Shows G14.
#[test]
fn a_watch_from_the_version_of_a_listing_misses_nothing_in_quorum_mode() {
    // Long delays: entries overtake one another, so followers have gaps.
    let cluster = Cluster::start(2, 1, &[("MIN_DELAY", "1us"), ("MAX_DELAY", "100ms")]);
    assert!(check_list_then_watch(&cluster.nodes) > 0, "no listing had a gap");
}

/// Shows G14.
#[test]
fn a_watch_from_the_version_of_a_listing_misses_nothing_in_raft_mode() {
    check_list_then_watch(&Members::started(3, &[]).nodes);
}

/// Keeps out a client that keeps writes which vanished with the leader: it had assigned the last version that `MAX_TAIL` allows.
#[test]
fn a_listing_of_writes_that_vanish_is_not_resumed() {
    let settings = [("MAX_TAIL", "2"), ("WRITE_TIMEOUT", "200ms"), ("MAX_MISSED_HEARTBEATS", "100")];
    let mut cluster = Cluster::start(1, 1, &[settings.as_slice(), &FAULTS].concat());
    set_fault(&cluster.nodes[0], &cluster.nodes[1], r#"{"cut":"both"}"#);
    for key in ["k1", "k2"] {
        assert_eq!(cluster.nodes[0].post("/write", &json!({"key": key, "value": 1})).unwrap().status, 504);
    }
    let (keys, version) = list(&cluster.nodes[0]);
    assert_eq!((keys.len(), version), (2, 2));
    cluster.kill(&[0]);
    cluster.restart(&[0]);
    cluster.wait_whole(0);
    for node in &cluster.nodes {
        assert_eq!(Events::try_open(node, "", Some(version)).err().map(|(status, _)| status), Some(410));
    }
}
