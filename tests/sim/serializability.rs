//! Is the order of the versions one in which everything happened, across all keys?
//!
//! [`linearizability`](crate::linearizability) searches for an order of the operations on one key. Across keys there is nothing to search
//! for: versions number all changes, whatever their key, so they are the order, and what clients were told is compared with the state at
//! its place in it. That is strict serializability:
//!
//! - a transaction is carried out in the state just before the first of its versions, which are consecutive: its condition holds there, or
//!   it has taken the other branch,
//! - it reads that state, and what it has written itself,
//! - an operation that was answered before another one was sent comes before it.
//!
//! *What is not judged.* Nobody knows of every change: clients that watch may come too late for some, and clients that list all keys may
//! find one overwritten. Whatever such a change may have caused is accepted ([`Changes::may_hide`]). A transaction of unknown outcome is
//! judged if one of its values was seen. In quorum mode, only what W followers have acknowledged counts as an answer. What fewer hold may
//! be lost with its leader; and a leader that was replaced, and does not know it yet, may still give out versions below those of its
//! successor, as long as it needs fewer than W.

use std::collections::BTreeMap;

use quorate::store::Version;

use crate::linearizability::Moment;
use crate::transactions::{Part, SentTransaction, Step};
use crate::watching::{Change, WatchLog};

/// An operation that was answered, and its place: after the change of version `after`, with its own changes up to `through`. One that has
/// changed nothing has the same in both.
#[derive(Clone, Copy, Debug)]
struct Placed {
    called: Moment,
    returned: Moment,
    after: Version,
    through: Version,
}

/// When operations were sent and answered, and which keys stayed as they were.
#[derive(Default)]
pub struct History {
    now: Moment,
    operations: Vec<Placed>,
    /// Keys that have not changed after the first version and up to the second.
    unchanged: Vec<(usize, Version, Version)>,
}

impl History {
    /// An operation is sent now.
    pub fn call(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// The operation that was sent at `called` is answered now, and has made the last `changes` up to the version `through`.
    pub fn answer(&mut self, called: Moment, changes: u64, through: Version) {
        self.now += 1;
        self.operations.push(Placed { called, returned: self.now, after: through - changes, through });
    }

    /// A node that had every change up to `place` has shown these keys, with their versions.
    pub fn list(&mut self, place: Version, shown: &BTreeMap<usize, (Version, u64)>) {
        let shown = shown.iter().filter(|(_, (version, _))| *version < place);
        self.unchanged.extend(shown.map(|(key, (version, _))| (*key, *version, place)));
    }

    /// Judges everything by the changes that are `known`, and by those who have watched stretches of versions. Returns how many transactions
    /// were judged.
    pub fn judge(
        &self,
        known: BTreeMap<Version, Change>,
        watched: &[WatchLog],
        transactions: &[SentTransaction],
    ) -> Result<u64, String> {
        check_times(&self.operations)?;
        let watched: Vec<_> = watched.iter().flat_map(WatchLog::stretches).collect();
        check_transactions(&Changes::new(known, &watched, &self.unchanged), transactions)
    }
}

/// Judges real time: whatever was answered before an operation was sent comes before it.
fn check_times(operations: &[Placed]) -> Result<(), String> {
    let (mut by_call, mut by_return) = (operations.to_vec(), operations.to_vec());
    by_call.sort_by_key(|operation| operation.called);
    by_return.sort_by_key(|operation| operation.returned);
    let mut returned = by_return.into_iter().peekable();
    let mut newest: Option<Placed> = None;
    for operation in by_call {
        while let Some(earlier) = returned.next_if(|earlier| earlier.returned < operation.called) {
            newest = newest.filter(|newest| newest.through >= earlier.through).or(Some(earlier));
        }
        if let Some(newest) = newest.filter(|newest| newest.through > operation.after) {
            return Err(format!(
                "{operation:?} was sent after {newest:?} had been answered, and comes before it"
            ));
        }
    }
    Ok(())
}

/// The changes that took effect and stayed, as far as anybody has seen them.
struct Changes {
    by_version: BTreeMap<Version, Change>,
    /// The versions of each key, with the numbers that its values carry.
    by_key: BTreeMap<usize, BTreeMap<Version, Option<u64>>>,
    /// The version of each value.
    versions: BTreeMap<u64, Version>,
    /// Where each key may have others: after the first version and up to the second.
    unseen: BTreeMap<usize, Vec<(Version, Version)>>,
}

impl Changes {
    /// `watched` are the stretches of versions, after the first and up to the second, in which somebody saw every change.
    fn new(
        by_version: BTreeMap<Version, Change>,
        watched: &[(Version, Version)],
        unchanged: &[(usize, Version, Version)],
    ) -> Changes {
        let mut by_key: BTreeMap<usize, BTreeMap<Version, Option<u64>>> = BTreeMap::new();
        for (version, (key, number)) in &by_version {
            by_key.entry(*key).or_default().insert(*version, *number);
        }
        let numbered = by_version.iter().filter_map(|(version, (_, number))| Some(((*number)?, *version)));
        let versions = numbered.collect();
        let unseen = by_key.keys().map(|key| {
            let unchanged = unchanged.iter().filter(|(other, ..)| other == key);
            let unchanged = unchanged.map(|(_, after, through)| (*after, *through));
            (*key, gaps(watched.iter().copied().chain(unchanged).collect()))
        });
        let unseen = unseen.collect();
        Changes { by_version, by_key, versions, unseen }
    }

