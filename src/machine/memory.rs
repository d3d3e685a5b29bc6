//! What fills the machine's memory, and the warning about a store that is nearly full.

use std::time::Duration;

use tokio::time::sleep;

use super::Machine;
use super::key_history::HistoryUse;
use crate::config::MemoryConfig;
use crate::store::Footprint;
use crate::units::format_size;

/// The share of `MAX_STORE_BYTES` from which a node warns.
const WARNING_PERCENT: usize = 80;
/// Time between two looks at the store for the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of a node's memory by what holds them. Buffers share values with the store, so the sum may be more than is in use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryUse {
    /// The store.
    pub store: Footprint,
    /// Changes kept for watches that resume.
    pub watch_history: usize,
    pub key_history: HistoryUse,
    /// The number of open watches, each with a buffer of up to `WATCH_BUFFER_BYTES`.
    pub watches: usize,
}

impl Machine {
    /// What fills its memory.
    pub(crate) fn memory_use(&self) -> MemoryUse {
        let watch_history = self.watches.feed().bytes();
        MemoryUse {
            store: self.store().footprint(),
            watch_history,
            key_history: self.key_history.usage(),
            watches: self.watches.count(),
        }
    }

    /// The bytes that still fit into this node's store, if it is nearly full.
    pub(crate) fn scarce_store_bytes(&self, memory: &MemoryConfig) -> Option<usize> {
        let used = self.store().footprint().data;
        (used * 100 / memory.store_bytes >= WARNING_PERCENT).then(|| memory.store_bytes.saturating_sub(used))
    }

    /// A warning if this node's store is nearly full.
    pub(crate) fn store_warning(&self, memory: &MemoryConfig) -> Option<String> {
        let percent = self.store().footprint().data * 100 / memory.store_bytes;
        (percent >= WARNING_PERCENT).then(|| {
            format!(
                "the store takes {percent} % of MAX_STORE_BYTES ({}), beyond which a leader rejects writes: delete keys, or raise the \
                 limit on all nodes",
                format_size(memory.store_bytes)
            )
        })
    }

    /// Logs when the store becomes nearly full, and when that is over. Never ends.
    pub(crate) async fn log_store_warnings(self, memory: MemoryConfig) {
        let mut has_warned = false;
        loop {
            let warning = self.store_warning(&memory);
            match (&warning, has_warned) {
                (Some(warning), false) => tracing::warn!("{warning}"),
                (None, true) => {
                    tracing::info!("the store is below {WARNING_PERCENT} % of MAX_STORE_BYTES again")
                }
                _ => {}
            }
            has_warned = warning.is_some();
            sleep(WARNING_INTERVAL).await;
        }
    }
}
