//! Collects the writes of clients into batches, each of which becomes one entry of the log.
//!
//! ```text
//!  write ─┐                                            ┌ leads: one entry ──▶ openraft ──▶ committed, applied
//!  write ─┼▶ queue ─▶ batch, as soon as a place in ──▶ ┤
//!  write ─┘           flight is free                   └ does not: one message ──▶ the leader, which does the same
//! ```
//!
//! A lone write leaves at once. While all places are taken, further writes wait and leave together, so batches grow
//! with the load. Long links have more places ([`Window`]). `delivery.rs` describes how a batch gets to the leader, and what happens when its outcome is unknown.
//!
//! `batch` tracks the writes of one batch, `forwarding` sends it to the leader, `origin` gives each write its identity, and
//! `arrival` its age. At the leader, `proposing` makes entries of it, `capacity` and `features` reject what must not be appended, and
//! `sampling` records writes for predictions.

pub(crate) mod arrival;
pub(crate) mod batch;
pub(crate) mod capacity;
pub(crate) mod delivery;
pub(crate) mod features;
pub(crate) mod forwarding;
pub(crate) mod origin;
pub(crate) mod proposing;
pub(crate) mod sampling;

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::cluster::Cluster;
use super::cluster::voters::RequiredAcks;
use super::network::forwarded::ForwardedBatch;
use super::network::message::{WriteReply, WriteResult};
use super::read::own_writes::OwnWrites;
use super::types::{Outcome, StorageId, WriteId};
use crate::replication::flow::coalesce::coalesce;
use crate::replication::flow::window::{RoundTrips, Window};
use crate::replication::outcome::{Committed, Request, Unavailable, WriteFailure, Written};
use crate::replication::reason::Reason;
use crate::store::Version;
use crate::tasks::Tasks;
use crate::wire::TraceContext;
use arrival::Arrival;
use batch::{BATCH_WRITES_MAX, Delivered, Failed, Pending, undecided};
use capacity::{Capacity, growth_max};
use delivery::deliver;
use origin::{Attempts, Origin};

/// Writes that wait to leave, at most.
pub(super) const WRITE_QUEUE_MAX: usize = 16_384;
/// Batches that a follower has under way to a near leader at a time.
pub(super) const BATCHES_IN_FLIGHT: usize = 2;
/// Messages under way at a time with writes that wait for more than a majority.
const PATIENT_BATCHES_IN_FLIGHT: usize = 8;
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
    pub own: Arc<OwnWrites>,
}

impl Writes {
    /// Starts the task that makes batches of at most `batch_bytes_max`, about. `start` is the number of this start of the
    /// node, and `last_term` the last term that it knew before.
    pub(super) fn start(
        cluster: Arc<Cluster>,
        capacity: Capacity,
        start: u64,
        last_term: u64,
        batch_bytes_max: usize,
        tasks: &Tasks,
    ) -> Writes {
        let (queue, waiting) = mpsc::channel(WRITE_QUEUE_MAX);
        let origin = Arc::new(Origin::new(cluster.peers.storage_id, start));
        let arrival = Arrival::track(capacity.reader.clone(), tasks);
        let own = Arc::new(OwnWrites::new(capacity.reader.clone()));
        let batches = Batches {
            cluster: cluster.clone(),
            origin,
            capacity: Arc::new(capacity),
            waiting,
            bytes_max: batch_bytes_max,
        };
        tasks.spawn_until_stopped("write batches", batches.run());
        Writes { cluster, queue, arrival, own, attempts: Arc::new(Mutex::new(Attempts::since(last_term))) }
    }

