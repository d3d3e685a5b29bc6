//! What a node reports about disks.

use std::fmt;

use crate::mode::Durability;
use crate::store::Version;
use crate::wire::{Epoch, Membership};

/// The versions among which `memory` writes may be missing, because followers lost their memory together with the last leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PossibleLoss {
    /// Every write before this version is there.
    pub from: Version,
    /// The last version that an earlier leader may have assigned.
    pub through: Version,
}

impl fmt::Display for PossibleLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "memory writes from version {} on may be missing after an unclean stop; every disk write at WRITE_QUORUM is there",
            self.from
        )
    }
}

/// The disks as one node sees them.
pub(crate) enum DurabilityStatus {
    /// At the leader.
    Leader(LeaderDurability),
    /// At a follower.
    Follower {
        /// Every version up to this one is on its disk; `None` without one.
        synced_version: Option<Version>,
        /// The epoch and the settings of its last leader.
        terms: Option<(Epoch, Box<Membership>)>,
    },
}

/// The disks as the leader sees them.
pub(crate) struct LeaderDurability {
    /// `DURABILITY`.
    pub default: Durability,
    /// What each follower has synced, in the order of `FOLLOWERS`; `None` if it is not known to have a disk.
    pub followers: Vec<Option<Version>>,
    /// Followers with a disk that are up and complete.
    pub disks_up: usize,
    /// The followers whose data a starting leader needs.
    pub disks_for_restart: usize,
    /// W followers have synced every version up to this one.
    pub synced_version: Version,
    /// What its start may have missed.
    pub possible_loss: Option<PossibleLoss>,
}

impl LeaderDurability {
    /// What a power cut would do, and what the last one has done, in sentences. `None` without disks.
    pub(crate) fn note(&self) -> Option<String> {
        let power_cut = match self.default {
            Durability::Memory => {
                "A power cut of all may take the last writes, unless they ask for durability=disk."
            }
            Durability::Disk => "Writes wait for the disks, and survive a power cut of all.",
        };
        let loss = self.possible_loss.map(|loss| format!(" At this start, {loss}.")).unwrap_or_default();
        let (disks, needed) = (self.followers.iter().flatten().count(), self.disks_for_restart);
        let operator = match disks < needed {
            true => format!(", and a restart of all would need an operator unless {needed} have one"),
            false => String::new(),
        };
        (self.disks_up > 0).then(|| {
            format!("Followers that are up with a disk: {}{operator}. {power_cut}{loss}", self.disks_up)
        })
    }
}
