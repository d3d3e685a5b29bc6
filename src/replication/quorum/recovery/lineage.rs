//! Recognizes writes that a start has overlooked. PURE.
//!
//! Beyond the limit in `members.rs`, a leader can begin without something that was committed. The follower that
//! holds it may return many starts later, so each start records what it began with, and passes that list on.

use super::claim::{Answers, holders};
use crate::wire::{CompleteState, Epoch};

/// Starts that are remembered. They take at most 8 KiB of a snapshot's first message.
const STARTS_MAX: usize = 128;

/// The lineage of a start that begins with the data of `data_epoch`. A forced one begins a new history.
pub(super) fn lineage(answers: &Answers, data_epoch: Epoch, is_forced: bool) -> Vec<(Epoch, u64)> {
    let sources = || holders(answers).filter(|(_, state)| state.data_epoch == data_epoch);
    let records = || sources().filter_map(|(_, state)| state.memberships.last());
    // Followers before 0.5.0 record none.
    let longest = records().map(|own| &own.lineage[..]).max_by_key(|lineage| lineage.len());
    let earlier = longest.filter(|_| !is_forced).unwrap_or_default();
    let found = records().map(|own| (data_epoch, own.revision)).max();
    earlier.iter().skip((earlier.len() + 1).saturating_sub(STARTS_MAX)).copied().chain(found).collect()
}

/// Returns true if `claim`, of the same history as `epoch`, shows something committed that a start in that
/// epoch's `lineage` has not seen.
pub(crate) fn is_overlooked(claim: &CompleteState, lineage: &[(Epoch, u64)], epoch: Epoch) -> bool {
    // The first revision says that the epoch serves.
    let served = claim.memberships.last().filter(|own| own.revision > 0 && claim.data_epoch < epoch);
    let found = lineage.iter().rfind(|(ancestor, _)| *ancestor <= claim.data_epoch);
    served.zip(found).is_some_and(|(own, found)| {
        (claim.data_epoch, own.roster.as_ref().map_or(0, |roster| roster.committed)) > *found
    })
}
