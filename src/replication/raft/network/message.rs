//! The messages between members: their envelope, and those for snapshots, writes, reads and joining. Types only.
//!
//! Every message names the cluster, the sender and the receiver. Otherwise a copied data folder, or a wiped node at its
//! old address, could be mistaken for the member that was there.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::addresses::{KnownAddress, Sender, Start};
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{Committed, WriteFailure, Written};
use crate::replication::raft::format::values;
use crate::replication::raft::types::{LogId, Member, StorageId, Vote};
use crate::store::consul::Report;
use crate::store::{TransactionOutcome, Value, Version};

/// The reason of a forwarded write that was rejected because the store is full.
const STORE_FULL: &str = "store_full";

/// Sender and addressee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftHeader {
    /// The cluster that the sender belongs to.
    pub cluster_id: String,
    /// The sender.
    pub from: StorageId,
    /// The addressee.
    pub to: StorageId,
}

/// A message.
#[derive(Serialize, Deserialize)]
pub struct Message<T> {
    /// Sender and addressee.
    pub header: RaftHeader,
    /// The sender's address and start.
    pub sender: Sender,
    /// The last entry that the receiver has acknowledged to the sender, the leader, in the term of the message. A
    /// member that holds less has lost acknowledged entries.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "values")]
    pub acknowledged: Option<LogId>,
    /// The message itself.
    pub body: T,
}

/// `POST /raft/snapshot`: some records of a snapshot file, in order.
#[derive(Serialize, Deserialize)]
pub(crate) struct RaftSnapshotPart {
    /// The leader's vote.
    #[serde(with = "values")]
    pub vote: Vote,
    /// Identifies this transfer: the same for all its parts, and drawn again for each transfer.
    pub sending: u64,
    /// 0, 1, 2, …
    pub number: u64,
    /// The records, head and end included.
    pub records: Vec<PartRecord>,
    /// This is the last part: install the snapshot, if it is whole.
    pub is_last: bool,
}

/// A record of a snapshot file: `["<kind>", <its JSON>]`. The JSON keeps its text byte for byte.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PartRecord(pub String, pub Box<RawValue>);

/// The answer to a part.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotPartReply {
    /// The receiver's vote once it has installed the snapshot, or if that vote is higher than the sender's. None otherwise.
    #[serde(default, with = "values")]
    pub vote: Option<Vote>,
}

/// Whose writes a message carries, and which of its messages this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BatchOrigin {
    /// The node that took the writes.
    pub storage_id: StorageId,
    /// Its start.
    pub start: u64,
    /// Its origin waits for no write up to this sequence.
    pub settled: u64,
    /// Counts the messages of this start. A batch that is sent again has a new number; a duplicate has the same.
    pub attempt: u64,
    /// The term in which the receiver leads, as far as the sender knows.
    pub term: u64,
}

/// The answer: the outcome of each, in order.
#[derive(Serialize, Deserialize)]
pub(crate) struct WriteReply {
    /// The leader's name.
    pub node_id: String,
    /// The results.
    pub results: Vec<WriteResult>,
}

/// The outcome of a forwarded write.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WriteResult {
    /// Done.
    Written {
        /// The version it was given.
        version: Version,
        /// Followers that had it on disk.
        acks: usize,
        /// The number of followers that was required.
        quorum: usize,
        /// The outcome, if it was a transaction.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        transaction: Option<Arc<TransactionOutcome>>,
        /// See [`Committed::report`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        report: Option<Box<Report>>,
    },
    /// See [`WriteFailure::Invalid`].
    Invalid(String),
    /// The receiver does not lead, and did nothing.
    NotLeader,
    /// See [`WriteFailure::VersionMismatch`].
    VersionMismatch(Version),
    /// See [`WriteFailure::KeyNotFound`].
    KeyNotFound,
    /// See [`WriteFailure::RetryKeyReused`].
    RetryKeyReused,
    /// See [`WriteFailure::Refused`].
    Refused {
        /// For programs.
        reason: String,
        /// For people.
        message: String,
    },
    /// See [`WriteFailure::TooFew`].
    TooFew {
        /// The version it was given.
        version: Version,
        /// Followers that have it.
        acks: usize,
        /// The number of followers that was required.
        quorum: usize,
    },
    /// See [`WriteFailure::Undecided`]. Sending it again will settle its outcome.
    Undecided(String),
    /// The same, but sending it again would not help: it is a repeat whose outcome is forgotten.
    Forgotten(String),
}

