//! `/health` (the state of a node) and `/ready` (whether it can do its job now).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::build::BuildResponse;
use super::durability::{DurabilityResponse, LeaderSettingsResponse};
use super::security::SecurityResponse;
use super::setup::{AccessResponse, SharedSettings, TimingResponse, shared_settings};
use super::state_hash::StateHashResponse;
use super::writes::WritesResponse;
use crate::config::parse_duration;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::http::codec::response::serialized;
use crate::http::openapi::errors::ServiceErrors;
use crate::replication::Replication;
use crate::replication::backup::FolderState;
use crate::replication::outcome::millis;
use crate::replication::quorum::DurabilityStatus;
use crate::replication::status::{
    ClusterView, Condition, DelayStatus, MemberStatus, ModeStatus, NodeView, RecoveryStatus, Role,
};
use crate::wire::OLDEST_PEER;

/// The state of a node and, if it leads, of its followers.
#[derive(Serialize, ToSchema)]
pub(crate) struct HealthResponse {
    /// `healthy`, `degraded` or `recovering`
    status: &'static str,
    node_id: String,
    /// This node runs as a read replica (`VOTER=0`). Absent otherwise.
    #[serde(skip_serializing_if = "is_false")]
    replica: bool,
    /// Leader: the last version assigned. Follower: every version up to this one is held.
    version: u64,
    /// The leader's epoch, or the one the follower has promised; raft mode has a term instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<String>,
    /// The cluster, once this node knows it.
    cluster_id: Option<String>,
    /// The history of its data. An empty start, a restore and a forced recovery begin a new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<String>,
    /// This node's `CLUSTER_NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_name: Option<String>,
    /// The reason why this node is not healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    /// Whether writes work.
    #[serde(skip_serializing_if = "Option::is_none")]
    writes: Option<WritesResponse>,
    /// The leader's URL for clients, if one is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_client_url: Option<String>,
    /// The newest backup in `BACKUP_DIR`, on a node that leads and has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<BackupResponse>,
    /// The size of this node's store, and its limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<StoreResponse>,
    /// What the comparisons of the nodes' states have found.
    #[serde(skip_serializing_if = "Option::is_none")]
    state_hash: Option<StateHashResponse>,
    /// This node's certificates and tokens, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    security: Option<SecurityResponse>,
    /// Who can reach this node, and what they could do.
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<AccessResponse>,
    /// The times of this node's round trips and fsyncs.
    #[serde(skip_serializing_if = "Option::is_none")]
    timing: Option<TimingResponse>,
    /// This node's values of the settings that should be equal on all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    shared_settings: Option<SharedSettings>,
    /// The backups in a follower's `DATA_DIR` of data that the cluster has gone on without.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    given_up_files: Vec<String>,
    /// What keeps this node's cluster from going back to older releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback_obstacles: Option<Vec<RollbackObstacle>>,
    #[serde(flatten)]
    detail: DetailResponse,
    /// The version of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    build: Option<BuildResponse>,
}

/// Something in use that older releases lack.
#[derive(Serialize, ToSchema)]
struct RollbackObstacle {
    /// The oldest release that works with it.
    needs: &'static str,
    reason: &'static str,
    /// How to remove the obstacle.
    advice: &'static str,
}

/// The only obstacle: that release has every format and feature of this one.
const TOO_OLD: RollbackObstacle = RollbackObstacle {
    needs: OLDEST_PEER,
    reason: "this node rejects nodes of that release",
    advice: "Roll back one release at a time, and ask again after each.",
};

