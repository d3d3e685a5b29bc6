//! What a start records once it has [decided](super::decide), and who must hold that before it serves. PURE.

use std::collections::BTreeSet;

use super::claim::{Answers, PromiseResponse};
use super::decide::Adoption;
use super::members::{Seat, seats};
use crate::address::PeerUrl;
use crate::replication::ancestry::version_after_loss;
use crate::store::Version;
use crate::wire::{DiskTerms, Epoch, Member, Membership, Origin, Roster};

/// Followers that must be complete before the leader serves, out of a list of links.
#[derive(Clone, Debug, Hash)]
pub(crate) struct QuorumRequirement {
    pub links: Vec<usize>,
    pub needed: usize,
}

impl QuorumRequirement {
    pub(crate) fn is_met(&self, is_complete: impl Fn(usize) -> bool) -> bool {
        self.links.iter().filter(|link| is_complete(**link)).count() >= self.needed
    }
}

/// The beginning of an epoch.
pub(crate) struct Plan {
    /// The last version taken for assigned.
    pub version: Version,
    /// The membership of this epoch.
    pub own: Membership,
    /// Those that are recorded before it, until it serves.
    pub earlier: Vec<Membership>,
    /// `FOLLOWERS`, and then the other nodes of earlier memberships. Until the epoch serves, each link is only for the member named here.
    pub links: Vec<(PeerUrl, Option<Member>)>,
    /// Those of the inherited memberships, and last that of its own.
    pub requirements: Vec<QuorumRequirement>,
}

impl Adoption {
    /// The origin of what `epoch` writes: an empty start begins a cluster, and a forced one a history.
    pub(crate) fn origin_of(&self, epoch: Epoch) -> Origin {
        match (&self.base, self.loss_accepted) {
            (None, _) => Origin { cluster: Some(epoch.leader), ..Origin::default() },
            (_, true) => {
                Origin { loss_accepted_in: Some(epoch), given_up: Some(self.data_epoch), ..self.origin }
            }
            (_, false) => self.origin,
        }
    }

    /// A first start begins at 1; another skips all that the last leader may have assigned above what was found, and one more: watches
    /// resume from this version, so it must not be one that a listing of the last leader may have shown. After an accepted loss nobody
    /// knows how many were assigned.
    fn last_version(&self, unix_ms: u64) -> Version {
        let skipped = self.applied_through + self.max_tail + 1;
        match (&self.base, self.loss_accepted) {
            (_, true) => skipped.max(version_after_loss(unix_ms)),
            (Some(_), false) => skipped,
            (None, false) => 0,
        }
    }
}

impl Plan {
    /// `new` has the leader's settings, and `answers` are those on which `adoption` was decided.
    pub(crate) fn new(
        new: &Membership,
        epoch: Epoch,
        adoption: &Adoption,
        answers: &Answers,
        unix_ms: u64,
    ) -> Plan {
        let roster = roster(new, adoption, answers);
        let mut links =
            Vec::from_iter(new.followers.iter().map(|url| (url.clone(), roster.members.get(url).copied())));
        let mut link_to = |url: &PeerUrl| {
            let member = answers[url].member();
            links.iter().position(|(_, other)| *other == Some(member)).unwrap_or_else(|| {
                links.push((url.clone(), Some(member)));
                links.len() - 1
            })
        };
        let mut requirements = Vec::new();
        for old in &adoption.requirements {
            let seats = seats(old, answers);
            // A member that is late can stand in for one that fails meanwhile.
            let late = seats.iter().filter(|seat| seat.found_at.is_none()).filter_map(|seat| {
                let is_kept = old.roster.as_ref()?.settled(seat.url)?.id == roster.members.get(seat.url)?.id;
                new.followers.iter().position(|url| is_kept && url == seat.url)
            });
            let mut require = |needed: usize, wanted: fn(&&Seat<'_>) -> bool| {
                let found = seats.iter().filter(wanted).filter_map(|seat| seat.found_at);
                let found: BTreeSet<usize> = found.map(&mut link_to).collect();
                let needed = needed.min(found.len());
                requirements.push(QuorumRequirement {
                    needed,
                    links: found.into_iter().chain(late.clone()).collect(),
                });
            };
            require(old.commit_quorum(), |seat| seat.commits);
            // A leader with the old list must find this epoch after as many losses as either W allows.
            require(old.largest_quorum().max(new.write_quorum), |_| true);
        }
        requirements
            .push(QuorumRequirement { links: (0..new.followers.len()).collect(), needed: new.write_quorum });
        let (origin, memory_lost_above) = (adoption.origin_of(epoch), adoption.memory_lost_above);
        let own = Membership {
            roster: Some(roster),
            lineage: adoption.lineage.clone(),
            restored_from: adoption.restored_from.clone(),
            disk: DiskTerms { origin, memory_lost_above, ..new.disk },
            ..new.clone()
        };
        // So the list stays short however often a leader dies before it serves.
        let earlier = adoption.requirements.iter().filter(|old| !old.has_terms_of(&own)).cloned().collect();
        Plan { version: adoption.last_version(unix_ms), own, earlier, links, requirements }
    }
}

/// The nodes that have responded, each once. A silent address keeps its member, which may then return without the others' consent.
fn roster(new: &Membership, adoption: &Adoption, answers: &Answers) -> Roster {
    let mut roster = Roster { name: new.name().map(str::to_owned), ..Roster::default() };
    let responding = new.followers.iter().filter_map(|url| Some((url, answers.get(url)?.member())));
    let has_responded = |id| answers.values().map(PromiseResponse::identity).any(|other| other == id);
    let last = adoption.requirements.last().and_then(|last| last.roster.as_ref());
    let silent = new.followers.iter().filter_map(|url| {
        let member = last?.members.get(url).filter(|member| !has_responded(member.id))?;
        Some((url, Member { since: 0, owes: None, ..*member }))
    });
    for (url, member) in responding.chain(silent) {
        if roster.members.values().all(|other| other.id != member.id) {
            roster.members.entry(url.clone()).or_insert(member);
        }
    }
    roster
}
