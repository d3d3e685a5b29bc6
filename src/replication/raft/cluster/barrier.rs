//! Lets the leader know exactly the state to which its next entry will be applied, so that it can resolve intents against it.
//!
//! Its store lacks whatever is in the log but not applied. So it waits for its other appends, and keeps new ones out. That leaves entries
//! of earlier terms, and those whose outcome it has not learnt: after them it commits a blank entry, and once that is applied, so is all
//! before it. The resolved entry is appended only within the blank one's term, so no other leader's entry lies between the two.

use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::replication::raft::Consensus;
use crate::replication::raft::types::LogId;

/// Orders what a leader appends.
#[derive(Default)]
pub(crate) struct Appends {
    turn: RwLock<()>,
    /// The last blank entry with its term, if every append since was applied by the end of its turn.
    blank: Mutex<Option<(u64, LogId)>>,
}

/// While this lives, the whole log is applied and nobody else appends.
pub(crate) struct Barrier<'a> {
    _turn: RwLockWriteGuard<'a, ()>,
    pub blank: LogId,
}

impl Appends {
    /// To be held while anything is appended without a barrier.
    pub(crate) async fn shared_turn(&self) -> RwLockReadGuard<'_, ()> {
        self.turn.read().await
    }

    /// To be called within a turn whose entry may be applied after it.
    pub(crate) fn lose_track(&self) {
        *self.blank.lock() = None;
    }

    /// `None` if this node does not lead. With `must_confirm`, a majority has confirmed that it does.
    pub(crate) async fn barrier(
        &self,
        core: &Consensus,
        term: u64,
        must_confirm: bool,
    ) -> Option<Barrier<'_>> {
        let turn = self.turn.write().await;
        let known = self.blank.lock().filter(|(of_term, _)| *of_term == term && !must_confirm);
        let blank = match known {
            Some((_, blank)) => blank,
            None => core.write_blank().await.ok()?.log_id,
        };
        *self.blank.lock() = Some((term, blank));
        Some(Barrier { _turn: turn, blank })
    }
}
