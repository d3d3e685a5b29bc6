//! The state of a node and of its cluster, in both modes. `/health` and `/api/status` show parts of it: a new field
//! is filled in where a mode makes its status, and written where the route does.

pub(crate) mod advice;
pub(crate) mod diagnosis;
pub(crate) mod verdict;

use std::fmt;
use std::time::Duration;

use crate::storage::DIRECTORY_CHECK_EVERY;
use crate::store::Version;
use crate::wire::Epoch;

/// The time for which a leader may still hear from a node that has failed: the node notices a lost directory
/// at its next check, and its last response may be in flight.
pub const UNNOTICED_MAX: Duration = DIRECTORY_CHECK_EVERY.saturating_add(Duration::from_millis(100));

/// A cluster as one of its nodes sees it.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// The condition of this node.
    pub condition: Condition,
    /// What is wrong, in a sentence. `None` if nothing is.
    pub message: Option<String>,
    /// The role of this node.
    pub role: Role,
    /// Leader: the last version assigned. Follower: every version up to this one is held.
    pub version: Version,
    /// The leader's URL, if one is known.
    pub leader: Option<String>,
    /// Milliseconds since the leader was heard from, on a node that does not lead.
    pub last_contact_ms: Option<u64>,
    /// Followers that must hold a write before it is acknowledged. `None` if this node does not know, or if there are not
    /// that many.
    pub write_quorum: Option<usize>,
    /// Every node that this one knows of, itself included.
    pub nodes: Vec<NodeView>,
    /// The part that only this mode has.
    pub mode: ModeStatus,
    /// What a starting leader of quorum mode waits for.
    pub(crate) waits_for: Option<Obstacle>,
}

/// What keeps a node from serving, and the way out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Obstacle {
    /// A clause, without advice.
    pub cause: String,
    /// Whole sentences. A command at their end has no full stop, so that it can be copied.
    pub advice: String,
}

impl Obstacle {
    pub(crate) fn new(cause: impl Into<String>, advice: impl Into<String>) -> Obstacle {
        Obstacle { cause: cause.into(), advice: advice.into() }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.cause, self.advice)
    }
}

impl ClusterView {
    /// The same with one more reason why the node is not healthy.
    pub(crate) fn degraded(mut self, warning: String) -> ClusterView {
        if self.condition == Condition::Healthy {
            self.condition = Condition::Degraded;
        }
        self.message = Some(self.message.map_or_default(|other| other + "; ") + &warning);
        self
    }

    /// Like [`ClusterView::degraded`], for a warning that comes first. The message may have it already.
    pub(crate) fn degraded_above_all(mut self, warning: String) -> ClusterView {
        if self.condition == Condition::Healthy {
            self.condition = Condition::Degraded;
        }
        self.message = Some(match self.message {
            Some(message) if message.contains(&warning) => message,
            Some(message) => format!("{warning}; {message}"),
            None => warning,
        });
        self
    }

    /// The same without the read replicas: no write depends on one.
    pub(crate) fn without_replicas(&self) -> ClusterView {
        ClusterView {
            nodes: self.nodes.iter().filter(|node| !node.is_replica).cloned().collect(),
            ..self.clone()
        }
    }

    /// The nodes that this one leads; none if it does not lead.
    pub fn followers(&self) -> impl Iterator<Item = &NodeView> {
        let leads = self.role == Role::Leader;
        self.nodes.iter().filter(move |node| leads && node.role != Role::Leader)
    }
}

/// The parts of the status that only one mode has.
#[derive(Clone, Debug)]
pub enum ModeStatus {
    /// The leader in quorum mode.
    Leader {
        /// Its epoch.
        epoch: Epoch,
        /// Delays asked for and really injected, over all messages since the start.
        delays: DelayStatus,
        /// Times a follower was brought up to date from a snapshot.
        snapshots: u64,
        /// Snapshots that were begun for that, those that never arrived included.
        snapshots_begun: u64,
        /// Bytes of entries that are kept for followers that lag.
        backlog_bytes: usize,
        /// Under `DURABILITY=disk`: the URLs of the followers that are up, but have no disk. No default write
        /// can count on them.
        without_disk: Vec<String>,
        /// A leader that starts: what it waits for.
        recovery: Option<RecoveryStatus>,
    },
    /// A follower in quorum mode.
    Follower {
        /// The epoch it has promised.
        epoch: Epoch,
        /// The epoch in which its store was last complete.
        data_epoch: Option<Epoch>,
    },
    /// A member in raft mode, whatever its role.
    Member(Box<MemberStatus>),
}

/// The state of a member of a raft cluster.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// Its term.
    pub term: u64,
    /// The number of changes of the leader, or of its term, since the first one that this member knew.
    pub leader_changes: u64,
    /// The member it voted for last, by its storage id.
    pub voted_for: Option<u64>,
    /// The leader's name.
    pub leader_id: Option<String>,
    /// Names its folder of data.
    pub storage_id: u64,
    /// The cluster, once it belongs to one.
    pub cluster_id: Option<String>,
    /// Another cluster that it has heard of in the last minute.
    pub foreign_cluster: Option<String>,
    /// It was removed from its cluster.
    pub is_removed: bool,
    /// The end of its log.
    pub last_index: u64,
    /// Entries up to here are known here to be committed.
    pub commit_index: u64,
    /// Entries up to here are applied here.
    pub last_applied: u64,
    /// Entries up to here are in a snapshot.
    pub snapshot_index: u64,
    /// SQLite's `synchronous`: the syncs that a commit waits for.
    pub synchronous: &'static str,
    /// 50th percentile of the time for a commit to this node's disk, in microseconds.
    pub commit_p50_us: Option<f64>,
    /// 99th percentile of the same.
    pub commit_p99_us: Option<f64>,
}

