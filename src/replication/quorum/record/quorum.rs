//! The steps that change the write quorum of a running leader, without losing what was promised. PURE.
//!
//! A later start of the leader goes by the W that its followers have recorded ([`crate::replication::quorum::recovery`]):
//!
//! - At least F + 1 - W of them must answer. So each acknowledged write needs W copies, for every W that such a start may go by.
//! - W of them must be complete before the new epoch serves. So the start after that one, which may go by the record of
//!   another follower, meets one of them.
//!
//! Not all followers record a change at the same time, so both numbers are recorded first, and count for the worse of the
//! two. Joint consensus changes members in the same way (Ongaro, 2014, 4.3).
//!
//! ```text
//!   writes need     max(old, new) ───────────────────────────────────────▶ new
//!   is recorded     both ──▶ by max(old, new) followers, which also hold ─▶ new ──▶ by W followers: answered
//!                            everything written before
//! ```
//!
//! If that does not succeed in time, the old W holds again. A start goes by the newest record that it finds. A record of both
//! asks for more than necessary, never for less.
//!
//! After a start or a failed change, followers keep the previous record until the next heartbeat. Suppose
//! that a leader of five has just started with W = 3 instead of 2, and fails in that moment with two of them.
//! The writes survive, but the next leader still wants data from four, and waits for a forced recovery.
//! Likewise, a change from W = F can leave its majority in effect for that long. A follower that was taken out of
//! `FOLLOWERS` hears of no change at all, so the same holds for a next leader that lists it again.

use super::{FollowerView, Record, Wanted};
use crate::store::Version;

/// A change of W, while both numbers are recorded.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct QuorumChange {
    from: usize,
    to: usize,
    /// The first round that carries both.
    round: u64,
    /// Writes up to this version may have been acknowledged with fewer copies, or on fewer disks.
    version: Version,
}

impl Record {
    /// The W in effect: the number of followers that a write waits for.
    pub(crate) fn write_quorum(&self) -> usize {
        self.own.largest_quorum()
    }

    /// Records both the present W and `to`. `version` is the last one assigned.
    pub(crate) fn begin_change(&mut self, to: usize, version: Version) -> Wanted {
        let from = self.write_quorum();
        let own = self.revise();
        own.write_quorum = from.min(to);
        own.larger_quorum = Some(from.max(to));

        self.change = Some(QuorumChange { from, to, round: self.begin_round(), version });
        Wanted::Heartbeats
    }

    /// Returns true if the larger quorum has recorded both numbers, and holds every write from before that.
    pub(crate) fn is_change_ready(&self, followers: &[FollowerView]) -> bool {
        let Some(change) = self.change else { return false };

        let is_recorded = self.is_quorum(followers, |follower| follower.has_confirmed(change.round));
        let is_held = self.is_quorum(followers, |follower| follower.held >= change.version);
        let is_kept = self.is_quorum(followers, |follower| follower.kept >= change.version);
        is_recorded && is_held && is_kept
    }

    /// Records the new W alone. The change must have been ready.
    pub(crate) fn finish_change(&mut self) -> Wanted {
        self.change.take().map_or(Wanted::Nothing, |change| self.record_only(change.to))
    }

    /// Records the old W alone, which is safe at any time.
    pub(crate) fn abandon_change(&mut self) -> Wanted {
        self.change.take().map_or(Wanted::Nothing, |change| self.record_only(change.from))
    }

    fn record_only(&mut self, write_quorum: usize) -> Wanted {
        let own = self.revise();
        own.write_quorum = write_quorum;
        own.larger_quorum = None;

        self.begin_round();
        Wanted::Heartbeats
    }
}
