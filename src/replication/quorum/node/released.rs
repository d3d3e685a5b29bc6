//! The released methods of a node, whose types are no longer its own.

use super::Quorum;
use crate::config::MemoryConfig;
use crate::mode::Durability;
use crate::replication::outcome::{Request, TransactionRequest, Write, WriteError, Written, released};
use crate::replication::quorum::{Environment, LeaderSettings};
use crate::replication::status::ClusterStatus;
use crate::store::{RetryKey, Transaction};

/// What [`Quorum::with_durability`] has set, for the methods here alone.
pub(super) type HandleDurability = Option<Durability>;

impl Quorum {
    /// A leader without limits on memory. It starts to recover at once.
    pub fn leader(settings: LeaderSettings, env: Environment) -> Quorum {
        Quorum::leader_with(settings, Durability::Memory, env)
    }

    /// The same with this `DURABILITY`.
    pub fn leader_with(settings: LeaderSettings, durability: Durability, env: Environment) -> Quorum {
        Quorum::start_leader(settings, durability, MemoryConfig::UNLIMITED, None, env)
    }

    /// A handle of the same node whose writes ask for this durability, or for the leader's default.
    pub fn with_durability(&self, durability: Option<Durability>) -> Quorum {
        Quorum(self.0.clone(), durability)
    }

    /// Stores a write and waits for its quorum.
    pub async fn write(&self, write: Write) -> Result<Written, WriteError> {
        released(self.submit(write.into_request(self.1)).await)
    }

    /// Stores a value for a request that may be sent again. Gives back a delete or a compare-and-swap, which takes a transaction.
    pub async fn write_once(
        &self,
        write: Write,
        retry: &RetryKey,
    ) -> Result<Result<Written, WriteError>, Write> {
        if write.if_version.is_some() || write.change.is_delete() {
            return Err(write);
        }
        let Write { key, change, quorum, is_traced, .. } = write;
        let action = Transaction::write_once(key, change, retry.clone()).into();
        Ok(released(self.submit(Request { action, quorum, durability: self.1, is_traced }).await))
    }

    /// Carries out a transaction and waits for its quorum.
    pub async fn transact(&self, request: TransactionRequest) -> Result<Written, WriteError> {
        released(self.submit(Request { durability: self.1, ..request.into_request() }).await)
    }

    /// The cluster as this node sees it.
    pub fn status(&self) -> ClusterStatus {
        self.cluster_view().released()
    }
}