impl From<Result<Committed, WriteFailure>> for WriteResult {
    fn from(result: Result<Committed, WriteFailure>) -> WriteResult {
        match result {
            Ok(Committed { written: Written { version, acks, quorum, transaction, .. }, report }) => {
                WriteResult::Written { version, acks, quorum, transaction, report }
            }
            Err(WriteFailure::Invalid(message)) => WriteResult::Invalid(message),
            Err(WriteFailure::NotLeader { .. }) => WriteResult::NotLeader,
            Err(WriteFailure::VersionMismatch { version }) => WriteResult::VersionMismatch(version),
            Err(WriteFailure::KeyNotFound) => WriteResult::KeyNotFound,
            Err(WriteFailure::RetryKeyReused) => WriteResult::RetryKeyReused,
            Err(WriteFailure::StoreFull(message)) => {
                WriteResult::Refused { reason: STORE_FULL.to_owned(), message }
            }
            Err(WriteFailure::Refused(Unavailable { reason, message })) => {
                WriteResult::Refused { reason: reason.code().to_owned(), message }
            }
            Err(
                WriteFailure::Unknown { version, acks, quorum }
                | WriteFailure::TooFew { version, acks, quorum },
            ) => WriteResult::TooFew { version, acks, quorum },
            Err(WriteFailure::Undecided { message }) => WriteResult::Undecided(message),
        }
    }
}

impl WriteResult {
    /// Returns true if the write was carried out, or certainly has no effect. Sending it again would give the same result.
    pub(crate) fn is_outcome(&self) -> bool {
        match self {
            WriteResult::Written { .. }
            | WriteResult::VersionMismatch(_)
            | WriteResult::KeyNotFound
            | WriteResult::RetryKeyReused
            | WriteResult::TooFew { .. } => true,
            // These describe a single attempt. Another attempt of the same write may have been appended.
            WriteResult::Invalid(_)
            | WriteResult::NotLeader
            | WriteResult::Refused { .. }
            | WriteResult::Undecided(_)
            | WriteResult::Forgotten(_) => false,
        }
    }

    /// The result as the node `leader` gave it.
    pub(crate) fn into_result(self, leader: &str) -> Result<Committed, WriteFailure> {
        Err(match self {
            WriteResult::Written { version, acks, quorum, transaction, report } => {
                let written =
                    Written { version, acks, quorum, done_by: Some(leader.to_owned()), transaction };
                return Ok(Committed { written, report });
            }
            WriteResult::Invalid(message) => WriteFailure::Invalid(message),
            WriteResult::NotLeader => WriteFailure::NotLeader { leader: None },
            WriteResult::VersionMismatch(version) => WriteFailure::VersionMismatch { version },
            WriteResult::KeyNotFound => WriteFailure::KeyNotFound,
            WriteResult::RetryKeyReused => WriteFailure::RetryKeyReused,
            WriteResult::Refused { reason, message } if reason == STORE_FULL => {
                WriteFailure::StoreFull(message)
            }
            WriteResult::Refused { reason, message } => WriteFailure::Refused(Unavailable::new(
                // A leader of another version may send a reason that this one does not know.
                Reason::of_code(&reason).unwrap_or(Reason::NoQuorum),
                message,
            )),
            WriteResult::TooFew { version, acks, quorum } => WriteFailure::TooFew { version, acks, quorum },
            WriteResult::Undecided(message) | WriteResult::Forgotten(message) => {
                WriteFailure::Undecided { message }
            }
        })
    }
}

/// `POST /raft/read_index`: asks for the index up to which a node must have applied the log to answer a read that
/// begins now.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadIndexRequest {
    /// The leader's lease is proof enough.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease: bool,
}

/// The answer, from a leader that a majority has confirmed since.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReadIndexReply {
    /// The index.
    pub index: u64,
}

/// The answer to `POST /raft/peek`, which asks with a [`PeekRequest`](crate::wire::PeekRequest): what a member holds for a
/// key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RaftPeekReply {
    /// Every write up to this version is applied there. If the key is missing, none of them left it.
    pub applied: Version,
    /// The key's version, if it exists.
    pub version: Option<Version>,
    /// Its value, if it exists.
    pub value: Option<Value>,
}

