//! The commands and the shell's client behind a gateway, which serves a node below a path prefix or responds by itself.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use serde_json::json;

use super::watchers::Watcher;
use crate::support::command::{exit_code, quorate, run, wait_until};
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN};
use crate::support::terminal::Terminal;

const PREFIX: &str = "/kv-store";
const PAGE: &str = "<html>\r\n<h1>Sorry</h1>\r\n</html>\r\n";
/// An error that looks like a node's, but names none.
const JSON: &str = r#"{"error":"Gateway Timeout","message":"upstream"}"#;

/// Responses after which the request may have reached the node.
const AMBIGUOUS: [(u16, &str); 6] =
    [(502, PAGE), (503, PAGE), (504, PAGE), (504, JSON), (408, PAGE), (200, PAGE)];
/// Responses to a request that was not forwarded.
const REJECTIONS: [(u16, &str); 4] = [(413, PAGE), (404, JSON), (412, PAGE), (302, "")];

#[derive(Clone, Copy)]
enum Behaviour {
    Forwards,
    Responds((u16, &'static str)),
    /// Forwards requests to routes that begin like this, and responds with 502 in place of the node. Others pass.
    LosesResponses(&'static str),
}

/// Listens for as long as the test runs.
struct Gateway {
    url: String,
    behaviour: Arc<Mutex<Behaviour>>,
    requests: Arc<Mutex<usize>>,
}

impl Gateway {
    fn before(node: &Process, behaviour: Behaviour) -> Gateway {
        let (listener, node) = (TcpListener::bind("127.0.0.1:0").unwrap(), node.addr());
        let url = format!("http://{}{PREFIX}/", listener.local_addr().unwrap());
        let gateway = Gateway { url, behaviour: Arc::new(Mutex::new(behaviour)), requests: Arc::default() };
        let (behaviour, requests) = (gateway.behaviour.clone(), gateway.requests.clone());
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let behaviour = *behaviour.lock();
                *requests.lock() += 1;
                thread::spawn(move || serve(&client, node, behaviour));
            }
        });
        gateway
    }

    /// Changes its behaviour, and counts requests from now on.
    fn set(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
        *self.requests.lock() = 0;
    }

    fn then(&self, next: &str) -> String {
        format!("{},{next}", self.url)
    }
}

/// Serves one request.
fn serve(mut client: &TcpStream, node: SocketAddr, behaviour: Behaviour) -> io::Result<()> {
    let (mut reader, mut headers) = (BufReader::new(client), String::new());
    while reader.read_line(&mut headers)? > "\r\n".len() {}
    let length =
        headers.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let (method, target) = headers.split_once(' ').unwrap_or_default();
    let (status, page) = match (behaviour, target.strip_prefix(PREFIX)) {
        (_, None) => (404, PAGE),
        (Behaviour::Responds(response), _) => response,
        (_, Some(route)) => {
            let mut node = TcpStream::connect(node)?;
            let headers = format!("{method} {}\r\nconnection: close\r\n\r\n", route.trim_end());
            node.write_all(&[headers.as_bytes(), &body].concat())?;
            if !matches!(behaviour, Behaviour::LosesResponses(lost) if route.starts_with(lost)) {
                io::copy(&mut node, &mut client)?;
                return client.shutdown(Shutdown::Write);
            }
            io::copy(&mut node, &mut io::sink())?;
            (502, PAGE)
        }
    };
    write!(client, "HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{page}", page.len())
}

/// Runs a command whose arguments have no spaces, and checks its exit code. Returns what it printed.
#[track_caller]
fn exits(code: i32, command: &str, urls: &str) -> String {
    let args = Vec::from_iter(command.split(' '));
    let (got, stdout, stderr) =
        run(&args, &[("QUORATE_URL", urls), ("CLUSTER_TOKEN", TOKEN), ("PATH", "/usr/bin:/bin")]);
    assert_eq!(got, code, "{command}: {stdout}{stderr}");
    assert!(!stdout.contains("<html>"), "{command}: {stdout}");
    stdout
}

fn version(node: &Process) -> u64 {
    node.health()["version"].as_u64().unwrap()
}

