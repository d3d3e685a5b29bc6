//! A follower's side of the protocol: batch → acknowledgement, promise, staged snapshot and swap. PURE and synchronous.
//!
//! Every message must name the promised epoch and this very start of the node. Otherwise it is refused and changes
//! nothing. Accepted messages are idempotent: duplicates and late ones are acknowledged and ignored, because their
//! contents are already held.

mod answers;
mod entries;
mod replay;
mod snapshot;

use std::sync::Arc;

pub(super) use answers::FORMER;
pub(super) use replay::{GivenUp, Record, SavedState};
use serde::{Deserialize, Serialize};
use snapshot::StagedSnapshot;

use crate::address::PeerUrl;
use crate::machine::Machine;
use crate::replication::quorum::version_set::VersionSet;
use crate::store::{AgeReport, Footprint, PointInTimeView, Store, Version};
use crate::wire::{
    CompleteState, Epoch, Header, HeartbeatReply, HeartbeatRequest, HeldState, Incarnation, Membership,
    Origin, PromiseReply, PromiseRequest, Refusal, RefusalReason, Success,
};

/// Ranges of versions that a follower keeps above a gap. A batch that would exceed this is refused, and a snapshot
/// follows.
pub(crate) const HELD_RANGES_MAX: usize = 65_536;

/// A store that holds every version up to a point in one epoch. A checkpoint has its JSON, and then the store's entries.
#[derive(Clone, Serialize, Deserialize)]
struct Complete {
    epoch: Epoch,
    memberships: Vec<Membership>,
    held: VersionSet,
    #[serde(skip)]
    store: Arc<Store>,
    /// No tombstone above this version is missing in what the store began with, if that is known.
    forgotten_at_start: Option<Version>,
    /// The leader of this epoch does not count this node among its followers.
    is_former: bool,
    /// It comes from the disk, and no leader has brought it up to date since. Only a recovering leader may read it.
    is_loaded: bool,
    /// See [`CompleteState::is_stale`]. Only a snapshot ends this, not a clean stop.
    is_stale: bool,
}

impl Complete {
    fn origin(&self) -> Origin {
        self.memberships.last().map(|own| own.disk.origin).unwrap_or_default()
    }

    fn is_state(&self, state: HeldState) -> bool {
        (self.epoch, self.held.through()) == (state.data_epoch, state.applied_through)
    }

    fn highest_version(&self) -> Version {
        self.store.highest_version().max(self.held.through())
    }
}

/// A follower.
pub(crate) struct Follower {
    node_id: String,
    incarnation: Incarnation,
    promised: Epoch,
    /// The cluster of that epoch, if its leader has named one.
    promised_to: Option<Incarnation>,
    leader: Option<PeerUrl>,
    membership: Option<Membership>,
    complete: Option<Complete>,
    stage: Option<StagedSnapshot>,
    /// The number of the newest snapshot of the promised epoch, staged, installed or discarded.
    newest_snapshot: u64,
    installed_snapshot: u64,
    /// Has the complete store, and hears of its changes.
    machine: Machine,
    /// The id of its data directory, if it has one.
    directory: Option<Incarnation>,
    /// It replays its journal, and the machine hears only of the result.
    is_replaying: bool,
    /// A checkpoint is reading the store.
    keeps_tombstones: bool,
    /// Stores of earlier histories that were replaced, until they are saved.
    given_up: Vec<GivenUp>,
}

impl Follower {
    /// A blank follower, which tells `machine` of its changes.
    pub(crate) fn new(node_id: String, incarnation: Incarnation, machine: Machine) -> Follower {
        Follower {
            node_id,
            incarnation,
            promised: Epoch::ZERO,
            promised_to: None,
            leader: None,
            membership: None,
            complete: None,
            stage: None,
            newest_snapshot: 0,
            installed_snapshot: 0,
            machine,
            directory: None,
            is_replaying: false,
            keeps_tombstones: false,
            given_up: Vec::new(),
        }
    }

    /// The last complete store, if clients may read it.
    fn served(&self) -> Option<&Complete> {
        self.complete.as_ref().filter(|complete| !complete.is_loaded)
    }

    /// The newest terms that it knows: those of its leader or, while a new one starts, of the last one.
    fn known_membership(&self) -> Option<&Membership> {
        self.membership.as_ref().or_else(|| self.complete.as_ref()?.memberships.last())
    }

    /// The same terms, with their epoch.
    pub(crate) fn known_terms(&self) -> Option<(Epoch, Box<Membership>)> {
        let epoch = if self.membership.is_some() { self.promised } else { self.complete.as_ref()?.epoch };
        Some((epoch, Box::new(self.known_membership()?.clone())))
    }

