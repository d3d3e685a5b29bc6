//! The delivery of a batch of writes to the leader: it is sent again until every outcome is known or the time is over.
//!
//! ```text
//!            ┌──────────────── nobody leads, it was not appended, or the outcome is unknown ◀─┐
//!            ▼                                                                                   │
//!  batch ─▶ who leads? ─ this node ─▶ one entry to openraft ─▶ committed, applied ─▶ outcomes
//!                      └ another ───▶ one message to it ─────▶ its answer ─────────▶ outcomes
//! ```
//!
//! A batch without an answer is sent again as soon as another leader is known, or the one it went to does not answer
//! for too long, so that a leader that was killed or frozen costs no more than the election. Each write keeps its identity
//! from attempt to attempt, and the state machine applies it once (`types/dedup.rs`). A write that may have been appended is
//! never reported as refused: if its outcome is not learnt in time, it is unknown.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::StreamExt;
use tokio::time::{Instant, sleep};

use super::batch::{Attempted, InFlight, Pending, expire};
use super::capacity::Capacity;
use super::features::fit_for_leader;
use super::forwarding::{Calls, forward};
use super::origin::Origin;
use super::proposing::propose;
use crate::replication::outcome::WriteFailure;
use crate::replication::raft::cluster::{Cluster, LEADER_POLL_INTERVAL, Leader};
use crate::replication::raft::types::WriteId;

/// The longest pause after an attempt with an unknown outcome, because each attempt may have appended an entry.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Delivers a batch to the leader, and gives every waiting write its outcome.
pub(crate) async fn deliver(
    cluster: Arc<Cluster>,
    origin: Arc<Origin>,
    capacity: Arc<Capacity>,
    batch: Vec<Pending>,
) {
    let own = batch.iter().filter(|pending| pending.forwarded.is_none()).count();
    // This value must live until the function returns: once it is dropped, the state machine may forget the outcomes.
    let open = origin.open_batch(own);
    let mut sequences = open.first..;
    let mut batch: Vec<InFlight> = batch
        .into_iter()
        .filter_map(|pending| {
            let (id, settled) = match pending.forwarded {
                // A forwarded write keeps its identity. Under a new one, the state machine would not recognize a repeat.
                Some(forwarded) => forwarded,
                None => {
                    let (origin, start) = (origin.storage_id(), origin.start());
                    (WriteId { origin, start, sequence: sequences.next()? }, 0)
                }
            };
            Some(InFlight { pending, id, settled, is_unsure: false })
        })
        .collect();
    let (mut pause, mut why) = (LEADER_POLL_INTERVAL, String::new());
    let mut calls = Calls::new();
    loop {
        // An answer to an earlier attempt that comes late is an outcome like any other.
        while let Some(Some(answered)) = calls.next().now_or_never() {
            batch = answered.take_outcomes(batch);
        }
        // The time of each client ends separately. The batch is abandoned with the last of them.
        batch.retain(|write| !write.pending.reply.is_closed());
        batch = expire(batch, &why);
        let leader = cluster.leader();
        if !leader.as_ref().is_some_and(|leader| leader.is_self) {
            // A forwarded write is not forwarded again, because it could go round in circles. The node that forwarded
            // it looks for the leader again.
            let (forwarded, own) =
                batch.into_iter().partition::<Vec<_>, _>(|write| write.pending.forwarded.is_some());
            // `NotLeader` promises that nothing was done. That is true here, because `abandon` has answered every forwarded write
            // that may have been appended.
            forwarded.into_iter().for_each(|write| write.fail(WriteFailure::NotLeader { leader: None }));
            batch = own;
        }
        if batch.is_empty() {
            return;
        }
        let leadership = leader.as_ref().map(Leader::leadership);
        let attempted = match leader {
            Some(leader) if leader.is_self => propose(&cluster, &origin, &capacity, &leader, batch).await,
            Some(leader) => {
                let (fit, held) = fit_for_leader(&cluster, &leader.url, batch).await;
                let mut attempted = match fit.is_empty() {
                    true => Attempted::nothing(fit),
                    false => forward(&cluster, &origin, leader, fit, &mut calls).await,
                };
                if !held.is_empty() {
                    attempted.left.extend(held);
                    attempted.left.sort_unstable_by_key(|write| write.id.sequence);
                }
                attempted
            }
            None => Attempted::nothing(batch),
        };
        batch = attempted.left;
        if batch.is_empty() {
            return;
        }
        pause = match attempted.unknown {
            Some(unknown) => {
                tracing::debug!(writes = batch.len(), unknown, "sent again: the outcome is unknown");
                why = unknown;
                (pause * 2).min(PAUSE_MAX)
            }
            None => LEADER_POLL_INTERVAL,
        };
        // Another leader is asked at once.
        let resume_at = Instant::now() + pause;
        loop {
            sleep(LEADER_POLL_INTERVAL).await;
            if Instant::now() >= resume_at {
                break;
            }
            if cluster.leadership() != leadership {
                pause = LEADER_POLL_INTERVAL;
                break;
            }
        }
    }
}
