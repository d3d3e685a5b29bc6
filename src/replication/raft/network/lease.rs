//! What a leader's lease needs beyond openraft, so that `consistency=lease` can rely on it.
//!
//! A voter that responds to its leader promises to help elect no other for `ELECTION_TIMEOUT_MAX`, and after a
//! restart it begins that time anew. The leader counts from the earlier moment at which it sent the message, and
//! serves reads only while a majority is bound. Every election needs one of that majority. So a read can be stale
//! only if a voter votes within its promise, which it does in four cases:
//!
//! - **The candidate is that leader.** openraft ends its leadership, and fails its waiting reads, before it asks
//!   for a vote. A restarted leader does not lead either. If it wins, its new term begins without a lease.
//! - **The leader transfers the leadership** ([`Lease::release`]). It has stopped serving reads before it says so,
//!   and never resumes in that term, even if the transfer fails.
//! - **The vote is marked as a transfer,** but the leader has not said so. That is a `takeover`, or its message was
//!   lost. The voter keeps its promise first: [`Lease::outlast`].
//! - **The voter has a shorter timeout** than its leader. So a
//!   [`Heartbeat`] names the leader's lease, and the leader uses it only while no voter declines.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::replication::outcome::millis;
use crate::replication::raft::format::rpc::{AppendEntriesRequest, AppendEntriesResponse};
use crate::replication::raft::types::StorageId;
use crate::wire::{Refusal, RefusalReason};

/// `POST /raft/heartbeat`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    #[serde(flatten)]
    pub append: AppendEntriesRequest,
    /// The leader's lease. Only a leader that names it understands [`HeartbeatReply::Leased`].
    #[serde(default)]
    pub lease_ms: Option<u64>,
}

/// The response to a heartbeat.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum HeartbeatReply {
    /// A success, from a member that honours the lease.
    Leased,
    #[serde(untagged)]
    Plain(AppendEntriesResponse),
}

/// This member's promise to its leader, and as a leader those of the others.
pub(crate) struct Lease {
    /// `ELECTION_TIMEOUT_MAX`.
    pub duration: Duration,
    promise: Mutex<Promise>,
    released: Notify,
    /// Each member's last reply to a heartbeat of this node.
    replies: Mutex<BTreeMap<StorageId, LastReply>>,
}

#[derive(Clone, Copy)]
struct LastReply {
    honours: bool,
    /// The term and the departure of its heartbeat.
    sent: (u64, Instant),
}

struct Promise {
    /// The arrival of a leader's last message. That leader counts from the earlier time at which it sent it.
    renewed_at: Instant,
    /// The last term whose leader has given up its lease, by transferring the leadership.
    released_term: u64,
    /// The terms of elections that wait for the lease to end. Leaders of earlier terms cannot renew it.
    elections: Vec<u64>,
}

/// While this lives, earlier leaders get no responses that would renew their lease.
pub(crate) struct Withheld<'a> {
    lease: &'a Lease,
    term: u64,
}

impl Lease {
    pub(crate) fn new(duration: Duration) -> Lease {
        // The process before this one may have responded a moment ago.
        let promise = Promise { renewed_at: Instant::now(), released_term: 0, elections: Vec::new() };
        Lease { duration, promise: Mutex::new(promise), released: Notify::new(), replies: Mutex::default() }
    }

    /// To be called before openraft gets an append, a heartbeat or a snapshot of the leader of `term`.
    pub(crate) fn renew(&self, term: u64) -> Result<(), Refusal> {
        let mut promise = self.promise.lock();
        if term > promise.released_term && promise.elections.iter().any(|election| *election > term) {
            return Err(Refusal::new(
                RefusalReason::Unavailable,
                "this member is about to elect another leader",
            ));
        }
        promise.renewed_at = Instant::now();
        Ok(())
    }

    /// The leader of `term` transfers the leadership, and serves no more reads.
    pub(crate) fn release(&self, term: u64) {
        let mut promise = self.promise.lock();
        promise.released_term = promise.released_term.max(term);
        self.released.notify_waiters();
    }

    /// Stops renewing the lease, and waits until it has ended or is released. Then this member may take part in the election of `term`.
    pub(crate) async fn outlast(&self, term: u64) -> Withheld<'_> {
        self.promise.lock().elections.push(term);
        let withheld = Withheld { lease: self, term };
        let ends_at = self.promise.lock().renewed_at + self.duration;
        loop {
            let released = self.released.notified();
            let is_released = self.promise.lock().released_term + 1 >= term;
            if is_released || timeout_at(ends_at, released).await.is_err() {
                return withheld;
            }
        }
    }

    /// The reply to a heartbeat that names a lease of `lease_ms`.
    pub(crate) fn reply(&self, lease_ms: Option<u64>, response: AppendEntriesResponse) -> HeartbeatReply {
        let honours = lease_ms.is_some_and(|lease_ms| lease_ms <= millis(self.duration));
        match response {
            AppendEntriesResponse::Success if honours => HeartbeatReply::Leased,
            response => HeartbeatReply::Plain(response),
        }
    }

    /// Records a member's reply to a heartbeat that this node has `sent` in a term, at a time.
    pub(crate) fn record(
        &self,
        member: StorageId,
        sent: (u64, Instant),
        reply: HeartbeatReply,
    ) -> AppendEntriesResponse {
        let last = LastReply { honours: reply == HeartbeatReply::Leased, sent };
        let mut replies = self.replies.lock();
        // Replies may overtake one another.
        if replies.get(&member).is_none_or(|known| known.sent <= sent) {
            replies.insert(member, last);
        }
        match reply {
            HeartbeatReply::Leased => AppendEntriesResponse::Success,
            HeartbeatReply::Plain(response) => response,
        }
    }

    /// Returns true if this member has honoured the lease in this term, for a heartbeat that left within this time. openraft counts
    /// appends too, whose responses do not say that.
    pub(crate) fn is_honoured_by(&self, member: StorageId, term: u64, within: Duration) -> bool {
        let last = self.replies.lock().get(&member).copied();
        last.is_some_and(|last| last.honours && last.sent.0 == term && last.sent.1.elapsed() < within)
    }

    /// Returns true if this member's last reply did not honour the lease. It may then take over without waiting for it.
    pub(crate) fn is_declined_by(&self, member: StorageId) -> bool {
        self.replies.lock().get(&member).is_some_and(|last| !last.honours)
    }
}

impl Drop for Withheld<'_> {
    fn drop(&mut self) {
        let elections = &mut self.lease.promise.lock().elections;
        if let Some(nth) = elections.iter().position(|term| *term == self.term) {
            elections.swap_remove(nth);
        }
    }
}
