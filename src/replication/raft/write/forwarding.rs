//! Forwards a batch from a follower to the leader. Earlier calls stay open when it is sent again ([`Calls`]), because a
//! late answer is as good as one to a later call.

use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep};

use super::arrival::Arrival;
use super::batch::{Attempted, InFlight, Pending, last_deadline};
use super::origin::Origin;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::{WriteFailure, millis};
use crate::replication::raft::cluster::{Cluster, Leader, poll_until};
use crate::replication::raft::network::forwarded::{ForwardedAction, ForwardedBatch};
use crate::replication::raft::network::message::{WriteReply, WriteResult};
use crate::wire::{PeerError, PeerPath, Refusal, RefusalReason};

/// The part of a write's time that a forwarding node reserves for the leader's answer, at most. The leader then answers
/// in time with what it knows of the write.
const FORWARD_REPLY_RESERVE_MAX: Duration = Duration::from_millis(50);

/// Bytes a second that a slow link is expected to carry: a batch gets the time for its transfer on top, so that it is not
/// sent again while it is still on its way.
const SLOW_LINK_BYTES_PER_SECOND: u64 = 500_000;

/// The calls of one batch to leaders that have not been answered yet.
pub(crate) type Calls = FuturesUnordered<BoxFuture<'static, Answered>>;

/// The answer to a call.
pub(crate) struct Answered {
    /// The number of the call's message.
    attempt: u64,
    /// The sequences of the writes that were sent, in ascending order.
    sent: Vec<u64>,
    reply: Result<WriteReply, PeerError>,
}

impl Answered {
    /// Pairs each write of the batch, which must be in ascending order, with its result, if it was sent with this call.
    fn assign(
        sent: Vec<u64>,
        results: Vec<WriteResult>,
        batch: Vec<InFlight>,
    ) -> Vec<(InFlight, Option<WriteResult>)> {
        let mut results = sent.into_iter().zip(results).peekable();
        let find = |write: InFlight| {
            while results.next_if(|(sequence, _)| *sequence < write.id.sequence).is_some() {}
            let result = results.next_if(|(sequence, _)| *sequence == write.id.sequence);
            (write, result.map(|(_, result)| result))
        };
        batch.into_iter().map(find).collect()
    }

    /// Takes the outcomes from a late response. Its rejections do not count, because another attempt may be stored.
    pub(crate) fn take_outcomes(self, batch: Vec<InFlight>) -> Vec<InFlight> {
        let Ok(WriteReply { node_id, results }) = self.reply else { return batch };
        let mut left = Vec::new();
        for (write, result) in Answered::assign(self.sent, results, batch) {
            match result.filter(WriteResult::is_outcome) {
                Some(outcome) => write.conclude(outcome, &node_id),
                None => left.push(write),
            }
        }
        left
    }
}

/// Sends a batch to the leader. Returns what has no known outcome.
pub(super) async fn forward(
    cluster: &Cluster,
    origin: &Origin,
    leader: Leader,
    batch: Vec<InFlight>,
    calls: &mut Calls,
) -> Attempted {
    let Some(deadline) = last_deadline(&batch) else { return Attempted::default() };
    let remaining = deadline - Instant::now();

    // At most a quarter is reserved: shortly before the deadline, the full reserve would leave the leader no time.
    let request = ForwardedBatch {
        writes: encode(&batch),
        time_limit_ms: millis(remaining.saturating_sub(FORWARD_REPLY_RESERVE_MAX.min(remaining / 4))),
        origin: origin.next_message(leader.term),
    };
    let attempt = request.origin.attempt;
    let sent = Vec::from_iter(batch.iter().map(|write| write.id.sequence));
    assert!(sent.is_sorted(), "R16: results would be given to other writes");

    // The call outlives this attempt, because its response may come while the next one is in flight.
    let peers = cluster.peers.clone();
    let url = leader.url.clone();
    calls.push(Box::pin(async move {
        let reply = peers.send(leader.storage_id, &url, PeerPath::RaftWrite, request, remaining).await;
        Answered { attempt, sent, reply }
    }));

    await_response(cluster, &leader, batch, calls, attempt, remaining).await
}

