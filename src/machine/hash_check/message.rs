//! The messages of the check. They are a field of a peek, which both modes have, and which any node may send to any other.

use serde::{Deserialize, Serialize};

use super::verdict::Verdict;
use crate::store::{HashProgress, Version};
use crate::wire::Epoch;

/// The body of `POST /peek` and `POST /raft/peek`.
#[derive(Serialize, Deserialize)]
pub(crate) struct PeekOrHash {
    /// The key of a peek.
    pub key: String,
    /// Makes it a request of the check instead.
    #[serde(default)]
    pub state_hash: Option<HashRequest>,
    /// Raft mode: makes it a question for the ages of the keys that expire instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_ages: bool,
}

impl From<HashRequest> for PeekOrHash {
    fn from(request: HashRequest) -> PeekOrHash {
        PeekOrHash { key: String::new(), state_hash: Some(request), wants_ages: false }
    }
}

/// A request of the leader.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct HashRequest {
    /// Quorum mode: the epoch whose stores are compared.
    pub(super) epoch: Option<Epoch>,
    pub(super) step: Step,
}

/// The steps of a round.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    Begin,
    /// Repeated until the hash is done.
    Hash {
        version: Version,
    },
    Verdict {
        /// The receiver's [`Participant::id`](super::Participant::id).
        to: u64,
        verdict: Verdict,
    },
}

/// The response to a [`HashRequest`].
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HashReply {
    /// The node has begun.
    Recording {
        /// The lowest version that it can hash.
        since: Version,
    },
    /// How far its hash is.
    Progress(HashProgress),
}
