//! The messages of consensus, and their conversions from and to openraft's.
//!
//! The conversions name every field and variant, so a release of openraft that changes one fails to compile here instead of changing
//! the wire format.

use openraft::raft;
use serde::{Deserialize, Serialize};

use super::super::types::{LogEntry, LogId, StorageId, Types, Vote};
use super::values;
use crate::wire::PeerError;

/// `POST /raft/append`, and without entries `POST /raft/heartbeat`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AppendEntriesRequest {
    /// The leader and its term.
    #[serde(with = "values")]
    pub vote: Vote,
    /// The entry before `entries`, which the receiver must hold.
    #[serde(default, with = "values")]
    pub prev_log_id: Option<LogId>,
    /// Consecutive entries; none if only the commit index is news.
    #[serde(with = "values")]
    pub entries: Vec<LogEntry>,
    /// The last entry that the leader knows to be committed.
    #[serde(default, with = "values")]
    pub leader_commit: Option<LogId>,
}

impl From<raft::AppendEntriesRequest<Types>> for AppendEntriesRequest {
    fn from(request: raft::AppendEntriesRequest<Types>) -> Self {
        let raft::AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

impl From<AppendEntriesRequest> for raft::AppendEntriesRequest<Types> {
    fn from(request: AppendEntriesRequest) -> Self {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

/// The response to an append or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendEntriesResponse {
    /// All entries are synced. To a heartbeat: the receiver follows this leader.
    Success,
    /// The entries up to this one were accepted.
    PartialSuccess(#[serde(with = "values")] Option<LogId>),
    /// The receiver's log lacks `prev_log_id`.
    Conflict,
    /// The sender no longer leads.
    HigherVote(#[serde(with = "values")] Vote),
}

impl From<raft::AppendResult<Types>> for AppendEntriesResponse {
    fn from(result: raft::AppendResult<Types>) -> Self {
        match result {
            // A member accepts all entries of an append, or none.
            Ok(_) => Self::Success,
            Err(raft::AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(raft::AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendEntriesResponse {
    /// What this says about an append of the entries after `prev`, up to `last`.
    pub(crate) fn into_result(
        self,
        prev: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<raft::AppendResult<Types>, PeerError> {
        Ok(match self {
            Self::Success => Ok(last.or(prev)),
            Self::PartialSuccess(through) => Ok(through),
            Self::Conflict => {
                let log_id =
                    prev.ok_or_else(|| PeerError::Garbled("a conflict before the first entry".into()))?;
                Err(raft::AppendError::Conflict { log_id, hint: None })
            }
            Self::HigherVote(vote) => Err(raft::AppendError::HigherVote(vote)),
        })
    }
}

/// `POST /raft/vote` and `POST /raft/pre_vote`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    /// The candidate and the term that it stands in.
    #[serde(with = "values")]
    pub vote: Vote,
    /// The end of the candidate's log. A voter with a later one denies its vote.
    #[serde(default, with = "values")]
    pub last_log_id: Option<LogId>,
    /// The leader asked for this election, so voters do not wait for its lease to end.
    pub leadership_transfer: bool,
}

impl VoteRequest {
    #[cfg(test)]
    pub(crate) fn new(vote: Vote, last_log_id: Option<LogId>) -> Self {
        Self { vote, last_log_id, leadership_transfer: false }
    }

    /// The request for a voter whose vote is `own`.
    ///
    /// openraft wants the leader that asked for a transfer, and ignores the lease of only that one. It is the leader
    /// of the term before the candidate's, and a term has only one.
    pub(crate) fn for_voter(self, own: Vote) -> raft::VoteRequest<Types> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let follows_it = own.committed && own.leader_id.term + 1 == vote.leader_id.term;
        let leadership_transfer_from = (leadership_transfer && follows_it).then_some(own);
        raft::VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<raft::VoteRequest<Types>> for VoteRequest {
    fn from(request: raft::VoteRequest<Types>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

/// The response to a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    /// The voter's vote after the request.
    #[serde(with = "values")]
    pub vote: Vote,
    /// The vote is given and synced. To a pre-vote: it would be given.
    pub vote_granted: bool,
    /// The end of the voter's log.
    #[serde(default, with = "values")]
    pub last_log_id: Option<LogId>,
}

impl From<raft::VoteResponse<Types>> for VoteResponse {
    fn from(response: raft::VoteResponse<Types>) -> Self {
        let raft::VoteResponse { vote, vote_granted, last_log_id } = response;
        Self { vote, vote_granted, last_log_id }
    }
}

impl From<VoteResponse> for raft::VoteResponse<Types> {
    fn from(response: VoteResponse) -> Self {
        let VoteResponse { vote, vote_granted, last_log_id } = response;
        Self { vote, vote_granted, last_log_id }
    }
}

/// `POST /raft/transfer`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferLeaderRequest {
    /// The leader that steps down.
    #[serde(with = "values")]
    pub from_leader: Vote,
    /// The member that is to lead.
    pub to_node_id: StorageId,
    /// The target stands for election once it has synced this entry.
    #[serde(default, with = "values")]
    pub last_log_id: Option<LogId>,
}

impl From<raft::TransferLeaderRequest<Types>> for TransferLeaderRequest {
    fn from(request: raft::TransferLeaderRequest<Types>) -> Self {
        Self {
            from_leader: *request.from_leader(),
            to_node_id: *request.to_node_id(),
            last_log_id: request.last_log_id().copied(),
        }
    }
}

impl From<TransferLeaderRequest> for raft::TransferLeaderRequest<Types> {
    fn from(request: TransferLeaderRequest) -> Self {
        Self::new(request.from_leader, request.to_node_id, request.last_log_id)
    }
}

pub(crate) type TransferLeaderResponse = Result<(), TransferLeaderError>;

/// Why the target of a transfer does not stand for election.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferLeaderError {
    /// It no longer follows the sender.
    VoteChanged {
        /// The sender's vote.
        #[serde(with = "values")]
        expected: Vote,
        /// The target's vote.
        #[serde(with = "values")]
        actual: Vote,
    },
    /// It has not synced the leader's log in time.
    LogNotFlushed {
        /// The leader's last entry.
        #[serde(default, with = "values")]
        expected: Option<LogId>,
        /// The target's last synced entry.
        #[serde(default, with = "values")]
        actual: Option<LogId>,
    },
}

impl From<raft::TransferLeaderError<Types>> for TransferLeaderError {
    fn from(error: raft::TransferLeaderError<Types>) -> Self {
        match error {
            raft::TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected, actual }
            }
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected, actual }
            }
        }
    }
}

impl From<TransferLeaderError> for raft::TransferLeaderError<Types> {
    fn from(error: TransferLeaderError) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected, actual }
            }
        }
    }
}
