//! What `/health` says about how a node is set up: its timeouts against the measured times, the settings that all nodes should
//! share, and what it leaves open. `quorate doctor` judges them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use utoipa::ToSchema;

use crate::config::{format_duration, format_size};
use crate::http::Api;
use crate::replication::Replication;
use crate::replication::status::{Role, Timing};

/// Measured times, and what the timeouts allow.
#[derive(Serialize, ToSchema)]
pub(super) struct TimingResponse {
    /// The shortest round trip of a leader's last heartbeats, by the follower's `url`.
    round_trips_ms: BTreeMap<String, f64>,
    /// At a leader: the round trip from which its timeouts are too short.
    round_trip_max_ms: Option<f64>,
    /// At a raft leader: the timeouts to use instead, if they are too short for a majority.
    advice: Option<String>,
    /// The median of the last commits to this node's disk.
    sync_ms: Option<f64>,
    /// Why the disk does not commit.
    disk_problem: Option<String>,
}

impl From<Timing> for TimingResponse {
    fn from(Timing { round_trips, round_trip_max, advice, sync, disk_problem }: Timing) -> TimingResponse {
        let ms = |time: Duration| time.as_micros() as f64 / 1e3;
        TimingResponse {
            round_trips_ms: round_trips.into_iter().map(|(url, time)| (url, ms(time))).collect(),
            round_trip_max_ms: round_trip_max.map(ms),
            advice,
            sync_ms: sync.map(ms),
            disk_problem,
        }
    }
}

/// Who can reach a node, and what they could do.
#[derive(Serialize, ToSchema)]
pub(super) struct AccessResponse {
    /// The address that the node listens on.
    listens_on: String,
    /// Clients need a token or a certificate.
    authenticates_clients: bool,
    /// Clients must use TLS.
    client_tls: bool,
    /// Other nodes must use TLS: `PEER_TLS=require`.
    peer_tls: bool,
}

impl AccessResponse {
    pub(super) fn new(api: &Api) -> AccessResponse {
        AccessResponse {
            listens_on: api.addr.to_string(),
            authenticates_clients: api.security.authenticates_clients(),
            client_tls: api.security.serves_https(),
            peer_tls: api.security.requires_peer_tls(),
        }
    }
}

/// This node's values of the settings that should be equal on all nodes.
pub(super) fn shared_settings(api: &Api) -> BTreeMap<&'static str, String> {
    let limits = &api.limits;
    let mut settings = BTreeMap::from([
        ("CLUSTER_NAME", api.cluster_name.as_deref().unwrap_or("not set").to_owned()),
        ("MAX_KEY_BYTES", format_size(limits.max_key_bytes)),
        ("MAX_BODY_BYTES", format_size(limits.max_body_bytes)),
        ("MAX_PEER_BODY_BYTES", format_size(limits.max_peer_body_bytes)),
        ("BATCH_MAX_BYTES", format_size(limits.batch_max_bytes)),
        ("HEARTBEAT_INTERVAL", format_duration(limits.heartbeat_interval)),
        ("MAX_MISSED_HEARTBEATS", limits.max_missed_heartbeats.to_string()),
    ]);
    // Only a node that takes writes checks these, so a follower in quorum mode may have others.
    let is_raft = api.replication.is_raft();
    if is_raft || api.replication.role() == Role::Leader {
        let bounds = api.bounds();
        settings.extend([
            ("TXN_OPS_MAX", limits.txn_ops_max.to_string()),
            ("MAX_JSON_DEPTH", bounds.depth_max.to_string()),
            ("MAX_NUMBER_CHARS", bounds.number_chars_max.to_string()),
        ]);
        settings.extend((!is_raft).then(|| ("MAX_TAIL", limits.max_tail.to_string())));
    }
    // Any member may become the leader.
    if let Replication::Raft(raft) = &api.replication {
        let (min, max) = raft.election_timeouts();
        let backups = api.backups.folder_state().schedule;
        settings.extend([
            ("ELECTION_TIMEOUT_MIN", format_duration(min)),
            ("ELECTION_TIMEOUT_MAX", format_duration(max)),
            ("WRITE_TIMEOUT", format_duration(limits.write_timeout)),
            ("BACKUP_EVERY", backups.map_or_else(|| "never".into(), |(every, _)| format_duration(every))),
        ]);
    }
    settings
}

/// The values of settings, by their names.
// A schema of its own: client generators fail on an inline map that the variants of `/health` share.
#[derive(Serialize, ToSchema)]
pub(super) struct SharedSettings(pub BTreeMap<&'static str, String>);
