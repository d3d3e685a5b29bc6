//! The mark by which a node signs every answer to a message of another one.
//!
//! A gateway, a proxy or another server may answer in a peer's place, with a status and a JSON body of its own. Such an
//! answer says nothing about what the peer did with the message. So every answer of a peer route, errors included, has
//! the header [`MARK_HEADER`] with the node and the cluster that it comes from, and only a marked answer counts as the
//! peer's. This module owns the header's form and the comparison; `replication` decides what a node's identity is.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::wire::{Cause, CauseKind, PeerError, Refusal, RefusalReason};

/// The header of an answer that names its sender: `<node>/<cluster>`.
pub const MARK_HEADER: &str = "quorate-peer";

/// The node that gave an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMark {
    /// Raft mode: the storage id. Quorum mode: the incarnation.
    pub node: u64,
    /// Raft mode: the cluster id, empty as long as the node belongs to none. Quorum mode: empty, for an incarnation is
    /// drawn at random and is met in no other cluster.
    pub cluster: String,
}

impl fmt::Display for PeerMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.node, self.cluster)
    }
}

impl FromStr for PeerMark {
    type Err = String;

    fn from_str(text: &str) -> Result<PeerMark, String> {
        let slash = memchr::memchr(b'/', text.as_bytes()).ok_or("a mark is written node/cluster")?;
        let (node, cluster) = (&text[..slash], &text[slash + 1..]);
        let node = node.parse().map_err(|error| format!("node {node:?} of the mark: {error}"))?;
        Ok(PeerMark { node, cluster: cluster.to_owned() })
    }
}

/// Whose answer a message expects.
#[derive(Clone, Copy, Debug)]
pub enum Addressee<'a> {
    /// Any node: whoever is at the address.
    Anyone,
    /// The node with this identity. The refusal of another one is passed on, because a restarted node has another
    /// identity and says so.
    Node(u64),
    /// The node with this identity as a member of this cluster.
    Member {
        /// The node.
        node: u64,
        /// The cluster.
        cluster: &'a str,
    },
}

impl Addressee<'_> {
    fn takes_success(self, mark: &PeerMark) -> bool {
        match self {
            Addressee::Anyone => true,
            Addressee::Node(node) => mark.node == node,
            Addressee::Member { node, cluster } => mark.node == node && mark.cluster == cluster,
        }
    }

    /// Returns true if this refusal counts. A refusal by another member says nothing about a message that the receiver may have
    /// had before, except that the receiver is no longer at this address.
    fn takes_refusal(self, mark: &PeerMark, refusal: &Refusal) -> bool {
        match self {
            Addressee::Anyone | Addressee::Node(_) => true,
            Addressee::Member { .. } => {
                self.takes_success(mark) || refusal.reason == RefusalReason::WrongCluster
            }
        }
    }
}

/// An answer that bears a mark.
#[derive(Clone, Debug)]
pub struct PeerResponse {
    /// The node that gave it.
    pub mark: PeerMark,
    /// The body of a success, or a refusal.
    pub result: Result<Bytes, Refusal>,
}

impl PeerResponse {
    /// Reads an answer: whether its status is a success, the status as a text, the mark if it bears one, and the body.
    pub fn read(
        is_success: bool,
        status: impl fmt::Display,
        mark: Option<&str>,
        body: Bytes,
    ) -> Result<PeerResponse, PeerError> {
        let mark =
            mark.ok_or_else(|| PeerError::NotThePeer(format!("{status}, without a peer's mark").into()))?;
        let mark =
            mark.parse().map_err(|error| PeerError::NotThePeer(format!("{status}: {error}").into()))?;
        if is_success {
            return Ok(PeerResponse { mark, result: Ok(body) });
        }
        match serde_json::from_slice::<Refusal>(&body) {
            Ok(refusal) => Ok(PeerResponse { mark, result: Err(refusal) }),
            Err(_) => Err(PeerError::Garbled(format!("status {status}"))),
        }
    }

    /// The body of a success of the addressee.
    pub(crate) fn of(self, addressee: Addressee<'_>) -> Result<Bytes, PeerError> {
        match self.result {
            Ok(body) if addressee.takes_success(&self.mark) => Ok(body),
            Err(refusal) if addressee.takes_refusal(&self.mark, &refusal) => Err(PeerError::Refused(refusal)),
            Ok(_) => Err(PeerError::NotThePeer(format!("the response comes from {}", self.mark).into())),
            Err(refusal) => {
                let text = format!("{}; the response comes from {}", refusal.message, self.mark);
                Err(PeerError::NotThePeer(Cause { kind: refusal.kind.map(CauseKind::Rejected), text }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATEWAY: &[u8] = br#"{"error":"Gateway Timeout","message":"upstream request timeout"}"#;
    const REFUSED: &[u8] =
        br#"{"status":"error","error":"unavailable","message":"this node is not the leader"}"#;
    const MOVED: &[u8] = br#"{"status":"error","error":"wrong_cluster","message":"another member"}"#;

    fn read(status: u16, mark: Option<&str>, body: &'static [u8]) -> Result<PeerResponse, PeerError> {
        PeerResponse::read(status == 200, status, mark, Bytes::from_static(body))
    }

    #[test]
    fn marks_survive_their_text() {
        for (node, cluster) in [(7, "00c1"), (u64::MAX, ""), (0, "a/b")] {
            let mark = PeerMark { node, cluster: cluster.into() };
            assert_eq!(mark.to_string().parse(), Ok(mark));
        }
        for text in ["", "7", "x/c", "-1/c"] {
            assert!(text.parse::<PeerMark>().is_err(), "{text}");
        }
    }

    /// Keeps out: the JSON error of a gateway was taken for the peer's refusal, "nothing was done".
    #[test]
    fn an_unmarked_answer_is_not_the_peers_word() {
        for (status, body) in [(504, GATEWAY), (502, REFUSED), (200, b"{}"), (503, b"<html>")] {
            for mark in [None, Some(""), Some("node 7")] {
                let read = read(status, mark, body);
                assert!(matches!(read, Err(PeerError::NotThePeer(_))), "{status} {mark:?}: {read:?}");
            }
        }
    }

    #[test]
    fn only_the_addressee_speaks_for_itself() {
        let member = Addressee::Member { node: 7, cluster: "c" };
        let of = |status, mark, body, addressee| read(status, Some(mark), body).unwrap().of(addressee);
        assert!(of(200, "7/c", b"{}", member).is_ok());
        std::assert_matches!(of(503, "7/c", REFUSED, member), Err(PeerError::Refused(_)));
        for other in ["8/c", "7/d", "7/"] {
            assert!(matches!(of(200, other, b"{}", member), Err(PeerError::NotThePeer(_))), "{other}");
            assert!(matches!(of(503, other, REFUSED, member), Err(PeerError::NotThePeer(_))), "{other}");
            assert!(matches!(of(409, other, MOVED, member), Err(PeerError::Refused(_))), "{other}");
            assert!(of(200, other, b"{}", Addressee::Anyone).is_ok());
        }
        assert!(of(200, "7/", b"{}", Addressee::Node(7)).is_ok());
        std::assert_matches!(of(200, "8/", b"{}", Addressee::Node(7)), Err(PeerError::NotThePeer(_)));
        std::assert_matches!(of(503, "8/", REFUSED, Addressee::Node(7)), Err(PeerError::Refused(_)));
    }
}
