//! The outcomes of the newest applied operations, for readers of the log.
//!
//! Versions are assigned when an entry is applied, so the log itself does not contain them, and not every operation
//! gets one. For each of the last [`OUTCOMES_MAX`] entries applied since the start, this keeps the version before the
//! entry and the operations that were not given one, as long as those are at most [`EXCEPTIONS_MAX`]. Older outcomes are not known.
//! Pure.

use std::collections::VecDeque;

use crate::replication::history::OpOutcome;
use crate::replication::raft::types::Outcome;
use crate::store::{Group, Version};

/// Entries whose outcomes are kept, at most: 32 bytes each.
pub(crate) const OUTCOMES_MAX: usize = 65_536;

/// Operations that were not given exactly one version, over all entries that are kept, at most: 12 bytes each.
const EXCEPTIONS_MAX: usize = 1 << 20;

/// The newest entries, without holes.
#[derive(Default)]
pub(crate) struct RecentOutcomes {
    /// The index of the oldest.
    first: u64,
    entries: VecDeque<EntryOutcomes>,
    /// The number of exceptions in all of them.
    exceptions: usize,
}

struct EntryOutcomes {
    /// The last version given before it.
    before: Version,
    count: u32,
    /// The operations that were not given exactly one version, by their place in the entry.
    exceptions: Box<[Exception]>,
}

struct Exception {
    place: u32,
    /// Versions that the entry has given up to here, this operation included.
    given: u32,
    kind: ExceptionKind,
}

#[derive(Clone, Copy)]
enum ExceptionKind {
    Refused,
    /// An earlier entry has applied it, or it was dropped.
    Repeated,
    /// A transaction, which may have been given several versions or none.
    Transaction {
        succeeded: bool,
    },
}

impl EntryOutcomes {
    /// The last version given once the first `count` operations were applied.
    fn version_after(&self, count: u32) -> Version {
        let exceptions = self.exceptions.partition_point(|exception| exception.place < count);
        // Each operation after the last exception was given one version.
        let given = match self.exceptions[..exceptions].last() {
            Some(last) => u64::from(last.given) + u64::from(count - last.place - 1),
            None => u64::from(count),
        };
        self.before + given
    }
}

impl RecentOutcomes {
    /// Records the entry of `index`, which was applied when `before` was the last version given. `repeats` are the places of the
    /// outcomes that are those of earlier entries, ascending.
    pub(crate) fn push(&mut self, index: u64, before: Version, outcomes: &[Outcome], repeats: &[u32]) {
        if self.first + self.entries.len() as u64 != index {
            // The state was replaced by that of a snapshot.
            *self = RecentOutcomes { first: index, ..RecentOutcomes::default() };
        }
        let mut last = before;
        let exceptions = (0u32..).zip(outcomes).filter_map(|(place, outcome)| {
            let kind = match outcome {
                Outcome::Mismatch(_) | Outcome::NotFound | Outcome::Refused(_) => ExceptionKind::Refused,
                Outcome::Dropped => ExceptionKind::Repeated,
                // Its client has sent it again.
                Outcome::Transaction(outcome) if outcome.is_replayed => ExceptionKind::Repeated,
                _ if repeats.binary_search(&place).is_ok() => ExceptionKind::Repeated,
                Outcome::Done(version) => {
                    assert_eq!(*version, last + 1, "R6: a version is skipped or given twice");
                    last = *version;
                    return None;
                }
                Outcome::Transaction(outcome) => {
                    last = outcome.version;
                    ExceptionKind::Transaction { succeeded: outcome.succeeded }
                }
            };
            let given = u32::try_from(last - before).unwrap_or(u32::MAX);
            Some(Exception { place, given, kind })
        });
        let exceptions: Box<[Exception]> = exceptions.collect();
        let count = u32::try_from(outcomes.len()).unwrap_or(u32::MAX);
        self.exceptions += exceptions.len();
        self.entries.push_back(EntryOutcomes { before, count, exceptions });
        while (self.entries.len() > OUTCOMES_MAX || self.exceptions > EXCEPTIONS_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.exceptions -= oldest.exceptions.len();
            self.first += 1;
        }
    }

    /// The outcome of the operation at `place`, counted from 0, of the entry of `index`, and the versions that it was given, if they are
    /// several.
    pub(crate) fn of(&self, index: u64, place: usize) -> (OpOutcome, Option<Group>) {
        self.find(index, place, false)
    }

    /// The same for a transaction that stands for one write, which is rejected if a comparison does not hold.
    pub(crate) fn of_write(&self, index: u64, place: usize) -> (OpOutcome, Option<Group>) {
        self.find(index, place, true)
    }

