//! A node's key history, for both modes: the [`UndoLog`] behind a lock, with a clock, and its readers.
//!
//! Only a node that applies changes in order knows what each has replaced: every raft member, but in quorum mode
//! the leader alone. That leader records a change before its quorum holds it, so a reader gets a view that ends
//! where changes may still vanish.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::observe::REPEATED;
use crate::store::{Command, Companion, Group, KeyChange, Replacement, UndoLog, Version, command_of};
use crate::timer::unix_ms;

/// Changes that a reader looks through in one go. Writes wait meanwhile.
const SCAN_MAX: usize = 1_024;

/// A node's recent changes, with the values that they replaced. Cheap to clone.
#[derive(Clone)]
pub struct KeyHistory {
    log: Arc<Mutex<UndoLog>>,
    /// `KEY_HISTORY_BYTES`
    bytes_max: usize,
    started_unix_ms: u64,
    is_replaying: Arc<AtomicBool>,
}

/// The size and the reach of a history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HistoryUse {
    pub bytes: usize,
    /// The age of the oldest change. For one that was replayed, it counts from the start.
    pub oldest_age: Duration,
}

impl KeyHistory {
    pub(super) fn new(bytes_max: usize) -> KeyHistory {
        let log = Arc::new(Mutex::new(UndoLog::new(0, bytes_max)));
        KeyHistory { log, bytes_max, started_unix_ms: unix_ms(), is_replaying: Arc::default() }
    }

    /// The store was replaced by one at this version, and nobody knows what led to it.
    pub(super) fn begin_after(&self, version: Version) {
        let old = std::mem::replace(&mut *self.log.lock(), UndoLog::new(version, self.bytes_max));
        drop(old);
    }

    /// Says whether the next changes are from an earlier start's log, or were missed meanwhile. Those get no
    /// time, because it is not known.
    pub(crate) fn set_replaying(&self, is_replaying: bool) {
        // Relaxed: the caller is the task that records the changes.
        self.is_replaying.store(is_replaying, Ordering::Relaxed);
    }

    /// Records what an entry has replaced.
    pub(super) fn record(&self, replacement: Replacement<'_>) {
        let applied_unix_ms = || if self.is_replaying.load(Ordering::Relaxed) { 0 } else { unix_ms() };
        let fits = self.log.lock().record(replacement, applied_unix_ms);
        if !fits {
            tracing::warn!(target: REPEATED, "a change is larger than KEY_HISTORY_BYTES: the key history begins after it");
        }
    }

    /// Records the idempotency key of the write that has just been applied as `version`.
    pub(super) fn note_request(&self, companion: &Companion, version: Version) {
        if let Some(command) = command_of(companion.key()) {
            self.log.lock().note_request(command, version);
        }
    }

    /// A view of the changes up to `through`, which must be final, and end a group.
    pub fn view(&self, through: Version) -> HistoryView {
        HistoryView { history: self.clone(), after: 0, through }
    }

    pub(crate) fn usage(&self) -> HistoryUse {
        let log = self.log.lock();
        let oldest_unix_ms = log.oldest().map(|change| change.applied_unix_ms.max(self.started_unix_ms));
        let age_ms = oldest_unix_ms.map_or(0, |applied| unix_ms().saturating_sub(applied));
        HistoryUse { bytes: log.bytes(), oldest_age: Duration::from_millis(age_ms) }
    }
}

/// The changes of a history that can no longer vanish.
pub struct HistoryView {
    history: KeyHistory,
    /// It shows only changes above this version.
    after: Version,
    /// It shows no change above this version.
    pub through: Version,
}

/// A part of a history.
pub struct HistorySlice {
    /// Newest first.
    pub changes: Vec<KeyChange>,
    /// No change from this version on had been dropped when it was read.
    pub first: Version,
    /// The `below` of the next slice, unless this is the last.
    pub next: Option<Version>,
}

impl HistoryView {
    /// The same view without the changes up to `after`, as if they had been dropped.
    pub(crate) fn above(self, after: Version) -> HistoryView {
        HistoryView { after, ..self }
    }

    /// The commands that these changes belong to, each with the steps that this view has.
    pub(crate) fn commands(&self, changes: &[KeyChange]) -> BTreeMap<Command, Vec<Group>> {
        let mut commands = self.history.log.lock().commands(changes.iter().map(|change| change.group));
        for steps in commands.values_mut() {
            steps.retain(|step| step.last > self.after && step.last <= self.through);
        }
        commands
    }

    /// Looks through some of the changes `below` a version, and returns those whose keys it `selects`.
    pub fn scan(&self, below: Version, selects: impl Fn(&str) -> bool) -> HistorySlice {
        let log = self.history.log.lock();
        let older = log.below(below.min(self.through + 1));
        let mut older = older.take_while(|change| change.version > self.after).peekable();

        let mut changes = Vec::new();
        let mut last = None;
        for change in older.by_ref().take(SCAN_MAX) {
            changes.extend(selects(&change.key).then(|| change.clone()));
            last = Some(change.version);
        }
        HistorySlice { changes, first: log.floor().max(self.after) + 1, next: older.peek().and(last) }
    }
}
