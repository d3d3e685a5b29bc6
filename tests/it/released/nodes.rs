//! Clusters like the recorded ones, `n1` to `n3`, and a client that keeps headers and the exact text of a body.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::support::files::Folder;
use crate::support::processes::{Cluster, Process, TIME_LIMIT, text_knob, until};
use crate::support::{size, turns};

pub(super) const MODES: [&str; 2] = ["quorum", "raft"];
/// The host of all recordings. Node `n` had the port `1770n`.
pub(super) const RECORDED_HOST: &str = "127.0.77.1";
/// A busy machine must cause no election and no timeout.
const PATIENT: [(&str, &str); 5] = [
    ("ELECTION_TIMEOUT_MIN", "1500ms"),
    ("ELECTION_TIMEOUT_MAX", "3s"),
    ("MAX_MISSED_HEARTBEATS", "50"),
    ("WRITE_TIMEOUT", "20s"),
    ("READ_TIMEOUT", "20s"),
];

pub(super) type Headers = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: Headers,
    pub(super) text: String,
}

impl Response {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }
}

/// Three running nodes. The fields are dropped in this order: the processes end before their directory and addresses are released.
pub(super) struct Nodes {
    pub(super) cluster: Cluster,
    pub(super) urls: Vec<String>,
    pub(super) directory: Folder,
    _addresses: Option<File>,
}

impl Nodes {
    fn unstarted(addresses: Option<File>) -> Nodes {
        let directory = Folder::new();
        let mut cluster = Cluster::members(3, directory.path(), &PATIENT);
        for (node, name) in cluster.nodes.iter_mut().zip(["n1", "n2", "n3"]) {
            node.set("NODE_ID", name);
            node.set("CONSUL_API", "1");
            fake_clock().for_each(|(name, value)| node.set(&name, &value));
            node.set("DATA_DIR", directory.path().join(name).to_str().unwrap());
        }
        let urls = cluster.nodes.iter().map(Process::url).collect();
        Nodes { cluster, urls, directory, _addresses: addresses }
    }

    /// `n1` leads the others, with a write quorum of 2. Writes wait for the disks.
    pub(super) fn use_quorum_mode(&mut self) {
        for (node, role) in self.cluster.nodes.iter_mut().zip(["leader", "follower", "follower"]) {
            for name in ["MODE", "PEERS", "ELECTION_TIMEOUT_MIN", "ELECTION_TIMEOUT_MAX"] {
                node.unset(name);
            }
            node.set("ROLE", role);
            node.set("DURABILITY", "disk");
        }
        let leader = &mut self.cluster.nodes[0];
        leader.set("FOLLOWERS", &self.urls[1..].join(","));
        leader.set("WRITE_QUORUM", "2");
    }

    /// A new cluster on free ports that `n1` leads, with a write quorum of 2 in quorum mode.
    pub(super) fn start(mode: &str, backup: Option<&Path>) -> Nodes {
        let nodes = Nodes::start_with(mode, backup, &[]);
        nodes.cluster.wait_whole(0);
        nodes
    }

    /// The same with further settings. It need not be healthy.
    pub(super) fn start_with(mode: &str, backup: Option<&Path>, settings: &[(&str, &str)]) -> Nodes {
        let mut nodes = Nodes::unstarted(None);
        for node in &mut nodes.cluster.nodes {
            settings.iter().for_each(|(name, value)| node.set(name, value));
        }
        if mode == "quorum" {
            nodes.use_quorum_mode();
        }
        if let Some(backup) = backup {
            nodes.cluster.nodes[0].set("RESTORE_FROM", backup.to_str().unwrap());
        }
        nodes.run();
        if mode == "raft" {
            until("all members vote", || {
                let members = nodes.get(0, "/cluster/members").text;
                if members.matches("\"voter\"").count() == 3 { Ok(()) } else { Err(members) }
            });
        }
        nodes
    }

    /// The cluster whose data directories are in `archive`, at the addresses that they remember.
    pub(super) fn open(archive: &Path, settings: &[(&str, &str)]) -> Nodes {
        let mut nodes = Nodes::unpack(archive, settings);
        nodes.run();
        nodes
    }

    /// The same, not started.
    pub(super) fn unpack(archive: &Path, settings: &[(&str, &str)]) -> Nodes {
        // Before the lock: its holder must not wait for the turns of those who wait for it.
        turns::take_one();
        // A file lock, because the tests of another checkout need the same addresses.
        let lock = std::env::temp_dir().join("quorate-recorded-addresses.lock");
        let addresses = File::open(&lock).or_else(|_| File::create(&lock)).unwrap();
        addresses.lock().unwrap();
        let mut nodes = Nodes::unstarted(Some(addresses));
        extract(archive, nodes.directory.path());
        for ((node, url), port) in nodes.cluster.nodes.iter_mut().zip(&mut nodes.urls).zip(17701..) {
            node.unset("PEERS");
            // These clusters run one after another, and each start waits for an election.
            node.set("ELECTION_TIMEOUT_MIN", size("600ms", "1500ms"));
            node.set("ELECTION_TIMEOUT_MAX", size("900ms", "3s"));
            node.set("HOST", RECORDED_HOST);
            node.set("PORT", &port.to_string());
            settings.iter().for_each(|(name, value)| node.set(name, value));
            *url = format!("http://{RECORDED_HOST}:{port}");
        }
        if mode_of(archive) == "quorum" {
            nodes.use_quorum_mode();
        }
        nodes
    }

