//! Which members have confirmed this leader since a read round began.
//!
//! Rounds are numbered. Every heartbeat and append notes the newest round when it leaves, and its response confirms that round and all
//! before it, never a later one. openraft's own confirmation is not used, because it sends a member one heartbeat at a time: a round
//! would wait for the one before it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::replication::raft::format::rpc::AppendEntriesResponse;
use crate::replication::raft::types::StorageId;
use crate::wire::PeerError;

/// The read rounds of this node as a leader, and the responses to them.
#[derive(Default)]
pub(crate) struct Confirmations {
    round: AtomicU64,
    begun: Notify,
    /// The newest term and round that each member has confirmed.
    confirmed: Mutex<BTreeMap<StorageId, (u64, u64)>>,
    advanced: Notify,
}

impl Confirmations {
    /// Begins a round, and returns its number.
    pub(crate) fn begin(&self) -> u64 {
        let round = self.round.fetch_add(1, Ordering::SeqCst) + 1;
        self.begun.notify_waiters();
        round
    }

    /// The round that a message which leaves from now on may confirm.
    pub(crate) fn round(&self) -> u64 {
        self.round.load(Ordering::SeqCst)
    }

    /// Completes once a later round than this one has begun.
    pub(crate) async fn begun_after(&self, round: u64) {
        wait(&self.begun, || self.round() > round).await;
    }

    /// Records the response to a message of the leader of `term` that left in `round`.
    pub(crate) fn record(
        &self,
        member: StorageId,
        (term, round): (u64, u64),
        response: &Result<AppendEntriesResponse, PeerError>,
    ) {
        // A conflict is about the log: the member has accepted the leader.
        if matches!(response, Err(_) | Ok(AppendEntriesResponse::HigherVote(_))) {
            return;
        }
        let mut confirmed = self.confirmed.lock();
        let known = confirmed.entry(member).or_default();
        if *known < (term, round) {
            *known = (term, round);
            self.advanced.notify_waiters();
        }
    }

    /// Returns true if this member has followed the leader of `term` after `round` began.
    pub(crate) fn has_confirmed(&self, member: StorageId, term: u64, round: u64) -> bool {
        self.confirmed.lock().get(&member).is_some_and(|known| known.0 == term && known.1 >= round)
    }

    /// Completes once a condition on [`Confirmations::has_confirmed`] holds.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        wait(&self.advanced, holds).await;
    }
}

async fn wait(changed: &Notify, holds: impl Fn() -> bool) {
    loop {
        let notified = changed.notified();
        if holds() {
            return;
        }
        notified.await;
    }
}
