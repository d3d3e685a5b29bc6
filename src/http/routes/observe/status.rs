//! `/api/status` (the cluster as this node sees it) and `/api/logs` (the log, with a line for each operation), for
//! dashboards and for people who want to see how a cluster works.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::build::BuildResponse;
use super::health::{QuorumMode, RaftMode, condition_name, is_false};
use super::writes::WritesResponse;
use crate::address::PeerUrl;
use crate::http::Api;
use crate::http::codec::error::ApiError;
use crate::http::codec::query::Query;
use crate::http::codec::relay::relay;
use crate::http::codec::response::{BytesAs, serialized, write_json};
use crate::http::extract::Path;
use crate::http::middleware::caller::Caller;
use crate::http::openapi::errors::InputErrors;
use crate::http::openapi::parameters::Base64;
use crate::http::turns::SMALL_BYTES_MAX;
use crate::reason::Reason;
use crate::replication::RestartAdvice;
use crate::replication::history::{
    LOG_LINE_BYTES, LogError, LogLine, LogOp, LogPage, LogRange, OpOutcome, TermOrEpoch,
};
use crate::replication::status::{ClusterView, ModeStatus, NodeView};
use crate::store::{Group, Key, Value};

/// Lines of the log that are answered unless another number is asked for.
const LOG_LINES_DEFAULT: usize = 1_000;
/// Lines of the log that may be asked for at a time.
const LOG_LINES_MAX: usize = 10_000;
/// The time that another node has to send its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster as one of its nodes sees it.
#[derive(Serialize, ToSchema)]
pub(crate) struct StatusResponse<'a> {
    /// This node's status: `healthy`, `degraded` or `recovering`.
    status: &'static str,
    node_id: &'a str,
    /// `leader` or `follower`; in raft mode `candidate` and `learner` too
    role: &'static str,
    /// This node runs as a read replica (`VOTER=0`). Absent otherwise.
    #[serde(skip_serializing_if = "is_false")]
    replica: bool,
    #[serde(flatten)]
    own: OwnResponse,
    /// The cluster, once this node knows it.
    cluster_id: Option<String>,
    /// The history of its data. An empty start, a restore and a forced recovery begin a new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    history_id: Option<String>,
    /// This node's `CLUSTER_NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_name: Option<&'a str>,
    /// The leader's URL among the nodes, if one is known.
    leader: Option<String>,
    /// The leader's URL for clients.
    leader_client_url: Option<String>,
    /// The version of this node's data, as in `/health`.
    version: u64,
    /// Followers that must hold a write before it is acknowledged, if this node knows.
    write_quorum: Option<usize>,
    /// Why this node is not healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    /// `writes` as one text.
    verdict: String,
    /// Whether writes work.
    writes: WritesResponse,
    /// Every node that this one knows of, itself included: a leader and a raft member know all.
    nodes: Vec<NodeResponse>,
    /// The version of this node.
    build: BuildResponse,
}

/// The parts of the answer that only one mode has.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum OwnResponse {
    /// Quorum mode.
    Quorum {
        mode: QuorumMode,
        /// The leader's epoch, or the one the follower has promised.
        epoch: String,
    },
    /// Raft mode.
    Raft {
        mode: RaftMode,
        term: u64,
        /// The member it voted for last, by its `storage_id`.
        voted_for: Option<u64>,
        /// The leader's name.
        leader_id: Option<String>,
        storage_id: u64,
        /// The end of its log.
        last_index: u64,
        commit_index: u64,
        last_applied: u64,
        /// Entries up to here are in a snapshot.
        snapshot_index: u64,
        /// The syncs of a commit: `full`; `normal` and `off` may lose the newest writes in a power cut.
        synchronous: &'static str,
        /// Median time of a commit to this node's disk, its syncs included, since it started.
        commit_p50_us: Option<f64>,
        commit_p99_us: Option<f64>,
    },
}

/// A node, as far as the one that was asked knows it.
#[derive(Serialize, ToSchema)]
struct NodeResponse {
    node_id: Option<String>,
    /// The node's URL among the nodes.
    url: String,
    /// The node's URL for clients and links.
    client_url: String,
    role: &'static str,
    /// `true` for a read replica: a learner that never votes. Absent otherwise.
    #[serde(skip_serializing_if = "is_false")]
    replica: bool,
    /// `true` at a leader with DURABILITY=disk for a follower that has no disk. Absent otherwise.
    #[serde(skip_serializing_if = "is_false")]
    without_disk: bool,
    /// `up`, `catching_up`, `down`, or `unknown`: only a leader hears from all
    state: &'static str,
    #[serde(flatten)]
    position: PositionResponse,
    /// The distance to the leader.
    lag: Option<u64>,
    missed_heartbeats: Option<u32>,
    last_contact_ms: Option<u64>,
    /// The reason why the leader does not use the node, if there is one.
    problem: Option<String>,
    /// The advice on restarting it now; `null` unless this node leads.
    restart: Option<RestartResponse>,
    /// The version in its last response to this node; `null` if there was none.
    build: Option<BuildResponse>,
}

