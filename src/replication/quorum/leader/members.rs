//! Which nodes count as followers of this leader. `record/roster.rs` has the steps that let a new one in.

use super::{Core, Leader, Phase};
use crate::replication::quorum::progress::{LinkState, Progress};
use crate::replication::quorum::record::FollowerView;
use crate::wire::{Epoch, HeldState, Member, Origin, PromiseRequest};

impl Leader {
    /// Asks a follower to follow `epoch`, which writes data of `origin`. With [`Epoch::ZERO`] it only asks what that holds.
    pub(crate) fn promise_request(&self, epoch: Epoch, origin: Option<Origin>) -> PromiseRequest {
        PromiseRequest {
            epoch,
            leader: self.env.advertise.clone(),
            cluster: origin.and_then(|origin| origin.cluster),
            origin,
            name: self.cluster_name.clone(),
            is_inquiry: epoch == Epoch::ZERO,
        }
    }

    /// Returns true if the node on `link` is a member, and so may get a snapshot and count.
    pub(crate) fn is_member(&self, core: &Core, link: usize) -> bool {
        let member = match core.phase {
            Phase::Recovering => core.findings.members[link].as_ref(),
            _ => core.record.settled(&self.links()[link].url),
        };
        member.is_some_and(|member| member.is(core.progress[link].directory()))
    }

    /// The current followers, for a step of the record.
    pub(super) fn follower_views(&self, core: &Core) -> Vec<FollowerView> {
        let view = |progress: &Progress| FollowerView {
            node: progress.incarnation().map(|start| Member::new(start, progress.directory())),
            is_reachable: progress.is_reachable(),
            is_in_sync: progress.is_complete(),
            confirmed: progress.confirmed(),
            held: progress.held().through(),
            kept: progress.kept(),
        };
        self.members(core).iter().map(view).collect()
    }

    /// Lets new nodes in. To be called after each response to a promise, a heartbeat or a snapshot.
    pub(crate) fn update_roster(&self, core: &mut Core) {
        // Followers keep no new record before the epoch serves.
        let Phase::Serving = core.phase else { return };

        let followers = self.follower_views(core);
        let now = HeldState { data_epoch: core.epoch, applied_through: core.version };
        let update = core.record.update_roster(&followers, now);

        for (link, node) in update.enrolled {
            let follower = &self.links()[link].url;
            tracing::info!(%follower, id = %node.id, node.has_disk, "another member at this address: the others record it");
        }
        self.wake_links(update.wanted);
    }

    /// Why the follower on `link` is not used, or not brought up to date.
    pub(super) fn problem_of<'a>(&self, core: &'a Core, link: usize) -> Option<&'a str> {
        let progress = &core.progress[link];
        let is_waiting = !self.links().is_empty()
            && progress.state() == LinkState::NeedsSnapshot
            && !self.is_member(core, link);
        progress.problem().or(is_waiting.then_some(match core.phase {
            Phase::Recovering => "is new since this leader started, and gets the data once it serves: restart the leader if it does not",
            _ => "is new or has another DATA_DIR, and gets the data once the others have recorded that: start those that are down",
        }))
    }
}