#[test]
fn a_read_passes_over_any_response_of_a_gateway() {
    let (cluster, directory) = (Cluster::start(1, 1, &[]), tempfile::tempdir().unwrap());
    let [broken, sound] = [(); 2].map(|()| Gateway::before(&cluster.nodes[0], Behaviour::Forwards));
    exits(0, "put k 7", &sound.url);
    let backup = format!("backup {}", directory.path().join("backup").display());
    for response in AMBIGUOUS.into_iter().chain(REJECTIONS) {
        broken.set(Behaviour::Responds(response));
        for (command, expected) in [
            ("get k", "7\n"),
            ("data", "k\t1\t7\n"),
            ("log", "write\tk\t7"),
            ("status", PREFIX),
            ("health --ready", "ready"),
            ("predict --json", "quorums"),
            (&backup, "1 key at version 1"),
        ] {
            let printed = exits(0, command, &broken.then(&sound.url));
            assert!(printed.contains(expected), "{response:?}, {command}: {printed}");
        }
        let mut watcher =
            Watcher::start(quorate(&["watch", "--from", "0", "--url", &broken.then(&sound.url)], &[]));
        assert_eq!(watcher.line(), "1\tput\tk\t7\n", "{response:?}");
        exits(if matches!(response.0, 502..=504) { 5 } else { 1 }, "get k --json", &broken.url);
    }
}

