//! What a member consists of.

mod hash_check;

use std::sync::Arc;

use super::cluster::Cluster;
use super::log::Log;
use super::machine::Reader;
use super::membership::Admission;
use super::reads::Reads;
use super::receiver::Receiver;
use super::snapshot::SnapshotStore;
use super::storage::Database;
use super::writes::Writes;
use crate::replication::expiry::Expirations;
use crate::replication::waiting::WaitingReads;
use crate::replication::watch::Watches;
use crate::tasks::Tasks;

/// The state that a member's tasks and requests share.
pub(super) struct MemberShared {
    pub(super) cluster: Arc<Cluster>,
    pub(super) database: Arc<Database>,
    pub(super) snapshots: SnapshotStore,
    pub(super) log: Log,
    pub(super) reader: Reader,
    pub(super) writes: Writes,
    pub(super) reads: Reads,
    pub(super) waiting_reads: WaitingReads,
    pub(super) watches: Watches,
    pub(super) expirations: Expirations,
    pub(super) admission: Admission,
    pub(super) receiver: Receiver,
    pub(super) tasks: Tasks,
}
