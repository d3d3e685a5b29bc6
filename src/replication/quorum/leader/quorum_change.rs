//! `PUT /config` at the leader: waits between the steps that change W. `record/quorum.rs` explains them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::wait::Waited;
use super::{Core, Leader};
use crate::reason::{Reason, Unavailable};

impl Leader {
    /// Changes W. The change goes on if the caller is cancelled.
    pub async fn set_write_quorum(self: &Arc<Self>, quorum: usize) -> Result<(), Unavailable> {
        let shared = self.clone();
        let (done, end) = oneshot::channel();
        self.env.tasks.spawn_until_stopped("quorum change", async move {
            // One at a time: each begins with what the one before has left.
            let _turn = shared.quorum_turn.lock().await;
            let _ = done.send(shared.change_quorum(quorum).await);
        });
        end.await.unwrap_or_else(|_| Err(Unavailable::new(Reason::NoLeader, "this node stops")))
    }

    async fn change_quorum(&self, quorum: usize) -> Result<(), Unavailable> {
        let before = self.write_quorum();
        if quorum == before {
            return Ok(());
        }

        let deadline = Instant::now() + self.settings.limits.write_timeout;
        self.begin_change(before, quorum)?;

        let is_ready = |core: &Core| {
            self.check_serving(core).map_err(Waited::NotServing)?;
            Waited::unless(core.record.is_change_ready(&self.follower_views(core)))
        };
        let waited = self.wait_until(is_ready, deadline).await;

        let round = self.end_change(waited.is_ok());
        match waited {
            Ok(()) => tracing::info!(before, now = quorum, "the write quorum was changed"),
            Err(Waited::Deadline { .. }) => return Err(self.too_few(&self.core.lock(), before, quorum)),
            Err(Waited::Overloaded(unavailable) | Waited::NotServing(unavailable)) => {
                return Err(unavailable);
            }
        }

        // Once W followers have recorded it, a start after the loss of any W nodes meets one of them. If fewer answer in time, the
        // cluster has lost some already.
        match self.wait_held(&[], round, quorum, deadline).await {
            Err(Waited::NotServing(unavailable)) => Err(unavailable),
            Ok(()) | Err(Waited::Deadline { .. } | Waited::Overloaded(_)) => Ok(()),
        }
    }

    fn begin_change(&self, before: usize, quorum: usize) -> Result<(), Unavailable> {
        let core = &mut *self.core.lock();
        self.check_serving(core)?;
        // Otherwise the next write would be rejected.
        let larger = before.max(quorum);
        self.check_followers(core, larger).map_err(|_| self.too_few(core, before, quorum))?;
        self.check_disks(core, larger, self.default_durability())?;

        let wanted = core.record.begin_change(quorum, core.version);
        self.write_quorum.store(core.record.write_quorum(), Ordering::Relaxed);
        self.want_sync(core, core.version);
        self.wake_links(wanted);
        Ok(())
    }

    /// Returns the round that carries the result.
    fn end_change(&self, was_ready: bool) -> u64 {
        let record = &mut self.core.lock().record;
        let wanted = if was_ready { record.finish_change() } else { record.abandon_change() };
        self.write_quorum.store(record.write_quorum(), Ordering::Relaxed);
        self.wake_links(wanted);
        record.round()
    }

    /// Explains why W cannot change from `before` to `wanted`.
    fn too_few(&self, core: &Core, before: usize, wanted: usize) -> Unavailable {
        let up = self.members(core).iter().filter(|progress| progress.is_serving()).count();
        let needed = before.max(wanted);
        let cause = if up < needed {
            format!("only {up} of {} are up and in sync. Start the others", self.follower_count())
        } else {
            "fewer have recorded it and hold all writes within WRITE_TIMEOUT. Try again".to_owned()
        };

        let mut message = format!(
            "the write quorum stays at {before}: a change needs the old quorum as well as the new one, so {needed} \
             followers, but {cause}"
        );
        if (1..before).contains(&up) {
            let fewer = up.min(wanted);
            message +=
                &format!(". Until then, a write can ask for ?quorum={fewer}, at a higher risk of loss");
        }
        Unavailable::new(Reason::FollowersDown, message)
    }
}
