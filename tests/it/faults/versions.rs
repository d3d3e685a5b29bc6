//! Nodes of other versions, played by a proxy that rewrites the responses of a real node. `upgrades.rs` uses the released binaries.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate::wire::PeerPath;

use crate::support::in_process::InProcess;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::proxy::Proxies;
use crate::support::raw::{AS_PEER, post_bytes, raw};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const TOO_NEW: &str =
    "quorate-build: {\"version\":\"9.0.0\",\"protocol\":9,\"protocol_min\":8,\"features\":[],\"more\":1}\r\n";
/// It speaks today's protocol, and would accept this build.
const TOO_OLD: &str =
    "quorate-build: {\"version\":\"0.11.0\",\"protocol\":3,\"protocol_min\":3,\"features\":[]}\r\n";

/// The header of each kind of node that is rejected, and what the message says of it.
const INCOMPATIBLE: [(&str, [&str; 2]); 3] = [
    (TOO_OLD, ["quorate 0.11.0", "to 0.12.0 first"]),
    ("", ["sends no header quorate-build", "to 0.12.0 first"]),
    (TOO_NEW, ["quorate 9.0.0", "to the next release first"]),
];

/// The line that replaces the header with a node's build, if any does.
type Plays = Option<&'static str>;

/// The proxy before a node.
struct Disguise {
    url: String,
    plays: Arc<Mutex<Plays>>,
    /// The paths of the messages that have reached the node.
    paths: Arc<Mutex<Vec<String>>>,
}

impl Disguise {
    fn of(node: &Process, proxies: &Proxies) -> Disguise {
        let (plays, paths) = <(Arc<Mutex<Plays>>, Arc<Mutex<Vec<String>>>)>::default();
        let (played, seen) = (plays.clone(), paths.clone());
        let rewrite = move |request: &[u8], response: Vec<u8>| {
            let path = str::from_utf8(request).unwrap().split(' ').nth(1).unwrap();
            seen.lock().push(path.to_owned());
            disguised(*played.lock(), str::from_utf8(&response).unwrap()).into_bytes()
        };
        Disguise {
            url: format!("http://{}", proxies.rewriting(node.addr(), Arc::new(rewrite))),
            plays,
            paths,
        }
    }

    fn play(&self, plays: Plays) {
        *self.plays.lock() = plays;
        self.paths.lock().clear();
    }

    fn got_writes(&self) -> bool {
        let writes = ["/replicate", "/snapshot", "/raft/append", "/raft/snapshot", "/raft/write"];
        self.paths.lock().iter().any(|path| writes.contains(&path.as_str()))
    }
}

fn disguised(plays: Plays, response: &str) -> String {
    let lines = response.split_inclusive("\r\n");
    lines.map(|line| if line.starts_with("quorate-build:") { plays.unwrap_or(line) } else { line }).collect()
}

/// Waits until `/health` and the log of a node have all of these texts.
fn wait_for_conflict(node: &Process, texts: &[&str]) {
    let texts = [texts, &["incompatible versions", VERSION]].concat();
    until("/health names the versions", || {
        let health = node.get("/health")?.body;
        let message = health["message"].as_str().unwrap_or_default();
        let is_named = health["status"] != "healthy" && texts.iter().all(|text| message.contains(text));
        if is_named { Ok(()) } else { Err(health.to_string()) }
    });
    texts.iter().for_each(|text| node.wait_for_log(text));
}

/// Shows V1.
#[test]
fn an_incompatible_follower_gets_no_writes_and_keeps_its_data() {
    let proxies = Proxies::new();
    let mut cluster = Cluster::start(2, 2, &[("CLUSTER_TOKEN", "")]);
    let disguise = Disguise::of(&cluster.nodes[2], &proxies);
    let followers = format!("{},{}", cluster.nodes[1].url(), disguise.url);
    cluster.kill(&[0, 1, 2]);
    cluster.nodes[0].set("FOLLOWERS", &followers);
    cluster.restart(&[2, 1, 0]);
    cluster.wait_whole(0);
    let version = cluster.nodes[0].write("", "old", 1);

    for (header, texts) in INCOMPATIBLE {
        cluster.kill(&[0]);
        disguise.play(Some(header));
        cluster.restart(&[0]);
        wait_for_conflict(&cluster.nodes[0], &texts);
        assert_eq!(cluster.nodes[0].text("PUT", "/kv/k", Some("1")).0, 503);
        assert!(!disguise.got_writes(), "{header}");
    }

    disguise.play(None);
    cluster.wait_whole(0);
    assert_eq!(cluster.converged(&[0, 1, 2])["old"].0, version);
}

