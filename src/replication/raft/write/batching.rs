//! The task that collects waiting writes into batches, and decides when each may leave.
//!
//! A lone write leaves at once. While all slots are taken, further writes wait and leave together, so batches grow
//! with the load. Long links have more slots ([`Window`]).

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::batch::{BATCH_WRITES_MAX, Pending};
use super::capacity::{Capacity, growth_max};
use super::delivery::deliver;
use super::origin::Origin;
use crate::replication::flow::coalesce::coalesce;
use crate::replication::flow::window::{RoundTrips, Window};
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::types::StorageId;

/// Batches that a follower has in flight to a near leader at a time.
const BATCHES_IN_FLIGHT: usize = 2;
/// Messages in flight at a time with writes that ask for a quorum of their own.
const PATIENT_BATCHES_IN_FLIGHT: usize = 8;

/// The state of the task.
pub(super) struct Batches<'a> {
    pub cluster: &'a Cluster,
    pub origin: &'a Origin,
    pub capacity: &'a Capacity,
    pub waiting: mpsc::Receiver<Pending>,
    pub in_flight: BatchesInFlight<'a>,
}

/// The writes that have left the queue.
///
/// A leader responds to a message when all of its writes are done. A write that asks for a quorum may take all of its
/// time, so a follower sends it in a *patient* batch, which takes no slot and holds up no other.
#[derive(Default)]
pub(super) struct BatchesInFlight<'a> {
    patient: FuturesUnordered<BoxFuture<'a, ()>>,
    patient_waiting: VecDeque<Pending>,
    /// The other batches, which all further fields are about.
    deliveries: FuturesUnordered<BoxFuture<'a, SentBatch>>,
    window: Window,
    round_trips: RoundTrips,
    /// The bytes that they may add to the store.
    growth: usize,
    /// The number of those with intents.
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

impl Batches<'_> {
    /// Sends a batch whenever a write waits and a slot is free, and drives those in flight meanwhile.
    pub(super) async fn run(mut self) {
        let mut is_busy = false;
        loop {
            self.send_patient();

            // The state machine remembers only so many outcomes of one origin. And nothing else is appended while
            // intents are resolved, so later writes had better wait in the queue, where they come to share an entry.
            let is_leader = self.cluster.is_leader();
            let may_send = self.origin.has_room() && !(is_leader && self.in_flight.resolving > 0);

            // Links to near members send one message at a time, so a leader's second entry would not be committed
            // earlier: it would only split the same writes into more fsyncs.
            let BatchesInFlight { deliveries, patient, window, round_trips, .. } = &mut self.in_flight;
            let next_write = async {
                if is_leader {
                    window.slot(1, || self.cluster.round_trip()).await;
                } else {
                    window.slot(BATCHES_IN_FLIGHT, || round_trips.shortest()).await;
                }
                self.waiting.recv().await
            };

            // One branch is always enabled: without a batch in flight no outcome is awaited, so one may be sent.
            let first = tokio::select! {
                biased;
                Some(ended) = deliveries.next() => {
                    self.in_flight.settle(&ended);
                    continue;
                }
                Some(()) = patient.next() => continue,
                first = next_write, if may_send => first,
            };
            let Some(first) = first else { return };

            // All waits come before the batch is filled, so that it takes what has arrived meanwhile.
            self.wait_for_retries().await;
            if is_busy {
                coalesce(|| self.waiting.len()).await;
            }
            let mut batch = fill(self.cluster, first, || self.waiting.try_recv().ok());
            is_busy = batch.len() > 1;

            // A leader needs no patient batches: it waits for a quorum after the commit, outside of the batch.
            if !self.cluster.is_leader() {
                let is_patient = |pending: &mut Pending| pending.quorum.is_some();
                self.in_flight.patient_waiting.extend(batch.extract_if(.., is_patient));
            }
            if !batch.is_empty() {
                self.send(batch).await;
            }
        }
    }

    /// Waits for the batches that have lost their leader, or never had one. Each is retried on its own, so the
    /// next one could overtake them: a write that its client has given up would replace that client's next one.
    async fn wait_for_retries(&mut self) {
        let in_flight = &mut self.in_flight;
        if in_flight.leadership.is_some() && in_flight.leadership == self.cluster.leadership() {
            return;
        }

        while !in_flight.deliveries.is_empty() {
            in_flight.settle_next().await;
        }
        in_flight.leadership = self.cluster.leadership();
    }

    async fn send(&mut self, batch: Vec<Pending>) {
        // Near MAX_STORE_BYTES, a batch is checked against a store that must hold the batches before it.
        let growth = batch.iter().map(|pending| growth_max(&pending.action)).sum();
        while !self.in_flight.deliveries.is_empty()
            && self.cluster.is_leader()
            && !self.capacity.has_room_for(self.in_flight.growth + growth)
        {
            self.in_flight.settle_next().await;
        }

        let bytes = batch.iter().map(Pending::size_bytes).sum();
        let has_intents = batch.iter().any(Pending::is_intent);
        let sent = SentBatch { has_intents, bytes, growth, at: Instant::now() };
        self.in_flight.window.open(bytes);
        self.in_flight.growth += growth;
        self.in_flight.resolving += usize::from(has_intents);
        self.in_flight
            .deliveries
            .push(deliver(self.cluster, self.origin, self.capacity, batch).map(|()| sent).boxed());
    }

    fn send_patient(&mut self) {
        self.in_flight.patient_waiting.retain(Pending::is_awaited);
        while self.in_flight.patient.len() < PATIENT_BATCHES_IN_FLIGHT
            && let Some(first) = self.in_flight.patient_waiting.pop_front()
        {
            let batch = fill(self.cluster, first, || self.in_flight.patient_waiting.pop_front());
            self.in_flight.patient.push(deliver(self.cluster, self.origin, self.capacity, batch).boxed());
        }
    }
}

/// Takes as many writes as one batch may have.
fn fill(cluster: &Cluster, first: Pending, mut take: impl FnMut() -> Option<Pending>) -> Vec<Pending> {
    let mut bytes = first.size_bytes();
    let mut batch = vec![first];
    while batch.len() < BATCH_WRITES_MAX
        && bytes < cluster.settings.limits.batch_max_bytes
        && let Some(next) = take()
    {
        bytes += next.size_bytes();
        batch.push(next);
    }

    batch.retain(Pending::is_awaited);
    batch
}

impl BatchesInFlight<'_> {
    fn settle(&mut self, batch: &SentBatch) {
        self.window.close(batch.bytes);
        self.round_trips.record(batch.at.elapsed());
        self.growth -= batch.growth;
        self.resolving -= usize::from(batch.has_intents);
    }

    /// Waits until a batch has ended, which may be a patient one. Some batch must be in flight.
    async fn settle_next(&mut self) {
        tokio::select! {
            biased;
            Some(ended) = self.deliveries.next() => self.settle(&ended),
            // One from before the election may hold a turn to append, which the others wait for.
            Some(()) = self.patient.next() => {}
        }
    }
}
