//! Whole clusters in one process, for the tests: nodes on ports the system chooses, clients that are quorate's own,
//! and waiting for conditions, never for a while.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::processes::TIME_LIMIT;
use super::turns;
use bytes::Bytes;
use quorate::address::PeerUrl;
use quorate::config::{Config, LeaderConfig, Limits, RoleConfig};
use quorate::node::Node;
use quorate::wire::{HttpClient, Response};
use serde_json::Value;

/// A node's settings: the defaults of the program, but quick.
pub(crate) fn config(node_id: &str, role: RoleConfig) -> Config {
    let vars = [
        ("ROLE", "follower"),
        ("NODE_ID", node_id),
        ("PORT", "0"),
        ("DATA_DIR", ":memory:"),
        ("DURABILITY", "memory"),
    ];
    let mut config = Config::from_vars(&vars).unwrap();
    config.role = role;
    config.limits = Limits {
        heartbeat_interval: Duration::from_millis(50),
        max_peer_body_bytes: 8 << 20,
        max_waiting_reads: 1024,
        ..Limits::default()
    };
    config
}

/// A leader of these followers.
pub(crate) fn leader_role(followers: &[PeerUrl], write_quorum: usize) -> RoleConfig {
    RoleConfig::Leader(LeaderConfig {
        followers: followers.to_vec(),
        write_quorum,
        min_delay: Duration::from_micros(100),
        max_delay: Duration::from_millis(1),
        recovery_wait: Duration::from_secs(1),
    })
}

/// A cluster in quorum mode. Node 0 is the leader.
pub(crate) struct InProcess {
    pub(crate) nodes: Vec<Option<Node>>,
    addrs: Vec<SocketAddr>,
    client: HttpClient,
}

impl InProcess {
    /// A cluster that is ready, with the settings of [`config`].
    pub(crate) async fn start(followers: usize, write_quorum: usize) -> InProcess {
        InProcess::tuned(followers, write_quorum, |_| ()).await
    }

    /// The same with other settings.
    pub(crate) async fn tuned(
        followers: usize,
        write_quorum: usize,
        tune: impl Fn(&mut Config),
    ) -> InProcess {
        let cluster = InProcess::unready(followers, write_quorum, tune).await;
        for node in 0..=followers {
            cluster.wait_ready(node).await;
        }
        cluster
    }

    /// The same, not waiting until it is ready.
    pub(crate) async fn unready(
        followers: usize,
        write_quorum: usize,
        tune: impl Fn(&mut Config),
    ) -> InProcess {
        turns::take_one();
        let mut nodes = vec![None];
        let mut addrs = vec![SocketAddr::from(([0, 0, 0, 0], 0))];
        for number in 1..=followers {
            let mut config = config(&format!("follower-{number}"), RoleConfig::Follower);
            tune(&mut config);
            let node = Node::start(config).await.unwrap();
            addrs.push(node.addr());
            nodes.push(Some(node));
        }
        let urls: Vec<_> = addrs[1..].iter().map(|addr| PeerUrl::parse(&addr.to_string()).unwrap()).collect();
        let mut config = config("leader", leader_role(&urls, write_quorum));
        tune(&mut config);
        let leader = Node::start(config).await.unwrap();
        addrs[0] = leader.addr();
        nodes[0] = Some(leader);
        // Clients have no token: what clients may do must not need one.
        let client = HttpClient::new(TIME_LIMIT, None).unwrap();
        InProcess { nodes, addrs, client }
    }

    /// Where node `node` listens (or listened).
    pub(crate) fn addr(&self, node: usize) -> SocketAddr {
        self.addrs[node]
    }

    /// Stops a node for good.
    pub(crate) async fn stop(&mut self, node: usize) {
        if let Some(node) = self.nodes[node].take() {
            node.stop().await;
        }
    }

    /// Starts another node in the place of one that was stopped, at an address of its own.
    pub(crate) async fn replace(&mut self, node: usize, config: Config) {
        let new = Node::start(config).await.unwrap();
        self.addrs[node] = new.addr();
        self.nodes[node] = Some(new);
    }

    /// Stops all nodes.
    pub(crate) async fn stop_all(mut self) {
        for node in 0..self.nodes.len() {
            self.stop(node).await;
        }
    }

    /// Waits for 200 from `/ready`.
    pub(crate) async fn wait_ready(&self, node: usize) {
        wait_until(&format!("node {node} is ready"), || async { self.get(node, "/ready").await.0 == 200 })
            .await;
    }

    /// `GET`, and the answer's status and JSON. `path` may have a query, already escaped.
    pub(crate) async fn get(&self, node: usize, path: &str) -> (u16, Value) {
        let url = format!("http://{}{path}", self.addrs[node]);
        parsed(self.client.get(&url, &[]).await.unwrap())
    }

    /// `POST` of JSON, and the answer's status and JSON.
    pub(crate) async fn post(&self, node: usize, path: &str, body: &str) -> (u16, Value) {
        let url = format!("http://{}{path}", self.addrs[node]);
        parsed(self.client.post(&url, &[], Bytes::copy_from_slice(body.as_bytes())).await.unwrap())
    }

    /// Stores a value and expects success.
    pub(crate) async fn write(&self, key: &str, value: &str) -> u64 {
        let body = format!("{{\"key\":{},\"value\":{value}}}", Value::from(key));
        let (status, answer) = self.post(0, "/write", &body).await;
        assert_eq!(status, 200, "{answer}");
        answer["version"].as_u64().unwrap()
    }

    /// The bytes of the answer to `GET path`.
    pub(crate) async fn text(&self, node: usize, path: &str) -> String {
        let url = format!("http://{}{path}", self.addrs[node]);
        let answer = self.client.get(&url, &[]).await.unwrap();
        String::from_utf8(answer.body.into()).unwrap()
    }

    /// The bytes of the answer to a write, which must succeed: some values are JSON, but too large for a reader.
    pub(crate) async fn write_text(&self, key: &str, value: &str) -> String {
        let url = format!("http://{}/write", self.addrs[0]);
        let body = format!("{{\"key\":{},\"value\":{value}}}", Value::from(key));
        let answer = self.client.post(&url, &[], body.into()).await.unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        String::from_utf8(answer.body.into()).unwrap()
    }

    /// The status alone of the answer to `GET path`.
    pub(crate) async fn status(&self, node: usize, path: &str) -> u16 {
        self.client.get(&format!("http://{}{path}", self.addrs[node]), &[]).await.unwrap().status
    }

    /// `data` and `version` of every node, once all followers hold what the leader has assigned.
    pub(crate) async fn contents(&self) -> Vec<Value> {
        let last = || async { self.get(0, "/health").await.1["version"].clone() };
        for node in 1..self.nodes.len() {
            wait_until("the followers have caught up", || async {
                self.get(node, "/health").await.1["version"] == last().await
            })
            .await;
        }
        let mut contents = Vec::new();
        for node in 0..self.nodes.len() {
            let (status, data) = self.get(node, "/data?consistency=local").await;
            assert_eq!(status, 200, "{data}");
            contents.push(serde_json::json!([data["version"], data["data"]]));
        }
        contents
    }
}

fn parsed(answer: Response) -> (u16, Value) {
    let json = serde_json::from_slice(&answer.body)
        .unwrap_or_else(|error| panic!("{error} in the answer {:?}", String::from_utf8_lossy(&answer.body)));
    (answer.status, json)
}

/// Waits until `condition` holds; fails the test after [`TIME_LIMIT`].
pub(crate) async fn wait_until<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < TIME_LIMIT, "waited {TIME_LIMIT:?} in vain until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
