//! Limits the reads that wait, in either mode: each takes a place, and beyond `MAX_WAITING_READS` the next one is
//! refused.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::reason::{Reason, Unavailable};

/// The places.
#[derive(Debug)]
pub(in crate::replication) struct WaitingReads {
    taken: AtomicUsize,
    max: usize,
}

/// A place, given back when it is dropped.
#[derive(Debug)]
pub(in crate::replication) struct ReadPermit<'a>(&'a WaitingReads);

impl WaitingReads {
    /// Allows this number of readers at a time.
    pub(in crate::replication) fn new(max: usize) -> WaitingReads {
        WaitingReads { taken: AtomicUsize::new(0), max }
    }

    /// Takes a place.
    pub(in crate::replication) fn enter(&self) -> Result<ReadPermit<'_>, Unavailable> {
        let place = ReadPermit(self);
        if self.taken.fetch_add(1, Ordering::Relaxed) >= self.max {
            let message = format!("MAX_WAITING_READS ({}) requests wait already: try again", self.max);
            return Err(Unavailable::new(Reason::Overloaded, message));
        }
        Ok(place)
    }

    /// Takes a place whatever the limit: for a task of the node itself.
    pub(in crate::replication) fn enter_anyway(&self) -> ReadPermit<'_> {
        self.taken.fetch_add(1, Ordering::Relaxed);
        ReadPermit(self)
    }

    /// Returns true if nobody waits.
    pub(in crate::replication) fn is_empty(&self) -> bool {
        self.taken.load(Ordering::Relaxed) == 0
    }
}

impl Drop for ReadPermit<'_> {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_waiting_read_frees_its_place() {
        let reads = WaitingReads::new(1);
        let place = reads.enter().unwrap();
        assert_eq!(reads.enter().unwrap_err().reason, Reason::Overloaded);
        assert!(!reads.is_empty());
        drop(place);
        assert!(reads.is_empty() && reads.enter().is_ok());
    }
}
