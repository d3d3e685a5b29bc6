//! Clusters behind a real nginx, with its defaults and with the files in `contrib/nginx`. `.ci/run nginx` runs these.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};

use serde_json::json;
use tempfile::TempDir;

use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, PROGRAM, Process, TIME_LIMIT, until};

/// What people write first.
const DEFAULTS: &str = "server { listen 127.0.0.1:8080; location / { proxy_pass http://127.0.0.1:8000; } }";
const SHIPPED: &str = include_str!("../../../contrib/nginx/quorate.conf");
const CLUSTERS: &str = include_str!("../../../contrib/nginx/clusters.conf");

/// A value that makes a request of exactly 1 MiB.
const LARGEST_BYTES: usize = (1 << 20) - r#"{"key":"a","value":""}"#.len();

/// An nginx on a free port.
struct Nginx {
    addr: SocketAddr,
    process: Child,
    directory: TempDir,
}

impl Nginx {
    fn before(node: &Process, server: &str) -> Nginx {
        Nginx::start(&server.replace("127.0.0.1:8000;", &format!("{};", node.addr())))
    }

    fn start(server: &str) -> Nginx {
        let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let server = server.replace("127.0.0.1:8080;", &format!("{addr};"));
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {kind};"));
        let settings = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log log; {} {server} }}",
            paths.join(" ")
        );
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("nginx.conf"), settings).unwrap();
        let process = Command::new("nginx")
            .args(["-e", "errors", "-c", "nginx.conf", "-p"])
            .arg(directory.path())
            .spawn();
        let nginx = Nginx { addr, process: process.expect("nginx is installed"), directory };
        until("nginx listens", || TcpStream::connect(addr).map_err(|error| error.to_string()));
        nginx
    }

    /// Sends a GET in HTTP/1.0, whose response has no chunks and ends with the connection.
    fn get(&self, target: &str) -> BufReader<TcpStream> {
        let mut stream = TcpStream::connect(self.addr).unwrap();
        stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        write!(stream, "GET {target} HTTP/1.0\r\n\r\n").unwrap();
        BufReader::new(stream)
    }

    /// The whole response to a GET, with its headers.
    fn fetch(&self, target: &str) -> String {
        let mut response = String::new();
        self.get(target).read_to_string(&mut response).unwrap();
        response
    }

    /// Runs a command against this path. Returns its exit code and its output.
    fn command(&self, path: &str, args: &[&str]) -> (i32, String) {
        let url = format!("http://{}{path}", self.addr);
        let output = Command::new(PROGRAM).env_clear().env("QUORATE_URL", url).args(args).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// The number of requests to this path that have ended with this status.
    fn logged(&self, path: &str, status: u16) -> usize {
        let log = std::fs::read_to_string(self.directory.path().join("log")).unwrap();
        log.matches(&format!("{path} HTTP/1.1\" {status} ")).count()
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Makes the largest writes that a client may, and a small one after them.
fn write_largest(leader: &Process) {
    for key in ["a", "b", "c"] {
        let value = "x".repeat(LARGEST_BYTES);
        for body in [json!({"key": key, "value": value}), json!({"key": "small", "value": key})] {
            let response = leader.post("/write", &body).unwrap();
            assert_eq!(response.status, 200, "{:.300}", response.body.to_string());
        }
    }
}

fn assert_has_largest(node: &Process) {
    until("the last write has arrived", || {
        let small = node.get("/read?key=small")?.body;
        (small["value"] == "c").then_some(()).ok_or(small.to_string())
    });
    for key in ["a", "b", "c"] {
        let read = node.get(&format!("/read?key={key}")).unwrap().body;
        assert_eq!(read["value"].as_str().map(str::len), Some(LARGEST_BYTES), "{key}");
    }
}

#[test]
#[ignore = "needs nginx: run .ci/run nginx"]
fn quorum_mode_replicates_through_nginx() {
    for server in [DEFAULTS, SHIPPED] {
        let mut cluster = Cluster::start(1, 1, &[("WRITE_TIMEOUT", "30s")]);
        let nginx = Nginx::before(&cluster.nodes[1], server);
        cluster.nodes[0].set("FOLLOWERS", &nginx.addr.to_string());
        cluster.kill(&[0]);
        cluster.restart(&[0]);
        cluster.nodes[0].wait_ready();
        write_largest(&cluster.nodes[0]);
        // A snapshot to the follower, and then the follower's store to the leader.
        for node in [1, 0] {
            cluster.kill(&[node]);
            cluster.restart(&[node]);
            cluster.wait_whole(0);
            assert_has_largest(&cluster.nodes[node]);
        }
        let (streams, parts) = (nginx.logged("/replicate", 101), nginx.logged("/replicate", 202));
        assert_eq!((streams > 0, parts > 0), (server == SHIPPED, server == DEFAULTS), "{server}");
    }
}

#[test]
#[ignore = "needs nginx: run .ci/run nginx"]
fn raft_mode_replicates_through_nginx() {
    for server in [DEFAULTS, SHIPPED] {
        let settings = [
            ("WRITE_TIMEOUT", "30s"),
            ("ELECTION_TIMEOUT_MIN", "1s"),
            ("ELECTION_TIMEOUT_MAX", "2s"),
            ("SNAPSHOT_EVERY_BYTES", "1MiB"),
        ];
        let mut members = Members::new(3, &settings);
        let proxies: Vec<Nginx> = members.nodes.iter().map(|node| Nginx::before(node, server)).collect();
        for (nth, node) in members.nodes.iter_mut().enumerate() {
            node.set("ADVERTISE", &proxies[nth].addr.to_string());
            node.set("PEERS", &if nth == 0 { String::new() } else { proxies[0].addr.to_string() });
        }
        members.nodes[..2].iter_mut().for_each(Process::start);
        members.wait_voters(2);
        // Forwarded to the leader, appended to the follower, and later in a snapshot for the third member.
        (0..3).for_each(|_| write_largest(&members.nodes[1 - members.leader()]));
        members.nodes[2].start();
        members.wait_voters(3);
        members.nodes.iter().for_each(assert_has_largest);
        let logged = |path, status| proxies.iter().map(|nginx| nginx.logged(path, status)).sum::<usize>();
        assert!(logged("/raft/snapshot", 200) > 0);
        members.kill(&[0, 1, 2]);
        until("the log shows how the entries went", || {
            let ways = (logged("/raft/append", 101) > 0, logged("/raft/append", 202) > 0);
            (ways == (server == SHIPPED, server == DEFAULTS)).then_some(()).ok_or(format!("{ways:?}"))
        });
    }
}

#[test]
#[ignore = "needs nginx: run .ci/run nginx"]
fn clients_watch_and_keep_their_keys_through_nginx() {
    let cluster = Cluster::start(1, 1, &[]);
    for (server, prefix) in [(DEFAULTS, ""), (SHIPPED, ""), (SHIPPED, "/quorate")] {
        let nginx = Nginx::before(&cluster.nodes[0], server);
        let mut client = Client::new(nginx.addr, TIME_LIMIT);
        let mut events = nginx.get(&format!("{prefix}/watch")).lines().map(Result::unwrap);
        assert!(events.any(|line| line.starts_with("retry: ")));
        for (path, key) in [("a//b", "a//b"), ("a%2Fb/../c%20d%3F", "a/b/../c d?"), ("100%25", "100%")] {
            let stored = client.send("PUT", &format!("{prefix}/kv/{path}"), Some("1")).unwrap();
            assert_eq!((stored.status, &stored.body["key"]), (200, &json!(key)), "{prefix}");
            let event = events.find(|line| line.starts_with("data: ")).unwrap();
            assert!(event.contains(&json!(key).to_string()), "{event}");
        }
    }
}

/// Two raft clusters behind `clusters.conf`: nodes 0 to 2 are `orders`, and 3 to 5 `users`.
fn two_clusters() -> (Members, Nginx) {
    let settings = [
        ("WRITE_TIMEOUT", "30s"),
        ("READ_TIMEOUT", "30s"),
        ("HEARTBEAT_INTERVAL", "300ms"),
        ("ELECTION_TIMEOUT_MIN", "3s"),
        ("ELECTION_TIMEOUT_MAX", "6s"),
    ];
    let mut members = Members::new(6, &settings);
    let mut server = CLUSTERS.to_owned();
    for (nodes, first_port) in members.nodes.chunks_mut(3).zip([9000, 9100]) {
        let first = nodes[0].url();
        for (nth, node) in nodes.iter_mut().enumerate() {
            node.set("PEERS", if nth == 0 { "" } else { &first });
            server =
                server.replace(&format!("127.0.0.1:{};", first_port + nth), &format!("{};", node.addr()));
            node.start();
        }
    }
    members.wait_voters(3);
    (members, Nginx::start(&server))
}

/// Keeps out a request that reaches another cluster than the one that its path names.
#[test]
#[ignore = "needs nginx: run .ci/run nginx"]
fn clusters_behind_one_nginx_are_independent() {
    let (mut members, nginx) = two_clusters();
    let mut client = Client::new(nginx.addr, TIME_LIMIT);
    let mut watches = ["orders", "users"].map(|name| {
        let mut events = nginx.get(&format!("/s/{name}/watch")).lines().map(Result::unwrap);
        assert!(events.any(|line| line.starts_with("retry: ")));
        (name, events)
    });
    // nginx's normal form of the last path is that of the key `a` in `users`.
    let keys = [("a", "a"), ("a//b%2Fc%20d%3F", "a//b/c d?"), ("../../users/kv/a", "../../users/kv/a")];
    for (path, key) in keys {
        for (name, events) in &mut watches {
            let target = format!("/s/{name}/kv/{path}");
            let stored = client.send("PUT", &target, Some(&json!(name).to_string())).unwrap();
            assert_eq!((stored.status, &stored.body["key"]), (200, &json!(key)), "{target}");
            let event = events.find_map(|line| line.strip_prefix("data: ").map(str::to_owned)).unwrap();
            let event: serde_json::Value = serde_json::from_str(&event).unwrap();
            assert_eq!((&event["key"], &event["value"]), (&json!(key), &json!(name)));
        }
    }
    for (name, nodes) in [("orders", 0..3), ("users", 3..6)] {
        let mut asked = Vec::new();
        for _ in nodes.clone() {
            let read =
                client.send("GET", &format!("/s/{name}/read?key=a&consistency=linearizable"), None).unwrap();
            assert_eq!((read.status, &read.body["value"]), (200, &json!(name)));
            asked.push(read.body["node_id"].as_str().unwrap().to_owned());
        }
        asked.sort();
        assert_eq!(asked, nodes.map(|nth| format!("n{nth}")).collect::<Vec<_>>(), "the members take turns");
    }

    for target in
        ["/s/nobody/kv/a", "/s/order/kv/a", "/s/orders2/kv/a", "/s/nobody", "/s//kv/a", "/kv/a", "/"]
    {
        let rejected = client.send("PUT", target, Some("1")).unwrap();
        assert_eq!((rejected.status, &rejected.body["error"]), (404, &json!("unknown_cluster")), "{target}");
    }

    members.kill(&[0, 1, 2]);
    assert_eq!(client.send_text("PUT", "/s/orders/kv/a", Some("1")).unwrap().0, 502);
    let stored = client.send("PUT", "/s/users/kv/a?if_version=1", Some("1")).unwrap();
    assert_eq!(stored.status, 200, "{stored:?}");
}

/// Keeps out a command or a page that leaves its cluster's prefix, and a mistyped name that looks like a missing key.
#[test]
#[ignore = "needs nginx: run .ci/run nginx"]
fn commands_and_the_dashboard_work_below_the_prefix_of_a_cluster() {
    let (_members, nginx) = two_clusters();
    let get = ["get", "color", "--linearizable"];
    let (code, output) = nginx.command("/s/orders", &["put", "color", "--text", "blue"]);
    assert_eq!(code, 0, "{output}");
    let (code, output) = nginx.command("/s/orders", &get);
    assert!(code == 0 && output.contains("blue"), "{code}: {output}");
    let (code, output) = nginx.command("/s/users", &get);
    assert_eq!(code, 3, "{output}");
    let (code, output) = nginx.command("/s/nobody", &get);
    assert!(code == 1 && output.contains("unknown_cluster"), "{code}: {output}");
    let (code, output) = nginx.command("/s/users", &["status"]);
    assert!(code == 0 && output.contains("n4") && !output.contains("n1"), "{code}: {output}");

    // The page's links are relative, so it needs the final slash.
    let moved = nginx.fetch("/s/users?a=1");
    assert!(moved.starts_with("HTTP/1.1 308") && moved.contains("Location: /s/users/?a=1\r\n"), "{moved}");
    let page = nginx.fetch("/s/users/");
    let links = [" src=\"", "stylesheet\" href=\""].into_iter().flat_map(|start| page.split(start).skip(1));
    let links: Vec<&str> = links.filter_map(|rest| rest.split('"').next()).collect();
    assert!(links.contains(&"dashboard/page.js"), "{page:.500}");
    for link in links.into_iter().chain(["api/status", "api/nodes/leader/api/status"]) {
        let response = nginx.fetch(&format!("/s/users/{link}"));
        assert!(response.starts_with("HTTP/1.1 200"), "{link}: {response:.500}");
    }
    let mut events = nginx.get("/s/users/api/events").lines().map(Result::unwrap);
    assert!(events.any(|line| line == "event: status"));
    let status = events.find(|line| line.starts_with("data: ")).unwrap();
    assert!(status.contains("\"n4\"") && !status.contains("\"n1\""), "{status}");
}
