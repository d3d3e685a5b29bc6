//! Writes that are sent to the leader together, and what is known of each.

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::arrival::Arrival;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{Committed, WriteFailure};
use crate::replication::raft::cluster::LEADER_POLL_INTERVAL;
use crate::replication::raft::cluster::voters::RequiredAcks;
use crate::replication::raft::network::message::WriteResult;
use crate::replication::raft::types::proposal::size_bytes;
use crate::replication::raft::types::{Outcome, WriteId};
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
    /// Other attempts of it may have any version above this one: by its age as a retry, or by
    /// [`Arrival::late_since`] at the member that has forwarded it.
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

    /// Returns true if the store may have forgotten another attempt, made before or while this one waited.
    pub(crate) fn is_older_than_records(&self, store: &Store) -> bool {
        let late = self.action.retry().zip(self.late_since);
        late.is_some_and(|(retry, late_since)| store.may_have_forgotten(retry, late_since))
    }

    /// Returns false once its client has left, or has been told that the outcome is unknown.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.reply.is_closed()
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

impl Failed {
    pub(crate) fn forgotten(why: &str) -> Failed {
        Failed { error: undecided(why), is_forgotten: true }
    }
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
}

/// The writes that are left after an attempt.
#[derive(Default)]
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

    /// Rejects a write that this attempt did not append, unless an earlier attempt may have.
    pub(crate) fn refuse(&mut self, write: InFlight, error: WriteFailure) {
        // "Nothing was stored" could then be false. Sending it again settles that, because the state machine gives
        // a repeat the first outcome.
        if write.is_unsure {
            self.left.push(write);
        } else {
            write.fail(error);
        }
    }
}

/// The deadline of an attempt: that of its last write. Each client ends its own wait in time.
pub(crate) fn last_deadline(batch: &[InFlight]) -> Option<Instant> {
    batch.iter().map(|write| write.pending.deadline).max()
}

/// Hands the writes that other members have forwarded back to those, with an error.
pub(crate) fn fail_forwarded(batch: &mut Vec<InFlight>, error: impl Fn() -> WriteFailure) {
    batch.extract_if(.., |write| write.pending.forwarded.is_some()).for_each(|write| write.fail(error()));
}

/// Ends the wait of the writes whose time is over.
pub(crate) fn expire(batch: &mut Vec<InFlight>, why: &str) {
    // The next look comes at least one interval later. Once the deadline has passed, the caller reports an unknown outcome,
    // even if nothing was stored.
    let next_look = Instant::now() + LEADER_POLL_INTERVAL;
    for write in batch.extract_if(.., |write| next_look >= write.pending.deadline) {
        let error = match write.is_unsure {
            true => undecided(&format!("it was retried until WRITE_TIMEOUT; the last attempt failed: {why}")),
            false => WriteFailure::Refused(Unavailable::new(
                Reason::NoLeader,
                "no leader was found in time: nothing was stored; a majority of the members must be up and in reach",
            )),
        };
        write.fail(error);
    }
}

/// It is not known whether a write was done.
pub(crate) fn undecided(why: &str) -> WriteFailure {
    WriteFailure::Undecided { message: why.to_owned() }
}
