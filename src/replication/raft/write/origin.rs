//! The identities of forwarded writes, at both ends.
//!
//! [`Origin`] is the sender. It numbers the writes that this node takes and the messages that carry them, and knows up
//! to which sequence no outcome is awaited. [`Attempts`] is the receiver. It knows which messages a leader has
//! received, and rejects duplicates. The state machine drops repeated writes as well (`types/dedup.rs`). Without
//! [`Attempts`], however, a late duplicate could add a write to the log after its client was told that nothing was
//! stored.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::batch::BATCH_WRITES_MAX;
use crate::replication::raft::network::message::BatchOrigin;
use crate::replication::raft::types::dedup::WINDOW_MAX;
use crate::replication::raft::types::{StorageId, WriteId};

/// Messages of one origin that a leader remembers, at most. Earlier ones count as duplicates, and their writes are sent again.
const ATTEMPTS_MAX: usize = 1_024;
/// Origins whose messages a leader remembers, at most: more than a cluster has members.
const ORIGINS_MAX: usize = 64;

/// Numbers the writes of one start of this node.
pub(crate) struct Origin {
    storage_id: StorageId,
    start: u64,
    state: Mutex<OriginState>,
}

struct OriginState {
    /// The sequence of the next write.
    next: u64,
    /// The number of the next message.
    attempt: u64,
    /// The first sequences of the batches whose outcomes are not all known.
    open: BTreeSet<u64>,
}

impl Origin {
    /// For this node and this start, the number of which is higher than that of every start before.
    pub(crate) fn new(storage_id: StorageId, start: u64) -> Origin {
        Origin {
            storage_id,
            start,
            state: Mutex::new(OriginState { next: 1, attempt: 1, open: BTreeSet::new() }),
        }
    }

    /// Assigns sequences to `count` writes. Their outcomes are awaited until the returned value is dropped.
    pub(crate) fn open_batch(&self, count: usize) -> OpenBatch<'_> {
        assert!(count <= BATCH_WRITES_MAX, "R16: a batch of {count} writes");
        let mut state = self.state.lock();
        let first = state.next;
        state.next += count as u64;
        if count > 0 {
            state.open.insert(first);
        }
        OpenBatch { origin: self, first, count, next: first }
    }

    /// No outcome of a write up to this sequence is waited for.
    pub(crate) fn settled(&self) -> u64 {
        self.state.lock().settled()
    }

    /// Returns true if another batch fits into what the state machine remembers. If not, none starts until the oldest write is settled.
    pub(crate) fn has_room(&self) -> bool {
        let state = self.state.lock();
        // This counts a full batch, because it is asked before the next batch is taken from the queue.
        state.next - 1 - state.settled() + BATCH_WRITES_MAX as u64 <= WINDOW_MAX
    }

    /// The fields that the next message carries for this origin.
    pub(crate) fn next_message(&self, term: u64) -> BatchOrigin {
        let mut state = self.state.lock();
        let attempt = state.attempt;
        state.attempt += 1;
        let settled = state.settled();
        assert!(settled < state.next, "R16: a write is settled before it is taken");
        BatchOrigin { storage_id: self.storage_id, start: self.start, settled, attempt, term }
    }
}

impl OriginState {
    fn settled(&self) -> u64 {
        // Sequences begin at 1, so this cannot underflow, and 0 means that nothing is settled.
        self.open.first().copied().unwrap_or(self.next) - 1
    }
}

/// A batch of writes whose outcomes are waited for.
pub(crate) struct OpenBatch<'a> {
    origin: &'a Origin,
    /// The sequence of its first write.
    first: u64,
    count: usize,
    next: u64,
}

impl OpenBatch<'_> {
    /// The identity of its next write.
    pub(crate) fn next_id(&mut self) -> WriteId {
        self.next += 1;
        WriteId { origin: self.origin.storage_id, start: self.origin.start, sequence: self.next - 1 }
    }
}

impl Drop for OpenBatch<'_> {
    fn drop(&mut self) {
        // A batch without writes has used no sequence: the next one begins with the same.
        if self.count > 0 {
            let was_open = self.origin.state.lock().open.remove(&self.first);
            assert!(was_open, "R16: a batch is settled twice");
        }
    }
}

/// The messages that this node has received as the leader of one term.
pub(crate) struct Attempts {
    term: u64,
    origins: BTreeMap<StorageId, Had>,
}

