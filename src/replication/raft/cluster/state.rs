//! Reads openraft's own state, where its metrics are not recent enough.

use openraft::RaftState;
use openraft::errors::Fatal;
use tokio::sync::oneshot;

use crate::replication::raft::Consensus;
use crate::replication::raft::types::Types;

/// Runs `read` after all that openraft was told before. Unlike `with_raft_state`, it logs no error if the
/// caller has stopped waiting.
pub(crate) async fn read_state<T: Send + 'static>(
    core: &Consensus,
    read: impl FnOnce(&RaftState<Types>) -> T + Send + 'static,
) -> Result<T, Fatal<Types>> {
    let (reply, result) = oneshot::channel();
    core.external_request(move |state| drop(reply.send(read(state)))).await?;
    result.await.map_err(|_| Fatal::Stopped)
}
