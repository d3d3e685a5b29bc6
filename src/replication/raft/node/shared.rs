//! What a member consists of.

mod hash_check;

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::machine::Machine;
use crate::replication::flow::waiting::WaitingReads;
use crate::replication::raft::applier::Reader;
use crate::replication::raft::background::ages::AgeKeeper;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::membership::Admission;
use crate::replication::raft::network::receiver::Receiver;
use crate::replication::raft::read::Reads;
use crate::replication::raft::snapshot::SnapshotStore;
use crate::replication::raft::storage::log::Log;
use crate::replication::raft::write::Writes;
use crate::storage::Database;
use crate::storage::disk::Disk;
use crate::tasks::Tasks;

/// The state that a member's tasks and requests share.
pub(crate) struct MemberShared {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) database: Arc<Database>,
    pub(crate) disk: Disk,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) log: Log,
    pub(crate) machine: Machine,
    pub(crate) reader: Reader,
    pub(crate) writes: Writes,
    pub(crate) reads: Reads,
    pub(crate) waiting_reads: WaitingReads,
    /// Cancelled when the node closes its port, so that no leader reaches it any more.
    pub(crate) stopping: CancellationToken,
    pub(crate) ages: Arc<AgeKeeper>,
    pub(crate) admission: Admission,
    pub(crate) receiver: Receiver,
    pub(crate) tasks: Tasks,
}
