//! The outcomes that the state machine remembers, so that a write which is in the log twice is applied once.
//!
//! A message may arrive twice, and the node that took a write sends it again when it does not know its outcome. So
//! every write has an identity before it travels: the node that took it (its *origin*), the origin's start, and a number
//! that counts the writes of this start. The first entry with an identity is applied, and its outcome is remembered; a
//! later one gets the same outcome and changes nothing.
//!
//! ```text
//!                 settled              window: remembered outcomes
//!  1 ─────────────────┤ done(7) │ mismatch(3) │ – │ done(9) │       sequences of one origin's start
//!    forgotten: the origin waits for none of these
//! ```
//!
//! Every node forgets outcomes at the same place in the log. Each write carries the sequence up to which its origin
//! waits for no outcome (`settled`); a new start of an origin replaces the previous one; and a removed member is
//! forgotten when the membership without it is applied. A write with a forgotten identity is dropped, because no client
//! waits for it. Snapshots contain all of this. Pure, and the same on every node.
//!
//! Clients' idempotency records (`store/idempotency/table.rs`) are a separate table, kept by name and for minutes. In a
//! shared one, every write would pay for that and count against `IDEMPOTENCY_MAX`.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::{Outcome, StorageId, WriteId};
use crate::store::{Checksum, Value};

/// Outcomes remembered for one origin, at most. `write/origin.rs` keeps the distance between the oldest write that an origin
/// waits for and its newest below this.
pub(crate) const WINDOW_MAX: u64 = 65_536;
/// A record of a snapshot ends once its outcomes have this many bytes. With its last outcome, which may have read 4 KiB, it must fit into
/// the room that the smallest message has beside a batch and an entry.
const RECORD_BYTES_MAX: usize = 8 << 10;
/// Bytes of the JSON of an outcome, or of one result of a transaction without its value, at most.
const OUTCOME_BYTES: usize = 96;

/// The writes that are remembered, of all origins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dedup(BTreeMap<StorageId, Window>);

/// The writes that are remembered of one origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Window {
    start: u64,
    settled: u64,
    /// Of the sequences after `settled`, in order; `None` where none was applied yet.
    outcomes: VecDeque<Option<Outcome>>,
}

/// The treatment of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Apply it, and [remember](Dedup::remember) its outcome.
    New,
    /// It was applied before, with this outcome.
    Repeated(Outcome),
    /// It may have been applied before, and its origin no longer waits for it; or its origin is not a member.
    Dropped,
}

impl Dedup {
    /// Decides whether to apply the write `id`, whose origin waits for no write up to `settled`. `is_member` returns
    /// whether a node is a member at this place in the log.
    pub(crate) fn judge(
        &mut self,
        id: WriteId,
        settled: u64,
        is_member: impl FnOnce(StorageId) -> bool,
    ) -> Verdict {
        // Only a member gets a window. The outcomes of a removed node are forgotten, so its late repeat would
        // be applied a second time.
        let window = match self.0.get_mut(&id.origin) {
            Some(window) => window,
            None if is_member(id.origin) => self.0.entry(id.origin).or_default(),
            None => return Verdict::Dropped,
        };

        // Sequences count within one start, so the starts are compared first. The process of the earlier one
        // is gone, and with it every client that waited for its writes.
        if id.start < window.start {
            return Verdict::Dropped;
        }
        if id.start > window.start {
            *window = Window { start: id.start, ..Window::default() };
        }

        // The window moves past the writes that the origin no longer waits for, and far enough to stay within
        // its limit, whatever an origin sends. A write behind it may have been applied and forgotten.
        let settled_min = id.sequence.saturating_sub(WINDOW_MAX);
        window.settle(settled.max(settled_min));
        let Some(place) = id.sequence.checked_sub(window.settled + 1) else { return Verdict::Dropped };

        // Only a remembered outcome shows a repeat. Of two batches in flight, the later one may be appended
        // first, so a gap is a write that may yet come.
        match usize::try_from(place).ok().and_then(|place| window.outcomes.get(place)) {
            Some(Some(outcome)) => Verdict::Repeated(outcome.clone()),
            Some(None) | None => Verdict::New,
        }
    }

