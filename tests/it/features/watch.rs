//! Watches over real sockets, in both modes: what readers see when they begin, come back, are slow, or lose their node.

mod contact;
mod histories;
mod resuming;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::load::SetOnDrop;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, until};

/// An event as it came.
#[derive(Clone, Debug, PartialEq)]
struct Event {
    id: Option<u64>,
    name: String,
    data: Value,
}

/// Reads a head. Returns the status, and the length of the body if it says one.
fn read_head(stream: &mut impl BufRead) -> (u16, usize) {
    let (mut status, mut length) = (0, 0);
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        if let Some(rest) = line.strip_prefix("HTTP/1.1 ") {
            status = rest[..3].parse().unwrap();
        }
        if let Some(bytes) = line.strip_prefix("content-length: ") {
            length = bytes.trim().parse().unwrap();
        }
        if line == "\r\n" {
            return (status, length);
        }
    }
}

/// A stream of events.
struct Events {
    stream: BufReader<TcpStream>,
    text: String,
}

impl Events {
    /// Opens a stream, or returns the status and the body of a refusal. Only one that resumes has a connection of its own from the
    /// start: a node serves the two kinds in different ways.
    fn try_open(node: &Process, query: &str, last_id: Option<u64>) -> Result<Events, (u16, Value)> {
        let stream = TcpStream::connect(node.addr()).unwrap();
        stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        let mut stream = BufReader::new(stream);
        let mut ask = |target: &str, headers: &str| {
            let request = format!("GET {target} HTTP/1.1\r\nhost: x\r\n{headers}\r\n");
            stream.get_mut().write_all(request.as_bytes()).unwrap();
            let (status, length) = read_head(&mut stream);
            let mut body = vec![0; length];
            stream.read_exact(&mut body).unwrap();
            (status, body)
        };
        let last_id = last_id.map(|id| format!("last-event-id: {id}\r\n"));
        if last_id.is_none() {
            ask("/health", "");
        }
        match ask(&format!("/watch?{query}"), &last_id.unwrap_or_default()) {
            (200, _) => Ok(Events { stream, text: String::new() }),
            (status, body) => Err((status, serde_json::from_slice(&body).unwrap())),
        }
    }

    fn open(node: &Process, query: &str, last_id: Option<u64>) -> Events {
        Events::try_open(node, query, last_id).unwrap_or_else(|refused| panic!("{query}: {refused:?}"))
    }

    /// Appends the next chunk of the body. Returns whether there was one.
    fn read_chunk(&mut self) -> bool {
        let mut size = String::new();
        if !matches!(self.stream.read_line(&mut size), Ok(1..)) {
            return false;
        }
        let size = usize::from_str_radix(size.trim(), 16).unwrap();
        let mut chunk = vec![0; size + 2];
        if self.stream.read_exact(&mut chunk).is_err() || size == 0 {
            return false;
        }
        self.text.push_str(std::str::from_utf8(&chunk[..size]).unwrap());
        true
    }

    fn read(&mut self, count: usize) -> Vec<Event> {
        self.by_ref().take(count).collect()
    }
}

impl Iterator for Events {
    type Item = Event;

    /// The next event with data.
    fn next(&mut self) -> Option<Event> {
        let begun = Instant::now();
        loop {
            assert!(begun.elapsed() < TIME_LIMIT, "only keep-alives come");
            let Some(end) = self.text.find("\n\n") else {
                if self.read_chunk() {
                    continue;
                }
                return None;
            };
            let event: String = self.text.drain(..end + 2).collect();
            let (mut id, mut name, mut data) = (None, String::new(), Vec::new());
            for line in event.lines() {
                match line.split_once(": ") {
                    Some(("id", text)) => id = Some(text.parse().unwrap()),
                    Some(("event", text)) => name = text.to_owned(),
                    Some(("data", text)) => data.push(text),
                    _ => {}
                }
            }
            if !data.is_empty() {
                return Some(Event { id, name, data: serde_json::from_str(&data.join("\n")).unwrap() });
            }
        }
    }
}

/// Settings with which anybody may set faults and take backups.
const FAULTS: [(&str, &str); 2] = [("ALLOW_FAULTS", "1"), ("CLUSTER_TOKEN", "")];

fn set_fault(from: &Process, to: &Process, fault: &str) {
    let target = format!("/faults/{}", to.health()["node_id"].as_str().unwrap());
    let (status, body) = from.text("PUT", &target, Some(fault));
    assert_eq!(status, 200, "{body}");
}

