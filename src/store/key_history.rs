//! The key history: an undo log, in which each change keeps the value that it replaced. PURE.
//!
//! The [`Feed`](super::Feed) cannot serve for that: the key that is deleted today was written long ago.
//!
//! The log is complete above its *floor*. It is bounded in bytes, and drops the oldest groups first, and whole,
//! so nobody takes a part of a transaction for all of it. A group that exceeds the bound takes all before it
//! along, because no state before it could be restored.
//!
//! Heartbeats must not flush it. So it leaves out a write that changes neither value nor TTL, a node's own
//! records, and the values of keys that a lease or a session holds, which nobody may revive anyway.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::consul::{Item, named_holder};
use super::footprint::{key_heap_bytes, text_bytes};
use super::reserved::{RecordKind, is_internal_name, record_of};
use super::{
    BlockQueue, Change, Command, DeleteReason, Entry, Group, Key, RETRY_PREFIX, Ttl, Value, Version,
    Versioned,
};

/// A change's slot, with its share of the spare slots and of the list of blocks.
const SLOT_BYTES: usize = size_of::<KeyChange>() + 8;

/// A key before or after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// It does not exist.
    Absent,
    /// A lease or a session holds it.
    Held,
    /// An ordinary key.
    Stored {
        /// Its value.
        value: Value,
        /// The TTL that it was written with.
        ttl: Option<Ttl>,
    },
}

impl KeyState {
    fn of(change: Change, is_leased: bool) -> KeyState {
        let may_have_session = named_holder(&change).is_some();
        let Change::Put { value, ttl } = change else { return KeyState::Absent };

        let is_held = is_leased || (may_have_session && Item::names_holder(value.as_str()));
        if is_held { KeyState::Held } else { KeyState::Stored { value, ttl } }
    }

    /// The value of an ordinary key.
    pub fn value(&self) -> Option<&Value> {
        if let KeyState::Stored { value, .. } = self { Some(value) } else { None }
    }
}

/// A change that the history keeps. At least one of its two states has a value.
#[derive(Clone, Debug)]
pub struct KeyChange {
    /// The key.
    pub key: Key,
    /// The version of the change.
    pub version: Version,
    /// The versions of its transaction.
    pub group: Group,
    /// What it replaced.
    pub before: KeyState,
    /// What it left.
    pub after: KeyState,
    /// Why the key was deleted, if it was.
    pub reason: Option<DeleteReason>,
    /// The time at which this node applied it; 0 if it had not caught up yet after its start.
    pub applied_unix_ms: u64,
}

impl KeyChange {
    /// The memory that it keeps alive, at most: the store or another change may share its texts.
    pub(crate) fn size_bytes(&self) -> usize {
        let of_state = |state: &KeyState| state.value().map_or(0, |value| text_bytes(value.as_str()));
        SLOT_BYTES + key_heap_bytes(&self.key) + of_state(&self.before) + of_state(&self.after)
    }
}

/// An entry that a store has just applied.
pub(crate) struct Replacement<'a> {
    pub entry: &'a Entry,
    pub group: Group,
    pub replaced: Option<Versioned>,
    /// The key had its tie to a lease just before this entry.
    pub was_leased: bool,
    pub is_leased: bool,
}

pub(crate) struct UndoLog {
    /// In the order of their versions.
    changes: BlockQueue<KeyChange>,
    /// No change above this version is missing.
    floor: Version,
    bytes: usize,
    bytes_max: usize,
    /// The versions of the keys whose ties the present group has replaced: a tie goes before its key does.
    untied: BTreeSet<Version>,
    /// The groups that are steps of a command and have a change here, oldest first.
    steps: VecDeque<(Group, Command)>,
    /// The step whose idempotency record has come last. That goes before its changes.
    announced: Option<(Group, Command)>,
}

/// The command that the key of an idempotency record names.
pub(crate) fn command_of(key: &str) -> Option<Command> {
    Command::of_name(key.strip_prefix(RETRY_PREFIX)?)
}

impl UndoLog {
    /// A log of the changes above `floor`.
    pub(crate) fn new(floor: Version, bytes_max: usize) -> UndoLog {
        UndoLog {
            changes: BlockQueue::new(),
            floor,
            bytes: 0,
            bytes_max,
            untied: BTreeSet::new(),
            steps: VecDeque::new(),
            announced: None,
        }
    }

