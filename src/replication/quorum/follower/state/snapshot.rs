//! The receiving side of a snapshot. PURE.
//!
//! A snapshot is staged beside the current store, which serves reads and a recovering leader until the last part has
//! arrived and count and checksum match. Then the new store replaces it in one step. A snapshot that holds only what is newer than
//! the current store ([`HeldState`](crate::wire::HeldState)) is staged in the same way, and then added to that store in one step.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Complete, Follower};
use crate::machine::Beginning;
use crate::machine::watch::Gap;
use crate::replication::quorum::version_set::VersionSet;
use crate::store::{Ages, Checksum, Feed, Key, Store, Version};
use crate::wire::{
    Membership, Refusal, RefusalReason, SnapshotPart, SnapshotReply, SnapshotRequest, Success,
};

/// A snapshot being received.
pub(super) struct StagedSnapshot {
    pub(super) snapshot: u64,
    pub(super) memberships: Vec<Membership>,
    pub(super) held: VersionSet,
    pub(super) store: Store,
    pub(super) pages: u64,
    pub(super) entries: u64,
    pub(super) checksum: Checksum,
    pub(super) last_key: Option<Key>,
    /// The changes above the snapshot.
    pub(super) feed: Feed,
    /// It is to be added to the current store.
    pub(super) is_addition: bool,
    pub(super) is_former: bool,
}

impl Follower {
    /// Receives one part of a snapshot. After the last one, returns the store that was replaced, for the caller to
    /// drop.
    pub(crate) fn snapshot(
        &mut self,
        request: SnapshotRequest,
        now: Instant,
    ) -> Result<(SnapshotReply, Option<Arc<Store>>), Refusal> {
        self.check_header(&request.header)?;
        let number = request.snapshot;
        let mut replaced = None;
        match request.part {
            SnapshotPart::Begin { through, memberships, onto, is_former } => {
                let is_held = |state| self.complete.as_ref().is_some_and(|complete| complete.is_state(state));
                if number < self.newest_snapshot
                    || number > self.newest_snapshot && onto.is_some_and(|state| !is_held(state))
                {
                    return self.discarded(number);
                }
                // A duplicate of the beginning must not empty the stage it began, or replace what was installed.
                if number > self.newest_snapshot {
                    self.newest_snapshot = number;
                    self.stage = Some(StagedSnapshot {
                        snapshot: number,
                        memberships,
                        held: VersionSet::through_only(through),
                        store: Store::new(),
                        pages: 0,
                        entries: 0,
                        checksum: Checksum::default(),
                        last_key: None,
                        feed: self.machine.watches.new_feed(through),
                        is_addition: onto.is_some(),
                        is_former,
                    });
                }
            }
            SnapshotPart::Page { number: page, entries } => {
                // What is remembered of requests comes as entries here.
                let entries = self.checked(entries)?.entries;
                let Some(stage) = self.stage.as_mut().filter(|stage| stage.snapshot == number) else {
                    return self.discarded(number);
                };
                if page > stage.pages {
                    self.stage = None;
                    return self.discarded(number);
                }
                // A lower number is a duplicate, for example because the answer was lost. It is acknowledged, but not
                // counted again.
                if page == stage.pages {
                    stage.pages += 1;
                    for entry in &entries {
                        if stage.last_key.as_ref().is_some_and(|last| *last >= entry.key) {
                            self.stage = None;
                            return self.discarded(number);
                        }
                        stage.last_key = Some(entry.key.clone());
                        stage.entries += 1;
                        stage.checksum.add(entry);
                        // A live entry of the same key may have arrived before this page. The store keeps the higher
                        // version.
                        stage.store.apply(entry);
                    }
                }
            }
            SnapshotPart::End { count, checksum, forgotten_through, ages } => {
                // The leader repeats an end whose answer was lost. If that were refused, it would send the whole
                // snapshot again.
                if self.installed_snapshot != number {
                    // A late end of an older snapshot must leave the newer stage alone.
                    let Some(stage) = self.stage.take_if(|stage| stage.snapshot == number) else {
                        return self.discarded(number);
                    };
                    // The journal has checksums of its own, and a migrated value does not match the leader's.
                    let is_intact = self.is_replaying || stage.checksum.finish() == checksum;
                    if stage.entries != count || !is_intact {
                        return self.discarded(number);
                    }
                    assert_eq!(
                        number, self.newest_snapshot,
                        "Q6: an older snapshot than the newest is installed"
                    );
                    replaced = self.install(stage, forgotten_through, Ages::of(&ages, now), now);
                    self.installed_snapshot = number;
                }
            }
        }
        let reply = SnapshotReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            applied_through: self.applied_through(),
        };
        Ok((reply, replaced))
    }

    /// Makes a staged snapshot the complete store. Returns the store that it replaces, unless it is an addition.
    ///
    /// The leader has dropped no tombstone above `forgotten_through`, if that is known.
    fn install(
        &mut self,
        stage: StagedSnapshot,
        mut forgotten_through: Option<Version>,
        ages: Ages,
        now: Instant,
    ) -> Option<Arc<Store>> {
        // The snapshot may have begun before the last change of the quorum. The last membership is the one of
        // this epoch, and revisions of different epochs cannot be compared.
        let mut memberships = stage.memberships;
        if let (Some(own), Some(known)) = (memberships.last_mut(), &self.membership)
            && known.revision > own.revision
        {
            *own = std::mem::take(own).revised(known);
        }

        let kept = self.complete.as_ref().filter(|_| stage.is_addition);
        let kept_through = kept.map(|kept| kept.held.through());
        let store = match kept {
            Some(kept) => {
                // It may have dropped tombstones that the leader still has, and these are not added.
                let both = forgotten_through.zip(kept.forgotten_at_start);
                forgotten_through = both.map(|(leaders, own)| leaders.max(own));

                let _whole = kept.store.begin_group();
                for entry in stage.store.snapshot_page(None, usize::MAX) {
                    kept.store.apply(&entry);
                }
                kept.store.clone()
            }
            None => Arc::new(stage.store),
        };

        let old_history = self.history_id();
        let before = self.complete.replace(Complete {
            epoch: self.promised,
            memberships,
            held: stage.held,
            store: store.clone(),
            forgotten_at_start: forgotten_through,
            is_former: stage.is_former,
            is_loaded: false,
            is_stale: false,
        });
        let replaced = if stage.is_addition { None } else { before };
        self.keep_if_given_up(replaced.as_ref());

        if !self.is_replaying {
            let mut gap = None;
            if self.history_id() != old_history {
                self.machine.watches.end_history();
            } else if let (Some(_), Some(kept_through), Some(forgotten)) =
                (old_history, kept_through, forgotten_through)
            {
                // With an addition, all that it held is still there. Without an id, it may be another history.
                let forgotten = forgotten.max(store.forgotten_through());
                gap = Some(Gap::new(&store, kept_through, forgotten, stage.feed.floor()));
            }

            // The ages are the leader's, because its own may be of another history.
            self.machine.begin(Beginning { store, ages, feed: stage.feed, gap }, now);
        }
        replaced.map(|complete| complete.store)
    }

    fn discarded<T>(&self, number: u64) -> Result<T, Refusal> {
        self.refuse(
            RefusalReason::SnapshotDiscarded,
            format!("snapshot {number} is not being staged, or is inconsistent: begin another"),
        )
    }
}
