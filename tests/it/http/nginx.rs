//! Clusters behind a real nginx, with its defaults and with `contrib/nginx/quorate.conf`. `scripts/nginx_test.sh` runs these.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};

use serde_json::json;
use tempfile::TempDir;

use crate::features::raft::Members;
use crate::support::processes::{Client, Cluster, Process, TIME_LIMIT, until};

/// What people write first.
const DEFAULTS: &str = "server { listen 127.0.0.1:8080; location / { proxy_pass http://127.0.0.1:8000; } }";
const SHIPPED: &str = include_str!("../../../contrib/nginx/quorate.conf");

/// A value that makes a request of exactly 1 MiB.
const LARGEST_BYTES: usize = (1 << 20) - r#"{"key":"a","value":""}"#.len();

/// An nginx in front of one node.
struct Nginx {
    addr: SocketAddr,
    process: Child,
    directory: TempDir,
}

impl Nginx {
    fn before(node: &Process, server: &str) -> Nginx {
        let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let server = server.replace("127.0.0.1:8080", &addr.to_string());
        let server = server.replace("127.0.0.1:8000", &node.addr().to_string());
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
#[ignore = "needs nginx: run scripts/nginx_test.sh"]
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
#[ignore = "needs nginx: run scripts/nginx_test.sh"]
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
#[ignore = "needs nginx: run scripts/nginx_test.sh"]
fn clients_watch_and_keep_their_keys_through_nginx() {
    let cluster = Cluster::start(1, 1, &[]);
    for (server, prefix) in [(DEFAULTS, ""), (SHIPPED, ""), (SHIPPED, "/quorate")] {
        let nginx = Nginx::before(&cluster.nodes[0], server);
        let mut client = Client::new(nginx.addr, TIME_LIMIT);
        let mut watch = TcpStream::connect(nginx.addr).unwrap();
        watch.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        write!(watch, "GET {prefix}/watch HTTP/1.0\r\n\r\n").unwrap();
        let mut events = BufReader::new(watch).lines().map(Result::unwrap);
        assert!(events.any(|line| line.starts_with("retry: ")));
        for (path, key) in [("a//b", "a//b"), ("a%2Fb/../c%20d%3F", "a/b/../c d?"), ("100%25", "100%")] {
            let stored = client.send("PUT", &format!("{prefix}/kv/{path}"), Some("1")).unwrap();
            assert_eq!((stored.status, &stored.body["key"]), (200, &json!(key)), "{prefix}");
            let event = events.find(|line| line.starts_with("data: ")).unwrap();
            assert!(event.contains(&json!(key).to_string()), "{event}");
        }
    }
}
