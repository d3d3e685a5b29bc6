//! Writes that are sent to the leader together, and what is known of each.

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::arrival::Arrival;
use crate::replication::outcome::{Committed, Unavailable, WriteFailure};
use crate::replication::raft::cluster::LEADER_POLL_INTERVAL;
use crate::replication::raft::cluster::voters::RequiredAcks;
use crate::replication::raft::network::message::WriteResult;
use crate::replication::raft::types::proposal::size_bytes;
use crate::replication::raft::types::{Outcome, WriteId};
use crate::replication::reason::Reason;
use crate::store::consul::Report;
use crate::store::{Action, Store, Version};
use crate::wire::TraceContext;

/// Writes in one entry of the log, at most.
pub(crate) const BATCH_WRITES_MAX: usize = 2048;

/// A write that waits for its outcome.
pub(crate) struct Pending {
    pub action: Action,
    pub quorum: Option<u64>,
    /// The time at which it reached this node.
    pub arrived_at: Instant,
    /// Of an idempotent one.
    pub arrival: Option<Arrival>,
    /// See [`Arrival::late_since`], at the member that has forwarded it.
    pub late_since: Option<Version>,
    pub deadline: Instant,
    /// Its client asks who has acknowledged it, and when.
    pub is_traced: bool,
    /// Its identity, and the sequence up to which its origin waits for no outcome, if another node took this write and
    /// sent it here. It is not forwarded again.
    pub forwarded: Option<(WriteId, u64)>,
    /// The trace that its client named.
    pub trace: Option<TraceContext>,
    pub reply: oneshot::Sender<Sent>,
}

impl Pending {
    pub(crate) fn size_bytes(&self) -> usize {
        size_bytes(&self.action)
    }

    /// Returns true if the store may have forgotten another attempt, made while this one waited.
    pub(crate) fn is_older_than_records(&self, store: &Store) -> bool {
        self.late_since.is_some_and(|version| version < store.requests_forgotten_through())
            && self.action.retry().is_some_and(|retry| !store.remembers(retry))
    }

    pub(crate) fn is_intent(&self) -> bool {
        matches!(self.action, Action::Intent(_))
    }
}

/// The outcome of a write that left.
pub(crate) type Sent = Result<Delivered, Failed>;

/// The source of a write's outcome.
pub(crate) enum Delivered {
    /// This node led, and applied it as part of this entry. Its quorum was fixed before it was appended, because the
    /// members may have changed since.
    Applied { index: u64, outcome: Outcome, quorum: RequiredAcks, report: Option<Box<Report>> },
    /// Another one led, and has answered.
    Elsewhere(Committed, Action),
}

/// Why a write was not done, or is not known to be.
pub(crate) struct Failed {
    pub error: WriteFailure,
    /// Sending it again would not help: see [`WriteResult::Forgotten`].
    pub is_forgotten: bool,
}

impl From<WriteFailure> for Failed {
    fn from(error: WriteFailure) -> Failed {
        Failed { error, is_forgotten: false }
    }
}

/// A write of a batch on its way.
pub(crate) struct InFlight {
    pub pending: Pending,
    pub id: WriteId,
    pub settled: u64,
    /// It may have been appended by an earlier attempt.
    pub is_unsure: bool,
}

impl InFlight {
    pub(crate) fn reply(self, sent: Sent) {
        // A caller whose time is over needs no answer.
        let _ = self.pending.reply.send(sent);
    }

    pub(crate) fn fail(self, error: WriteFailure) {
        self.reply(Err(error.into()));
    }

    /// Replies with what a leader has said.
    pub(crate) fn conclude(self, result: WriteResult, node_id: &str) {
        let delivered = |committed| Delivered::Elsewhere(committed, self.pending.action.clone());
        let sent = result.into_result(node_id).map(delivered).map_err(Failed::from);
        self.reply(sent);
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.pending.size_bytes()
    }
}

/// The writes that are left after an attempt.
pub(crate) struct Attempted {
    pub left: Vec<InFlight>,
    /// Why outcomes are unknown, if any is.
    pub unknown: Option<String>,
}

impl Attempted {
    /// Nothing of it was appended.
    pub(crate) fn nothing(left: Vec<InFlight>) -> Attempted {
        Attempted { left, unknown: None }
    }

    /// It is unknown whether any of it was appended.
    pub(crate) fn unknown(mut left: Vec<InFlight>, why: String) -> Attempted {
        left.iter_mut().for_each(|write| write.is_unsure = true);
        Attempted { left, unknown: Some(why) }
    }
}

/// Refuses a write that this attempt did not append. Returns it instead if an earlier attempt may have appended it.
pub(crate) fn refuse(write: InFlight, error: WriteFailure) -> Option<InFlight> {
    // The earlier attempt may have stored the write, so "nothing was stored" could be false. Sending it again settles that,
    // because the state machine answers a repeat with the first outcome.
    if write.is_unsure {
        return Some(write);
    }
    write.fail(error);
    None
}

/// Ends the wait of the writes whose time is over; returns the others.
pub(crate) fn expire(batch: Vec<InFlight>, why: &str) -> Vec<InFlight> {
    let now = Instant::now();
    // The next look comes at least one interval later. Once the deadline has passed, the caller reports an unknown outcome,
    // even if nothing was stored.
    let (over, left): (Vec<_>, Vec<_>) =
        batch.into_iter().partition(|write| now + LEADER_POLL_INTERVAL >= write.pending.deadline);
    for write in over {
        let error = match write.is_unsure {
            true => undecided(&format!("it was retried until WRITE_TIMEOUT; the last attempt failed: {why}")),
            false => WriteFailure::Refused(Unavailable::new(
                Reason::NoLeader,
                "no leader was found in time: nothing was stored; a majority of the members must be up and in reach",
            )),
        };
        write.fail(error);
    }
    left
}

/// It is not known whether a write was done.
pub(crate) fn undecided(why: &str) -> WriteFailure {
    WriteFailure::Undecided { message: why.to_owned() }
}
