//! Clients that wait give their slots back when they leave or vanish, with and without TLS.

use std::io::Read;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use serde_json::Value;
use socket2::{SockFilter, SockRef};

use super::{Caller, Rest, Secured, read_until};
use crate::support::network::has_own_network;
use crate::support::processes::{Process, until};

/// Each takes a slot of `MAX_WATCHES`.
const WAITS: [&str; 3] = ["GET /watch?key=k&wait=10m", "GET /watch?key=k", "GET /v1/kv/k?index=1&wait=10m"];

/// Runs a check at a leader whose key `k` is at version 1.
fn with_and_without_tls(settings: &[(&str, &str)], check: impl Fn(&Process, &Caller)) {
    let settings = [&[("CONSUL_API", "1")], settings].concat();
    for has_tls in [false, true] {
        let mut secured = if has_tls { Secured::configured } else { Secured::new }("quorum", &settings);
        if !has_tls {
            secured.root = Caller::default();
        }
        secured.start();
        assert_eq!(secured.root.done(secured.node(0), "PUT /kv/k", "1")["version"], 1);
        check(secured.node(0), &secured.root);
    }
}

fn begin(node: &Process, caller: &Caller, request: &str) -> (TcpStream, Rest) {
    let socket = TcpStream::connect(node.addr()).unwrap();
    (socket.try_clone().unwrap(), caller.send(socket, request, "").unwrap())
}

fn wait_for_watches(node: &Process, caller: &Caller, count: usize) {
    until("the node has that many watches", || {
        let metrics = caller.ask(node, "GET /metrics", "").1;
        let open = metrics.lines().find_map(|line| line.strip_prefix("quorate_watches ")).unwrap();
        if open == format!("{count}.0") { Ok(()) } else { Err(format!("{open}, not {count}")) }
    });
}

/// Keeps out a closed long poll that holds its slot until its second keep-alive, and one that ends because its client has only closed
/// its sending side.
#[test]
fn a_closed_connection_frees_its_slot_before_any_keep_alive() {
    with_and_without_tls(&[], |node, caller| {
        let [(_, mut stream), (half_closed, mut poll)] =
            [WAITS[1], WAITS[0]].map(|request| begin(node, caller, request));
        half_closed.shutdown(Shutdown::Write).unwrap();
        let leaving = WAITS.map(|request| begin(node, caller, request));
        wait_for_watches(node, caller, 5);
        drop(leaving);
        wait_for_watches(node, caller, 2);
        caller.done(node, "PUT /kv/k", "2");
        assert!(!read_until(&mut stream, &["event: put"]).contains(": keep-alive"));
        let mut response = String::new();
        poll.read_to_string(&mut response).unwrap();
        let page: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(page["events"][0]["value"], 2);
    });
}

/// Keeps out a full receive buffer that is taken for a vanished client.
#[test]
#[ignore = "pauses for 8 s: run scripts/test_full.sh"]
fn a_watcher_that_pauses_reads_on_until_lagged() {
    with_and_without_tls(&[("HEADER_TIMEOUT", "2s")], |node, caller| {
        let (socket, mut stream) = begin(node, caller, WAITS[1]);
        SockRef::from(&socket).set_recv_buffer_size(128 << 10).unwrap();
        read_until(&mut stream, &["id: 1"]);
        let value = format!("{:?}", "x".repeat(200_000));
        for _ in 0..60 {
            caller.done(node, "PUT /kv/k", &value);
        }
        // Longer than a vanished client keeps its slot.
        std::thread::sleep(Duration::from_secs(8));
        let mut events = String::new();
        stream.read_to_string(&mut events).unwrap();
        assert!(events.contains("event: put") && events.contains("event: lagged"));
    });
}

/// Keeps out slots that stay taken until the kernel gives up, after a quarter of an hour.
#[test]
#[ignore = "needs ip and user namespaces: run scripts/test_full.sh"]
fn a_vanished_client_frees_its_slot_and_a_quiet_one_keeps_it() {
    // A packet filter on a TCP socket needs privileges, which the test has in a network of its own.
    if !has_own_network(&[]) {
        return;
    }
    with_and_without_tls(&[("HEADER_TIMEOUT", "2s")], |node, caller| {
        let [_quiet, watches] = [(); 2].map(|()| WAITS.map(|request| begin(node, caller, request)));
        let mut dashboards = [(); 32].map(|()| begin(node, caller, "GET /api/events"));
        dashboards.iter_mut().for_each(|(_, events)| drop(read_until(events, &["event: status"])));
        let open_dashboard = || caller.open(node.addr(), "GET /api/events", "").unwrap().0;
        assert_eq!(open_dashboard(), 503);
        wait_for_watches(node, caller, 6);
        // `ret #0`: the socket gets no packet any more, and so acknowledges none.
        let drop_all = [SockFilter::new(0x06, 0, 0, 0)];
        for (socket, _) in watches.iter().chain(&dashboards) {
            SockRef::from(socket).attach_filter(&drop_all).unwrap();
        }
        until("a dashboard has a slot", || (open_dashboard() == 200).then_some(()).ok_or_else(String::new));
        wait_for_watches(node, caller, 3);
    });
}
