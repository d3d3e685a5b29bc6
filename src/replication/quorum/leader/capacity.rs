//! The leader's limits on memory. It stores a write under the lock under which it checks them, so writes in flight count.

use super::Leader;
use crate::replication::capacity::check_growth;
use crate::replication::outcome::WriteFailure;
use crate::store::{Entry, Version, data_bytes, growth};

impl Leader {
    /// Rejects entries that would grow the store beyond `MAX_STORE_BYTES`.
    pub(super) fn check_capacity(&self, entries: &[Entry]) -> Result<(), WriteFailure> {
        let used = self.store.footprint().data;
        let added: usize = entries.iter().map(|entry| data_bytes(&entry.key, &entry.change)).sum();
        // Far from the limit, no key is looked up.
        if used + added <= self.memory.store_bytes {
            return Ok(());
        }
        check_growth(used, growth(entries, |key| self.store.get(key)), &self.memory)
    }

    /// The version up to which idempotency records must be forgotten, so that they are `max` at most and within `IDEMPOTENCY_MAX_BYTES`.
    pub(super) fn surplus_requests(&self, max: usize) -> Option<Version> {
        let fitting = self.store.requests_within(self.memory.idempotency_bytes);
        self.store.surplus_requests(fitting.map_or(max, |fitting| fitting.min(max)))
    }
}
