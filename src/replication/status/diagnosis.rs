//! Explains why another node does not accept this node's messages, in words that an operator can act on. Pure text.
//!
//! Both modes show it in `/health` and in the log. It knows the kinds of errors between nodes, but not what a mode does
//! about them.

use crate::wire::{CallError, Refusal, RefusalReason};

/// The beginning of the refusal of a message of the other mode.
const RUNS_MODE: &str = "this node runs MODE=";
/// A part of the refusal of a node that is about to join.
pub(crate) const NO_CLUSTER: &str = "this node does not belong to a cluster yet";
/// A part of the refusal of a node whose `NODE_ID` is in use.
pub(crate) const NAME_TAKEN: &str = "has this name already";
/// The problem of a member that is about to join.
pub(crate) const NOT_JOINED: &str = "has not joined the cluster yet";
/// Longest foreign text repeated in a diagnosis, in characters.
const FOREIGN_TEXT_MAX: usize = 200;

/// The text of the refusal of a message of the other mode.
pub(crate) fn wrong_mode(own: &str, of_message: &str) -> String {
    format!("{RUNS_MODE}{own}, the message is of MODE={of_message}")
}

/// Describes an error, and says what to do about it.
pub(crate) fn diagnose(error: &CallError) -> String {
    match error {
        CallError::Refused(refusal) => diagnose_refusal(refusal),
        // A node of the other mode does not have the mark of the expected member.
        CallError::NotThePeer(text) if text.contains(RUNS_MODE) => {
            let message = text.find(RUNS_MODE).map_or("", |at| &text[at..]);
            format!("is a node of another kind ({}): check the address", shortened(message))
        }
        CallError::NotThePeer(text) if text.contains(NO_CLUSTER) => NOT_JOINED.to_owned(),
        CallError::NotThePeer(text) | CallError::Garbled(text) => format!(
            "responds, but not as a node of this version ({}): check the address and the version of what runs there",
            shortened(text)
        ),
        CallError::NotSent(text) if is_unresolved(text) => {
            format!("has a name that cannot be resolved ({}): check the address and the DNS", shortened(text))
        }
        CallError::NotSent(text) if text.contains("refused") => {
            "cannot be reached (connection refused): is the node running?".to_owned()
        }
        CallError::NotSent(text) => format!("cannot be reached: {}", shortened(text)),
        CallError::NoResponse(text) => format!("does not respond: {}", shortened(text)),
    }
}

/// Returns true if the cause lasts until an operator changes a setting, an address or the DNS. Otherwise the node may just not
/// have started yet.
pub(crate) fn needs_operator(error: &CallError) -> bool {
    match error {
        CallError::Refused(_) | CallError::NotThePeer(_) | CallError::Garbled(_) => true,
        CallError::NotSent(text) => is_unresolved(text),
        CallError::NoResponse(_) => false,
    }
}

fn is_unresolved(text: &str) -> bool {
    text.contains("lookup address") || text.contains("resolve")
}

/// As [`diagnose`], for a refusal.
pub(crate) fn diagnose_refusal(refusal: &Refusal) -> String {
    let message = shortened(&refusal.message);
    match refusal.reason {
 _ if refusal.is_version_conflict() => format!("cannot be used: {}", refusal.message),
        RefusalReason::Unauthorized if refusal.message.contains("PEER_TLS") => format!("says: {}", refusal.message),
        RefusalReason::Unauthorized => {
            "rejects this node's CLUSTER_TOKEN (401): give all nodes the same CLUSTER_TOKEN".to_owned()
        }
        RefusalReason::NotFollower => {
            "is a leader itself and rejects the messages of another: take it out of FOLLOWERS, or start it with ROLE=follower"
                .to_owned()
        }
        RefusalReason::InvalidRequest if refusal.message.starts_with(RUNS_MODE) => {
            format!("is a node of another kind ({message}): check the address")
        }
        RefusalReason::InvalidRequest if refusal.message.contains(NAME_TAKEN) => {
            format!("rejects this node's NODE_ID: {}", refusal.message)
        }
        RefusalReason::InvalidRequest => {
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

    fn refused(reason: RefusalReason, message: &str) -> CallError {
        CallError::Refused(Refusal::new(reason, message))
    }

    #[test]
    fn each_cause_is_named_with_what_to_do() {
        let lookup = "failed to lookup address information: Name or service not known";
        for (error, expected) in [
            (refused(RefusalReason::Unauthorized, "x"), "same CLUSTER_TOKEN"),
            (refused(RefusalReason::InvalidRequest, &wrong_mode("raft", "quorum")), "MODE=raft"),
            (refused(RefusalReason::InvalidRequest, "missing field"), "version"),
            (refused(RefusalReason::NotFollower, "x"), "FOLLOWERS"),
            (refused(RefusalReason::Other, "larger than 64 bytes"), "64 bytes"),
            (CallError::Garbled("status 404".into()), "404"),
            (
                CallError::NotThePeer(format!(
                    "the response comes from 7/: {}",
                    wrong_mode("quorum", "raft")
                )),
                "is a node of another kind (this node runs MODE=quorum",
            ),
            (CallError::NotSent(lookup.into()), "DNS"),
            (CallError::NotSent("Connection refused (os error 111)".into()), "is the node running"),
            (CallError::NoResponse("nothing within 100ms".into()), "100ms"),
        ] {
            let text = diagnose(&error);
            assert!(text.contains(expected), "{text}");
        }
        assert!(diagnose(&CallError::Garbled("x".repeat(10_000))).len() < 1_000);
    }
}