    /// Whether a change of the key that nobody saw may have a version after `after` and up to `through`.
    fn may_hide(&self, key: usize, after: Version, through: Version) -> bool {
        let Some(unseen) = self.unseen.get(&key) else { return true };
        unseen.iter().any(|(first, last)| {
            let (first, last) = (after.max(*first), through.min(*last));
            first < last && (self.by_version.range(first + 1..=last).count() as u64) < last - first
        })
    }

    /// The newest change of a key up to `place`: its version, and what the key holds after it.
    fn newest(&self, key: usize, place: Version) -> (Version, Option<u64>) {
        let newest = self.by_key.get(&key).and_then(|changes| changes.range(..=place).next_back());
        newest.map_or((0, None), |(version, number)| (*version, *number))
    }

    /// Whether the key may have been at `version` (0: absent) right after the change of version `place`.
    fn may_be_at(&self, key: usize, version: Version, place: Version) -> bool {
        let (newest, number) = self.newest(key, place);
        match version {
            0 => number.is_none() || self.may_hide(key, newest, place),
            _ if version == newest => number.is_some(),
            _ => newest < version && version <= place && self.may_hide(key, version - 1, version),
        }
    }

    /// Whether it may have been at another version.
    fn may_not_be_at(&self, key: usize, version: Version, place: Version) -> bool {
        let (newest, number) = self.newest(key, place);
        version != number.map_or(0, |_| newest) || self.may_hide(key, newest, place)
    }

