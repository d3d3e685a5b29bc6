//! A link without a network, for the micro-benchmarks.

use std::time::Duration;

use tokio::time::Instant;

use super::outbox::{Next, Outbox};
use crate::replication::quorum::backlog::{Backlog, BacklogEntry};
use crate::replication::quorum::delay::{DelayRange, Delays};
use crate::replication::quorum::progress::Progress;
use crate::store::Group;
use crate::wire::Incarnation;

/// A link to one follower that answers at once.
pub struct LinkBench {
    backlog: Backlog,
    delays: Delays,
    progress: Progress,
    outbox: Outbox,
}

impl LinkBench {
    /// A link to a complete follower, without delays.
    #[expect(clippy::new_without_default, reason = "a benchmark says what it makes")]
    pub fn new() -> LinkBench {
        let none = DelayRange { min: Duration::ZERO, max: Duration::ZERO };
        let mut progress = Progress::new(3);
        progress.promised(Incarnation(1), "f".into());
        progress.begin_snapshot(1, 0);
        assert!(progress.snapshot_begun(1) && progress.installed(1));
        LinkBench {
            backlog: Backlog::new(1, 64 << 20),
            delays: Delays::new(none, fastrand::Rng::with_seed(1)),
            progress,
            outbox: Outbox::new(1 << 20),
        }
    }

    /// Appends entries to the backlog, takes them out in batches, and acknowledges them. Returns how many that were.
    pub fn pass(&mut self, entries: usize) -> usize {
        let now = Instant::now();
        for _ in 0..entries {
            self.backlog.append(BacklogEntry::sample(2, Group::single(self.backlog.next()), now));
        }
        let mut passed = 0;
        while passed < entries {
            if let Next::Send(batch) = self.outbox.next(&self.progress, &self.backlog, &mut self.delays, now)
            {
                passed += batch.versions.len();
                for version in batch.versions {
                    self.progress.acked(version);
                }
            }
        }
        passed
    }
}
