//! One link: the four tasks that keep one follower in step with the leader.
//!
//! ```text
//!   stream      sends entries, each after its own delay              state: Outbox (pure)
//!   heartbeat   asks for promises, confirms the leader to readers    state: heartbeats in flight
//!   snapshot    sends the store, or what it lacks, to a follower that the backlog cannot serve
//!   sync        asks a follower with a disk for syncs
//! ```
//!
//! The leader's knowledge of the follower is in [`super::progress`], behind the leader's lock. The tasks look at it, send a
//! message without holding the lock, and report the answer. A task keeps no state across a change of the link's session,
//! so a follower that restarts at any moment finds each of them ready to begin again.

mod heartbeat;
mod outbox;
mod snapshot;
mod stream;
mod sync;

use std::sync::Arc;
use std::time::Duration;

use super::leader::{Core, Leader, LinkHandle, Phase};
use super::progress::LinkState;
use crate::address::PeerUrl;
use crate::wire::{Addressee, Incarnation, PeerError, PeerPath, Refusal, RefusalReason, call};

/// The longest wait before a message without an answer is sent again to a follower that is up.
const RETRY_WAIT_MAX: Duration = Duration::from_millis(50);

/// Starts the tasks of link `index`.
pub(super) fn start(shared: &Arc<Leader>, index: usize) {
    let tasks = &shared.env.tasks;
    let link = || Link { shared: shared.clone(), index };
    let stream = link();
    tasks.spawn_until_stopped("link", async move { stream.stream().await });
    let heartbeat = link();
    tasks.spawn_until_stopped("link heartbeat", async move { heartbeat.beat().await });
    let snapshot = link();
    tasks.spawn_until_stopped("link snapshot", async move { snapshot.snapshots().await });
    let sync = link();
    tasks.spawn_until_stopped("link sync", async move { sync.syncs().await });
}

/// One task's view of its link.
struct Link {
    shared: Arc<Leader>,
    index: usize,
}

impl Link {
    fn url(&self) -> &PeerUrl {
        &self.handle().url
    }

    /// The signals on which this link's tasks wait.
    fn handle(&self) -> &LinkHandle {
        &self.shared.links()[self.index]
    }

    /// A deposed leader sends nothing. A link to a follower of an earlier list ends once the new leader serves.
    fn is_over(&self, phase: &Phase) -> bool {
        match phase {
            Phase::Deposed(_) => true,
            Phase::Serving => self.index >= self.shared.follower_count(),
            Phase::Recovering => false,
        }
    }

    /// The time for the answer to a request, beside the time for its bytes, before the follower counts as down.
    fn rpc_timeout(&self) -> Duration {
        self.shared.settings.limits.down_after()
    }

    /// Handles a rejection, which says something about the follower or about this leader. Returns whether the link's
    /// state has changed, so that the same message will not be sent again.
    fn handle_rejection(&self, to: Incarnation, refusal: &Refusal) -> bool {
        let mut core = self.shared.core.lock();
        // An empty follower may have gone to another cluster. Its response to a request for a promise will tell.
        let progress = &core.progress[self.index];
        let is_ours = progress.is_complete() && progress.incarnation() == Some(to);

        match (refusal.reason, refusal.promised) {
            (RefusalReason::StaleEpoch, Some(promised)) if promised > core.epoch && is_ours => {
                // `deposed` takes the lock again, and it is not reentrant.
                drop(core);
                self.shared.deposed(promised);
            }
            // It was meant for an earlier start of the follower, or the follower does not know this epoch.
            (RefusalReason::Restarted | RefusalReason::StaleEpoch, _) => {
                // Another task of this link may have noticed the restart first, and the new start may have promised
                // since.
                if core.progress[self.index].incarnation() == Some(to) {
                    tracing::info!(follower = %self.url(), "restarted: it needs a snapshot");
                    self.shared.forget(&mut core, self.index);
                }
                self.handle().beat.notify_one();
            }
            (RefusalReason::Incomplete, _) => {
                let progress = &mut core.progress[self.index];
                // In the other states a snapshot is due or has been begun already, and this refusal is late.
                if progress.incarnation() == Some(to)
                    && matches!(progress.state(), LinkState::Staging { .. } | LinkState::Complete)
                {
                    progress.fell_behind();
                }
                self.handle().snapshot.notify_one();
            }
            // The task that sends the snapshot begins another one, and a whole one: the follower may hold another store by now.
            (RefusalReason::SnapshotDiscarded, _) => core.progress[self.index].set_brought(None),
            _ => return false,
        }
        true
    }

    /// Records that the follower responds, but cannot be used. Logs that once, and not at every heartbeat.
    fn mark_unusable(&self, core: &mut Core, problem: String) {
        tracing::debug!(follower = %self.url(), problem);
        if core.progress[self.index].mark_unusable(problem.clone()) {
            tracing::error!(follower = %self.url(), problem, "down: this follower is not used");
        }
    }

    async fn call<Request: serde::Serialize, Reply: serde::de::DeserializeOwned>(
        &self,
        addressee: Addressee<'_>,
        path: PeerPath,
        request: &Request,
        deadline: Duration,
    ) -> Result<Reply, PeerError> {
        call(&*self.shared.env.transport, self.url(), addressee, path, request, deadline).await
    }
}

#[cfg(test)]
mod tests;
