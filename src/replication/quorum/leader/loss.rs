//! The answers and followers that a starting leader waits for, and how an operator lets it go on without them.

use super::{Core, Leader, Phase};
use crate::address::PeerUrl;
use crate::reason::{Reason, Unavailable};
use crate::replication::ancestry::Lineage;
use crate::replication::quorum::record::Shortfall;
use crate::replication::quorum::recovery::{QuorumRequirement, Wait};
use crate::replication::status::Obstacle;
use crate::replication::status::advice::{force_recovery, start_followers};
use crate::wire::Epoch;

impl Leader {
    /// Where the data of this leader comes from; `None` unless it serves.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        let core = self.core.lock();
        self.check_serving(&core).ok()?;
        let found = core.findings.adopted.filter(|adopted| adopted.data_epoch != Epoch::ZERO);
        let parent = found.map(|found| found.data_epoch).filter(|epoch| core.accepted_loss != Some(*epoch));
        // A cluster's id is the incarnation of its first leader.
        let is_first = |epoch: Epoch| core.record.origin().cluster == Some(epoch.leader);
        let is_restored = core.record.membership().restored_from.is_some();
        Some(Lineage {
            id: core.epoch.to_string(),
            version: core.version,
            skip: Some(core.findings.skip),
            parent: parent.map(|epoch| epoch.to_string()),
            is_restart: found.is_some(),
            first: parent.filter(|epoch| is_first(*epoch) && !is_restored).map(|epoch| epoch.to_string()),
        })
    }

    /// Shows why the start waits in `/health` and the log.
    pub(crate) fn report_wait(&self, wait: Wait) {
        let mut core = self.core.lock();
        // The missing followers change with every answer. A line is logged when the reason changes.
        if core.waiting_for.as_ref().is_none_or(|last| last.why != wait.why) {
            let missing: Vec<&str> = wait.missing.iter().map(PeerUrl::as_str).collect();
            tracing::info!(missing = missing.join(","), "recovering: {}", wait.why);
        }

        if wait.is_overdue {
            self.notify_reads();
        }
        core.waiting_for = Some(wait);
    }

    /// The epoch that an operator has given up, so that the start can go on.
    pub(crate) fn accepted_loss(&self) -> Option<Epoch> {
        self.core.lock().accepted_loss
    }

    /// Returns the reason why a starting leader still waits: answers, and once it has its store, followers of earlier epochs that must
    /// have it too and do not come. `None` if it needs no more than time.
    pub(super) fn waits_for(&self, core: &Core) -> Option<Wait> {
        if core.waiting_for.is_some() {
            return core.waiting_for.clone();
        }
        let (Phase::Recovering, Some(adopted)) = (&core.phase, core.findings.adopted) else { return None };
        if adopted.at.elapsed() < self.settings.leader.recovery_wait {
            return None;
        }

        let may_have = |link: usize| {
            core.progress[link].is_complete() || core.progress[link].is_up() && self.is_member(core, link)
        };
        let QuorumRequirement { links, needed } = match core.record.shortfall(may_have)? {
            Shortfall::Earlier(requirement) => requirement,
            Shortfall::Own => {
                let why = Obstacle::new(
                    "too few of the followers that it began with are left",
                    "Start those that are down, or restart the leader.",
                );
                return Some(Wait::without_loss(adopted.data_epoch, Vec::new(), why));
            }
        };

        let missing: Vec<PeerUrl> = links
            .iter()
            .filter(|link| !may_have(**link))
            .map(|link| self.links()[*link].url.clone())
            .collect();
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
    pub fn accept_loss(&self, epoch: Epoch) -> Result<(), Unavailable> {
        let core = &mut *self.core.lock();
        let refused = |message: String| Err(Unavailable::new(Reason::NotRecovering, message));
        let Some(wait) = self.waits_for(core) else {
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
            let wanted = core.record.give_up_earlier(core.epoch);
            (0..self.links().len()).for_each(|link| self.forget(core, link));
            self.wake_links(wanted);
        }
        Ok(())
    }
}
