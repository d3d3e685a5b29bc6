//! What a follower with a disk saves of its state, and how it gets the state back. PURE.
//!
//! The journal holds the accepted messages in their order of arrival. Every prefix of it is a state that the follower once had, so
//! groups, gaps and snapshots need no rule of their own: a start passes the messages to the same code again.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Complete, Follower};
use crate::address::PeerUrl;
use crate::machine::Beginning;
use crate::replication::quorum::version_set::VersionSet;
use crate::store::{AgeReport, Ages, Store, Version};
use crate::wire::{
    Epoch, Header, HeartbeatRequest, Incarnation, Membership, PromiseRequest, Refusal, ReplicateRequest,
    SnapshotPart, SnapshotRequest,
};

/// A record of the journal.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// The follower has started. On disk before it responds to anything.
    Start {},
    /// It has stopped cleanly: everything that it acknowledged comes before this.
    Stop {},
    /// A rejected message has ended the snapshot that was staged.
    Discard {},
    /// The ages of the keys that expire.
    Ages(AgeReport),
    /// A promise that changed something.
    Promise(PromiseRequest),
    /// A heartbeat that changed something.
    Heartbeat(Box<HeartbeatRequest>),
    /// Entries.
    Replicate(ReplicateRequest),
    /// A part of a snapshot.
    Snapshot(SnapshotRequest),
}

/// The state of a running follower that stages no snapshot. Its JSON lacks the entries of the store.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedState {
    promised: Epoch,
    promised_to: Option<Incarnation>,
    leader: Option<PeerUrl>,
    membership: Option<Membership>,
    complete: Option<Complete>,
    newest_snapshot: u64,
    installed_snapshot: u64,
    ages: AgeReport,
}

impl SavedState {
    /// The store, unless the follower is blank.
    pub(crate) fn store(&self) -> Option<&Arc<Store>> {
        self.complete.as_ref().map(|complete| &complete.store)
    }
}

/// A store that may hold writes which the cluster has gone on without.
#[derive(Clone)]
pub(crate) struct GivenUp {
    /// The epoch of its data.
    pub epoch: Epoch,
    /// The store, which changes no more.
    pub store: Arc<Store>,
}

/// What promises and heartbeats change.
#[derive(PartialEq, Eq)]
pub(crate) struct Terms(Epoch, Option<PeerUrl>, Option<Membership>, Option<Vec<Membership>>);

/// A follower that is being rebuilt from its disk.
pub(crate) struct Replay {
    follower: Follower,
    /// The incarnation of this start. The messages name earlier ones.
    incarnation: Incarnation,
    is_stopped: bool,
    ages: AgeReport,
}

impl Follower {
    /// Begins to rebuild this blank follower, from a checkpoint if there is one.
    pub(crate) fn replay(mut self, directory: Incarnation, saved: Option<SavedState>) -> Replay {
        (self.directory, self.is_replaying) = (Some(directory), true);
        let mut ages = AgeReport::default();
        if let Some(saved) = saved {
            (self.promised, self.leader, self.membership) = (saved.promised, saved.leader, saved.membership);
            (self.newest_snapshot, self.installed_snapshot) =
                (saved.newest_snapshot, saved.installed_snapshot);
            (self.promised_to, self.complete, ages) = (saved.promised_to, saved.complete, saved.ages);
        }
        Replay { incarnation: self.incarnation, follower: self, is_stopped: false, ages }
    }

    /// The state for a checkpoint. The store is shared, and goes on changing.
    pub(crate) fn save(&self, now: Instant) -> SavedState {
        let saved = |complete: &Complete| Complete {
            forgotten_at_start: complete
                .forgotten_at_start
                .map(|at| at.max(complete.store.forgotten_through())),
            ..complete.clone()
        };
        SavedState {
            promised: self.promised,
            promised_to: self.promised_to,
            leader: self.leader.clone(),
            membership: self.membership.clone(),
            complete: self.complete.as_ref().map(saved),
            newest_snapshot: self.newest_snapshot,
            installed_snapshot: self.installed_snapshot,
            ages: self.machine.expirations.ages().report(now),
        }
    }

    /// The ages of the keys that expire; `None` if none does.
    pub(crate) fn ages(&self, now: Instant) -> Option<AgeReport> {
        (!self.machine.expirations.is_empty()).then(|| self.machine.expirations.ages().report(now))
    }

