//! Who counts as a member: at a start, and when another directory appears under a running leader. PURE.
//!
//! A member with a disk is its directory, at whatever address. One without a disk is its address, because its memory cannot return.
//!
//! Two quorums meet in at least one member. A start needs claims from a *recovery quorum*. Whatever every later start must see, a new
//! epoch or a new member, is first recorded by a *commit quorum*.
//!
//! Until then a new member is *pending*. It has no data and vouches for nothing, so its predecessor may return
//! and count at once. A starting leader cannot tell whether a replacement that it finds on record has
//! counted, so it distrusts the old directory. A running leader therefore records a new directory only once
//! enough members to commit it have responded.
//!
//! **The limit.** If so many directories are replaced at once that the rest are no commit quorum, all of the rest will do, so that empty
//! followers are refilled without an operator. Should the replaced directories return, only the present members can tell that they are old.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::claim::{Answers, distinct};
use crate::address::PeerUrl;
use crate::mode::recovery_quorum;
use crate::store::Version;
use crate::wire::{CompleteState, Epoch, HeldState, Incarnation, Member, Membership, Roster};

impl Membership {
    /// Each W that a start may go by, because followers record a change at different times.
    fn write_quorums(&self) -> RangeInclusive<usize> {
        self.write_quorum..=self.largest_quorum()
    }

    pub(super) fn recovery_quorum(&self) -> usize {
        self.write_quorums().map(|quorum| recovery_quorum(self.followers.len(), quorum)).fold(1, usize::max)
    }

    /// W, or at W = F half of the followers, rounded up.
    pub(super) fn commit_quorum(&self) -> usize {
        let count = self.followers.len();
        self.write_quorums().map(|quorum| count + 1 - recovery_quorum(count, quorum)).fold(1, usize::max)
    }

    /// Returns true if the pending members may count, now that the followers with `has_recorded` hold this record.
    pub(crate) fn is_committed_by(&self, has_recorded: impl Fn(usize) -> bool) -> bool {
        let counts = |url| self.roster.as_ref().is_some_and(|roster| roster.settled(url).is_some());
        let settled = || (0..self.followers.len()).filter(|nth| counts(&self.followers[*nth]));
        settled().filter(|nth| has_recorded(*nth)).count() >= self.commit_quorum().min(settled().count())
    }
}

impl Member {
    pub(crate) fn new(incarnation: Incarnation, directory: Option<Incarnation>) -> Member {
        Member { id: directory.unwrap_or(incarnation), has_disk: directory.is_some(), since: 0, owes: None }
    }

    fn directory(&self) -> Option<Incarnation> {
        self.has_disk.then_some(self.id)
    }

    /// Returns true if a node at this member's address that has this `directory` is this member.
    pub(crate) fn is(&self, directory: Option<Incarnation>) -> bool {
        self.directory() == directory
    }
}

/// The settled members that pending ones are to replace, with their addresses, by the id of the pending one.
/// Only the running leader can keep them: a later one cannot tell that the replacement was never committed.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Predecessors(BTreeMap<Incarnation, (PeerUrl, Member)>);

impl Predecessors {
    /// If `node` at `url` is one of them: the id of its successor, and its own record.
    fn find(&self, url: &PeerUrl, node: Member) -> Option<(Incarnation, Member)> {
        let mut all = self.0.iter();
        let found = all.find(|(_, (home, old))| old.is(node.directory()) && (old.has_disk || home == url));
        found.map(|(successor, (_, old))| (*successor, *old))
    }
}

impl Roster {
    /// The member at `url`, unless it is pending.
    pub(crate) fn settled(&self, url: &PeerUrl) -> Option<&Member> {
        self.members.get(url).filter(|member| member.since <= self.committed)
    }

    /// Returns true if `node` at `url` is neither a member nor the predecessor of a pending one.
    pub(crate) fn is_new(&self, url: &PeerUrl, node: Member, predecessors: &Predecessors) -> bool {
        predecessors.find(url, node).is_none()
            && !self
                .members
                .iter()
                .any(|(at, member)| member.is(node.directory()) && (member.has_disk || at == url))
    }

