//! Why a call to a peer has failed.

use super::{Refusal, RefusalReason};

/// The beginning of the refusal of a message of the other mode.
const RUNS_MODE: &str = "this node runs MODE=";
/// A part of the refusal of a node that is about to join.
pub(crate) const NO_CLUSTER: &str = "this node does not belong to a cluster yet";
/// A part of the refusal of a node whose `NODE_ID` is in use.
pub(crate) const NAME_TAKEN: &str = "has this name already";

/// The text of the refusal of a message of the other mode.
pub(crate) fn wrong_mode(own: &str, of_message: &str) -> String {
    format!("{RUNS_MODE}{own}, the message is of MODE={of_message}")
}

/// Why a call to a peer returned no usable answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// There was no connection, or the peer has been silent for long. It has certainly not received the message.
    #[error("not sent: {0}")]
    NotSent(Cause),
    /// No answer: the peer may or may not have received the message.
    #[error("no response: {0}")]
    NoResponse(String),
    /// The peer answered that it did nothing with this copy of the message, and why.
    #[error("rejected: {0}")]
    Refused(Refusal),
    /// The answer is not one this node understands.
    #[error("the response cannot be parsed: {0}")]
    Garbled(String),
    /// Something else answered in the peer's place: the peer may or may not have received the message.
    #[error("the response is not from the peer: {0}")]
    NotThePeer(Cause),
}

/// A text for people, and its kind if an operator can act on that.
#[derive(Clone, Debug, Default, thiserror::Error)]
#[error("{text}")]
pub struct Cause {
    pub(crate) kind: Option<CauseKind>,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CauseKind {
    ConnectionRefused,
    Unresolved,
    WrongMode,
    NoCluster,
    NameTaken,
    PeerTls,
}

impl Refusal {
    /// What `reason` does not tell. A refusal says it only in these words, so they are a part of the protocol.
    pub(crate) fn kind(&self) -> Option<CauseKind> {
        match self.reason {
            RefusalReason::InvalidRequest if self.message.starts_with(RUNS_MODE) => {
                Some(CauseKind::WrongMode)
            }
            RefusalReason::InvalidRequest if self.message.contains(NAME_TAKEN) => Some(CauseKind::NameTaken),
            RefusalReason::Unauthorized if self.message.contains("PEER_TLS") => Some(CauseKind::PeerTls),
            _ => self.message.contains(NO_CLUSTER).then_some(CauseKind::NoCluster),
        }
    }
}

impl<Text: Into<String>> From<Text> for Cause {
    fn from(text: Text) -> Cause {
        Cause { kind: None, text: text.into() }
    }
}
