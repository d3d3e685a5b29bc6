//! Keeps a second leader from deposing one that is at work, such as after a mistake in `FOLLOWERS`.
//!
//! Followers tell a starting leader which leader they have just heard. While that is another one, it asks for
//! no promise. If the other is still heard after `RECOVERY_WAIT`, it gives up for good: if it merely waited,
//! it would take over at the other's next restart.

use std::time::Duration;

use tokio::time::Instant;

use super::{Cluster, Recovery, Wait};
use crate::address::PeerUrl;
use crate::replication::status::Obstacle;
use crate::wire::{Epoch, HeardLeader};

/// A leader with another `ADVERTISE` that a follower has heard.
pub(super) struct Rival {
    url: PeerUrl,
    /// It was heard at this time or later, so a slow response does not make a dead leader seem alive.
    heard_at: Instant,
}

impl Recovery<'_> {
    /// Records what `follower` has said in its response to a request of `asked_at`.
    pub(super) fn note_heard(&mut self, follower: &PeerUrl, heard: Option<HeardLeader>, asked_at: Instant) {
        let rival = heard.filter(|heard| heard.url != self.shared.env.advertise).and_then(|heard| {
            let heard_at = asked_at.checked_sub(Duration::from_millis(heard.ms_ago))?;
            Some(Rival { url: heard.url, heard_at })
        });
        match rival {
            Some(rival) => self.rivals.insert(follower.clone(), rival),
            None => self.rivals.remove(follower),
        };
    }

    /// Fails while a follower of `cluster` hears another leader, and steps down if that has outlasted the wait.
    pub(super) fn check_rivals(&self, cluster: &Cluster) -> Result<(), Wait> {
        // The first promise may have deposed the other one. Giving way then would leave no leader.
        if self.origin.is_some() {
            return Ok(());
        }
        let rivals = cluster.answers.keys().filter_map(|follower| self.rivals.get(follower));
        let Some(Rival { url, heard_at }) = rivals.max_by_key(|rival| rival.heard_at) else { return Ok(()) };

        let why = Obstacle::new(
            format!("the followers hear from another leader, {url}"),
            "Check FOLLOWERS. To replace that leader, stop it, and then restart this one.",
        );
        if *heard_at > self.wait_until {
            self.shared.step_down(format!("this leader has changed nothing, and stays out: {why}"));
        }
        Err(Wait::without_loss(Epoch::ZERO, Vec::new(), why))
    }
}
