//! Why a node refuses a message of another one.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::wire::{Epoch, Incarnation};

/// A peer's refusal. It changed nothing there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The reason, for programs.
    #[serde(rename = "error")]
    pub reason: RefusalReason,
    /// The case, where the reason alone does not tell the receiver enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<RefusalKind>,
    /// The cause, and what to do, for people.
    pub message: String,
    /// The highest epoch the peer has promised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promised: Option<Epoch>,
    /// The peer's incarnation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<Incarnation>,
}

impl Refusal {
    /// A refusal without an epoch or an incarnation.
    pub(crate) fn new(reason: RefusalReason, message: impl Into<String>) -> Refusal {
        Refusal { reason, kind: None, message: message.into(), promised: None, incarnation: None }
    }

    /// States the kind.
    pub(crate) fn with_kind(self, kind: RefusalKind) -> Refusal {
        Refusal { kind: Some(kind), ..self }
    }

    /// Returns true if the versions of the two nodes are the reason.
    pub(crate) fn is_version_conflict(&self) -> bool {
        self.kind == Some(RefusalKind::IncompatibleVersions)
    }
}

/// The rejection of a message of the other mode.
pub(crate) fn wrong_mode(own: &str, of_message: &str) -> Refusal {
    let message = format!("this node runs MODE={own}, the message is of MODE={of_message}");
    Refusal::new(RefusalReason::InvalidRequest, message).with_kind(RefusalKind::WrongMode)
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.reason, self.message)
    }
}

/// Why a peer refused a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalReason {
    /// The epoch is not the one promised.
    StaleEpoch,
    /// The message is meant for an earlier start of this node.
    Restarted,
    /// A part of a snapshot that is not being staged, or a whole one that does not add up: begin again.
    SnapshotDiscarded,
    /// Entries for a node that has no store in this epoch to put them into: it needs a snapshot.
    Incomplete,
    /// This node is a leader.
    NotFollower,
    /// The message is of another cluster, or meant for another member.
    WrongCluster,
    /// The sender was removed from the cluster.
    Removed,
    /// The addressee holds less than it has acknowledged: its data folder was put back from an older copy.
    Reverted,
    /// Another process runs on a copy of the sender's data folder.
    Superseded,
    /// The sender's data folder does not know of a start that the addressee knows of: it was put back from an older copy.
    OlderCopy,
    /// This node cannot answer now.
    Unavailable,
    /// The message itself is wrong.
    InvalidRequest,
    /// The token is wrong or missing.
    Unauthorized,
    /// Anything else.
    #[serde(other)]
    Other,
}

/// Tells apart rejections that share a [`RefusalReason`], where the receiver acts or advises differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    /// The releases of the two nodes do not work together.
    IncompatibleVersions,
    /// The message is of the other mode.
    WrongMode,
    /// The addressee has not joined a cluster yet.
    NoCluster,
    /// Another member has the `NODE_ID` of the node that wants to join.
    NameTaken,
    /// The sender's `VOTER` contradicts the membership.
    VoterMismatch,
    /// The addressee needs a certificate from the sender, or has no way to recognise a node.
    PeerTls,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Keeps out a renamed kind, and a later release's new kind that cannot be parsed.
    #[test]
    fn kinds_keep_their_names_and_an_unknown_one_is_read() {
        for (name, kind) in [
            ("incompatible_versions", RefusalKind::IncompatibleVersions),
            ("wrong_mode", RefusalKind::WrongMode),
            ("no_cluster", RefusalKind::NoCluster),
            ("name_taken", RefusalKind::NameTaken),
            ("voter_mismatch", RefusalKind::VoterMismatch),
            ("peer_tls", RefusalKind::PeerTls),
            ("of_a_later_release", RefusalKind::Other),
        ] {
            let body = json!({"error": "invalid_request", "message": "m", "kind": name});
            assert_eq!(Refusal::deserialize(&body).unwrap().kind, Some(kind), "{name}");
        }
    }
}
