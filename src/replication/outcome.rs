//! Requests and their outcomes, in both modes. "Certainly not stored" and "possibly stored" are different types.

use std::sync::Arc;
use std::time::Duration;

use crate::input::QuorumSize;
use crate::mode::Durability;
use crate::reason::Unavailable;
use crate::store::consul::{Op, Report};
use crate::store::{
    Action, Change, Key, Operation, TransactionError, TransactionOutcome, Value, Version, Versioned,
};

/// A write or delete, as a client asked for it.
#[derive(Clone, Debug)]
pub struct Write {
    /// The key, already checked against the limits.
    pub key: Key,
    /// The change of the key.
    pub change: Change,
    /// The quorum for this write alone; `None` means `WRITE_QUORUM`, and `u64::MAX` all followers.
    pub quorum: Option<u64>,
    /// Only if the key's version is this one now (0: the key must not exist).
    pub if_version: Option<Version>,
    /// The client asks who has acknowledged it, and when: a row is kept of it.
    pub is_traced: bool,
}

/// A write that its quorum holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The version it was given.
    pub version: Version,
    /// Followers that had it when the answer was made.
    pub acks: usize,
    /// The number of followers that was required.
    pub quorum: usize,
    /// The node that did it, if this one forwarded it.
    pub done_by: Option<String>,
    /// The outcome, if it was a transaction.
    pub transaction: Option<Arc<TransactionOutcome>>,
}

impl Written {
    /// A write that this node has done.
    pub(crate) fn here(version: Version, acks: usize, quorum: usize) -> Written {
        Written { version, acks, quorum, done_by: None, transaction: None }
    }
}

/// The part of the store that a request reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reads<'a> {
    Key(&'a str),
    /// What a listing of this prefix shows.
    Prefix(&'a str),
    /// With a node's own records.
    All,
}

impl<'a> From<&'a Op> for Reads<'a> {
    fn from(Op { verb, key, .. }: &'a Op) -> Reads<'a> {
        if verb.is_of_tree() { Reads::Prefix(key) } else { Reads::Key(key) }
    }
}

/// A change, already checked against the limits, and how its client wants it carried out.
#[derive(Clone, Debug)]
pub struct Request {
    /// What is to be done.
    pub action: Action,
    /// See [`Write::quorum`].
    pub quorum: Option<u64>,
    /// `None` is the leader's default. Raft mode always waits for the disk.
    pub durability: Option<Durability>,
    /// See [`Write::is_traced`].
    pub is_traced: bool,
}

impl Request {
    /// With the cluster's defaults.
    pub fn new(action: impl Into<Action>) -> Request {
        Request { action: action.into(), quorum: None, durability: None, is_traced: false }
    }
}

impl Write {
    /// The request for it. A `durability` of `None` is the leader's default.
    pub fn into_request(self, durability: Option<Durability>) -> Request {
        let Write { key, change, quorum, if_version, is_traced } = self;
        Request {
            action: Action::Write(Operation { key, change, if_version }),
            quorum,
            durability,
            is_traced,
        }
    }
}

/// A request that its quorum holds.
#[derive(Debug)]
pub struct Committed {
    /// Its version, and who holds it.
    pub written: Written,
    /// On operations of Consul's API. It is not replicated, so a raft member that had to send them again may not get it.
    pub report: Option<Box<Report>>,
}

/// Why the outcome of a retry is unknown although the node has not applied it.
pub(crate) const OLDER_THAN_RECORDS: &str =
    "it is older than the idempotency records that are kept, and another attempt may be stored";

impl WriteFailure {
    /// A rejection before anybody has looked up whether the request was carried out already. An earlier attempt of an idempotent one may
    /// be stored, so nobody can say that it is not.
    pub(crate) fn unseen(unavailable: Unavailable, is_idempotent: bool) -> WriteFailure {
        match is_idempotent {
            true => WriteFailure::Undecided { message: unavailable.message },
            false => WriteFailure::Refused(unavailable),
        }
    }
}

impl From<TransactionError> for WriteFailure {
    fn from(error: TransactionError) -> WriteFailure {
        match error {
            TransactionError::ReadTooLarge => WriteFailure::Invalid(error.to_string()),
            TransactionError::RetryKeyReused => WriteFailure::RetryKeyReused,
        }
    }
}

/// Why a write was not answered with success. Only [`WriteFailure::Unknown`], [`WriteFailure::TooFew`] and
/// [`WriteFailure::Undecided`] may have been stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteFailure {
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
    /// It would grow the store beyond `MAX_STORE_BYTES`. Not stored, nor was any earlier attempt of it.
    #[error("the store is full: {0}")]
    StoreFull(String),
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

impl From<Unavailable> for WriteFailure {
    fn from(unavailable: Unavailable) -> WriteFailure {
        WriteFailure::Refused(unavailable)
    }
}

/// Checks `quorum=R` of a read against the nodes there are.
pub(crate) fn check_read_quorum(asked: u64, nodes: usize) -> Result<usize, ReadError> {
    match QuorumSize(asked).of(nodes) {
        quorum if (1..=nodes).contains(&quorum) => Ok(quorum),
        _ => Err(ReadError::Invalid(format!(
            "quorum={asked}: for a read it counts nodes, this one included, so it must be from 1 to {nodes}"
        ))),
    }
}

/// The copies that a read must have consulted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Ask this many complete nodes, this one included, and answer the newest.
    pub quorum: Option<u64>,
    /// Leader only: wait until this many followers hold what is answered and confirm this leader.
    pub min_acks: Option<u64>,
    /// Wait until this node holds every write up to this version.
    pub min_version: Option<Version>,
    /// Raft mode: the answer reflects every write acknowledged before the read began.
    pub is_linearizable: bool,
}