/// The advice on restarting a node now.
#[derive(Serialize, ToSchema)]
struct RestartResponse {
    /// Writes continue, and no acknowledged write is in danger.
    safe: bool,
    why: String,
}

/// The position of a node.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum PositionResponse {
    /// Quorum mode.
    Quorum {
        /// The node holds every version up to this one.
        #[schema(required = true)]
        acked_version: Option<u64>,
    },
    /// Raft mode.
    Raft {
        /// The member's log equals the leader's up to this index.
        #[schema(required = true)]
        match_index: Option<u64>,
    },
}

impl StatusResponse<'_> {
    pub(crate) fn new(status: ClusterView, api: &Api) -> StatusResponse<'_> {
        let (node_id, versions) = (api.node_id.as_str(), api.replication.versions());
        let build_of = |node: &NodeView| {
            let of_peer = PeerUrl::parse(&node.url).ok().and_then(|url| versions.of(&url));
            let own = (node.node_id.as_deref() == Some(node_id)).then(|| versions.own().clone());
            of_peer.or(own).as_deref().map(BuildResponse::new)
        };
        let writes = api.writes(&status);
        let respond = |node: &NodeView| {
            NodeResponse::new(build_of(node), api.client_url(&node.url), node.clone(), &status)
        };
        let nodes = status.nodes.iter().map(respond).collect();
        let ClusterView { condition, message, role, version, leader, write_quorum, mode, .. } = status;
        StatusResponse {
            status: condition_name(condition),
            node_id,
            role: role.as_str(),
            replica: api.replication.is_replica(),
            own: OwnResponse::from(mode),
            cluster_id: api.replication.cluster_id(),
            history_id: api.replication.history_id(),
            cluster_name: api.cluster_name.as_deref(),
            leader_client_url: leader.as_deref().map(|url| api.client_url(url)),
            leader,
            version,
            write_quorum,
            message,
            verdict: writes.verdict(),
            writes: writes.into(),
            nodes,
            build: BuildResponse::new(versions.own()),
        }
    }
}

impl From<ModeStatus> for OwnResponse {
    fn from(mode: ModeStatus) -> OwnResponse {
        match mode {
            ModeStatus::Leader { epoch, .. } | ModeStatus::Follower { epoch, .. } => {
                OwnResponse::Quorum { mode: QuorumMode::Quorum, epoch: epoch.to_string() }
            }
            ModeStatus::Member(member) => OwnResponse::Raft {
                mode: RaftMode::Raft,
                term: member.term,
                voted_for: member.voted_for,
                leader_id: member.leader_id,
                storage_id: member.storage_id,
                last_index: member.last_index,
                commit_index: member.commit_index,
                last_applied: member.last_applied,
                snapshot_index: member.snapshot_index,
                synchronous: member.synchronous,
                commit_p50_us: member.commit_p50_us,
                commit_p99_us: member.commit_p99_us,
            },
        }
    }
}

impl NodeResponse {
    fn new(
        build: Option<BuildResponse>,
        client_url: String,
        node: NodeView,
        status: &ClusterView,
    ) -> NodeResponse {
        let restart = status.restart_advice(&node);
        let without_disk = status.lacks_disk(&node);
        let is_raft = matches!(status.mode, ModeStatus::Member(_));
        let NodeView {
            node_id,
            url,
            role,
            state,
            position,
            lag,
            missed_heartbeats,
            last_contact_ms,
            problem,
            is_replica,
        } = node;
        let position = match is_raft {
            true => PositionResponse::Raft { match_index: position },
            false => PositionResponse::Quorum { acked_version: position },
        };
        NodeResponse {
            without_disk,
            node_id,
            url,
            client_url,
            role: role.as_str(),
            replica: is_replica,
            state: state.as_str(),
            position,
            lag,
            missed_heartbeats,
            last_contact_ms,
            problem,
            restart: restart.map(|RestartAdvice { is_safe, why }| RestartResponse { safe: is_safe, why }),
            build,
        }
    }
}

/// The cluster as this node sees it. Cheap enough to be asked every second by many.
///
/// Only the leader knows the state of all nodes. A follower knows the leader and itself, and in raft mode lists the other members
/// as `unknown`.
#[utoipa::path(get, path = "/api/status", tag = "cluster",
    responses((status = 200, description = "What this node knows", body = StatusResponse)))]
pub(crate) async fn status(State(api): State<Arc<Api>>) -> Response {
    serialized(&StatusResponse::new(api.informed_status().await, &api), 2048)
}

