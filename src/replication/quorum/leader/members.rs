//! Lets a new directory in: it is recorded first, and gets the data once enough of the others hold that record (`recovery/members.rs`).

use super::{Core, Phase, Shared};
use crate::address::PeerUrl;
use crate::replication::quorum::progress::LinkState;
use crate::wire::{Epoch, HeldState, Member, Origin, PromiseRequest};

impl Shared {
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
            Phase::Recovering => core.first_members[link].as_ref(),
            _ => core.roster.settled(&self.links()[link].url),
        };
        member.is_some_and(|member| member.is(core.progress[link].directory()))
    }

    /// Records the nodes that have promised and are no members. Followers keep no new record before the epoch serves.
    pub(crate) fn enrol_members(&self, core: &mut Core) {
        let Phase::Serving = core.phase else { return };
        let mut newcomers = Vec::new();
        for (link, url) in self.membership.followers.iter().enumerate() {
            let progress = &core.progress[link];
            match progress.incarnation().map(|start| Member::new(start, progress.directory())) {
                Some(node) if core.roster.is_new(url, node, &core.predecessors) => {
                    newcomers.push((url, node))
                }
                Some(node) => self.enrol(core, url, node),
                None => {}
            }
        }
        if newcomers.is_empty() || self.could_commit(core, &newcomers) {
            core.roll_call = None;
            newcomers.into_iter().for_each(|(url, node)| self.enrol(core, url, node));
        }
        self.commit_members(core);
    }

    /// Returns true if enough members to commit `newcomers` have responded since these appeared. A record that
    /// stays pending would make the next leader distrust the directories that they replace.
    fn could_commit(&self, core: &mut Core, newcomers: &[(&PeerUrl, Member)]) -> bool {
        let round = core.roll_call.unwrap_or_else(|| self.ask_confirmation(core));
        core.roll_call = Some(round);
        let mut others = self.membership_now(core);
        if let Some(roster) = &mut others.roster {
            roster.members.retain(|url, _| newcomers.iter().all(|(taken, _)| *taken != url));
        }
        others.is_committed_by(|link| core.progress[link].is_reachable() && has_confirmed(core, link, round))
    }

    fn enrol(&self, core: &mut Core, url: &PeerUrl, node: Member) {
        if core.roster.enrol(url, node, (core.epoch, core.recorded.revision + 1), &mut core.predecessors) {
            tracing::info!(follower = %url, id = %node.id, node.has_disk, "another member at this address: the others record it");
            core.recorded.revision += 1;
            core.uncommitted = Some((core.recorded.revision, self.ask_confirmation(core)));
        }
    }

    /// Ends the wait of pending members, if enough of the others have recorded them by now.
    fn commit_members(&self, core: &mut Core) {
        let Some((revision, round)) = core.uncommitted else { return };
        if self.membership_now(core).is_committed_by(|link| has_confirmed(core, link, round)) {
            let now = HeldState { data_epoch: core.epoch, applied_through: core.version };
            core.roster.commit(revision, now, &mut core.predecessors);
            core.uncommitted = None;
            core.recorded.revision += 1;
            self.links().iter().for_each(super::LinkHandle::wake_all);
        }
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

fn has_confirmed(core: &Core, link: usize, round: u64) -> bool {
    core.progress[link].is_complete() && core.progress[link].confirmed() >= round
}