/// Sends a request with these header lines. Returns the status and the whole response.
fn request(node: &Process, method: &str, target: &str, headers: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(node.addr()).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    stream.write_all(format!("{method} {target} HTTP/1.0\r\n{headers}\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response)
}

fn store(node: &Process, target: &str, body: &Value) -> u64 {
    let answer = node.post(target, body).unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body["version"].as_u64().unwrap()
}

fn put_event(key: &str, value: impl Into<Value>, version: u64) -> Event {
    let data = json!({"key": key, "value": value.into(), "version": version});
    Event { id: Some(version), name: "put".into(), data }
}

/// What every node must show, whatever the mode.
fn check_watches(cluster: &Cluster, writer: usize) {
    let writer = &cluster.nodes[writer];
    let versions: Vec<u64> =
        ["b", "app/2", "app/1", "app"].iter().map(|key| writer.write("", key, *key)).collect();
    writer.write("", "app/gone", 1);
    let deleted = store(writer, "/delete", &json!({"key": "app/gone"}));

    let mut streams: Vec<(Events, Events)> = Vec::new();
    for node in &cluster.nodes {
        node.get(&format!("/read?key=app&min_version={deleted}")).unwrap();
        let mut all = Events::open(node, "prefix=app&initial=true", None);
        let there = all.read(4);
        let wanted = [("app", 3), ("app/1", 2), ("app/2", 1)];
        let wanted = wanted.map(|(key, nth)| Event { id: None, ..put_event(key, key, versions[nth]) });
        assert_eq!(there[..3], wanted);
        assert_eq!((&*there[3].name, there[3].id), ("synced", Some(deleted)));
        assert_eq!(there[3].data, json!({"version": deleted, "history_id": node.health()["history_id"]}));
        streams.push((all, Events::open(node, "key=app", None)));
    }
    let text = "line\nbreak";
    let expected = [
        put_event("app/1", text, writer.write("", "app/1", text)),
        put_event("app", 3, writer.write("", "app", 3)),
        {
            writer.write("", "b", "not wanted");
            let version = store(writer, "/delete", &json!({"key": "app/2"}));
            let data = json!({"key": "app/2", "version": version, "reason": "deleted"});
            Event { id: Some(version), name: "delete".into(), data }
        },
        put_event("app", 4, writer.write("", "app", 4)),
    ];
    for (all, one) in &mut streams {
        assert_eq!(all.read(4), expected);
        assert_eq!(one.read(2), [expected[1].clone(), expected[3].clone()]);
    }
    // A client may go on at any other node.
    for node in &cluster.nodes {
        let mut rest = Events::open(node, "prefix=app&initial=true", expected[0].id);
        assert_eq!(rest.read(3), expected[1..]);
        let from = format!("prefix=app&from={}", expected[1].id.unwrap());
        assert_eq!(Events::open(node, &from, None).read(2), expected[2..]);
        // The header wins.
        assert_eq!(Events::open(node, &from, expected[2].id).read(1), expected[3..]);
        check_polls(node, writer);
    }
}

/// One answer at a time.
fn check_polls(node: &Process, writer: &Process) {
    let poll = |query: &str| {
        let answer = node.get(&format!("/watch?{query}")).unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.body
    };
    let prefix = format!("poll{}", node.addr().port());
    let none = poll(&format!("prefix={prefix}&wait=1ms"));
    assert_eq!(none["events"], json!([]));
    let begun = Instant::now();
    thread::scope(|threads| {
        let waiting = threads.spawn(|| poll(&format!("prefix={prefix}&wait=5m&from={}", none["version"])));
        let key = format!("{prefix}/1");
        let first = writer.write("", &key, [1]);
        let answer = waiting.join().unwrap();
        assert_eq!(answer["events"], json!([{"event": "put", "key": key, "value": [1], "version": first}]));
        let second = writer.write("", &key, 2);
        let answer = poll(&format!("prefix={prefix}&wait=5m&from={}", answer["version"]));
        assert_eq!(answer["events"][0]["version"], second, "{answer}");
        // From a version that is yet to come: it waits, and leaves out what comes before.
        let ahead = format!("prefix={prefix}&from={}", second + 1);
        let none = poll(&format!("{ahead}&wait=1ms"));
        assert_eq!((&none["events"], &none["version"]), (&json!([]), &json!(second + 1)));
        let waiting = threads.spawn(move || poll(&format!("{ahead}&wait=5m")));
        let [_, last] = [3, 4].map(|value| writer.write("", &key, value));
        let answer = waiting.join().unwrap();
        assert_eq!(answer["events"], json!([{"event": "put", "key": key, "value": 4, "version": last}]));
    });
    assert!(begun.elapsed() < TIME_LIMIT);
}

#[test]
fn every_node_shows_every_change_in_quorum_mode() {
    check_watches(&Cluster::start(2, 1, &[]), 0);
}

#[test]
fn every_node_shows_every_change_in_raft_mode() {
    let members = Members::started(3, &[]);
    check_watches(&members, (members.leader() + 1) % 3);
}

/// Keeps out a watch that shows what a dying leader takes along.
/// Shows G14.
#[test]
fn a_change_is_shown_once_it_cannot_vanish() {
    let cluster = Cluster::start(3, 2, &[("WRITE_TIMEOUT", "500ms")]);
    let leader = &cluster.nodes[0];
    let version = leader.write("", "k", 1);
    let mut streams: Vec<Events> = cluster.nodes[..2]
        .iter()
        .map(|node| {
            node.get(&format!("/read?key=k&min_version={version}")).unwrap();
            let mut events = Events::open(node, "initial=true", None);
            assert_eq!(events.read(2)[1].name, "synced");
            events
        })
        .collect();
    cluster.nodes[2..].iter().for_each(Process::freeze);
    let answer = leader.post("/write", &json!({"key": "k", "value": 2})).unwrap();
    assert_eq!((answer.status, &answer.body["acks"]), (504, &json!(1)), "{answer:?}");
    let pending = answer.body["version"].as_u64().unwrap();
    for node in &cluster.nodes[..2] {
        assert_eq!(node.get("/read?key=k").unwrap().body["value"], 2, "a plain read shows it");
        let answer = node.get(&format!("/watch?key=k&from={version}&wait=300ms")).unwrap();
        assert_eq!(answer.body["events"], json!([]), "a watch does not");
    }
    cluster.nodes[2..].iter().for_each(Process::thaw);
    for events in &mut streams {
        assert_eq!(events.next(), Some(put_event("k", 2, pending)));
    }
}

const SMALL_BUFFER: [(&str, &str); 1] = [("WATCH_BUFFER_BYTES", "1MiB")];

fn check_slow_reader(reader: &Process, writer: &Process) {
    let mut events = Events::open(reader, "prefix=large", None);
    // More than the sockets take.
    let text = "x".repeat(1_000_000);
    let versions: Vec<u64> = (0..30).map(|nth| writer.write("", &format!("large/{nth}"), &*text)).collect();
    let mut seen: Vec<u64> = Vec::new();
    let last = loop {
        let event = events.next().expect("it says that it ends");
        match &*event.name {
            "put" => seen.push(event.id.unwrap()),
            "lagged" => break event.data["last"].as_u64().unwrap(),
            other => panic!("{other}"),
        }
    };
    assert_eq!(events.next(), None);
    assert!(seen.len() < versions.len() && seen.last() == Some(&last), "{seen:?}, {last}");
    let rest = Events::open(reader, "prefix=large", Some(last)).read(versions.len() - seen.len());
    seen.extend(rest.into_iter().filter_map(|event| event.id));
    assert_eq!(seen, versions);
}

#[test]
fn a_slow_reader_resumes_where_it_was_in_quorum_mode() {
    let cluster = Cluster::start(1, 1, &SMALL_BUFFER);
    check_slow_reader(&cluster.nodes[0], &cluster.nodes[0]);
}

#[test]
fn a_slow_reader_resumes_where_it_was_in_raft_mode() {
    let members = Members::started(3, &SMALL_BUFFER);
    let leader = members.leader();
    check_slow_reader(&members.nodes[(leader + 1) % 3], &members.nodes[leader]);
}

/// Small writes overtake the watchers, whose sockets have room for all of them.
fn check_queued_readers(node: &Process) {
    const WRITES: usize = 40;
    let mut crowd = Vec::from_iter((0..300).map(|_| Events::open(node, "key=k", None)));
    let mut writer = TcpStream::connect(node.addr()).unwrap();
    let write = format!("PUT /kv/k HTTP/1.1\r\nhost: x\r\ncontent-length: 600\r\n\r\n{}", "x".repeat(600));
    writer.write_all(write.repeat(WRITES).as_bytes()).unwrap();
    for events in &mut crowd {
        let versions = Vec::from_iter(events.read(WRITES).into_iter().map(|event| event.id));
        assert_eq!(versions, Vec::from_iter((1..=WRITES as u64).map(Some)));
    }
}

#[test]
fn readers_that_wait_for_their_turn_are_not_cut_off() {
    let settings = [("WATCH_BUFFER_BYTES", "1KiB")];
    check_queued_readers(&Cluster::start(1, 1, &settings).nodes[0]);
    check_queued_readers(&Members::started(1, &settings).nodes[0]);
}

/// A stream that shows nothing says how far it is: its reader could otherwise come back with a version that is not kept any more.
/// And nobody would notice a client that has left, if a long wait gave no sign of life.
fn check_keep_alive(reader: &Process, writer: &Process) {
    let begun = Instant::now();
    thread::scope(|threads| {
        let waiting = threads.spawn(|| reader.text("GET", "/watch?key=quiet&wait=16s", None));
        let mut events = Events::open(reader, "key=quiet", None);
        let version = writer.write("", "other", 1);
        while !events.text.contains("keep-alive") {
            assert!(events.read_chunk(), "{}", events.text);
        }
        assert!(begun.elapsed() >= Duration::from_secs(15), "{:?}", begun.elapsed());
        assert_eq!(events.text, format!("id: 0\nretry: 1000\n\nid: {version}\n: keep-alive\n\n"));
        let (status, text) = waiting.join().unwrap();
        assert_eq!((status, &text[..3]), (200, " {\""));
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["events"], json!([]));
    });
}

#[test]
fn a_quiet_watch_gives_signs_of_life_in_quorum_mode() {
    let cluster = Cluster::start(1, 1, &[]);
    check_keep_alive(&cluster.nodes[1], &cluster.nodes[0]);
}

#[test]
fn a_quiet_watch_gives_signs_of_life_in_raft_mode() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    check_keep_alive(&members.nodes[(leader + 1) % 3], &members.nodes[leader]);
}

