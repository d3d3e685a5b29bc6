//! The receiving side of a snapshot. PURE.
//!
//! A snapshot is staged beside the current store, which serves reads and a recovering leader until the last part has
//! arrived and count and checksum match. Then the new store replaces it in one step. A snapshot that holds only what is newer than
//! the current store ([`HeldState`](crate::wire::HeldState)) is staged in the same way, and then added to that store in one step.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Complete, Follower};
use crate::machine::watch::Gap;
use crate::replication::quorum::version_set::VersionSet;
use crate::store::{Ages, Checksum, Feed, Key, Store};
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
                        feed: self.watches.new_feed(through),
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
                    if (stage.entries, stage.checksum.finish()) != (count, checksum) {
                        return self.discarded(number);
                    }
                    assert_eq!(
                        number, self.newest_snapshot,
                        "Q6: an older snapshot than the newest is installed"
                    );
                    let mut memberships = stage.memberships;
                    // The snapshot may have begun before the last change of the quorum. The last membership is the one of
                    // this epoch, and revisions of different epochs cannot be compared.
                    if let (Some(own), Some(known)) = (memberships.last_mut(), &self.membership)
                        && known.revision > own.revision
                    {
                        *own = std::mem::take(own).revised(known);
                    }
                    let mut forgotten_at_start = forgotten_through;
                    let store = match self.complete.as_ref().filter(|_| stage.is_addition) {
                        Some(complete) => {
                            // It may have dropped tombstones that the leader still has, and these are not added.
                            let both = forgotten_through.zip(complete.forgotten_at_start);
                            forgotten_at_start = both.map(|(leaders, own)| leaders.max(own));
                            let _whole = complete.store.begin_group();
                            stage.store.snapshot_page(None, usize::MAX).iter().for_each(|entry| {
                                complete.store.apply(entry);
                            });
                            complete.store.clone()
                        }
                        None => Arc::new(stage.store),
                    };
                    let history_id = self.history_id();
                    // With an addition, all that it held is still there.
                    let kept = self.complete.as_ref().filter(|_| stage.is_addition && !self.is_replaying);
                    let gap = kept.zip(forgotten_at_start).map(|(kept, forgotten)| {
                        let forgotten = forgotten.max(store.forgotten_through());
                        Gap::new(&store, kept.held.through(), forgotten, stage.feed.floor())
                    });
                    let before = self.complete.replace(Complete {
                        epoch: self.promised,
                        memberships,
                        held: stage.held,
                        store,
                        forgotten_at_start,
                        is_former: stage.is_former,
                        is_loaded: false,
                        is_stale: false,
                    });
                    replaced = before.filter(|_| !stage.is_addition);
                    self.keep_if_given_up(replaced.as_ref());
                    if self.history_id() != history_id {
                        self.watches.end_history();
                    }
                    // Without an id, it may be another history.
                    let is_same_history = history_id.is_some() && self.history_id() == history_id;
                    let gap = gap.filter(|_| is_same_history);
                    self.watches.replace_after(gap, stage.feed);
                    if let Some(complete) = &self.complete {
                        // Its own ages may be of another history.
                        self.expirations.begin(&complete.store, Ages::of(&ages, now), now);
                    }
                    self.installed_snapshot = number;
                }
            }
        }
        let reply = SnapshotReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            applied_through: self.applied_through(),
        };
        Ok((reply, replaced.map(|complete| complete.store)))
    }

    fn discarded<T>(&self, number: u64) -> Result<T, Refusal> {
        self.refuse(
            RefusalReason::SnapshotDiscarded,
            format!("snapshot {number} is not being staged, or is inconsistent: begin another"),
        )
    }
}