    /// To be compared before and after a message.
    pub(crate) fn terms(&self) -> Terms {
        let recorded = self.complete.as_ref().map(|complete| complete.memberships.clone());
        Terms(self.promised, self.leader.clone(), self.membership.clone(), recorded)
    }

    /// The number of the snapshot that is being staged.
    pub(crate) fn staged(&self) -> Option<u64> {
        self.stage.as_ref().map(|stage| stage.snapshot)
    }

    /// The epoch of the last complete store, loaded or not, and the version up to which it holds everything.
    pub(crate) fn position(&self) -> Option<(Epoch, Version)> {
        self.complete.as_ref().map(|complete| (complete.epoch, complete.held.through()))
    }

    /// The versions in its complete store, if that is of `epoch`. Those of another epoch may be other writes.
    pub(crate) fn held_in(&self, epoch: Epoch) -> Option<&VersionSet> {
        self.complete.as_ref().filter(|complete| complete.epoch == epoch).map(|complete| &complete.held)
    }

    /// Returns true if its store comes from the disk and waits for a leader.
    pub(crate) fn is_loaded(&self) -> bool {
        self.complete.as_ref().is_some_and(|complete| complete.is_loaded)
    }

    /// Keeps tombstones while a checkpoint reads the store. The checkpoint could otherwise lack both a tombstone and the older write
    /// that fills a gap below it, and the replay of that write would bring the key back.
    pub(crate) fn keep_tombstones(&mut self, keeps: bool) {
        self.keeps_tombstones = keeps;
    }

    /// The stores that must be saved before the journal forgets them.
    pub(crate) fn given_up(&mut self) -> &mut Vec<GivenUp> {
        &mut self.given_up
    }

    /// Keeps a store of another history that a snapshot has just replaced, if there is a disk to set it aside on.
    pub(super) fn keep_if_given_up(&mut self, replaced: Option<&Complete>) {
        let (Some(old), Some(new), Some(_)) = (replaced, &self.complete, self.directory) else { return };
        if old.epoch != new.epoch && old.store.count() > 0 && new.origin().has_left(&old.origin(), old.epoch)
        {
            self.given_up.push(GivenUp { epoch: old.epoch, store: old.store.clone() });
        }
    }
}

impl Replay {
    /// Applies the next record. Fails if the follower rejects a message that it once accepted.
    pub(crate) fn apply(&mut self, record: Record, now: Instant) -> Result<(), Refusal> {
        match record {
            Record::Start {} => self.start(),
            Record::Stop {} => self.is_stopped = true,
            Record::Discard {} => self.follower.stage = None,
            Record::Ages(ages) => self.ages = ages,
            Record::Promise(request) => drop(self.follower.promise(request)?),
            Record::Heartbeat(request) => drop(self.addressed(request.header).heartbeat(*request)?),
            Record::Replicate(request) => drop(self.addressed(request.header).replicate(request, now)?),
            Record::Snapshot(request) => {
                // The ages so far may be of another history.
                if let SnapshotPart::End { ages, .. } = &request.part {
                    self.ages.clone_from(ages);
                }
                self.addressed(request.header).snapshot(request, now)?;
            }
        }
        Ok(())
    }

    fn addressed(&mut self, header: Header) -> &mut Follower {
        self.follower.incarnation = header.to;
        &mut self.follower
    }

    fn start(&mut self) {
        let was_stopped = std::mem::take(&mut self.is_stopped);
        self.follower.stage = None;
        if let Some(complete) = &mut self.follower.complete {
            // A store that was still loaded has acknowledged nothing since the last start.
            complete.is_stale |= !was_stopped && !complete.is_loaded;
            complete.is_loaded = true;
        }
    }

    /// The follower of this start, whose [`Record::Start`] was applied last.
    pub(crate) fn finish(self, now: Instant) -> Follower {
        let Replay { mut follower, incarnation, ages, .. } = self;
        (follower.incarnation, follower.is_replaying) = (incarnation, false);
        if let Some(complete) = &follower.complete {
            // No watch opens before a leader's snapshot, which brings its own feed.
            let feed = follower.machine.watches.new_feed(0);
            let ages = Ages::of(&ages, now);
            follower.machine.begin(Beginning { store: complete.store.clone(), ages, feed, gap: None }, now);
        }
        follower
    }
}