    /// Remembers the outcome of a write that was just judged to be new.
    pub(crate) fn remember(&mut self, id: WriteId, outcome: Outcome) {
        let Some(window) = self.0.get_mut(&id.origin) else { return };
        let place = id.sequence.checked_sub(window.settled + 1);
        let Some(place) = place.and_then(|place| usize::try_from(place).ok()) else { return };
        if window.outcomes.len() <= place {
            window.outcomes.resize(place + 1, None);
        }
        assert!(window.outcomes[place].is_none(), "R16: {id:?} is applied a second time");
        window.outcomes[place] = Some(outcome);
        assert!(window.outcomes.len() as u64 <= WINDOW_MAX, "R16: more is remembered than a snapshot takes");
    }

    /// Forgets all origins that are not members any more.
    pub(crate) fn retain_members(&mut self, is_member: impl Fn(StorageId) -> bool) {
        self.0.retain(|origin, _| is_member(*origin));
    }

    /// Everything as records of a snapshot.
    pub(crate) fn records(&self) -> Vec<DedupRecord> {
        let mut records = Vec::new();
        for (&origin, &Window { start, settled, ref outcomes }) in &self.0 {
            // `start` and `settled` are kept even without outcomes, because late repeats are recognized by them.
            let empty = |skipped| DedupRecord { origin, start, settled, skipped, outcomes: Vec::new() };
            let (mut record, mut bytes) = (empty(0), 0);
            for (place, outcome) in outcomes.iter().enumerate() {
                if bytes >= RECORD_BYTES_MAX {
                    records.push(std::mem::replace(&mut record, empty(place)));
                    bytes = 0;
                }
                bytes += OUTCOME_BYTES;
                if let Some(Outcome::Transaction(outcome)) = outcome {
                    bytes += outcome.read_bytes() + outcome.results.len() * OUTCOME_BYTES;
                }
                record.outcomes.push(outcome.clone());
            }
            records.push(record);
        }
        records
    }

    /// Restores the next record of a snapshot. Fails if it does not continue the previous ones.
    pub(crate) fn restore(&mut self, record: DedupRecord) -> Result<(), String> {
        let DedupRecord { origin, start, settled, skipped, outcomes } = record;
        let window = self.0.entry(origin).or_default();
        if window.outcomes.len() != skipped
            || (skipped > 0 && (window.start, window.settled) != (start, settled))
        {
            return Err(format!("outcomes of the writes of {origin} are missing before the {skipped}th"));
        }
        (window.start, window.settled) = (start, settled);
        window.outcomes.extend(outcomes);
        match window.outcomes.len() as u64 > WINDOW_MAX {
            true => Err(format!("more than {WINDOW_MAX} outcomes of the writes of {origin}")),
            false => Ok(()),
        }
    }
}

impl Window {
    fn settle(&mut self, settled: u64) {
        let Some(count) = settled.checked_sub(self.settled).filter(|count| *count > 0) else { return };
        // An origin also settles writes that it gave up and that were never appended, so `settled` may lie beyond the window.
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(self.outcomes.len());
        self.outcomes.drain(..count);
        self.settled = settled;
    }
}

/// A part of what is remembered of one origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DedupRecord {
    origin: StorageId,
    start: u64,
    settled: u64,
    /// Outcomes of this origin in the records before.
    #[serde(default, skip_serializing_if = "is_zero")]
    skipped: usize,
    outcomes: Vec<Option<Outcome>>,
}