/// A node as the one that was asked sees it. What that one cannot know is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Its name, once it has answered.
    pub node_id: Option<String>,
    /// Its address.
    pub url: String,
    /// Its role.
    pub role: Role,
    /// Its state.
    pub state: NodeState,
    /// Quorum mode: it holds every version up to this one. Raft mode: its log is known to agree with the leader's, on its
    /// disk, up to this index.
    pub position: Option<u64>,
    /// The distance to the leader, in versions or in entries of the log. A leader knows it of every node.
    pub lag: Option<u64>,
    /// Heartbeats missed in a row; `None` if it has not answered this leader yet.
    pub missed_heartbeats: Option<u32>,
    /// Milliseconds since it was heard from.
    pub last_contact_ms: Option<u64>,
    /// Why it is not used, if so.
    pub problem: Option<String>,
    /// It runs with `VOTER=0`.
    pub is_replica: bool,
}

impl NodeView {
    /// Its name, or where it is while nobody knows that.
    pub(crate) fn name(&self) -> &str {
        self.node_id.as_deref().unwrap_or(&self.url)
    }
}

/// `healthy`, `degraded` or `recovering`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// All is as it should be.
    Healthy,
    /// It works, but something is missing: a follower, the leader's heartbeats.
    Degraded,
    /// It does not serve yet.
    Recovering,
}

/// `leader` or `follower`; in raft mode `candidate` and `learner` too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Takes writes.
    Leader,
    /// Holds copies.
    Follower,
    /// Raft mode: stands for election.
    Candidate,
    /// Raft mode: holds copies, and does not vote yet.
    Learner,
}

/// The state of a node, as another one sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It answers and accepts what it is sent.
    Up,
    /// It answers, and does not hold everything yet.
    CatchingUp,
    /// It does not answer, or accepts nothing.
    Down,
    /// Not known: only a leader has contact with all nodes.
    Unknown,
}

impl Role {
    /// As `/health` and `/api/status` write it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
        }
    }
}

impl NodeState {
    /// As `/health` and `/api/status` write it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            NodeState::Up => "up",
            NodeState::CatchingUp => "catching_up",
            NodeState::Down => "down",
            NodeState::Unknown => "unknown",
        }
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Delays, in microseconds, over all messages to all followers.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DelayStatus {
    /// Entries delayed.
    pub count: u64,
    /// Mean of the delays drawn.
    pub asked_mean_us: f64,
    /// Mean of the time from the write to its sending.
    pub injected_mean_us: f64,
    /// 50th percentile of the latter.
    pub injected_p50_us: f64,
    /// 99th percentile of the latter.
    pub injected_p99_us: f64,
}

/// Times as one node knows them, in either mode.
#[derive(Debug, Default)]
pub(crate) struct Timing {
    /// At a leader, by the follower's URL: the shortest of its last heartbeats, which included no other waiting.
    pub round_trips: Vec<(String, Duration)>,
    /// At a leader: the round trip from which its timeouts are too short.
    pub round_trip_max: Option<Duration>,
    /// At a raft leader: the timeouts to use instead, if they are too short for a majority.
    pub advice: Option<String>,
    /// The median of the last commits to this node's disk.
    pub sync: Option<Duration>,
    /// Why the disk does not commit. A sync that hangs is in no median.
    pub disk_problem: Option<String>,
}

/// The reason why a leader that starts does not serve yet.
#[derive(Clone, Debug)]
pub struct RecoveryStatus {
    /// The highest data epoch among the answers: what `quorate recover --accept-loss` must name.
    pub epoch: Epoch,
    /// Followers whose answer is missing or blank.
    pub missing: Vec<String>,
    /// They have had their time to answer (`RECOVERY_WAIT`).
    pub is_overdue: bool,
    /// In a sentence.
    pub message: String,
}

/// A leader with these followers, as it sees itself.
#[cfg(test)]
pub(crate) fn led(write_quorum: usize, followers: &[NodeState]) -> ClusterView {
    let node = |number: usize, role, state| NodeView {
        node_id: None,
        url: format!("http://node{number}:1"),
        role,
        state,
        position: None,
        lag: None,
        missed_heartbeats: None,
        last_contact_ms: None,
        problem: None,
        is_replica: false,
    };
    let followers = (1..).zip(followers).map(|(number, state)| node(number, Role::Follower, *state));
    ClusterView {
        condition: Condition::Healthy,
        message: None,
        role: Role::Leader,
        version: 1,
        leader: None,
        last_contact_ms: None,
        write_quorum: Some(write_quorum),
        nodes: std::iter::once(node(0, Role::Leader, NodeState::Up)).chain(followers).collect(),
        mode: ModeStatus::Leader {
            epoch: Epoch { number: 1, leader: crate::wire::Incarnation(1) },
            delays: DelayStatus::default(),
            snapshots: 0,
            snapshots_begun: 0,
            without_disk: Vec::new(),
            backlog_bytes: 0,
            recovery: None,
        },
        waits_for: None,
    }
}
