//! Quorum mode: a fixed leader, F followers, and a write that is answered once W of them hold it.
//!
//! # The problem
//!
//! A leader sends every write to all followers and answers its client after W = `WRITE_QUORUM` acknowledgements. Links
//! delay, reorder, lose and repeat messages. Nodes are killed, frozen and restarted, and a restarted node has lost its
//! memory. A naive version fails in quiet ways: replicas diverge when a newer write
//! overtakes an older one, a late duplicate restores a deleted key, a restarted follower still counts towards quorums
//! it has forgotten, and a restarted leader assigns versions a second time.
//!
//! # The guarantee
//!
//! Once a client has an acknowledgement from W followers, any W nodes may be lost at once, the leader included, and the
//! write survives. The cluster must then become complete again before the next loss: a restarted node is blank until
//! the others have restored it.
//!
//! By default a follower has a disk, and a write has `durability=disk`. It is answered once W followers have synced it, and every
//! `memory` write that was acknowledged before it began. So it survives a power cut of all nodes, with up to W − 1 disks lost. A clean stop of all nodes loses no write at all.
//!
//! ```text
//!  client ── POST /write ──▶ leader: lock { admission · version · backlog · store · tally }
//!                               │ wakes one link per follower
//!               ┌───────────────┼───────────────┐
//!          delay│          delay│          delay│        drawn for each entry and each follower
//!               ▼               ▼               ▼
//!           follower        follower        follower     stores by version, acknowledges
//!               └───────┬───────┘               │
//!                 W-th acknowledgement          └ continues in the background: every follower gets every write
//!                       ▼
//!                client is answered
//! ```
//!
//! # The rules
//!
//! Each rule prevents one kind of failure, and has a test that fails without it (docs/architecture/5-invariants.md).
//!
//! 1. *Versions.* The leader numbers all writes. A key keeps its highest version ([`crate::store`]), and a delete
//!    leaves a tombstone.
//! 2. *Identity.* Every start of a node is a new *incarnation*. A message names the incarnation it is meant for, and an
//!    answer counts only if it comes from that one. A tally is a set of followers; a restarted follower is removed from
//!    it.
//! 3. *Epochs.* Every start of a leader is a new *epoch*. A follower that has promised an epoch refuses every lower
//!    one.
//! 4. *Complete.* A follower counts for quorums, admission and reads only while it holds a whole store of this epoch.
//!    It installs that store from a snapshot in one step, and uses its previous store until then.
//! 5. *Backlog.* Only followers that are complete, or that are receiving a snapshot, are served from the backlog. A
//!    follower that needs an entry below the backlog's floor gets another snapshot.
//! 6. *Admission.* If fewer complete followers are up than the quorum needs, the write is refused and nothing is
//!    stored. If the quorum is not reached in time, the outcome is *unknown*: the entry stays, and replication
//!    continues. The two have different types up to the status code.
//! 7. *Refusals depend on a version.* A failed `if_version`, or a delete of a missing key, is answered only after W
//!    followers hold the version it depends on and have confirmed the leader. Otherwise the answer is `unavailable`.
//! 8. *Tail.* No version is assigned more than `MAX_TAIL` above what W followers hold without gaps, on disk if they have one.
//!    A new leader skips all of those, so that no version is ever assigned twice.
//! 9. *Start.* [`recovery::decide`] says which answers a starting leader needs, and which quorums it inherits. A follower with
//!    data follows only its own cluster and history, and a new directory counts only once the others have recorded it.
//!    A leader does not go back behind what its [file](leader_file) says, or depose one that is at work
//!    (`start::rival`).
//! 10. *Tombstones* are dropped below the backlog's floor: by the leader once W followers hold every version up to
//!     there, by a follower once it holds them itself, and never from a snapshot that is being received. A
//!     missing key may then have been deleted at any version up to the last tombstone dropped, so that "no such key"
//!     depends on all of these.
//! 11. *Disks.* A follower syncs its promise, its membership and an installed snapshot before it responds (`follower::disk`). After an
//!     unclean stop it is *stale*: a starting leader takes its data, but does not trust it to hold what it acknowledged from memory.
//!
//! # Modules
//!
//! These are pure, with time and randomness as arguments: [`backlog`], [`progress`], [`tally`], [`syncs`], [`version_set`],
//! [`dependency`], [`follower::state`], [`record`], [`recovery`], [`delay::Schedule`], `link::outbox`. These act on their
//! decisions: `leader`, `link`, `start`, `read_quorum`.
//!
//! # Caveats
//!
//! The leader stores a write first, so a plain read may show a write that no quorum holds yet, and that is lost if the
//! leader dies. A restarted follower without a disk has forgotten its promise, so a replaced leader that has not learned of its
//! successor could win it back. That requires two leaders at once, which is an operator's mistake: until the old leader
//! reaches a follower that has promised its successor, it may acknowledge writes that are lost. Without disks, the loss of
//! all nodes at once is the loss of all data.

pub(crate) mod backlog;
pub(crate) mod delay;
pub(crate) mod dependency;
mod durability;
pub(crate) mod follower;
mod leader;
mod leader_file;
mod link;
pub(crate) mod progress;
mod read_quorum;
mod record;
pub(crate) mod recovery;
mod start;
pub(crate) mod syncs;
pub(crate) mod tally;
pub(crate) mod version_set;

use std::sync::Arc;

use crate::address::PeerUrl;
use crate::config::{LeaderConfig, Limits};
use crate::observe::Observer;
use crate::replication::backup::Restore;
use crate::tasks::Tasks;
use crate::timer::Timers;
use crate::wire::{Faults, Transport};
pub use durability::PossibleLoss;
pub(crate) use durability::{DurabilityStatus, LeaderDurability};
pub use follower::DiskSettings;
pub use follower::FollowerNode;
pub use leader::Leader;
pub use leader_file::LeaderFile;

/// The world around a node: replaced by a simulation in tests.
#[derive(Clone)]
pub struct Environment {
    /// This node's name.
    pub node_id: String,
    /// The address at which other nodes reach this one.
    pub advertise: PeerUrl,
    /// The way to other nodes.
    pub transport: Arc<dyn Transport>,
    /// The timers with which links wait for a delay to pass.
    pub timers: Arc<dyn Timers>,
    /// Owns every task of the node.
    pub tasks: Tasks,
    /// Seeds everything the node draws: its incarnation, its delays.
    pub seed: u64,
    /// The wall clock in milliseconds since 1970, for epochs and for the time in which the cluster was down.
    pub unix_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The place where the node records its measurements.
    pub observer: Observer,
    /// Faults that were set by hand: the delays of single followers.
    pub faults: Faults,
}

/// A leader's settings, checked.
#[derive(Clone, Debug)]
pub struct LeaderSettings {
    /// The settings that only a leader has.
    pub leader: LeaderConfig,
    /// The limits that every node has.
    pub limits: Limits,
    /// `RESTORE_FROM`: the backup that the cluster begins with, if all followers are blank.
    pub restore: Option<Restore>,
    /// The file in its `DATA_DIR`, if it has one.
    pub file: Option<LeaderFile>,
}

impl LeaderSettings {
    /// Writes whose acknowledgements are kept: all that may be waiting, and the newest of the rest.
    fn tally_slots(&self) -> usize {
        usize::try_from(self.limits.max_tail).map_or(1 << 20, |tail| tail.clamp(1, 1 << 20))
    }
}