    /// Carries out a change, here or at the leader, and waits for its quorum within `WRITE_TIMEOUT`.
    pub(super) async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        let deadline = Instant::now() + self.cluster.settings.limits.write_timeout;
        self.enqueue(request, deadline, None, None).await.map_err(|failed| failed.error)
    }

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
        // A full queue refuses at once: nothing is stored yet, so the client can safely try again.
        self.queue.try_send(pending).map_err(|refused| match refused {
            TrySendError::Full(_) => overloaded(),
            TrySendError::Closed(_) => stopping(),
        })?;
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
                let error = undecided("it counts as a repeat of a write whose outcome is forgotten");
                return Err(Failed { error, is_forgotten: true });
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
        // Checked first: after it has lost the leadership, or was started again, this node may still have appended an earlier copy.
        if !self.attempts.lock().take(&origin) {
            let repeated = || WriteResult::Undecided("this message may have come before".to_owned());
            return WriteReply { node_id, results: writes.iter().map(|_| repeated()).collect() };
        }
        if self.cluster.leadership() != Some((origin.term, self.cluster.peers.storage_id)) {
            return WriteReply { node_id, results: writes.iter().map(|_| WriteResult::NotLeader).collect() };
        }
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
        let mut results: Vec<WriteResult> = join_all(results).await;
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

/// The task's own part.
struct Batches {
    cluster: Arc<Cluster>,
    origin: Arc<Origin>,
    capacity: Arc<Capacity>,
    waiting: mpsc::Receiver<Pending>,
    bytes_max: usize,
}

/// The batches that have left, except for the patient ones.
#[derive(Default)]
struct BatchesInFlight {
    deliveries: FuturesUnordered<BoxFuture<'static, SentBatch>>,
    window: Window,
    round_trips: RoundTrips,
    /// The bytes that they may add to the store.
    growth: usize,
    /// Those with intents.
    resolving: usize,
    /// The term and the leader that were known when they left.
    leadership: Option<(u64, StorageId)>,
}

struct SentBatch {
    has_intents: bool,
    bytes: usize,
    growth: usize,
    at: Instant,
}

impl BatchesInFlight {
    fn settle(&mut self, batch: &SentBatch) {
        self.window.close(batch.bytes);
        self.round_trips.record(batch.at.elapsed());
        self.growth -= batch.growth;
        self.resolving -= usize::from(batch.has_intents);
    }

    /// Waits until a batch has ended, which may be a patient one. Some batch must be in flight.
    async fn settle_next(&mut self, patient: &mut FuturesUnordered<BoxFuture<'static, ()>>) {
        tokio::select! {
            biased;
            Some(ended) = self.deliveries.next() => self.settle(&ended),
            // One from before the election may hold a turn to append, which the others wait for.
            Some(()) = patient.next() => {}
        }
    }
}

impl Batches {
    async fn run(mut self) {
        let mut in_flight = BatchesInFlight::default();
        // The leader answers a message when all of its writes are done. One that asks for a quorum may wait until its time is over, and
        // must not keep others waiting.
        let mut patient: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
        let mut patient_waiting: Vec<Pending> = Vec::new();
        let mut last_batch_was_shared = false;
        loop {
            patient_waiting.retain(|pending| !pending.reply.is_closed());
            while !patient_waiting.is_empty() && patient.len() < PATIENT_BATCHES_IN_FLIGHT {
                let mut bytes = 0;
                let fits = |pending: &&Pending| {
                    let is_within = bytes < self.bytes_max;
                    bytes += pending.size_bytes();
                    is_within
                };
                let count = patient_waiting.iter().take(BATCH_WRITES_MAX).take_while(fits).count();
                let batch = patient_waiting.drain(..count).collect();
                patient.push(self.deliver(batch));
            }
            let is_leader = self.cluster.is_leader();
            // Without room, the state machine could forget an outcome that this node still waits for.
            let has_room = self.origin.has_room();
            // Behind a barrier, batches would wait for their turns one by one. In the queue their writes come to share an entry.
            let has_room = has_room && !(is_leader && in_flight.resolving > 0);
            let BatchesInFlight { deliveries, window, round_trips, .. } = &mut in_flight;
            let next_write = async {
                match is_leader {
                    // Links to near members send one message at a time, so a second entry would not be committed earlier: it would only
                    // split the same writes into more transactions.
                    true => window.slot(1, || self.cluster.round_trip()).await,
                    false => window.slot(BATCHES_IN_FLIGHT, || round_trips.shortest()).await,
                }
                self.waiting.recv().await
            };
            // One branch is always enabled: without a batch in flight no outcome is awaited, so there is room.
            tokio::select! {
                biased;
                Some(ended) = deliveries.next() => in_flight.settle(&ended),
                Some(()) = patient.next(), if !patient.is_empty() => {}
                first = next_write, if has_room => {
                    let Some(first) = first else { return };
                    self.wait_for_retries(&mut in_flight, &mut patient).await;
                    if last_batch_was_shared {
                        coalesce(|| self.waiting.len()).await;
                    }
                    let mut batch = self.fill(first);
                    last_batch_was_shared = batch.len() > 1;
                    // The leader waits for quorums when an entry is committed, outside of its batch.
                    if !self.cluster.is_leader() {
                        let is_patient = |pending: &mut Pending| pending.quorum.is_some();
                        patient_waiting.extend(batch.extract_if(.., is_patient));
                    }
                    if !batch.is_empty() {
                        self.send(batch, &mut in_flight, &mut patient).await;
                    }
                }
            }
        }
    }

