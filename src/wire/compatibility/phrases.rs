//! The phrases by which a node of 0.11.0 tells rejections apart, because it neither sends nor reads a
//! [`RefusalKind`]. They are part of the protocol for as long as that release is a peer.

use crate::wire::{Refusal, RefusalKind, RefusalReason};

/// Begins the message of [`RefusalKind::IncompatibleVersions`].
pub(super) const INCOMPATIBLE: &str = "incompatible versions: ";
/// Begins the message of [`RefusalKind::WrongMode`].
const RUNS_MODE: &str = "this node runs MODE=";
/// Occurs in the message of [`RefusalKind::NoCluster`].
pub(crate) const NO_CLUSTER: &str = "this node does not belong to a cluster yet";
/// Occurs in the message of [`RefusalKind::NameTaken`].
pub(crate) const NAME_TAKEN: &str = "has this name already";
/// Occurs in the message of [`RefusalKind::VoterMismatch`].
pub(crate) const ABOUT_VOTER: &str = "VOTER=";
/// Occurs in the message of [`RefusalKind::PeerTls`].
const ABOUT_PEER_TLS: &str = "PEER_TLS";

/// The rejection of a message of the other mode.
pub(crate) fn wrong_mode(own: &str, of_message: &str) -> Refusal {
    let message = format!("{RUNS_MODE}{own}, the message is of MODE={of_message}");
    Refusal::new(RefusalReason::InvalidRequest, message).with_kind(RefusalKind::WrongMode)
}

impl Refusal {
    /// The kind that the sender has stated, or else the one that its message shows.
    pub(crate) fn kind(&self) -> Option<RefusalKind> {
        self.stated_kind.or_else(|| kind_of(self))
    }

    /// Returns true if the versions of the two nodes are the reason.
    pub(crate) fn is_version_conflict(&self) -> bool {
        self.kind() == Some(RefusalKind::IncompatibleVersions)
    }
}

/// The kind that the message of a rejection shows.
fn kind_of(Refusal { reason, message, .. }: &Refusal) -> Option<RefusalKind> {
    Some(match reason {
        RefusalReason::InvalidRequest if message.starts_with(INCOMPATIBLE) => {
            RefusalKind::IncompatibleVersions
        }
        RefusalReason::InvalidRequest if message.starts_with(RUNS_MODE) => RefusalKind::WrongMode,
        RefusalReason::InvalidRequest if message.contains(NAME_TAKEN) => RefusalKind::NameTaken,
        RefusalReason::InvalidRequest if message.contains(ABOUT_VOTER) => RefusalKind::VoterMismatch,
        RefusalReason::Unauthorized if message.contains(ABOUT_PEER_TLS) => RefusalKind::PeerTls,
        RefusalReason::Unavailable if message.contains(NO_CLUSTER) => RefusalKind::NoCluster,
        _ => return None,
    })
}

#[cfg(test)]
impl Refusal {
    /// Fails unless both this release and 0.11.0 take the rejection for one of this kind.
    #[track_caller]
    pub(crate) fn assert_kind(&self, kind: RefusalKind) {
        assert_eq!(self.stated_kind, Some(kind), "the field of {self}");
        assert_eq!(kind_of(self), Some(kind), "the phrase of {self}");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::mode::Mode;
    use crate::wire::{Build, Versions};

    /// Each kind, its name, and the code and message with which 0.11.0 sends it.
    const KINDS: [(RefusalKind, &str, &str, &str); 6] = [
        (
            RefusalKind::IncompatibleVersions,
            "incompatible_versions",
            "invalid_request",
            "incompatible versions: quorate 0.11.0 (protocol 3) rejects the messages of quorate 9.0.0",
        ),
        (
            RefusalKind::WrongMode,
            "wrong_mode",
            "invalid_request",
            "this node runs MODE=raft, the message is of MODE=quorum",
        ),
        (
            RefusalKind::NameTaken,
            "name_taken",
            "invalid_request",
            "n2 at http://b:1 has this name already: choose another NODE_ID, or remove that member first",
        ),
        (
            RefusalKind::VoterMismatch,
            "voter_mismatch",
            "invalid_request",
            "n4 is a read replica of its cluster, and runs with VOTER=1: start it with VOTER=0.",
        ),
        (
            RefusalKind::PeerTls,
            "peer_tls",
            "unauthorized",
            "this node has PEER_TLS=require: give all nodes certificates of its PEER_TLS_CA",
        ),
        (
            RefusalKind::NoCluster,
            "no_cluster",
            "unavailable",
            "this node does not belong to a cluster yet: ask another one",
        ),
    ];

    fn kind_in(body: Value) -> Option<RefusalKind> {
        serde_json::from_value::<Refusal>(body).unwrap().kind()
    }

    #[test]
    fn the_field_alone_gives_the_kind_of_a_rejection() {
        for (kind, name, code, _) in KINDS {
            assert_eq!(kind_in(json!({"error": code, "message": "reworded", "kind": name})), Some(kind));
        }
    }

    #[test]
    fn the_message_alone_gives_the_kind_as_the_last_release_sends_it() {
        for (kind, _, code, message) in KINDS {
            assert_eq!(kind_in(json!({"error": code, "message": message})), Some(kind));
            assert_eq!(kind_in(json!({"error": code, "message": "something else"})), None);
        }
    }

    /// Keeps out a later release's new kind that cannot be parsed, or is taken for another by its words.
    #[test]
    fn the_field_overrides_the_message_even_if_its_kind_is_unknown() {
        for (_, _, code, message) in KINDS {
            let kind = kind_in(json!({"error": code, "message": message, "kind": "of_a_later_release"}));
            assert_eq!(kind, Some(RefusalKind::Other));
        }
    }

    #[test]
    fn rejections_for_the_mode_and_the_version_have_both_field_and_phrase() {
        wrong_mode("raft", "quorum").assert_kind(RefusalKind::WrongMode);

        let conflict = Versions::new(Mode::Raft).check_sender(&Build::default()).unwrap_err();
        conflict.assert_kind(RefusalKind::IncompatibleVersions);
    }
}