/// The cluster as another node sees it: its own status, passed on. A page may not ask other nodes itself.
#[utoipa::path(get, path = "/api/status/{node_id}", operation_id = "status_of", tag = "cluster",
    params(("node_id" = String, Path, description = "A node that this one knows")),
    responses(
        (status = 200, description = "What that node knows", body = StatusResponse),
        (status = 404, description = "`not_found`: no such node"),
        (status = 503, description = "`unavailable`: `unreachable`"),
    ))]
pub(crate) async fn status_of(
    State(api): State<Arc<Api>>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    if name == api.node_id {
        return Ok(status(State(api)).await);
    }
    let url = api.node_named(&name).await?;
    let answered =
        relay(&api.relay, (url.as_str(), "/api/status"), &headers, "application/json", STATUS_TIMEOUT).await;
    answered.map_err(|error| {
        let message = format!("{name} at {url} does not respond: {error}");
        ApiError::unavailable(Reason::Unreachable, message)
    })
}

/// A part of the log, oldest entry first.
#[derive(Serialize, ToSchema)]
pub(crate) struct LogsResponse<'a> {
    /// `success`
    status: &'static str,
    node_id: &'a str,
    /// The oldest index that is still there; the next one to come, if there is none.
    first: u64,
    /// The newest index.
    last: Option<u64>,
    /// The `from` of the next page. If it is above `last`, there are no further entries yet.
    next: u64,
    /// A line for each operation: operations of one entry share its index.
    entries: Vec<LineResponse>,
}

/// An operation in the log.
#[derive(Serialize, ToSchema)]
pub(crate) struct LineResponse {
    /// The index in the log; in quorum mode, the version.
    index: u64,
    /// The entry's term; in quorum mode, the epoch.
    #[schema(value_type = serde_json::Value)]
    term: TermResponse,
    /// `write` or `delete`; in raft mode also `txn` (with the transaction as `value`), `membership` (with the members as `value`) and
    /// `blank`, a new leader's mark
    op: &'static str,
    key: Option<String>,
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<Value>,
    /// With `base64`: the bytes of a `write`, whose `value` is then null.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The operation's version; null if it was rejected, is not applied yet, or is no longer known here.
    version: Option<u64>,
    /// The first and the last version that were given in one step with this one: those of a transaction, or of a lease that ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<u64>>)]
    group: Option<Group>,
    committed: bool,
    /// Raft mode: whether its condition did not hold, or there was nothing to delete.
    #[serde(skip_serializing_if = "is_false")]
    refused: bool,
    /// Raft mode: whether it was sent again and an earlier entry has applied it; then it has no version of its own.
    #[serde(skip_serializing_if = "is_false")]
    repeated: bool,
    /// All that it names.
    #[serde(skip)]
    keys: Vec<Key>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum TermResponse {
    Term(u64),
    Epoch(Arc<str>),
}

/// A member in an entry that changes who belongs to the cluster.
#[derive(Serialize)]
struct LogMemberResponse<'a> {
    node_id: &'a str,
    url: &'a str,
    kind: &'static str,
}

fn json_value<T: Serialize>(value: &T) -> Value {
    let mut text = Vec::new();
    write_json(&mut text, value);
    let text: Cow<'_, str> = String::from_utf8_lossy(&text);
    Value::from_json_text(&text)
}

impl LineResponse {
    /// Returns true if `caller` may use every key that the line names.
    pub(super) fn is_visible(&self, caller: &Caller) -> bool {
        !caller.is_restricted() || self.keys.iter().all(|key| caller.sees(key))
    }

    fn showing(self, bytes_as: BytesAs) -> LineResponse {
        let value_base64 = self.value.as_ref().and_then(|value| bytes_as.base64(value));
        let value_base64 = value_base64.map(|quoted| quoted.0.trim_matches('"').to_owned());
        LineResponse { value: self.value.filter(|_| value_base64.is_none()), value_base64, ..self }
    }

    /// The line without its value, which may be large.
    pub(crate) fn without_value(line: LogLine) -> LineResponse {
        LineResponse { value: None, ..LineResponse::from(line) }
    }
}

