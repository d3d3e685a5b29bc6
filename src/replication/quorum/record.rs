//! What a leader has its followers record, and the steps by which that changes. PURE.
//!
//! A leader stores none of this. The next one goes by the [`Membership`] that it finds at the followers, so this one
//! may rely on a change only once enough of them have recorded it. Each step therefore has two halves:
//!
//! | change | is announced by | takes effect with |
//! |---|---|---|
//! | a new epoch | [`Record::begin`] | [`Record::try_serve`] |
//! | a new member | [`Record::update_roster`] | a later call of the same |
//! | another W | [`Record::begin_change`] | [`Record::finish_change`], once [`Record::is_change_ready`] |
//! | `memory` writes | [`Record::announce_memory_writes`] | [`Record::allows_memory_writes`] |
//!
//! Snapshots and heartbeats carry the record. Its *revision* tells a follower which copy is the newest. A
//! *round* tells the leader who has it: a follower *confirms* a round by responding to a heartbeat that left
//! after the round began.
//!
//! The leader calls these steps under its lock, and `recovery/search` calls them in every order.

mod quorum;
mod roster;
#[cfg(test)]
mod tests;

use super::recovery::{Predecessors, QuorumRequirement};
use crate::mode::Durability;
use crate::store::Version;
use crate::wire::{Epoch, Member, Membership, Origin};
use quorum::QuorumChange;
use roster::Uncommitted;

/// The record of one epoch, and the changes of it that are in flight. It is empty until [`Record::begin`].
///
/// The revision is 0 until the epoch serves, and every change from then on raises it.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Record {
    /// The membership of this epoch, without its lineage.
    own: Membership,
    /// See [`Membership::lineage`].
    lineage: Vec<(Epoch, u64)>,
    /// The memberships of earlier epochs, which are recorded too until this one serves.
    earlier: Vec<Membership>,
    /// Who must be in sync before this epoch serves: of earlier memberships, and last of its own.
    requirements: Vec<QuorumRequirement>,
    /// The newest round of heartbeats.
    round: u64,
    /// While new nodes wait to be recorded: the round that shows whether enough members are up.
    roll_call: Option<u64>,
    uncommitted: Option<Uncommitted>,
    predecessors: Predecessors,
    change: Option<QuorumChange>,
    /// The first round that announces `memory` writes under `DURABILITY=disk`.
    memory_round: Option<u64>,
}

/// What the steps need to know of a follower. They take one for each address in `FOLLOWERS`, in that order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FollowerView {
    /// The node that has promised this epoch at that address.
    pub node: Option<Member>,
    pub is_reachable: bool,
    pub is_in_sync: bool,
    /// The newest round that it has confirmed.
    pub confirmed: u64,
    /// It holds every version up to this one.
    pub held: Version,
    /// Like `held`, but on its disk if it has one.
    pub kept: Version,
}

impl FollowerView {
    fn has_confirmed(&self, round: u64) -> bool {
        self.is_in_sync && self.confirmed >= round
    }
}

/// What the links have to send after a step. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub(super) enum Wanted {
    Nothing,
    Heartbeats,
    /// Other followers count from now on, so snapshots and entries may be due too.
    Everything,
}

/// The followers that an epoch lacks in order to serve.
pub(super) enum Shortfall<'a> {
    /// W of its own, without which nothing could be written.
    Own,
    /// Those of an earlier membership, which an operator may give up.
    Earlier(&'a QuorumRequirement),
}

impl Record {
    /// The membership that heartbeats carry.
    pub(super) fn membership(&self) -> &Membership {
        &self.own
    }

    /// The memberships that snapshots carry, that of this epoch last.
    pub(super) fn memberships(&self) -> Vec<Membership> {
        let own = Membership { lineage: self.lineage.clone(), ..self.own.clone() };
        self.earlier.iter().cloned().chain([own]).collect()
    }

    pub(super) fn lineage(&self) -> &[(Epoch, u64)] {
        &self.lineage
    }

    /// The cluster and the history that this epoch writes.
    pub(super) fn origin(&self) -> Origin {
        self.own.disk.origin
    }

    /// The round of a heartbeat that leaves now.
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Begins a round of heartbeats, and returns it. Reads do that too, to learn that this leader still leads.
    pub(super) fn begin_round(&mut self) -> u64 {
        self.round += 1;
        self.round
    }

    /// Takes what a start has planned.
    pub(super) fn begin(
        &mut self,
        mut own: Membership,
        earlier: Vec<Membership>,
        requirements: Vec<QuorumRequirement>,
    ) {
        self.lineage = std::mem::take(&mut own.lineage);
        self.own = own;
        self.earlier = earlier;
        self.requirements = requirements;
    }

    /// Records that the epoch serves, if the links that are in sync have become enough for that.
    pub(super) fn try_serve(&mut self, is_in_sync: impl Fn(usize) -> bool) -> Option<Wanted> {
        // Without requirements, the epoch has not begun or serves already.
        let is_waiting = !self.requirements.is_empty();
        if !is_waiting || self.shortfall(is_in_sync).is_some() {
            return None;
        }

        // Every later start finds this epoch now, so what came before it need not be passed on.
        self.requirements.clear();
        self.earlier.clear();
        self.revise().disk.memory_lost_above = None;
        Some(Wanted::Everything)
    }

    /// What keeps the epoch from serving with the links that `counts` selects.
    pub(super) fn shortfall(&self, counts: impl Fn(usize) -> bool) -> Option<Shortfall<'_>> {
        let (own, earlier) = self.requirements.split_last()?;
        if !own.is_met(&counts) {
            return Some(Shortfall::Own);
        }
        earlier.iter().find(|requirement| !requirement.is_met(&counts)).map(Shortfall::Earlier)
    }

    /// Forces `epoch` past a [`Shortfall::Earlier`]. The followers that are given up could go on without the
    /// others, so this begins a new history, which every follower must get with another snapshot.
    pub(super) fn give_up_earlier(&mut self, epoch: Epoch) -> Wanted {
        self.earlier.clear();
        self.requirements = self.requirements.pop().into_iter().collect();

        self.own.disk.origin.loss_accepted_in = Some(epoch);
        self.own.disk.origin.given_up = Some(epoch);
        Wanted::Everything
    }

    /// Records that there are `memory` writes under `DURABILITY=disk`. A later leader would otherwise trust
    /// followers to have lost nothing in a power cut.
    pub(super) fn announce_memory_writes(&mut self) -> Wanted {
        if self.memory_round.is_some() {
            return Wanted::Nothing;
        }

        self.revise().disk.has_memory_writes = true;
        self.memory_round = Some(self.begin_round());
        Wanted::Heartbeats
    }

    /// Returns true if writes may be acknowledged from memory from now on.
    pub(super) fn allows_memory_writes(&self, followers: &[FollowerView]) -> bool {
        let is_recorded = |round| self.is_quorum(followers, |follower| follower.has_confirmed(round));
        self.own.disk.durability == Durability::Memory || self.memory_round.is_some_and(is_recorded)
    }

    /// Raises the revision, and returns the membership for the change that goes with it.
    fn revise(&mut self) -> &mut Membership {
        self.own.revision += 1;
        &mut self.own
    }

    /// Returns true if `condition` holds for W followers that are in sync.
    fn is_quorum(&self, followers: &[FollowerView], condition: impl Fn(&FollowerView) -> bool) -> bool {
        let counted = followers.iter().filter(|follower| follower.is_in_sync && condition(follower));
        counted.count() >= self.write_quorum()
    }
}
