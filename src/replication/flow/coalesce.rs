//! Lets writes that have arrived share the batch that is about to leave.
//!
//! A busy node has unread requests in its sockets. If a batch left without them, batches would shrink and each write would cost more,
//! the faster the other nodes answer.

/// Rounds in which other tasks run before a batch leaves, at most. One or six cost more CPU time per write.
const COALESCE_ROUNDS_MAX: usize = 3;

/// Lets other tasks run for as long as each round changes the count of `writes`. On an idle node this costs one poll of the sockets.
pub(in crate::replication) async fn coalesce<Count: PartialEq>(writes: impl Fn() -> Count) {
    for _ in 0..COALESCE_ROUNDS_MAX {
        let before = writes();
        tokio::task::yield_now().await;
        if writes() == before {
            return;
        }
    }
}
