//! Keeps a second leader from deposing one that is at work, such as after a mistake in `FOLLOWERS`.
//!
//! Followers tell a starting leader which leader they have just heard. While that is another one, it asks for
//! no promise. It gives up for good once one follower has reported the other without a break for [`PATIENCE`]:
//! if it merely waited, it would take over at the other's next restart. A shorter report proves nothing,
//! because the other may be stopping, or be dead, with its last heartbeats queued at a paused follower.

use std::time::Duration;

use tokio::time::Instant;

use super::{Cluster, Recovery, Wait};
use crate::address::PeerUrl;
use crate::replication::status::Obstacle;
use crate::wire::{Epoch, HeardLeader};

/// Well above the 5 s that a leader may take to stop. A longer `RECOVERY_WAIT` replaces it.
const PATIENCE: Duration = Duration::from_secs(15);

/// A leader with another `ADVERTISE` that a follower has heard.
pub(super) struct Rival {
    url: PeerUrl,
    /// Since this time, every request to the follower has got a response that reports this leader.
    reported_since: Instant,
    /// It was heard at this time or later, so a slow response does not make a dead leader seem alive.
    heard_at: Instant,
}

impl Rival {
    /// The time for which the follower has kept hearing this leader.
    fn heard_for(&self) -> Duration {
        self.heard_at.saturating_duration_since(self.reported_since)
    }
}

impl Recovery<'_> {
    /// Records what `follower` has said in its response to a request of `asked_at`.
    pub(super) fn note_heard(&mut self, follower: &PeerUrl, heard: Option<HeardLeader>, asked_at: Instant) {
        let before: Option<Rival> = self.rivals.remove(follower);
        let Some(HeardLeader { url, ms_ago }) = heard else { return };
        let Some(heard_at) = asked_at.checked_sub(Duration::from_millis(ms_ago)) else { return };
        if url == self.shared.env.advertise {
            return;
        }

        let reported_since: Instant = match before {
            Some(before) if before.url == url => before.reported_since,
            _ => Instant::now(),
        };
        self.rivals.insert(follower.clone(), Rival { url, reported_since, heard_at });
    }

    /// Fails while a follower of `cluster` hears another leader, and steps down if that has lasted too long.
    pub(super) fn check_rivals(&self, cluster: &Cluster) -> Result<(), Wait> {
        // The first promise may have deposed the other one. Giving way then would leave no leader.
        if self.origin.is_some() {
            return Ok(());
        }
        let rivals = cluster.answers.keys().filter_map(|follower| self.rivals.get(follower));
        let Some(rival) = rivals.max_by_key(|rival| rival.heard_for()) else { return Ok(()) };

        let cause: String = format!("the followers hear from another leader, {}", rival.url);
        if rival.heard_for() >= PATIENCE.max(self.shared.settings.leader.recovery_wait) {
            self.shared.step_down(format!(
                "this leader has changed nothing, and stays out: {cause}. Check FOLLOWERS. To replace that leader, \
                 stop it, and then restart this one."
            ));
        }
        let why: Obstacle = Obstacle::new(cause, "Check FOLLOWERS. To replace that leader, stop it.");
        Err(Wait::without_loss(Epoch::ZERO, Vec::new(), why))
    }
}