/// The parts of the answer that only one role has.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum DetailResponse {
    /// A leader.
    Leader {
        mode: QuorumMode,
        role: LeaderRole,
        write_quorum: usize,
        followers: Vec<FollowerResponse>,
        delays: DelayResponse,
        /// Times a follower was brought up to date from a snapshot.
        snapshots: u64,
        /// The reason why a leader that starts does not serve yet.
        #[serde(skip_serializing_if = "Option::is_none")]
        recovery: Option<RecoveryResponse>,
        #[serde(skip_serializing_if = "Option::is_none")]
        durability: Option<DurabilityResponse>,
    },
    /// A follower.
    Follower {
        mode: QuorumMode,
        role: FollowerRole,
        /// The leader's URL, once heard of.
        leader: Option<String>,
        /// Milliseconds since the leader's last message.
        last_contact_ms: Option<u64>,
        /// The epoch in which the follower was last in sync.
        data_epoch: Option<String>,
        /// Every version up to this one is on its disk. Absent with `DATA_DIR=:memory:`.
        #[serde(skip_serializing_if = "Option::is_none")]
        synced_version: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        leader_settings: Option<LeaderSettingsResponse>,
    },
    /// A member in raft mode.
    Member {
        mode: RaftMode,
        role: MemberRole,
        term: u64,
        /// The member it voted for last, by its `storage_id`.
        voted_for: Option<u64>,
        /// The leader's URL, if one is known.
        leader: Option<String>,
        /// The leader's name.
        leader_id: Option<String>,
        /// Milliseconds since the leader was heard from, on a node that does not lead.
        last_contact_ms: Option<u64>,
        commit_index: u64,
        last_applied: u64,
        storage_id: u64,
        /// Another cluster that this node has heard of in the last minute: `message` says from whom.
        #[serde(skip_serializing_if = "Option::is_none")]
        foreign_cluster: Option<String>,
        /// This member was removed from the cluster: `message` says what to do.
        #[serde(skip_serializing_if = "is_false")]
        removed: bool,
        /// Followers that must have a write on disk before it is acknowledged.
        write_quorum: Option<usize>,
        /// The other members, if this one leads, by name.
        followers: Vec<FollowerResponse>,
        /// Median time of a commit to this node's disk.
        commit_p50_us: Option<f64>,
        commit_p99_us: Option<f64>,
    },
}

// Each of these identifies one of several forms of an answer, also in `/openapi.json`.

/// The mode of a node with a fixed leader.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum QuorumMode {
    Quorum,
}

/// The mode of a node with an elected leader.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RaftMode {
    Raft,
}

/// The role of a leader.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum LeaderRole {
    Leader,
}

/// The role of a follower.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum FollowerRole {
    Follower,
}

/// The roles in raft mode.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum MemberRole {
    Leader,
    Follower,
    Candidate,
    Learner,
}

impl From<Role> for MemberRole {
    fn from(role: Role) -> MemberRole {
        match role {
            Role::Leader => MemberRole::Leader,
            Role::Follower => MemberRole::Follower,
            Role::Candidate => MemberRole::Candidate,
            Role::Learner => MemberRole::Learner,
        }
    }
}

/// The longest time that `/ready` waits.
const SYNC_MAX: Duration = Duration::from_mins(1);

/// The size of a node's store. From 80 % of the limit on, the node is `degraded`.
#[derive(Serialize, ToSchema)]
struct StoreResponse {
    /// The estimated memory of its keys and values.
    bytes: usize,
    /// This node's `MAX_STORE_BYTES`. The leader's is enforced.
    max_bytes: usize,
}

/// The newest backup in `BACKUP_DIR`, as the node that leads knows it.
#[derive(Serialize, ToSchema)]
struct BackupResponse {
    file: Option<String>,
    /// The version that it holds.
    version: Option<u64>,
    /// Milliseconds since the backup was written.
    age_ms: Option<u64>,
    /// Milliseconds since the backup was found to hold every write.
    current_ms: Option<u64>,
    /// Why the last try failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
    /// Backups with writes that the cluster lacks, oldest first. The node is `degraded` until they are moved away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lost_writes_in: Vec<String>,
}

impl BackupResponse {
    fn new(state: FolderState) -> Option<BackupResponse> {
        let FolderState { newest, current_at, problem, lost, .. } = state;
        if newest.is_none() && problem.is_none() && lost.is_empty() {
            return None;
        }
        Some(BackupResponse {
            file: newest.as_ref().map(|newest| newest.file.to_string_lossy().into_owned()),
            version: newest.as_ref().map(|newest| newest.version),
            age_ms: newest.as_ref().and_then(|newest| newest.made_at.elapsed().ok()).map(millis),
            current_ms: current_at.map(|at| millis(at.elapsed())),
            problem,
            lost_writes_in: lost.iter().map(|file| file.to_string_lossy().into_owned()).collect(),
        })
    }
}

/// For what is said only where it is so.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
pub(crate) fn is_false(flag: &bool) -> bool {
    !flag
}

