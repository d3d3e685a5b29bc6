//! The backup of a follower that no leader keeps up to date, as an operator takes it before accepting a loss.

use super::FollowerNode;
use crate::reason::{Reason, Unavailable};
use crate::replication::backup::Viewed;

impl FollowerNode {
    /// Opens a view of a store that gets no entries: it was loaded from disk, or its leader is gone. Its gaps will not close, so
    /// nothing is waited for. `None` if there is no such store.
    pub(crate) fn salvage(
        &self,
        allows_gaps: bool,
        preserved_bytes_max: usize,
    ) -> Result<Option<Viewed>, Unavailable> {
        self.machine.hash_check.check_trusted()?;
        let core = self.core.lock();
        if self.has_contact(&core) && core.follower.is_current() {
            return Ok(None);
        }
        let Some((view, epoch)) = core.follower.open_any_view("", preserved_bytes_max) else {
            return Ok(None);
        };
        let through = core.follower.applied_through();
        if through < view.at() && !allows_gaps {
            let message = format!(
                "this node holds every write up to version {through}, but only some from there to {}, and no leader sends the rest",
                view.at()
            );
            return Err(Unavailable::new(Reason::NotCaughtUp, message));
        }
        Ok(Some(Viewed::of_epoch(view, epoch)))
    }
}