#[derive(Default)]
struct Had {
    start: u64,
    /// All numbers up to this one count as received.
    through: u64,
    numbers: BTreeSet<u64>,
}

impl Attempts {
    /// For a node that may have led in terms up to `last_term` before it was started, and has forgotten what it received then.
    pub(crate) fn since(last_term: u64) -> Attempts {
        Attempts { term: last_term + 1, origins: BTreeMap::new() }
    }

    /// Records a message to this node as the leader of the message's term. Returns false if it was, or may have been, received
    /// before.
    pub(crate) fn take(&mut self, message: &BatchOrigin) -> bool {
        if message.term < self.term {
            return false;
        }
        // Only the leader of a term gets messages of it, and it does not lead in an earlier one any more.
        if message.term > self.term {
            *self = Attempts { term: message.term, origins: BTreeMap::new() };
        }
        if !self.origins.contains_key(&message.storage_id) && self.origins.len() == ORIGINS_MAX {
            // Refuses a new message instead of using memory without a limit. No cluster has that many members.
            return false;
        }
        let had = self.origins.entry(message.storage_id).or_default();
        // A restarted node counts its messages from 1 again.
        if message.start > had.start {
            *had = Had { start: message.start, ..Had::default() };
        }
        if message.start < had.start || message.attempt <= had.through || !had.numbers.insert(message.attempt)
        {
            return false;
        }
        if had.numbers.len() > ATTEMPTS_MAX
            && let Some(oldest) = had.numbers.pop_first()
        {
            // A new message that is mistaken for a duplicate is sent again under another number, so this error is the safe one.
            had.through = oldest;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_is_what_lies_before_the_oldest_open_batch() {
        let origin = Origin::new(7, 1);
        assert_eq!(origin.settled(), 0);
        let first = origin.open_batch(3);
        let second = origin.open_batch(2);
        let empty = origin.open_batch(0);
        assert_eq!((first.first, second.first, empty.first, origin.settled()), (1, 4, 6, 0));
        drop(second);
        assert_eq!(origin.settled(), 0);
        let third = origin.open_batch(1);
        // Keeps out: the end of a batch of forwarded writes alone settled the batch after it.
        drop(empty);
        drop(first);
        assert_eq!((third.first, origin.settled()), (6, 5));
        drop(third);
        assert_eq!(origin.settled(), 6);
    }

    #[test]
    fn an_origin_never_has_more_open_than_is_remembered() {
        let origin = Origin::new(7, 1);
        let stuck = origin.open_batch(1);
        let mut count = 1;
        while origin.has_room() {
            drop(origin.open_batch(BATCH_WRITES_MAX));
            count += BATCH_WRITES_MAX as u64;
        }
        assert!((WINDOW_MAX - BATCH_WRITES_MAX as u64..=WINDOW_MAX).contains(&count), "{count}");
        drop(stuck);
        assert!(origin.has_room());
    }

    /// Shows R16.
    #[test]
    fn no_message_passes_twice() {
        let mut attempts = Attempts::since(0);
        let message = |term, start, attempt| BatchOrigin { storage_id: 7, start, settled: 0, attempt, term };
        assert!(attempts.take(&message(1, 5, 2)));
        assert!(attempts.take(&message(1, 5, 1)), "out of order");
        assert!(!attempts.take(&message(1, 5, 2)));
        assert!(!attempts.take(&message(1, 4, 9)), "of an earlier start");
        assert!(attempts.take(&message(1, 6, 1)), "of a later start");
        assert!(!attempts.take(&message(1, 5, 3)));
        let mut later = Attempts::since(1);
        assert!(!later.take(&message(1, 5, 1)), "of a term before the start");
        assert!(later.take(&message(2, 5, 1)) && !later.take(&message(1, 5, 2)), "of an earlier term");
        assert!(!later.take(&message(2, 5, 1)), "which has made it forget nothing");
        for attempt in 2..2_000 {
            assert!(attempts.take(&message(1, 6, attempt)));
        }
        assert!((1..2_000).all(|attempt| !attempts.take(&message(1, 6, attempt))));
        assert!(attempts.origins[&7].numbers.len() <= ATTEMPTS_MAX);
        assert!(attempts.take(&message(2, 6, 1)), "another term, in which the leader had none");
    }
}
