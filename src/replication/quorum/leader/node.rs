//! The leader as a node: the messages that it receives, and its settings and position.

use std::time::Duration;

use bytes::Bytes;

use super::Leader;
use crate::machine::hash_check::PeekOrHash;
use crate::replication::quorum::PossibleLoss;
use crate::replication::quorum::delay::DelayRange;
use crate::store::Version;
use crate::wire::{Origin, PeerPath, Refusal, RefusalReason, encode, parse_message, wrong_mode};

impl Leader {
    /// Handles a message from another node.
    pub(crate) async fn handle(&self, path: PeerPath, body: &[u8]) -> Result<Bytes, Refusal> {
        match path {
            PeerPath::Peek => {
                let request: PeekOrHash = parse_message(body)?;
                Ok(encode(&self.peek(&request.key).await?))
            }
            PeerPath::Replicate
            | PeerPath::Heartbeat
            | PeerPath::Promise
            | PeerPath::Snapshot
            | PeerPath::Pull => Err(Refusal::new(
                RefusalReason::NotFollower,
                "this node is a leader and rejects the messages of another: check FOLLOWERS there",
            )),
            _ => Err(wrong_mode("quorum", "raft")),
        }
    }

    /// The shortest and the longest delay that is injected before an entry leaves.
    pub(crate) fn delays(&self) -> (Duration, Duration) {
        let range = self.core.lock().delays.range();
        (range.min, range.max)
    }

    /// Changes the delays, from the next write on.
    pub(crate) fn set_delays(&self, min: Duration, max: Duration) {
        self.core.lock().delays.set_range(DelayRange { min, max });
    }

    /// The address at which other nodes reach it.
    pub(crate) fn url(&self) -> String {
        self.env.advertise.to_string()
    }

    /// The last version assigned.
    pub(crate) fn version(&self) -> Version {
        self.core.lock().version
    }

    /// The cluster and the history that its data belongs to.
    pub(crate) fn origin(&self) -> Origin {
        self.core.lock().record.origin()
    }

    /// The bytes of the entries in its backlog.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.core.lock().backlog.bytes()
    }

    /// The `memory` writes that its start may have missed.
    pub fn possible_loss(&self) -> Option<PossibleLoss> {
        self.core.lock().findings.possible_loss
    }
}
