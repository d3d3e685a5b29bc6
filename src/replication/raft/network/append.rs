//! One append or heartbeat to a member: its size and its timeout, and what its response says about that member.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RPCError;
use openraft::raft;
use tokio::time::Instant;

use super::heartbeat::{HeartbeatResult, Heartbeats};
use super::lease::Heartbeat;
use super::peers::Peers;
use super::problems::MessageKind;
use super::samples::AppendAck;
use super::{MemberLink, MetricsSlot, check_addressee, rpc_error};
use crate::replication::flow::window::{is_distant, overlapping_timeout};
use crate::replication::outcome::millis;
use crate::replication::raft::format::rpc::{AppendEntriesRequest, AppendEntriesResponse};
use crate::replication::raft::storage::log::limited;
use crate::replication::raft::types::{LogId, StorageId, Types, Vote};
use crate::wire::{PeerError, PeerPath};

/// An append that has ended.
pub(super) struct Exchange {
    /// `None` if a muted leader has held it back.
    result: Option<Result<AppendEntriesResponse, PeerError>>,
    vote: Vote,
    prev: Option<LogId>,
    /// The last entry that was sent.
    last: Option<LogId>,
    /// The entries that openraft handed out, and those that were sent.
    count: usize,
    sent: usize,
    committed: u64,
    /// What the member had acknowledged before.
    acknowledged: Option<LogId>,
    size: usize,
    allowed: Duration,
    sent_at: Instant,
    ended_at: Instant,
}

/// The error of a heartbeat or append that a muted leader holds back ([`super::mute`]).
fn held_back() -> PeerError {
    PeerError::NotSent("no majority responds to this leader".into())
}

/// Returns true if this node knows a later term, or has stopped.
fn has_ended(metrics: &MetricsSlot, term: u64) -> bool {
    metrics.get().is_some_and(|metrics| {
        let metrics = metrics.borrow_watched();
        metrics.current_term > term || metrics.running_state.is_err()
    })
}

/// Sends a heartbeat. Its response acknowledges no entries, because a member responds before its log is synced.
pub(super) async fn send_heartbeat(
    heartbeats: &mut Heartbeats,
    peers: &Arc<Peers>,
    metrics: &MetricsSlot,
    (to, url): (StorageId, &str),
    append: AppendEntriesRequest,
) -> HeartbeatResult {
    let (term, committed) = (append.vote.leader_id.term, append.leader_commit.map_or(0, |id| id.index));
    // The member has synced this already, so it must still hold it when the message arrives.
    let acknowledged = peers.acknowledged(to, append.vote);
    let last_round = AtomicU64::new(peers.confirmations.round());
    let post = || {
        let (peers, url, round) = (peers.clone(), url.to_owned(), peers.confirmations.round());
        let heartbeat = Heartbeat { append: append.clone(), lease_ms: Some(millis(peers.lease.duration)) };
        last_round.store(round, Ordering::Relaxed);
        let has_ended = has_ended(metrics, term);
        async move {
            // Checked for each copy: they are sent for as long as a response is missing, and put off elections.
            if has_ended {
                return Err(PeerError::NotSent("this node no longer leads".into()));
            }
            if peers.is_muted_in(term) {
                return Err(held_back());
            }
            let (path, timeout, sent_at) = (PeerPath::RaftHeartbeat, peers.rpc_timeout, Instant::now());
            let reply = peers.send_timed(to, &url, path, heartbeat, acknowledged, |_| timeout).await;
            let result = reply.map(|reply| peers.lease.record(to, (term, sent_at), reply));
            peers.problems.record(to, MessageKind::Contact, &result, timeout);
            peers.confirmations.record(to, (term, round), &result);
            result
        }
        .boxed()
    };
    let answered = |took| {
        peers.note_answer(to, took);
        let answered_at = Instant::now();
        // A late answer may belong to an earlier heartbeat, which knew of less.
        peers
            .rows
            .answered(to, AppendAck { through: 0, committed, sent_at: answered_at - took, answered_at });
    };
    let read_waits = || async {
        match is_distant(peers.round_trip(to)) {
            true => peers.confirmations.begun_after(last_round.load(Ordering::Relaxed)).await,
            false => pending().await,
        }
    };
    heartbeats.send(post, answered, read_waits).await
}

