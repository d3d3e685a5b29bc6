//! The steps that let a new node in while the epoch serves. `recovery/members.rs` gives the reasons. PURE.
//!
//! ```text
//!   new ── enough members respond ──▶ pending ── a commit quorum has ──▶ settled: gets the data, and counts
//!          to a roll call                        recorded it
//! ```

use super::{FollowerView, Record, Wanted};
use crate::address::PeerUrl;
use crate::wire::{Epoch, HeldState, Member};

/// The roster's last change, until a commit quorum has recorded it.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Uncommitted {
    revision: u64,
    /// The first round that carries it.
    round: u64,
}

/// The result of [`Record::update_roster`].
pub(crate) struct RosterUpdate {
    /// The nodes that were recorded, with their links.
    pub enrolled: Vec<(usize, Member)>,
    pub wanted: Wanted,
}

impl Record {
    /// The member that counts at `url`.
    pub(crate) fn settled(&self, url: &PeerUrl) -> Option<&Member> {
        self.own.roster.as_ref()?.settled(url)
    }

    /// Takes every node as far as the responses so far allow. The leader holds `now`.
    pub(crate) fn update_roster(&mut self, followers: &[FollowerView], now: HeldState) -> RosterUpdate {
        let round_before = self.round;
        let mut enrolled = Vec::new();
        let mut newcomers = Vec::new();

        // A member that has moved or returned needs no roll call.
        for (link, follower) in followers.iter().enumerate() {
            let Some(node) = follower.node else { continue };
            if self.is_new(link, node) {
                newcomers.push((link, node));
            } else if self.enrol(link, node, now.data_epoch) {
                enrolled.push((link, node));
            }
        }

        if newcomers.is_empty() || self.could_commit(&newcomers, followers) {
            self.roll_call = None;
            for (link, node) in newcomers {
                if self.enrol(link, node, now.data_epoch) {
                    enrolled.push((link, node));
                }
            }
        }

        let for_rounds = if self.round > round_before { Wanted::Heartbeats } else { Wanted::Nothing };
        let for_commit = self.commit(followers, now);
        RosterUpdate { enrolled, wanted: for_rounds.max(for_commit) }
    }

    fn is_new(&self, link: usize, node: Member) -> bool {
        let url = &self.own.followers[link];
        self.own.roster.as_ref().is_none_or(|roster| roster.is_new(url, node, &self.predecessors))
    }

    /// Calls the roll, and returns true once enough members to commit `newcomers` have responded. A record that
    /// stays pending would make the next leader distrust the directories that they replace.
    fn could_commit(&mut self, newcomers: &[(usize, Member)], followers: &[FollowerView]) -> bool {
        let round = self.roll_call.unwrap_or_else(|| self.begin_round());
        self.roll_call = Some(round);

        let mut others = self.own.clone();
        for (link, _) in newcomers {
            others.roster.get_or_insert_default().members.remove(&self.own.followers[*link]);
        }
        others.is_committed_by(|link| followers[link].is_reachable && followers[link].has_confirmed(round))
    }

    /// Records `node` as the member on `link`. Returns whether that is a change.
    fn enrol(&mut self, link: usize, node: Member, epoch: Epoch) -> bool {
        let revision = self.own.revision + 1;
        let roster = self.own.roster.get_or_insert_default();
        if !roster.enrol(&self.own.followers[link], node, (epoch, revision), &mut self.predecessors) {
            return false;
        }

        self.revise();
        self.uncommitted = Some(Uncommitted { revision, round: self.begin_round() });
        true
    }

    /// Settles the pending members, if enough of the others have recorded them by now.
    fn commit(&mut self, followers: &[FollowerView], now: HeldState) -> Wanted {
        let Some(Uncommitted { revision, round }) = self.uncommitted else { return Wanted::Nothing };
        if !self.own.is_committed_by(|link| followers[link].has_confirmed(round)) {
            return Wanted::Nothing;
        }

        self.own.roster.get_or_insert_default().commit(revision, now, &mut self.predecessors);
        self.revise();
        self.uncommitted = None;
        Wanted::Everything
    }
}
