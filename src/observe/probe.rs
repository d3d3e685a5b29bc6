//! Times a read at a follower soon after a write, and adds the result to the row of that write.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::rows::Probe;
use super::{Observer, micros};
use crate::store::Version;

/// A write that its quorum holds.
pub(crate) struct AcknowledgedWrite {
    pub version: Version,
    /// The time at which it reached the leader. The times of its row count from then.
    pub arrived_at: Instant,
}

impl Observer {
    /// Runs `read`, which was due `after` the response to `write`, and returns the version that `follower` has.
    /// `None` if the follower does not respond.
    pub(crate) async fn time_read(
        &self,
        write: AcknowledgedWrite,
        follower: Arc<str>,
        after: Duration,
        read: impl Future<Output = Option<Version>>,
    ) -> Option<Probe> {
        let sent_us = micros(write.arrived_at.elapsed());
        let found = read.await?;
        let seen_us = micros(write.arrived_at.elapsed());

        let probe = Probe { follower, t_us: micros(after), sent_us, seen_us, stale: found < write.version };
        self.recorder().probed(write.version, probe.clone());
        Some(probe)
    }
}
