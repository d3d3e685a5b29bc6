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

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::StreamExt;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::{Instant, sleep, timeout_at};

use super::batch::{Attempted, Delivered, InFlight, Pending, expire, refuse, undecided};
use super::capacity::Capacity;
use super::features::{enable_for, fit_for_leader};
use super::forwarding::{Calls, forward};
use super::origin::Origin;
use super::resolution::{Resolver, append};
use super::sampling::record_rows;
use crate::replication::outcome::{Unavailable, WriteFailure};
use crate::replication::raft::cluster::{Cluster, LEADER_POLL_INTERVAL, Leader, poll_until};
use crate::replication::raft::types::{Command, Identified, LogId, WriteId};
use crate::replication::reason::Reason;

/// The longest pause after an attempt with an unknown outcome, because each attempt may have appended an entry.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Delivers a batch to the leader, and gives every waiting write its outcome.
pub(crate) async fn deliver(
    cluster: Arc<Cluster>,
    origin: Arc<Origin>,
    capacity: Arc<Capacity>,
    resolver: Arc<Resolver>,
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
            Some(leader) if leader.is_self => {
                if batch.iter().any(|write| write.pending.proposal.is_unresolved()) {
                    Box::pin(propose_resolved(&cluster, &origin, &capacity, &resolver, &leader, batch)).await
                } else {
                    let _turn = resolver.shared_turn().await;
                    propose(&cluster, &origin, &capacity, &leader, None, batch).await
                }
            }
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

/// Appends a batch with writes that must be resolved. Each of those is an entry of its own, because it may fill a message, and depends on
/// the one before it.
async fn propose_resolved(
    cluster: &Cluster,
    origin: &Origin,
    capacity: &Capacity,
    resolver: &Resolver,
    leader: &Leader,
    batch: Vec<InFlight>,
) -> Attempted {
    if let Err(refusal) = cluster.check_quorum() {
        return refuse_all(batch, &refusal);
    }
    let (unresolved, ordinary): (Vec<_>, Vec<_>) =
        batch.into_iter().partition(|write| write.pending.proposal.is_unresolved());
    let mut attempted = {
        let _turn = resolver.shared_turn().await;
        propose(cluster, origin, capacity, leader, None, ordinary).await
    };
    let deadline = unresolved.iter().map(|write| write.pending.deadline).max().unwrap_or_else(Instant::now);
    let mut barrier = resolver.barrier(cluster, leader, deadline).await;
    for mut write in unresolved.into_iter().filter(|write| !write.pending.reply.is_closed()) {
        let Some(held) = &barrier else {
            attempted.left.push(write);
            continue;
        };
        let request = match held.resolve(cluster, &write.pending.proposal) {
            Ok(resolved) => std::mem::replace(&mut write.pending.proposal, resolved),
            Err(error) => {
                attempted.left.extend(refuse(write, error));
                continue;
            }
        };
        let Attempted { left, unknown } =
            propose(cluster, origin, capacity, leader, Some(held.log_id), vec![write]).await;
        for mut write in left {
            // The next attempt meets another state.
            write.pending.proposal = request.clone();
            attempted.left.push(write);
        }
        if unknown.is_some() {
            // The log may hold an entry that the store does not show.
            (barrier, attempted.unknown) = (None, unknown);
        }
    }
    attempted
}

fn refuse_all(batch: Vec<InFlight>, refusal: &Unavailable) -> Attempted {
    let refused = |write| refuse(write, WriteFailure::Refused(refusal.clone()));
    Attempted::nothing(batch.into_iter().filter_map(refused).collect())
}

/// Appends a batch as the leader, in the term of `barrier` if there is one. Returns the writes without a known outcome.
async fn propose(
    cluster: &Cluster,
    origin: &Origin,
    capacity: &Capacity,
    leader: &Leader,
    barrier: Option<LogId>,
    batch: Vec<InFlight>,
) -> Attempted {
    if let Err(refusal) = cluster.check_quorum() {
        return refuse_all(batch, &refusal);
    }
    let (batch, mut left) = capacity.admit(cluster, batch).await;
    // A quorum that cannot be reached is refused before anything is stored.
    let mut admitted = Vec::with_capacity(batch.len());
    let (mut quorums, up) = (Vec::with_capacity(batch.len()), OnceCell::new());
    for write in batch {
        let enabled = enable_for(cluster, &write.pending.proposal);
        match enabled.and_then(|()| cluster.admit(write.pending.quorum, &up)) {
            // The state machine would drop it.
            Ok(_) if !cluster.is_member(write.id.origin) => {
                left.extend(refuse(write, WriteFailure::Refused(no_member())));
            }
            Ok(quorum) => {
                admitted.push(write);
                quorums.push(quorum);
            }
            Err(error) => left.extend(refuse(write, error)),
        }
    }
    // One entry carries all of them, so the longest deadline counts. Each caller ends its own wait in time.
    let Some(deadline) = admitted.iter().map(|write| write.pending.deadline).max() else {
        return Attempted::nothing(left);
    };
    // Informs the state machine which outcomes nobody will ask for any more, so that it may forget them.
    let settled = origin.settled();
    let command = Command::identified(admitted.iter().map(|write| Identified {
        proposal: write.pending.proposal.clone(),
        id: write.id,
        settled: if write.pending.forwarded.is_some() { write.settled } else { settled },
    }));
    let proposed_at = Instant::now();
    let written = tokio::select! {
        biased;
        // Polled first, so that an outcome that has arrived is not reported as unknown.
        written = timeout_at(deadline, append(cluster, command, barrier)) => written,
        // After the leadership is lost, openraft answers only when the entry is committed or discarded, which may take long.
        () = poll_until(|| !cluster.leads_in(leader.term)) => {
            return abandon(left, admitted, "this node is no longer the leader".to_owned());
        }
    };
    match written {
        Ok(Ok(response)) => {
            let index = response.log_id.index;
            assert_eq!(
                response.data.0.len(),
                admitted.len(),
                "R51: an entry has another number of outcomes than of writes"
            );
            let counted = cluster.peers.rows.observer().counted();
            counted.batches.record(admitted.len());
            counted.commits.record(proposed_at.elapsed());
            record_rows(cluster, index, &admitted, &quorums, &response.data.0);
            for ((write, quorum), outcome) in admitted.into_iter().zip(quorums).zip(response.data.0) {
                write.reply(Ok(Delivered::Applied { index, outcome, quorum }));
            }
            Attempted::nothing(left)
        }
        // Rejected before it was appended.
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
            left.extend(admitted);
            Attempted::nothing(left)
        }
        Ok(Err(error)) => abandon(left, admitted, error.to_string()),
        Err(_) => abandon(left, admitted, "it was not committed in time".to_owned()),
    }
}

/// The outcome of the writes that were given to openraft is unknown. This node's own ones, and `left`, are sent again;
/// the others are sent again by the node that took them.
fn abandon(mut left: Vec<InFlight>, admitted: Vec<InFlight>, why: String) -> Attempted {
    let (forwarded, own) =
        admitted.into_iter().partition::<Vec<_>, _>(|write| write.pending.forwarded.is_some());
    forwarded.into_iter().for_each(|write| write.fail(undecided(&why)));
    let own = Attempted::unknown(own, why);
    left.extend(own.left);
    Attempted { left, unknown: own.unknown }
}

fn no_member() -> Unavailable {
    Unavailable::new(
        Reason::Removed,
        "the node that took the write is no member of the cluster: nothing was stored; ask another node",
    )
}
