//! Whether this leader still has its quorum, which its watches depend on: without one, it may have been replaced unnoticed.

use std::sync::Arc;

use super::{Leader, Phase};
use crate::machine::watch::ContactMonitor;
use crate::reason::{Reason, Unavailable};

impl Leader {
    /// Ends the watches whenever this leader is out of touch, until the node stops.
    pub(crate) async fn monitor_contact(self: Arc<Self>) {
        let mut monitor =
            ContactMonitor::new(self.machine.watches.clone(), self.settings.limits.down_after());
        loop {
            monitor.observe(async { self.check_contact() }).await;
        }
    }

    fn check_contact(&self) -> Result<(), Unavailable> {
        let core = self.core.lock();
        // Until then it accepts no watch anyway.
        if matches!(core.phase, Phase::Recovering) {
            return Ok(());
        }
        self.check_serving(&core)?;
        self.check_followers(&core, self.write_quorum()).map_err(|_| {
            Unavailable::new(Reason::FollowersDown, "fewer than WRITE_QUORUM followers are up and in sync")
        })?;
        self.check_disks(&core, self.write_quorum(), self.default_durability()).map_err(|_| {
            Unavailable::new(
                Reason::FollowersDown,
                "fewer than WRITE_QUORUM followers are up and have a disk",
            )
        })
    }
}