    fn find(&self, index: u64, place: usize, is_write: bool) -> (OpOutcome, Option<Group>) {
        let nth = index.checked_sub(self.first).and_then(|nth| usize::try_from(nth).ok());
        let entry = nth.and_then(|nth| self.entries.get(nth));
        let place = u32::try_from(place).ok();
        let Some((entry, place)) = entry.zip(place).filter(|(entry, place)| *place < entry.count) else {
            return (OpOutcome::Unknown, None);
        };
        let exception = entry.exceptions.binary_search_by_key(&place, |exception| exception.place);
        match exception.map(|at| entry.exceptions[at].kind) {
            Ok(ExceptionKind::Refused) => (OpOutcome::Refused, None),
            Ok(ExceptionKind::Repeated) => (OpOutcome::Repeated, None),
            Ok(ExceptionKind::Transaction { succeeded: false }) if is_write => (OpOutcome::Refused, None),
            Ok(ExceptionKind::Transaction { .. }) | Err(_) => {
                let group =
                    Group { first: entry.version_after(place) + 1, last: entry.version_after(place + 1) };
                (OpOutcome::Done(group.last), Some(group).filter(|group| group.first < group.last))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::TransactionOutcome;

    /// Entries full of transactions took 0.8 GB.
    #[test]
    fn what_is_kept_is_limited_by_operations_too() {
        let (mut recent, refused) = (RecentOutcomes::default(), vec![Outcome::NotFound; 1_024]);
        let entries = 2 * EXCEPTIONS_MAX as u64 / 1_024;
        for index in 1..=entries {
            recent.push(index, 0, &refused, &[]);
        }
        assert_eq!(recent.entries.len() * 1_024, EXCEPTIONS_MAX);
        assert_eq!(recent.of(entries, 1_023).0, OpOutcome::Refused);
        assert_eq!(recent.of(1, 0).0, OpOutcome::Unknown);
    }

    proptest! {
        /// Shows R15.
        #[test]
        fn what_became_of_an_operation_is_what_its_outcome_said(
            first in 1u64..9, entries in proptest::collection::vec(proptest::collection::vec(0u8..6, 0..8), 1..20),
        ) {
            let (mut recent, mut version, mut told) = (RecentOutcomes::default(), 40, Vec::new());
            let (mut groups, mut found) = (Vec::new(), Vec::new());
            for (index, entry) in (first..).zip(&entries) {
                let before = version;
                let outcomes: Vec<(Outcome, OpOutcome)> = entry.iter().map(|kind| match kind {
                    0 => (Outcome::NotFound, OpOutcome::Refused),
                    // One that was given before this entry, or within it. Its version does not tell.
                    1 if version % 2 == 0 => (Outcome::Done(version), OpOutcome::Repeated),
                    1 => {
                        let outcome = TransactionOutcome { version, ..TransactionOutcome::default() };
                        (Outcome::Transaction(outcome.into()), OpOutcome::Repeated)
                    }
                    2 => (Outcome::Dropped, OpOutcome::Repeated),
                    3 | 4 => {
                        groups.extend((*kind == 4).then_some(Group { first: version + 1, last: version + 4 }));
                        version += u64::from(*kind - 3) * 4;
                        let outcome = TransactionOutcome { version, ..TransactionOutcome::default() };
                        (Outcome::Transaction(outcome.into()), OpOutcome::Done(version))
                    }
                    _ => { version += 1; (Outcome::Done(version), OpOutcome::Done(version)) }
                }).collect();
                let repeats = (0..).zip(&outcomes).filter(|(_, (_, expected))| *expected == OpOutcome::Repeated);
                let repeats: Vec<u32> = repeats.map(|(place, _)| place).collect();
                let said: Vec<Outcome> = outcomes.iter().map(|(outcome, _)| outcome.clone()).collect();
                recent.push(index, before, &said, &repeats);
                told.push((index, outcomes));
            }
            for (index, outcomes) in told {
                for (place, (_, expected)) in outcomes.iter().enumerate() {
                    let (outcome, group) = recent.of(index, place);
                    prop_assert_eq!(outcome, *expected);
                    found.extend(group);
                }
                prop_assert_eq!(recent.of(index, outcomes.len()).0, OpOutcome::Unknown);
            }
            prop_assert_eq!(found, groups);
            prop_assert_eq!(recent.of(first - 1, 0).0, OpOutcome::Unknown);
            prop_assert_eq!(recent.of(first + entries.len() as u64, 0).0, OpOutcome::Unknown);
        }
    }

    #[test]
    fn only_the_newest_are_kept_and_none_from_before_a_snapshot() {
        let mut recent = RecentOutcomes::default();
        let last = OUTCOMES_MAX as u64 + 10;
        for index in 1..=last {
            recent.push(index, index - 1, &[Outcome::Done(index)], &[]);
        }
        assert_eq!((recent.of(10, 0).0, recent.of(11, 0).0), (OpOutcome::Unknown, OpOutcome::Done(11)));
        assert_eq!(recent.of(last, 0).0, OpOutcome::Done(last));
        recent.push(last + 50, 500_000, &[Outcome::Mismatch(3), Outcome::Done(500_001)], &[]);
        assert_eq!(
            (recent.of(last, 0).0, recent.of(last + 50, 0).0),
            (OpOutcome::Unknown, OpOutcome::Refused)
        );
        assert_eq!(recent.of(last + 50, 1).0, OpOutcome::Done(500_001));
    }
}
