//! What the checks read of `/health`, `/api/status` and `/metrics`. A field that some release lacks is an `Option`, so that its absence
//! cannot pass for a good value.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize;

#[derive(Clone, Deserialize)]
pub(super) struct Health {
    pub status: String,
    pub node_id: String,
    pub role: String,
    pub message: Option<String>,
    /// Raft mode only.
    pub term: Option<u64>,
    /// Raft mode only, once the node has joined.
    pub cluster_id: Option<String>,
    /// Only on a follower of quorum mode that has a disk.
    pub synced_version: Option<u64>,
    pub leader_settings: Option<LeaderSettings>,
    pub build: Option<Build>,
    pub store: Option<Store>,
    pub state_hash: Option<StateHash>,
    pub backup: Option<Backup>,
    /// Absent without certificates and tokens.
    pub security: Option<Security>,
    pub access: Option<Access>,
    pub timing: Option<Timing>,
    pub shared_settings: Option<BTreeMap<String, String>>,
    #[serde(default)]
    pub ignored_settings: Vec<String>,
}

impl Health {
    pub(super) fn has_disk(&self) -> bool {
        self.term.is_some() || self.synced_version.is_some()
    }
}

#[derive(Clone, Deserialize)]
pub(super) struct LeaderSettings {
    pub followers: Vec<String>,
    #[serde(default)]
    pub client_urls: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Build {
    pub version: String,
}

#[derive(Clone, Deserialize)]
pub(super) struct Store {
    pub bytes: f64,
    pub max_bytes: f64,
}

#[derive(Clone, Deserialize)]
pub(super) struct StateHash {
    pub agreed: Option<Agreement>,
    pub mismatches: Vec<Mismatch>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Agreement {
    pub version: u64,
    pub age_ms: f64,
    pub nodes: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Mismatch {
    pub node_id: String,
    pub outvoted: bool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Backup {
    pub file: Option<String>,
    pub problem: Option<String>,
    pub lost_writes_in: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Security {
    pub expires_in_days: BTreeMap<String, i64>,
    pub problems: Vec<String>,
    #[serde(default)]
    pub digests: BTreeMap<String, String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Access {
    pub listens_on: SocketAddr,
    pub authenticates_clients: bool,
    pub client_tls: bool,
    pub peer_tls: bool,
}

#[derive(Clone, Deserialize)]
pub(super) struct Timing {
    pub round_trips_ms: BTreeMap<String, f64>,
    pub round_trip_max_ms: Option<f64>,
    pub advice: Option<String>,
    pub sync_ms: Option<f64>,
    pub disk_problem: Option<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Status {
    pub role: String,
    /// Raft mode only.
    pub term: Option<u64>,
    pub write_quorum: Option<usize>,
    pub synchronous: Option<String>,
    pub writes: Option<Writes>,
    pub nodes: Vec<Member>,
}

impl Status {
    pub(super) fn is_leaders(&self) -> bool {
        self.role == "leader"
    }
}

#[derive(Clone, Deserialize)]
pub(super) struct Writes {
    pub state: String,
    pub headline: String,
    pub detail: String,
    pub advice: Option<String>,
}

/// A node as another one lists it.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Member {
    pub node_id: Option<String>,
    pub url: String,
    pub client_url: Option<String>,
    pub role: String,
    pub state: String,
    pub replica: bool,
    pub restart: Option<Restart>,
}

impl Member {
    /// Returns true if a write quorum may include it.
    pub(super) fn is_voter(&self) -> bool {
        !self.replica && self.role != "learner"
    }
}

#[derive(Clone, Deserialize)]
pub(super) struct Restart {
    pub safe: bool,
}

/// The text of `/metrics`.
#[derive(Clone)]
pub(super) struct Metrics(pub String);

impl Metrics {
    /// The value of a metric without labels.
    pub(super) fn gauge(&self, name: &str) -> Option<f64> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }
}
