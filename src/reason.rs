//! The reasons why a node is unavailable: one table of their codes, their meaning, and whether a rejected write is stored.
//!
//! `docs/http-api.md` has the same codes and meanings, and a test compares the two.

use std::fmt;

/// Why a node cannot do its work now, in a word for programs and a sentence for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Unavailable {
    /// For programs.
    pub reason: Reason,
    /// The cause, and what to do.
    pub message: String,
}

impl Unavailable {
    /// A reason and its explanation.
    pub(crate) fn new(reason: Reason, message: impl Into<String>) -> Unavailable {
        Unavailable { reason, message: message.into() }
    }
}

/// Whether a write that was rejected for a reason is stored. The code of the error depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteStored {
    /// No node has it, and none will.
    Nowhere,
    /// No write is rejected for this reason.
    NotAWrite,
}

impl WriteStored {
    /// For people.
    pub fn as_str(self) -> &'static str {
        match self {
            WriteStored::Nowhere => "no, nowhere",
            WriteStored::NotAWrite => "–",
        }
    }
}

macro_rules! reasons {
    ($($name:ident, $code:literal, $stored:ident, $meaning:literal;)*) => {
        /// Why a node cannot do its work now. Clients see it as `reason` of a response with status 503.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Reason {
            $(#[doc = $meaning] $name,)*
        }

        impl Reason {
            /// All of them.
            pub const ALL: &[Reason] = &[$(Reason::$name,)*];

            /// For programs. It never changes.
            pub fn code(self) -> &'static str {
                match self { $(Reason::$name => $code,)* }
            }

            /// For people.
            pub fn meaning(self) -> &'static str {
                match self { $(Reason::$name => $meaning,)* }
            }

            /// Returns if, and where, a write is stored that was rejected for this reason.
            pub fn stored(self) -> WriteStored {
                match self { $(Reason::$name => WriteStored::$stored,)* }
            }
        }
    };
}

reasons! {
    FollowersDown, "followers_down", Nowhere, "the nodes that the request needs are down, catching up or without a disk; the message says which";
    Recovering, "recovering", Nowhere, "the leader is starting; the message says what it waits for";
    Deposed, "deposed", Nowhere, "another leader has taken over, or was at work when this one started";
    Unsettled, "unsettled", Nowhere, "a condition fails on a version that too few followers hold yet; retry";
    TailFull, "tail_full", Nowhere, "`WRITE_QUORUM` followers, or their disks, are `MAX_TAIL` versions behind";
    Overloaded, "overloaded", Nowhere, "too many writes, reads, watches, streams, backups or leases, or followers or a disk are behind";
    Incomplete, "incomplete", Nowhere, "this node has not caught up since it started or joined, or its data differs from that of a majority";
    QuorumNotReached, "quorum_not_reached", NotAWrite, "too few nodes responded to a quorum read; quorum mode counts those that are in sync with the newest epoch";
    NoLeader, "no_leader", Nowhere, "no leader is known, or it does not respond, or only it can do this";
    NoQuorum, "no_quorum", Nowhere, "raft mode: a majority of the members cannot be reached";
    NoCluster, "no_cluster", Nowhere, "raft mode: this node waits to join a cluster, or has given way to one; the message says what to do";
    Removed, "removed", Nowhere, "this node was removed from its cluster; in raft mode it can join again with an empty `DATA_DIR`";
    Unreachable, "unreachable", Nowhere, "the node that is to be added, or to which a request is relayed, cannot be reached";
    NotCaughtUp, "not_caught_up", NotAWrite, "this node did not catch up in time";
    FixedMembers, "fixed_members", NotAWrite, "quorum mode has no members to list or change";
    NotRecovering, "not_recovering", NotAWrite, "`/recover` was sent to a node that is not waiting, or named another epoch";
}

impl Reason {
    /// The reason with this code, if there is one.
    pub(crate) fn of_code(code: &str) -> Option<Reason> {
        Reason::ALL.iter().copied().find(|reason| reason.code() == code)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}