    /// The cluster of its data or, while it has none, of its leader.
    pub(crate) fn cluster_id(&self) -> Option<Incarnation> {
        let of_data = self.complete.as_ref().and_then(|complete| complete.memberships.last());
        of_data.or(self.membership.as_ref())?.disk.origin.cluster
    }

    /// The history of its data.
    pub(crate) fn history_id(&self) -> Option<Incarnation> {
        self.complete.as_ref()?.origin().history()
    }

    /// Returns true if its data is from a leader with this `CLUSTER_NAME`, or without any.
    pub(crate) fn holds_data_for(&self, name: Option<&str>) -> bool {
        let own = self.complete.as_ref().and_then(|complete| complete.memberships.last());
        own.is_some_and(|own| own.name().is_none() || own.name() == name)
    }

    /// The highest epoch promised.
    pub(crate) fn promised(&self) -> Epoch {
        self.promised
    }

    /// The leader's URL, once it is known.
    pub(crate) fn leader(&self) -> Option<&PeerUrl> {
        self.leader.as_ref()
    }

    /// The followers and the quorum of the leader's epoch, once they are known.
    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// All followers, as the leader has said or, while a new one starts, as the last one had. Empty if that is not known.
    pub(crate) fn followers(&self) -> &[PeerUrl] {
        self.known_membership().map_or(&[], |known| &known.followers)
    }

    /// The last complete store, the epoch in which it was complete, and the version up to which all is held.
    pub(crate) fn complete(&self) -> Option<(&Arc<Store>, Epoch, Version)> {
        self.served().map(|complete| (&complete.store, complete.epoch, complete.held.through()))
    }

    /// Opens a view of the last complete store, and says of which epoch it is. The view is of the highest version held:
    /// versions below it may still be missing, and it can be read once [`Follower::applied_through`] has reached it.
    ///
    /// The set of held versions is not enough for this, because pages of a snapshot contain versions that its live
    /// entries bring again later.
    pub(crate) fn open_view(
        &self,
        prefix: &str,
        preserved_bytes_max: usize,
    ) -> Option<(Arc<PointInTimeView>, Epoch)> {
        self.served()?;
        self.open_any_view(prefix, preserved_bytes_max)
    }

    /// The same, also of a store that waits for a leader.
    pub(crate) fn open_any_view(
        &self,
        prefix: &str,
        preserved_bytes_max: usize,
    ) -> Option<(Arc<PointInTimeView>, Epoch)> {
        let complete = self.complete.as_ref()?;
        let at = complete.highest_version();
        Some((complete.store.open_view(prefix, at, preserved_bytes_max), complete.epoch))
    }

    /// Returns true if it is complete in the epoch that it follows.
    pub(crate) fn is_current(&self) -> bool {
        self.served().is_some_and(|complete| complete.epoch == self.promised)
    }

    /// Returns true if the last leader that brought this node up to date does not count it among its followers. What is written since
    /// does not come here.
    pub(crate) fn is_former(&self) -> bool {
        self.complete.as_ref().is_some_and(|complete| complete.is_former)
    }

    /// Every version up to this one is held in the last complete store.
    pub(crate) fn applied_through(&self) -> Version {
        self.complete.as_ref().map_or(0, |complete| complete.held.through())
    }

    /// The size of the last complete store, loaded or not.
    pub(crate) fn footprint(&self) -> Footprint {
        self.complete.as_ref().map(|complete| complete.store.footprint()).unwrap_or_default()
    }

    fn refuse<T>(&self, reason: RefusalReason, message: impl Into<String>) -> Result<T, Refusal> {
        Err(Refusal {
            promised: Some(self.promised),
            incarnation: Some(self.incarnation),
            ..Refusal::new(reason, message)
        })
    }

    /// Rejects a message for another start or another epoch.
    pub(crate) fn check_header(&self, header: &Header) -> Result<(), Refusal> {
        if header.to != self.incarnation {
            return self.refuse(
                RefusalReason::Restarted,
                format!(
                    "this node has restarted: it is {}, not {}, and counts only after a snapshot",
                    self.incarnation, header.to
                ),
            );
        }
        // A higher epoch is refused too: its leader must ask for the promise first, and learn from the answer what is
        // held here.
        if header.epoch != self.promised {
            return self.refuse(
                RefusalReason::StaleEpoch,
                format!("epoch {} is not the one promised, {}", header.epoch, self.promised),
            );
        }
        Ok(())
    }