/// A node with `WATCH_HISTORY_BYTES=4KiB` has forgotten the first changes, says so, and has all from `first` on.
fn check_purged(reader: &Process, writer: &Process) {
    let versions: Vec<u64> = (0..100).map(|value| writer.write("", "k", value)).collect();
    reader.get(&format!("/read?key=k&min_version={}", versions[99])).unwrap();
    let (status, answer) = Events::try_open(reader, "", Some(versions[0])).err().unwrap();
    assert_eq!((status, &answer["error"]), (410, &json!("purged")));
    let first = answer["first"].as_u64().unwrap();
    assert!(first > versions[1] && first <= versions[99], "{answer}");
    let polled = reader.get(&format!("/watch?from={}&wait=1s", versions[0])).unwrap();
    assert_eq!((polled.status, &polled.body["first"]), (410, &json!(first)));
    let rest =
        Events::open(reader, &format!("from={}", first - 1), None).read((versions[99] + 1 - first) as usize);
    assert_eq!(rest.last(), Some(&put_event("k", 99, versions[99])));
}

#[test]
fn changes_that_are_not_kept_are_gone_in_raft_mode() {
    let members = Members::started(3, &[("WATCH_HISTORY_BYTES", "4KiB")]);
    let leader = members.leader();
    check_purged(&members.nodes[(leader + 1) % 3], &members.nodes[leader]);
}