/// A follower as the leader sees it.
#[derive(Serialize, ToSchema)]
struct FollowerResponse {
    node_id: Option<String>,
    url: String,
    /// The node's URL for clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_url: Option<String>,
    /// `true` for a read replica: a learner that never votes. Absent otherwise.
    #[serde(skip_serializing_if = "is_false")]
    replica: bool,
    /// The follower's state: `up`, `catching_up` (it responds, but is not in sync yet) or `down`.
    state: &'static str,
    /// Every version up to this one is acknowledged; null in raft mode, which has `match_index`.
    acked_version: Option<u64>,
    /// Quorum mode: every version up to this one is on its disk. Absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    synced_version: Option<u64>,
    /// Raft mode: its log is known to agree with the leader's, on its disk, up to this index.
    #[serde(skip_serializing_if = "Option::is_none")]
    match_index: Option<u64>,
    /// Versions behind the leader; in raft mode entries of the log.
    lag: u64,
    /// The number of heartbeats missed in a row; null if the follower has not responded to this leader yet.
    missed_heartbeats: Option<u32>,
    /// The reason why the leader does not use this follower.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

/// Injected delays, in microseconds.
#[derive(Serialize, ToSchema)]
struct DelayResponse {
    count: u64,
    asked_mean_us: f64,
    injected_mean_us: f64,
    injected_p50_us: f64,
    injected_p99_us: f64,
}

/// The reason why a leader that starts does not serve yet.
#[derive(Serialize, ToSchema)]
struct RecoveryResponse {
    /// The epoch that `quorate recover --accept-loss` must name.
    epoch: String,
    /// The followers that have not responded, or are empty.
    missing: Vec<String>,
    /// Whether the followers' time to respond, `RECOVERY_WAIT`, has passed.
    overdue: bool,
    message: String,
}

impl HealthResponse {
    fn new(status: ClusterView, node_id: &str) -> HealthResponse {
        let epoch = match &status.mode {
            ModeStatus::Leader { epoch, .. } | ModeStatus::Follower { epoch, .. } => Some(epoch.to_string()),
            ModeStatus::Member(_) => None,
        };
        HealthResponse {
            status: condition_name(status.condition),
            node_id: node_id.to_owned(),
            replica: false,
            version: status.version,
            epoch,
            cluster_id: None,
            history_id: None,
            cluster_name: None,
            message: status.message.clone(),
            writes: None,
            leader_client_url: None,
            backup: None,
            state_hash: None,
            store: None,
            security: None,
            access: None,
            timing: None,
            shared_settings: None,
            given_up_files: Vec::new(),
            rollback_obstacles: None,
            build: None,
            detail: DetailResponse::new(status),
        }
    }
}

impl DetailResponse {
    fn new(status: ClusterView) -> DetailResponse {
        let is_raft = matches!(status.mode, ModeStatus::Member(_));
        let followers = status.followers().map(|node| FollowerResponse::new(node, is_raft)).collect();
        let ClusterView { role, leader, last_contact_ms, write_quorum, mode, .. } = status;
        match mode {
            ModeStatus::Leader { delays, snapshots, recovery, .. } => DetailResponse::Leader {
                mode: QuorumMode::Quorum,
                role: LeaderRole::Leader,
                write_quorum: write_quorum.unwrap_or_default(),
                followers,
                delays: delays.into(),
                snapshots,
                recovery: recovery.map(RecoveryResponse::from),
                durability: None,
            },
            ModeStatus::Follower { data_epoch, .. } => DetailResponse::Follower {
                mode: QuorumMode::Quorum,
                role: FollowerRole::Follower,
                leader,
                last_contact_ms,
                data_epoch: data_epoch.map(|epoch| epoch.to_string()),
                synced_version: None,
                leader_settings: None,
            },
            ModeStatus::Member(member) => {
                let MemberStatus { term, voted_for, leader_id, storage_id, .. } = *member;
                DetailResponse::Member {
                    mode: RaftMode::Raft,
                    role: role.into(),
                    term,
                    voted_for,
                    leader,
                    leader_id,
                    last_contact_ms,
                    commit_index: member.commit_index,
                    last_applied: member.last_applied,
                    storage_id,
                    foreign_cluster: member.foreign_cluster,
                    removed: member.is_removed,
                    write_quorum,
                    followers,
                    commit_p50_us: member.commit_p50_us,
                    commit_p99_us: member.commit_p99_us,
                }
            }
        }
    }

