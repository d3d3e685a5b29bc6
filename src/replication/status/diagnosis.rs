//! Explains why another node does not accept this node's messages, in words that an operator can act on. Pure text.
//!
//! Both modes show it in `/health` and in the log. It knows the kinds of errors between nodes, but not what a mode does
//! about them.

use crate::wire::{Cause, CauseKind, PeerError, Refusal, RefusalKind, RefusalReason};

/// The problem of a member that is about to join.
pub(crate) const NOT_JOINED: &str = "has not joined the cluster yet";
/// Longest foreign text repeated in a diagnosis, in characters.
const FOREIGN_TEXT_MAX: usize = 200;

/// Describes an error, and says what to do about it.
pub(crate) fn diagnose(error: &PeerError) -> String {
    match error {
        PeerError::Refused(refusal) => diagnose_refusal(refusal),
        // A node of the other mode does not have the mark of the expected member.
        PeerError::NotThePeer(Cause { kind: Some(CauseKind::Rejected(RefusalKind::WrongMode)), text }) => {
            format!("is a node of another kind ({}): check the address", shortened(text))
        }
        PeerError::NotThePeer(Cause { kind: Some(CauseKind::Rejected(RefusalKind::NoCluster)), .. }) => {
            NOT_JOINED.to_owned()
        }
        PeerError::NotThePeer(Cause { text, .. }) | PeerError::Garbled(text) => format!(
            "responds, but not as a node of this version ({}): check the address and the version of what runs there",
            shortened(text)
        ),
        PeerError::NotSent(Cause { kind: Some(CauseKind::Unresolved), text }) => {
            format!("has a name that cannot be resolved ({}): check the address and the DNS", shortened(text))
        }
        PeerError::NotSent(Cause { kind: Some(CauseKind::ConnectionRefused), .. }) => {
            "cannot be reached (connection refused): is the node running, and listening there (HOST)?"
                .to_owned()
        }
        PeerError::NotSent(Cause { text, .. }) => format!("cannot be reached: {}", shortened(text)),
        PeerError::NoResponse(text) => format!("does not respond: {}", shortened(text)),
    }
}

/// Returns true if the cause lasts until an operator changes a setting, an address or the DNS. Otherwise the node may just not
/// have started yet.
pub(crate) fn needs_operator(error: &PeerError) -> bool {
    match error {
        PeerError::Refused(_) | PeerError::NotThePeer(_) | PeerError::Garbled(_) => true,
        PeerError::NotSent(cause) => cause.kind == Some(CauseKind::Unresolved),
        PeerError::NoResponse(_) => false,
    }
}

/// As [`diagnose`], for a refusal.
pub(crate) fn diagnose_refusal(refusal: &Refusal) -> String {
    let message = shortened(&refusal.message);
    match (refusal.reason, refusal.kind) {
        _ if refusal.is_version_conflict() => format!("cannot be used: {}", refusal.message),
        (_, Some(RefusalKind::PeerTls)) => format!("says: {}", refusal.message),
        (RefusalReason::Unauthorized, _) => {
            "rejects this node's CLUSTER_TOKEN (401): give all nodes the same CLUSTER_TOKEN".to_owned()
        }
        (RefusalReason::NotFollower, _) => {
            "is a leader itself and rejects the messages of another: take it out of FOLLOWERS, or start it with ROLE=follower"
                .to_owned()
        }
        (_, Some(RefusalKind::WrongMode)) => format!("is a node of another kind ({message}): check the address"),
        (_, Some(RefusalKind::NameTaken)) => format!("rejects this node's NODE_ID: {}", refusal.message),
        (RefusalReason::InvalidRequest, _) => {
            format!("does not understand this node's messages ({message}): is it of another version?")
        }
        _ => format!("rejects this node's messages: {message}"),
    }
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(FOREIGN_TEXT_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::wrong_mode;

    fn refused(reason: RefusalReason, message: &str) -> PeerError {
        PeerError::Refused(Refusal::new(reason, message))
    }

    #[test]
    fn each_cause_is_named_with_what_to_do() {
        let cause = |kind| Cause { kind: Some(kind), text: "x".into() };
        for (error, expected) in [
            (refused(RefusalReason::Unauthorized, "x"), "same CLUSTER_TOKEN"),
            (PeerError::Refused(wrong_mode("raft", "quorum")), "MODE=raft"),
            (refused(RefusalReason::InvalidRequest, "missing field"), "version"),
            (refused(RefusalReason::NotFollower, "x"), "FOLLOWERS"),
            (refused(RefusalReason::Other, "larger than 64 bytes"), "64 bytes"),
            (PeerError::Garbled("status 404".into()), "404"),
            (
                PeerError::NotThePeer(cause(CauseKind::Rejected(RefusalKind::WrongMode))),
                "is a node of another kind (x)",
            ),
            (PeerError::NotSent(cause(CauseKind::Unresolved)), "DNS"),
            (PeerError::NotSent(cause(CauseKind::ConnectionRefused)), "is the node running"),
            (PeerError::NotSent("no certificate for resolver-1".into()), "cannot be reached: no certificate"),
            (PeerError::NoResponse("nothing within 100ms".into()), "100ms"),
        ] {
            let text = diagnose(&error);
            assert!(text.contains(expected), "{text}");
        }
        assert!(diagnose(&PeerError::Garbled("x".repeat(10_000))).len() < 1_000);
    }
}
