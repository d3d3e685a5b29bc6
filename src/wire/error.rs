//! Why a call to a peer has failed.

use super::{Refusal, RefusalKind};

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
    /// A node other than the addressee has rejected the message.
    Rejected(RefusalKind),
}

impl<Text: Into<String>> From<Text> for Cause {
    fn from(text: Text) -> Cause {
        Cause { kind: None, text: text.into() }
    }
}
