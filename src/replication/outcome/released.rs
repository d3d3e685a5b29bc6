//! The released forms of outcomes, which can take no further variant or field.

use std::sync::Arc;

use super::{Committed, MemberView, Request, Unavailable, WriteFailure, Written};
use crate::replication::reason::Reason;
use crate::store::{Action, Transaction, TransactionError, Version};

/// Why a write was not answered with success. Only [`WriteError::Unknown`], [`WriteError::TooFew`] and
/// [`WriteError::Undecided`] may have been stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The request cannot be fulfilled by this cluster as it is configured. Not stored.
    #[error("{0}")]
    Invalid(String),
    /// This node does not take writes. Not stored.
    #[error("this node is a follower; writes go to the leader")]
    NotLeader {
        /// The leader's URL, if this node has heard from one.
        leader: Option<String>,
    },
    /// `if_version` does not hold: the key is at `version` (0: it does not exist). Not stored.
    #[error("the key is at version {version}")]
    VersionMismatch {
        /// The key's version.
        version: Version,
    },
    /// A delete of a key that does not exist. Not stored.
    #[error("there is no such key")]
    KeyNotFound,
    /// Another request had the same `Idempotency-Key`. Not stored.
    #[error("{}", TransactionError::RetryKeyReused)]
    RetryKeyReused,
    /// Refused before anything was stored anywhere.
    #[error("{0}")]
    Refused(Unavailable),
    /// Stored on the leader, and on `acks` followers in time: whether it stays is not known.
    #[error("stored on the leader and {acks} of {quorum} followers in time")]
    Unknown {
        /// The version it was given.
        version: Version,
        /// Followers that have it.
        acks: usize,
        /// The number of followers that was required.
        quorum: usize,
    },
    /// Raft mode: committed, and so it stays; but in time only `acks` followers were known to have it on disk, and a quorum
    /// above the majority was asked for.
    #[error("committed, and on the disks of {acks} of {quorum} followers in time")]
    TooFew {
        /// The version it was given.
        version: Version,
        /// Followers that have it.
        acks: usize,
        /// The number of followers that was required.
        quorum: usize,
    },
    /// It is not known here whether it, or an earlier attempt of the same request, was or will be committed.
    #[error("it is not known whether the write was committed: {message}")]
    Undecided {
        /// The cause.
        message: String,
    },
}

impl From<TransactionError> for WriteError {
    fn from(error: TransactionError) -> WriteError {
        WriteFailure::from(error).released()
    }
}

impl WriteFailure {
    pub(crate) fn released(self) -> WriteError {
        match self {
            WriteFailure::Invalid(message) => WriteError::Invalid(message),
            WriteFailure::NotLeader { leader } => WriteError::NotLeader { leader },
            WriteFailure::VersionMismatch { version } => WriteError::VersionMismatch { version },
            WriteFailure::KeyNotFound => WriteError::KeyNotFound,
            WriteFailure::RetryKeyReused => WriteError::RetryKeyReused,
            WriteFailure::Refused(unavailable) => WriteError::Refused(unavailable),
            WriteFailure::StoreFull(_) => {
                WriteError::Refused(Unavailable::new(Reason::Overloaded, self.to_string()))
            }
            WriteFailure::Unknown { version, acks, quorum } => WriteError::Unknown { version, acks, quorum },
            WriteFailure::TooFew { version, acks, quorum } => WriteError::TooFew { version, acks, quorum },
            WriteFailure::Undecided { message } => WriteError::Undecided { message },
        }
    }
}

/// A member of a raft cluster, as a node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Names its folder of data.
    pub storage_id: u64,
    /// Its name.
    pub node_id: String,
    /// Its address.
    pub url: String,
    /// It votes; else it is a learner.
    pub is_voter: bool,
    /// It leads.
    pub is_leader: bool,
}

impl MemberView {
    pub(crate) fn released(self) -> MemberInfo {
        let MemberView { storage_id, node_id, url, is_voter, is_leader, .. } = self;
        MemberInfo { storage_id, node_id, url, is_voter, is_leader }
    }
}

/// A transaction, as a client asked for it.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    /// The transaction, already checked against the limits.
    pub transaction: Arc<Transaction>,
    /// The quorum for this transaction alone; `None` means `WRITE_QUORUM`, and `u64::MAX` all followers.
    pub quorum: Option<u64>,
}

impl TransactionRequest {
    pub(crate) fn into_request(self) -> Request {
        Request { quorum: self.quorum, ..Request::new(Action::Transaction(self.transaction).decoded()) }
    }
}

/// The result of a request as the released methods return it.
pub(crate) fn released(result: Result<Committed, WriteFailure>) -> Result<Written, WriteError> {
    result.map(|committed| committed.written).map_err(WriteFailure::released)
}