    pub(super) fn kill_and_restart(&mut self) {
        self.cluster.kill(&[0, 1, 2]);
        self.run();
    }

    /// Starts all nodes, and waits until they are in sync.
    pub(super) fn run(&mut self) {
        self.cluster.restart(&[0, 1, 2]);
        self.wait_in_sync();
    }

    /// Waits until every node holds all that was acknowledged.
    pub(super) fn wait_in_sync(&self) {
        (0..self.urls.len()).for_each(|node| self.wait_node_in_sync(node));
    }

    pub(super) fn wait_node_in_sync(&self, node: usize) {
        until("the node is in sync", || {
            let ready = send("GET", &format!("{}/ready?sync=5s", self.urls[node]), &Headers::new(), None);
            let ready = ready.map_err(|error| error.to_string())?;
            if ready.status == 200 { Ok(()) } else { Err(ready.text) }
        });
    }

    /// Waits until `/health` of the first node is as expected, and returns it.
    pub(super) fn wait_for_health(&self, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        until(what, || {
            let health = send("GET", &format!("{}/health", self.urls[0]), &Headers::new(), None);
            let health = health.map_err(|error| error.to_string())?.json();
            if is_expected(&health) { Ok(health) } else { Err(health.to_string()) }
        })
    }

    /// Waits until every node knows of a round in which the hashes agreed, and the leader of its round trips. Some fields and
    /// metrics exist only then.
    pub(super) fn wait_until_measured(&self) {
        until("the round trips are measured", || {
            let health = self.get(0, "/health");
            let count = health.json()["timing"]["round_trips_ms"].as_object().map(|times| times.len());
            if count == Some(2) { Ok(()) } else { Err(health.text) }
        });
        for node in 0..self.urls.len() {
            until("the hashes were compared", || {
                let health = self.get(node, "/health");
                if health.json()["state_hash"]["agreed"].is_object() { Ok(()) } else { Err(health.text) }
            });
        }
    }

    /// Starts the first node anew and alone, so that it is not ready. The metric of refusals exists only after the first one.
    pub(super) fn provoke_refusal(&mut self) {
        self.cluster.kill(&[0, 1, 2]);
        self.cluster.restart(&[0]);
        assert_eq!(until("the node listens", || self.cluster.nodes[0].get("/ready")).status, 503);
    }

    pub(super) fn get(&self, node: usize, target: &str) -> Response {
        self.send(node, "GET", target, &Headers::new(), None)
    }

    pub(super) fn post(&self, target: &str, body: &Value) -> Response {
        self.send(0, "POST", target, &Headers::new(), Some(&body.to_string()))
    }

    pub(super) fn send(
        &self,
        node: usize,
        method: &str,
        target: &str,
        headers: &Headers,
        body: Option<&str>,
    ) -> Response {
        send(method, &format!("{}{target}", self.urls[node]), headers, body).unwrap()
    }
}

pub(super) fn extract(archive: &Path, directory: &Path) {
    let status = Command::new("tar").arg("-xzf").arg(archive).current_dir(directory).status();
    assert!(status.unwrap().success(), "{}", archive.display());
}

pub(super) fn mode_of(archive: &Path) -> &'static str {
    if archive.file_name().unwrap().to_string_lossy().starts_with("quorum-") { "quorum" } else { "raft" }
}

pub(super) fn send(
    method: &str,
    url: &str,
    headers: &Headers,
    body: Option<&str>,
) -> reqwest::Result<Response> {
    // Building a client reads the system's certificates, which takes longer than most requests.
    static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(|| {
        reqwest::Client::builder().no_proxy().timeout(TIME_LIMIT).pool_max_idle_per_host(0).build().unwrap()
    });
    let (mut request, mut headers) = (CLIENT.request(method.parse().unwrap(), url), headers.clone());
    if let Some(body) = body {
        headers.entry("content-type".into()).or_insert("application/json".into());
        request = request.body(body.to_owned());
    }
    let request = headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let response = request.send().await?;
        let headers = response.headers().iter();
        let headers =
            headers.map(|(name, value)| (name.to_string(), value.to_str().unwrap().into())).collect();
        Ok(Response { status: response.status().as_u16(), headers, text: response.text().await? })
    })
}

/// Percent-encodes a key for a path or a query.
pub(super) fn encoded(key: &str) -> String {
    key.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// The variables of libfaketime, if the test runs under it. The nodes must have the same date as the test.
fn fake_clock() -> impl Iterator<Item = (String, String)> {
    let names = ["LD_PRELOAD", "FAKETIME", "FAKETIME_DONT_FAKE_MONOTONIC"];
    names.into_iter().filter_map(|name| Some((name.to_owned(), text_knob(name)?)))
}

/// The binary, without the environment of the test.
pub(super) fn quorate() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env_clear().env("PATH", "/usr/bin:/bin").envs(fake_clock());
    command
}