/// [`ReadOptions`], and what a linearizable read may rely on.
#[derive(Clone, Copy, Debug)]
pub struct Guarantees {
    /// What the read asks for.
    pub options: ReadOptions,
    /// `consistency=lease`.
    pub trusts_lease: bool,
}

impl From<ReadOptions> for Guarantees {
    fn from(options: ReadOptions) -> Guarantees {
        Guarantees { options, trusts_lease: false }
    }
}

/// Why a read was not answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The request cannot be fulfilled by this cluster as it is configured.
    #[error("{0}")]
    Invalid(String),
    /// Only the leader can answer this.
    #[error("this node is a follower; only the leader can serve this")]
    NotLeader {
        /// The leader's URL, if this node has heard from one.
        leader: Option<String>,
    },
    /// The key does not exist.
    #[error("there is no such key")]
    KeyNotFound,
    /// This node, or the cluster, cannot answer now.
    #[error("{0}")]
    Unavailable(Unavailable),
    /// `min_acks` followers did not hold the version and confirm the leader in time.
    #[error("{acks} of {min_acks} followers hold version {version} and confirmed the leader in time")]
    NotEnoughAcks {
        /// The version the key has on the leader (0: none).
        version: Version,
        /// Followers that did.
        acks: usize,
        /// The number of followers that was required.
        min_acks: usize,
    },
    /// This node did not hold every write up to `min_version` in time.
    #[error("this node holds every write up to {version}, not up to {min_version}")]
    NotCaughtUp {
        /// Every write up to this version is held.
        version: Version,
        /// The version that was asked for.
        min_version: Version,
    },
}

/// A live value that a read found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its version.
    pub version: Version,
    /// The value.
    pub value: Value,
    /// The key has a time to live. Not known of a value that another node holds.
    pub expires: bool,
}

impl Found {
    /// The live value in `held`, if there is one.
    pub(crate) fn live(held: Option<Versioned>) -> Option<Found> {
        let Versioned { version, change } = held?;
        let expires = change.ttl().is_some();
        change.into_value().map(|value| Found { version, value, expires })
    }
}

/// A member of a raft cluster, as a node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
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
    /// It runs with `VOTER=0`.
    pub is_replica: bool,
}

/// Why the membership was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// Only the leader changes it.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader's URL, if one is known.
        leader: Option<String>,
    },
    /// There is no member of this name.
    #[error("no member is named {0}")]
    NoSuchMember(String),
    /// The request makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// It belongs to the cluster already, under this name.
    #[error("it is a member already: {0}; nothing was changed")]
    AlreadyMember(String),
    /// It belongs to another cluster, this one.
    #[error(
        "it belongs to cluster {0}, and a node belongs to one: empty its DATA_DIR and start it with PEERS, if its data may \
         be lost; nothing was changed"
    )]
    WrongCluster(String),
    /// It was removed, under this name.
    #[error("{0} was removed from this cluster: empty its DATA_DIR and start it again; nothing was changed")]
    Removed(String),
    /// It was tried, and its outcome is not known.
    #[error("{0}")]
    Failed(String),
    /// This node cannot do it.
    #[error("{0}")]
    Unavailable(Unavailable),
}

/// In whole milliseconds, as messages and answers carry times.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
