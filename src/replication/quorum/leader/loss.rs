//! The answers and followers that a starting leader waits for, and how an operator lets it go on without them.

use tokio::time::Instant;

use super::{Core, Phase, QuorumRequirement, Shared};
use crate::address::PeerUrl;
use crate::replication::backup::Lineage;
use crate::replication::outcome::Unavailable;
use crate::replication::quorum::recovery::Wait;
use crate::replication::reason::Reason;
use crate::replication::status::Obstacle;
use crate::replication::status::advice::{force_recovery, start_followers};
use crate::store::Version;
use crate::wire::Epoch;

/// The state that a starting leader has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Adopted {
    /// The epoch that it is from.
    pub(crate) data_epoch: Epoch,
    /// It has every version up to this one.
    pub(crate) through: Version,
    /// The `MAX_TAIL` of that epoch.
    pub(crate) max_tail: u64,
    /// The time at which it was found.
    pub(crate) at: Instant,
}

impl Shared {
    /// Where the data of this leader comes from; `None` unless it serves.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        let core = self.core.lock();
        self.check_serving(&core).ok()?;
        let found = core.adopted.filter(|adopted| adopted.data_epoch != Epoch::ZERO);
        let parent = found.map(|found| found.data_epoch).filter(|epoch| core.accepted_loss != Some(*epoch));
        // Every restart skips `MAX_TAIL` versions, so an epoch with fewer was the first of its history.
        let began_empty = |found: Adopted| {
            parent.is_some() && core.restored_from.is_none() && found.through < found.max_tail
        };
        let began_at = match found {
            Some(found) if began_empty(found) => 0,
            Some(found) => found.through,
            None => self.settings.restore.as_ref().map_or(0, |restore| restore.summary.head.version),
        };
        Some(Lineage {
            id: core.epoch.to_string(),
            parent: parent.map(|epoch| epoch.to_string()),
            is_restart: found.is_some(),
            began_at,
            version: core.version,
        })
    }

    /// Returns the reason why a starting leader still waits: answers, and once it has its store, followers of earlier epochs that must
    /// have it too and do not come. `None` if it needs no more than time.
    pub(super) fn waits_for(&self, core: &Core) -> Option<Wait> {
        if core.waiting_for.is_some() {
            return core.waiting_for.clone();
        }
        let (Phase::Recovering, Some(adopted)) = (&core.phase, core.adopted) else { return None };
        if adopted.at.elapsed() < self.settings.leader.recovery_wait {
            return None;
        }
        // The last requirement is that of the present followers. Without them nothing could be written anyway.
        let (own, earlier) = core.requirements.split_last()?;
        let may_have = |link: &usize| {
            core.progress[*link].is_complete() || core.progress[*link].is_up() && self.is_member(core, *link)
        };
        let is_out_of_reach = |unmet: &&QuorumRequirement| {
            unmet.links.iter().filter(|link| may_have(link)).count() < unmet.needed
        };
        if is_out_of_reach(&own) {
            let why = Obstacle::new(
                "too few of the followers that it began with are left",
                "Start those that are down, or restart the leader.",
            );
            return Some(Wait::without_loss(adopted.data_epoch, Vec::new(), why));
        }
        let QuorumRequirement { links, needed } = earlier.iter().find(is_out_of_reach)?;
        let missing: Vec<PeerUrl> =
            links.iter().filter(|link| !may_have(link)).map(|link| self.links()[*link].url.clone()).collect();
        let names: Vec<&str> = missing.iter().map(PeerUrl::as_str).collect();
        let data_epoch = adopted.data_epoch;
        let cause = format!(
            "{needed} of the {} followers of an earlier start must have the data before this one serves, or a later start could \
             miss what is written now",
            links.len()
        );
        let advice = format!(
            "{} If they will never return, restart the leader, which may do without them, or else {}",
            start_followers(&names.join(", ")),
            force_recovery(data_epoch)
        );
        Some(Wait { data_epoch, missing, is_overdue: true, is_loss: true, why: Obstacle { cause, advice } })
    }

    /// Lets a leader that starts go on without the followers it waits for, giving up what only `epoch` may have held.
    pub(crate) fn accept_loss(&self, epoch: Epoch) -> Result<(), Unavailable> {
        let mut core = self.core.lock();
        let refused = |message: String| Err(Unavailable::new(Reason::NotRecovering, message));
        let Some(wait) = self.waits_for(&core) else {
            return refused("this leader waits for no follower: there is no loss to accept".to_owned());
        };
        if !wait.is_loss {
            return refused(format!("accepting a loss would not help: {}", wait.why));
        }
        // A follower with data of a newer epoch may have answered since the operator looked. That data is not given up.
        if wait.data_epoch != epoch {
            return refused(format!(
                "this leader waits for data of epoch {}, not {epoch}: name that one if it may be lost",
                wait.data_epoch
            ));
        }
        tracing::warn!(%epoch, "an operator accepts the loss of what only the missing followers may hold");
        if core.waiting_for.is_some() {
            core.accepted_loss = Some(epoch);
            // This leaves a permit, so a recovery that is just deciding does not miss it.
            self.accepted.notify_one();
        } else {
            core.earlier.clear();
            let earlier = core.requirements.len() - 1;
            core.requirements.drain(..earlier);
            // Those that are given up could go on without the others, so this is a new history. Each follower gets it with a snapshot.
            let own = Some(core.epoch);
            (core.disk_terms.origin.loss_accepted_in, core.disk_terms.origin.given_up) = (own, own);
            for (index, link) in self.links().iter().enumerate() {
                self.forget(&mut core, index);
                link.wake_all();
            }
        }
        Ok(())
    }
}