impl DedupRecord {
    /// Adds the record's contents to a checksum.
    pub(crate) fn add_to(&self, checksum: &mut Checksum) {
        let DedupRecord { origin, start, settled, skipped, outcomes } = self;
        for number in [*origin, *start, *settled, *skipped as u64] {
            checksum.add_bytes(&number.to_le_bytes());
        }
        for outcome in outcomes {
            let (kind, version) = match outcome {
                None => (0, 0),
                Some(Outcome::Done(version)) => (1, *version),
                Some(Outcome::Mismatch(version)) => (2, *version),
                Some(Outcome::NotFound) => (3, 0),
                Some(Outcome::Dropped) => (4, 0),
                Some(Outcome::Refused(error)) => (7, *error as u64),
                Some(Outcome::Transaction(outcome)) => (5 + u8::from(outcome.succeeded), outcome.version),
            };
            checksum.add_bytes(&[kind]);
            checksum.add_bytes(&version.to_le_bytes());
            if let Some(Outcome::Transaction(outcome)) = outcome {
                checksum.add_bytes(&outcome.results.len().to_le_bytes());
                for result in &outcome.results {
                    let value = result.value.as_ref().map_or("", Value::as_str);
                    checksum.add_bytes(&result.version.to_le_bytes());
                    checksum.add_bytes(&value.len().to_le_bytes());
                    checksum.add_bytes(value.as_bytes());
                }
            }
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::store::{TransactionOutcome, TransactionResult};

    const ME: StorageId = 7;

    fn id(start: u64, sequence: u64) -> WriteId {
        WriteId { origin: ME, start, sequence }
    }

    /// Versions that are multiples of 7 belong to transactions.
    fn outcome(version: u64) -> Outcome {
        if !version.is_multiple_of(7) {
            return Outcome::Done(version);
        }
        let value = version.is_multiple_of(2).then(|| Value::from_json_text("[1, 2]"));
        let results = vec![TransactionResult { version, value }; (version % 3) as usize];
        Outcome::Transaction(
            TransactionOutcome { succeeded: version.is_multiple_of(4), version, results, is_replayed: false }
                .into(),
        )
    }

    /// Judges a write, and remembers it as done with this version if it is new.
    fn apply(dedup: &mut Dedup, id: WriteId, settled: u64, version: u64) -> Verdict {
        let verdict = dedup.judge(id, settled, |origin| origin == ME);
        if verdict == Verdict::New {
            dedup.remember(id, outcome(version));
        }
        verdict
    }

    fn reloaded(dedup: &Dedup) -> Dedup {
        let mut loaded = Dedup::default();
        for record in dedup.records() {
            let json = serde_json::to_string(&record).unwrap();
            loaded.restore(serde_json::from_str(&json).unwrap()).unwrap();
        }
        loaded
    }

    #[test]
    fn a_repeat_gets_the_outcome_of_the_first() {
        let mut dedup = Dedup::default();
        assert_eq!(apply(&mut dedup, id(1, 1), 0, 10), Verdict::New);
        assert_eq!(apply(&mut dedup, id(1, 3), 0, 11), Verdict::New);
        assert_eq!(apply(&mut dedup, id(1, 1), 0, 12), Verdict::Repeated(Outcome::Done(10)));
        assert_eq!(apply(&mut dedup, id(1, 2), 0, 12), Verdict::New, "late is not repeated");
        assert_eq!(apply(&mut dedup, id(1, 2), 0, 13), Verdict::Repeated(Outcome::Done(12)));
        assert_eq!(reloaded(&dedup), dedup);
    }

    #[test]
    fn what_nobody_waits_for_is_dropped() {
        let mut dedup = Dedup::default();
        apply(&mut dedup, id(5, 1), 0, 10);
        assert_eq!(apply(&mut dedup, id(5, 4), 3, 11), Verdict::New);
        assert_eq!(apply(&mut dedup, id(5, 1), 0, 12), Verdict::Dropped, "applied and forgotten");
        assert_eq!(apply(&mut dedup, id(5, 2), 0, 12), Verdict::Dropped, "given up before it came");
        assert_eq!(apply(&mut dedup, id(5, 4), 3, 12), Verdict::Repeated(Outcome::Done(11)));
        assert_eq!(apply(&mut dedup, id(4, 9), 0, 12), Verdict::Dropped, "an earlier start");
        assert_eq!(apply(&mut dedup, id(6, 1), 0, 12), Verdict::New, "a later start");
        assert_eq!(apply(&mut dedup, id(5, 4), 0, 13), Verdict::Dropped);
        let other = WriteId { origin: 8, ..id(1, 1) };
        assert_eq!(apply(&mut dedup, other, 0, 13), Verdict::Dropped, "no member");
        dedup.retain_members(|origin| origin != ME);
        assert_eq!(dedup, Dedup::default());
        assert_eq!(dedup.judge(id(6, 1), 0, |_| false), Verdict::Dropped, "removed, and so are its repeats");
    }

    #[test]
    fn windows_have_a_limit_and_records_too() {
        let mut dedup = Dedup::default();
        for sequence in 1..=WINDOW_MAX + 10 {
            assert_eq!(apply(&mut dedup, id(1, sequence), 0, sequence), Verdict::New);
        }
        assert_eq!(dedup.0[&ME].outcomes.len() as u64, WINDOW_MAX);
        assert_eq!(apply(&mut dedup, id(1, 10), 0, 0), Verdict::Dropped);
        assert_eq!(apply(&mut dedup, id(1, 11), 0, 0), Verdict::Repeated(Outcome::Done(11)));
        assert_eq!(reloaded(&dedup), dedup);
        let records = dedup.records();
        assert!(
            records.iter().all(|record| serde_json::to_string(record).unwrap().len() <= RECORD_BYTES_MAX)
        );
        let mut loaded = Dedup::default();
        loaded.restore(records[0].clone()).unwrap();
        assert!(loaded.restore(records[2].clone()).is_err(), "one is missing");
        assert_eq!(apply(&mut dedup, id(1, u64::MAX), 0, 0), Verdict::New);
        assert!(dedup.0[&ME].outcomes.len() as u64 <= WINDOW_MAX);
    }

    /// Keeps out a snapshot that no member accepts, because one record is larger than a message.
    #[test]
    fn records_of_large_outcomes_are_small() {
        let read =
            TransactionResult { version: u64::MAX, value: Some(Value::from_json_text(&"1".repeat(4_096))) };
        let deleted = TransactionResult { version: u64::MAX, value: None };
        for results in [vec![read], vec![deleted; 1_024]] {
            let mut dedup = Dedup::default();
            let outcome =
                Outcome::Transaction(TransactionOutcome { results, ..TransactionOutcome::default() }.into());
            for sequence in 1..=50 {
                assert_eq!(dedup.judge(id(1, sequence), 0, |_| true), Verdict::New);
                dedup.remember(id(1, sequence), outcome.clone());
            }
            assert!(
                dedup.records().iter().all(|record| serde_json::to_string(record).unwrap().len() < 48 << 10)
            );
            assert_eq!(reloaded(&dedup), dedup);
        }
    }

    proptest! {
        /// Whatever comes again, and however late, is applied once at most; and what its origin waits for, at least once.
        /// Shows R16.
        #[test]
        fn each_write_is_applied_once_however_often_it_comes(
            entries in proptest::collection::vec((1u64..4, 1u64..12, 0u64..12), 0..80), reload_at in 0usize..80,
        ) {
            let mut dedup = Dedup::default();
            let mut applied: BTreeMap<(u64, u64), u64> = BTreeMap::new();
            let (mut start_max, mut settled_max) = (0, 0);
            for (version, (start, sequence, settled)) in (1u64..).zip(entries) {
                if version as usize == reload_at {
                    let loaded = reloaded(&dedup);
                    prop_assert_eq!(&loaded, &dedup);
                    dedup = loaded;
                }
                // An origin that sends a write waits for it.
                let settled = settled.min(sequence - 1);
                if start > start_max {
                    (start_max, settled_max) = (start, 0);
                }
                if start == start_max {
                    settled_max = settled_max.max(settled);
                }
                let is_awaited = start == start_max && sequence > settled_max;
                match apply(&mut dedup, id(start, sequence), settled, version) {
                    Verdict::New => {
                        prop_assert!(is_awaited);
                        prop_assert_eq!(applied.insert((start, sequence), version), None);
                    }
                    Verdict::Repeated(outcome) => {
                        prop_assert_eq!(self::outcome(applied[&(start, sequence)]), outcome);
                    }
                    Verdict::Dropped => prop_assert!(!is_awaited),
                }
            }
        }
    }
}