#[test]
fn changes_that_are_not_kept_any_more_are_gone() {
    let settings = [("WATCH_HISTORY_BYTES", "4KiB"), ("MAX_WATCHES", "2")];
    let cluster = Cluster::start(1, 1, &settings);
    let leader = &cluster.nodes[0];
    check_purged(leader, leader);

    let mut open = Vec::new();
    until("the watches above are over", || {
        // A stream notices that its reader has left when it sends something.
        leader.write("", "k", 0);
        open.push(Events::try_open(leader, "", None).map_err(|refused| format!("{refused:?}"))?);
        if open.len() == 2 { Ok(()) } else { Err("there is one".to_owned()) }
    });
    let (status, answer) = Events::try_open(leader, "", None).err().unwrap();
    assert_eq!((status, &answer["reason"]), (503, &json!("overloaded")));
    drop(open);

    for (query, expected) in [
        ("key=a&prefix=b", "exclude"),
        ("key=", "empty"),
        ("from=-1", "whole number"),
        ("from=1&initial=true", "exclude"),
        ("initial=true&wait=1s", "leave wait out"),
        ("wait=11m", "at most 10m"),
        ("wait=soon", "wait"),
        ("keys=a", "unknown"),
    ] {
        let (status, answer) = Events::try_open(leader, query, None).err().unwrap();
        assert_eq!(status, 400, "{query}");
        assert!(answer["message"].as_str().unwrap().contains(expected), "{query}: {answer}");
    }
}