/// The writes as a message has them. A sequence is left out if it follows the one before.
fn encode(batch: &[InFlight]) -> Vec<ForwardedAction> {
    let mut expected = None;
    Vec::from_iter(batch.iter().map(|write| {
        let sequence = Some(write.id.sequence).filter(|sequence| expected != Some(*sequence));
        expected = Some(write.id.sequence + 1);

        let Pending { action, quorum, trace, arrival, late_since, .. } = &write.pending;
        ForwardedAction {
            quorum: *quorum,
            sequence,
            traceparent: trace.clone(),
            late_since: arrival.and_then(Arrival::late_since).into_iter().chain(*late_since).min(),
            ..ForwardedAction::new(action)
        }
    }))
}

/// Waits for the response to `attempt`. Without one, the outcomes are unknown, so [`deliver`](super::delivery::deliver)
/// sends the writes again.
async fn await_response(
    cluster: &Cluster,
    leader: &Leader,
    mut batch: Vec<InFlight>,
    calls: &mut Calls,
    attempt: u64,
    remaining: Duration,
) -> Attempted {
    // A lost response must leave time for another attempt. Much sooner, `leader_doubted` has the leader probed.
    let bytes: usize = batch.iter().map(|write| write.pending.size_bytes()).sum();
    let transfer = Duration::from_millis(bytes as u64 * 1_000 / SLOW_LINK_BYTES_PER_SECOND);
    let repeat_after = (remaining / 2).max(cluster.peers.rpc_timeout) + transfer;
    let mut is_late = pin!(async {
        let doubt_after = cluster.peers.rpc_timeout / 4;
        sleep(doubt_after).await;
        cluster.leader_doubted.notify_one();
        sleep(repeat_after - doubt_after).await;
    });

    // The connection to a frozen leader stays open, so a new leader may be the first sign that no response will come.
    let mut is_replaced = pin!(poll_until(|| cluster.leadership() != Some(leader.leadership())));

    // Responses are polled first, so that an outcome that has arrived is not reported as unknown.
    let why = loop {
        let answered = tokio::select! {
            biased;
            Some(answered) = calls.next() => answered,
            () = &mut is_replaced => break format!("{} did not respond while it led", leader.node_id),
            () = &mut is_late => break format!("the leader at {} did not respond in time", leader.url),
        };

        if answered.reply.is_err() {
            cluster.leader_doubted.notify_one();
        }
        if answered.attempt == attempt {
            return take_answer(answered, batch, &leader.url);
        }

        batch = answered.take_outcomes(batch);
        if batch.is_empty() {
            return Attempted::default();
        }
    };
    Attempted::unknown(batch, why)
}

/// Takes the answer to the last call.
fn take_answer(Answered { sent, reply, .. }: Answered, batch: Vec<InFlight>, url: &str) -> Attempted {
    match reply {
        Ok(WriteReply { node_id, results }) if results.len() == sent.len() => {
            take_results(Answered::assign(sent, results, batch), &node_id)
        }
        Ok(_) => Attempted::unknown(batch, "the leader's response could not be parsed".to_owned()),
        // It never got the message.
        Err(PeerError::NotSent(_)) => Attempted::nothing(batch),
        Err(PeerError::Refused(conflict)) if conflict.is_version_conflict() => {
            let message = format!("nothing was stored: {}", conflict.message);
            let error = WriteFailure::Refused(Unavailable::new(Reason::NoLeader, message));
            let mut attempted = Attempted::default();
            batch.into_iter().for_each(|write| attempted.refuse(write, error.clone()));
            attempted
        }
        // A proxy may have sent the message twice. These reasons hold for every copy, but with another one, the
        // leader may have carried out the first.
        Err(PeerError::Refused(Refusal {
            reason: RefusalReason::InvalidRequest | RefusalReason::Unauthorized,
            ..
        })) => Attempted::nothing(batch),
        Err(error) => Attempted::unknown(batch, format!("the leader at {url} did not respond: {error}")),
    }
}

/// Takes the leader's answer for each write.
fn take_results(results: Vec<(InFlight, Option<WriteResult>)>, node_id: &str) -> Attempted {
    let mut attempted = Attempted::default();
    for (mut write, result) in results {
        match result {
            None | Some(WriteResult::NotLeader) => attempted.left.push(write),
            Some(WriteResult::Undecided(why)) => {
                write.is_unsure = true;
                attempted.left.push(write);
                attempted.unknown = Some(why);
            }
            Some(result @ (WriteResult::Refused { .. } | WriteResult::Invalid(_))) => {
                if let Err(error) = result.into_result(node_id) {
                    attempted.refuse(write, error);
                }
            }
            // This includes `Forgotten`: the outcome is lost, and another attempt would get the same answer.
            Some(result) => write.conclude(result, node_id),
        }
    }
    attempted
}