    /// Records `node` as the member at `url`, in this revision of this epoch. Returns whether that is a change.
    pub(crate) fn enrol(
        &mut self,
        url: &PeerUrl,
        node: Member,
        (epoch, revision): (Epoch, u64),
        predecessors: &mut Predecessors,
    ) -> bool {
        if self.members.get(url).is_some_and(|member| member.is(node.directory())) {
            return false;
        }
        if let Some((successor, returned)) = predecessors.find(url, node)
            && let Some((at, seat)) = self.members.iter_mut().find(|(_, member)| member.id == successor)
            && (returned.has_disk || at == url)
        {
            predecessors.0.remove(&successor);
            *seat = returned;
            if at == url {
                return true;
            }
        }
        // Its predecessor may return, and acknowledge any write of this epoch.
        let all = HeldState { data_epoch: epoch, applied_through: Version::MAX };
        let moved =
            self.members.extract_if(.., |_, member| member.has_disk && member.is(node.directory())).next();
        let settled = self.settled(url).map(|member| (url.clone(), *member));
        let before = self.members.remove(url);
        let member = match moved {
            // The two exchange their addresses. That makes a new member only of one that is known by its address.
            Some((from, member)) => {
                let anew = |other: Member| Member { since: revision, owes: Some(all), ..other };
                self.members
                    .extend(before.map(|other| (from, if other.has_disk { other } else { anew(other) })));
                member
            }
            None => {
                let predecessor = settled.or_else(|| predecessors.0.remove(&before?.id));
                predecessors.0.extend(predecessor.map(|predecessor| (node.id, predecessor)));
                Member { since: revision, owes: before.map(|_| all), ..node }
            }
        };
        self.members.insert(url.clone(), member);
        true
    }

    /// Settles the pending members, whose last change was in `revision`. The leader holds `now`.
    pub(crate) fn commit(&mut self, revision: u64, now: HeldState, predecessors: &mut Predecessors) {
        for member in self.members.values_mut().filter(|member| member.since > self.committed) {
            member.owes = member.owes.and(Some(now));
        }
        self.committed = revision;
        predecessors.0.clear();
    }
}

/// One of the F places of a recorded membership, as a starting leader finds it.
pub(super) struct Seat<'a> {
    /// The recorded address.
    pub url: &'a PeerUrl,
    /// Where its member responds, or else whoever responds at the recorded address.
    pub found_at: Option<&'a PeerUrl>,
    /// Nobody has counted here.
    pub is_vacant: bool,
    /// The node that was found holds what was acknowledged here, unless a crash has made it stale.
    pub vouches: bool,
    /// No other node can vouch for this seat, so what this one records counts for a commit quorum.
    pub commits: bool,
}

/// The seats of `membership`.
pub(super) fn seats<'a>(membership: &'a Membership, answers: &'a Answers) -> Vec<Seat<'a>> {
    let seat = |url: &'a PeerUrl| {
        let at_address = answers.get_key_value(url);
        let mut seat = Seat {
            url,
            found_at: at_address.map(|(url, _)| url),
            is_vacant: false,
            vouches: false,
            commits: false,
        };

        let Some(roster) = &membership.roster else {
            // Before 0.4.0 every member was an address.
            seat.commits = at_address.is_some();
            seat.vouches = at_address.is_some_and(|(_, node)| {
                node.complete.is_some()
                    || !node.withholds && membership.never_synced.get(url) == Some(&node.identity())
            });
            return seat;
        };

        let Some(member) = roster.members.get(url) else { return Seat { is_vacant: true, ..seat } };
        let by_id = answers.iter().find(|(_, node)| node.identity() == member.id);
        let Some((at, node)) =
            at_address.filter(|(_, node)| member.is(node.directory)).or(by_id).or(at_address)
        else {
            return seat;
        };

        // The recorded node itself is blank only if it has never been complete.
        let has_memory = node.complete.is_some() || node.identity() == member.id && !node.withholds;
        seat.found_at = Some(at);
        // A replacement must also hold all that its predecessor may have acknowledged.
        seat.vouches = member.is(node.directory)
            && has_memory
            && node.complete.as_ref().map(CompleteState::held) >= member.owes;
        seat.commits = roster.settled(url).is_some() && (member.is(node.directory) || !member.has_disk);
        seat
    };
    membership.followers.iter().map(seat).collect()
}

/// The different nodes on the seats that are `wanted`.
pub(super) fn count(seats: &[Seat<'_>], answers: &Answers, wanted: impl Fn(&Seat<'_>) -> bool) -> usize {
    distinct(seats.iter().filter(|seat| wanted(seat)).filter_map(|seat| seat.found_at), answers)
}