/// Keeps out a watch that misses, repeats or reorders changes when their leader dies.
/// Shows G14.
#[test]
fn watches_at_survivors_miss_nothing_when_leaders_die() {
    let mut members = Members::started(3, &[]);
    let (is_over, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let wait_for_writes = || {
        let goal = count.load(Ordering::Relaxed) + 20;
        until("writes succeed", || {
            (count.load(Ordering::Relaxed) >= goal).then_some(()).ok_or_else(String::new)
        });
    };
    let mut written = Vec::new();
    for round in 0..3 {
        let leader = members.leader();
        let survivors: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        let mut streams: Vec<Events> =
            survivors.iter().map(|node| Events::open(&members.nodes[*node], "prefix=k", None)).collect();
        is_over.store(false, Ordering::Relaxed);
        let (killed, others): (Vec<_>, Vec<_>) =
            members.nodes.iter_mut().enumerate().partition(|(node, _)| *node == leader);
        let mut round_written: Vec<(u64, u64)> = thread::scope(|threads| {
            let writers: Vec<_> = others
                .iter()
                .map(|(nth, node)| {
                    let (is_over, count) = (&is_over, &count);
                    threads.spawn(move || {
                        let mut written = Vec::new();
                        for value in 0_u64.. {
                            let key = format!("k{nth}");
                            let value = round * 1_000_000 + value;
                            written.push((node.write("", &key, value), value));
                            count.fetch_add(1, Ordering::Relaxed);
                            if is_over.load(Ordering::Relaxed) {
                                return written;
                            }
                        }
                        written
                    })
                })
                .collect();
            let end = SetOnDrop(&is_over);
            wait_for_writes();
            for (_, node) in killed {
                node.kill();
            }
            wait_for_writes();
            drop(end);
            writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
        });
        round_written.sort_unstable();
        assert!(round_written.len() > 10, "{}", round_written.len());
        for events in &mut streams {
            let seen = events.read(round_written.len()).into_iter();
            let seen: Vec<(u64, u64)> =
                seen.map(|event| (event.id.unwrap(), event.data["value"].as_u64().unwrap())).collect();
            assert_eq!(seen, round_written);
        }
        written.extend(round_written);
        members.restart(&[leader]);
        members.wait_voters(3);
    }
    // One that was restarted has what came since its snapshot.
    let first = written[0].0;
    for node in &members.nodes {
        let seen = Events::open(node, &format!("prefix=k&from={}", first - 1), None).read(written.len());
        let seen: Vec<u64> = seen.into_iter().filter_map(|event| event.id).collect();
        assert_eq!(seen, written.iter().map(|(version, _)| *version).collect::<Vec<_>>());
    }
}

/// Stops a node with `SHUTDOWN_TIMEOUT=20s` that has open watches.
fn check_stop(node: &mut Process) {
    let mut streams: Vec<Events> = (0..20).map(|_| Events::open(node, "", None)).collect();
    let begun = Instant::now();
    thread::scope(|threads| {
        let polling = threads.spawn(|| node.get("/watch?key=k&wait=5m"));
        node.write("", "other", 1);
        assert!(streams.iter_mut().all(|events| events.next().is_some()));
        node.terminate();
        // Either it was answered, or the node did not take it any more.
        if let Ok(answer) = polling.join().unwrap() {
            assert_eq!(answer.body["events"], json!([]));
        }
    });
    assert!(node.exit().success());
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    assert!(streams.iter_mut().all(|events| events.next().is_none()));
}

#[test]
fn open_watches_do_not_hold_up_a_stop() {
    let patient = [("SHUTDOWN_TIMEOUT", "20s")];
    check_stop(&mut Cluster::start(1, 1, &patient).nodes[0]);
    let mut members = Members::started(3, &patient);
    let leader = members.leader();
    check_stop(&mut members.nodes[leader]);
}