    fn add_disks(&mut self, disks: Option<DurabilityStatus>) {
        match (self, disks) {
            (
                DetailResponse::Leader { followers, durability, .. },
                Some(DurabilityStatus::Leader(leader)),
            ) => {
                *durability = Some((&leader).into());
                followers
                    .iter_mut()
                    .zip(leader.followers)
                    .for_each(|(follower, synced)| follower.synced_version = synced);
            }
            (
                DetailResponse::Follower { synced_version, leader_settings, .. },
                Some(DurabilityStatus::Follower { synced_version: synced, terms }),
            ) => (*synced_version, *leader_settings) = (synced, terms.map(Into::into)),
            _ => {}
        }
    }
}

impl FollowerResponse {
    fn new(node: &NodeView, is_raft: bool) -> FollowerResponse {
        FollowerResponse {
            node_id: node.node_id.clone(),
            url: node.url.clone(),
            client_url: None,
            replica: node.is_replica,
            state: node.state.as_str(),
            acked_version: node.position.filter(|_| !is_raft),
            synced_version: None,
            match_index: node.position.filter(|_| is_raft),
            lag: node.lag.unwrap_or_default(),
            missed_heartbeats: node.missed_heartbeats,
            problem: node.problem.clone(),
        }
    }
}

impl From<DelayStatus> for DelayResponse {
    fn from(status: DelayStatus) -> DelayResponse {
        let DelayStatus { count, asked_mean_us, injected_mean_us, injected_p50_us, injected_p99_us } = status;
        DelayResponse { count, asked_mean_us, injected_mean_us, injected_p50_us, injected_p99_us }
    }
}

impl From<RecoveryStatus> for RecoveryResponse {
    fn from(status: RecoveryStatus) -> RecoveryResponse {
        let RecoveryStatus { epoch, missing, is_overdue, message } = status;
        RecoveryResponse { epoch: epoch.to_string(), missing, overdue: is_overdue, message }
    }
}

/// The condition's word.
pub(crate) fn condition_name(condition: Condition) -> &'static str {
    match condition {
        Condition::Healthy => "healthy",
        Condition::Degraded => "degraded",
        Condition::Recovering => "recovering",
    }
}

/// The state of this node. It is 200 while the process works, unless a token is wrong: whether it serves is for
/// `/ready` to say.
///
/// `cluster_id` and `history_id` appear once the node knows them. Both are new after a total data loss or a restore. A forced
/// recovery renews `history_id`, and in raft mode `cluster_id` too.
#[utoipa::path(get, path = "/health", tag = "cluster",
    responses((status = 200, description = "`status` says how it is; if the node asks for tokens, a request without one gets nothing else", body = HealthResponse)))]
pub(crate) async fn health(State(api): State<Arc<Api>>) -> Response {
    if api.caller().is_nobody() {
        return serialized(&serde_json::json!({"status": condition_name(api.status().condition)}), 0);
    }
    let files = api.security.status();
    let status = api.informed_status_with(files.as_ref()).await;
    let (writes, leader_client_url) =
        (api.writes(&status), status.leader.as_deref().map(|url| api.client_url(url)));
    let mut answer = HealthResponse::new(status, &api.node_id);
    (answer.cluster_id, answer.history_id) = (api.replication.cluster_id(), api.replication.history_id());
    answer.cluster_name = api.cluster_name.clone();
    answer.replica = api.replication.is_replica();
    (answer.writes, answer.leader_client_url) = (Some(writes.into()), leader_client_url);
    if let DetailResponse::Leader { followers, .. } | DetailResponse::Member { followers, .. } =
        &mut answer.detail
    {
        for follower in followers {
            follower.client_url = Some(api.client_url(&follower.url));
        }
    }
    answer.detail.add_disks(api.replication.durability());
    if let DetailResponse::Follower { leader_settings: Some(settings), .. } = &mut answer.detail {
        settings.add_client_urls(|url| api.client_url(url));
    }
    answer.backup = BackupResponse::new(api.backups.folder_state());
    let bytes = api.machine.memory_use().store.data;
    answer.store = Some(StoreResponse { bytes, max_bytes: api.memory.store_bytes });
    answer.state_hash = Some(api.machine.hash_check.findings().into());
    answer.security = files.map(Into::into);
    answer.access = Some(AccessResponse::new(&api));
    answer.timing = Some(api.replication.timing().into());
    answer.shared_settings = Some(SharedSettings(shared_settings(&api)));
    if let Replication::Follower(follower) = &api.replication {
        answer.given_up_files = follower.given_up_files();
    }
    answer.rollback_obstacles = Some(vec![TOO_OLD]);
    answer.build = Some(BuildResponse::new(api.replication.versions().own()));
    serialized(&answer, 1024)
}

/// The status of `/ready`.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ReadyStatus {
    Ready,
}

/// The node can do its job now.
#[derive(Serialize, ToSchema)]
struct ReadyResponse<'a> {
    status: ReadyStatus,
    node_id: &'a str,
}

/// Check that this node can do its job now: a leader that has recovered and has its quorum of followers, or a
/// follower that is in sync; in raft mode, a member that knows its leader.
///
/// An unknown parameter is rejected only if its value is a duration.
#[utoipa::path(get, path = "/ready", tag = "cluster",
    params(("sync" = Option<String>, Query, description =
        "Wait that long, such as 5s (1m at most), until this node has everything that its leader had when it was asked, and no other voter has its name")),
    responses((status = 200, description = "The node is ready", body = ReadyResponse), ServiceErrors))]