    /// Waits for the batches that have lost their leader, or never had one. Each is retried on its own, so the
    /// next one could overtake them: a write that its client has given up would replace that client's next one.
    async fn wait_for_retries(
        &self,
        in_flight: &mut BatchesInFlight,
        patient: &mut FuturesUnordered<BoxFuture<'static, ()>>,
    ) {
        if in_flight.leadership.is_some() && in_flight.leadership == self.cluster.leadership() {
            return;
        }

        while !in_flight.deliveries.is_empty() {
            in_flight.settle_next(patient).await;
        }
        in_flight.leadership = self.cluster.leadership();
    }

    async fn send(
        &self,
        batch: Vec<Pending>,
        in_flight: &mut BatchesInFlight,
        patient: &mut FuturesUnordered<BoxFuture<'static, ()>>,
    ) {
        let bytes = batch.iter().map(Pending::size_bytes).sum();
        let growth = batch.iter().map(|pending| growth_max(&pending.action)).sum();
        // Near the limit, a batch is rehearsed on a store that must hold the batches before it.
        let may_overflow = |growth| !self.capacity.has_room_for(growth);
        while !in_flight.deliveries.is_empty()
            && self.cluster.is_leader()
            && may_overflow(in_flight.growth + growth)
        {
            in_flight.settle_next(patient).await;
        }
        in_flight.window.open(bytes);
        in_flight.growth += growth;
        let has_intents = batch.iter().any(Pending::is_intent);
        in_flight.resolving += usize::from(has_intents);
        let sent = SentBatch { has_intents, bytes, growth, at: Instant::now() };
        in_flight.deliveries.push(self.deliver(batch).map(|()| sent).boxed());
    }

    fn deliver(&self, batch: Vec<Pending>) -> BoxFuture<'static, ()> {
        Box::pin(deliver(self.cluster.clone(), self.origin.clone(), self.capacity.clone(), batch))
    }

    /// Takes the waiting writes, up to the limits.
    fn fill(&mut self, first: Pending) -> Vec<Pending> {
        let (mut bytes, mut batch) = (first.size_bytes(), vec![first]);
        while batch.len() < BATCH_WRITES_MAX
            && bytes < self.bytes_max
            && let Ok(next) = self.waiting.try_recv()
        {
            bytes += next.size_bytes();
            batch.push(next);
        }
        // A client whose time is over has been told that the outcome is unknown, so its write may be dropped.
        batch.retain(|pending| !pending.reply.is_closed());
        batch
    }
}

fn stopping() -> Failed {
    let message = "this node stops: nothing was stored, ask another one";
    WriteFailure::Refused(Unavailable::new(Reason::NoLeader, message)).into()
}

fn overloaded() -> Failed {
    let message = format!("{WRITE_QUEUE_MAX} writes wait already: nothing was stored, try again later");
    WriteFailure::Refused(Unavailable::new(Reason::Overloaded, message)).into()
}