    /// Rejects the leader of another cluster or history. Its epoch says nothing here, so the rejection does not depose it.
    fn check_origin(&self, request: &PromiseRequest) -> Result<(), Refusal> {
        let Some(complete) = &self.complete else {
            // An empty follower goes to the later leader. One that starts may outbid it, so the epoch is named.
            return match self.promised_to.zip(request.cluster) {
                Some((own, leaders)) if own != leaders && request.epoch < self.promised => self.refuse(
                    RefusalReason::WrongCluster,
                    format!("it is empty, but follows cluster {own}, not {leaders}: if its address is right, restart this leader"),
                ),
                _ => Ok(()),
            };
        };
        let own = complete.origin();
        let leaders = Origin { cluster: request.cluster, ..request.origin.unwrap_or(own) };
        // A leader whose epoch an operator has given up learns that it is deposed.
        if request.epoch < self.promised && own.check(&leaders, request.epoch).is_ok() {
            return Ok(());
        }
        let checked = leaders.check(&own, complete.epoch);
        checked.map_err(|problem| Refusal::new(RefusalReason::WrongCluster, format!("it {problem}")))
    }

    /// Promises a higher epoch, and returns what is held. The same epoch again is the same leader asking again, because
    /// the answer was lost: no two starts of a leader share an epoch.
    pub(crate) fn promise(&mut self, request: PromiseRequest) -> Result<PromiseReply, Refusal> {
        // The release that wrote the journal may have checked less.
        if !self.is_replaying {
            self.check_origin(&request)?;
        }
        if request.epoch < self.promised || request.epoch == Epoch::ZERO {
            return self.refuse(
                RefusalReason::StaleEpoch,
                format!("epoch {} is not above the one promised, {}", request.epoch, self.promised),
            );
        }
        assert!(request.epoch >= self.promised, "Q5: a promise is taken back");
        if request.epoch > self.promised {
            self.promised = request.epoch;
            // The new leader cannot complete the old one's snapshot, and numbers its own from 1 again.
            self.stage = None;
            (self.newest_snapshot, self.installed_snapshot) = (0, 0);
            self.membership = None;
        }
        (self.leader, self.promised_to) = (Some(request.leader), request.cluster);
        Ok(self.claim())
    }

    /// Says what is held. It binds this follower only as part of a promise.
    pub(crate) fn claim(&self) -> PromiseReply {
        PromiseReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            incarnation: self.incarnation,
            directory: self.directory,
            promised: self.promised,
            ages: AgeReport::default(),
            downtime: None,
            graces: None,
            heard: None,
            highest_version: self.complete.as_ref().map(Complete::highest_version),
            withholds: false,
            complete: self.complete.as_ref().map(|complete| CompleteState {
                data_epoch: complete.epoch,
                memberships: complete.memberships.clone(),
                applied_through: complete.held.through(),
                forgotten_through: complete
                    .forgotten_at_start
                    .map(|at_start| at_start.max(complete.store.forgotten_through())),
                is_stale: complete.is_stale,
            }),
        }
    }

    /// Tombstones below the backlog's floor are no longer needed, because no older entry can arrive any more. The
    /// exceptions are those above a gap, and the time while a snapshot or a checkpoint is merged with live entries.
    fn drop_tombstones(&mut self, floor: Version) {
        if self.keeps_tombstones {
            return;
        }
        if self.stage.is_none()
            && let Some(complete) = &self.complete
        {
            complete.store.drop_tombstones(floor.saturating_sub(1).min(complete.held.through()));
        }
    }

    /// Records that no version up to `stable` can vanish, as the leader says. Watches show those that are held without gaps.
    fn note_stable(&self, stable: Version) {
        // The versions of an older epoch above its last `stable` may not be those of this one.
        if self.is_current() && !self.is_replaying {
            self.machine.watches.advance(stable.min(self.applied_through()));
        }
    }

    /// Records the leader.
    pub(crate) fn heartbeat(&mut self, request: HeartbeatRequest) -> Result<HeartbeatReply, Refusal> {
        self.check_header(&request.header)?;
        // Heartbeats overtake one another. What was recorded last may be what acknowledged writes depend on.
        let is_late =
            self.membership.as_ref().is_some_and(|known| known.revision > request.membership.revision);
        self.note_stable(request.stable);
        if self.is_current() {
            self.drop_tombstones(request.floor);
            if request.serving
                && !is_late
                && let Some(complete) = &mut self.complete
            {
                // The epoch serves, so all earlier memberships are superseded for good.
                let own = complete.memberships.pop().unwrap_or_default();
                complete.memberships = vec![own.revised(&request.membership)];
            }
        }
        self.leader = Some(request.leader);
        if !is_late {
            self.membership = Some(request.membership);
        }
        Ok(HeartbeatReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            applied_through: self.applied_through(),
            synced_through: None,
            stalled: None,
        })
    }
}

#[cfg(test)]
mod tests;
