//! A holder's watch of its own key, by which the commands notice at once that their lock was broken.
//!
//! The watch only brings the next renewal forward, and that decides. So no stale node, failover or rejected
//! watch can end a holder. Each renewal begins a new watch, after its own version.

use std::future::pending;

use tokio::time::sleep;

use super::acquire::LONG_PAUSE;
use super::{Contender, LockValue};
use crate::Cause;
use crate::raw::{Change, Changes, Nodes, Start};

impl Contender {
    /// Has the holder watch its key, over the connections of `separate`. A watch that ends closes its
    /// connection, which must not be the one that renewals depend on.
    pub fn watching(self, separate: Nodes) -> Contender {
        Contender { watch_transport: Some(separate.transport), ..self }
    }

    /// Completes if the key may have been deleted or replaced since the holder wrote it last.
    pub(super) async fn doubted(&self) {
        let Some(transport) = &self.watch_transport else { return pending().await };
        let mut nodes = self.nodes.detached();
        nodes.transport = transport.clone();

        // A hedged renewal may be applied twice.
        let is_own = |change: &Change| {
            change.value.as_ref().and_then(LockValue::parse).is_some_and(|lock| lock.id == self.own.id)
        };
        let mut watch = Changes::new(&nodes, Some(&self.name), None, Start::After(self.version));
        loop {
            match watch.next().await {
                Ok(changes) if changes.iter().all(is_own) => {}
                Ok(_) => return,
                // A node that was restarted cannot tell what has happened before.
                Err(error) if error.is(Cause::HistoryGone) => return sleep(LONG_PAUSE).await,
                Err(_) => return pending().await,
            }
        }
    }
}
