//! Rejects a change that cannot be replicated now. It has no version yet and is stored nowhere, so its client
//! may retry it.

use crate::input::QuorumSize;
use crate::mode::Durability;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::WriteFailure;
use crate::replication::quorum::backlog::Size;
use crate::replication::quorum::leader::{Core, Leader};

impl Leader {
    /// The number of followers that a write waits for: those that it asks for, or else W.
    pub(super) fn quorum_of(&self, asked: Option<u64>) -> usize {
        asked.map_or_else(|| self.write_quorum(), |quorum| QuorumSize(quorum).of(self.follower_count()))
    }

    /// Rejects a write that asks for a quorum that this cluster does not have.
    pub(super) fn check_quorum_range(&self, quorum: Option<u64>) -> Result<(), WriteFailure> {
        let count = self.follower_count();
        match quorum {
            Some(asked) if !(1..=count).contains(&QuorumSize(asked).of(count)) => Err(WriteFailure::Invalid(
                format!("quorum={asked}: it counts followers, so it must be from 1 to {count}"),
            )),
            _ => Ok(()),
        }
    }

    /// Checks that enough followers are up and in sync, and that they are not too far behind.
    pub(crate) fn check_admission(
        &self,
        core: &Core,
        size: Size,
        quorum: usize,
        durability: Durability,
    ) -> Result<(), Unavailable> {
        self.check_followers(core, quorum)?;
        self.check_disks(core, quorum, durability)?;
        self.check_room(core, size)
    }

    fn check_room(&self, core: &Core, size: Size) -> Result<(), Unavailable> {
        let limits = &self.settings.limits;

        // The next leader allows for MAX_TAIL versions that it cannot see, so this one must not get further.
        let last_version = core.version + size.entries as u64;
        let kept = self.kept(core);
        if last_version.saturating_sub(kept) > limits.max_tail {
            let message = format!(
                "WRITE_QUORUM followers hold every write up to {kept} only, MAX_TAIL ({}) behind: nothing was stored, \
                 try again when they have caught up",
                limits.max_tail
            );
            return Err(Unavailable::new(Reason::TailFull, message));
        }

        // A follower that lacks a dropped entry needs a snapshot. If the quorum did, all writes would stop.
        if !core.backlog.has_room(size, self.stable(core)) {
            let message = format!(
                "entries of BACKLOG_MAX_BYTES ({}) wait for WRITE_QUORUM followers: nothing was stored, try again",
                limits.backlog_max_bytes
            );
            return Err(Unavailable::new(Reason::Overloaded, message));
        }

        // A client that waits must not lose its slot.
        if !core.tally.has_room(size.entries) {
            let message = "too many writes wait for their quorum: nothing was stored, try again";
            return Err(Unavailable::new(Reason::Overloaded, message));
        }
        Ok(())
    }
}