impl MemberLink {
    /// Returns the exchange of an append, and whether it carries all of its entries. `ahead`: it overlaps others with that many bytes.
    pub(super) fn begin(
        &self,
        mut rpc: AppendEntriesRequest,
        ahead: Option<usize>,
    ) -> (BoxFuture<'static, Exchange>, bool) {
        let (peers, to, url, pace) = (self.peers.clone(), self.to, self.url.clone(), self.pace);
        let (is_refused, count, now) = (self.is_refused, rpc.entries.len(), Instant::now());
        // The log has limited them to `BATCH_MAX_BYTES`, but this link may be too slow for messages of that size.
        rpc.entries = limited(rpc.entries, if is_refused { 0 } else { pace.batch_bytes() });
        let answer = match ahead {
            Some(_) => overlapping_timeout(self.append_timeout, peers.round_trip(to)),
            None => self.append_timeout,
        };
        let mut exchange = Exchange {
            result: None,
            vote: rpc.vote,
            prev: rpc.prev_log_id,
            last: rpc.entries.last().map(|entry| entry.log_id),
            count,
            sent: rpc.entries.len(),
            committed: rpc.leader_commit.map_or(0, |committed| committed.index),
            // The member has synced this already, so it must still hold it when the message arrives.
            acknowledged: peers.acknowledged(to, rpc.vote),
            size: 0,
            allowed: answer,
            sent_at: now,
            ended_at: now,
        };
        let is_whole = exchange.sent == count;
        let exchange = async move {
            let (term, round) = (rpc.vote.leader_id.term, peers.confirmations.round());
            if peers.is_muted_in(term) {
                return exchange;
            }
            if count > 0 {
                peers.problems.sends_entries(to, term);
            }
            let acknowledged = exchange.acknowledged;
            let time_for = |bytes| {
                // After the greeting, if there is one.
                (exchange.sent_at, exchange.size) = (Instant::now(), bytes);
                exchange.allowed = pace.timeout(answer, bytes + ahead.unwrap_or(0));
                exchange.allowed
            };
            let result = async {
                if is_refused {
                    check_addressee(&peers, to, &url).await?;
                }
                peers.send_timed(to, &url, PeerPath::RaftAppend, rpc, acknowledged, time_for).await
            }
            .await;
            peers.confirmations.record(to, (term, round), &result);
            Exchange { result: Some(result), ended_at: Instant::now(), ..exchange }
        };
        (exchange.boxed(), is_whole)
    }

    /// Records what an exchange has shown, and returns its result for openraft.
    pub(super) fn finish(
        &mut self,
        exchange: Exchange,
    ) -> Result<raft::AppendResult<Types>, RPCError<Types>> {
        let Exchange { vote, prev, last, count, sent, size, allowed, sent_at, ended_at, .. } = exchange;
        let result = exchange.result.ok_or_else(|| rpc_error(held_back()))?;
        self.is_refused = matches!(result, Err(PeerError::Refused(_) | PeerError::NotThePeer(_)));
        match &result {
            Ok(_) => self.pace.answered(size, ended_at - sent_at),
            // If the connection broke earlier, the size was not the reason.
            Err(PeerError::NoResponse(_)) if ended_at - sent_at >= allowed => {
                self.pace.timed_out(sent, size, allowed);
            }
            Err(_) => {}
        }
        let through = match &result {
            // Without entries, a success confirms `prev`: openraft answers once that entry is synced.
            Ok(AppendEntriesResponse::Success) => last.or(prev),
            Ok(AppendEntriesResponse::PartialSuccess(through)) => *through,
            _ => None,
        };
        // A member whose disk hangs may still confirm entries that it had before, which does not show that it accepts new ones.
        let is_contact = match &result {
            Ok(AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_)) => false,
            Ok(AppendEntriesResponse::Success) if last.is_some() => false,
            Ok(_) => through <= exchange.acknowledged,
            Err(_) => count == 0,
        };
        let kind = if is_contact { MessageKind::Contact } else { MessageKind::Entries };
        // An append outlives its stream, and may time out after that of a new term or address has succeeded.
        if result.is_ok() || !self.peers.problems.has_accepted_since(self.to, sent_at) {
            self.peers.problems.record(self.to, kind, &result, self.peers.rpc_timeout);
        }
        if let Some(through) = through {
            self.peers.acknowledge(self.to, vote, through);
            let committed = exchange.committed;
            let answered = AppendAck { through: through.index, committed, sent_at, answered_at: ended_at };
            self.peers.rows.answered(self.to, answered);
        }
        // Entries behind `last` that were left out follow in the next message.
        result.and_then(|response| response.into_result(prev, last)).map_err(rpc_error)
    }
}
