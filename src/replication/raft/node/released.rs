//! The released methods of a member, whose types are no longer its own.

use super::Raft;
use super::start::StartError;
use crate::config::MemoryConfig;
use crate::replication::outcome::{
    MemberInfo, MemberView, TransactionRequest, Write, WriteError, Written, released,
};
use crate::replication::raft::Environment;
use crate::replication::raft::types::settings::{Joining, Settings};
use crate::replication::status::ClusterStatus;

impl Raft {
    /// Opens the data directory and starts, without limits on memory. A node that belongs to no cluster yet then forms one, or joins one.
    pub async fn start(settings: Settings, env: Environment) -> Result<Raft, StartError> {
        Raft::start_with(settings, Joining::default(), MemoryConfig::UNLIMITED, env).await
    }

    /// Carries out a write, here or at the leader.
    pub async fn write(&self, write: Write) -> Result<Written, WriteError> {
        released(self.submit(write.into_request(None)).await)
    }

    /// Carries out a transaction, here or at the leader.
    pub async fn transact(&self, request: TransactionRequest) -> Result<Written, WriteError> {
        released(self.submit(request.into_request()).await)
    }

    /// The cluster as this member sees it.
    pub fn status(&self) -> ClusterStatus {
        self.cluster_view().released()
    }

    /// All members, as this node knows them.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.member_views().into_iter().map(MemberView::released).collect()
    }
}
