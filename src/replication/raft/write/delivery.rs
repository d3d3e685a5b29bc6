//! The delivery of a batch to the leader: it is sent again until every outcome is known or the time is over.
//!
//! ```text
//!            ┌──────────────── nobody leads, it was not appended, or the outcome is unknown ◀─┐
//!            ▼                                                                                │
//!  batch ─▶ who leads? ─ this node ─▶ one entry to openraft ─▶ committed, applied ─▶ outcomes
//!                      └ another ───▶ one message to it ─────▶ its response ───────▶ outcomes
//! ```

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use tokio::time::Instant;

use super::batch::{Attempted, InFlight, Pending, expire, fail_forwarded};
use super::capacity::Capacity;
use super::forwarding::{Calls, forward};
use super::origin::Origin;
use super::proposing::propose;
use crate::replication::outcome::WriteFailure;
use crate::replication::raft::cluster::{Cluster, LEADER_POLL_INTERVAL, Leader, poll_until};

/// The longest pause after an attempt with an unknown outcome, because each attempt may have appended an entry.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Delivers a batch to the leader, and gives every waiting write its outcome.
pub(super) async fn deliver(cluster: &Cluster, origin: &Origin, capacity: &Capacity, batch: Vec<Pending>) {
    // Identities are assigned before the first attempt, so that all attempts share them. A forwarded write has
    // one already. This node's own writes count as settled once `open` is dropped.
    let mut open = origin.open_batch(batch.iter().filter(|pending| pending.forwarded.is_none()).count());
    let mut batch = Vec::from_iter(batch.into_iter().map(|pending| {
        let id = pending.forwarded.map_or_else(|| open.next_id(), |(id, _)| id);
        InFlight { pending, id, is_unsure: false }
    }));

    let mut calls = Calls::new();
    let mut pause = LEADER_POLL_INTERVAL;
    let mut last_error = String::new();
    loop {
        // Late responses to earlier attempts come first, so that no write expires whose outcome has arrived.
        while let Some(Some(answered)) = calls.next().now_or_never() {
            batch = answered.take_outcomes(batch);
        }
        batch.retain(|write| write.pending.is_awaited());
        expire(&mut batch, &last_error);

        // A write that was forwarded again could go round in circles, so its origin must look for the leader.
        // `NotLeader` promises that this node has not appended it: `append_entry` has handed the others back.
        let leader = cluster.leader();
        if !leader.as_ref().is_some_and(|leader| leader.is_self) {
            fail_forwarded(&mut batch, || WriteFailure::NotLeader { leader: None });
        }
        if batch.is_empty() {
            return;
        }

        let leadership = leader.as_ref().map(Leader::leadership);
        let attempted = match leader {
            Some(leader) if leader.is_self => propose(cluster, origin, capacity, &leader, batch).await,
            Some(leader) => forward(cluster, origin, leader, batch, &mut calls).await,
            None => Attempted::nothing(batch),
        };

        // An attempt reorders its writes, and the next one needs them by sequence.
        batch = attempted.left;
        batch.sort_by_key(|write| write.id.sequence);
        if batch.is_empty() {
            return;
        }

        // An unknown outcome doubles the pause. A new leader ends it, and starts with the shortest one.
        pause = match attempted.unknown {
            Some(unknown) => {
                tracing::debug!(writes = batch.len(), unknown, "sent again: the outcome is unknown");
                last_error = unknown;
                (pause * 2).min(PAUSE_MAX)
            }
            None => LEADER_POLL_INTERVAL,
        };
        let resume_at = Instant::now() + pause;
        poll_until(|| Instant::now() >= resume_at || cluster.leadership() != leadership).await;
        if Instant::now() < resume_at {
            pause = LEADER_POLL_INTERVAL;
        }
    }
}
