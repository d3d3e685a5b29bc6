//! Raft mode's write: taken by any member, appended by the leader, and applied once.
//!
//! # The problem
//!
//! A client may ask any member, but only the leader appends, and it may fail at any moment. A member that gets no
//! response cannot tell whether its write is in the log. If it gives up, every failover costs its clients an error.
//! If it sends the write again, the log may have it twice, and the second copy would overwrite a newer value.
//!
//! # The guarantee
//!
//! A write is applied at most once, however often this node sends it. Its client gets its outcome, or a rejection,
//! which means that nothing was stored, or at the latest after `WRITE_TIMEOUT` "unknown". A failover costs only
//! the election.
//!
//! ```text
//!  write ─┐                                    ┌ this node leads: propose ─▶ one entry ─▶ committed, applied
//!  write ─┼▶ queue ─▶ batching ─▶ deliver ──▶ ┤
//!  write ─┘                         ▲          └ another leads: forward ─▶ its queue, and the same there
//!                                   └───────────── no outcome yet
//! ```
//!
//! # The rules
//!
//! 1. *Identity.* The member that takes a write, its *origin*, names it once, before the first attempt ([`origin`]).
//!    The identity goes into the log with every copy.
//! 2. *Applied once.* Every member's state machine applies the first copy, and gives a later one the remembered
//!    outcome ([`dedup`](super::types::dedup)). So a new leader needs nothing but its log to recognize a repeat.
//! 3. *Only the origin retries.* It sends a write again until it has an outcome or the time is over ([`delivery`]).
//!    Only then does it report the write as *settled*, which lets the members forget the outcome. A leader neither
//!    forwards nor repeats the write of another member.
//! 4. *Unknown is not rejected.* Once an attempt may have appended a write, no later one may reject it ([`batch`]).
//!    Each attempt is a message with a new number. A leader takes a number once ([`Attempts`]), or a copy that the
//!    network has delayed could store a write whose client was told that nothing was stored.
//! 5. *Checked before it is appended.* What is in the log is applied everywhere. So the leader ([`proposing`]) first
//!    checks the age of an idempotent write ([`arrival`]), the quorum, and the store's [`capacity`].
//! 6. *Order.* No batch leaves while an earlier one looks for a leader ([`batching`]). The writes that a follower
//!    forwards with a quorum of their own are outside of this order.
//!
//! A client that sends a request again makes a new write, which only an `Idempotency-Key` ties to the first.
//! docs/architecture/3-raft.md follows one write through the code. [`sampling`] records writes for predictions.

mod arrival;
mod batch;
mod batching;
pub(crate) mod capacity;
mod delivery;
mod forwarding;
mod origin;
mod proposing;
pub(crate) mod sampling;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::cluster::Cluster;
use super::cluster::voters::RequiredAcks;
use super::network::forwarded::ForwardedBatch;
use super::network::message::{WriteReply, WriteResult};
use super::read::own_writes::OwnWrites;
use super::types::{Outcome, WriteId};
use crate::machine::expiry::Expirations;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{Committed, Request, WriteFailure, Written};
use crate::store::Version;
use crate::tasks::Tasks;
use crate::wire::TraceContext;
use arrival::Arrival;
use batch::{Delivered, Failed, Pending, undecided};
use batching::Batches;
use capacity::Capacity;
use origin::{Attempts, Origin};

/// Writes that wait to leave, at most.
const WRITE_QUEUE_MAX: usize = 16_384;
/// Bytes of the JSON of an operation's result beside its value, at most. A prefix delete has thousands of results.
const RESULT_BYTES_MAX: usize = 42;

/// The queue. Cheap to clone.
#[derive(Clone)]
pub(super) struct Writes {
    cluster: Arc<Cluster>,
    queue: mpsc::Sender<Pending>,
    /// The messages with writes that this node has received as the leader.
    attempts: Arc<Mutex<Attempts>>,
    arrival: Arc<Mutex<Arrival>>,
    expirations: Expirations,
    pub own: Arc<OwnWrites>,
}

