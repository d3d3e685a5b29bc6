//! Lets requests wait for a leader that has just started, as those of raft mode wait for an election.
//!
//! `/health` returns 200 at once, and scripts take that for the signal to write. The wait decides nothing:
//! afterwards the request is served or rejected like any other.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::wait::Waited;
use super::{Core, Leader, Phase};

/// Counted from the leader's start. It covers the default `RECOVERY_WAIT` and the catch-up after it, and ends
/// before the 5 s that clients commonly allow.
pub(super) const START_WAIT: Duration = Duration::from_secs(4);

impl Leader {
    /// The wait until this leader serves, `followers` are in sync, and the keys that expired before are gone, if a
    /// request should wait for that.
    pub(crate) fn wait_for_start(&self, followers: usize) -> Option<BoxFuture<'_, ()>> {
        let serving = self.wait_for_followers(followers);
        if serving.is_none() && !self.machine.expirations.has_overdue() {
            return None;
        }

        Some(Box::pin(async move {
            if let Some(serving) = serving {
                serving.await;
            }
            self.machine.expirations.wait_for_overdue().await;
        }))
    }

    fn wait_for_followers(&self, followers: usize) -> Option<BoxFuture<'_, ()>> {
        // It begins to serve with W followers in sync. That spares most requests the clock and the lock.
        if self.is_serving.load(Ordering::Acquire) && followers <= self.write_quorum()
            || Instant::now() >= self.start_wait_ends
            || !self.is_starting(&self.core.lock(), followers)
        {
            return None;
        }
        let check = move |core: &Core| Waited::unless(!self.is_starting(core, followers));
        Some(self.wait_until(check, self.start_wait_ends).map(drop).boxed())
    }

    /// Returns true if all that is missing may be time.
    fn is_starting(&self, core: &Core, followers: usize) -> bool {
        match core.phase {
            Phase::Recovering => !self.waits_for(core).is_some_and(|wait| wait.is_overdue),
            Phase::Serving => {
                let up = self.members(core).iter().filter(|progress| progress.is_up()).count();
                up >= followers && self.check_followers(core, followers).is_err()
            }
            Phase::Deposed(_) => false,
        }
    }
}