#[test]
fn a_write_passes_over_a_gateway_only_where_that_is_safe() {
    let cluster = Cluster::start(1, 1, &[]);
    let (leader, follower) = (&cluster.nodes[0], &cluster.nodes[1]);
    let [broken, sound] = [(); 2].map(|()| Gateway::before(leader, Behaviour::Forwards));
    let (both, txn) = (broken.then(&sound.url), r#"txn {"then":[{"op":"write","key":"k","value":1}]}"#);
    for (nth, response) in AMBIGUOUS.into_iter().enumerate() {
        broken.set(Behaviour::Responds(response));
        for (mth, command) in ["put k 1", txn, "delete k"].into_iter().enumerate() {
            let (before, named) = (version(leader), format!("{command} --retry-key {nth}-{mth}"));
            exits(6, &format!("{command} --json"), &both);
            assert_eq!(version(leader), before, "{response:?}, {command}");
            // A follower's "nothing was stored" does not speak for the gateway, before it or after it.
            let stored = exits(0, &named, &broken.then(&follower.url()));
            assert_eq!(exits(0, &named, &format!("{},{}", follower.url(), broken.url)), stored);
            assert_eq!(exits(0, &named, &broken.then(&both)), stored);
        }
    }
    for response in REJECTIONS {
        broken.set(Behaviour::Responds(response));
        exits(1, "put k 1", &broken.url);
        assert!(exits(0, "put k 1", &both).starts_with("stored"), "{response:?}");
    }
    broken.set(Behaviour::Responds((200, r#"{"message":"ok"}"#)));
    exits(6, "put k 1", &both);

    broken.set(Behaviour::LosesResponses("/"));
    let before = version(leader);
    exits(6, "put k 2", &both);
    let printed = exits(0, "put k 3 --retry-key lost", &both);
    assert!(printed.starts_with(&format!("stored as version {},", before + 2)), "{printed}");
    assert_eq!(version(leader), before + 2);
}

#[test]
fn a_lock_is_taken_and_released_past_a_gateway() {
    let cluster = Cluster::start(1, 1, &[]);
    let (leader, follower) = (&cluster.nodes[0], &cluster.nodes[1]);
    let [broken, sound] = [(); 2].map(|()| Gateway::before(leader, Behaviour::Forwards));
    let (both, lock) = (broken.then(&sound.url), "lock job --ttl 60s --wait 0 -- true");
    let own = AMBIGUOUS.into_iter().chain(REJECTIONS).map(Behaviour::Responds);
    for behaviour in own.chain(["/write", "/txn"].map(Behaviour::LosesResponses)) {
        broken.set(behaviour);
        exits(0, lock, &both);
        exits(3, "get job", &sound.url);
    }
    broken.set(Behaviour::Responds((502, PAGE)));
    exits(5, lock, &broken.url);
    broken.set(Behaviour::LosesResponses("/write"));
    exits(6, "lock other --ttl 60s --wait 0 -- true", &broken.url);
    broken.set(Behaviour::Responds((502, PAGE)));
    // The follower names the leader.
    exits(0, lock, &broken.then(&follower.url()));
    let mut elected =
        Watcher::start(quorate(&["elect", "boss", "--value", "me", "--wait", "0", "--url", &both], &[]));
    assert!(elected.line().starts_with("me leads boss"));
}

#[test]
fn a_watch_outlasts_the_pages_of_its_only_gateway() {
    let cluster = Cluster::start(1, 1, &[]);
    let (node, gateway) = (&cluster.nodes[0], Gateway::before(&cluster.nodes[0], Behaviour::Forwards));
    let mut watcher =
        Watcher::start(quorate(&["watch", "--from", "0", "--timeout", "2s", "--url", &gateway.url], &[]));
    let mut change = |version: u64| {
        node.post("/write", &json!({"key": "k", "value": 0})).unwrap();
        assert_eq!(watcher.line(), format!("{version}\tput\tk\t0\n"));
    };
    change(1);
    for (version, status) in [(2, 200), (3, 410)] {
        gateway.set(Behaviour::Responds((status, PAGE)));
        assert!(wait_until(|| *gateway.requests.lock() > 0));
        gateway.set(Behaviour::Forwards);
        change(version);
    }
}

#[test]
fn members_are_listed_and_changed_below_a_prefix() {
    let members = Members::started(3, &[]);
    let leader = members.leader();
    let sound = Gateway::before(&members.nodes[leader], Behaviour::Forwards);
    let broken = Gateway::before(&members.nodes[leader], Behaviour::Responds((413, PAGE)));
    let urls = broken.then(&sound.url);
    let name = members.nodes[(leader + 1) % 3].health()["node_id"].as_str().unwrap().to_owned();
    assert_eq!(exits(0, "members", &urls).lines().count(), 4);
    exits(0, &format!("members remove {name}"), &urls);
    assert_eq!(exits(0, "members", &urls).lines().count(), 3);
}

#[test]
fn top_passes_over_gateways() {
    let cluster = Cluster::start(1, 1, &[]);
    let behaviours =
        [Behaviour::Responds((502, PAGE)), Behaviour::Responds((200, PAGE)), Behaviour::Forwards];
    let urls = behaviours.map(|behaviour| Gateway::before(&cluster.nodes[0], behaviour).url).join(",");
    let mut top = Terminal::run(&mut quorate(&["top", "--url", &urls], &[]), 120);
    top.wait_for("follower");
    top.type_in("q");
    assert_eq!(exit_code(&mut top.child.0), 0);
}

#[test]
#[ignore = "needs jq: run scripts/test_full.sh"]
fn the_client_for_a_shell_passes_over_gateways() {
    let cluster = Cluster::start(1, 1, &[]);
    let leader = &cluster.nodes[0];
    let [broken, sound] = [(); 2].map(|()| Gateway::before(leader, Behaviour::Forwards));
    let shell = |command: &str, urls: &str| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/clients/quorate.sh");
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!(". \"$0\"; {command}"), script]).env("QUORATE_URL", urls);
        shell
    };
    let both = broken.then(&sound.url);
    for behaviour in [(502, PAGE), (504, JSON), (200, PAGE), (413, PAGE)]
        .map(Behaviour::Responds)
        .into_iter()
        .chain([Behaviour::LosesResponses("/")])
    {
        broken.set(behaviour);
        let next = version(leader) + 1;
        let output = shell(&format!("quorate_put k {next} && quorate_get k"), &both).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{next}\n{next}\n"), "{output:?}");
    }
    for (status, code) in [(502, 6), (413, 1)] {
        broken.set(Behaviour::Responds((status, PAGE)));
        let urls = broken.then(&cluster.nodes[1].url());
        let output =
            shell(r#"quorate_ask /write .version 0 --json '{"key":"k","value":1}'"#, &urls).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
    assert!(
        Watcher::start(shell("quorate_watch k", &both)).line().starts_with(r#"{"event":"put","key":"k""#)
    );
}