impl From<LogLine> for LineResponse {
    fn from(line: LogLine) -> LineResponse {
        let LogLine { index, written_in, op, group, is_committed } = line;
        let term = match written_in {
            TermOrEpoch::Term(term) => TermResponse::Term(term),
            TermOrEpoch::Epoch(epoch) => TermResponse::Epoch(epoch),
        };
        let keys = match &op {
            LogOp::Change { key, .. } => vec![key.clone()],
            // It may name a prefix instead, so it counts as naming all.
            LogOp::Transaction { transaction, .. } if transaction.keys().next().is_none() => {
                vec![Key::default()]
            }
            LogOp::Transaction { transaction, .. } => transaction.keys().cloned().collect(),
            LogOp::Membership(_) | LogOp::Blank => Vec::new(),
        };
        let (op, key, value, outcome) = match op {
            LogOp::Change { key, value, outcome } => {
                let op = if value.is_some() { "write" } else { "delete" };
                (op, Some(key.to_string()), value, outcome)
            }
            LogOp::Transaction { transaction, outcome } => {
                ("txn", None, Some(json_value(&*transaction)), outcome)
            }
            LogOp::Membership(members) => {
                let members = members.iter().map(|member| LogMemberResponse {
                    node_id: &member.node_id,
                    url: &member.url,
                    kind: if member.is_voter { "voter" } else { "learner" },
                });
                ("membership", None, Some(json_value(&members.collect::<Vec<_>>())), OpOutcome::Unknown)
            }
            LogOp::Blank => ("blank", None, None, OpOutcome::Unknown),
        };
        let version = if let OpOutcome::Done(version) = outcome { Some(version) } else { None };
        LineResponse {
            index,
            term,
            op,
            key,
            value,
            value_base64: None,
            version,
            group,
            committed: is_committed,
            refused: outcome == OpOutcome::Refused,
            repeated: outcome == OpOutcome::Repeated,
            keys,
        }
    }
}

/// The log, a line an operation: the newest ones, or those from an index on.
///
/// A page ends after 4 MiB. An idempotent or leased write is a `write`, not a `txn`. In quorum mode the log is the leader's
/// backlog, with versions as indexes and epochs as terms. In raft mode, only the newest 65,536 entries show their versions.
/// Unless it is an admin's, a token sees only the entries since this node has known it.
#[utoipa::path(get, path = "/api/logs", tag = "cluster",
    params(
        ("from" = Option<u64>, Query, description = "The first index; without it, the newest entries are returned"),
        ("limit" = Option<u64>, Query, minimum = 1, maximum = 10000, description =
            "The maximum number of lines, 1000 by default. An atomic change is never split, so there may be more"),
        Base64,
    ),
    responses(
        (status = 200, description = "A part of the log; also shorter than asked for where values are large", body = LogsResponse),
        InputErrors,
        (status = 410, description = "`purged`, with `first`: the log no longer goes back that far"),
        (status = 421, description = "`not_leader`, with `leader`: in quorum mode only the leader keeps a log"),
        (status = 500, description = "`internal`: the log cannot be read"),
        (status = 503, description = "`unavailable`, with `reason`: `overloaded`"),
    ))]
pub(crate) async fn logs(State(api): State<Arc<Api>>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::parse(uri.query(), &["from", "limit", "base64"])?;
    let bytes_as = BytesAs::of(&query)?;
    let lines_max = match query.number("limit", 1)?.map(usize::try_from) {
        None => LOG_LINES_DEFAULT,
        Some(Ok(limit)) if limit <= LOG_LINES_MAX => limit,
        Some(_) => {
            return Err(ApiError::invalid(format!(
                "limit must be at most {LOG_LINES_MAX}: ask for fewer, and continue with from=`next`"
            )));
        }
    };
    let range = LogRange { from: query.number("from", 0)?, lines_max };
    let first_visible = api.floor().await?.map_or(0, |floor| floor.index + 1);
    let LogPage { first, end, next, lines } = read_log(&api, range).await?;
    let first = first.max(first_visible);
    if range.from.is_some_and(|from| from < first) {
        return Err(LogError::Purged { first }.into());
    }

    let caller = api.caller();
    let answer = LogsResponse {
        status: "success",
        node_id: &api.node_id,
        first,
        last: end.checked_sub(1).filter(|last| *last >= first),
        next,
        entries: lines
            .into_iter()
            .filter(|line| line.index >= first)
            .map(LineResponse::from)
            .filter(|line| line.is_visible(&caller))
            .map(|line| line.showing(bytes_as))
            .collect(),
    };
    Ok(serialized(&answer, 4096))
}

/// Reads a page of the log, and waits for a turn unless the page is small and in memory.
async fn read_log(api: &Api, range: LogRange) -> Result<LogPage, ApiError> {
    let mut read = pin!(api.replication.log(range));
    if range.lines_max * LOG_LINE_BYTES <= SMALL_BYTES_MAX
        && let Poll::Ready(page) = futures::poll!(&mut read)?
    {
        // The lines share their values with the log, so the work on large ones is still to come.
        if page.lines.iter().map(LogLine::size_bytes).sum::<usize>() > SMALL_BYTES_MAX {
            api.turns.admit_whole().await?;
        }
        return Ok(page);
    }

    api.turns.admit_whole().await?;
    Ok(read.await?)
}
