//! Queues the optimistic writers of one key at this node: concurrent ones would all conflict but one.

use std::collections::BTreeSet;

use tokio::sync::{Mutex, MutexGuard};

use crate::store::{Key, Version};

/// Keys share this many queues.
const QUEUES: usize = 4_096;

/// Each queue holds the version that this node must have applied to see the last write that passed it.
pub(crate) struct Turns {
    queues: Vec<Mutex<Version>>,
    hasher: ahash::RandomState,
}

impl Turns {
    /// Without `is_used` it takes no memory.
    pub(super) fn new(is_used: bool) -> Turns {
        let queues = (0..if is_used { QUEUES } else { 0 }).map(|_| Mutex::default()).collect();
        Turns { queues, hasher: ahash::RandomState::new() }
    }

    /// Waits for the turn of all these keys. Queues are entered in one order, so no two writers wait for each other.
    pub(crate) async fn take(&self, keys: &[Key]) -> Vec<MutexGuard<'_, Version>> {
        let queues = BTreeSet::from_iter(keys.iter().map(|key| self.hasher.hash_one(key) as usize % QUEUES));
        let mut turns = Vec::with_capacity(queues.len());
        for queue in queues {
            turns.push(self.queues[queue].lock().await);
        }
        turns
    }
}
