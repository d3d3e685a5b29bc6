//! The reader's form of `/health`, `/api/status` and `/api/events`, for the `quorate` commands.
//!
//! A field that some mode or role lacks is an `Option`: its absence must not pass for a good value.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize;

/// `GET /health`. Without a token, a node with `AUTH_FILE` fills only `status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Health {
    /// `healthy`, `degraded` or `recovering`.
    pub status: String,
    pub node_id: String,
    pub mode: String,
    pub role: String,
    /// Every write up to it is held.
    pub version: Option<u64>,
    pub message: Option<String>,
    pub writes: Option<Writes>,
    pub write_quorum: Option<usize>,
    pub followers: Vec<Member>,
    pub leader: Option<String>,
    pub leader_client_url: Option<String>,
    pub last_contact_ms: Option<u64>,

    // Quorum mode.
    pub epoch: Option<String>,
    pub data_epoch: Option<String>,
    /// Only on a follower that has a disk.
    pub synced_version: Option<u64>,
    pub leader_settings: Option<LeaderSettings>,
    pub cluster_name: Option<String>,
    pub given_up_files: Vec<String>,
    pub recovery: Option<Recovery>,
    pub delays: Option<Delays>,

    // Raft mode.
    pub term: Option<u64>,
    pub leader_id: Option<String>,
    /// Absent until the node has joined.
    pub cluster_id: Option<String>,
    pub history_id: Option<String>,
    /// Another cluster that it has contact with.
    pub foreign_cluster: Option<String>,
    pub commit_index: Option<u64>,
    pub last_applied: Option<u64>,

    pub build: Option<Build>,
    pub store: Option<Store>,
    pub state_hash: Option<StateHash>,
    pub backup: Option<Backup>,
    /// Absent without certificates and tokens.
    pub security: Option<Security>,
    pub shared_settings: Option<BTreeMap<String, String>>,
}

impl Health {
    pub fn is_leader(&self) -> bool {
        self.role == "leader"
    }

    pub fn has_disk(&self) -> bool {
        self.term.is_some() || self.synced_version.is_some()
    }

    pub fn mismatches(&self) -> &[Mismatch] {
        self.state_hash.as_ref().map_or(&[], |hash| &hash.mismatches)
    }

    /// A leader's followers without read replicas, which no quorum counts.
    pub fn counted_followers(&self) -> impl Iterator<Item = &Member> {
        self.followers.iter().filter(|follower| !follower.replica)
    }
}

/// The fields of `GET /health` that every node gives to a caller with access, in any mode and role.
#[derive(Clone, Debug, Deserialize)]
pub struct Details {
    pub build: Build,
    pub store: Store,
    pub state_hash: StateHash,
    pub access: Access,
    pub timing: Timing,
    pub shared_settings: BTreeMap<String, String>,
    pub rollback_obstacles: Vec<RollbackObstacle>,
}

/// `GET /api/status`, and the event `status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    pub role: String,
    pub version: u64,
    /// Raft mode only.
    pub term: Option<u64>,
    pub write_quorum: Option<usize>,
    pub synchronous: Option<String>,
    pub writes: Writes,
    pub nodes: Vec<Member>,
}

impl Status {
    pub fn is_leaders(&self) -> bool {
        self.role == "leader"
    }
}

/// A node as another one lists it, in [`Status::nodes`] or [`Health::followers`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Member {
    pub node_id: Option<String>,
    pub url: String,
    pub client_url: Option<String>,
    /// Empty in `/health`.
    pub role: String,
    pub state: String,
    pub replica: bool,
    /// A default write cannot count on it.
    pub without_disk: bool,
    pub acked_version: Option<u64>,
    pub match_index: Option<u64>,
    pub lag: Option<u64>,
    pub last_contact_ms: Option<u64>,
    pub problem: Option<String>,
    pub restart: Option<Restart>,
}

impl Member {
    /// Whether a write quorum may include it.
    pub fn is_voter(&self) -> bool {
        !self.replica && self.role != "learner"
    }
}

#[derive(Clone, Debug, Deserialize)]
pub struct Restart {
    pub safe: bool,
}

/// Whether writes work, in words.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Writes {
    pub state: String,
    pub headline: String,
    pub detail: String,
    pub advice: Option<String>,
}

/// What a follower remembers of its last leader.
#[derive(Clone, Debug, Deserialize)]
pub struct LeaderSettings {
    pub followers: Vec<String>,
    pub client_urls: Vec<String>,
    pub write_quorum: usize,
    pub max_tail: u64,
    pub durability: String,
    pub epoch: String,
    pub revision: u64,
    pub cluster: Option<String>,
}

/// Why a starting leader does not serve yet.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Recovery {
    pub epoch: String,
    pub message: String,
}

/// The delays that a leader has injected since it started.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Delays {
    pub count: u64,
    pub asked_mean_us: Option<f64>,
    pub injected_mean_us: Option<f64>,
    pub injected_p50_us: Option<f64>,
    pub injected_p99_us: Option<f64>,
}

/// Something in use that the releases before `needs` lack.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct RollbackObstacle {
    pub needs: String,
    pub reason: String,
    pub advice: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Build {
    pub version: String,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Store {
    pub bytes: usize,
    pub max_bytes: usize,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StateHash {
    pub agreed: Option<Agreement>,
    pub mismatches: Vec<Mismatch>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Agreement {
    pub version: u64,
    pub age_ms: f64,
    pub nodes: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Mismatch {
    pub node_id: String,
    pub url: String,
    pub outvoted: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Backup {
    pub file: Option<String>,
    pub problem: Option<String>,
    pub lost_writes_in: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Security {
    /// By the setting that names the file.
    pub expires_in_days: BTreeMap<String, i64>,
    pub digests: BTreeMap<String, String>,
    /// The number that it accepts.
    pub cluster_tokens: usize,
    /// Clients need a token.
    pub tokens: bool,
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Access {
    pub listens_on: SocketAddr,
    pub authenticates_clients: bool,
    pub client_tls: bool,
    pub peer_tls: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Timing {
    pub round_trips_ms: BTreeMap<String, f64>,
    pub round_trip_max_ms: Option<f64>,
    pub advice: Option<String>,
    pub sync_ms: Option<f64>,
    pub disk_problem: Option<String>,
}

/// The event `rates`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Rates {
    pub writes_per_s: f64,
    pub reads_per_s: f64,
    pub refused_per_s: f64,
    pub unknown_per_s: f64,
}

/// The event `event`.
#[derive(Clone, Debug, Deserialize)]
pub struct Happening {
    pub message: String,
}
