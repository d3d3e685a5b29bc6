//! Raft mode: the members elect a leader, and a write is answered once a majority has it on disk.
//!
//! # The problem
//!
//! Quorum mode depends on one leader that an operator chose, and on memory. Here the members choose their leader, and a
//! power cut of all of them loses nothing that was acknowledged. That takes agreement on one log: which entries it has,
//! in which order, and from when on an entry can no longer be lost. Raft solves this (Ongaro and Ousterhout, *In Search
//! of an Understandable Consensus Algorithm*, 2014), and [openraft] implements it. This module provides what openraft
//! needs, a durable log, a state machine and a network, and builds the store's guarantees on top of it.
//!
//! # The promise
//!
//! An acknowledged write is on the disks of a majority. It survives the loss of any minority, and a power cut of all
//! members (with `SYNCHRONOUS=full`, the default). Writes continue while a majority is up and connected. A linearizable read, at any member, reflects every
//! write that was acknowledged before the read began.
//!
//! ```text
//!  client ─ POST /write ─▶ any node ── writes: batches ──▶ leader: one entry of the log
//!                                                            │ openraft
//!                     ┌──────────────────────────────────────┼────────────────────┐
//!                 own disk                              follower's disk      follower's disk     in parallel
//!                     └────────────────── a majority: committed ──────────────────┘
//!                                                            │ applied, in order, on every node
//!                                                        store ─▶ one answer for each write
//! ```
//!
//! # The rules
//!
//! 1. *Durable before acknowledged.* Entries and votes are synced before they are acknowledged. All waiting requests
//!    share one transaction and one sync.
//! 2. *No amnesia.* A node does not start if its database has lost state that it has acknowledged
//!    ([`crate::storage::HighWaterMark`]).
//! 3. *Decided when applied.* Every member computes the same version, the same `if_version` result and the same outcome
//!    of a delete when it applies an entry ([`applier`]).
//! 4. *Every write has an identity* and is applied once, however often it is sent (`types::dedup`, `write::origin`). A write whose
//!    outcome is unknown is sent again until `WRITE_TIMEOUT` (`write::delivery`), and is never reported as refused.
//! 5. *A read joins only a confirmation round that began after the read arrived* (`read`).
//! 6. *Identity.* Every message between members names its cluster and its receiver, and is refused by any other node
//!    ([`network::message::RaftHeader`]). Only nodes that greet, join or invite one another cannot know these yet.
//!
//! # Modules
//!
//! | above openraft | |
//! |---|---|
//! | `node` | a member as the rest of the program uses it: its start, calls and status |
//! | `write`, `read` | batches and their delivery to the leader; linearizable reads and reads of several members |
//! | `membership` | how a cluster is formed, and how nodes join, move and leave |
//! | `cluster` | who leads and who is up, from openraft's metrics |
//! | `background` | compaction and other tasks that no request waits for |
//! | `recovery` | checks of a data directory; restores and forced recovery |
//!
//! | below openraft | |
//! |---|---|
//! | `storage` | the log and the vote in the database of [`crate::storage`] |
//! | `applier`, `snapshot` | applies the log to the store, and saves the result |
//! | `network` | messages between members, over [`crate::wire::Transport`] |
//! | `types`, `format` | the types that openraft is configured with, and their JSON |
//!
//! # Caveats
//!
//! All data is in memory as well as on disk. openraft starts tasks of its own, which end with [`Raft`] but are not
//! started through [`crate::tasks::Tasks`]. Members trust each other.

pub(crate) mod applier;
mod background;
mod cluster;
mod format;
#[cfg(feature = "internals")]
pub(crate) mod internals;
mod membership;
mod network;
mod node;
mod read;
mod recovery;
pub(crate) mod snapshot;
pub mod storage;
#[cfg(test)]
mod tests;
pub(crate) mod types;
mod write;

use std::sync::Arc;

use crate::address::PeerUrl;
use crate::observe::Observer;
use crate::tasks::Tasks;
use crate::wire::Transport;

pub use crate::storage::disk::{Disk, SimulatedDisk};
pub use network::message;
pub use node::Raft;
pub(crate) use node::start::StartError;
pub(crate) use recovery::restore::{RecoverError, RecoveryOutcome, Survivor, recover};
pub use types::proposal::Proposal;
pub(crate) use types::settings::Lookup;
pub use types::settings::{Joining, Settings};

/// Consensus.
type Consensus = openraft::Raft<types::Types, applier::Applier>;

/// The world around a member: replaced by a simulation in tests.
#[derive(Clone)]
pub struct Environment {
    /// The address at which other nodes reach this one.
    pub advertise: PeerUrl,
    /// The way to other nodes.
    pub transport: Arc<dyn Transport>,
    /// The place where work is done that waits for the disk.
    pub disk: Disk,
    /// Owns every task of the node but openraft's own.
    pub tasks: Tasks,
    /// Seeds what the node draws: its storage id, the id of a cluster that it forms.
    pub seed: u64,
    /// The wall clock in milliseconds since 1970, for the time in which the cluster was down.
    pub unix_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The place where the node records its measurements.
    pub observer: Observer,
}
