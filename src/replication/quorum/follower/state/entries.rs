//! A follower stores a batch of entries. PURE.

use tokio::time::Instant;

use super::{Follower, HELD_RANGES_MAX};
use crate::machine::{Effect, Machine};
use crate::replication::quorum::version_set::VersionSet;
use crate::store::{Companion, Entry, Feed, Group, Store, Version};
use crate::wire::{Refusal, RefusalReason, ReplicateReply, ReplicateRequest, Success, WireEntry};

impl Follower {
    /// Stores all entries of a request, or none. The response acknowledges all of them.
    pub(crate) fn replicate(
        &mut self,
        request: ReplicateRequest,
        now: Instant,
    ) -> Result<ReplicateReply, Refusal> {
        // The request must be for this incarnation, and of the epoch that it has promised.
        self.check_header(&request.header)?;
        let batch = self.checked(request.entries)?;
        if let Err(message) = check_groups(&request.groups, &batch.entries) {
            return self.refuse(RefusalReason::InvalidRequest, message);
        }

        self.store_batch(batch, request.groups, now)?;
        self.note_stable(request.stable);
        self.drop_tombstones(request.floor);

        Ok(ReplicateReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            applied_through: self.applied_through(),
            applied_in_us: None,
            synced_through: None,
            synced_above: Vec::new(),
        })
    }

    /// Converts all entries of a request and separates their companions, or rejects the request.
    pub(super) fn checked(&self, entries: Vec<WireEntry>) -> Result<CheckedEntries, Refusal> {
        let mut companions = Vec::new();
        let mut checked = |mut entry: WireEntry| {
            if let Some(companion) = entry.retry.take() {
                companions.push((*companion, entry.version));
            }
            Entry::try_from(entry)
        };

        let entries: Result<Vec<Entry>, String> = entries.into_iter().map(&mut checked).collect();
        match entries {
            Ok(entries) => Ok(CheckedEntries { entries, companions }),
            Err(message) => self.refuse(RefusalReason::InvalidRequest, message),
        }
    }

    /// Puts a batch into the store of this epoch, or into the stage of a snapshot that is arriving.
    fn store_batch(
        &mut self,
        batch: CheckedEntries,
        groups: Vec<Group>,
        now: Instant,
    ) -> Result<(), Refusal> {
        let is_current = self.is_current();
        let mut destination = match (&mut self.stage, &mut self.complete) {
            // The stage will replace the present store, so it must have every entry that is acknowledged now.
            (Some(stage), _) => Destination {
                store: &stage.store,
                held: &mut stage.held,
                listener: Listener::Stage(&mut stage.feed),
            },
            // A store of an older epoch may lack what the new epoch began with.
            (None, Some(complete)) if is_current => {
                let listener =
                    if self.is_replaying { Listener::Nobody } else { Listener::Machine(&self.machine) };
                Destination { store: &complete.store, held: &mut complete.held, listener }
            }
            _ => {
                let message = "there is no store of this epoch here to put entries into: begin a snapshot";
                return self.refuse(RefusalReason::Incomplete, message);
            }
        };

        if has_too_many_gaps(destination.held, &batch.entries) {
            // The leader will send another snapshot, so this one is of no more use.
            self.stage = None;
            let message =
                format!("more than {HELD_RANGES_MAX} ranges of versions above a gap: begin a snapshot");
            return self.refuse(RefusalReason::Incomplete, message);
        }

        destination.apply(batch, groups, now);
        Ok(())
    }
}

/// Entries that can be stored.
pub(super) struct CheckedEntries {
    pub(super) entries: Vec<Entry>,
    /// The idempotency records of the requests that wrote some of them, with their versions.
    companions: Vec<(Companion, Version)>,
}

/// A store, the versions that it holds, and whoever must hear of its changes.
struct Destination<'a> {
    store: &'a Store,
    held: &'a mut VersionSet,
    listener: Listener<'a>,
}

/// Who hears of the changes of a store.
enum Listener<'a> {
    /// The store is in use.
    Machine(&'a Machine),
    /// The store is staged. The machine gets it with this feed, once it is installed.
    Stage(&'a mut Feed),
    /// The journal is being replayed. The machine gets the store at the end.
    Nobody,
}

impl Destination<'_> {
    fn apply(&mut self, batch: CheckedEntries, groups: Vec<Group>, now: Instant) {
        let store = self.store;
        let mut groups = groups.into_iter().peekable();
        let mut companions = batch.companions.into_iter().peekable();
        let mut group = Group::single(0);
        let mut group_guard = None;

        for entry in batch.entries {
            assert_ne!(entry.version, 0, "Q9: an entry without a version");
            let companion = companions.next_if(|(_, version)| *version == entry.version);

            // Readers see all of a transaction, or nothing. One group ends before the next begins.
            if entry.version > group.last || entry.version < group.first {
                drop(group_guard.take());
                let next = groups.next_if(|next| next.first == entry.version);
                group_guard = next.map(|_| store.begin_group());
                group = next.unwrap_or(Group::single(entry.version));
            }

            // A duplicate must not be applied again: its key may have been deleted, and the tombstone dropped.
            if self.held.insert(entry.version) {
                self.put(entry, group, companion.map(|(companion, _)| companion), now);
            }
        }

        assert!(self.held.ranges() <= HELD_RANGES_MAX, "G2: a follower holds more ranges than it may");
    }

    /// Puts an entry and its idempotency record into the store, and tells the listener.
    fn put(&mut self, entry: Entry, group: Group, companion: Option<Companion>, now: Instant) {
        let version = entry.version;
        let effect = if self.store.apply(&entry) { Effect::Stored } else { Effect::Outdated };
        match &mut self.listener {
            Listener::Machine(machine) => machine.note(entry, group, effect, now),
            Listener::Stage(feed) => feed.record(entry, group),
            Listener::Nobody => {}
        }

        let Some(companion) = companion else { return };
        match self.listener {
            Listener::Machine(machine) => machine.remember(companion, version, now),
            Listener::Stage(_) | Listener::Nobody => self.store.remember(companion, version),
        };
    }
}

/// Returns true if these entries could split the held versions into more ranges than are allowed.
fn has_too_many_gaps(held: &VersionSet, entries: &[Entry]) -> bool {
    let new = entries.iter().filter(|entry| !held.contains(entry.version));
    // The first comparison is an upper bound. It spares nearly every batch the search for each of its entries.
    held.ranges() + entries.len() > HELD_RANGES_MAX && held.ranges() + new.count() > HELD_RANGES_MAX
}

/// The entries of each group must follow one another, in the order of their versions: they are applied in one step.
fn check_groups(groups: &[Group], entries: &[Entry]) -> Result<(), String> {
    let mut rest = entries.iter().map(|entry| entry.version);
    for group in groups {
        let is_whole = group.first < group.last
            && rest.any(|version| version == group.first)
            && (group.first + 1..=group.last).all(|version| rest.next() == Some(version));
        if !is_whole {
            return Err(format!("the entries {} to {} are not there in order", group.first, group.last));
        }
    }
    Ok(())
}