    /// Adds a change, unless it is one to leave out. Entries must come in the order of their versions.
    ///
    /// Returns false if it has made its group exceed the bound, which leaves the log empty.
    pub(crate) fn record(&mut self, replacement: Replacement<'_>, unix_ms: impl FnOnce() -> u64) -> bool {
        let Replacement { entry, group, replaced, was_leased, is_leased } = replacement;
        if self.bytes_max == 0 {
            self.floor = group.last;
        }
        if entry.version <= self.floor {
            return true;
        }

        if entry.version == group.first && !self.untied.is_empty() {
            self.untied.clear();
        }
        if is_internal_name(&entry.key) {
            self.announced = command_of(&entry.key).map(|command| (group, command)).or(self.announced);
            let is_tie = record_of(entry) == Some(RecordKind::Tie);
            let tie = replaced.filter(|old| is_tie && !old.change.is_delete());
            self.untied.extend(tie.map(|tie| tie.version + 1));
            return true;
        }

        let before = match replaced {
            Some(old) => KeyState::of(old.change, was_leased || self.untied.contains(&old.version)),
            None => KeyState::Absent,
        };
        let after = KeyState::of(entry.change.clone(), is_leased);
        if before == after || before.value().or(after.value()).is_none() {
            return true;
        }

        let reason = if let Change::Delete { reason } = entry.change { Some(reason) } else { None };
        let Entry { key, version, .. } = entry;
        let change = KeyChange {
            key: key.clone(),
            version: *version,
            group,
            before,
            after,
            reason,
            applied_unix_ms: unix_ms(),
        };
        self.bytes += change.size_bytes();
        self.changes.push_back(change);
        self.steps.extend(self.announced.take().filter(|(step, _)| *step == group));

        while self.bytes > self.bytes_max {
            self.drop_oldest();
        }
        self.floor < group.last
    }

    fn drop_oldest(&mut self) {
        let Some(group) = self.oldest().map(|change| change.group) else { return };
        while let Some(change) = self.changes.pop_front_if(|change| change.group == group) {
            self.bytes -= change.size_bytes();
        }
        self.steps.pop_front_if(|(step, _)| *step == group);
        self.floor = group.last;
    }

    /// Records the idempotency key of the write of one key that was just applied, which has no entry of its own.
    pub(crate) fn note_request(&mut self, command: Command, version: Version) {
        let newest = self.below(Version::MAX).next().filter(|newest| newest.version == version);
        let step = newest.map(|newest| (newest.group, command));
        self.steps.extend(step);
    }

    /// The commands that one of these groups is a step of, each with all of its steps that are kept.
    pub(crate) fn commands(&self, groups: impl Iterator<Item = Group>) -> BTreeMap<Command, Vec<Group>> {
        let place = |group: Group| self.steps.binary_search_by_key(&group.first, |(step, _)| step.first).ok();
        let mut commands =
            BTreeMap::from_iter(groups.filter_map(place).map(|at| (self.steps[at].1, Vec::new())));
        if commands.is_empty() {
            return commands;
        }

        for (step, command) in &self.steps {
            if let Some(steps) = commands.get_mut(command) {
                steps.push(*step);
            }
        }
        commands
    }

    /// The changes below this version, newest first.
    pub(crate) fn below(&self, version: Version) -> impl Iterator<Item = &KeyChange> {
        let end = self.changes.partition_point(|change| change.version < version);
        (0..end).rev().filter_map(|index| self.changes.get(index))
    }

    pub(crate) fn oldest(&self) -> Option<&KeyChange> {
        self.changes.front()
    }

    /// No change above this version is missing.
    pub(crate) fn floor(&self) -> Version {
        self.floor
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a new key for each version of the group. Returns whether all of it fits.
    fn write(log: &mut UndoLog, first: Version, last: Version) -> bool {
        let record = |version| {
            let change = Change::put(Value::from_json_text("1"));
            let entry = &Entry { key: format!("k{version}").into(), version, change };
            let group = Group { first, last };
            log.record(
                Replacement { entry, group, replaced: None, was_leased: false, is_leased: false },
                || 1,
            )
        };
        !Vec::from_iter((first..=last).map(record)).contains(&false)
    }

    /// Keeps out a history that begins within a transaction, or claims to be complete across one that it lacks.
    #[test]
    fn transactions_are_dropped_whole_and_one_above_the_bound_is_not_kept() {
        let mut log = UndoLog::new(0, 4 * (SLOT_BYTES + text_bytes("1")));
        let kept = |log: &UndoLog| (log.floor(), Vec::from_iter(log.below(99).map(|change| change.version)));

        assert!(write(&mut log, 1, 3) && write(&mut log, 4, 4));
        assert_eq!(kept(&log), (0, vec![4, 3, 2, 1]));
        assert!(write(&mut log, 5, 5));
        assert_eq!(kept(&log), (3, vec![5, 4]));

        assert!(!write(&mut log, 6, 12));
        assert_eq!((kept(&log), log.bytes()), ((12, vec![]), 0));
        assert!(write(&mut log, 13, 13));
        assert_eq!(kept(&log), (12, vec![13]));
    }
}