/// Keeps out a leader of an old release that misreads a follower's claim, and then replaces its data.
/// Shows V1.
#[tokio::test]
async fn a_node_shows_its_version_and_rejects_every_message_of_an_incompatible_sender() {
    let cluster = InProcess::start(1, 1).await;
    assert_eq!(cluster.get(1, "/health").await.1["build"]["version"], VERSION);
    assert!(
        cluster.text(1, "/metrics").await.contains(&format!("quorate_build_info{{version=\"{VERSION}\"}}"))
    );
    let post = async |path: &str, header: &str| {
        let headers = format!("content-type: application/json\r\n{header}");
        raw(cluster.addr(1), &post_bytes(path, &headers, br#"{"key":"k"}"#)).await
    };
    for (header, status) in [(AS_PEER, 200), ("quorate-build: 3\r\n", 400)] {
        let response = post("/peek", header).await;
        assert!(response.status == status && response.head.contains(VERSION), "{response:?}");
    }

    for (header, texts) in INCOMPATIBLE {
        for path in PeerPath::ALL {
            let response = post(path.as_str(), header).await;
            let is_rejected = response.status == 400 && texts.iter().all(|text| response.body.contains(text));
            // The manual shows that one without the header.
            assert_eq!(is_rejected, (path, header) != (PeerPath::Replicate, ""), "{path:?}: {response:?}");
        }
        let (_, health) = cluster.get(1, "/health").await;
        assert!(
            health["status"] == "degraded" && health["message"].to_string().contains(texts[0]),
            "{health}"
        );
    }
    cluster.stop_all().await;
}

fn raft_cluster(proxies: &Proxies) -> (Members, Vec<Disguise>) {
    // The tests count on one leader throughout.
    let mut members = Members::new(3, &[("ELECTION_TIMEOUT_MIN", "2s"), ("ELECTION_TIMEOUT_MAX", "4s")]);
    let disguises: Vec<_> = members.nodes.iter().map(|node| Disguise::of(node, proxies)).collect();
    for (nth, (node, disguise)) in members.nodes.iter_mut().zip(&disguises).enumerate() {
        node.set("ADVERTISE", &disguise.url);
        node.set("PEERS", if nth == 0 { "" } else { &disguises[0].url });
    }
    (members.start(), disguises)
}

/// Restarts a follower, so that it knows the leader only in this disguise. Returns the two.
fn meet_anew(members: &mut Members, disguises: &[Disguise], header: &'static str) -> (usize, usize) {
    let leader = members.leader();
    let follower = (leader + 1) % 3;
    members.kill(&[follower]);
    disguises[leader].play(Some(header));
    members.restart(&[follower]);
    (leader, follower)
}

/// Keeps out a write that was applied a dozen times: the leader carried out every retry, and no response counted as its own.
/// Shows V1.
#[test]
fn no_write_is_forwarded_to_an_incompatible_leader() {
    let proxies = Proxies::new();
    let (mut members, disguises) = raft_cluster(&proxies);
    let (leader, follower) = meet_anew(&mut members, &disguises, TOO_OLD);
    let node = &members.nodes[follower];
    wait_for_conflict(node, &["quorate 0.11.0", "stop all nodes"]);
    let (status, body) = node.text("PUT", "/kv/k", Some("1"));
    assert!(status == 503 && body.contains("0.11.0"), "{status} {body}");
    assert!(!disguises[leader].got_writes());

    disguises[leader].play(None);
    assert_eq!(node.write("", "k", 2), 1);
}