impl Writes {
    /// Starts the task that makes batches. `start` is the number of this start of the node, and `last_term` the last
    /// term that it knew before.
    pub(super) fn start(
        cluster: Arc<Cluster>,
        capacity: Capacity,
        start: u64,
        last_term: u64,
        tasks: &Tasks,
    ) -> Writes {
        let (queue, waiting) = mpsc::channel(WRITE_QUEUE_MAX);
        let arrival = Arrival::track(capacity.reader.clone(), tasks);
        let own = Arc::new(OwnWrites::new(capacity.reader.clone()));
        let expirations = capacity.reader.machine.expirations.clone();

        let shared = cluster.clone();
        tasks.spawn_until_stopped("write batches", async move {
            let origin = &Origin::new(shared.peers.storage_id, start);
            Batches { cluster: &shared, origin, capacity: &capacity, waiting, in_flight: Default::default() }
                .run()
                .await;
        });
        Writes {
            cluster,
            queue,
            arrival,
            expirations,
            own,
            attempts: Arc::new(Mutex::new(Attempts::since(last_term))),
        }
    }

    /// Carries out a change, here or at the leader, and waits for its quorum within `WRITE_TIMEOUT`.
    pub(super) async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        let deadline = Instant::now() + self.cluster.settings.limits.write_timeout;
        let retry = request.action.retry().filter(|retry| retry.age.is_some());
        let arrived_after = retry.map(|_| self.arrival.lock().after);
        // Until then every forgotten record would seem young.
        if retry.is_some() && timeout_at(deadline, self.cluster.has_ages.wait()).await.is_err() {
            let message = "this node has not caught up since its start: try again, or ask another one";
            return Err(WriteFailure::Refused(Unavailable::new(Reason::Incomplete, message)));
        }
        let late_since =
            retry.zip(arrived_after).and_then(|(retry, after)| self.expirations.late_since(retry, after));
        self.enqueue(request, deadline, None, late_since).await.map_err(|failed| failed.error)
    }

    /// Queues a write for the next batch, and waits for its outcome until the deadline.
    async fn enqueue(
        &self,
        Request { action, quorum, is_traced, .. }: Request,
        deadline: Instant,
        forwarded: Option<(WriteId, u64)>,
        late_since: Option<Version>,
    ) -> Result<Committed, Failed> {
        let (reply, answer) = oneshot::channel();
        let arrived_at = Instant::now();
        let trace = TraceContext::current();
        let arrival = action.retry().map(|_| *self.arrival.lock());
        let pending = Pending {
            action,
            quorum,
            arrived_at,
            arrival,
            late_since,
            deadline,
            is_traced,
            forwarded,
            trace,
            reply,
        };

        // A full queue rejects at once: nothing is stored yet, so the client can safely try again.
        self.queue.try_send(pending).map_err(|rejected| {
            WriteFailure::Refused(match rejected {
                TrySendError::Full(_) => Unavailable::new(
                    Reason::Overloaded,
                    format!("{WRITE_QUEUE_MAX} writes wait already: nothing was stored, try again later"),
                ),
                TrySendError::Closed(_) => {
                    Unavailable::new(Reason::NoLeader, "this node stops: nothing was stored, ask another one")
                }
            })
        })?;

        // From here on, the write may be appended at any moment. So without an outcome, it is unknown.
        match timeout_at(deadline, answer).await {
            Ok(Ok(sent)) => match sent? {
                Delivered::Elsewhere(committed, action) => {
                    self.own.note(&action, committed.written.version);
                    Ok(committed)
                }
                Delivered::Applied { index, outcome, quorum, report } => {
                    Ok(Committed { written: self.finish(index, outcome, quorum, deadline).await?, report })
                }
            },
            // The reply was dropped together with its batch, which may have been appended by then.
            Ok(Err(_)) => Err(undecided("this node stops").into()),
            Err(_) => Err(undecided("it was not committed within WRITE_TIMEOUT").into()),
        }
    }

    /// If a quorum above the majority was asked for, waits until that many followers have the entry. A repeated write
    /// waits for its own entry, which comes after the one that was applied: a follower with the later entry has both.
    async fn finish(
        &self,
        index: u64,
        outcome: Outcome,
        quorum: RequiredAcks,
        deadline: Instant,
    ) -> Result<Written, Failed> {
        let (version, transaction) = match outcome {
            Outcome::Done(version) => (version, None),
            Outcome::Transaction(outcome) => (outcome.version, Some(outcome)),
            Outcome::Refused(error) => return Err(WriteFailure::from(error).into()),
            Outcome::Mismatch(version) => return Err(WriteFailure::VersionMismatch { version }.into()),
            Outcome::NotFound => return Err(WriteFailure::KeyNotFound.into()),
            Outcome::Dropped => {
                return Err(Failed::forgotten("it counts as a repeat of a write whose outcome is forgotten"));
            }
        };

        let acks = self.cluster.wait_for_acks(index, quorum, deadline).await;
        let quorum = quorum.followers;
        // The write is committed by now, so this must not be reported as a refusal.
        if acks < quorum {
            return Err(WriteFailure::TooFew { version, acks, quorum }.into());
        }

        // A transaction has no row, and one that only reads has the version of another write.
        if transaction.is_none() {
            self.cluster.peers.rows.observer().answered(version);
        }
        Ok(Written { transaction, ..Written::here(version, acks, quorum) })
    }

    /// Carries out writes that another node forwards, as the leader of the term in the message. A duplicate message is
    /// never carried out, because its client may have been told that nothing was stored.
    pub(super) async fn forwarded(&self, request: ForwardedBatch) -> WriteReply {
        let ForwardedBatch { writes, time_limit_ms, origin } = request;
        let time_limit = Duration::from_millis(time_limit_ms).min(self.cluster.settings.limits.write_timeout);
        let deadline = Instant::now() + time_limit;
        let node_id = self.cluster.settings.node_id.clone();

        // Duplicates are checked first: a node that no longer leads, or has restarted, may have appended an earlier copy.
        if !self.attempts.lock().take(&origin) {
            let repeated = |_| WriteResult::Undecided("this message may have come before".to_owned());
            return WriteReply { node_id, results: writes.iter().map(repeated).collect() };
        }
        if self.cluster.leadership() != Some((origin.term, self.cluster.peers.storage_id)) {
            return WriteReply { node_id, results: writes.iter().map(|_| WriteResult::NotLeader).collect() };
        }

        // Each write joins this node's own in the queue, under the identity that its origin has given it.
        let mut next = 0;
        let results = writes.into_iter().map(|mut write| {
            let sequence = write.sequence.unwrap_or(next);
            next = sequence + 1;
            let id = WriteId { origin: origin.storage_id, start: origin.start, sequence };
            async move {
                let Some(action) = write.take_action() else {
                    return WriteResult::Invalid("a write needs one operation or intent".to_owned());
                };

                let request = Request { quorum: write.quorum, ..Request::new(action) };
                let result = self.enqueue(request, deadline, Some((id, origin.settled)), write.late_since).await;
                if let (Some(trace), Err(Failed { error, .. })) = (&write.traceparent, &result) {
                    let error: &dyn Display = match error {
                        // Its message may quote a value.
                        WriteFailure::Invalid(_) => &"see the response",
                        other => other,
                    };
                    tracing::debug!(trace_id = trace.id(), from = %id.origin, %error, "forwarded write failed");
                }

                match result {
                    Err(Failed { error: WriteFailure::Undecided { message }, is_forgotten: true }) => {
                        WriteResult::Forgotten(message)
                    }
                    result => result.map_err(|failed| failed.error).into(),
                }
            }
        });

        let mut results = join_all(results).await;
        fit_into_a_reply(&mut results, self.cluster.settings.limits.max_peer_body_bytes / 2);
        WriteReply { node_id, results }
    }
}

/// Leaves out what does not fit beside the others. Its origin sends those writes again, and gets their remembered outcomes.
fn fit_into_a_reply(results: &mut [WriteResult], bytes_max: usize) {
    let mut bytes = 0;
    for result in results {
        if let WriteResult::Written { transaction: Some(outcome), report, .. } = result {
            let added = outcome.read_bytes()
                + outcome.results.len() * RESULT_BYTES_MAX
                + report.as_ref().map_or(0, |report| report.size_bytes());
            if bytes > 0 && bytes + added > bytes_max {
                *result = WriteResult::Undecided("its outcome did not fit into the response".to_owned());
            } else {
                bytes += added;
            }
        }
    }
}
