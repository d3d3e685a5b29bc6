//! A follower stores a batch of entries. PURE.

use tokio::time::Instant;

use super::{Follower, HELD_RANGES_MAX};
use crate::machine::expiry::Expirations;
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
        // Nobody reads the stage, and its deadlines begin when it is installed.
        let is_in_use = self.stage.is_none() && !self.is_replaying;

        let mut feed_in_use = None;
        let (store, held, feed) = match (&mut self.stage, &mut self.complete) {
            // The stage will replace the present store, so it must have every entry that is acknowledged now.
            (Some(stage), _) => (&stage.store, &mut stage.held, &mut stage.feed),
            // A store of an older epoch may lack what the new epoch began with.
            (None, Some(complete)) if is_current => {
                (&*complete.store, &mut complete.held, &mut **feed_in_use.insert(self.watches.feed()))
            }
            _ => {
                let message = "there is no store of this epoch here to put entries into: begin a snapshot";
                return self.refuse(RefusalReason::Incomplete, message);
            }
        };

        if has_too_many_gaps(held, &batch.entries) {
            // The leader will send another snapshot, so this one is of no more use.
            self.stage = None;
            let message =
                format!("more than {HELD_RANGES_MAX} ranges of versions above a gap: begin a snapshot");
            return self.refuse(RefusalReason::Incomplete, message);
        }

        let expirations = is_in_use.then_some(&self.expirations);
        let feed = (!self.is_replaying).then_some(feed);
        Destination { store, held, expirations, feed }.apply(batch, groups, now);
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
    expirations: Option<&'a Expirations>,
    feed: Option<&'a mut Feed>,
}

impl Destination<'_> {
    fn apply(self, batch: CheckedEntries, groups: Vec<Group>, now: Instant) {
        let Destination { store, held, expirations, mut feed } = self;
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
            if !held.insert(entry.version) {
                continue;
            }
            let is_newest = store.apply(&entry);

            if is_newest && let Some(expirations) = expirations {
                expirations.note(&entry, now);
            }
            if let Some((companion, version)) = companion {
                if let Some(expirations) = expirations {
                    expirations.note_request(version, companion.ttl(), now);
                }
                store.remember(companion, version);
            }
            if let Some(feed) = &mut feed {
                feed.record(entry, group);
            }
        }

        assert!(held.ranges() <= HELD_RANGES_MAX, "G2: a follower holds more ranges than it may");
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