    /// Whether the change of this version may have been this one.
    fn may_have(&self, version: Version, change: Change) -> bool {
        match self.by_version.get(&version) {
            Some(known) => *known == change,
            None => self.may_hide(change.0, version - 1, version),
        }
    }
}

/// What lies between stretches, each after its first version and up to its second.
fn gaps(mut stretches: Vec<(Version, Version)>) -> Vec<(Version, Version)> {
    stretches.sort_unstable();
    let (mut gaps, mut through) = (Vec::new(), 0);
    for (first, last) in stretches {
        if first > through {
            gaps.push((through, first));
        }
        through = through.max(last);
    }
    gaps.push((through, Version::MAX));
    gaps
}

/// Judges transactions by the state at their places. Returns how many were judged.
fn check_transactions(changes: &Changes, transactions: &[SentTransaction]) -> Result<u64, String> {
    let mut judged = 0;
    for transaction in transactions {
        let told = |error| format!("{error}: {transaction:?}");
        if let Some(answer) = &transaction.answer {
            let place = answer.version - transaction.changes_told(answer);
            check_at(changes, transaction, place).map_err(told)?;
        } else {
            let seen = |part: &Part| changes.versions.get(&part.number?).copied();
            let mut parts = transaction.parts.iter().enumerate();
            let Some((nth, version)) = parts.find_map(|(nth, part)| Some((nth, seen(part)?))) else {
                continue;
            };
            // The deletes before it have versions only if there was something to delete.
            let places = version.saturating_sub(nth as u64 + 1)..version;
            let verdicts = places.map(|place| check_at(changes, transaction, place));
            verdicts.reduce(Result::or).unwrap_or(Ok(())).map_err(told)?;
        }
        judged += 1;
    }
    Ok(judged)
}

/// Judges a transaction that was carried out right after the change of version `place`.
fn check_at(changes: &Changes, transaction: &SentTransaction, place: Version) -> Result<(), String> {
    // Without a response, each delete may have found nothing, and then took no version.
    let choices = if transaction.answer.is_none() { 1 << transaction.branch(true).len() } else { 1 };
    let check = |in_vain| check_with(changes, transaction, place, in_vain);
    (1..choices).fold(check(0), |result, in_vain| result.or_else(|first| check(in_vain).map_err(|_| first)))
}

/// The same if the deletes whose bits are set in `in_vain` have found nothing.
fn check_with(
    changes: &Changes,
    transaction: &SentTransaction,
    place: Version,
    in_vain: u32,
) -> Result<(), String> {
    let SentTransaction { parts, condition, answer, .. } = transaction;
    let succeeded = answer.as_ref().is_none_or(|answer| answer.succeeded);
    if let Some((key, wanted)) = *condition {
        // A write of one key replaces the version that it was checked against. It can outlive that one, but nothing came between.
        let has_replaced = matches!(&parts[..], [part] if part.key == key) && answer.is_none();
        let is_possible = match succeeded {
            true if has_replaced && wanted > changes.newest(key, place).0 => wanted <= place,
            true => changes.may_be_at(key, wanted, place),
            false => changes.may_not_be_at(key, wanted, place),
        };
        if !is_possible {
            let newest = changes.newest(key, place);
            return Err(format!("the wrong branch after version {place}, with key {key} at {newest:?}"));
        }
    }
    let (mut version, mut own) = (place, BTreeMap::new());
    for (nth, step) in transaction.branch(succeeded).into_iter().enumerate() {
        let told = answer.as_ref().map(|answer| answer.results[nth]);
        match step {
            Step::Read(key) => {
                let Some((shown, number)) = told else { continue };
                let is_right = match own.get(&key) {
                    Some(written) => *written == shown,
                    None => changes.may_be_at(key, shown, place),
                };
                // A value names its write.
                let is_its =
                    number.and_then(|number| changes.versions.get(&number)).is_none_or(|at| *at == shown);
                if !(is_right && is_its) {
                    return Err(format!("key {key} was read as {told:?} after version {place}"));
                }
            }
            Step::Change(Part { key, number }) => {
                let was_there = changes.may_not_be_at(key, 0, place);
                let is_next = changes.may_have(version + 1, (key, number));
                let is_done = told.map_or(
                    number.is_some() || was_there && is_next && in_vain >> nth & 1 == 0,
                    |(version, _)| version > 0,
                );
                let is_possible = match is_done {
                    true => is_next && (number.is_some() || was_there),
                    // There was nothing to delete.
                    false => number.is_none() && changes.may_be_at(key, 0, place),
                };
                version += u64::from(is_done);
                if !is_possible || told.is_some_and(|(told, _)| is_done && told != version) {
                    return Err(format!("version {version} is not that of the change of key {key}"));
                }
                own.insert(key, if is_done && number.is_some() { version } else { 0 });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transactions::Answer;

    const A: usize = 0;
    const B: usize = 1;
    const C: usize = 2;

    /// Two writes, a transaction of two, a delete, another transaction of two, a version that was lost, and a write.
    const CHANGES: [(Version, Change); 8] = [
        (1, (A, Some(10))),
        (2, (B, Some(20))),
        (3, (A, Some(11))),
        (4, (B, Some(21))),
        (5, (A, None)),
        (6, (A, Some(12))),
        (7, (C, Some(30))),
        (9, (B, Some(22))),
    ];

    /// What is known to those who have watched these stretches.
    fn changes(watched: &[(Version, Version)], unchanged: &[(usize, Version, Version)]) -> Changes {
        let is_seen =
            |version| watched.iter().any(|(after, through)| *after < version && version <= *through);
        let seen = CHANGES.into_iter().filter(|(version, _)| is_seen(*version));
        Changes::new(seen.collect(), watched, unchanged)
    }

    fn write(key: usize, number: u64) -> Part {
        Part { key, number: Some(number) }
    }

    fn sent(condition: Option<(usize, Version)>, read: Option<usize>, parts: &[Part]) -> SentTransaction {
        SentTransaction { parts: parts.to_vec(), condition, read, answer: None }
    }

    fn told(
        transaction: &SentTransaction,
        succeeded: bool,
        version: Version,
        results: &[(Version, Option<u64>)],
    ) -> SentTransaction {
        let answer = Some(Answer { succeeded, version, results: results.to_vec() });
        SentTransaction { answer, ..transaction.clone() }
    }

    /// Shows G17.
    #[test]
    fn transactions_fit_the_state_at_their_places() {
        let (two, swap) =
            (&[write(A, 11), write(B, 21)], &[Part { key: B, number: None }, write(A, 12), write(C, 30)]);
        let (first, reads_b) = (sent(Some((A, 1)), None, two), sent(Some((A, 1)), Some(B), two));
        let late = sent(Some((A, 1)), Some(B), &[write(C, 99)]);
        let removal = sent(None, Some(A), &[Part { key: A, number: None }]);
        let one = [(3, None), (4, None)];
        let read = [(2, Some(20)), (3, None), (4, None), (4, Some(21))];
        let judged: [(&str, SentTransaction, bool); 21] = [
            ("done", told(&first, true, 4, &one), true),
            ("of unknown outcome, and seen", first.clone(), true),
            ("of unknown outcome, and never seen", sent(Some((A, 77)), None, &[write(A, 99)]), true),
            ("with reads", told(&reads_b, true, 4, &read), true),
            ("the other branch", told(&late, false, 4, &[(3, Some(11)), (4, Some(21))]), true),
            ("the other branch, without the key", told(&late, false, 5, &[(0, None), (4, Some(21))]), true),
            ("a delete", told(&removal, true, 5, &[(3, Some(11)), (5, None), (0, None)]), true),
            ("a delete of nothing", told(&removal, true, 5, &[(0, None), (0, None), (0, None)]), true),
            ("a write that has outlived what it replaced", sent(Some((B, 8)), None, &[write(B, 22)]), true),
            ("a write that has outlived its condition", sent(Some((C, 8)), None, &[write(B, 22)]), false),
            ("the wrong branch", told(&sent(Some((A, 2)), None, two), true, 4, &one), false),
            ("the wrong branch, of unknown outcome", sent(Some((C, 1)), None, two), false),
            (
                "the other branch, but the condition held",
                told(&late, false, 2, &[(1, Some(10)), (2, Some(20))]),
                false,
            ),
            ("a stale read", told(&late, false, 4, &[(3, Some(11)), (2, Some(20))]), false),
            ("a read of the future", told(&late, false, 3, &[(3, Some(11)), (4, Some(21))]), false),
            (
                "a read without its own write",
                told(&reads_b, true, 4, &[(2, Some(20)), (3, None), (4, None), (2, Some(20))]),
                false,
            ),
            ("a value of another version", told(&late, false, 4, &[(3, Some(10)), (4, Some(21))]), false),
            ("another change in between", sent(None, None, &[write(B, 20), write(A, 12)]), false),
            ("versions of others", told(&sent(None, None, two), true, 5, &[(4, None), (5, None)]), false),
            ("a delete that was left out", sent(None, None, swap), false),
            ("a delete of nothing, but there was something", told(&removal, true, 4, &[(0, None); 3]), false),
        ];
        for (what, transaction, is_possible) in &judged {
            let found =
                check_transactions(&changes(&[(0, 4), (4, 9)], &[]), std::slice::from_ref(transaction));
            assert_eq!(found.is_ok(), *is_possible, "{what}: {found:?}");
        }
        // Nobody saw versions 2 to 4, so any key may have been changed there, but not in one version twice.
        let [hidden, listed] = [&[][..], &[(A, 1, 2)]].map(|unchanged| changes(&[(0, 1), (4, 9)], unchanged));
        let is_possible = |transaction| check_transactions(&hidden, &[transaction]).is_ok();
        let of_hidden = told(&late, false, 4, &[(2, Some(11)), (3, Some(21))]);
        assert!(
            check_transactions(&listed, std::slice::from_ref(&of_hidden)).is_err(),
            "still at version 1 then"
        );
        assert!(is_possible(of_hidden));
        assert!(!is_possible(told(&late, false, 4, &[(5, Some(11)), (3, Some(21))])), "later than its place");
        assert!(!is_possible(told(&late, false, 7, &[(3, Some(11)), (4, Some(21))])), "overwritten since");
    }

    /// Shows G17.
    #[test]
    fn what_was_answered_first_comes_first() {
        // Sent and answered, changes, and the last version.
        let is_possible = |operations: &[(Moment, Moment, u64, Version)]| {
            let place = |(called, returned, changes, through): (Moment, Moment, u64, Version)| Placed {
                called,
                returned,
                after: through - changes,
                through,
            };
            check_times(&operations.iter().copied().map(place).collect::<Vec<_>>()).is_ok()
        };
        assert!(is_possible(&[(1, 2, 1, 1), (3, 4, 2, 3), (5, 6, 0, 3), (7, 8, 1, 4)]));
        assert!(is_possible(&[(1, 9, 1, 2), (2, 3, 1, 1), (4, 8, 0, 1)]), "at the same time");
        assert!(!is_possible(&[(1, 2, 1, 2), (3, 4, 1, 1)]), "swapped");
        assert!(!is_possible(&[(1, 2, 1, 2), (3, 4, 2, 3)]), "a transaction around an earlier write");
        assert!(!is_possible(&[(1, 2, 1, 2), (3, 4, 0, 1)]), "a read of the past");
        assert!(!is_possible(&[(1, 2, 0, 2), (3, 4, 1, 2)]), "a write before what was read already");
        assert!(!is_possible(&[(1, 2, 1, 5), (3, 4, 1, 7), (3, 5, 1, 6), (6, 7, 1, 3)]), "the newest counts");
    }
}