/// `POST /raft/join`: a node wants to join the cluster, or has moved. The message has no header, because the sender may
/// not know the cluster yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    /// The sender's `CLUSTER_NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    /// The cluster it knows to belong to, if it does.
    pub cluster_id: Option<String>,
    /// The member.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: String,
    /// The address at which it is reached.
    pub url: String,
    /// It has voted in that cluster, so it cannot join again after it was removed.
    pub was_member: bool,
    /// The sender's start.
    pub start: Start,
    /// It runs with `VOTER=0`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replica: bool,
}

/// `POST /raft/hello`: a node introduces itself and asks the receiver to do the same. Every node answers, whether it
/// belongs to a cluster or not. The message has no header, because the sender may not know which node is at that
/// address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HelloRequest {
    /// The sender.
    pub from: Introduction,
    /// The sender only asks which node this is. The receiver then learns nothing about the sender.
    pub is_probe: bool,
}

/// The answer to a hello.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HelloReply {
    /// The node that answers.
    pub from: Introduction,
    /// The addresses of members that it knows.
    pub addresses: Vec<KnownAddress>,
}

/// A node as it introduces itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    /// The sender's `CLUSTER_NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    /// The cluster it belongs to, if it does.
    pub cluster_id: Option<String>,
    /// Its storage id.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: String,
    /// Its address and its start.
    #[serde(flatten)]
    pub at: Sender,
    /// Its uptime in milliseconds. Of two processes with one storage id, the one that was started later stops.
    pub uptime_ms: u64,
    /// The condition on which it forms a cluster, if it may; only of a node that belongs to none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub willing: Option<Willing>,
    /// It is forming a cluster at this moment.
    pub is_forming: bool,
    /// The nodes that have greeted it while they were forming one; only of a node that belongs to none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub founders: Vec<KnownAddress>,
    /// It runs with `VOTER=0`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replica: bool,
}

/// The condition on which a node without data forms a cluster although `PEERS` is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Willing {
    /// `BOOTSTRAP=1`
    Bootstrap,
    /// `EXPECT_NODES`: this many nodes, this one included.
    Expect(u64),
}

/// `POST /raft/invite`: the leader asks a node to join. It has no header: the node may belong to no cluster yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InviteRequest {
    /// The sender's `CLUSTER_NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    /// The leader's address.
    pub leader: String,
}

/// The answer: the node's identity. If it belongs to no cluster, it asks the leader to join from now on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InviteReply {
    /// The member.
    pub storage_id: StorageId,
    /// Its name.
    pub node_id: String,
    /// The cluster it belongs to, if it does.
    pub cluster_id: Option<String>,
    /// It has voted there.
    pub was_member: bool,
    /// It runs with `VOTER=0`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replica: bool,
}

/// The answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JoinReply {
    /// The cluster.
    pub cluster_id: String,
    /// The receiver leads and has accepted the request.
    pub is_accepted: bool,
    /// The node is a member, so the leader sends to it. Before that, it may wait for other nodes to be admitted.
    pub is_next: bool,
    /// Why the leader does not let it vote yet, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays_learner: Option<String>,
    /// The leader, if one is known.
    pub leader: Option<Member>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_of_forwarded_writes_come_back_as_what_they_were() {
        let errors = [
            WriteFailure::Invalid("x".into()),
            WriteFailure::NotLeader { leader: None },
            WriteFailure::VersionMismatch { version: 3 },
            WriteFailure::KeyNotFound,
            WriteFailure::RetryKeyReused,
            WriteFailure::Refused(Unavailable::new(Reason::NoLeader, "m")),
            WriteFailure::StoreFull("m".into()),
            WriteFailure::TooFew { version: 7, acks: 1, quorum: 3 },
            WriteFailure::Undecided { message: "m".into() },
        ];
        let written =
            Written { version: 9, acks: 2, quorum: 1, done_by: Some("n1".into()), transaction: None };
        for result in errors.into_iter().map(Err).chain([Ok(written)]) {
            let committed = result.clone().map(|written| Committed { written, report: None });
            let json = serde_json::to_string(&WriteResult::from(committed)).unwrap();
            assert_eq!(
                serde_json::from_str::<WriteResult>(&json)
                    .unwrap()
                    .into_result("n1")
                    .map(|done| done.written),
                result,
                "{json}"
            );
        }
    }

    #[test]
    fn a_full_store_is_sent_with_its_own_reason() {
        let sent = json!(WriteResult::from(Err(WriteFailure::StoreFull("9 of 8 bytes".into()))));
        assert_eq!(sent, json!({"refused": {"reason": "store_full", "message": "9 of 8 bytes"}}));
    }
}