pub(crate) async fn ready(State(api): State<Arc<Api>>, uri: Uri) -> Result<Response, ApiError> {
    check_ready(&api, &uri).await.map_err(|failure| match failure.reason() {
        Some(reason) if api.caller().is_nobody() => ApiError::unavailable(reason, "this node is not ready"),
        _ => failure,
    })?;
    Ok(serialized(&ReadyResponse { status: ReadyStatus::Ready, node_id: &api.node_id }, 0))
}

async fn check_ready(api: &Api, uri: &Uri) -> Result<(), ApiError> {
    // Probes add parameters of their own, such as cache busters. One with a duration may be a mistyped `sync`, and is rejected.
    let is_meant = |pair: &&str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        // `7d` is rather hexadecimal than a wait.
        name == "sync"
            || (!value.ends_with(['d', 'D']) && parse_duration(value).is_ok_and(|wait| !wait.is_zero()))
    };
    let meant = Vec::from_iter(uri.query().unwrap_or_default().split('&').filter(is_meant)).join("&");
    let query = Query::parse(Some(&meant), &["sync"])?;
    let sync = match query.text("sync").map(parse_duration) {
        Some(Ok(sync)) if sync <= SYNC_MAX => Some(sync),
        Some(Ok(_)) => return Err(ApiError::invalid("sync must be 1m at most")),
        Some(Err(problem)) => return Err(ApiError::invalid(format!("sync: {problem}"))),
        None => None,
    };
    match sync {
        Some(sync) => Box::pin(api.replication.ready_in_sync(Instant::now() + sync)).await?,
        None => api.replication.ready()?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::status::NodeState;
    use crate::wire::{Epoch, Incarnation};

    fn follower(position: u64) -> NodeView {
        NodeView {
            is_replica: false,
            node_id: None,
            url: "http://a:1".into(),
            role: Role::Follower,
            state: NodeState::Up,
            position: Some(position),
            lag: Some(1),
            missed_heartbeats: Some(0),
            last_contact_ms: Some(3),
            problem: None,
        }
    }

    /// Keeps out an index that is called a version, and 4294967295 for a member nobody has heard from.
    #[test]
    fn a_member_of_raft_mode_has_an_index_and_no_made_up_numbers() {
        let follower = NodeView {
            node_id: Some("n2".into()),
            state: NodeState::Down,
            missed_heartbeats: None,
            last_contact_ms: None,
            problem: Some("its name cannot be resolved".into()),
            ..follower(9)
        };
        assert_eq!(
            serde_json::to_value(FollowerResponse::new(&follower, true)).unwrap(),
            serde_json::json!({
                "node_id": "n2", "url": "http://a:1", "state": "down", "acked_version": null, "match_index": 9,
                "lag": 1, "missed_heartbeats": null, "problem": "its name cannot be resolved",
            })
        );
    }

    #[test]
    fn health_has_the_names_of_the_contract() {
        let epoch = |number| Epoch { number, leader: Incarnation(0) };
        let own = NodeView { url: "http://l:1".into(), role: Role::Leader, ..follower(7) };
        let leader = ClusterView {
            condition: Condition::Recovering,
            role: Role::Leader,
            version: 7,
            message: Some("waits".into()),
            leader: Some(own.url.clone()),
            last_contact_ms: None,
            write_quorum: Some(3),
            nodes: vec![own, follower(6)],
            waits_for: None,
            mode: ModeStatus::Leader {
                backlog_bytes: 0,
                epoch: epoch(1),
                delays: DelayStatus::default(),
                snapshots: 0,
                snapshots_begun: 0,
                without_disk: Vec::new(),
                recovery: Some(RecoveryStatus {
                    epoch: epoch(0),
                    missing: vec![],
                    is_overdue: true,
                    message: "m".into(),
                }),
            },
        };
        let json = serde_json::to_value(HealthResponse::new(leader, "n")).unwrap();
        assert_eq!(
            json,
            serde_json::json!({
                "status": "recovering", "role": "leader", "node_id": "n", "mode": "quorum", "version": 7,
                "epoch": epoch(1).to_string(), "cluster_id": null, "message": "waits", "write_quorum": 3, "snapshots": 0,
                "followers": [{"node_id": null, "url": "http://a:1", "state": "up", "acked_version": 6, "lag": 1,
                    "missed_heartbeats": 0}],
                "delays": {"count": 0, "asked_mean_us": 0.0, "injected_mean_us": 0.0, "injected_p50_us": 0.0,
                    "injected_p99_us": 0.0},
                "recovery": {"epoch": epoch(0).to_string(), "missing": [], "overdue": true, "message": "m"},
            })
        );
    }
}
