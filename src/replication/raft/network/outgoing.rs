//! The snapshots that this node is sending. The log behind one is kept until the member has it: otherwise the member would need another
//! snapshot at once, and while writes go on it would never catch up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::replication::raft::types::StorageId;

/// The time that the leader has to continue with the log after a snapshot was received.
const CONTINUE_MAX: Duration = Duration::from_secs(2);

/// The snapshots on their way, by the numbers of their transfers.
#[derive(Default)]
pub(crate) struct OutgoingSnapshots {
    transfers: Mutex<Transfers>,
    /// Notified when the snapshot in use cannot be sent because its file is damaged. `compaction` then writes another.
    pub(crate) unreadable: Notify,
    /// The members whose next append is to fail.
    interrupted: Mutex<BTreeSet<StorageId>>,
}

#[derive(Default)]
struct Transfers {
    last: u64,
    /// The last entry of each snapshot, and the end of its transfer.
    under_way: BTreeMap<u64, (u64, Option<Instant>)>,
}

/// While this lives, the snapshot is being sent.
pub(crate) struct OutgoingSnapshot<'a> {
    all: &'a OutgoingSnapshots,
    number: u64,
}

impl OutgoingSnapshots {
    /// A snapshot that ends with the entry `through` is being sent.
    pub(crate) fn begin(&self, through: u64) -> OutgoingSnapshot<'_> {
        let mut transfers = self.transfers.lock();
        transfers.last += 1;
        let number = transfers.last;
        transfers.under_way.insert(number, (through, None));
        OutgoingSnapshot { all: self, number }
    }

    /// Lets the next append to each of these members fail. openraft then decides anew between entries and a snapshot.
    pub(crate) fn interrupt_appends(&self, members: BTreeSet<StorageId>) {
        *self.interrupted.lock() = members;
    }

    /// Returns true, once, if this append is to fail.
    pub(crate) fn take_interruption(&self, member: StorageId) -> bool {
        self.interrupted.lock().remove(&member)
    }

    /// The last entry of the oldest one: the log after it is still needed.
    pub(crate) fn oldest(&self) -> Option<u64> {
        let mut transfers = self.transfers.lock();
        transfers.under_way.retain(|_, (_, ended)| ended.is_none_or(|ended| ended.elapsed() < CONTINUE_MAX));
        transfers.under_way.values().map(|(through, _)| *through).min()
    }
}

impl Drop for OutgoingSnapshot<'_> {
    fn drop(&mut self) {
        if let Some((_, ended)) = self.all.transfers.lock().under_way.get_mut(&self.number) {
            *ended = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_transfer_counts_and_for_a_moment_after_its_end() {
        let snapshots = OutgoingSnapshots::default();
        assert_eq!(snapshots.oldest(), None);
        let (old, _new) = (snapshots.begin(7), snapshots.begin(9));
        assert_eq!(snapshots.oldest(), Some(7));
        drop(old);
        assert_eq!(snapshots.oldest(), Some(7), "the leader is about to continue behind it");
        tokio::time::advance(CONTINUE_MAX).await;
        assert_eq!(snapshots.oldest(), Some(9));
    }
}
